//! Scripts: they see their keys at one time, and what they write happens at that time or not.

use shards::command::{Command, Operation};
use shards::contract::Durability;
use shards::ids::Millis;
use shards::reply::{Reply, Status, Token};
use shards::request::RequestBatch;
use shards::transaction::{CLAIM, RELEASE as RELEASE_OF_CLAIM};

use super::dialogue;
use crate::session::PortKind;
use crate::session::tests::Rig;

/// Removes a lock if it is still held by who asks.
const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

fn eval(rig: &mut Rig, script: &str, words: &[&str]) -> String {
    let request: Vec<&[u8]> = [&b"EVAL"[..], script.as_bytes()]
        .into_iter()
        .chain(words.iter().map(|word| word.as_bytes()))
        .collect();
    rig.request(&request)
}

/// Lets another client add one to `key`.
fn increment(rig: &mut Rig, key: &str) {
    let mut batch = RequestBatch::default();
    let shard = rig.cluster.shard_of_key(key.as_bytes());
    let command = Command { key: key.as_bytes(), operation: Operation::Increment { delta: 1 } };
    batch.push(shard, Token::default(), false, &command);
    rig.engine.run(&batch, rig.now.wall);
}

#[test]
fn only_who_holds_a_lock_releases_it() {
    for port in [PortKind::AnyCore, PortKind::Core] {
        let mut rig = Rig::new(port);
        let names = (0..100).map(|number| format!("lock{number}"));
        let is_led = |name: &String| rig.command(&format!("SET {name} mine PX 9000")) == "+OK\r\n";
        let lock = names.clone().find(is_led).expect("this core leads something");
        assert_eq!(eval(&mut rig, RELEASE, &["1", &lock, "another's"]), ":0\r\n");
        dialogue(&mut rig, &[(&format!("PTTL {lock}"), ":9000")]);
        assert_eq!(eval(&mut rig, RELEASE, &["1", &lock, "mine"]), ":1\r\n");
        dialogue(&mut rig, &[(&format!("EXISTS {lock}"), ":0")]);
        assert_eq!(rig.session.outstanding(), 0);
    }
}

#[test]
fn commands_come_to_the_same_in_a_script_as_alone() {
    let commands = [
        "SET {k}a 5 EX 9",
        "SET {k}a 6 NX",
        "GET {k}a",
        "INCRBY {k}a 3",
        "INCRBY {k}a x",
        "APPEND {k}b text",
        "MGET {k}a {k}b {k}c",
        "TTL {k}a",
        "PERSIST {k}a",
        "PTTL {k}a",
        "STRLEN {k}b",
        "DEL {k}a {k}c",
        "GETDEL {k}b",
        "EXISTS {k}a {k}b",
        "PING",
    ];
    let mut single = Rig::new(PortKind::AnyCore);
    let mut rig = Rig::new(PortKind::AnyCore);
    let expected: String = commands.iter().map(|command| single.command(command)).collect();
    // All in one script, and then each in one of its own.
    let script = "local all = {} for place, text in ipairs(ARGV) do local words = {} \
         for word in text:gmatch('%S+') do words[#words + 1] = word end \
         all[place] = redis.pcall(unpack(words)) end return all";
    let keys = ["3", "{k}a", "{k}b", "{k}c"];
    let reply = eval(&mut rig, script, &[&keys[..], &commands].concat());
    assert_eq!(reply, format!("*{}\r\n{expected}", commands.len()));
    let one_by_one: String = commands
        .iter()
        .map(|command| eval(&mut rig, script, &[&keys[..], &[command]].concat()))
        .map(|reply| reply.strip_prefix("*1\r\n").expect("an array of one").to_owned())
        .collect();
    assert_eq!(one_by_one, expected);
}

#[test]
fn a_script_begins_anew_if_a_key_has_changed_before_it_is_done() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let mut input = Vec::new();
    let add = b"local n = tonumber(redis.call('GET', KEYS[1]) or 0) \
                redis.call('SET', KEYS[1], n + ARGV[1]) return n";
    let words = [&b"EVAL"[..], add, b"1", b"k", b"100"];
    proto::resp::encode::request(&mut input, &words);
    input.extend_from_slice(b"GET k\r\n");
    rig.feed(&input);
    for _ in 0..5 {
        // Its key is read; then somebody changes that before it is done.
        rig.answer();
        increment(&mut rig, "k");
        rig.answer();
        assert_eq!(rig.output(), b"");
    }
    let output = rig.exchange(b"");
    assert_eq!(String::from_utf8_lossy(&output), ":5\r\n$3\r\n105\r\n");

    // Who has lost for as long as a request may take gives up, and has done nothing.
    rig.feed(&input);
    rig.answer();
    increment(&mut rig, "k");
    rig.now.monotonic.0 += rig.facts.request_deadline.0;
    let output = rig.exchange(b"");
    let refused =
        "-TRYAGAIN the script had no turn in time, or others changed its keys\r\n$3\r\n106\r\n";
    assert_eq!(String::from_utf8_lossy(&output), refused);
}

/// Lets the engine answer the next step of scripts. Returns the keys of what it was asked, with
/// those of reads in brackets where they have to follow a write.
fn step(rig: &mut Rig) -> String {
    while rig.scripts.is_due() {
        rig.advance_scripts();
    }
    let key = |request| {
        let (key, _) = Command::key(rig.requests.command_bytes(request)).expect("a command");
        match key {
            CLAIM => "claim".to_owned(),
            RELEASE_OF_CLAIM => "release".to_owned(),
            b"" => "commit".to_owned(),
            key if request.ordered => format!("[{}]", key.escape_ascii()),
            key => key.escape_ascii().to_string(),
        }
    };
    let keys: Vec<_> = rig.requests.requests().iter().map(key).collect();
    rig.answer();
    keys.join(" ")
}

/// Adds one to `k`, up to nine.
const CAPPED: &[u8] = b"EVAL \"if redis.call('GET', 'k') == '9' then return 0 end \
    return redis.call('INCR', 'k')\" 1 k\r\n";

/// With such a script that has lost twice.
fn after_two_losses() -> Rig {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(CAPPED);
    for _ in 0..2 {
        assert_eq!(step(&mut rig), "k");
        increment(&mut rig, "k");
        assert_eq!(step(&mut rig), "commit");
    }
    rig
}

#[test]
fn a_script_that_has_lost_twice_claims_its_shard_until_it_has_won() {
    let mut rig = after_two_losses();
    assert_eq!(step(&mut rig), "claim [k]");
    // A claim promises nothing.
    increment(&mut rig, "k");
    assert_eq!([step(&mut rig), step(&mut rig)], ["release", "claim [k]"]);
    rig.advance_scripts();
    rig.feed(CAPPED);
    let steps: [_; 3] = std::array::from_fn(|_| step(&mut rig));
    assert_eq!(steps, ["release", "k", "commit"]);
    assert_eq!(rig.exchange(b""), b":4\r\n:5\r\n");
}

#[test]
fn a_round_that_writes_nothing_releases_its_claim_all_the_same() {
    let mut rig = after_two_losses();
    (2..9).for_each(|_| increment(&mut rig, "k"));
    assert_eq!(step(&mut rig), "claim [k]");
    rig.feed(CAPPED);
    assert_eq!(step(&mut rig), "release k");
    assert_eq!(rig.exchange(b""), b":0\r\n:0\r\n");

    let mut rig = after_two_losses();
    rig.fail_with(Some(Status::Overloaded));
    assert_eq!([step(&mut rig), step(&mut rig)], ["claim [k]", "release"]);
    assert!(rig.exchange(b"").starts_with(b"-TRYAGAIN"));
}

#[test]
fn a_late_answer_to_a_claim_is_not_taken_for_that_to_the_release() {
    let mut rig = after_two_losses();
    rig.advance_scripts();
    let token = rig.requests.requests()[0].token;
    rig.answer();
    rig.advance_scripts();
    rig.reply(Reply::bare(token, Status::DeadlinePassed), None);
    assert_eq!(rig.exchange(b""), b":3\r\n");
}

#[test]
fn a_script_that_fails_has_done_nothing() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let write = "redis.call('SET', KEYS[1], 'x') ";
    let undeclared = "ERR Script attempted to access a key that is not among its KEYS";
    for (rest, error) in [
        ("error('oh')", "-ERR user_script:1: oh script: "),
        ("redis.call('INCR', KEYS[1])", "-ERR value is not an integer or out of range script: "),
        ("redis.call('SET', 'other', 1)", undeclared),
        ("redis.call('NONSENSE')", "-ERR Unknown Redis command called from script"),
        ("redis.call('GET')", "-ERR Wrong number of args calling Redis command from script"),
        ("redis.call('FLUSHALL')", "-ERR This Redis command is not allowed from script"),
        ("redis.call('EVAL', 'return 1', 0)", "-ERR This Redis command is not allowed"),
        ("for i = 1, 1100 do redis.call('INCR', KEYS[2]) end", "-ERR a transaction has up to"),
        ("for i = 1, 1100 do redis.pcall('INCR', KEYS[2]) end", "-ERR a transaction has up to"),
        (
            "local words = {'MSET'} for i = 1, 1100 do words[2 * i] = KEYS[2] \
             words[2 * i + 1] = i end redis.call(unpack(words))",
            "-ERR a transaction has up to",
        ),
    ] {
        let reply = eval(&mut rig, &format!("{write}{rest}"), &["2", "k", "{k}n"]);
        assert!(reply.contains(error), "{rest}: {reply}");
        dialogue(&mut rig, &[("EXISTS k {k}n", ":0")]);
    }
    let read_only = rig.request(&[b"EVAL_RO", write.as_bytes(), b"1", b"k"]);
    assert!(read_only.starts_with("-ERR Write commands are not allowed"), "{read_only}");
    assert_eq!(
        eval(&mut rig, RELEASE, &["2", "k", "other"]),
        "-CROSSSLOT Keys in request don't hash to the same slot\r\n"
    );
    assert!(
        eval(&mut rig, "return 1", &["2", "k"]).starts_with("-ERR Number of keys can't be gre")
    );
    assert!(eval(&mut rig, "return 1", &["-1"]).starts_with("-ERR Number of keys can't be neg"));
    rig.fail_with(Some(Status::NoLeader));
    assert_eq!(eval(&mut rig, RELEASE, &["1", "k", "x"]), "-CLUSTERDOWN Hash slot not served\r\n");
}

#[test]
fn reading_one_key_takes_one_trip_and_reading_more_confirms_them_together() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("MSET k 1 {k}2 2");
    for (script, keys, log) in [
        ("return 7", &["0"][..], &[][..]),
        ("return redis.call('GET', KEYS[1])", &["1", "k"], &["get start"]),
        (
            "return redis.call('MGET', KEYS[1], KEYS[2])",
            &["2", "k", "{k}2"],
            &["get start", "get start", "read transaction", "other", "other"],
        ),
        ("return redis.call('DEL', KEYS[1])", &["1", "k"], &["get start", "transaction", "other"]),
    ] {
        rig.engine.log.clear();
        assert!(!eval(&mut rig, script, keys).starts_with('-'));
        assert_eq!(rig.engine.log, log, "{script}");
    }
}

#[test]
fn a_script_whose_writes_change_nothing_writes_no_log() {
    for (call, is_written) in [
        ("'ZREMRANGEBYSCORE', KEYS[1], 0, 4", false),
        ("'ZADD', KEYS[1], 5, 'five'", false),
        ("'LPOP', KEYS[2]", false),
        ("'RPOPLPUSH', KEYS[2], KEYS[2]", false),
        ("'DEL', KEYS[2]", false),
        ("'EXPIRE', KEYS[2], 9", false),
        ("'ZREMRANGEBYSCORE', KEYS[1], 0, 5", true),
        ("'ZADD', KEYS[1], 6, 'five'", true),
        ("'EXPIRE', KEYS[1], 9", true),
        ("'RPUSH', KEYS[2], 1", true),
    ] {
        let (mut rig, mut alone) = (Rig::new(PortKind::AnyCore), Rig::new(PortKind::AnyCore));
        rig.command("ZADD k 5 five");
        let reply = eval(&mut rig, &format!("return redis.call({call})"), &["2", "k", "{k}2"]);
        assert_eq!(rig.engine.log.contains(&"transaction"), is_written, "{call}");
        alone.command("ZADD k 5 five");
        let words = call.replace("KEYS[1]", "k").replace("KEYS[2]", "{k}2");
        assert_eq!(reply, alone.command(&words.replace(['\'', ','], "")), "{call}");
    }
}

#[test]
fn a_connection_has_more_scripts_under_way_while_replies_are_short_and_the_core_has_room() {
    for (reply_bytes, argument_bytes, waited_ms, expected) in
        [(1, 1, 0, 128), (1 << 19, 1, 0, 15), (1, 1 << 17, 0, 32), (1, 1, 100, 32)]
    {
        let mut rig = Rig::new(PortKind::AnyCore);
        let script = format!("return string.rep('x', {reply_bytes})");
        let words = [b"EVAL", script.as_bytes(), b"0", &vec![b'a'; argument_bytes]];
        for _ in 0..130 {
            rig.request(&words);
        }
        let mut input = Vec::new();
        proto::resp::encode::request(&mut input, &words);
        rig.feed(&input);
        rig.now.monotonic.0 += waited_ms * 1_000_000;
        rig.feed(&input.repeat(200));
        assert_eq!(rig.session.scripts(), expected, "{reply_bytes} for {argument_bytes} bytes");
    }
}

/// Begins a script that reads `k` and `{k}2`. Another client increments `key` when the engine has
/// run so many of the round's first requests.
fn read_around(rig: &mut Rig, requests: usize, key: &str) {
    rig.feed(b"EVAL \"return redis.call('MGET', KEYS[1], KEYS[2])\" 2 k {k}2\r\n");
    rig.advance_scripts();
    let batch = std::mem::take(&mut rig.requests);
    let before = rig.engine.run(&batch, rig.now.wall);
    increment(rig, key);
    let behind = rig.engine.run(&batch, rig.now.wall);
    for (reply, value) in before.into_iter().take(requests).chain(behind.into_iter().skip(requests))
    {
        rig.reply(reply, value.as_deref());
    }
}

#[test]
fn a_script_that_only_reads_several_keys_begins_anew_if_one_has_changed_or_come_between_its_reads()
{
    let unchanged = "$1\r\n1\r\n$-1";
    for (key, changed) in [("k", "$1\r\n2\r\n$-1"), ("{k}2", "$1\r\n1\r\n$1\r\n1")] {
        for (requests, reply) in [(1, changed), (2, changed), (3, unchanged)] {
            let mut rig = Rig::new(PortKind::AnyCore);
            rig.command("SET k 1");
            read_around(&mut rig, requests, key);
            assert_eq!(String::from_utf8_lossy(&rig.exchange(b"")), format!("*2\r\n{reply}\r\n"));
            read_around(&mut rig, 2, key);
            rig.fail_with(Some(Status::NoLeader));
            assert!(rig.exchange(b"").starts_with(b"-CLUSTERDOWN"), "nobody has confirmed them");
        }
    }
}

#[test]
fn long_values_are_read_whole_if_there_is_room_for_all_of_them() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.value_bytes_max = 16 << 20;
    let long = "x".repeat(1 << 20);
    let names: Vec<_> = (0..17).map(|number| format!("{{k}}{number}")).collect();
    for name in &names {
        assert_eq!(rig.request(&[b"SET", name.as_bytes(), long.as_bytes()]), "+OK\r\n");
    }
    let lengths = "local all = {} for i, key in ipairs(KEYS) do all[i] = #redis.call('GET', key) \
         end return all";
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let reply = eval(&mut rig, lengths, &[&["16"][..], &names[..16]].concat());
    assert_eq!(reply, format!("*16\r\n{}", ":1048576\r\n".repeat(16)));
    let reply = eval(&mut rig, lengths, &[&["17"][..], &names].concat());
    assert!(
        reply.starts_with("-ERR scripts, and commands on several keys, read up to 16 MiB"),
        "{reply}"
    );

    // Each by itself has few, and all at once have too many.
    let mut input = Vec::new();
    for name in names.iter().cycle().take(60) {
        let length = b"return #redis.call('GET', KEYS[1])";
        proto::resp::encode::request(&mut input, &[b"EVAL", length, b"1", name.as_bytes()]);
    }
    assert!(rig.exchange(&input) == b":1048576\r\n".repeat(60));
}

#[test]
fn scripts_are_known_by_their_digests_until_they_are_flushed() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let unknown = "-NOSCRIPT_No_matching_script._Please_use_EVAL.";
    let by_digest = format!("EVALSHA {digest} 0");
    dialogue(&mut rig, &[(&by_digest, unknown)]);
    assert_eq!(rig.request(&[b"SCRIPT", b"LOAD", b"return 1"]), format!("$40\r\n{digest}\r\n"));
    let exists = format!("SCRIPT EXISTS {digest} {}", digest.replace('e', "0"));
    dialogue(&mut rig, &[(&by_digest, ":1"), (&exists, "*2 :1 :0"), ("SCRIPT FLUSH", "+OK")]);
    dialogue(&mut rig, &[(&by_digest, unknown), ("EVALSHA nonsense 0", unknown)]);
    assert_eq!(eval(&mut rig, "return 1", &["0"]), ":1\r\n");
    dialogue(
        &mut rig,
        &[
            (&by_digest, ":1"),
            ("SCRIPT FLUSH SOON", "-ERR_SCRIPT_FLUSH_only_support_SYNC|ASYNC_option"),
        ],
    );
    assert!(rig.request(&[b"SCRIPT", b"LOAD", b"return ("]).starts_with("-ERR Error compiling"));
    assert_eq!(rig.command("COMMAND GETKEYS EVAL x 2 a b c"), "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
}

#[test]
fn scripts_of_a_connection_run_together_and_other_requests_before_or_behind_them() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let add = b"return redis.call('INCR', KEYS[1])";
    let mut input = b"SET k 5\r\nGET k\r\n".to_vec();
    for number in 0..100 {
        let key = if number % 10 == 0 { "k".to_owned() } else { format!("other {number}") };
        proto::resp::encode::request(&mut input, &[b"EVAL", add, b"1", key.as_bytes()]);
    }
    input.extend_from_slice(b"GET k\r\nINCR k\r\n");
    let output = String::from_utf8_lossy(&rig.exchange(&input)).into_owned();
    let added: String =
        (0..100)
            .map(|number| {
                if number % 10 == 0 { format!(":{}\r\n", 6 + number / 10) } else { ":1\r\n".into() }
            })
            .collect();
    assert_eq!(output, format!("+OK\r\n$1\r\n5\r\n{added}$2\r\n15\r\n:16\r\n"));
    // One round for each shard, or two where the first began with the first of them.
    let commits = rig.engine.log.iter().filter(|name| **name == "transaction").count();
    assert!(commits <= 64, "{commits} transactions");
}

#[test]
fn scripts_of_many_shards_share_the_time_of_a_turn_and_each_has_its_own_in_the_end() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let input: String = (0..8).map(|key| format!("EVAL return({key}) 1 {key}\r\n")).collect();
    rig.feed(input.as_bytes());
    rig.answer();
    rig.scripts.lua.time_limits.round = std::time::Duration::ZERO;
    rig.advance_scripts();
    assert_eq!(rig.session.scripts(), 7);
    assert_eq!(rig.exchange(b""), b":0\r\n:1\r\n:2\r\n:3\r\n:4\r\n:5\r\n:6\r\n:7\r\n");
}

#[test]
fn a_script_that_fails_takes_nothing_from_those_beside_it() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let mut input = Vec::new();
    for number in 0..9 {
        let end = if number % 3 == 1 { "error('oh')" } else { "return n" };
        let script = format!("local n = redis.call('INCR', KEYS[1]) {end}");
        proto::resp::encode::request(&mut input, &[b"EVAL", script.as_bytes(), b"1", b"k"]);
    }
    let output = String::from_utf8_lossy(&rig.exchange(&input)).into_owned();
    let numbers: Vec<_> = output.lines().filter(|line| line.starts_with(':')).collect();
    assert_eq!(numbers, [":1", ":2", ":3", ":4", ":5", ":6"]);
    assert_eq!(output.lines().filter(|line| line.starts_with("-ERR user_script:1: oh")).count(), 3);
    dialogue(&mut rig, &[("GET k", "$1 6")]);
}

#[test]
fn a_value_that_is_too_long_for_a_script_is_refused_to_it_alone() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.facts.value_bytes_max = 16 << 20;
    let set = "return redis.pcall('SET', KEYS[1], ('x'):rep(tonumber(ARGV[1])))";
    let mut input = Vec::new();
    for length in ["1048577", "3", "1048576"] {
        let words = [&b"EVAL"[..], set.as_bytes(), b"1", b"k", length.as_bytes()];
        proto::resp::encode::request(&mut input, &words);
    }
    let output = String::from_utf8_lossy(&rig.exchange(&input)).into_owned();
    assert!(output.starts_with("-ERR a transaction has up to"), "{output}");
    assert!(output.ends_with("\r\n+OK\r\n+OK\r\n"), "{output}");
    dialogue(&mut rig, &[("STRLEN k", ":1048576")]);
}

#[test]
fn a_member_left_to_chance_is_the_one_that_is_removed() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let members: Vec<String> = (10..60).map(|member| member.to_string()).collect();
    rig.command(&format!("SADD s {}", members.join(" ")));
    for left in (0..50).rev() {
        let popped = eval(&mut rig, "return redis.call('SPOP', KEYS[1])", &["1", "s"]);
        let member = popped.lines().nth(1).expect("a member");
        assert_eq!(rig.command(&format!("SISMEMBER s {member}")), ":0\r\n", "{member}");
        assert_eq!(rig.command("SCARD s"), format!(":{left}\r\n"));
    }
}

#[test]
fn an_element_for_a_large_sketch_is_a_few_bytes_for_the_log() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let many: String = (0..1_000).map(|number| format!(" {number}")).collect();
    dialogue(&mut rig, &[(&format!("PFADD k{many}"), ":1"), ("EXPIRE k 9", ":1")]);
    rig.feed(b"PFADD k another\r\n");
    assert!((1..100).contains(&rig.requests.bytes_len()), "{}", rig.requests.bytes_len());
    assert_eq!(rig.exchange(b""), b":1\r\n");
    dialogue(&mut rig, &[("PFADD k another", ":0"), ("TTL k", ":9")]);
}

#[test]
fn a_sketch_that_expires_on_the_way_to_its_shard_leaves_no_fragment() {
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(&mut rig, &[("PFADD k", ":1"), ("PFADD k", ":0"), ("PFADD k a", ":1")]);
    let soon = rig.now.wall.0 + 1;
    // What is taken back was longer than what follows.
    let failing = "EVAL \"for i = 1, 9 do redis.call('PFADD', 'k', i) end error()\" 1 k";
    let commands = format!("{failing}\r\nPEXPIREAT k {soon}\r\nPERSIST k\r\nPFADD k b");
    rig.feed(format!("MULTI\r\n{commands}\r\nEXEC\r\n").as_bytes());
    rig.answer();
    rig.advance_scripts();
    rig.now.wall.0 = soon + 1;
    rig.exchange(b"");
    assert!(rig.command("PFCOUNT k").starts_with(':'));
}

/// Steps until a script is done, or what it has written is about to be sent.
fn step_to_reply_or_commit(rig: &mut Rig) {
    for _ in 0..10 {
        rig.advance_scripts();
        let is_done = rig.requests.is_empty() && !rig.scripts.is_due();
        if is_done || rig.requests.requests().iter().any(|request| !request.is_read) {
            return;
        }
        rig.answer();
    }
    panic!("the script goes on reading");
}

/// Runs a script on the key `k`, and lets time pass between that and its commit.
fn eval_slowly(rig: &mut Rig, script: &str, passing_ms: u64) -> String {
    rig.feed(format!("EVAL \"{script}\" 1 k\r\n").as_bytes());
    rig.answer();
    step_to_reply_or_commit(rig);
    rig.now.wall.0 += passing_ms;
    String::from_utf8_lossy(&rig.exchange(b"")).into_owned()
}

#[test]
fn deadlines_compare_on_the_shard_as_they_did_for_the_script() {
    for (arguments, reply, left) in [("100 'GT'", ":0\r\n", ":90"), ("95 'LT'", ":1\r\n", ":95")] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.command("SET k v PX 100");
        let script = format!("return redis.call('PEXPIRE', 'k', {})", arguments.replace(' ', ","));
        assert_eq!(eval_slowly(&mut rig, &script, 10), reply, "{arguments}");
        dialogue(&mut rig, &[("PTTL k", left)]);
    }
}

#[test]
fn a_key_whose_date_passes_on_the_way_to_its_shard_does_not_stay_for_ever() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let date = rig.now.wall.0 + 5;
    let script =
        format!("redis.call('SET', 'k', 0, 'PXAT', {date}) return redis.call('INCR', 'k')");
    assert_eq!(eval_slowly(&mut rig, &script, 10), ":1\r\n");
    dialogue(&mut rig, &[("EXISTS k", ":0")]);
    let date = rig.now.wall.0 + 5;
    let script = format!(
        "redis.call('SET', 'k', 5, 'PXAT', {date}) redis.call('INCR', 'k') \
         return redis.call('PEXPIRE', 'k', 900)"
    );
    assert_eq!(eval_slowly(&mut rig, &script, 10), ":1\r\n");
    dialogue(&mut rig, &[("GET k", "$1 6"), ("PTTL k", ":900")]);
}

#[test]
fn a_script_that_was_loaded_outlasts_any_number_that_are_only_run() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.request(&[b"SCRIPT", b"LOAD", b"return 1"]);
    for number in 0..40 {
        let text = format!("return {number} --{}", "x".repeat(500_000));
        assert_eq!(rig.request(&[b"EVAL", text.as_bytes(), b"0"]), format!(":{number}\r\n"));
    }
    dialogue(&mut rig, &[("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0", ":1")]);
}

#[test]
fn a_script_that_writes_nothing_is_never_unknown() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(b"EVAL \"redis.call('INCR', 'k')\" 1 k\r\nEVAL \"return 1\" 1 k\r\n");
    rig.answer();
    rig.fail_with(Some(Status::LinkLost));
    let output = String::from_utf8_lossy(&rig.exchange(b"")).into_owned();
    let codes: Vec<_> = output.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(codes, ["-UNKNOWN", "-TRYAGAIN"]);
}

#[test]
fn one_call_cannot_read_the_same_value_without_end() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.request(&[b"SET", b"k", &[b'v'; 1_000_000]]);
    let script = "local t = {} for i = 1, 30 do t[i] = 'k' end redis.call('MGET', unpack(t))";
    let reply = eval(&mut rig, script, &["1", "k"]);
    assert!(reply.contains("read up to 16 MiB"), "{reply}");
    let transaction = format!("MULTI\r\nEVAL return 0\r\n{}EXEC\r\n", "GET k\r\n".repeat(30));
    assert!(rig.exchange(transaction.as_bytes()).len() < 1_000);
}

#[test]
fn a_transaction_that_cannot_acknowledge_beside_a_script_does_nothing() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let script = "EVAL \"redis.call('INCR', KEYS[1])\" 1 {s}n";
    let output = rig.exchange(format!("MULTI\r\n{script}\r\nXACK s g 1-0\r\nEXEC\r\n").as_bytes());
    assert!(String::from_utf8_lossy(&output).contains("-EXECABORT"));
    dialogue(&mut rig, &[("EXISTS {s}n", ":0")]);
}

#[test]
fn a_script_that_says_that_it_only_reads_cannot_write() {
    let script = "#!lua flags=no-writes\nredis.call('DEL', 'k')";
    assert!(eval(&mut Rig::new(PortKind::AnyCore), script, &["1", "k"]).contains("read-only"));
}

#[test]
fn a_key_that_was_removed_is_not_on_the_copy_of_the_next_round() {
    let mut rig = Rig::new(PortKind::AnyCore);
    for _ in 0..2 {
        dialogue(&mut rig, &[("PFADD k a", ":1"), ("PFCOUNT k k", ":1"), ("DEL k", ":1")]);
        assert_eq!(eval(&mut rig, "return redis.call('EXISTS', KEYS[1])", &["1", "k"]), ":0\r\n");
    }
}

#[test]
fn one_sketch_and_fields_of_bits_need_no_copy_and_keep_their_place_beside_scripts() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(b"PFADD k a\r\nPFCOUNT k\r\nBITFIELD b INCRBY u2 1 3 OVERFLOW FAIL INCRBY u2 1 1\r\n");
    rig.feed(b"BITFIELD b GET u8 0\r\nPFCOUNT b\r\n");
    let reads: Vec<_> = rig.requests.requests().iter().map(|request| request.is_read).collect();
    assert_eq!(reads, [false, true, false, true, true], "all are under way at once");
    let no_sketch = crate::commands::errors::NO_SKETCH;
    let replies = format!(":1\r\n:1\r\n*2\r\n:3\r\n$-1\r\n*1\r\n:96\r\n-{no_sketch}\r\n");
    assert_eq!(String::from_utf8_lossy(&rig.exchange(b"")), replies);
    let merged = rig.exchange(b"PFADD {k}2 b\r\nPFMERGE k {k}2\r\nPFCOUNT k\r\n");
    assert_eq!(merged, b":1\r\n+OK\r\n:2\r\n");
}

#[test]
fn no_reply_is_kept_back_for_a_script_that_may_need_a_disk() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(b"PING\r\nEVAL \"return redis.call('INCR', KEYS[1])\" 1 k\r\n");
    assert_eq!(rig.session.scripts(), 1);
    assert!(rig.session.may_output_wait(Durability::Memory));
    assert!(!rig.session.may_output_wait(Durability::Fsync));
}

#[test]
fn a_script_may_use_keys_of_its_slot_that_it_has_not_named() {
    let mut rig = Rig::new(PortKind::AnyCore);
    // One that is absent takes no trip of its own.
    rig.feed(
        b"EVAL \"return redis.call('SET', '{k}' .. redis.call('INCR', 'k'), '{k}2')\" 1 k\r\n",
    );
    assert_eq!([step(&mut rig), step(&mut rig)], ["k", "commit"]);
    assert_eq!(rig.exchange(b""), b"+OK\r\n");
    dialogue(&mut rig, &[("SET {k}2 {k}3", "+OK"), ("SET {k}3 7", "+OK")]);
    // Each is found by the one before. With a wrong guess the script fails, or writes.
    let last = "redis.call('GET', redis.call('GET', '{k}1'))";
    for (script, reply) in [
        (format!("return redis.call('GET', {last})"), "$1\r\n7\r\n"),
        (format!("redis.call('INCR', 'k') return redis.call('INCR', {last})"), ":8\r\n"),
        ("return redis.call('SETNX', '{k}3', 'new')".to_owned(), ":0\r\n"),
        ("return redis.call('DEL', '{k}2', '{k}none')".to_owned(), ":1\r\n"),
    ] {
        assert_eq!(eval(&mut rig, &script, &["1", "k"]), reply, "{script}");
    }
    dialogue(&mut rig, &[("INCR k", ":3"), ("INCR {k}3", ":9"), ("EXISTS {k}2", ":0")]);
}

#[test]
fn a_key_that_is_not_named_and_comes_to_be_meanwhile_is_not_taken_for_absent() {
    for (call, reply) in [("'INCR', '{k}n'", ":2\r\n"), ("'EXISTS', '{k}n'", ":1\r\n")] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.feed(format!("EVAL \"return redis.call({call})\" 1 k\r\n").as_bytes());
        assert_eq!(step(&mut rig), "k");
        increment(&mut rig, "{k}n");
        assert_eq!(String::from_utf8_lossy(&rig.exchange(b"")), reply);
    }
}

#[test]
fn keys_that_are_not_named_are_bounded_and_scripts_with_many_take_turns() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let many = "for i = 1, ARGV[1] do redis.call('INCR', '{k}' .. ARGV[2] .. i) end return 1";
    let mut input = Vec::new();
    for (count, name) in [("400", "a"), ("400", "b"), ("400", "a"), ("512", "c")] {
        let words = ["EVAL", many, "1", "k", count, name].map(str::as_bytes);
        proto::resp::encode::request(&mut input, &words);
    }
    let output = String::from_utf8_lossy(&rig.exchange(&input)).into_owned();
    assert!(output.starts_with(":1\r\n:1\r\n:1\r\n-ERR"), "{output}");
    dialogue(&mut rig, &[("INCR {k}a400", ":3"), ("INCR {k}b1", ":2"), ("EXISTS {k}c1", ":0")]);
    let long = eval(&mut rig, "return redis.call('GET', ('{k}'):rep(30000))", &["1", "k"]);
    assert!(long.contains("has up to 1024 bytes"), "{long}");
    let none = eval(&mut rig, "return redis.call('GET', 'k')", &["0"]);
    assert!(none.contains("not among its KEYS"), "{none}");
}

/// Steps until there is a reply, with `meanwhile` behind each.
fn steps_to_reply(rig: &mut Rig, mut meanwhile: impl FnMut(&mut Rig, &str)) -> (usize, String) {
    for steps in 0..1_000 {
        rig.now.monotonic.0 += 1_001;
        let asked = step(rig);
        let output = rig.output();
        if !output.is_empty() {
            return (steps, String::from_utf8_lossy(&output).into_owned());
        }
        meanwhile(rig, &asked);
    }
    panic!("no reply");
}

/// With a counter `k`, and keys that are named by the first thousand numbers.
fn with_numbered_keys() -> Rig {
    let mut rig = Rig::new(PortKind::AnyCore);
    (0..1_000).for_each(|number| increment(&mut rig, &format!("{{k}}{number}")));
    increment(&mut rig, "k");
    rig
}

#[test]
fn a_script_draws_the_same_member_in_each_run_so_that_its_key_can_be_read() {
    let mut rig = with_numbered_keys();
    (0..300).for_each(|number| _ = rig.command(&format!("SADD {{k}}set {number}")));
    rig.feed(
        b"EVAL \"return redis.call('INCR', '{k}' .. redis.call('SPOP', KEYS[1]))\" 1 {k}set\r\n",
    );
    let (steps, reply) = steps_to_reply(&mut rig, |_, _| ());
    assert!(reply == ":2\r\n" && steps <= 5, "{reply} after {steps} steps");
}

#[test]
fn a_script_keeps_its_claim_while_it_reads_the_key_that_a_busy_one_leads_to() {
    let (mut rig, mut is_claimed) = (with_numbered_keys(), false);
    rig.feed(b"EVAL \"return redis.call('INCR', '{k}' .. redis.call('GET', 'k'))\" 1 k\r\n");
    let (steps, reply) = steps_to_reply(&mut rig, |rig, asked| {
        is_claimed = asked.starts_with("claim") || is_claimed && asked != "release";
        if !is_claimed {
            increment(rig, "k");
        }
    });
    assert!(reply == ":2\r\n" && steps <= 8, "{reply} after {steps} steps");
}

#[test]
fn newcomers_do_not_spoil_the_round_that_follows_a_wrong_guess() {
    let (mut rig, mut number) = (with_numbered_keys(), 0);
    let mut send = |rig: &mut Rig, _: &str| {
        number += 1;
        rig.feed(format!("EVAL \"return redis.call('INCR', '{{k}}{number}')\" 1 k\r\n").as_bytes());
    };
    send(&mut rig, "");
    let (steps, reply) = steps_to_reply(&mut rig, send);
    assert!(reply == ":2\r\n" && steps <= 4, "{reply} after {steps} steps");
}

#[test]
fn a_script_that_comes_to_other_keys_in_each_run_gives_up_long_before_its_deadline() {
    let mut rig = with_numbered_keys();
    let drawn = "for i = 1, 9 do redis.call('INCR', '{k}' .. math.random(999)) end";
    let reply = eval(&mut rig, drawn, &["1", "k"]);
    assert!(reply.starts_with("-TRYAGAIN the script comes to other keys"), "{reply}");
}

#[test]
fn keys_that_a_script_has_made_up_in_lost_runs_take_no_room_from_the_next() {
    for count in [150, 220, 400, 511] {
        let (mut rig, mut is_claimed) = (Rig::new(PortKind::AnyCore), false);
        let script = "local name = '{k}' .. math.random() redis.call('INCR', 'k') \
                      for i = 1, ARGV[1] do redis.call('INCR', name .. ':' .. i) end return 7";
        rig.feed(format!("EVAL \"{script}\" 1 k {count}\r\n").as_bytes());
        let (_, reply) = steps_to_reply(&mut rig, |rig, asked| {
            is_claimed = asked.contains("claim") || is_claimed && asked != "release";
            if !is_claimed {
                increment(rig, "k");
            }
        });
        assert_eq!(reply, ":7\r\n", "{count} keys");
    }
}

#[test]
fn a_date_that_has_passed_for_a_script_has_for_a_shard_whose_clock_is_behind() {
    for call in ["'PEXPIREAT', 'k', DATE", "'SET', 'k', 41, 'PXAT', DATE"] {
        let mut rig = Rig::new(PortKind::AnyCore);
        let call = call.replace("DATE", &rig.now.wall.0.to_string());
        rig.command("SET k 41");
        let script = format!("redis.call({call}) return redis.call('INCR', 'k')");
        rig.feed(format!("EVAL \"{script}\" 1 k\r\n").as_bytes());
        rig.answer();
        step_to_reply_or_commit(&mut rig);
        rig.now.wall.0 -= 1_000;
        assert_eq!(rig.exchange(b""), b":1\r\n");
        dialogue(&mut rig, &[("GET k", "$1 1"), ("PTTL k", ":-1")]);
    }
}

#[test]
fn a_script_that_stores_much_gets_a_round_of_its_own_where_others_have_taken_the_room() {
    for others in [498, 499] {
        let mut rig = Rig::with_store();
        rig.command("RPUSH {k}from 1");
        let script = "local done = 0 for i = 1, 300 do \
                      if redis.pcall('SORT', KEYS[1], 'STORE', KEYS[2]) == 1 then done = done + 1 \
                      end end return done";
        let keys: String = (0..others).map(|number| format!(" {{k}}{number}")).collect();
        let first = format!("EVAL \"{script}\" 2 {{k}}from {{k}}to\r\n");
        let output =
            rig.exchange(format!("{first}EVAL \"return 7\" {others}{keys}\r\n").as_bytes());
        assert_eq!(String::from_utf8_lossy(&output), ":300\r\n:7\r\n", "beside {others} keys");
    }
}

const HOUR_MS: u64 = 3_600_000;

/// A node whose wall clock is an hour ahead of its shards, and a date that is a minute ahead there.
fn with_fast_clock() -> (Rig, u64) {
    let mut rig = Rig::new(PortKind::AnyCore);
    let date = rig.now.wall.0 + 60_000;
    rig.now.wall.0 += HOUR_MS;
    rig.engine.lag_ms = HOUR_MS;
    (rig, date)
}

#[test]
fn a_script_on_a_node_with_a_fast_wall_clock_expires_nothing_early() {
    for request in [
        "EVAL \"redis.call('SET', '{k}a', 2, 'PXAT', DATE)\" 1 {k}a",
        "EVAL \"redis.pcall('PEXPIREAT', '{k}a', DATE)\" 1 {k}a",
        "EVAL \"redis.call('PEXPIREAT', '{k}a', DATE)\" 2 {k}a {k}b",
        "EVAL \"redis.call('GETEX', '{k}a', 'PXAT', DATE)\" 1 {k}b",
        "MULTI\r\nPEXPIREAT {k}a DATE\r\nEVAL return 1 {k}a\r\nEXEC",
    ] {
        let (mut rig, date) = with_fast_clock();
        rig.command("SET {k}a 1");
        rig.exchange(format!("{}\r\n", request.replace("DATE", &date.to_string())).as_bytes());
        assert_eq!(rig.command("PTTL {k}a"), ":60000\r\n", "{request}");
    }
}

#[test]
fn an_entry_that_a_script_adds_has_the_time_of_its_shard() {
    let mut rig = Rig::with_store();
    let id = format!("{}-0", rig.now.wall.0);
    rig.now.wall.0 += HOUR_MS;
    let reply = eval(&mut rig, "return redis.call('XADD', 'k', '*', 'a', 1)", &["1", "k"]);
    assert_eq!(reply.lines().nth(1), Some(&id[..]));
}

#[test]
fn the_time_is_asked_for_who_has_needed_it_and_takes_no_trip_then() {
    let (mut rig, date) = with_fast_clock();
    let mut steps_and_questions = |script: &str| {
        rig.command("DEL k");
        rig.engine.log.clear();
        rig.feed(format!("EVAL \"{script}\" 1 k\r\n").as_bytes());
        let (steps, _) = steps_to_reply(&mut rig, |_, _| {});
        (steps, rig.engine.log.iter().filter(|name| **name == "read transaction").count())
    };
    let dated = format!("redis.call('SET', 'k', 1, 'PXAT', {date})");
    let (usual, questions) = steps_and_questions("redis.call('SET', 'k', 1, 'PX', 9)");
    assert_eq!(questions, 0);
    assert!(steps_and_questions(&dated).0 > usual);
    assert_eq!(steps_and_questions(&dated), (usual, 1));
    assert_eq!(steps_and_questions("redis.call('SET', 'k', 1, 'PX', 9)"), (usual, 0));
}

/// Runs a script that gives its key a date, [with the time answered](with_time_answered) so.
fn dated_with(rig: &mut Rig, date: u64, answer: impl Fn(Reply) -> Reply) -> String {
    rig.feed(format!("EVAL \"redis.call('SET', 'k', 1, 'PXAT', {date})\" 1 k\r\n").as_bytes());
    with_time_answered(rig, answer)
}

/// What the scripts that wait come to, where questions for the time are answered by `answer`.
fn with_time_answered(rig: &mut Rig, answer: impl Fn(Reply) -> Reply) -> String {
    for _ in 0..10 {
        rig.advance_scripts();
        for (reply, value) in rig.engine.run(&std::mem::take(&mut rig.requests), rig.now.wall) {
            let is_time = reply.expires_in == Some(Millis(0));
            rig.reply(if is_time { answer(reply) } else { reply }, value.as_deref());
        }
    }
    String::from_utf8_lossy(&rig.output()).into_owned()
}

#[test]
fn a_script_that_is_refused_the_time_has_done_nothing() {
    let (mut rig, date) = with_fast_clock();
    rig.command("SET k 0");
    let reply = dated_with(&mut rig, date, |reply| Reply::bare(reply.token, Status::Overloaded));
    assert_eq!(reply, "-TRYAGAIN overloaded\r\n");
    dialogue(&mut rig, &[("GET k", "$1 0")]);
}

#[test]
fn a_script_goes_by_its_node_where_the_shard_has_no_time_to_tell() {
    for (later_ms, left) in [(0, ":-2"), (HOUR_MS, ":3660000")] {
        let (mut rig, date) = with_fast_clock();
        let untold = |reply| Reply { expires_in: None, expires_at: None, ..reply };
        assert_eq!(dated_with(&mut rig, date + later_ms, untold), "$-1\r\n");
        dialogue(&mut rig, &[("PTTL k", left)]);
    }
}

#[test]
fn a_time_that_was_told_before_a_key_was_written_adds_nothing_to_its_life() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("SET {k}a 1 PX 1000");
    rig.feed(b"EVAL \"return redis.call('PTTL', KEYS[1])\" 2 {k}a {k}b\r\n");
    let earlier = Some(Millis(rig.now.wall.0 - 200));
    let reply = with_time_answered(&mut rig, |reply| Reply { expires_at: earlier, ..reply });
    assert_eq!(reply, ":1000\r\n");
}

#[test]
fn an_entry_with_an_id_of_its_own_needs_no_time() {
    let mut rig = Rig::with_store();
    for id in ["5-1", "5-*"] {
        let reply =
            eval(&mut rig, "return redis.call('XADD', 'k', ARGV[1], 'a', 1)", &["1", "k", id]);
        assert!(reply.starts_with("$3\r\n5-"), "{reply}");
    }
    assert!(!rig.engine.log.contains(&"read transaction"), "{:?}", rig.engine.log);
}
