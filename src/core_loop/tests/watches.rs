//! Watched keys, where the way of a request from its socket to the engine matters.

use super::{Plan, exchange};

#[test]
fn a_long_write_that_has_found_a_watched_key_fails_the_transaction_as_a_short_one_does() {
    let node = Plan::single().start(1);
    let (mut watcher, mut other) = (node.connect(), node.connect());
    for length in [1, 700 << 10, 1 << 20] {
        exchange(&mut watcher, b"WATCH k\r\n", b"+OK\r\n");
        exchange(&mut other, b"SET k v\r\n", b"+OK\r\n");
        let value = "v".repeat(length);
        let write = format!("*4\r\n$3\r\nSET\r\n$1\r\nk\r\n${length}\r\n{value}\r\n$2\r\nNX\r\n");
        exchange(&mut watcher, write.as_bytes(), b"$-1\r\n");
        exchange(&mut other, b"DEL k\r\n", b":1\r\n");
        exchange(&mut watcher, b"MULTI\r\nSET k w\r\nEXEC\r\n", b"+OK\r\n+QUEUED\r\n*-1\r\n");
    }
}
