//! Searches for places among the other requests of a connection. What they find is tested where
//! the shard searches, and against redis-server.

use super::dialogue;
use crate::session::PortKind;
use crate::session::replies::QUESTIONS_MAX;
use crate::session::tests::Rig;

const SEARCHES: [&str; 5] = [
    "GEOSEARCH {p} FROMLONLAT 0 0 BYRADIUS 10 km ASC",
    "GEOSEARCH {p} FROMMEMBER near BYBOX 20 20 km ASC",
    "GEORADIUS {p} 0 0 10 km COUNT 5",
    "GEORADIUSBYMEMBER {p} near 10 km ASC",
    "GEORADIUSBYMEMBER_RO {p} near 10 km ASC",
];

fn with_places() -> Rig {
    let mut rig = Rig::new(PortKind::AnyCore);
    rig.command("GEOADD {p} -0.01 -0.01 near 5 5 away");
    rig
}

fn words(output: &[u8]) -> String {
    String::from_utf8_lossy(output).replace("\r\n", " ")
}

#[test]
fn a_search_sees_the_writes_before_it_and_none_behind_and_waits_for_none() {
    for search in SEARCHES {
        let mut rig = with_places();
        let pipeline =
            format!("GEOADD {{p}} 0.02 0.02 far\r\n{search}\r\nZREM {{p}} far\r\n{search}\r\n");
        rig.feed(pipeline.as_bytes());
        assert_eq!((rig.pending.len(), rig.session.outstanding()), (0, 4), "{search}");
        assert_eq!(words(&rig.exchange(b"")), ":1 *2 $4 near $3 far :1 *1 $4 near ", "{search}");
    }
}

#[test]
fn a_search_that_stores_keeps_its_place_among_the_requests_of_its_slot() {
    for search in [
        "GEORADIUS {p} 0 0 10 km STORE {p}2",
        "GEOSEARCHSTORE {p}2 {p} FROMMEMBER near BYRADIUS 10 km",
    ] {
        let pipeline =
            format!("GEOADD {{p}} 0.02 0.02 far\r\n{search}\r\nDEL {{p}}\r\nZCARD {{p}}2\r\n");
        assert_eq!(words(&with_places().exchange(pipeline.as_bytes())), ":1 :2 :1 :2 ", "{search}");
    }
}

#[test]
fn a_search_says_that_its_member_is_missing_unless_the_key_is() {
    let missing = "-ERR_could_not_decode_requested_zset_member";
    let lines = [
        ("GEOSEARCH {p} FROMMEMBER nobody BYRADIUS 1 km", missing),
        ("GEOSEARCHSTORE {p}2 {p} FROMMEMBER nobody BYRADIUS 1 km", missing),
        ("GEOSEARCH {p}none FROMMEMBER nobody BYRADIUS 1 km", "*0"),
        ("GEOSEARCHSTORE {p} {p}none FROMMEMBER nobody BYRADIUS 1 km", ":0"),
        ("EXISTS {p}", ":0"),
    ];
    dialogue(&mut with_places(), &lines);
}

#[test]
fn a_transaction_searches_beside_keys_of_other_slots_and_a_script_searches_too() {
    let (mut rig, search) = (with_places(), SEARCHES[0]);
    let transaction = format!("MULTI\r\nINCR other\r\nGEOADD {{p}} 0 0 at\r\n{search}\r\nEXEC\r\n");
    let output = words(&rig.exchange(transaction.as_bytes()));
    assert!(output.ends_with("*3 :1 :1 *2 $2 at $4 near "), "{output}");
    for search in SEARCHES {
        let script = b"return #redis.call(ARGV[1], KEYS[1], unpack(ARGV, 3))";
        let request = [&b"EVAL"[..], script, b"1", b"{p}"].into_iter();
        let request: Vec<_> = request.chain(search.split(' ').map(str::as_bytes)).collect();
        assert_eq!(rig.request(&request), ":2\r\n", "{search}");
    }
}

#[test]
fn a_connection_has_few_searches_under_way_that_are_much_work_however_little_they_find() {
    let mut rig = with_places();
    for thousand in 0..10 {
        let member = |number| format!(" 1 1 {thousand}:{number}");
        rig.command(&format!("GEOADD crowd{}", (0..1_000).map(member).collect::<String>()));
    }
    for (before, behind) in [("", ""), ("MULTI\r\n", "EXEC\r\n")] {
        for (key, taken) in [("{p}", QUESTIONS_MAX), ("crowd", 2)] {
            let search = format!("{before}GEORADIUS_RO {key} 1 1 10 km COUNT 1\r\n{behind}");
            rig.exchange(search.repeat(8).as_bytes());
            rig.feed(search.repeat(QUESTIONS_MAX).as_bytes());
            assert_eq!(rig.session.outstanding() as usize, taken, "{search}");
            rig.exchange(b"");
        }
    }
}
