//! The load generator against servers that want a password, or TLS, or both.

mod servers;

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use loadgen::{Access, Credentials, Error, Mode, Options, ValueSize, run};
use proto::memcached::{Command, Status};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, ServerConfig, ServerConnection, StreamOwned};
use servers::{Act, Server, Store, converse, is, measure, options, settled, slots};
use sockets::encryption::{provider, trusting};

/// What a server shows to prove who it is, and how its clients have to trust it.
fn certificate() -> (Arc<ServerConfig>, Arc<ClientConfig>) {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("made");
    let authority = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&authority, made.cert.pem()).expect("written");
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let server = ServerConfig::builder_with_provider(provider());
    let server = server.with_safe_default_protocol_versions().expect("versions");
    let server = server.with_no_client_auth();
    let server = server.with_single_cert(vec![made.cert.der().clone()], key).expect("a key");
    (Arc::new(server), trusting(authority.path()).expect("an authority"))
}

/// A server that serves those connections which have shown the password `secret`. It counts what
/// others ask.
fn guarded(encryption: Option<Arc<ServerConfig>>) -> (Server, Arc<AtomicU64>) {
    let (store, refused) = (Arc::new(Store::default()), Arc::new(AtomicU64::new(0)));
    let counted = Arc::clone(&refused);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let server = Server::conversing(listener, move |stream| {
        let (store, counted) = (Arc::clone(&store), Arc::clone(&counted));
        let is_known = AtomicBool::new(false);
        let script = move |arguments: &[Vec<u8>]| {
            if is(arguments, "AUTH") {
                let is_right = arguments[1..] == [b"default".to_vec(), b"secret".to_vec()];
                is_known.store(is_right, Ordering::Relaxed);
                let reply = if is_right { "+OK\r\n" } else { "-WRONGPASS no\r\n" };
                return Act::Say(reply.into());
            }
            if !is_known.load(Ordering::Relaxed) {
                counted.fetch_add(1, Ordering::Relaxed);
                return Act::Say(b"-NOAUTH Authentication required.\r\n".to_vec());
            }
            Act::Say(store.reply(arguments))
        };
        match &encryption {
            Some(config) => {
                let session = ServerConnection::new(Arc::clone(config)).expect("a session");
                converse(StreamOwned::new(session, stream), &script);
            }
            None => converse(stream, &script),
        }
    });
    (server, refused)
}

fn knowing(password: &str) -> Access {
    let credentials = Some(Credentials::from(password.to_owned()));
    Access { credentials, ..Access::default() }
}

#[test]
fn a_run_shows_its_password_on_every_connection_and_encrypts_all_it_says() {
    let (own, trusted) = certificate();
    for encryption in [None, Some(own)] {
        let access = Access {
            encryption: encryption.is_some().then(|| Arc::clone(&trusted)),
            ..knowing("secret")
        };
        let (server, refused) = guarded(encryption);
        for (pipeline, max, own_part) in [(1, 100, false), (16, 40_000, false), (16, 40_000, true)]
        {
            let report = measure(Options {
                own_part,
                access: access.clone(),
                prefill: true,
                verify: true,
                pipeline: Some(pipeline),
                value_size: ValueSize { min: 0, max },
                read_share: 0.5,
                requests: Some(3_000),
                keys: 200,
                ..options(&server, Mode::Resp)
            });
            assert_eq!((report.all.count, settled(&report)), (3_000, 3_000));
            assert_eq!((report.hit_ratio, report.errors.connections_lost), (Some(1.0), 0));
        }
        assert_eq!(refused.load(Ordering::Relaxed), 0);
    }
}

#[test]
fn a_wrong_password_is_told_before_the_run() {
    let (resp, _) = guarded(None);
    let binary = Server::binary(|command, echo, output| match command {
        Command::SaslAuth { .. } => echo.error(output, Status::AUTH_ERROR, b"WRONGPASS no"),
        _ => echo.error(output, Status::AUTH_ERROR, b"NOAUTH no"),
    });
    for (server, mode) in [(&resp, Mode::Resp), (&resp, Mode::RespCluster), (&binary, Mode::Binary)]
    {
        for (access, word) in [(knowing("wrong"), "WRONGPASS"), (Access::default(), "NOAUTH")] {
            let options = Options { access, ..options(server, mode) };
            let error = run(options, &mut |_| {}).expect_err("no run");
            let is_told = matches!(&error, Error::Protocol(text) if text.contains(word));
            assert!(is_told, "{mode:?}: {error}");
        }
    }
}

#[test]
fn a_server_that_cannot_be_trusted_gets_no_request() {
    let (own, _) = certificate();
    let (_, trusted) = certificate();
    let (server, refused) = guarded(Some(own));
    for mode in [Mode::Resp, Mode::RespCluster] {
        let access = Access { encryption: Some(Arc::clone(&trusted)), ..Access::default() };
        let options = Options { access, ..options(&server, mode) };
        let error = run(options, &mut |_| {}).expect_err("no run");
        assert!(matches!(error, Error::Connect { .. }), "{mode:?}: {error}");
        assert!(error.to_string().contains("certificate"), "{error}");
    }
    assert_eq!(refused.load(Ordering::Relaxed), 0);
}

#[test]
fn a_leader_that_only_the_map_names_has_to_take_the_password_and_be_trusted_too() {
    let ((own, trusted), (foreign, _)) = (certificate(), certificate());
    for (encryption, password, word) in
        [(&own, "other", "WRONGPASS"), (&foreign, "secret", "certificate")]
    {
        let (second, _) = guarded(Some(Arc::clone(encryption)));
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let leaders = [listener.local_addr().expect("an address").into(), second.address.clone()];
        let own = Arc::clone(&own);
        let first = Server::conversing(listener, move |stream| {
            let (session, map) = (ServerConnection::new(Arc::clone(&own)), slots(&leaders, 8_192));
            converse(StreamOwned::new(session.expect("a session"), stream), &move |arguments| {
                Act::Say(if is(arguments, "CLUSTER") { map.clone() } else { b"+OK\r\n".to_vec() })
            });
        });
        let access = Access { encryption: Some(Arc::clone(&trusted)), ..knowing(password) };
        let options = Options { access, ..options(&first, Mode::RespCluster) };
        let error = run(options, &mut |_| {}).map(drop).expect_err("no run").to_string();
        assert!(error.contains(word) && error.contains(&second.address.to_string()), "{error}");
    }
}

#[test]
fn a_replica_that_is_to_read_has_to_take_the_password_however_many_leaders_are_silent() {
    let (replica, _) = guarded(None);
    let silent: Vec<_> = (0..5).map(|_| Server::new(|_| Act::Ignore)).collect();
    let named = |server: &Server| format!("*2\r\n$9\r\n127.0.0.1\r\n:{}\r\n", server.address.port);
    let holders: String = silent.iter().chain([&replica]).map(named).collect();
    let map = format!("*1\r\n*8\r\n:0\r\n:16383\r\n{holders}");
    let seed = Server::new(move |arguments| {
        Act::Say(if is(arguments, "CLUSTER") { map.clone() } else { "+OK\r\n".into() }.into())
    });
    let (access, read_from) = (knowing("other"), client::ReadFrom::Stale);
    let options = Options { access, read_from, ..options(&seed, Mode::RespCluster) };
    let error = run(options, &mut |_| {}).map(drop).expect_err("no run").to_string();
    assert!(error.contains("WRONGPASS"), "{error}");
}

#[test]
fn why_a_server_is_not_trusted_is_told_although_the_deadline_cuts_a_later_attempt_short() {
    let ((own, _), (_, trusted)) = (certificate(), certificate());
    let has_answered = AtomicBool::new(false);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    // The server keeps a handle of each connection, so that later ones stay open and silent.
    let server = Server::conversing(listener, move |stream| {
        if !has_answered.swap(true, Ordering::Relaxed) {
            let session = ServerConnection::new(Arc::clone(&own)).expect("a session");
            converse(StreamOwned::new(session, stream), &|_| Act::Say(Vec::new()));
        }
    });
    let access = Access { encryption: Some(trusted), ..Access::default() };
    let options = Options { access, ..options(&server, Mode::Resp) };
    let error = run(options, &mut |_| {}).expect_err("no run");
    assert!(error.to_string().contains("certificate"), "{error}");
}

#[test]
fn a_server_that_has_no_replicas_read_is_not_measured_as_if_it_had() {
    for knows in [false, true] {
        let store = Store::default();
        let server = Server::new(move |arguments| match knows && is(arguments, "READONLY") {
            true => Act::Say(b"+OK\r\n".to_vec()),
            false => Act::Say(store.reply(arguments)),
        });
        let (read_from, requests) = (client::ReadFrom::Stale, Some(100));
        match run(Options { read_from, requests, ..options(&server, Mode::Resp) }, &mut |_| {}) {
            Ok(report) => assert!(knows && report.render().contains("reads (stale)")),
            Err(error) => assert!(!knows && error.to_string().contains("--read-from"), "{error}"),
        }
    }
}

#[test]
fn a_server_that_is_busy_for_a_moment_is_asked_again_whether_replicas_read() {
    let (store, was_asked) = (Store::default(), AtomicBool::new(false));
    let server = Server::new(move |arguments| match is(arguments, "READONLY") {
        true if was_asked.swap(true, Ordering::Relaxed) => Act::Say(b"+OK\r\n".to_vec()),
        true => Act::Say(b"-BUSY a script runs\r\n".to_vec()),
        false => Act::Say(store.reply(arguments)),
    });
    let (read_from, requests) = (client::ReadFrom::Stale, Some(100));
    measure(Options { read_from, requests, ..options(&server, Mode::Resp) });
}

#[test]
fn a_binary_server_that_refuses_reads_from_replicas_for_good_is_not_measured() {
    let server = Server::binary(|_, echo, output| {
        echo.error(output, Status::UNKNOWN_FRAME_EXTRA, b"");
    });
    let (read_from, requests) = (client::ReadFrom::Stale, Some(100));
    let options = Options { read_from, requests, ..options(&server, Mode::Binary) };
    let error = run(options, &mut |_| {}).expect_err("no run");
    assert!(error.to_string().contains("--read-from"), "{error}");
}
