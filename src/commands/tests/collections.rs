//! Hashes, lists, sets and sorted sets, through the words of clients. What each command comes to in
//! all its cases is compared with redis-server by `tests/conformance`.

use shards::reply::{Reply, Status};

use super::dialogue;
use crate::session::PortKind;
use crate::session::tests::Rig;

#[test]
fn each_kind_has_its_commands_and_refuses_those_of_others() {
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(
        &mut rig,
        &[
            ("HSET h a 1 b 2", ":2"),
            ("HSET h a 3", ":0"),
            ("HGET h a", "$1 3"),
            ("HMGET h a none b", "*3 $1 3 $-1 $1 2"),
            ("HMGET none a b", "*2 $-1 $-1"),
            ("HGETALL h", "*4 $1 a $1 3 $1 b $1 2"),
            ("HINCRBY h a 4", ":7"),
            ("HINCRBYFLOAT h a 0.5", "$3 7.5"),
            ("HDEL h a b", ":2"),
            ("EXISTS h", ":0"),
            ("RPUSH l a b c", ":3"),
            ("LPUSH l z", ":4"),
            ("LRANGE l 0 -2", "*3 $1 z $1 a $1 b"),
            ("LPOP l", "$1 z"),
            ("LPOP none", "$-1"),
            ("LPOP none 2", "*-1"),
            ("LSET l 9 x", "-ERR_index_out_of_range"),
            ("SADD s a b a", ":2"),
            ("SMISMEMBER s a c", "*2 :1 :0"),
            ("SMEMBERS none", "*0"),
            ("ZADD z 2 b 1 a", ":2"),
            ("ZRANGE z 0 -1 WITHSCORES", "*4 $1 a $1 1 $1 b $1 2"),
            ("ZADD z NX INCR 1 a", "$-1"),
            ("ZRANGEBYSCORE z (1 +inf", "*1 $1 b"),
            ("ZRANK z b", ":1"),
            ("ZRANK z c", "$-1"),
            ("TYPE z", "+zset"),
            ("GET z", "-WRONGTYPE_Operation_against_a_key_holding_the_wrong_kind_of_value"),
            ("STRLEN z", "-WRONGTYPE_Operation_against_a_key_holding_the_wrong_kind_of_value"),
            ("MGET z none", "*2 $-1 $-1"),
            ("SET z 1", "+OK"),
            ("GET z", "$1 1"),
        ],
    );
}

#[test]
fn resp3_says_what_is_a_map_a_set_and_a_number() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("HELLO 3");
    dialogue(
        &mut rig,
        &[
            ("HSET h a 1", ":1"),
            ("HGETALL h", "%1 $1 a $1 1"),
            ("SADD s a", ":1"),
            ("SMEMBERS s", "~1 $1 a"),
            ("SUNION s", "~1 $1 a"),
            ("ZADD z 1.5 a", ":1"),
            ("ZSCORE z a", ",1.5"),
            ("ZRANGE z 0 -1 WITHSCORES", "*1 *2 $1 a ,1.5"),
            ("ZPOPMIN z", "*2 $1 a ,1.5"),
        ],
    );
}

#[test]
fn a_scan_of_a_collection_finds_what_matches_at_once() {
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(
        &mut rig,
        &[
            ("HSET h apple 1 pear 2", ":2"),
            ("HSCAN h 0 MATCH a* COUNT 1", "*2 $1 0 *2 $5 apple $1 1"),
            ("ZADD z 1 apple 2 pear", ":2"),
            ("ZCOUNT z -1e400 1.79769313486232E+308", ":2"),
            ("ZSCAN z 0 MATCH p*", "*2 $1 0 *2 $4 pear $1 2"),
            ("SSCAN none 0", "*2 $1 0 *0"),
            ("SSCAN none x", "-ERR_invalid_cursor"),
        ],
    );
}

#[test]
fn commands_on_several_keys_do_in_scripts_what_they_do_alone() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("SADD {k}a member");
    rig.command("SET {k}text 1");
    let mut eval =
        |script: &[u8]| rig.request(&[b"EVAL", script, b"3", b"{k}a", b"{k}b", b"{k}text"]);
    assert_eq!(eval(b"return redis.call('SUNIONSTORE', KEYS[2], KEYS[1])"), ":1\r\n");
    // What fails has done nothing, and the script may go on.
    let script = b"local failed = redis.pcall('SMOVE', KEYS[2], KEYS[3], 'member') \
        return { failed.err ~= nil, redis.call('SCARD', KEYS[2]) }";
    assert_eq!(eval(script), "*2\r\n:1\r\n:1\r\n");
    let script = b"redis.call('RENAME', KEYS[3], KEYS[1]) return redis.call('EXISTS', KEYS[3])";
    assert_eq!(eval(script), ":0\r\n");
    assert!(eval(b"return redis.call('ZUNION', 1, 'other')").contains("not among its KEYS"));
}

#[test]
fn sorted_sets_are_combined_with_weights() {
    let mut rig = Rig::new(PortKind::AnyCore);
    dialogue(
        &mut rig,
        &[
            ("ZADD {k}a 1 x 2 y", ":2"),
            ("ZADD {k}b 3 y 4 z", ":2"),
            ("SADD {k}s y", ":1"),
            ("ZUNION 2 {k}a {k}b WEIGHTS 2 1 WITHSCORES", "*6 $1 x $1 2 $1 z $1 4 $1 y $1 7"),
            ("ZINTERSTORE {k}c 3 {k}a {k}b {k}s AGGREGATE MAX", ":1"),
            ("ZRANGE {k}c 0 -1 WITHSCORES", "*2 $1 y $1 3"),
            ("ZDIFF 2 {k}a {k}b", "*1 $1 x"),
            ("ZINTERCARD 2 {k}a {k}b", ":1"),
            ("ZRANGESTORE {k}c {k}b 4 +inf BYSCORE", ":1"),
            ("ZSCORE {k}c z", "$1 4"),
            ("ZDIFFSTORE {k}c 2 {k}a {k}a", ":0"),
            ("EXISTS {k}c", ":0"),
            ("ZUNION 0 {k}a", "-ERR_at_least_1_input_key_is_needed"),
        ],
    );
}

#[test]
fn a_long_pattern_is_tried_at_every_place_of_a_long_name() {
    let mut rig = Rig::new(PortKind::AnyCore);
    let pattern = format!("*{}b*", "a?".repeat(500));
    let (without, with) = ("a".repeat(60_000), format!("{}ba", "a".repeat(60_000)));
    for name in [&without, &with] {
        rig.request(&[b"SADD", b"set", name.as_bytes()]);
        rig.request(&[b"SET", name.as_bytes(), b""]);
    }
    let (found, pattern) = (format!("*1\r\n$60002\r\n{with}\r\n"), pattern.as_bytes());
    for request in [&[&b"SSCAN"[..], b"set", b"0", b"MATCH", pattern][..], &[b"KEYS", pattern]] {
        assert!(rig.request(request).ends_with(&found));
    }
}

#[test]
fn fewer_scans_are_under_way_the_longer_their_patterns_are() {
    for (length, at_once) in [(63, 128), (64, 64), (1_024, 8)] {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.exchange("HLEN h\r\n".repeat(8).as_bytes());
        rig.feed(format!("HSCAN h 0 MATCH {}\r\n", "?".repeat(length)).repeat(200).as_bytes());
        assert_eq!(rig.requests.requests().len(), at_once, "{length}");
    }
}

#[test]
fn lmpop_and_zmpop_of_one_key_keep_their_places_in_a_pipeline_and_do_not_stop_it() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed(b"RPUSH l a b c\r\nLMPOP 1 l RIGHT COUNT 2\r\nZADD z 1 x 2 y\r\nZMPOP 1 z MIN\r\n");
    rig.feed(b"LMPOP 1 none LEFT\r\nLMPOP 1 z LEFT\r\nLLEN l\r\n");
    assert_eq!((rig.pending.len(), rig.session.outstanding()), (0, 7));
    let output = String::from_utf8_lossy(&rig.exchange(b"")).replace("\r\n", " ");
    let taken = ":3 *2 $1 l *2 $1 c $1 b :2 *2 $1 z *1 *2 $1 x $1 1 *-1 -WRONGTYPE ";
    assert!(output.starts_with(taken) && output.ends_with(" :1 "), "{output}");
    rig.feed(b"RPUSH l d\r\nLMPOP 2 none l LEFT\r\n");
    assert_eq!(
        rig.session.outstanding(),
        1,
        "one that looks at its keys first waits for the write"
    );
}

#[test]
fn a_connection_begins_with_few_writes_that_search_lists_or_copy_values() {
    for (request, is_costly) in
        [("LREM l 0 x", true), ("COPY {a}1 {a}2", true), ("LPUSH l x", false)]
    {
        let mut rig = Rig::new(PortKind::AnyCore);
        rig.feed(format!("{request}\r\n").repeat(200).as_bytes());
        assert_eq!(rig.session.wants_input(), !is_costly, "{request}");
    }
}

#[test]
fn many_transactions_that_search_or_copy_are_under_way_only_if_their_leader_holds_them_back() {
    let padding = format!("\r\nSET {{a}}3 {}", "x".repeat(1_100));
    for (request, at_once) in [
        ("LREM {a}1 1 x".into(), 128),
        ("RENAME {a}1 {a}2".into(), 128),
        ("COPY {a}1 {a}2".into(), 128),
        ("LPOS {a}1 x".into(), 4),
        (format!("LREM {{a}}1 1 x{padding}"), 4),
        (format!("COPY {{a}}1 {{a}}2{padding}"), 4),
    ] {
        let (mut rig, unit) = (Rig::with_store(), format!("MULTI\r\n{request}\r\nEXEC\r\n"));
        rig.exchange(unit.repeat(8).as_bytes());
        rig.feed(unit.repeat(200).as_bytes());
        assert_eq!(rig.requests.requests().len(), at_once, "{request}");
    }
}

#[test]
fn more_searches_of_a_short_list_or_stream_are_under_way_than_of_a_long_one() {
    let mut rig = Rig::with_store();
    rig.command("RPUSH short x");
    rig.command("XGROUP CREATE stream group 0 MKSTREAM");
    let push = [&[&b"RPUSH"[..], b"long"][..], &[&b"x"[..]; 1_000]].concat();
    (0..140).for_each(|_| drop(rig.request(&push)));
    for (request, at_once) in [
        ("LPOS short x", 32),
        ("LPOS long x", 4),
        ("XPENDING stream group", 32),
        ("LPOS long x COUNT 1", 4),
    ] {
        let request = format!("{request}\r\n");
        rig.exchange(request.repeat(8).as_bytes());
        rig.feed(request.repeat(40).as_bytes());
        assert_eq!(rig.requests.requests().len(), at_once, "{request}");
        rig.exchange(b"PING\r\n");
    }
}

#[test]
fn searches_that_fail_let_no_more_be_under_way_than_those_of_a_long_list() {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.feed("LPOS l x\r\n".repeat(100).as_bytes());
    for _ in 0..5 {
        for request in std::mem::take(&mut rig.requests).requests() {
            rig.reply(Reply::bare(request.token, Status::DeadlinePassed), None);
        }
        rig.output();
        rig.feed(b"");
    }
    assert_eq!(rig.requests.requests().len(), 4);
}

#[test]
fn fields_are_listed_and_measured_however_long_their_values_are() {
    let mut rig = Rig::with_store();
    for field in ["a", "b", "c", "d", "e", "f"] {
        rig.request(&[b"HSET", b"h", field.as_bytes(), &[b'v'; 900_000]]);
    }
    rig.request(&[b"HSET", b"h", b"empty", b""]);
    let lines = [("HSTRLEN h a", ":900000"), ("HSTRLEN h empty", ":0"), ("HSTRLEN h no", ":0")];
    dialogue(&mut rig, &lines);
    dialogue(&mut rig, &[("HEXISTS h a", ":1"), ("HEXISTS h empty", ":1"), ("HEXISTS h no", ":0")]);
    for request in ["HKEYS h", "HRANDFIELD h 7"] {
        let fields = rig.command(request);
        assert!(fields.starts_with("*7\r\n") && fields.contains("empty"), "{request}: {fields}");
    }
    assert!(rig.command("HRANDFIELD h -100").starts_with("*100\r\n"));
    assert!(rig.command("HRANDFIELD h 2 WITHVALUES").len() > 900_000);
    for request in ["HSTRLEN h a\r\n", "HEXISTS h a\r\n", "HRANDFIELD h\r\n"] {
        rig.feed(request.as_bytes());
        let answers = rig.engine.run(&std::mem::take(&mut rig.requests), rig.now.wall);
        assert!(answers.iter().all(|(_, value)| value.as_ref().is_some_and(|it| it.len() < 20)));
        answers.into_iter().for_each(|(reply, value)| rig.reply(reply, value.as_deref()));
    }
}

#[test]
fn the_values_of_a_short_hash_do_not_count_where_its_fields_are_drawn() {
    let mut rig = Rig::with_store();
    rig.request(&[b"HSET", b"h", b"f", &[b'v'; 3_000]]);
    assert!(
        rig.command("HRANDFIELD h -2000") == format!("*2000\r\n{}", "$1\r\nf\r\n".repeat(2_000))
    );
}

#[test]
fn transactions_that_come_together_do_not_draw_the_same_member() {
    let mut rig = Rig::with_store();
    let members: String = (0..1_000).map(|number| format!(" m{number}")).collect();
    rig.command(&format!("SADD s{members}"));
    let output = rig.exchange("MULTI\r\nSRANDMEMBER s\r\nEXEC\r\n".repeat(20).as_bytes());
    let output = String::from_utf8_lossy(&output);
    let drawn: std::collections::BTreeSet<_> =
        output.lines().filter(|line| line.starts_with('m')).collect();
    assert!(drawn.len() >= 18, "{drawn:?}");
}

#[test]
fn a_member_that_is_to_stay_as_it_is_makes_no_sum_that_is_not_a_number() {
    let mut rig = Rig::with_store();
    dialogue(&mut rig, &[("ZADD z inf a", ":1"), ("ZADD z NX INCR -inf a", "$-1")]);
}
