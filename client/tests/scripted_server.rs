//! The client against servers that follow a script: redirects, losses, refusals, silence.
//!
//! Each server runs on a port of its own choosing and answers by a closure that sees the
//! arguments of each request. Nothing here sleeps or measures time; where a deadline must pass,
//! the test asks only what the outcome is.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use client::{
    Access, Address, Class, Client, Command, Credentials, Error, Options, Protocol, ReadFrom,
    Reply, Routing, SetOptions,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, ServerConfig, ServerConnection, StreamOwned};
use sockets::encryption::{provider, trusting};

/// What a server does about a request.
enum Act {
    Say(String),
    Ignore,
    Close,
}

type Script = dyn Fn(&[String]) -> Act + Send + Sync;

fn serve(script: impl Fn(&[String]) -> Act + Send + Sync + 'static) -> Address {
    serve_on(TcpListener::bind("127.0.0.1:0").expect("a port"), Arc::new(script))
}

fn serve_on(listener: TcpListener, script: Arc<Script>) -> Address {
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let script = Arc::clone(&script);
            std::thread::spawn(move || converse(stream, &*script));
        }
    });
    address.into()
}

/// A server that takes TLS only, and how its clients have to trust it.
fn serve_encrypted(
    script: impl Fn(&[String]) -> Act + Send + Sync + 'static,
) -> (Address, Arc<ClientConfig>) {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("made");
    let authority = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&authority, made.cert.pem()).expect("written");
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(provider());
    let config = config.with_safe_default_protocol_versions().expect("versions");
    let config = config.with_no_client_auth();
    let config = config.with_single_cert(vec![made.cert.der().clone()], key).expect("a key");
    let (config, script) = (Arc::new(config), Arc::new(script));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").into();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let session = ServerConnection::new(Arc::clone(&config)).expect("a session");
            let script = Arc::clone(&script);
            std::thread::spawn(move || converse(StreamOwned::new(session, stream), &*script));
        }
    });
    (address, trusting(authority.path()).expect("an authority"))
}

fn converse(stream: impl Read + Write, script: &Script) {
    let mut reader = BufReader::new(stream);
    while let Some(arguments) = read_request(&mut reader) {
        match script(&arguments) {
            Act::Say(reply) => {
                if reader.get_mut().write_all(reply.as_bytes()).is_err() {
                    return;
                }
            }
            Act::Ignore => {}
            Act::Close => return,
        }
    }
}

fn read_request(reader: &mut impl BufRead) -> Option<Vec<String>> {
    let count = read_number(reader)?;
    let mut arguments = Vec::new();
    for _ in 0..count {
        let mut bytes = vec![0; read_number(reader)? + 2];
        reader.read_exact(&mut bytes).ok()?;
        bytes.truncate(bytes.len() - 2);
        arguments.push(String::from_utf8(bytes).ok()?);
    }
    Some(arguments)
}

fn read_number(reader: &mut impl BufRead) -> Option<usize> {
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    line.get(1..)?.trim_end().parse().ok()
}

fn bulk(text: &str) -> Act {
    Act::Say(format!("${}\r\n{text}\r\n", text.len()))
}

/// One range of all slots with these servers, the leader first.
fn slots(servers: &[&Address]) -> Act {
    let mut text = format!("*1\r\n*{}\r\n:0\r\n:16383\r\n", servers.len() + 2);
    for server in servers {
        let (host, port) = (&server.host, server.port);
        text += &format!("*2\r\n${}\r\n{host}\r\n:{port}\r\n", host.len());
    }
    Act::Say(text)
}

fn is(arguments: &[String], command: &str) -> bool {
    arguments.first().is_some_and(|first| first == command)
}

fn direct(seeds: Vec<Address>) -> Client {
    let options = Options { routing: Routing::Direct, ..Options::new(seeds) };
    Client::connect(options).expect("a client")
}

fn short(options: Options) -> Client {
    let deadline = Duration::from_millis(300);
    Client::connect(Options { deadline, ..options }).expect("a client")
}

/// A listener whose address can be told to others before it serves.
fn reserved() -> (TcpListener, Address) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").into();
    (listener, address)
}

#[test]
fn a_pipeline_returns_outcomes_in_the_order_of_its_commands() {
    let server = serve(|arguments| match arguments[0].as_str() {
        "GET" => bulk(&arguments[1]),
        "SET" => Act::Say("+OK\r\n".into()),
        "INCRBY" => Act::Say(format!(":{}\r\n", arguments[2])),
        _ => Act::Say("-ERR unknown command\r\n".into()),
    });
    let options =
        Options { routing: Routing::Direct, in_flight_max: 3, ..Options::new(vec![server]) };
    let mut client = Client::connect(options).expect("a client");
    let keys: Vec<String> = (0..1000).map(|number| format!("key{number}")).collect();
    let mut commands: Vec<Command<'_>> =
        keys.iter().map(|key| Command::Get { key: key.as_bytes() }).collect();
    commands.push(Command::Increment { key: b"n", delta: -3 });
    commands.push(Command::Delete { key: b"n" });
    let outcomes = client.pipeline(&commands);
    for (key, outcome) in keys.iter().zip(&outcomes) {
        let Ok(Reply::Value(Some(value))) = outcome else { panic!("{outcome:?}") };
        assert_eq!(value.bytes, key.as_bytes());
    }
    assert!(matches!(outcomes[1000], Ok(Reply::Counter(-3))));
    let Err(error @ Error::Refused { .. }) = &outcomes[1001] else { panic!("a refusal") };
    assert_eq!(error.class(), Class::NotDone);
}

#[test]
fn moved_is_followed_and_the_map_fetched_again() {
    let (old_listener, old) = reserved();
    let new = serve(|arguments| match arguments[0].as_str() {
        "SET" => Act::Say("+OK\r\n".into()),
        _ => Act::Say("-ERR not here\r\n".into()),
    });
    let moved_to = new.clone();
    let asked = Arc::new(AtomicUsize::new(0));
    let (asked_by, seed) = (Arc::clone(&asked), old.clone());
    serve_on(
        old_listener,
        Arc::new(move |arguments: &[String]| {
            if is(arguments, "CLUSTER") {
                // The first map is out of date, the next one is not.
                let first = asked_by.fetch_add(1, Ordering::Relaxed) == 0;
                return slots(&[if first { &seed } else { &moved_to }]);
            }
            Act::Say(format!("-MOVED 0 {moved_to}\r\n"))
        }),
    );
    let mut client = Client::connect(Options::new(vec![old])).expect("a client");
    client.set(b"06S", b"value").expect("a redirected write");
    // Fetches are rate-limited, so it takes some calls.
    let deadline = Instant::now() + Duration::from_secs(10);
    while client.cluster_map().servers() != [new.clone()] && Instant::now() < deadline {
        client.set(b"any", b"value").expect("a write");
    }
    assert_eq!(client.cluster_map().servers(), [new]);
}

#[test]
fn ask_is_announced_and_changes_no_map() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let seen_by = Arc::clone(&seen);
    let importer = serve(move |arguments| {
        seen_by.lock().expect("a lock").push(arguments[0].clone());
        if is(arguments, "ASKING") { Act::Say("+OK\r\n".into()) } else { bulk("there") }
    });
    let (listener, leader) = reserved();
    let (leader_address, importer_address) = (leader.clone(), importer);
    serve_on(
        listener,
        Arc::new(move |arguments: &[String]| match arguments[0].as_str() {
            "CLUSTER" => slots(&[&leader_address]),
            _ => Act::Say(format!("-ASK 7 {importer_address}\r\n")),
        }),
    );
    let mut client = Client::connect(Options::new(vec![leader.clone()])).expect("a client");
    assert_eq!(client.get(b"k").expect("a value").expect("a hit").bytes, b"there");
    assert_eq!(*seen.lock().expect("a lock"), ["ASKING", "GET"]);
    assert_eq!(client.cluster_map().servers(), [leader]);
}

#[test]
fn servers_that_redirect_in_a_circle_end_as_not_done() {
    let (listener, address) = reserved();
    let own = address.clone();
    serve_on(
        listener,
        Arc::new(move |arguments: &[String]| match arguments[0].as_str() {
            "CLUSTER" => slots(&[&own]),
            _ => Act::Say(format!("-MOVED 7 {own}\r\n")),
        }),
    );
    let mut client = short(Options::new(vec![address]));
    let error = client.set(b"k", b"v").expect_err("no server takes it");
    assert_eq!(error.class(), Class::NotDone, "{error}");
}

#[test]
fn a_lost_connection_leaves_writes_unknown_and_repeats_reads() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let server = serve(move |arguments| {
        let first_of_its_kind = counted.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        match arguments[0].as_str() {
            "GET" if !first_of_its_kind => bulk("again"),
            _ => Act::Close,
        }
    });
    let mut client = direct(vec![server]);
    assert_eq!(client.get(b"k").expect("a value").expect("a hit").bytes, b"again");
    let error = client.set(b"k", b"v").expect_err("a lost connection");
    assert!(matches!(error, Error::ConnectionLost { class: Class::Unknown, .. }), "{error}");
    assert_eq!(requests.load(Ordering::Relaxed), 3, "the write was sent once");
}

#[test]
fn silence_ends_at_the_deadline_by_class_and_its_late_reply_is_not_mistaken() {
    let silence = Arc::new(Mutex::new(()));
    let (held, shared) = (silence.lock().expect("a lock"), Arc::clone(&silence));
    let server = serve(move |arguments| match arguments.get(1).map(String::as_str) {
        Some("silent") => shared.lock().map_or(Act::Close, |_| bulk("late")),
        _ => bulk("own"),
    });
    let options = Options { routing: Routing::Direct, ..Options::new(vec![server]) };
    let mut client = short(options);
    let set = SetOptions::default();
    let outcomes = client.pipeline(&[
        Command::Get { key: b"heard" },
        Command::Get { key: b"silent" },
        Command::Set { key: b"silent", value: b"v", options: set },
    ]);
    assert!(outcomes[0].is_ok());
    let classes: Vec<Class> =
        outcomes[1..].iter().filter_map(|o| o.as_ref().err().map(Error::class)).collect();
    assert_eq!(classes, [Class::NotDone, Class::Unknown]);
    drop(held);
    assert_eq!(client.get(b"heard").expect("a value").expect("a hit").bytes, b"own");
}

#[test]
fn a_silent_seed_does_not_hide_that_another_wants_a_password() {
    let strict = serve(|_| Act::Say("-NOAUTH Authentication required.\r\n".into()));
    let silent = serve(|_| Act::Ignore);
    for seeds in [vec![silent.clone(), strict.clone()], vec![strict, silent]] {
        let options = Options { deadline: Duration::from_secs(20), ..Options::new(seeds) };
        assert!(matches!(Client::connect(options), Err(Error::NotAdmitted { .. })));
    }
}

#[test]
fn a_first_map_is_asked_for_again_while_there_is_time() {
    let asked = AtomicUsize::new(0);
    let leader = serve(|_| bulk("own"));
    let seed = serve(move |_| match asked.fetch_add(1, Ordering::Relaxed) {
        0 => Act::Ignore,
        _ => slots(&[&leader]),
    });
    let options = Options { deadline: Duration::from_secs(60), ..Options::new(vec![seed]) };
    assert_eq!(Client::connect(options).expect("a map").cluster_map().slots_uncovered(), 0);
}

#[test]
fn transient_refusals_are_repeated_and_others_are_not() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let server = serve(move |arguments| {
        match (counted.fetch_add(1, Ordering::Relaxed), arguments[1].as_str()) {
            (_, "oom") => Act::Say("-OOM full\r\n".into()),
            (_, "odd") => Act::Say("-ODD what\r\n".into()),
            (0..3, _) => Act::Say("-TRYAGAIN electing\r\n".into()),
            _ => Act::Say("+OK\r\n".into()),
        }
    });
    let mut client = direct(vec![server]);
    client.set(b"k", b"v").expect("done in the end");
    assert_eq!(requests.load(Ordering::Relaxed), 4);
    assert_eq!(client.set(b"oom", b"v").expect_err("full").class(), Class::NotDone);
    assert_eq!(client.get(b"odd").expect_err("refused").class(), Class::NotDone);
    assert_eq!(client.set(b"odd", b"v").expect_err("strange").class(), Class::Unknown);
    assert_eq!(requests.load(Ordering::Relaxed), 7);
}

#[test]
fn another_seed_is_used_when_one_is_down() {
    // A port that was given back could be the next test's; on this one nobody listens.
    let down = Address::from(SocketAddr::from(([127, 97, 53, 1], 1)));
    let up = serve(|arguments| if is(arguments, "GET") { bulk("v") } else { Act::Close });
    assert!(direct(vec![down.clone(), up]).get(b"k").expect("a value").is_some());
    let options = Options { routing: Routing::Direct, ..Options::new(vec![down]) };
    let error = short(options).set(b"k", b"v").expect_err("nobody there");
    assert!(matches!(error, Error::Connect { .. }), "{error:?}");
    assert_eq!(error.class(), Class::NotDone);
}

#[test]
fn replicas_are_read_only_where_asked_and_told_so_first() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let seen_by = Arc::clone(&seen);
    let replica = serve(move |arguments| {
        seen_by.lock().expect("a lock").push(arguments[0].clone());
        if is(arguments, "READONLY") { Act::Say("+OK\r\n".into()) } else { bulk("replica") }
    });
    let (listener, leader) = reserved();
    let own = leader.clone();
    serve_on(
        listener,
        Arc::new(move |arguments: &[String]| match arguments[0].as_str() {
            "CLUSTER" => slots(&[&own, &replica]),
            "GET" => bulk("leader"),
            _ => Act::Say("+OK\r\n".into()),
        }),
    );
    let mut plain = Client::connect(Options::new(vec![leader.clone()])).expect("a client");
    assert_eq!(plain.get(b"k").expect("a value").expect("a hit").bytes, b"leader");
    assert!(seen.lock().expect("a lock").is_empty());
    let options = Options { read_from: ReadFrom::Replica, ..Options::new(vec![leader]) };
    let mut spread = Client::connect(options).expect("a client");
    let mut values: Vec<Vec<u8>> =
        (0..4).map(|_| spread.get(b"k").expect("a value").expect("a hit").bytes).collect();
    spread.set(b"k", b"v").expect("a write");
    values.sort();
    assert_eq!(values, [&b"leader"[..], b"leader", b"replica", b"replica"]);
    assert_eq!(*seen.lock().expect("a lock"), ["READONLY", "GET", "GET"]);
}

#[test]
fn options_that_contradict_each_other_are_refused() {
    let seed: Address = "127.0.0.1:1".parse().expect("an address");
    for options in [
        Options::new(vec![]),
        Options { protocol: Protocol::Binary, ..Options::new(vec![seed.clone()]) },
        Options { in_flight_max: 0, ..Options::new(vec![seed]) },
    ] {
        assert!(matches!(Client::connect(options), Err(Error::Invalid(_))));
    }
}

fn knowing(password: &str) -> Access {
    let credentials = Some(Credentials::from(password.to_owned()));
    Access { credentials, ..Access::default() }
}

#[test]
fn a_password_is_shown_first_on_every_connection() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let (seen_by, (listener, server)) = (Arc::clone(&seen), reserved());
    let own = server.clone();
    serve_on(
        listener,
        Arc::new(move |arguments: &[String]| {
            seen_by.lock().expect("a lock").push(arguments.join(" "));
            match arguments[0].as_str() {
                "CLUSTER" => slots(&[&own]),
                "GET" => bulk("v"),
                _ => Act::Say("+OK\r\n".into()),
            }
        }),
    );
    let (access, read_from) = (knowing("secret"), ReadFrom::Replica);
    let options = Options { access, read_from, ..Options::new(vec![server]) };
    let mut client = Client::connect(options).expect("a client");
    assert!(client.get(b"k").expect("a value").is_some());
    let greeting = ["AUTH default secret", "READONLY"];
    let expected = [&greeting[..], &["CLUSTER SLOTS"], &greeting, &["GET k"]].concat();
    assert_eq!(*seen.lock().expect("a lock"), expected);
}

#[test]
fn a_refused_password_ends_the_call_at_once_and_nothing_was_done() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let server = serve(move |arguments| {
        counted.fetch_add(1, Ordering::Relaxed);
        // As a server that is lenient: it would do what follows.
        let is_wrong = is(arguments, "AUTH");
        Act::Say(if is_wrong { "-WRONGPASS no\r\n" } else { "+OK\r\n" }.into())
    });
    let access = knowing("wrong");
    let options = Options { access, routing: Routing::Direct, ..Options::new(vec![server]) };
    let mut client = Client::connect(options.clone()).expect("a client");
    let error = client.set(b"k", b"v").expect_err("a wrong password");
    assert!(matches!(&error, Error::NotAdmitted { text, .. } if text == "WRONGPASS no"), "{error}");
    assert_eq!((error.class(), requests.load(Ordering::Relaxed)), (Class::NotDone, 1));
    let routed = Client::connect(Options { routing: Routing::Cluster, ..options });
    assert!(matches!(routed, Err(Error::NotAdmitted { .. })));
}

#[test]
fn an_encrypted_client_talks_to_whom_it_trusts_and_to_nobody_else() {
    let (own, requests) = (Arc::new(Mutex::new(None::<Address>)), Arc::new(AtomicUsize::new(0)));
    let (named, counted) = (Arc::clone(&own), Arc::clone(&requests));
    let (server, trusted) = serve_encrypted(move |arguments| {
        counted.fetch_add(1, Ordering::Relaxed);
        match arguments[0].as_str() {
            "CLUSTER" => slots(&[named.lock().expect("a lock").as_ref().expect("known")]),
            "GET" => bulk(&"v".repeat(300_000)),
            _ => Act::Say("+OK\r\n".into()),
        }
    });
    *own.lock().expect("a lock") = Some(server.clone());
    let access = |trusted| Access { encryption: Some(trusted), ..knowing("secret") };
    let options = Options { access: access(trusted), ..Options::new(vec![server.clone()]) };
    let mut client = Client::connect(options).expect("a client");
    let long = vec![b'x'; 3 << 20];
    client.set(b"k", &long).expect("a write");
    let gets = [Command::Get { key: b"k" }; 20];
    for outcome in client.pipeline(&gets) {
        let Ok(Reply::Value(Some(value))) = outcome else { panic!("{outcome:?}") };
        assert_eq!(value.bytes.len(), 300_000);
    }

    let before = requests.load(Ordering::Relaxed);
    let (_, stranger) = serve_encrypted(|_| Act::Close);
    let options = Options { access: access(stranger), ..Options::new(vec![server]) };
    let routed = Client::connect(options.clone()).expect_err("nobody is trusted");
    let direct = Options { routing: Routing::Direct, ..options };
    let direct = short(direct).set(b"k", b"v").expect_err("nobody is trusted");
    for error in [routed, direct] {
        assert!(matches!(error, Error::Connect { .. }), "{error:?}");
        assert!(error.to_string().contains("certificate"), "{error}");
    }
    assert_eq!(requests.load(Ordering::Relaxed), before);
}

#[test]
fn a_seed_that_refuses_until_the_deadline_is_left() {
    let refusing = serve(|_| Act::Say("-CLUSTERDOWN its log has failed\r\n".into()));
    let sound = serve(|_| bulk("v"));
    let seeds = vec![refusing, sound];
    let mut client = short(Options { routing: Routing::Direct, ..Options::new(seeds) });
    assert_eq!(client.get(b"k").expect_err("refused").class(), Class::NotDone);
    assert!(client.get(b"k").expect("the other answers").is_some());
}

fn ok() -> Act {
    Act::Say("+OK\r\n".into())
}

fn set(key: &[u8]) -> Command<'_> {
    Command::Set { key, value: b"v", options: SetOptions::default() }
}

/// A server that names itself the leader of all slots, and these its replicas.
fn lead(
    replicas: Vec<Address>,
    script: impl Fn(&[String]) -> Act + Send + Sync + 'static,
) -> Address {
    let (listener, own) = reserved();
    let servers = [vec![own], replicas].concat();
    let script = move |arguments: &[String]| match arguments[0].as_str() {
        "CLUSTER" => slots(&Vec::from_iter(&servers)),
        "READONLY" => ok(),
        _ => script(arguments),
    };
    serve_on(listener, Arc::new(script))
}

/// What the reads of a batch found. Nothing may have failed.
fn found(outcomes: Vec<Result<Reply, Error>>) -> Vec<String> {
    let text = |outcome: Result<Reply, Error>| match outcome.expect("a reply") {
        Reply::Value(value) => String::from_utf8(value?.bytes).ok(),
        _ => None,
    };
    outcomes.into_iter().filter_map(text).collect()
}

#[test]
fn a_batch_reads_what_it_writes_from_the_leader() {
    let replica = serve(|arguments| if is(arguments, "GET") { bulk("replica") } else { ok() });
    let leader =
        lead(vec![replica], |arguments| if is(arguments, "GET") { bulk("leader") } else { ok() });
    for read_from in [ReadFrom::Replica, ReadFrom::Stale] {
        let options = Options { read_from, ..Options::new(vec![leader.clone()]) };
        let mut client = Client::connect(options).expect("a client");
        let (get, other) = (Command::Get { key: b"k" }, Command::Get { key: b"other" });
        let values = found(client.pipeline(&[get, get, set(b"k"), get, get, other, other]));
        assert_eq!(values[..4], ["leader"; 4]);
        assert_ne!(values[4], values[5], "other slots are still spread");
    }
}

#[test]
fn asking_and_its_command_stay_together_on_a_full_connection() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let seen_by = Arc::clone(&seen);
    let importer = serve(move |arguments| {
        seen_by.lock().expect("a lock").push(arguments.join(" "));
        if is(arguments, "ASKING") { ok() } else { bulk("there") }
    });
    let leader = lead(vec![], move |_| Act::Say(format!("-ASK 7 {importer}\r\n")));
    let options = Options { in_flight_max: 1, ..Options::new(vec![leader]) };
    let mut client = Client::connect(options).expect("a client");
    let gets = [Command::Get { key: b"a" }, Command::Get { key: b"b" }];
    assert_eq!(found(client.pipeline(&gets)), ["there"; 2]);
    assert_eq!(*seen.lock().expect("a lock"), ["ASKING", "GET a", "ASKING", "GET b"]);
}

#[test]
fn a_long_batch_ends_before_its_deadline_and_in_its_order() {
    let requests = AtomicUsize::new(0);
    let leader = lead(vec![], move |_| {
        Act::Say(format!(":{}\r\n", requests.fetch_add(1, Ordering::Relaxed)))
    });
    // Many times what it takes, and a fraction of what it would if each turn saw every command.
    let deadline = Duration::from_secs(60);
    let options = Options { deadline, in_flight_max: 8, ..Options::new(vec![leader]) };
    let mut client = Client::connect(options).expect("a client");
    let commands = vec![Command::Increment { key: b"n", delta: 1 }; 200_000];
    for (number, outcome) in (0..).zip(client.pipeline(&commands)) {
        assert_eq!(outcome.expect("a reply"), Reply::Counter(number));
    }
}

#[test]
fn commands_that_waited_for_a_lost_connection_are_sent_once_and_in_their_order() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let seen_by = Arc::clone(&seen);
    let sound = serve(move |arguments| {
        seen_by.lock().expect("a lock").push(arguments.join(" "));
        if is(arguments, "GET") { bulk("v") } else { ok() }
    });
    let seeds = vec![serve(|_| Act::Close), sound];
    let options = Options { routing: Routing::Direct, in_flight_max: 2, ..Options::new(seeds) };
    let mut client = Client::connect(options).expect("a client");
    let outcomes = client.pipeline(&[set(b"a"), Command::Get { key: b"b" }, set(b"b"), set(b"c")]);
    let classes = outcomes.iter().map(|outcome| outcome.as_ref().err().map(Error::class));
    assert_eq!(Vec::from_iter(classes), [Some(Class::Unknown), None, None, None]);
    assert_eq!(*seen.lock().expect("a lock"), ["GET b", "SET b v", "SET c v"]);
}

const NO_ROOM: &str = "-ERR max number of clients reached\r\n";

#[test]
fn a_server_without_room_is_one_that_cannot_be_reached() {
    let (full, sound) = (serve(|_| Act::Say(NO_ROOM.into())), serve(|_| ok()));
    for access in [Access::default(), knowing("secret")] {
        let routed = Options { access, ..Options::new(vec![full.clone()]) };
        let error = Client::connect(routed.clone()).expect_err("no room");
        assert!(matches!(error, Error::Connect { .. }), "{error:?}");
        assert!(error.to_string().contains("max number of clients"), "{error}");
        let seeds = vec![full.clone(), sound.clone()];
        let options = Options { seeds, routing: Routing::Direct, ..routed };
        let outcomes =
            Client::connect(options).expect("a client").pipeline(&[set(b"a"), set(b"b")]);
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    }
}

#[test]
fn a_lack_of_room_after_other_answers_says_nothing_about_later_writes() {
    let server = serve(|arguments| match arguments[1].as_str() {
        "first" => ok(),
        "second" => Act::Say(NO_ROOM.into()),
        _ => Act::Close,
    });
    let outcomes = direct(vec![server]).pipeline(&[set(b"first"), set(b"second"), set(b"third")]);
    let classes = outcomes.iter().map(|outcome| outcome.as_ref().err().map(Error::class));
    assert_eq!(Vec::from_iter(classes), [None, Some(Class::NotDone), Some(Class::Unknown)]);
}

#[test]
fn a_fetch_that_runs_out_of_time_passes_over_no_server() {
    let servers = [reserved().1, reserved().1];
    let (mut turn, access) = (0, Access::default());
    let map = client::fetch_map(&servers, &mut turn, &access, ReadFrom::Leader, Instant::now());
    assert!(map.is_err());
    assert_eq!(turn, 0);
}

#[test]
fn the_server_that_gave_the_last_map_is_asked_first() {
    let asked = Arc::new(AtomicUsize::new(0));
    let asked_by = Arc::clone(&asked);
    let replica = serve(move |_| {
        asked_by.fetch_add(1, Ordering::Relaxed);
        Act::Close
    });
    let (listener, leader) = reserved();
    let (own, fetches) = (leader.clone(), AtomicUsize::new(0));
    let script = move |arguments: &[String]| match arguments[0].as_str() {
        "CLUSTER" => {
            fetches.fetch_add(1, Ordering::Relaxed);
            slots(&[&own, &replica])
        }
        _ if fetches.load(Ordering::Relaxed) < 2 => Act::Say("-TRYAGAIN electing\r\n".into()),
        _ => ok(),
    };
    serve_on(listener, Arc::new(script));
    let mut client = Client::connect(Options::new(vec![leader])).expect("a client");
    client.set(b"k", b"v").expect("done after another fetch");
    assert_eq!(asked.load(Ordering::Relaxed), 0);
}

#[test]
fn a_server_that_keeps_giving_an_old_map_is_not_the_only_one_asked() {
    let successor = lead(vec![], |_| ok());
    let cut_off = lead(vec![successor], |_| Act::Say("-CLUSTERDOWN no quorum\r\n".into()));
    let options = Options { deadline: Duration::from_secs(10), ..Options::new(vec![cut_off]) };
    Client::connect(options).expect("a client").set(b"k", b"v").expect("done by the successor");
}

#[test]
fn reads_leave_a_silent_server_for_another() {
    let (_listener, frozen) = reserved();
    let leader = lead(vec![frozen.clone()], |_| bulk("v"));
    let gets = [Command::Get { key: b"k" }; 32];
    assert_eq!(found(direct(vec![frozen, leader.clone()]).pipeline(&gets)), ["v"; 32]);
    let options = Options { read_from: ReadFrom::Replica, ..Options::new(vec![leader]) };
    assert_eq!(found(Client::connect(options).expect("a client").pipeline(&gets)), ["v"; 32]);
}

#[test]
fn a_read_that_has_left_one_silent_server_waits_for_the_next() {
    let listeners = [reserved(), reserved()];
    let seeds = listeners.iter().map(|(_, address)| address.clone()).collect();
    assert!(direct(seeds).get(b"k").is_err());
    for (listener, _) in listeners {
        listener.set_nonblocking(true).expect("a listener");
        assert_eq!(listener.incoming().take_while(Result::is_ok).count(), 1);
    }
}

#[test]
fn a_write_waits_for_a_silent_server_until_the_deadline() {
    let (_listener, frozen) = reserved();
    let mut client = direct(vec![frozen, serve(|_| bulk("v"))]);
    let outcomes = client.pipeline(&[Command::Get { key: b"k" }, set(b"k")]);
    let is_unknown = matches!(outcomes[1], Err(Error::DeadlinePassed { class: Class::Unknown }));
    assert!(outcomes[0].is_err() && is_unknown, "{outcomes:?}");
}

#[test]
fn a_server_is_not_left_for_closing_an_idle_connection() {
    let (listener, first) = reserved();
    let (closes, has_closed) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            read_request(&mut BufReader::new(&stream));
            stream.write_all(b"$5\r\nfirst\r\n").expect("sent");
            drop(stream);
            let _ = closes.send(());
        }
    });
    let mut client = direct(vec![first, serve(|_| bulk("second"))]);
    for _ in 0..2 {
        assert_eq!(found(client.pipeline(&[Command::Get { key: b"k" }])), ["first"]);
        has_closed.recv_timeout(Duration::from_secs(60)).expect("it closes");
    }
}

#[test]
fn the_longest_duration_is_a_deadline_that_never_comes() {
    let (deadline, connect_timeout) = (Duration::MAX, Duration::MAX);
    let options = Options::new(vec![lead(vec![], |_| bulk("value"))]);
    let options = Options { deadline, connect_timeout, ..options };
    let mut client = Client::connect(options).expect("a client");
    assert_eq!(found(client.pipeline(&[Command::Get { key: b"k" }])), ["value"]);
}

#[test]
fn later_reads_keep_away_from_a_replica_that_has_failed() {
    let asked = Arc::new(AtomicUsize::new(0));
    let asked_by = Arc::clone(&asked);
    let failing = serve(move |arguments| {
        asked_by.fetch_add(usize::from(is(arguments, "GET")), Ordering::Relaxed);
        if is(arguments, "READONLY") { ok() } else { Act::Close }
    });
    let leader = lead(vec![failing], |_| bulk("v"));
    let options = Options { read_from: ReadFrom::Replica, ..Options::new(vec![leader]) };
    let mut client = Client::connect(options).expect("a client");
    (0..6).for_each(|_| assert!(client.get(b"k").expect("a value").is_some()));
    assert_eq!(asked.load(Ordering::Relaxed), 1);
}

#[test]
fn no_port_of_a_node_that_is_cut_off_is_asked_for_the_next_map() {
    let (listener, successor) = reserved();
    let own = successor.clone();
    let script = move |words: &[String]| if is(words, "CLUSTER") { slots(&[&own]) } else { ok() };
    serve_on(listener, Arc::new(script));
    let listeners = [(); 2].map(|()| TcpListener::bind("127.97.53.2:0").expect("a port"));
    let core: Address = listeners[0].local_addr().expect("an address").into();
    let fetches = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&fetches);
    let script: Arc<Script> = Arc::new(move |arguments: &[String]| {
        counted.fetch_add(usize::from(is(arguments, "CLUSTER")), Ordering::Relaxed);
        if is(arguments, "CLUSTER") { slots(&[&core]) } else { Act::Say("-CLUSTERDOWN\r\n".into()) }
    });
    let [_, any_core] = listeners.map(|listener| serve_on(listener, Arc::clone(&script)));
    let sibling = serve_on(TcpListener::bind("127.97.53.2:0").expect("a port"), script);
    let seeds = vec![any_core, sibling, successor];
    let mut client = Client::connect(Options::new(seeds)).expect("a client");
    client.set(b"k", b"v").expect("done by the successor");
    assert_eq!(fetches.load(Ordering::Relaxed), 1);
}

#[test]
fn a_read_that_is_refused_tries_a_replica_that_has_failed_before() {
    let asked = AtomicUsize::new(0);
    let replica = serve(move |arguments| match is(arguments, "GET") {
        true if asked.fetch_add(1, Ordering::Relaxed) == 0 => Act::Close,
        true => bulk("v"),
        false => ok(),
    });
    let leader = lead(vec![replica], |_| Act::Say("-TRYAGAIN overloaded\r\n".into()));
    let options = Options { read_from: ReadFrom::Replica, ..Options::new(vec![leader]) };
    assert!(Client::connect(options).expect("a client").get(b"k").expect("a value").is_some());
}

#[test]
fn a_refused_command_is_not_sent_again_behind_a_later_one_for_its_key_that_has_run() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let seen_by = Arc::clone(&seen);
    let server = serve(move |arguments| {
        let (mut seen, request) = (seen_by.lock().expect("a lock"), arguments.join(" "));
        let is_first = !seen.contains(&request);
        seen.push(request);
        match arguments[0].as_str() {
            "SET" if is_first => Act::Say("-TRYAGAIN overloaded\r\n".into()),
            "SET" => ok(),
            _ => Act::Say(":1\r\n".into()),
        }
    });
    let batch = [set(b"k"), set(b"other"), Command::Delete { key: b"k" }];
    let outcomes = direct(vec![server]).pipeline(&batch);
    let classes = outcomes.iter().map(|outcome| outcome.as_ref().err().map(Error::class));
    assert_eq!(Vec::from_iter(classes), [Some(Class::NotDone), None, None]);
    assert_eq!(*seen.lock().expect("a lock"), ["SET k v", "SET other v", "DEL k", "SET other v"]);
}

#[test]
fn a_read_that_a_former_leader_answers_is_asked_again_behind_the_write_that_it_redirects() {
    static VALUE: Mutex<&str> = Mutex::new("old");
    let leader = serve(|arguments| {
        let mut value = VALUE.lock().expect("a lock");
        if is(arguments, "GET") {
            return bulk(&value);
        }
        *value = "new";
        ok()
    });
    let former = lead(vec![], move |arguments| match is(arguments, "GET") {
        true => bulk(&VALUE.lock().expect("a lock")),
        false => Act::Say(format!("-MOVED 0 {leader}\r\n")),
    });
    let mut client = Client::connect(Options::new(vec![former])).expect("a client");
    assert_eq!(found(client.pipeline(&[set(b"k"), Command::Get { key: b"k" }])), ["new"]);
}

#[test]
fn commands_for_a_key_run_in_their_order_however_they_are_refused_and_redirected() {
    const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];
    for (seed, in_flight_max) in (0..9_u64).zip([1, 3, 256].into_iter().cycle()) {
        let ran = Arc::new(Mutex::new((seed, Vec::new())));
        let (listeners, servers): (Vec<_>, Vec<_>) = (0..2).map(|_| reserved()).unzip();
        for (listener, other) in listeners.into_iter().zip(servers.iter().rev().cloned()) {
            let ran = Arc::clone(&ran);
            let script = move |arguments: &[String]| {
                let (random, ran) = &mut *ran.lock().expect("a lock");
                *random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                match *random >> 61 {
                    _ if is(arguments, "CLUSTER") => slots(&[&other]),
                    0 => Act::Say("-TRYAGAIN overloaded\r\n".into()),
                    1 => Act::Say(format!("-MOVED 0 {other}\r\n")),
                    _ => {
                        ran.push(arguments[2].parse::<usize>().expect("a number"));
                        Act::Say(":1\r\n".into())
                    }
                }
            };
            serve_on(listener, Arc::new(script));
        }
        let deadline = Duration::from_secs(60);
        let options = Options { deadline, in_flight_max, ..Options::new(servers) };
        let increment =
            |place: usize| Command::Increment { key: KEYS[place % 3], delta: place as i64 };
        let batch = Vec::from_iter((0..60).map(increment));
        let outcomes = Client::connect(options).expect("a client").pipeline(&batch);
        let ran = &ran.lock().expect("a lock").1;
        for key in 0..KEYS.len() {
            let done = (key..batch.len()).step_by(3).filter(|&place| outcomes[place].is_ok());
            let ran = Vec::from_iter(ran.iter().copied().filter(|place| place % 3 == key));
            assert_eq!(ran, Vec::from_iter(done), "seed {seed}");
            assert_eq!(ran.last(), Some(&(57 + key)), "seed {seed}: nothing is behind the last");
        }
        // What has not been sent overtakes nothing.
        assert!(in_flight_max > 1 || ran.len() == batch.len(), "seed {seed}");
    }
}

#[test]
fn a_refused_command_is_sent_again_although_nobody_gives_a_map() {
    // Together they are silent for longer than the deadline.
    let (_frozen, replicas): (Vec<_>, Vec<_>) = (0..30).map(|_| reserved()).unzip();
    let (listener, leader) = reserved();
    let servers = [vec![leader.clone()], replicas].concat();
    let fetches = AtomicUsize::new(0);
    let script = move |arguments: &[String]| match arguments[0].as_str() {
        "CLUSTER" if fetches.fetch_add(1, Ordering::Relaxed) == 0 => {
            slots(&Vec::from_iter(&servers))
        }
        "CLUSTER" => Act::Ignore,
        _ if fetches.load(Ordering::Relaxed) < 2 => Act::Say("-TRYAGAIN overloaded\r\n".into()),
        _ => ok(),
    };
    serve_on(listener, Arc::new(script));
    let options = Options { deadline: Duration::from_secs(10), ..Options::new(vec![leader]) };
    Client::connect(options).expect("a client").set(b"k", b"v").expect("done behind the fetch");
}
