//! Scripts that wait for other requests of their connection: somebody has to let them begin.

use std::io::Write;

use super::{Plan, exchange, open_by_hand, wait_until};
use crate::core_loop::turn::FollowUps;
use crate::net::runtime::{ExecutorSettings, start_executor};
use crate::scripts::time_limits::TimeLimits;

#[test]
fn a_pipeline_takes_locks_writes_under_them_and_releases_them_by_script() {
    let node = Plan { cores: 2, ..Plan::single() }.start(1);
    let unit = |number: usize| {
        let lock = number % 200;
        format!(
            "SET lock{lock} me NX\r\nSET data{number} v\r\n\
             EVAL \"return redis.call('DEL', KEYS[1])\" 1 lock{lock}\r\n"
        )
    };
    let requests: String = (0..1_000).map(unit).collect();
    exchange(&mut node.connect(), requests.as_bytes(), &b"+OK\r\n+OK\r\n:1\r\n".repeat(1_000));
}

#[test]
fn a_script_that_waits_for_another_begins_as_soon_as_that_is_answered() {
    let test = || async {
        let shared = Plan::single().assemble().shared;
        shared.state.borrow_mut().scripts.lua.time_limits = TimeLimits::AMPLE;
        let (id, mut far) = open_by_hand(&shared);
        // Behind so long a reply they run one at a time.
        let script = "EVAL \"return ('x'):rep(1e3):rep(5e3)\" 0\r\n";
        far.write_all(format!("{script}GET a\r\n{script}{script}").as_bytes()).expect("written");
        wait_until("all is taken", || {
            shared.read_client(id);
            shared.state.borrow().session_counters.commands == 4
        });
        let mut state = shared.state.borrow_mut();
        wait_until("the read is answered", || {
            state.turn(&mut FollowUps::default());
            state.clients.get(id).is_some_and(|client| client.in_flight() == 0)
        });
        for running in [1, 1, 0] {
            assert_eq!(state.clients.get(id).expect("it is open").replies_to_come(), running);
            state.run_scripts();
        }
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

#[test]
fn a_script_that_sets_the_last_date_there_is_is_done_as_a_whole() {
    const LAST: &str = "9223372036854775807";
    let node = Plan { cores: 2, ..Plan::single() }.start(1);
    let mut client = node.connect();
    // The shards of the other core have a later time by the end of its loop.
    let script = format!(
        "redis.call('SET', KEYS[1], 0, 'PXAT', '{LAST}') for _ = 1, 3e5 do end \
         return redis.call('INCR', KEYS[1])"
    );
    for key in 0..64 {
        let requests = format!("EVAL \"{script}\" 1 {key}\r\nPEXPIRETIME {key}\r\n");
        exchange(&mut client, requests.as_bytes(), format!(":1\r\n:{LAST}\r\n").as_bytes());
    }
}
