//! Scripts that wait for other requests of their connection: somebody has to let them begin.

use super::{Plan, exchange};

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
