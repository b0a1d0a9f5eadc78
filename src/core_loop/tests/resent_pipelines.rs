//! A refusal on which go-redis would send a whole pipeline again, and one on which it should.

use std::io::Write;
use std::net::TcpStream;

use super::{Plan, exchange, expect, open_by_hand, wait_until};
use crate::core_loop::turn::FollowUps;
use crate::net::runtime::{ExecutorSettings, start_executor};

const NAMING: &[u8] = b"CLIENT SETINFO LIB-NAME go-redis(,go1.24)\r\n";

fn refused(code: &str) -> String {
    format!("EVAL \"return redis.error_reply('{code} words')\" 0\r\n")
}

fn ask(stream: &mut TcpStream, requests: &str, replies: &str) {
    exchange(stream, requests.as_bytes(), replies.as_bytes());
}

#[test]
fn go_redis_is_made_to_try_a_lone_command_again_and_never_a_pipeline() {
    let node = Plan::single().start(1);
    let stream = &mut node.connect();
    exchange(stream, NAMING, b"+OK\r\n");
    for code in ["TRYAGAIN", "CLUSTERDOWN"] {
        let (refused, words) = (refused(code), format!("-{code} words\r\n"));
        ask(stream, &refused, &words);
        ask(stream, &format!("PING\r\n{refused}"), &format!("+PONG\r\n{words}"));
        let next = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
        for cut in 1..=next.len() {
            ask(stream, &format!("{refused}{}", &next[..cut]), &format!("-{code}:words\r\n"));
            ask(stream, &next[cut..], "+OK\r\n");
        }
    }
    ask(stream, &format!("{}PING\r\n", refused("ERR")), "-ERR words\r\n+PONG\r\n");
}

#[test]
fn other_libraries_get_every_refusal_as_it_is() {
    let node = Plan::single().start(1);
    let stream = &mut node.connect();
    for naming in ["PING OK\r\n", "CLIENT SETINFO LIB-NAME ioredis\r\n"] {
        ask(stream, naming, if naming.starts_with("PING") { "$2\r\nOK\r\n" } else { "+OK\r\n" });
        ask(stream, &format!("{}PING\r\n", refused("TRYAGAIN")), "-TRYAGAIN words\r\n+PONG\r\n");
    }
}

#[test]
fn a_pipeline_is_known_by_what_still_lies_in_its_socket() {
    let test = || async {
        let shared = Plan::single().assemble().shared;
        let (id, mut far) = open_by_hand(&shared);
        let refused = refused("TRYAGAIN");
        let steps = [(NAMING, "", "+OK\r\n"), (refused.as_bytes(), "P", "-TRYAGAIN:words\r\n")];
        for (commands, (taken, unread, reply)) in (1..).zip(steps) {
            far.write_all(taken).expect("written");
            wait_until("it is taken", || {
                shared.read_client(id);
                shared.state.borrow().session_counters.commands >= commands
            });
            far.write_all(unread.as_bytes()).expect("written");
            let mut state = shared.state.borrow_mut();
            let stream = state.clients.get(id).expect("it is open").stream();
            wait_until("the rest has come", || stream.unread_bytes() == unread.len());
            let sent_bytes = state.counters.client_bytes_out;
            wait_until("it is answered", || {
                state.run_scripts();
                state.turn(&mut FollowUps::default());
                state.counters.client_bytes_out > sent_bytes
            });
            expect(&mut far, reply.as_bytes());
        }
    };
    let settings = ExecutorSettings { name: "by-hand".to_owned(), cpu: None };
    start_executor(&settings, test).expect("an executor").join().expect("the test holds");
}

#[test]
fn a_request_that_takes_several_steps_is_no_pipeline_by_itself() {
    let node = Plan { nodes: 3, ..Plan::single() }.start(1);
    let requests = ["BLPOP q 0\r\n", "WATCH k\r\n", "BLPOP q 0\r\nPING\r\n"];
    let streams = requests.map(|request| {
        let mut stream = node.connect();
        exchange(&mut stream, NAMING, b"+OK\r\n");
        stream.write_all(request.as_bytes()).expect("written");
        stream
    });
    for (mut stream, code) in
        streams.into_iter().zip(["-CLUSTERDOWN ", "-CLUSTERDOWN ", "-CLUSTERDOWN:"])
    {
        expect(&mut stream, code.as_bytes());
    }
}
