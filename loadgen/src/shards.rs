//! What each shard of a cluster did: requests, latencies, and the windows in which it served
//! nobody.
//!
//! A shard is a run of slots with the same holders in the map that the run started with, whatever
//! moves later. A shard was *unavailable* from the time a request for it was due that nobody
//! served, to its next success, if that took at least [`UNAVAILABLE_NS_MIN`] and no request for it
//! succeeded in between. So a window needs somebody who waited: a shard that nobody asked for is
//! not down. Nobody asks behind the load, so a window that no success ends ends with it.
//! Nor does a thread that stands still see anything: a gap that is mostly its own pause is none.
//!
//! Each thread keeps its own gaps between successes; a shard was unavailable where the gaps of all
//! threads overlap that had not ended yet. What is kept per shard is bounded.

use std::cmp::Reverse;
use std::ops::Range;

use client::ClusterMap;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::report::Latency;

/// Shortest window that is reported.
pub const UNAVAILABLE_NS_MIN: u64 = 100_000_000;
/// Most shards that are told apart; the last one stands for all further ones.
const SHARDS_MAX: usize = 1024;
/// Gaps that a thread keeps of each shard.
const GAPS_MAX: usize = 256;
/// Shortest pause of a thread that is noted.
const PAUSE_NS_MIN: u64 = UNAVAILABLE_NS_MIN / 4;
/// Pauses that a thread keeps. Later ones are not told from those of servers.
const PAUSES_MAX: usize = 4096;
/// Rows over time, of all shards together, that a thread keeps.
const ROWS_MAX: usize = 1 << 22;

/// Which shard a slot belongs to.
#[derive(Clone, Debug)]
pub(crate) struct Division {
    shard_of_slot: Vec<u16>,
    /// The first and the last slot of each shard.
    pub ranges: Vec<(u16, u16)>,
}

impl Division {
    /// The division of a map: a new shard begins wherever the holders change. Leaders alone would
    /// not do: a shard that is lost is listed under a replica that may lead its neighbour.
    pub fn of(map: &ClusterMap) -> Division {
        Division::by(|slot| match (map.holders(slot), map.holders(slot + 1)) {
            // Coracle lists the first slot of each leader without its replicas (ADR 5).
            ([alone], next @ [leader, ..])
                if alone == leader && map.leader(slot.wrapping_sub(1)) != Some(*leader) =>
            {
                next
            }
            (holders, _) => holders,
        })
    }

    fn by<Holders: PartialEq + Copy>(holders: impl Fn(u16) -> Holders) -> Division {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        let mut shard_of_slot = Vec::new();
        let mut before = None;
        for slot in 0..proto::slot::SLOTS {
            let now = holders(slot);
            let continues = before == Some(now) || ranges.len() >= SHARDS_MAX;
            match ranges.last_mut() {
                Some(last) if continues => last.1 = slot,
                _ => ranges.push((slot, slot)),
            }
            before = Some(now);
            shard_of_slot.push((ranges.len() - 1) as u16);
        }
        Division { shard_of_slot, ranges }
    }
}

/// A span between two successes of a shard, as one thread saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Gap {
    /// The success before it.
    served_ns: u64,
    /// When somebody is known to have begun to wait.
    since_ns: u64,
    /// The success after it. Without one `u64::MAX`, until the end of all loads is known.
    again_ns: u64,
    /// Whether there was one.
    recovered: bool,
}

impl Gap {
    fn is_unavailability(&self) -> bool {
        self.again_ns.saturating_sub(self.since_ns) >= UNAVAILABLE_NS_MIN
    }

    /// Whether the pauses of its thread are most of it, and leave too little for a window.
    fn is_made_by(&self, pauses: &[Range<u64>]) -> bool {
        let within = |pause: &Range<u64>| {
            pause.end.min(self.again_ns).saturating_sub(pause.start.max(self.since_ns))
        };
        let paused_ns: u64 = pauses.iter().map(within).sum();
        let rest_ns = self.again_ns.saturating_sub(self.since_ns).saturating_sub(paused_ns);
        rest_ns < paused_ns.min(UNAVAILABLE_NS_MIN)
    }
}

/// A shard as one thread sees it.
#[derive(Clone, Debug)]
struct Shard {
    latencies: Histogram<u64>,
    failed: u64,
    last_done_ns: u64,
    /// When the latest request was due that has succeeded.
    last_due_ns: u64,
    /// Since when a request that has failed was due, if there was no success since.
    owed_since_ns: Option<u64>,
    gaps: Vec<Gap>,
    done_in_row: u32,
    rows: Vec<u32>,
}

/// What a thread knows about all shards.
#[derive(Clone, Debug)]
pub(crate) struct Shards {
    division: Division,
    shards: Vec<Shard>,
    /// Requests that were due before this are of the warm-up, and in no latency or count of errors.
    measure_ns: u64,
    /// When the latest request was due that has failed.
    last_failed_ns: u64,
    /// When the thread stood still, in nanoseconds.
    pauses: Vec<Range<u64>>,
    /// When the thread ended,
    ended_ns: u64,
    /// and when its load did.
    load_end_ns: u64,
}

impl Shards {
    /// From `start_ns` on, with a warm-up until `measure_ns`.
    pub fn new(division: Division, start_ns: u64, measure_ns: u64) -> Shards {
        let shard = Shard {
            latencies: histogram(),
            failed: 0,
            last_done_ns: start_ns,
            last_due_ns: 0,
            owed_since_ns: None,
            gaps: Vec::new(),
            done_in_row: 0,
            rows: Vec::new(),
        };
        let shards = vec![shard; division.ranges.len()];
        Shards {
            division,
            shards,
            measure_ns,
            last_failed_ns: 0,
            pauses: Vec::new(),
            ended_ns: u64::MAX,
            load_end_ns: 0,
        }
    }

    fn shard(&mut self, slot: u16) -> Option<&mut Shard> {
        let shard = *self.division.shard_of_slot.get(usize::from(slot))?;
        self.shards.get_mut(usize::from(shard))
    }

    /// A request was answered as asked.
    pub fn done(&mut self, slot: u16, intended_ns: u64, now_ns: u64) {
        let is_measured = intended_ns >= self.measure_ns;
        let Some(shard) = self.shard(slot) else { return };
        if is_measured {
            shard.latencies.saturating_record(now_ns.saturating_sub(intended_ns).max(1));
        }
        shard.done_in_row += 1;
        if now_ns.saturating_sub(intended_ns) >= UNAVAILABLE_NS_MIN {
            shard.note_wait(intended_ns);
        }
        if now_ns.saturating_sub(shard.last_done_ns) >= UNAVAILABLE_NS_MIN {
            let since_ns = match shard.was_left_behind(intended_ns) {
                true => now_ns,
                false => intended_ns.max(shard.last_done_ns),
            };
            let since_ns = shard.owed_since_ns.unwrap_or(since_ns).min(since_ns);
            shard.note(Gap {
                served_ns: shard.last_done_ns,
                since_ns,
                again_ns: now_ns,
                recovered: true,
            });
        }
        shard.last_done_ns = shard.last_done_ns.max(now_ns);
        shard.last_due_ns = shard.last_due_ns.max(intended_ns);
        shard.owed_since_ns = None;
    }

    /// A request failed.
    pub fn failed(&mut self, slot: u16, intended_ns: u64) {
        self.last_failed_ns = self.last_failed_ns.max(intended_ns);
        let is_measured = intended_ns >= self.measure_ns;
        let Some(shard) = self.shard(slot) else { return };
        shard.failed += u64::from(is_measured);
        shard.note_wait(intended_ns);
        if shard.was_left_behind(intended_ns) {
            return;
        }
        let since_ns = intended_ns.max(shard.last_done_ns);
        shard.owed_since_ns = Some(shard.owed_since_ns.unwrap_or(since_ns).min(since_ns));
    }

    /// The thread meant to look around at `due_ns`, and does so now.
    pub fn look_around(&mut self, due_ns: u64, now_ns: u64) {
        if now_ns.saturating_sub(due_ns) >= PAUSE_NS_MIN && self.pauses.len() < PAUSES_MAX {
            self.pauses.push(due_ns..now_ns);
        }
    }

    /// A row over time is over.
    pub fn end_row(&mut self) {
        let rows_max = ROWS_MAX / self.shards.len().max(1);
        for shard in &mut self.shards {
            if shard.rows.len() < rows_max {
                shard.rows.push(shard.done_in_row);
            }
            shard.done_in_row = 0;
        }
    }

    /// When the latest request was due, whatever its shard and its fate.
    pub fn last_due_ns(&self) -> u64 {
        self.shards.iter().map(|shard| shard.last_due_ns).fold(self.last_failed_ns, u64::max)
    }

    /// The thread ends; others may go on. Its load has ended at `load_end_ns`.
    pub fn end(&mut self, load_end_ns: u64, now_ns: u64) {
        (self.load_end_ns, self.ended_ns) = (load_end_ns, now_ns);
        for shard in &mut self.shards {
            for gap in shard.gaps.iter_mut().filter(|gap| gap.is_unavailability()) {
                if gap.is_made_by(&self.pauses) {
                    gap.since_ns = u64::MAX;
                }
            }
            // Without a gap this thread would be taken to have been served to the end.
            let served_ns = shard.last_done_ns;
            let since_ns = shard.owed_since_ns.unwrap_or(u64::MAX);
            shard.note(Gap { served_ns, since_ns, again_ns: u64::MAX, recovered: false });
        }
    }
}

impl Shard {
    /// A request has waited from when it was due. That it times out, or is redirected at last, is
    /// known long after the gap in which that was.
    fn note_wait(&mut self, intended_ns: u64) {
        let place = self.gaps.partition_point(|gap| gap.again_ns <= intended_ns);
        if let Some(gap) = self.gaps.get_mut(place)
            && gap.served_ns < intended_ns + UNAVAILABLE_NS_MIN
        {
            gap.since_ns = gap.since_ns.min(intended_ns.max(gap.served_ns));
        }
    }

    /// Whether a request was left with a former leader. It says nothing of the one that has served
    /// others since.
    fn was_left_behind(&self, intended_ns: u64) -> bool {
        intended_ns + UNAVAILABLE_NS_MIN <= self.last_due_ns
    }

    /// Keeps a gap. Those in which nobody is known to have waited make room: two in a row become
    /// one, so that they do not contradict what other threads have seen meanwhile.
    fn note(&mut self, gap: Gap) {
        if self.gaps.len() >= GAPS_MAX {
            let is_idle = |gap: &Gap| !gap.is_unavailability();
            if let Some(first) = self.gaps.windows(2).position(|pair| pair.iter().all(is_idle)) {
                self.gaps[first].served_ns = self.gaps.remove(first).served_ns;
            } else if let Some(idle) = self.gaps.iter().position(is_idle) {
                self.gaps.remove(idle);
            } else {
                return;
            }
        }
        self.gaps.push(gap);
    }
}

fn histogram() -> Histogram<u64> {
    // From a microsecond on, to two digits: a cluster may have many shards. The bounds are
    // constants that the crate accepts, which every test here shows.
    Histogram::new_with_bounds(1000, crate::record::LATENCY_NS_MAX, 2)
        .unwrap_or_else(|error| unreachable!("constant bounds: {error}"))
}

/// A window in which a shard served nobody.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Window {
    /// When the first request was due that nobody served, in seconds from the start of the load.
    pub start_s: f64,
    /// When a request succeeded again, or the load ended.
    pub end_s: f64,
    /// Whether one did.
    pub recovered: bool,
}

/// A shard in the report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShardSummary {
    /// Its first and last slot.
    pub slots: (u16, u16),
    /// Latencies of measured requests, to two digits.
    pub latency: Latency,
    /// Measured requests that failed.
    pub failed: u64,
    /// When it served nobody although somebody asked.
    pub unavailable: Vec<Window>,
    /// Requests answered in each row over time, those of the warm-up included.
    pub done: Vec<u32>,
}

/// Adds up what all threads know; nothing where nothing was tracked.
pub(crate) fn summarize(threads: &[Shards], start_ns: u64) -> Vec<ShardSummary> {
    let Some(first) = threads.first() else { return Vec::new() };
    let ranges = first.division.ranges.iter().enumerate();
    let summary = |(number, slots): (usize, &(u16, u16))| {
        let parts: Vec<&Shard> =
            threads.iter().filter_map(|thread| thread.shards.get(number)).collect();
        let mut latencies = histogram();
        for part in &parts {
            // Adding can only fail between histograms of different ranges.
            let _ = latencies.add(&part.latencies);
        }
        let rows = parts.iter().map(|part| part.rows.len()).max().unwrap_or(0);
        let row = |row: usize| parts.iter().filter_map(|part| part.rows.get(row)).sum();
        let seconds = |at_ns: u64| at_ns.saturating_sub(start_ns) as f64 / 1e9;
        ShardSummary {
            slots: *slots,
            latency: Latency::of(&latencies),
            failed: parts.iter().map(|part| part.failed).sum(),
            unavailable: overlap(threads, number)
                .into_iter()
                .map(|gap| Window {
                    start_s: seconds(gap.since_ns),
                    end_s: seconds(gap.again_ns),
                    recovered: gap.recovered,
                })
                .collect(),
            done: (0..rows).map(row).collect(),
        }
    };
    ranges.map(summary).collect()
}

/// The spans in which no thread had a success of a shard though one of them had waited long enough.
fn overlap(threads: &[Shards], number: usize) -> Vec<Gap> {
    // The one that ended last comes first, since only its gaps cover the whole run.
    let mut threads: Vec<&Shards> = threads.iter().collect();
    threads.sort_by_key(|thread| Reverse(thread.ended_ns));
    let mut common: Option<Vec<Gap>> = None;
    for thread in &threads {
        let Some(part) = thread.shards.get(number) else { continue };
        common = Some(match common {
            None => part.gaps.clone(),
            Some(gaps) => {
                // A thread that has ended neither is served nor waits.
                let (seen, later) =
                    gaps.split_at(gaps.partition_point(|gap| gap.served_ns < thread.ended_ns));
                seen.iter()
                    .flat_map(|left| part.gaps.iter().filter_map(|right| meet(*left, *right)))
                    .chain(later.iter().copied())
                    .collect()
            }
        });
    }
    let mut gaps = common.unwrap_or_default();
    if let Some(last) = gaps.last_mut().filter(|gap| !gap.recovered) {
        last.again_ns = threads.iter().map(|thread| thread.load_end_ns).max().unwrap_or(0);
    }
    gaps.retain(Gap::is_unavailability);
    gaps
}

fn meet(left: Gap, right: Gap) -> Option<Gap> {
    let served_ns = left.served_ns.max(right.served_ns);
    let again_ns = left.again_ns.min(right.again_ns);
    (served_ns < again_ns).then(|| Gap {
        served_ns,
        since_ns: left.since_ns.min(right.since_ns).max(served_ns),
        again_ns,
        recovered: left.recovered || right.recovered,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const SLOT: u16 = 7;

    fn shards() -> Shards {
        Shards::new(Division::by(|slot| Some(usize::from(slot >= 100))), 0, 0)
    }

    /// Answers given as (due, answered) in milliseconds.
    fn served(answers: &[(u64, u64)]) -> Shards {
        let mut shards = shards();
        answers.iter().for_each(|(due, at)| shards.done(SLOT, due * MS, at * MS));
        shards
    }

    fn windows(threads: &[Shards]) -> Vec<(u64, u64, bool)> {
        let millisecond = |seconds: f64| (seconds * 1000.0).round() as u64;
        let windows = summarize(threads, 0)[0].unavailable.clone();
        let times = |window: Window| {
            (millisecond(window.start_s), millisecond(window.end_s), window.recovered)
        };
        windows.into_iter().map(times).collect()
    }

    #[test]
    fn a_division_begins_anew_where_the_holders_change_and_is_bounded() {
        assert_eq!(shards().division.ranges, [(0, 99), (100, 16_383)]);
        let each = Division::by(|slot| Some(usize::from(slot)));
        assert_eq!(each.ranges.len(), SHARDS_MAX);
        assert_eq!(each.ranges.last(), Some(&(SHARDS_MAX as u16 - 1, 16_383)));
        assert_eq!(usize::from(*each.shard_of_slot.last().expect("slots")), SHARDS_MAX - 1);
    }

    #[test]
    fn a_window_runs_from_the_first_that_waited_to_the_next_success_in_whatever_order() {
        // Due every 10 ms; nobody is served between 20 and 500 ms.
        let mut waited: Vec<(u64, u64)> = (3..50).map(|number| (number * 10, 500)).collect();
        for reversed in [false, true] {
            if reversed {
                waited.reverse();
            }
            let mut answers = vec![(0, 1), (10, 11), (20, 21)];
            // Replies that come at once or one after the other.
            answers.extend(waited.iter().zip(0..).map(|((due, at), late)| (*due, at + late / 10)));
            assert_eq!(windows(&[served(&answers)]), [(30, 500, true)], "reversed {reversed}");
        }
    }

    #[test]
    fn a_pause_of_the_generator_is_no_window_and_hides_none() {
        for (again_ms, pause_ms, is_down) in [
            (300, 20..290, false),
            (300, 20..150, true),
            (130, 20..60, true),
            (300, 400..900, true),
        ] {
            let mut shards = served(&[(0, 1), (10, again_ms)]);
            shards.look_around(pause_ms.start * MS, pause_ms.end * MS);
            shards.end(1_000 * MS, 1_000 * MS);
            assert_eq!(windows(&[shards]).len(), usize::from(is_down), "{pause_ms:?}");
        }
    }

    #[test]
    fn a_shard_that_nobody_asked_for_is_not_down() {
        assert_eq!(windows(&[served(&[(0, 1), (5000, 5001), (9000, 9002)])]), []);
        // Slow, but others were served meanwhile.
        let steady: Vec<(u64, u64)> =
            (0..100).map(|number| (number * 10, number * 10 + 1)).collect();
        let slow = [&steady[..], &[(100, 995)]].concat();
        assert_eq!(windows(&[served(&slow)]), []);
    }

    #[test]
    fn failures_count_from_when_they_were_due_to_the_next_success_or_the_end() {
        let mut shards = served(&[(0, 10)]);
        shards.failed(SLOT, 50 * MS);
        shards.failed(SLOT, 60 * MS);
        shards.done(SLOT, 400 * MS, 401 * MS);
        assert_eq!(windows(&[shards.clone()]), [(50, 401, true)]);
        shards.failed(SLOT, 500 * MS);
        shards.end(900 * MS, 900 * MS);
        assert_eq!(windows(&[shards.clone()]), [(50, 401, true), (500, 900, false)]);
        let summaries = summarize(&[shards], 0);
        assert_eq!((summaries[0].failed, summaries[1].unavailable.len()), (3, 0));
    }

    #[test]
    fn a_request_that_times_out_later_counts_for_the_gap_in_which_it_was_due_and_for_no_other() {
        let mut shards = served(&[(0, 10), (400, 401), (2_000, 2_001)]);
        shards.failed(SLOT, 50 * MS);
        shards.end(5_050 * MS, 5_050 * MS);
        assert_eq!(windows(&[shards]), [(50, 401, true)]);
    }

    #[test]
    fn a_request_that_is_served_long_behind_a_failover_counts_for_that_and_for_no_later_pause() {
        let before = [(0, 10), (400, 401), (1_000, 1_001), (2_000, 2_001)];
        for served_ms in [2_010, 2_500] {
            let answers = [&before[..], &[(50, served_ms)]].concat();
            assert_eq!(windows(&[served(&answers)]), [(50, 401, true)], "at {served_ms}");
        }
    }

    #[test]
    fn a_shard_is_down_only_where_it_is_for_all_threads_that_ask() {
        let down = served(&[(0, 1), (100, 600)]);
        let shorter = served(&[(140, 150), (200, 700)]);
        let idle_then = served(&[(0, 1), (800, 801)]);
        let up: Vec<(u64, u64)> = (0..80).map(|number| (number * 10, number * 10 + 1)).collect();
        let mut absent = shards();
        absent.end(900 * MS, 900 * MS);
        assert_eq!(windows(&[down.clone(), absent]), [(100, 600, true)], "one does not ask");
        assert_eq!(windows(&[down.clone(), shorter]), [(150, 600, true)]);
        assert_eq!(windows(&[down.clone(), idle_then]), [(100, 600, true)]);
        assert_eq!(windows(&[down, served(&up)]), []);
    }

    #[test]
    fn a_thread_that_asks_seldom_hides_no_window_that_another_has_seen() {
        let seldom: Vec<(u64, u64)> = (0..1_000).map(|n| (n * 1_000, n * 1_000 + 1)).collect();
        for answers in [&seldom[..1], &seldom] {
            let mut threads = [served(&[(0, 1), (100, 600)]), served(answers)];
            threads.iter_mut().for_each(|thread| thread.end(1_000_000 * MS, 1_000_000 * MS));
            assert_eq!(windows(&threads), [(100, 600, true)], "{} requests", answers.len());
        }
    }

    #[test]
    fn rows_add_up_over_threads_and_gaps_are_bounded() {
        let mut first = served(&[(0, 1), (2, 3)]);
        first.end_row();
        first.done(SLOT, 5 * MS, 6 * MS);
        first.end_row();
        let mut second = served(&[(0, 1)]);
        second.end_row();
        second.end_row();
        assert_eq!(summarize(&[first, second], 0)[0].done, [3, 1]);
        let many: Vec<(u64, u64)> = (1..2000).map(|n| (n * 1000, n * 1000 + 500)).collect();
        assert_eq!(windows(&[served(&many)]).len(), GAPS_MAX);
    }

    #[test]
    fn a_thread_that_ends_early_hides_no_later_window_and_cuts_none_short() {
        let mut early = served(&[(0, 1)]);
        early.end(300 * MS, 300 * MS);
        let mut late = served(&[(0, 1), (100, 600), (1_000, 1_500)]);
        late.failed(SLOT, 2_000 * MS);
        late.end(3_000 * MS, 8_000 * MS);
        let expected = [(100, 600, true), (1_000, 1_500, true), (2_000, 3_000, false)];
        assert_eq!(windows(&[early.clone(), late.clone()]), expected);
        assert_eq!(windows(&[late, early]), expected);
    }

    #[test]
    fn the_last_failure_of_a_thread_that_has_ended_makes_no_window_of_later_pauses() {
        let mut early = served(&[(0, 1)]);
        early.failed(SLOT, 10 * MS);
        early.end(20 * MS, 20 * MS);
        let mut late = served(&[(0, 1), (30, 31), (1_000, 1_001)]);
        late.end(2_000 * MS, 2_000 * MS);
        assert_eq!(windows(&[early, late]), []);
    }

    #[test]
    fn a_window_lasts_into_the_drain_if_any_thread_is_served_there() {
        let mut threads = [served(&[(0, 1), (500, 1_500)]), served(&[(0, 1)])];
        threads[1].failed(SLOT, 510 * MS);
        threads.iter_mut().for_each(|thread| thread.end(1_000 * MS, 2_000 * MS));
        assert_eq!(windows(&threads), [(500, 1_500, true)]);
    }

    #[test]
    fn the_warm_up_is_in_rows_and_windows_and_in_no_other_figure() {
        let mut shards = Shards::new(Division::by(|_| Some(0)), 0, 1_000 * MS);
        shards.failed(SLOT, 500 * MS);
        shards.done(SLOT, 600 * MS, 1_001 * MS);
        shards.done(SLOT, 1_000 * MS, 1_002 * MS);
        shards.failed(SLOT, 1_003 * MS);
        shards.end_row();
        let threads = [shards];
        let ShardSummary { latency, failed, done, .. } = &summarize(&threads, 0)[0];
        assert_eq!((latency.count, latency.max_ns / MS, *failed), (1, 2, 1));
        assert_eq!((&done[..], windows(&threads)), (&[2][..], vec![(500, 1_001, true)]));
    }
}
