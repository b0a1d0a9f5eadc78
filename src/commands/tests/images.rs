//! Scripts, and commands on several keys, on long collections: against real stores, of which the
//! one of this node may be behind.

use std::collections::VecDeque;

use shards::collections::{Action, Call, Kind, push_element, push_scored};
use shards::command::{Command, ExpireCondition, Expiry, Operation, SetCondition};
use shards::ids::{Index, Millis, Version};
use shards::reply::{Replies, Token};
use shards::request::ReadFrom;
use shards::store::{Answer, ReadOutcome, Store};

use crate::commands::errors;
use crate::session::PortKind;
use crate::session::tests::fake_engine::store;
use crate::session::tests::{Rig, WALL_MS};

/// A session on a node that follows.
struct Follower {
    rig: Rig,
    leader: Store,
    replica: Store,
    /// What the replica has not applied yet.
    backlog: VecDeque<(Version, Vec<u8>)>,
    /// Whether it never does.
    is_stuck: bool,
    epoch: u64,
    index: u64,
    /// Bytes of values that rounds and clients have read.
    read_bytes: usize,
    /// How often all keys of a round were asked about together.
    inspections: usize,
}

impl Follower {
    fn new() -> Self {
        Follower {
            rig: Rig::new(PortKind::AnyCore),
            leader: store(),
            replica: store(),
            backlog: VecDeque::new(),
            is_stuck: false,
            epoch: Version::FORMED_EPOCH_MAX,
            index: 0,
            read_bytes: 0,
            inspections: 0,
        }
    }

    fn write(&mut self, command: &Command<'_>, token: Token, replies: &mut Replies) {
        self.index += 1;
        let (version, mut encoded) = (Version::new(self.epoch, Index(self.index), 0), Vec::new());
        command.encode(&mut encoded);
        self.backlog.push_back((version, encoded));
        self.leader.apply(version, command, Answer::Wanted).push_to(replies, token);
    }

    /// A write of another client.
    fn other(&mut self, key: &str, operation: Operation<'_>) {
        let command = Command { key: key.as_bytes(), operation };
        self.write(&command, Token::default(), &mut Replies::default());
    }

    /// Lets another client add members to a set, or elements to a list.
    fn add(&mut self, key: &str, kind: Kind, names: impl Iterator<Item = String>) {
        let mut call = Vec::new();
        let action = if kind == Kind::List { Action::Push } else { Action::Put };
        Call::new(kind, action).encode(&mut call);
        names.for_each(|name| push_element(&mut call, name.as_bytes()));
        self.other(key, Operation::Change { call: &call });
    }

    /// The same with numbers of a hundred digits.
    fn fill(&mut self, key: &str, kind: Kind, numbers: std::ops::Range<usize>) {
        self.add(key, kind, numbers.map(|number| format!("{number:0100}")));
    }

    fn catch_up(&mut self) {
        for (version, encoded) in self.backlog.drain(..) {
            let (command, _) = Command::decode(&encoded).expect("a command");
            self.replica.apply(version, &command, Answer::Unwanted);
        }
    }

    /// One step of the scripts, and the answers to it. Returns whether there was anything to do.
    fn step(&mut self) -> bool {
        let was_due = self.rig.scripts.is_due();
        self.rig.advance_scripts();
        for wish in self.rig.scripts.take_wishes() {
            self.rig.scripts.take_images(wish.grant(Some(&self.replica)));
        }
        let (batch, mut replies) = (std::mem::take(&mut self.rig.requests), Replies::default());
        for request in batch.requests() {
            let (command, _) = Command::decode(batch.command_bytes(request)).expect("a command");
            if !request.is_read {
                self.write(&command, request.token, &mut replies);
                continue;
            }
            if request.read_from == ReadFrom::Replica && !self.is_stuck {
                self.catch_up();
            }
            let ReadOutcome::Done(outcome) = self.leader.read(&command, Millis(WALL_MS)) else {
                panic!("time stands still");
            };
            self.read_bytes += outcome.value.map_or(0, <[u8]>::len);
            self.inspections +=
                usize::from(matches!(command.operation, Operation::ReadTransaction { .. }));
            outcome.push_to(&mut replies, request.token);
        }
        replies.headers.iter().for_each(|reply| self.rig.reply(*reply, replies.value(reply)));
        was_due || !batch.is_empty()
    }

    fn send(&mut self, words: &[&str]) {
        let (words, mut input): (Vec<_>, _) =
            (words.iter().map(|w| w.as_bytes()).collect(), vec![]);
        proto::resp::encode::request(&mut input, &words);
        self.rig.feed(&input);
    }

    fn reply(&mut self) -> String {
        while self.step() {}
        String::from_utf8_lossy(&self.rig.output()).trim_end().replace("\r\n", " ")
    }

    fn command(&mut self, line: &str) -> String {
        self.send(&line.split(' ').collect::<Vec<_>>());
        self.reply()
    }

    fn eval(&mut self, script: &str, key: &str) -> String {
        self.send(&["EVAL", script, "1", key]);
        self.reply()
    }
}

const COUNT: &str = "return redis.call('SCARD', KEYS[1])";

#[test]
fn a_script_works_on_a_long_collection_without_reading_it() {
    let mut node = Follower::new();
    node.fill("k", Kind::Set, 0..20_000);
    node.catch_up();
    let script = "return {redis.call('SADD', KEYS[1], 'new'), redis.call('SCARD', KEYS[1]), \
                  redis.call('SREM', KEYS[1], ('0'):rep(100), 'none')}";
    assert_eq!(node.eval(script, "k"), "*3 :1 :20001 :1");
    assert_eq!(node.read_bytes, 0);
    assert_eq!(node.command("SISMEMBER k new"), ":1");
    // What fails leaves nothing behind, neither on the image nor where that is from.
    node.catch_up();
    let digest = node.replica.digest();
    assert!(node.eval("redis.call('SPOP', KEYS[1], 500) error()", "k").starts_with("-ERR"));
    assert_eq!(node.eval(COUNT, "k"), ":20000");
    node.replica.check();
    assert_eq!((node.replica.digest(), node.leader.digest()), (digest, digest));
}

#[test]
fn a_script_never_sees_what_a_replica_has_that_is_behind() {
    for (members, is_stuck) in [(20_000, false), (1_000, true), (20_000, true)] {
        let mut node = Follower::new();
        node.fill("k", Kind::Set, 0..members);
        node.catch_up();
        node.fill("k", Kind::Set, members..members + 1);
        node.is_stuck = is_stuck;
        let reply = node.eval(COUNT, "k");
        match (members, is_stuck) {
            (20_000, true) => assert_eq!(reply, format!("-{}", errors::NO_IMAGE_YET)),
            _ => assert_eq!(reply, format!(":{}", members + 1)),
        }
        assert_eq!(node.read_bytes > 0, members == 1_000, "only a copy is read");
    }
}

#[test]
fn a_script_has_the_deadline_that_goes_with_the_elements_it_sees() {
    let expire = |ms| {
        let (expiry, condition) = (Expiry::In(Millis(ms)), ExpireCondition::Always);
        Operation::Expire { expiry, condition, return_value: false }
    };
    let script = "redis.call('SADD', KEYS[1], 'mine ' .. redis.call('SCARD', KEYS[1])) \
                  return {redis.call('SCARD', KEYS[1]), redis.call('PTTL', KEYS[1])}";
    let mut node = Follower::new();
    node.fill("k", Kind::Set, 0..20_000);
    node.catch_up();
    // The replica has the same elements, and knows of no deadline.
    node.other("k", expire(5_000));
    node.is_stuck = true;
    assert_eq!(node.eval(script, "k"), "*2 :20001 :5000");
    // It is ahead of what was read.
    node.send(&["EVAL", script, "1", "k"]);
    node.step();
    node.fill("k", Kind::Set, 20_000..20_001);
    node.other("k", expire(7_000));
    node.catch_up();
    let index = node.index;
    assert_eq!(node.reply(), "*2 :20003 :7000");
    assert_eq!(node.index, index + 1, "it did not have to begin anew");
}

#[test]
fn a_script_begins_anew_if_the_collection_changes_behind_its_image() {
    let mut node = Follower::new();
    node.fill("k", Kind::Set, 0..1_000);
    node.catch_up();
    let script = "local n = redis.call('SCARD', KEYS[1]) redis.call('SADD', KEYS[1], n) return n";
    node.send(&["EVAL", script, "1", "k"]);
    // It is read, and its image is taken.
    node.step();
    node.step();
    node.fill("k", Kind::Set, 1_000..1_001);
    assert_eq!(node.reply(), ":1001");
    assert_eq!(node.command("SMISMEMBER k 1000 1001"), "*2 :0 :1");
}

#[test]
fn sets_that_are_written_all_the_time_are_combined_at_the_first_try_and_without_the_log() {
    for (large, other) in [(10, 10), (1_000, 10), (1_000, 1_000)] {
        for keeps_up in [false, true] {
            let mut node = Follower::new();
            node.fill("{k}live", Kind::Set, 0..large);
            node.fill("{k}other", Kind::Set, 0..other);
            node.catch_up();
            node.send(&["SINTERCARD", "2", "{k}live", "{k}other"]);
            let mut steps = 0;
            while node.step() {
                steps += 1;
                node.fill("{k}live", Kind::Set, 5_000 + steps..5_001 + steps);
                if other == large {
                    node.fill("{k}other", Kind::Set, 9_000 + steps..9_001 + steps);
                }
                if keeps_up {
                    node.catch_up();
                }
            }
            assert_eq!(node.reply(), format!(":{other}"));
            assert!(node.inspections == 1 && steps <= 5, "{large}, {other}: {steps} steps");
        }
    }
}

/// Another client moves a member from one set to the other behind each step.
#[test]
fn a_script_that_only_reads_never_sees_its_keys_at_different_times() {
    let script = "return redis.call('SCARD', KEYS[1]) + redis.call('SCARD', KEYS[2])";
    for (first, second) in [(1_000, 10), (1_000, 1_000), (20, 1_000)] {
        // Bits say behind which steps the replica catches up, and behind which nothing moves.
        for plan in 0..256 {
            let mut node = Follower::new();
            node.fill("{k}from", Kind::Set, 0..first);
            node.fill("{k}to", Kind::Set, first..first + second);
            node.send(&["EVAL", script, "2", "{k}from", "{k}to"]);
            for step in 0..4 {
                node.step();
                if plan >> (4 + step) & 1 == 0 {
                    let mut call = Vec::new();
                    Call::new(Kind::Set, Action::Remove).encode(&mut call);
                    push_element(&mut call, format!("{step:0100}").as_bytes());
                    node.other("{k}from", Operation::Change { call: &call });
                    node.fill("{k}to", Kind::Set, step..step + 1);
                }
                if plan >> step & 1 == 1 {
                    node.catch_up();
                }
            }
            assert_eq!(node.reply(), format!(":{}", first + second), "{first}, plan {plan}");
        }
    }
}

#[test]
fn a_script_that_would_search_more_than_its_shard_allows_has_done_nothing() {
    let mut node = Follower::new();
    node.fill("k", Kind::List, 0..100_000);
    let remove = |count| {
        let element = "('0'):rep(100 - #tostring(i)) .. i";
        format!("for i = 1, {count} do redis.pcall('LREM', KEYS[1], 1, {element}) end")
    };
    let reply = node.eval(&remove(12), "k");
    assert_eq!(reply, format!("-{}", errors::TRANSACTION_TOO_LARGE));
    assert_eq!(node.command("LLEN k"), ":100000");
    node.command("MULTI");
    node.send(&["EVAL", &remove(11), "1", "k"]);
    node.command("LREM k 1 none");
    assert_eq!(node.command("EXEC"), reply);
    // Of two that may search so much each, the second waits for the next round, also where the
    // copy is made anew between them.
    node.send(&["EVAL", &remove(11), "1", "k"]);
    node.send(&["EVAL", "redis.call('LPOP', KEYS[1]) error()", "1", "k"]);
    node.send(&["EVAL", &remove(31).replace("i = 1,", "i = 21,"), "1", "k"]);
    let replies = node.reply();
    assert!(replies.starts_with("$-1 -ERR") && replies.ends_with(" $-1"), "{replies}");
    assert_eq!(node.command("LLEN k"), ":99978");
}

#[test]
fn a_small_set_is_combined_with_one_that_is_too_large_to_be_read() {
    let mut node = Follower::new();
    node.fill("{k}large", Kind::Set, 0..50_000);
    node.add("{k}large", Kind::Set, ["a", "c"].map(String::from).into_iter());
    node.command("SADD {k}small c b a");
    node.command("ZADD {k}scored 1 a 2 b 3 c");
    let members: String = (0..1_000).map(|number| format!(" {number} m{number}")).collect();
    node.command(&format!("ZADD {{k}}many 10 c{members}"));
    for (command, reply) in [
        ("SINTER {k}large {k}small", "*2 $1 a $1 c"),
        ("SDIFF {k}small {k}large", "*1 $1 b"),
        ("SINTERCARD 2 {k}large {k}none", ":0"),
        ("ZINTER 3 {k}large {k}many {k}scored WEIGHTS 100 2 1 WITHSCORES", "*2 $1 c $3 123"),
        ("ZDIFF 2 {k}scored {k}many WITHSCORES", "*4 $1 a $1 1 $1 b $1 2"),
        ("SUNION {k}large {k}small", &format!("-{}", errors::READS_TOO_MUCH)),
    ] {
        assert_eq!(node.command(command), reply, "{command}");
    }
    let often = format!("SINTERCARD 9 {{k}}small{}", " {k}large".repeat(8));
    assert_eq!(node.command(&often), ":2", "no attempt is made to read it");
    // Where it is not much smaller, the other is asked all the same.
    node.fill("{k}some", Kind::Set, 45_000..55_000);
    assert_eq!(node.command("SINTERCARD 2 {k}large {k}some"), ":5000");
    // One command has a limit, however often it names a key.
    let often = |count| format!("SINTERCARD {count}{}", " {k}some".repeat(count));
    assert_eq!(node.command(&often(15)), ":10000");
    assert_eq!(node.command(&often(18)), format!("-{}", errors::READS_TOO_MUCH));
}

#[test]
fn a_difference_tries_only_once_to_read_a_set_that_is_too_long() {
    let mut node = Follower::new();
    node.fill("{k}first", Kind::Set, 0..1_000);
    for member in 0..500 {
        node.add("{k}long", Kind::Set, std::iter::once(format!("{member:010000}")));
    }
    assert_eq!(node.command("SDIFFSTORE {k} {k}first {k}long {k}long {k}long"), ":1000");
}

#[test]
fn a_count_that_comes_to_its_limit_soon_reads_no_whole_set() {
    let mut node = Follower::new();
    node.fill("{k}large", Kind::Set, 0..50_000);
    node.fill("{k}other", Kind::Set, 25_000..75_000);
    node.fill("{k}few", Kind::Set, 49_990..55_000);
    for (keys, limit, reply) in [
        ("{k}large {k}other", 1, ":1"),
        ("{k}large {k}other", 300, ":300"),
        ("{k}large {k}other", 0, &format!("-{}", errors::READS_TOO_MUCH)),
        ("{k}large {k}few", 3, ":3"),
        ("{k}large {k}few", 11, ":10"),
        ("{k}few {k}few", 5_011, ":5010"),
    ] {
        assert_eq!(node.command(&format!("SINTERCARD 2 {keys} LIMIT {limit}")), reply, "{limit}");
    }
    node.fill("{k}some", Kind::Set, 0..10_000);
    node.fill("{k}others", Kind::Set, 10_000..20_000);
    for limit in [1, 156, 625] {
        let command = format!("SINTERCARD 13{} {{k}}others LIMIT {limit}", " {k}some".repeat(12));
        assert_eq!(node.command(&command), ":0", "too much is read in vain with {limit}");
    }
}

#[test]
fn a_higher_version_of_an_earlier_epoch_is_not_taken_for_a_later_one() {
    let mut node = Follower::new();
    node.fill("k", Kind::Set, 0..1_000);
    node.catch_up();
    node.epoch = 1;
    node.fill("k", Kind::Set, 1_000..1_001);
    assert_eq!(node.eval(COUNT, "k"), ":1001");
}

#[test]
fn without_images_a_script_can_remove_collections_and_does_nothing_if_it_looks_into_one() {
    let mut node = Follower::new();
    node.is_stuck = true;
    let keys: Vec<_> = (0..17).map(|number| format!("{{k}}{number}")).collect();
    keys.iter().for_each(|key| node.fill(key, Kind::List, 0..11_000));
    let mut eval = |script| {
        let mut words = vec!["EVAL", script, "17"];
        words.extend(keys.iter().map(String::as_str));
        node.send(&words);
        node.reply()
    };
    let reply = eval("redis.call('DEL', KEYS[1]) redis.pcall('LLEN', KEYS[2])");
    assert_eq!(reply, format!("-{}", errors::NO_IMAGE_YET));
    assert_eq!(eval("return redis.call('DEL', unpack(KEYS))"), ":17");
}

#[test]
fn a_script_does_not_begin_to_remove_a_range_that_it_has_no_time_for() {
    let (mut node, mut call) = (Follower::new(), Vec::new());
    Call::new(Kind::SortedSet, Action::Put).encode(&mut call);
    (0..140_000_u32).for_each(|score| push_scored(&mut call, score.into(), &score.to_le_bytes()));
    node.other("k", Operation::Change { call: &call });
    let remove = |last| format!("return redis.call('ZREMRANGEBYSCORE', KEYS[1], 1, {last})");
    assert!(node.eval(&remove(131_073), "k").contains(errors::REMOVES_TOO_MUCH));
    assert_eq!(node.eval(&remove(131_072), "k"), ":131072");
}

impl Follower {
    fn limit(&mut self, bytes_max: u64) {
        self.other("", Operation::Limit { bytes_max: Some(bytes_max), eviction: None });
    }
}

#[test]
fn a_script_whose_second_write_has_no_room_in_the_shard_has_not_done_the_first() {
    let mut node = Follower::new();
    node.fill("{q}from", Kind::List, 0..1);
    node.fill("{q}to", Kind::List, 0..1_000);
    let bytes_max = node.leader.bytes() + 100;
    node.limit(bytes_max);
    node.rig.facts.totals.shard_limit_bytes = bytes_max;
    let script = "redis.call('LPUSH', KEYS[2], redis.call('RPOP', KEYS[1]))";
    node.send(&["EVAL", script, "2", "{q}from", "{q}to"]);
    let reply = node.reply();
    assert!(reply.starts_with("-ERR the collection would need more memory"), "{reply}");
    assert_eq!(node.command("LLEN {q}from"), ":1");
}

#[test]
fn a_write_that_a_script_was_refused_does_not_happen_although_the_shard_has_room() {
    let mut node = Follower::new();
    node.rig.facts.totals.shard_limit_bytes = 1_000;
    node.send(&["EVAL", "redis.pcall('SET', 'k', ('x'):rep(2000)) return 1", "1", "k"]);
    assert_eq!((node.reply(), node.command("EXISTS k")), (":1".into(), ":0".into()));
}

#[test]
fn no_script_is_told_of_a_write_that_the_shard_has_refused_to_another() {
    let mut node = Follower::new();
    node.limit(1_000);
    node.send(&["EVAL", "redis.call('SET', 'k', ('x'):rep(2000))", "1", "k"]);
    node.send(&["EVAL", "return redis.call('EXISTS', 'k')", "1", "k"]);
    let replies = node.reply();
    assert!(replies.starts_with("-ERR") && replies.contains("-TRYAGAIN"), "{replies}");
}

#[test]
fn a_page_of_a_list_that_is_not_sorted_is_read_however_long_that_is() {
    let mut node = Follower::new();
    (0..10).for_each(|part| node.fill("k", Kind::List, part * 5_000..(part + 1) * 5_000));
    node.catch_up();
    for (options, [one, other]) in [
        ("LIMIT 1 2", [1, 2]),
        ("LIMIT 1 2 DESC", [49_998, 49_997]),
        ("LIMIT 49998 -1", [49_998, 49_999]),
        ("LIMIT 49998 7 DESC", [1, 0]),
    ] {
        let page = node.command(&format!("SORT k BY nosort {options}"));
        assert_eq!(page, format!("*2 $100 {one:0100} $100 {other:0100}"), "{options}");
    }
    for options in ["LIMIT 0 0", "LIMIT 50000 1", "LIMIT 50000 1 DESC"] {
        assert_eq!(node.command(&format!("SORT k BY nosort {options}")), "*0", "{options}");
    }
}

/// Lets another client give a key a string of so many bytes.
fn set_long(node: &mut Follower, key: &str, length: usize) {
    let (value, condition) = (&vec![b'7'; length][..], SetCondition::Always);
    let expiry = Expiry::Never;
    node.other(key, Operation::Set { value, flags: 0, condition, expiry, return_old: false });
}

#[test]
fn a_script_does_not_read_a_long_string_that_it_does_not_look_into() {
    for (calls, reply) in [
        ("call('EXISTS', k, k, o), call('TYPE', k), call('STRLEN', k)", ":2 +string :200000"),
        ("call('PEXPIRE', k, 7000), call('TTL', k), call('STRLEN', k)", ":1 :7 :200000"),
        ("call('DEL', k, o), call('GET', k), call('STRLEN', k)", ":1 $-1 :0"),
        ("call('SET', k, 'a', 'NX'), call('SET', k, 'b'), call('GET', k)", "$-1 +OK $1 b"),
        ("call('SET', o, 'a'), call('RENAME', o, k), call('STRLEN', k)", "+OK +OK :1"),
    ] {
        let mut node = Follower::new();
        set_long(&mut node, "k", 200_000);
        let script = format!("local call, k, o = redis.call, unpack(KEYS) return {{{calls}}}");
        node.send(&["EVAL", &script, "2", "k", "{k}other"]);
        assert_eq!(node.reply(), format!("*3 {reply}"), "{calls}");
        assert!(node.read_bytes < 10_000, "{calls}: {}", node.read_bytes);
    }
}

#[test]
fn a_script_that_looks_into_a_long_string_sees_all_of_it_and_runs_twice_only_once() {
    for (look, reply) in [
        ("#redis.call('GET', k)", ":200000"),
        ("#redis.pcall('GET', k)", ":200000"),
        ("pcall(redis.call, 'GET', k)", ":1"),
        ("#redis.call('MGET', o, k)[2]", ":200000"),
        ("#redis.call('GETDEL', k)", ":200000"),
        ("#redis.call('GETEX', k, 'EX', 7)", ":200000"),
        ("#redis.call('SET', k, 'a', 'GET')", ":200000"),
        ("redis.call('GETRANGE', k, 100000, 100001)", "$2 77"),
        ("redis.call('APPEND', k, 'a')", ":200001"),
        ("redis.call('BITOP', 'NOT', o, k)", ":200000"),
        ("redis.call('RENAME', k, o) and redis.call('STRLEN', o)", ":200000"),
        ("redis.call('EXPIRE', k, 7) and redis.call('BITCOUNT', k)", ":1000000"),
    ] {
        let mut node = Follower::new();
        let script = format!("local k, o, n = unpack(KEYS) redis.call('INCR', n) return ({look})");
        for (count, first_bytes) in [(1, 8 << 10), (2, 0)] {
            set_long(&mut node, "k", 200_000);
            node.command("DEL {k}other");
            node.read_bytes = 0;
            node.send(&["EVAL", &script, "3", "k", "{k}other", "{k}count"]);
            assert_eq!(node.reply(), reply, "{look}");
            assert_eq!(node.read_bytes / 1_000, (first_bytes + 200_000) / 1_000, "{look}");
            assert_eq!(node.command("GET {k}count"), format!("$1 {count}"), "{look}");
        }
    }
}

#[test]
fn scripts_keep_their_order_around_one_that_has_missed_a_long_string() {
    let mut node = Follower::new();
    set_long(&mut node, "k", 200_000);
    for script in ["return redis.call('EXPIRE', KEYS[1], 7)", "return #redis.call('GET', KEYS[1])"]
    {
        node.send(&["EVAL", script, "1", "k"]);
    }
    assert_eq!(node.eval("return redis.call('DEL', KEYS[1])", "k"), ":1 :200000 :1");
}

#[test]
fn a_script_removes_more_long_strings_than_it_could_read() {
    let mut node = Follower::new();
    let keys: Vec<_> = (0..40).map(|number| format!("{{k}}{number}")).collect();
    let mut eval = |command: &str, count: usize| {
        keys.iter().for_each(|key| set_long(&mut node, key, 500_000));
        let count_text = count.to_string();
        let mut words = vec!["EVAL", "return redis.call(ARGV[1], unpack(KEYS))", &count_text];
        words.extend(keys[..count].iter().map(String::as_str).chain([command]));
        node.send(&words);
        node.reply()
    };
    assert_eq!(eval("DEL", 40), ":40");
    assert_eq!(eval("MGET", 40), format!("-{}", errors::READS_TOO_MUCH));
    assert_eq!(eval("DEL", 40), ":40", "also once it is known to look into some");
}
