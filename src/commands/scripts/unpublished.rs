//! What scripts have published, until the earlier scripts of their connection are done.
//!
//! Scripts of one connection on different shards end in any order. Their messages leave in the
//! order in which the scripts came.
//!
//! Invariant: the first script that is kept for a connection is not done.

use std::collections::VecDeque;

use ahash::AHashMap;
use proto::notes::Call;

/// The number of a script, and its messages once it is done.
type Script = (u64, Option<Vec<Call>>);

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Unpublished {
    connections: AHashMap<u32, VecDeque<Script>>,
}

impl Unpublished {
    /// Notes a script whose number is above those of all before it.
    pub fn begin(&mut self, connection: u32, number: u64) {
        self.connections.entry(connection).or_default().push_back((number, None));
    }

    /// A script is done, with these messages. Adds those that may leave now to `published`.
    pub fn end(
        &mut self,
        connection: u32,
        number: u64,
        calls: Vec<Call>,
        published: &mut Vec<Call>,
    ) {
        let scripts = self.connections.get_mut(&connection).expect("the script has begun");
        let place = scripts.partition_point(|script| script.0 < number);
        scripts[place].1 = Some(calls);
        while let Some(calls) = scripts.front_mut().and_then(|script| script.1.take()) {
            scripts.pop_front();
            published.extend(calls);
        }
        if scripts.is_empty() {
            self.connections.remove(&connection);
        }
    }

    /// Forgets all scripts.
    pub fn clear(&mut self) {
        self.connections.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pubsub::message;

    #[test]
    fn messages_wait_for_the_earlier_scripts_of_their_connection_and_no_others() {
        let (mut unpublished, mut published) = (Unpublished::default(), Vec::new());
        (0..6).for_each(|number| unpublished.begin(number % 2, number.into()));
        for number in [4_u8, 1, 2, 5, 0, 3] {
            let calls = vec![message(false, b"", &[number])];
            unpublished.end((number % 2).into(), number.into(), calls, &mut published);
        }
        assert!(published.iter().map(|call| call.message[0]).eq([1, 0, 2, 4, 3, 5]));
        assert!(unpublished.connections.is_empty());
    }
}
