//! Clients ask for more than the links carry: what they carry is answered, the rest is not done.
//!
//! Everything is a sixteenth of what it is on a real node: values, parts, windows and links.

use std::collections::BTreeMap;

use shards::command::{Command, Expiry, Operation, PART_BYTES_MIN, SetCondition};
use shards::contract::{Durability, ReadMode, STUB_BYTES_MIN, WINDOW_BYTES_MIN};
use shards::ids::{Address, CoreIndex, ShardId, Version};
use shards::reply::{Class, Reply, Status, Token};
use shards::request::{ReadFrom, RequestBatch};

use crate::options::{MILLI, Options, SECOND};
use crate::scenarios::{Stage, at, quiet};
use crate::workload::OUTSIDERS;
use crate::world::Mail;

const SCALE: usize = 16;
const SHARDS: u16 = 24;
const LINK_BYTES_PER_SECOND: u64 = (10 << 20) / SCALE as u64;
const VALUE: &[u8] = &[7; 60_000];
const PART_BYTES: usize = shards::command::PART_BYTES_MAX / SCALE;
const PARTS_UNDER_WAY_MAX: usize = 4;
/// The longest value of a write that is not heavy, about.
const LIGHT_BYTES: usize = 100;
/// A value that is read whole however many ask for one.
const READ_BYTES: usize = (8 << 10) / SCALE;
/// After so long a core must know that it has too much.
const SETTLING: u64 = 5 * SECOND;
const SPAN_SECONDS: u64 = 8;
/// How long a client waits after an error.
const PAUSE: u64 = 50 * MILLI;

/// A client that writes one value after the other.
#[derive(Clone, Debug)]
struct Writer {
    node: u16,
    core: CoreIndex,
    shard: ShardId,
    value: &'static [u8],
    is_in_parts: bool,
    /// From whom it reads the value instead, which somebody has written for its shard.
    reads: Option<ReadFrom>,
    /// How long it waits behind a success.
    pause: u64,
    attempt: Attempt,
}

#[derive(Clone, Debug, Default)]
struct Attempt {
    begins: u64,
    stage: Version,
    sent_bytes: usize,
    /// Whether the command that stores the value was sent.
    is_complete: bool,
    under_way: usize,
    failure: Option<Status>,
}

impl Writer {
    fn new(node: u16, shard: u16, value_bytes: usize) -> Self {
        let (shard, value) = (ShardId(shard), &VALUE[..value_bytes]);
        let (core, attempt) = (CoreIndex(0), Attempt::default());
        Writer { node, core, shard, value, is_in_parts: false, reads: None, pause: 0, attempt }
    }

    fn next_operation(&mut self, now: u64) -> Option<Operation<'static>> {
        let (attempt, value) = (&mut self.attempt, self.value);
        let under_way_max = if attempt.stage == Version(0) { 1 } else { PARTS_UNDER_WAY_MAX };
        let is_over = attempt.is_complete || attempt.failure.is_some();
        if is_over || now < attempt.begins || attempt.under_way >= under_way_max {
            return None;
        }
        attempt.under_way += 1;
        let (stage, offset) = (attempt.stage, attempt.sent_bytes);
        if self.is_in_parts && offset < value.len() {
            let length = if offset == 0 { PART_BYTES_MIN } else { PART_BYTES };
            attempt.sent_bytes = value.len().min(offset + length);
            let (total, value) = (value.len() as u32, &value[offset..attempt.sent_bytes]);
            return Some(Operation::Stage { stage, offset: offset as u32, total, value });
        }
        attempt.is_complete = true;
        if self.reads.is_some() {
            return Some(Operation::Get { peek: true });
        }
        let (flags, condition, expiry) = (0, SetCondition::Always, Expiry::Never);
        Some(match self.is_in_parts {
            true => Operation::Publish { stage, flags, condition, expiry, return_old: false },
            false => Operation::Set { value, flags, condition, expiry, return_old: false },
        })
    }

    /// Takes a reply. If it ends an attempt, returns its outcome and how long it took.
    fn take(&mut self, reply: &Reply, now: u64) -> Option<(Status, u64)> {
        let attempt = &mut self.attempt;
        attempt.under_way -= 1;
        match reply.status {
            Status::Ok if attempt.stage == Version(0) => attempt.stage = reply.version,
            Status::Ok => {}
            status => _ = attempt.failure.get_or_insert(status),
        }
        if attempt.under_way > 0 || !attempt.is_complete && attempt.failure.is_none() {
            return None;
        }
        let begins = now + if attempt.failure.is_some() { PAUSE } else { self.pause };
        let ended = std::mem::replace(attempt, Attempt { begins, ..Attempt::default() });
        Some((ended.failure.unwrap_or(Status::Ok), now - ended.begins))
    }
}

/// What some writers have come to.
#[derive(Debug, Default)]
struct Tally {
    stored_bytes: u64,
    /// How long the slowest value took that was stored.
    slowest: u64,
    refused: u64,
    unknown: u64,
}

/// A cluster with writers.
struct Play {
    stage: Stage,
    writers: Vec<Writer>,
    sequence: u32,
}

impl Play {
    fn new(options: Options) -> Self {
        let mut stage = Stage::settled(options).expect("node 1 leads");
        stage.world.checkers.asked_bytes_max = usize::MAX;
        Play { stage, writers: Vec::new(), sequence: 0 }
    }

    fn leader(&self, shard: u16) -> u16 {
        let seat = self.stage.world.seat(at(1)).expect("it lives");
        seat.core.leaders()[usize::from(shard)].leader.expect("a leader").0
    }

    /// Adds writers for all shards, with the node that `door` makes of their number and leader.
    fn add(&mut self, count: u16, value_bytes: usize, door: impl Fn(u16, u16) -> u16) {
        for number in 0..count {
            let shard = number % SHARDS;
            self.writers.push(Writer::new(door(number, self.leader(shard)), shard, value_bytes));
        }
    }

    /// Lets them write for some time. Returns the outcomes by the length of the values.
    fn write(&mut self, lasts: u64) -> BTreeMap<usize, Tally> {
        let mut tallies = BTreeMap::<_, Tally>::new();
        let until = self.stage.world.now + lasts;
        self.writers.iter().for_each(|writer| _ = tallies.entry(writer.value.len()).or_default());
        while self.stage.world.now < until {
            self.send();
            self.stage.pass(2 * MILLI).expect("no violation");
            let world = &mut self.stage.world;
            for reply in world.workload.for_outsiders.drain(..) {
                let writer = &mut self.writers[(reply.token.connection - OUTSIDERS) as usize];
                let Some((status, took)) = writer.take(&reply, world.now) else { continue };
                let tally = tallies.entry(writer.value.len()).or_default();
                match status.class() {
                    Class::Done => {
                        assert_eq!(status, Status::Ok);
                        tally.stored_bytes += writer.value.len() as u64;
                        tally.slowest = tally.slowest.max(took);
                    }
                    Class::NotDone => tally.refused += 1,
                    Class::Unknown => tally.unknown += 1,
                }
            }
        }
        tallies
    }

    fn send(&mut self) {
        let world = &mut self.stage.world;
        let mut batches = BTreeMap::new();
        for (connection, writer) in (OUTSIDERS..).zip(&mut self.writers) {
            if writer.attempt.begins == 0 {
                writer.attempt.begins = world.now;
            }
            let Some(operation) = writer.next_operation(world.now) else { continue };
            self.sequence += 1;
            let token = Token { connection, sequence: self.sequence, part: 0 };
            let key = writer.reads.map_or(connection, |_| OUTSIDERS + u32::from(writer.shard.0));
            let command = Command { key: &key.to_le_bytes(), operation };
            let door = Address { core: writer.core, ..at(writer.node) };
            let batch = batches.entry(door).or_insert(RequestBatch::with_long_from(4 << 10));
            match writer.reads {
                Some(from) => batch.push_read(writer.shard, token, false, from, &command),
                None => batch.push(writer.shard, token, false, &command),
            }
        }
        batches.into_iter().for_each(|(door, batch)| world.mail(door, None, Mail::Requests(batch)));
    }

    /// The sum of the terms of all shards.
    fn terms(&self) -> u64 {
        let seat = self.stage.world.seat(at(1)).expect("it lives");
        seat.core.leaders().iter().map(|view| view.term.0).sum()
    }

    /// Slows the links down and lets them write. Returns what came of it once that was known.
    fn overload(&mut self) -> BTreeMap<usize, Tally> {
        self.stage.world.network.bytes_per_second = Some(LINK_BYTES_PER_SECOND);
        self.write(SETTLING);
        let tallies = self.write(SPAN_SECONDS * SECOND);
        println!("{tallies:?}");
        tallies
    }
}

fn scaled() -> Options {
    Options {
        shards: SHARDS,
        shard_bytes_max: 64 << 20,
        stub_bytes_min: STUB_BYTES_MIN / SCALE,
        parked_bytes_max: (64 << 20) / SCALE,
        window_bytes_min: WINDOW_BYTES_MIN / SCALE,
        scrub_bytes_per_second: 0,
        ..quiet()
    }
}

/// What was stored, in percent of what the links of three leaders carry.
fn percent(tally: &Tally) -> u64 {
    100 * tally.stored_bytes / (3 * LINK_BYTES_PER_SECOND * SPAN_SECONDS)
}

fn assert_is_borne(tally: &Tally, percent_min: u64) {
    assert!(percent(tally) >= percent_min, "{} % of what the links carry", percent(tally));
    assert!(tally.refused > 0, "it was no overload");
    assert_eq!(tally.unknown, 0);
}

#[test]
fn links_that_are_overrun_carry_writes_that_are_still_waited_for() {
    for (count, value_bytes) in [(150, VALUE.len()), (1_500, 6_000)] {
        let mut play = Play::new(scaled());
        play.add(count, value_bytes, |_, leader| leader);
        assert_is_borne(&play.overload()[&value_bytes], 90);
    }
}

#[test]
fn without_windows_they_carry_nothing_that_anybody_waits_for() {
    let mut play = Play::new(Options { window_bytes_min: usize::MAX, ..scaled() });
    play.add(150, VALUE.len(), |_, leader| leader);
    assert!(percent(&play.overload()[&VALUE.len()]) < 10);
}

#[test]
fn so_do_links_on_which_writes_are_passed_on_as_well() {
    let mut play = Play::new(scaled());
    play.add(216, VALUE.len(), |number, _| 1 + number / SHARDS % 3);
    // Two thirds cross a link more, which leaves three quarters.
    assert_is_borne(&play.overload()[&VALUE.len()], 65);
}

#[test]
fn values_in_parts_are_finished_or_not_begun() {
    let mut play = Play::new(scaled());
    play.add(400, VALUE.len(), |_, leader| leader);
    play.writers.iter_mut().for_each(|writer| writer.is_in_parts = true);
    assert_is_borne(&play.overload()[&VALUE.len()], 85);
}

#[test]
fn light_writes_of_others_do_not_wait_in_line_with_heavy_ones() {
    let mut play = Play::new(scaled());
    play.add(150, VALUE.len(), |_, leader| leader);
    play.add(SHARDS, 4, |_, leader| leader);
    let light = &play.overload()[&4];
    assert_eq!((light.refused, light.unknown), (0, 0));
    assert!(light.stored_bytes > 0 && light.slowest < 800 * MILLI);
}

#[test]
fn links_that_carry_enough_again_are_made_use_of_at_once() {
    let mut play = Play::new(Options { delay_min: 20 * MILLI, ..scaled() });
    play.add(150, VALUE.len(), |_, leader| leader);
    play.overload();
    play.stage.world.network.bytes_per_second = None;
    play.write(SECOND);
    let tally = &play.write(SECOND / 4)[&VALUE.len()];
    assert_eq!((tally.refused, tally.unknown), (0, 0));
    // What a follower may be sent at once is not enough for all writers of a shard.
    assert!(tally.stored_bytes > 0 && tally.slowest < 100 * MILLI, "over two trips: {tally:?}");
}

#[test]
fn writes_that_wait_for_most_of_their_time_are_not_refused_while_none_is_late() {
    let mut play = Play::new(scaled());
    play.add(75, VALUE.len(), |_, leader| leader);
    play.stage.world.network.bytes_per_second = Some(3 * LINK_BYTES_PER_SECOND / 2);
    let tally = &play.write(SETTLING)[&VALUE.len()];
    assert_eq!((tally.refused, tally.unknown), (0, 0));
    assert!(tally.slowest > 3 * SECOND / 2, "they have not waited for long: {tally:?}");
}

#[test]
fn a_leader_that_stands_still_holds_up_no_writes_for_others() {
    let mut play = Play::new(Options { delay_min: 5 * MILLI, ..scaled() });
    for shard in 0..SHARDS {
        let value_bytes = VALUE.len() - usize::from(play.leader(shard) == 3);
        play.writers.push(Writer::new(1, shard, value_bytes));
    }
    play.write(SECOND / 4);
    play.stage.world.freeze(at(3), 2 * SECOND);
    let others = &play.write(SECOND)[&VALUE.len()];
    assert!(others.stored_bytes > 0 && others.slowest < 100 * MILLI, "{others:?}");
}

#[test]
fn writes_for_a_leader_that_stands_still_do_not_keep_later_ones_from_the_next() {
    let mut play = Play::new(Options { shards: 1, ..scaled() });
    play.stage.world.freeze(at(1), 4 * SECOND);
    play.writers.push(Writer::new(2, 0, VALUE.len()));
    play.write(SECOND / 2);
    play.writers.push(Writer::new(2, 0, VALUE.len() - 1));
    assert!(play.write(SECOND)[&(VALUE.len() - 1)].stored_bytes > 0);
}

#[test]
fn links_that_light_writes_overrun_carry_those_that_are_still_waited_for() {
    let mut play = Play::new(scaled());
    play.add(54_000, LIGHT_BYTES, |_, leader| leader);
    // Keys and lengths take a part of the links.
    assert_is_borne(&play.overload()[&LIGHT_BYTES], 75);
}

#[test]
fn light_writes_that_are_passed_on_cost_no_shard_its_leader() {
    let mut play = Play::new(Options { shards: 1, ..scaled() });
    let terms = play.terms();
    play.writers.extend((0..18_000).map(|number| Writer::new(2 + number % 2, 0, LIGHT_BYTES)));
    assert_is_borne(&play.overload()[&LIGHT_BYTES], 75 / 3);
    assert_eq!(play.terms(), terms);
}

/// So many clients of node 2 read one value from node 1, which leads the only shard.
fn readers(count: usize, options: Options) -> Play {
    readers_of(READ_BYTES, count, options)
}

fn readers_of(value_bytes: usize, count: usize, options: Options) -> Play {
    let mut play = Play::new(Options { shards: 1, reads: ReadMode::Lease, ..options });
    play.writers.push(Writer::new(1, 0, value_bytes));
    play.write(SECOND / 4);
    play.stage.pass(SECOND).expect("no violation");
    play.stage.world.workload.for_outsiders.clear();
    let reader = Writer { reads: Some(ReadFrom::Leader), ..Writer::new(2, 0, value_bytes) };
    play.writers = vec![reader; count];
    play
}

#[test]
fn links_that_the_answers_to_reads_overrun_carry_those_that_are_still_waited_for() {
    let mut play = readers(4_000, scaled());
    play.stage.world.network.bytes_per_second = Some(LINK_BYTES_PER_SECOND);
    // Answers to the first reads are on their way for longer than this.
    play.write(SETTLING);
    // One link of three is used, whose lanes each carry as much here.
    assert_is_borne(&play.overload()[&READ_BYTES], 90 / 3);
}

#[test]
fn a_follower_whose_link_is_full_of_the_leaders_answers_comes_to_answer_by_itself() {
    for count in [2_000, 4_000] {
        let mut play = readers(count, Options { delay_min: 5 * MILLI, ..scaled() });
        play.stage.world.network.bytes_per_second = Some(LINK_BYTES_PER_SECOND);
        play.write(SETTLING);
        play.writers.iter_mut().for_each(|reader| reader.reads = Some(ReadFrom::Replica));
        play.write(3 * SECOND);
        let tally = &play.write(SECOND / 4)[&READ_BYTES];
        assert!(tally.refused == 0 && tally.slowest < 50 * MILLI, "{count}: {tally:?}");
    }
}

#[test]
fn so_does_one_whose_entries_wait_behind_those_answers() {
    // With short pauses it lacks so many entries that it would leave reads at once.
    for (value_bytes, count, pause_ms) in [(6_400, 100, 200), (512, 8_000, 200), (6_400, 1_000, 2)]
    {
        let options = Options { long_bytes_min: 4 << 10, delay_min: MILLI, ..scaled() };
        let mut play = readers_of(value_bytes, count, options);
        play.stage.world.network.slow_nodes.insert(at(2).node, LINK_BYTES_PER_SECOND);
        for (bytes, pause_ms) in [(6_000, 200), (4, pause_ms)] {
            play.writers.push(Writer { pause: pause_ms * MILLI, ..Writer::new(1, 0, bytes) });
        }
        play.write(SETTLING);
        play.writers[..count].iter_mut().for_each(|reader| reader.reads = Some(ReadFrom::Replica));
        let has_recovered = (0..100).any(|_| {
            let tally = &play.write(SECOND / 4)[&value_bytes];
            tally.refused == 0
                && tally.stored_bytes > LINK_BYTES_PER_SECOND
                && tally.slowest < 50 * MILLI
        });
        assert!(has_recovered, "{count} readers of {value_bytes} bytes");
    }
}

#[test]
fn reads_that_a_follower_leaves_to_the_leader_do_not_overrun_its_link() {
    // With two cores the readers are connected to the sibling of the replica's.
    for core in [0, 1] {
        let (cores, durability) = (vec![core + 1; 3], Durability::Fsync);
        let mut play = readers(4_000, Options { cores, durability, ..scaled() });
        for reader in &mut play.writers {
            (reader.core, reader.reads) = (CoreIndex(core), Some(ReadFrom::Replica));
        }
        let world = &mut play.stage.world;
        world.network.bytes_per_second = Some(LINK_BYTES_PER_SECOND);
        world.seat_mut(at(2)).expect("it lives").disk_stalled_until = 100 * SECOND;
        play.writers.push(Writer::new(1, 0, 4));
        play.write(SETTLING);
        assert_is_borne(&play.overload()[&READ_BYTES], 80 / 3);
    }
}

#[test]
fn reads_are_not_refused_on_a_way_that_takes_much_of_their_time_when_it_is_empty() {
    let options = Options { delay_min: 75 * MILLI, request_deadline: 350 * MILLI, ..scaled() };
    let mut play = readers(2_000, options);
    play.write(SETTLING);
    let tally = &play.write(SECOND)[&READ_BYTES];
    assert!(tally.refused == 0 && tally.slowest < 160 * MILLI, "{tally:?}");
}

#[test]
fn many_cores_that_load_one_shard_are_held_back_and_not_refused() {
    const CORES: u16 = 4;
    let mut play = Play::new(Options {
        cores: vec![CORES; 3],
        shards: 1,
        shard_bytes_max: 1 << 30,
        stub_bytes_min: STUB_BYTES_MIN,
        parked_bytes_max: 64 << 20,
        window_bytes_min: WINDOW_BYTES_MIN,
        ..scaled()
    });
    play.stage.world.network.bytes_per_second = Some(256 << 20);
    // Each core has as much under way as its driver lets it, at full size.
    for (node, core) in (1..=3).flat_map(|node| (0..CORES).map(move |core| (node, core))) {
        let writer = Writer { core: CoreIndex(core), ..Writer::new(node, 0, 2_000) };
        play.writers.extend(vec![writer; 4_000]);
    }
    let tally = &play.write(SECOND)[&2_000];
    assert_eq!((tally.refused, tally.unknown), (0, 0));
    assert!(tally.stored_bytes > 200 << 20, "{tally:?}");
}
