//! Keeps the commands of a batch for one key in their order, whatever is tried again.
//!
//! A server refuses commands one by one. Of `SET k old` and `DEL k` it may refuse the first and do
//! the second: sent again, the first would bring back what was removed, and both would have
//! succeeded. So a command is sent again only when all later ones for its key have come back as
//! not done. If one of them may have run, it ends with its refusal. A read is no such reason: its
//! answer is dropped, and it counts as not done, too.
//!
//! While nothing fails, they are in flight together, as on any connection. Keys that the batch
//! only reads have no order, and neither have different keys.
//!
//! Invariant: of a key, what is in flight is on one connection, and was sent in order.

use std::collections::{BTreeSet, HashMap, HashSet};

use mio::Token;

use crate::command::Command;

/// See the module's description. Commands are named by their places in the batch.
#[derive(Debug, Default)]
pub struct Order {
    /// The line of each command that has one.
    line_of: HashMap<usize, usize>,
    lines: Vec<Line>,
}

/// The commands for one key that have no outcome yet.
#[derive(Debug, Default)]
struct Line {
    /// Those that are yet to be sent, or to be sent again,
    unsent: BTreeSet<usize>,
    /// and those of them that were told to wait.
    held: BTreeSet<usize>,
    in_flight: BTreeSet<usize>,
    /// Where these are.
    link: Option<Token>,
    /// The last command that has run, or may have.
    last_run: Option<usize>,
}

/// What becomes of a command for which a connection has room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clearance {
    /// It is sent, and this one which was held may follow it on the same connection.
    Sent(Option<usize>),
    /// It is held until some call here names it.
    Held,
    /// It is too late: a later one may have run.
    Overtaken,
}

impl Order {
    /// None of these commands has been sent.
    pub fn of(commands: &[Command<'_>]) -> Order {
        let mut order = Order::default();
        if commands.len() < 2 {
            return order;
        }
        let writes = commands.iter().filter(|command| !command.is_read());
        let written: HashSet<&[u8]> = writes.map(Command::key).collect();
        let mut firsts = HashMap::new();
        for (place, command) in commands.iter().enumerate() {
            if !written.contains(command.key()) {
                continue;
            }
            let first = *firsts.entry(command.key()).or_insert(place);
            if first != place {
                let line = *order.line_of.entry(first).or_insert_with(|| {
                    order.lines.push(Line { unsent: [first].into(), ..Line::default() });
                    order.lines.len() - 1
                });
                order.line_of.insert(place, line);
                order.lines[line].unsent.insert(place);
            }
        }
        order
    }

    fn line(&mut self, place: usize) -> Option<&mut Line> {
        self.lines.get_mut(*self.line_of.get(&place)?)
    }

    /// There is room for a command on `link`.
    pub fn clear(&mut self, place: usize, link: Token) -> Clearance {
        let Some(line) = self.line(place) else { return Clearance::Sent(None) };
        if line.last_run > Some(place) {
            return Clearance::Overtaken;
        }
        let follows =
            line.in_flight.last().is_none_or(|&last| last < place && line.link == Some(link));
        if !follows || line.unsent.first() != Some(&place) {
            line.held.insert(place);
            return Clearance::Held;
        }
        line.unsent.remove(&place);
        line.in_flight.insert(place);
        line.link = Some(link);
        Clearance::Sent(line.release())
    }

    /// Whether a command before this one has come back, and is still to be sent again.
    pub fn has_overtaken(&mut self, place: usize) -> bool {
        self.line(place).is_some_and(|line| line.unsent.first().is_some_and(|&it| it < place))
    }

    /// A command was not done, and will be tried again. Returns one that is held no longer.
    pub fn returned(&mut self, place: usize) -> Option<usize> {
        let line = self.line(place)?;
        line.in_flight.remove(&place);
        line.unsent.insert(place);
        line.in_flight.is_empty().then(|| line.release())?
    }

    /// A command has its outcome. Returns one that is held no longer.
    pub fn finished(&mut self, place: usize, may_have_run: bool) -> Option<usize> {
        let line = self.line(place)?;
        line.in_flight.remove(&place);
        line.unsent.remove(&place);
        line.last_run = line.last_run.max(may_have_run.then_some(place));
        line.in_flight.is_empty().then(|| line.release())?
    }
}

impl Line {
    /// The next to be sent, if it was held.
    fn release(&mut self) -> Option<usize> {
        self.held.take(self.unsent.first()?)
    }
}
