//! Clients that send one request at a time, beside others that keep their core full.

use std::io::Write as _;

use super::{Plan, get, open_by_hand, wait_until};
use crate::core_loop::client::Next;
use crate::core_loop::shares::SMALL_BYTES;
use crate::core_loop::state::State;
use crate::core_loop::turn::FollowUps;
use crate::net::runtime::on_an_executor;

/// Whether a client has to queue at a full core before all of `requests` are answered, the first of
/// which takes several steps.
fn queues_with(requests: String) -> bool {
    let (outcome, told) = flume::bounded(1);
    on_an_executor(move || async move {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        far.write_all(requests.as_bytes()).expect("written");
        wait_until("it has arrived", || stream.unread_bytes() == requests.len());
        let mut next = shared.read_client(id);
        wait_until("it is answered, or queues", || {
            shared.state.borrow_mut().turn(&mut FollowUps::default());
            let mut others = Vec::new();
            while !is_full(&shared.state.borrow()) {
                let (other, mut far) = open_by_hand(&shared);
                far.write_all(&get("k").repeat(1_000)).expect("written");
                shared.read_client(other);
                others.push(far);
            }
            next = shared.read_client(id);
            matches!(next, Next::Readable | Next::Share)
        });
        outcome.send(next == Next::Share).expect("the test waits");
    });
    told.recv().expect("an outcome")
}

fn is_full(state: &State) -> bool {
    state.shares.is_full(&state.batch)
}

#[test]
fn a_short_request_of_several_steps_does_not_queue_unless_others_follow_it() {
    for request in ["WATCH k", "SCAN 0", "BLPOP k 0.001", "XREAD BLOCK 1 STREAMS k 0"] {
        assert!(!queues_with(format!("{request}\r\n")), "{request}");
        assert!(queues_with(format!("{request}\r\nGET k\r\n")), "{request}");
    }
    assert!(queues_with(format!("WATCH {}\r\n", "k".repeat(SMALL_BYTES))));
}
