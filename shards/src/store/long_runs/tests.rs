//! What lies in runs while others come and go, and what the system says is resident.

use super::*;
use crate::random::SplitMix;
use crate::store::pieces::resident_bytes;

/// Runs, each filled with a letter as far as its length.
struct Filled {
    runs: LongRuns,
    live: Vec<(LongRun, usize, u8)>,
    random: SplitMix,
}

impl Filled {
    fn new() -> Self {
        Filled { runs: LongRuns::default(), live: Vec::new(), random: SplitMix(7) }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.next() as usize % bound
    }

    /// Returns how many bytes of the run were not resident.
    fn add(&mut self, bytes: usize) -> usize {
        let (run, letter) = (self.runs.allocate(bytes), 1 + self.below(255) as u8);
        let room = bytes.next_multiple_of(PAGE_BYTES);
        let missing = room - resident_bytes(self.runs.bytes(run, room));
        self.runs.bytes_mut(run, bytes).fill(letter);
        self.live.push((run, bytes, letter));
        missing
    }

    fn remove(&mut self, place: usize) {
        let (run, bytes, letter) = self.live.remove(place);
        assert!(self.runs.bytes(run, bytes) == vec![letter; bytes]);
        self.runs.begin_round();
        self.runs.release(run);
    }

    fn remove_any_until(&mut self, bytes_max: usize) {
        while self.used_bytes() > bytes_max {
            let place = self.below(self.live.len());
            self.remove(place);
        }
    }

    fn grow(&mut self, place: usize, more_bytes: usize) -> bool {
        let (run, bytes, letter) = self.live[place];
        let Some(run) = self.runs.grow(run, bytes + more_bytes) else { return false };
        self.runs.bytes_mut(run, bytes + more_bytes)[bytes..].fill(letter);
        self.live[place] = (run, bytes + more_bytes, letter);
        true
    }

    fn used_bytes(&self) -> usize {
        self.live.iter().map(|(_, bytes, _)| bytes.next_multiple_of(PAGE_BYTES)).sum()
    }

    fn resident_bytes(&self) -> usize {
        let regions = 0..self.runs.pages.div_ceil(REGION_PAGES);
        regions.map(|region| resident_bytes(self.runs.regions.get(region))).sum()
    }

    fn check(&self) {
        self.runs.check(self.live.iter().map(|(run, ..)| *run));
        for &(run, bytes, letter) in &self.live {
            assert!(self.runs.bytes(run, bytes) == vec![letter; bytes]);
        }
        let (used, resident) = (self.used_bytes(), self.resident_bytes());
        let spare = (used / 16).max(SPARE_BYTES);
        assert!(resident <= used + spare, "{resident} bytes are resident for {used}");
    }
}

#[test]
fn runs_keep_their_bytes_and_no_more_than_a_sixteenth_is_resident_for_nothing() {
    let mut filled = Filled::new();
    let mut grown = 0;
    let phases = [(50_000, 40), (3_000_000, 70), (200_000, 20), (900_000, 50), (40_000, 1)];
    for (spread_bytes, mebibytes) in phases {
        for round in 0..600 {
            let bytes = 33_000 + filled.below(spread_bytes);
            filled.add(bytes);
            let (place, more_bytes) = (filled.below(filled.live.len()), filled.below(30_000));
            grown += usize::from(filled.grow(place, more_bytes));
            filled.remove_any_until(mebibytes << 20);
            if round % 100 == 0 {
                filled.check();
            }
        }
    }
    assert!(grown > 300, "{grown} runs have grown");
    filled.remove_any_until(0);
    filled.check();
}

#[test]
fn a_full_store_fills_the_pages_that_it_has_freed() {
    let mut filled = Filled::new();
    let (mut written, mut missing) = (0, 0);
    for round in 0..6_000 {
        if round == 4_000 {
            (written, missing) = (0, 0);
        }
        let bytes = 40_000 + filled.below(160_000);
        missing += filled.add(bytes);
        written += bytes;
        filled.remove_any_until(96 << 20);
    }
    assert!(missing < written / 20, "{missing} of {written} bytes needed new pages");
    assert!(filled.runs.pages <= 4 * REGION_PAGES, "{} pages of address space", filled.runs.pages);
}

#[test]
fn a_value_that_comes_and_goes_alone_finds_its_pages_again_unless_it_is_very_long() {
    for (bytes, missing) in [(SPARE_BYTES, 0), (2 * SPARE_BYTES, 2 * SPARE_BYTES)] {
        let mut filled = Filled::new();
        filled.add(bytes);
        filled.remove(0);
        assert_eq!(filled.add(bytes), missing);
    }
}

#[test]
fn runs_at_the_end_of_a_region_do_not_join_those_of_the_next() {
    let mut filled = Filled::new();
    let runs: Vec<LongRun> = (0..40).map(|_| filled.runs.allocate(REGION_BYTES / 2)).collect();
    // The second half of one region and the first of the next, in either order.
    for pair in [[1, 2], [6, 5]] {
        pair.into_iter().for_each(|place| filled.runs.release(runs[place]));
    }
    let kept = (0..40).filter(|place| ![1, 2, 5, 6].contains(place));
    filled.runs.check(kept.map(|place| runs[place]));
    filled.runs.release(runs[10]);
    assert!(filled.runs.grow(runs[9], REGION_BYTES / 2 + 1).is_none());
    assert!(filled.runs.grow(runs[0], REGION_BYTES).is_some());
}

#[test]
fn what_is_about_to_be_written_is_resident_at_once_and_the_room_behind_it_is_not() {
    let mut runs = LongRuns::default();
    let run = runs.allocate(100 * PAGE_BYTES);
    runs.populate(run, 0..10 * PAGE_BYTES + 1);
    assert_eq!(resident_bytes(runs.bytes(run, 100 * PAGE_BYTES)), 11 * PAGE_BYTES);
    runs.populate(run, 10 * PAGE_BYTES + 1..20 * PAGE_BYTES);
    assert_eq!(resident_bytes(runs.bytes(run, 100 * PAGE_BYTES)), 20 * PAGE_BYTES);
}

#[test]
fn a_long_run_that_is_freed_does_not_pay_for_all_the_short_ones() {
    let mut filled = Filled::new();
    filled.add(8 << 20);
    for _ in 0..200 {
        filled.add(PAGE_BYTES);
        filled.add(16 * PAGE_BYTES);
    }
    (1..=200).for_each(|place| filled.remove(place));
    assert_eq!(filled.runs.warm.ends.len(), 200);
    filled.remove(0);
    assert!(filled.runs.warm.ends.len() >= 200 - 1 - SHORT_RUNS_MAX);
    filled.check();
}

#[test]
fn all_is_given_back_in_steps_that_go_by_what_is_resident() {
    let mut filled = Filled::new();
    (0..300).for_each(|number| _ = filled.add(40_000 + 2_000 * number));
    filled.remove_any_until(20 << 20);
    let (mut resident, mut calls) = (filled.resident_bytes(), 0);
    let calls_max = 2 + resident / (1 << 20);
    while filled.runs.tear_down(1 << 20) > 0 {
        let before = std::mem::replace(&mut resident, filled.resident_bytes());
        assert!(before - resident <= 2 << 20, "{} bytes at once", before - resident);
        calls += 1;
    }
    assert!(calls <= calls_max, "{calls} calls");
    assert_eq!((filled.runs.pages, filled.runs.warm.pages, filled.runs.cold.pages), (0, 0, 0));
    assert!(!filled.runs.regions.has_regions(), "a region is still mapped");
}
