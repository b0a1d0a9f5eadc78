//! Whose handshakes wait in line, and whose are not begun.

use std::io::Write;
use std::mem::MaybeUninit;
use std::net::{TcpListener, TcpStream};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Instant;

use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::ResolvesServerCertUsingSni;

use super::{Plan, open_by_hand, open_protected, wait_until};
use crate::core_loop::client::serve_client;
use crate::core_loop::handshakes::FRESH_SPAN;
use crate::core_loop::handshakes::tests::sign;
use crate::core_loop::{Party, Shared};
use crate::net::protection::{Protection, TLS_HANDSHAKE};
use crate::net::runtime::{let_others_run, on_an_executor, spawn, yield_now};
use crate::net::stream::{Stream, Transfer, Transport};
use crate::net::{clock, timers};
use crate::peers::outbound::receive_some;

/// What a server without a certificate expects of a client.
fn expectation(is_optional: bool) -> Protection {
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions().expect("versions");
    let no_certificate = Arc::new(ResolvesServerCertUsingSni::new());
    let config = Arc::new(config.with_no_client_auth().with_cert_resolver(no_certificate));
    Protection::Expected { config, is_optional }
}

/// A connection that has to encrypt, and its other end.
fn expecting_tls(shared: &Shared) -> (Rc<Stream>, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let far = TcpStream::connect(listener.local_addr().expect("its address")).expect("connected");
    let (near, _) = listener.accept().expect("accepted");
    let stream = Stream::new(near.into(), &shared.sockets).expect("a stream");
    (Rc::new(stream.protected(Some(expectation(false)))), far)
}

#[test]
fn who_has_said_nothing_yet_is_closed_only_where_he_has_to_encrypt() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        for is_optional in [true, false] {
            let (id, _far) = open_protected(&shared, Some(expectation(is_optional)));
            let mut state = shared.state.borrow_mut();
            let later_second = state.now.monotonic.0 / 1_000_000_000 + 60;
            let client = state.clients.get_mut(id).expect("it is open");
            assert_eq!(client.check_progress(later_second, false), !is_optional);
        }
    });
}

#[test]
fn clients_and_nodes_wait_in_line_when_the_time_for_handshakes_is_spent() {
    for party in [Party::Client, Party::Node] {
        on_an_executor(move || async move {
            let shared = Plan::single().assemble().shared;
            let ((id, _client), (stream, _far)) = (open_by_hand(&shared), expecting_tls(&shared));
            shared.handshakes.step(shared.handshakes.ticket(party), sign).await;
            let serving = shared.clone();
            spawn(async move {
                match party {
                    Party::Client | Party::LateClient => serve_client(serving, id, stream).await,
                    Party::Node => {
                        let _ = receive_some(&serving.handshakes, &stream, &mut vec![], 1).await;
                    }
                }
            });
            assert!(let_others_run(8).await);
            assert!(shared.handshakes.renew(Instant::now), "{party:?} has not waited");
        });
    }
}

#[test]
fn what_a_client_has_sent_who_has_left_is_not_looked_at() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (stream, mut far) = expecting_tls(&shared);
        // A look at it would end in an error.
        far.write_all(&[TLS_HANDSHAKE, 3, 1, 0, 4, 1, 0, 0, 0]).expect("written");
        drop(far);
        wait_until("it has left", || stream.has_hung_up());
        assert_eq!(stream.receive(&mut [MaybeUninit::uninit(); 64]).ok(), Some(Transfer::End));
    });
}

#[test]
fn a_client_who_has_waited_long_lets_newer_ones_pass_and_leaves_the_line_when_he_hangs_up() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let (id, far) = open_protected(&shared, Some(expectation(false)));
        let stream = shared.state.borrow().clients.get(id).expect("it is open").stream();
        // Nobody renews the time, so that he stays in line.
        shared.handshakes.step(shared.handshakes.ticket(Party::Node), sign).await;
        spawn(serve_client(shared.clone(), id, stream));
        let until = async |is_true: &dyn Fn() -> bool| {
            let began = Instant::now();
            while !is_true() && began.elapsed() < 100 * FRESH_SPAN {
                timers::wake_due(clock::monotonic());
                yield_now().await;
            }
            is_true()
        };
        assert!(until(&|| shared.handshakes.first() == Some(Party::LateClient)).await);
        let ticket = shared.handshakes.ticket(Party::Client);
        let mut newer = Box::pin(shared.handshakes.step(ticket, || {}));
        assert!(newer.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(shared.handshakes.first(), Some(Party::Client));
        drop(newer);
        drop(far);
        assert!(until(&|| shared.handshakes.first().is_none()).await);
    });
}
