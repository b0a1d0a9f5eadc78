//! Memory for long blocks: runs of the operating system's pages, which never move.
//!
//! To give a page back and to have it again costs several times as much as to fill it, and a full
//! cache frees as much as it is written. So freed runs stay resident, or *warm*, up to a sixteenth
//! of what is in use or [`SPARE_BYTES`], and a block takes the shortest warm run that is long
//! enough. Beyond that share the shortest are given back, since they are the least likely to be of
//! use. What is *cold* is nothing but address space (ADR 44).
//!
//! Free neighbours become one run if they are of one kind. So a run that is taken needs nothing of
//! the system, or else all of its pages, which it asks for with one call.
//!
//! It does not know which runs are in use: their users do.
//!
//! Invariants: no run crosses the end of a region; each page is in use, warm or cold; no cold page
//! is resident; between calls no more is warm than its share, unless the round has given back all
//! that it may: one log entry may remove gigabytes, and the system takes them at some in a second.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::pieces::{Pieces, SPARE_BYTES};

/// Bytes of a page of most operating systems. With larger ones less is given back.
const PAGE_BYTES: usize = 4 << 10;
const REGION_BYTES: usize = 32 << 20;
const REGION_PAGES: u32 = (REGION_BYTES / PAGE_BYTES) as u32;
/// One page may be warm for so many in use.
const WARM_SHARE: u32 = 16;
/// Short runs that are given back for one that is freed. Each takes a call to the system; what is
/// still too much then comes off the longest.
const SHORT_RUNS_MAX: usize = 8;
/// Pages that are given back with one call although fewer would do.
const STEP_PAGES: u32 = 256;
/// Pages behind which a [round](super::compaction) gives no more back: some milliseconds' worth.
const ROUND_PAGES_MAX: u32 = 4_096;
/// Fewer new pages come as fast one by one, when they are written.
const POPULATED_BYTES_MIN: usize = 4 * PAGE_BYTES;

/// Pages that are in use.
#[derive(Clone, Copy, Debug)]
pub(super) struct LongRun {
    /// Counted through all regions.
    first: u32,
    pages: u16,
    was_warm: bool,
}

impl LongRun {
    fn range(self) -> Range<u32> {
        self.first..self.first + u32::from(self.pages)
    }
}

/// Free runs of one kind, of which no two are neighbours in a region.
#[derive(Debug, Default)]
struct FreeRuns {
    /// Where each ends, by its first page.
    ends: BTreeMap<u32, u32>,
    /// Length and first page of each.
    by_length: BTreeSet<(u32, u32)>,
    pages: u32,
}

impl FreeRuns {
    fn add(&mut self, mut run: Range<u32>) {
        if !run.start.is_multiple_of(REGION_PAGES)
            && let Some((&first, &end)) = self.ends.range(..run.start).next_back()
            && end == run.start
        {
            self.remove(first..end);
            run.start = first;
        }
        if let Some(next) = self.behind(&run) {
            run.end = next.end;
            self.remove(next);
        }
        self.insert(run);
    }

    /// The one that follows some pages in their region.
    fn behind(&self, run: &Range<u32>) -> Option<Range<u32>> {
        let end = self.ends.get(&run.end).filter(|_| !run.end.is_multiple_of(REGION_PAGES))?;
        Some(run.end..*end)
    }

    /// The shortest one that has so many pages.
    fn shortest(&self, pages_min: u32) -> Option<Range<u32>> {
        let &(pages, first) = self.by_length.range((pages_min, 0)..).next()?;
        Some(first..first + pages)
    }

    fn longest(&self) -> Option<Range<u32>> {
        self.by_length.last().map(|&(pages, first)| first..first + pages)
    }

    /// Takes so many pages off the beginning of one, if it has them.
    fn take(&mut self, run: Range<u32>, pages: u32) -> Option<Range<u32>> {
        let (taken, rest) = (run.start..run.start + pages, run.start + pages..run.end);
        if taken.end > run.end {
            return None;
        }
        self.remove(run);
        if !rest.is_empty() {
            self.insert(rest);
        }
        Some(taken)
    }

    fn take_best(&mut self, pages: u32) -> Option<Range<u32>> {
        self.take(self.shortest(pages)?, pages)
    }

    fn take_behind(&mut self, run: &Range<u32>, pages: u32) -> Option<Range<u32>> {
        self.take(self.behind(run)?, pages)
    }

    fn insert(&mut self, Range { start, end }: Range<u32>) {
        self.ends.insert(start, end);
        self.by_length.insert((end - start, start));
        self.pages += end - start;
    }

    fn remove(&mut self, Range { start, end }: Range<u32>) {
        self.ends.remove(&start);
        self.by_length.remove(&(end - start, start));
        self.pages -= end - start;
    }

    fn last(&self) -> Option<Range<u32>> {
        self.iter().next_back()
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = Range<u32>> {
        self.ends.iter().map(|(&first, &end)| first..end)
    }
}

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct LongRuns {
    regions: Pieces<REGION_BYTES, REGION_BYTES>,
    /// Pages of all regions.
    pages: u32,
    warm: FreeRuns,
    cold: FreeRuns,
    /// Pages that were given back in this round.
    given_pages: u32,
}

impl LongRuns {
    /// The longest run.
    pub const RUN_BYTES_MAX: usize = REGION_BYTES;

    /// Whether runs for two lengths have as many pages.
    pub fn are_rounded_alike(bytes: usize, other_bytes: usize) -> bool {
        bytes.div_ceil(PAGE_BYTES) == other_bytes.div_ceil(PAGE_BYTES)
    }

    /// The first `len` bytes of a run.
    #[inline]
    pub fn bytes(&self, run: LongRun, len: usize) -> &[u8] {
        &self.regions.rest(run.first as usize * PAGE_BYTES)[..len]
    }

    /// The same, to be written.
    #[inline]
    pub fn bytes_mut(&mut self, run: LongRun, len: usize) -> &mut [u8] {
        &mut self.regions.rest_mut(run.first as usize * PAGE_BYTES)[..len]
    }

    /// A run of 1 to [`RUN_BYTES_MAX`](Self::RUN_BYTES_MAX) bytes with anything in it.
    pub fn allocate(&mut self, bytes: usize) -> LongRun {
        let pages = pages_for(bytes);
        let warm = self.warm.take_best(pages.into());
        let was_warm = warm.is_some();
        let found = warm.or_else(|| self.cold.take_best(pages.into()));
        let first = found.map_or_else(|| self.begin_region(pages.into()), |run| run.start);
        LongRun { first, pages, was_warm }
    }

    /// Says that some bytes of a run are about to be written for the first time.
    pub fn populate(&mut self, run: LongRun, bytes: Range<usize>) {
        if !run.was_warm && bytes.len() >= POPULATED_BYTES_MIN {
            let (region, offset) = place(run.first);
            self.regions.populate(region, offset + bytes.start, bytes.len());
        }
    }

    /// A run that is as long as `bytes` in the place of this one, if what follows is free.
    pub fn grow(&mut self, run: LongRun, bytes: usize) -> Option<LongRun> {
        let pages = pages_for(bytes);
        if pages <= run.pages {
            return Some(run);
        }
        let more = u32::from(pages - run.pages);
        if self.warm.take_behind(&run.range(), more).is_some() {
            return Some(LongRun { pages, ..run });
        }
        self.cold.take_behind(&run.range(), more)?;
        Some(LongRun { pages, was_warm: false, ..run })
    }

    /// Copies what lies in one run to another one.
    pub fn copy(&mut self, from: LongRun, to: LongRun, bytes: usize) {
        self.regions.copy(place(from.first), place(to.first), bytes);
    }

    /// Frees a run. It gives back a sixteenth more than that at most, and a step.
    pub fn release(&mut self, run: LongRun) {
        self.warm.add(run.range());
        self.give_excess_back();
    }

    /// Whether more may be warm than its share, which the next rounds will give back.
    pub fn is_behind(&self) -> bool {
        self.given_pages >= ROUND_PAGES_MAX
    }

    /// Gives back some of what the last round has left.
    #[inline]
    pub fn begin_round(&mut self) {
        let was_behind = self.is_behind();
        self.given_pages = 0;
        if was_behind {
            self.give_excess_back();
        }
    }

    fn give_excess_back(&mut self) {
        let warm_pages_max = self.warm_pages_max();
        for calls in 0.. {
            let excess = self.warm.pages.saturating_sub(warm_pages_max);
            let run = match calls {
                _ if excess == 0 || self.is_behind() => None,
                ..SHORT_RUNS_MAX => self.warm.shortest(1),
                _ => self.warm.longest(),
            };
            let Some(run) = run else { return };
            let pages = (run.end - run.start).min(excess.clamp(STEP_PAGES, ROUND_PAGES_MAX));
            let Some(run) = self.warm.take(run, pages) else { return };
            self.give_back(run.clone());
            self.cold.add(run);
            self.given_pages += pages;
        }
    }

    fn warm_pages_max(&self) -> u32 {
        (self.used_pages() / WARM_SHARE).max((SPARE_BYTES / PAGE_BYTES) as u32)
    }

    /// Gives about `bytes_max` bytes back at once, with whatever lies in them. Returns how many,
    /// zero when none are left. No run can be used any more.
    pub fn tear_down(&mut self, bytes_max: usize) -> usize {
        let mut given = 0;
        while given < bytes_max && self.pages > 0 {
            let region_start = (self.pages - 1) / REGION_PAGES * REGION_PAGES;
            let last_cold = self.cold.last().unwrap_or(0..0);
            // Most of a region may be cold, which counts for as little as a page.
            if last_cold.end == self.pages {
                self.pages = last_cold.start;
                self.cold.remove(last_cold);
                given += PAGE_BYTES;
            } else {
                let step = self.pages.saturating_sub(STEP_PAGES);
                let run = step.max(last_cold.end).max(region_start)..self.pages;
                self.pages = run.start;
                given += run.len() * PAGE_BYTES;
                self.give_back(run);
            }
            while let Some(warm) = self.warm.last().filter(|run| run.end > self.pages) {
                self.warm.remove(warm);
            }
            if self.pages == region_start {
                self.regions.drop_region();
            }
        }
        given
    }

    /// Checks the invariants by counting anew, given all runs that are in use, for tests.
    pub fn check(&self, in_use: impl Iterator<Item = LongRun>) {
        let mut runs: Vec<Range<u32>> = in_use.map(LongRun::range).collect();
        for free in [&self.warm, &self.cold] {
            assert!(free.iter().all(|run| free.behind(&run).is_none()), "free neighbours");
            assert_eq!(
                free.by_length,
                free.iter().map(|run| (run.len() as u32, run.start)).collect()
            );
            assert_eq!(free.pages as usize, free.iter().map(|run| run.len()).sum::<usize>());
            runs.extend(free.iter());
        }
        runs.sort_unstable_by_key(|run| run.start);
        let mut end = 0;
        for run in runs {
            assert_eq!(run.start, end, "runs overlap or leave a gap");
            assert_eq!(place(run.start).0, place(run.end - 1).0, "a run in two regions");
            end = run.end;
        }
        assert_eq!(end, self.pages);
        assert!(self.is_behind() || self.warm.pages <= self.warm_pages_max(), "too much is warm");
    }

    fn used_pages(&self) -> u32 {
        self.pages - self.warm.pages - self.cold.pages
    }

    /// Adds a region of which so many pages are taken. Returns the first.
    fn begin_region(&mut self, taken_pages: u32) -> u32 {
        let first = self.pages;
        self.regions.add();
        self.pages = first.checked_add(REGION_PAGES).expect("a shard holds less than 16 TiB");
        if taken_pages < REGION_PAGES {
            self.cold.add(first + taken_pages..self.pages);
        }
        first
    }

    fn give_back(&mut self, run: Range<u32>) {
        let (region, offset) = place(run.start);
        self.regions.give_back(region, offset, run.len() * PAGE_BYTES);
    }
}

fn pages_for(bytes: usize) -> u16 {
    assert!((1..=LongRuns::RUN_BYTES_MAX).contains(&bytes), "a run of {bytes} bytes");
    bytes.div_ceil(PAGE_BYTES) as u16
}

/// The region of a page, and at which byte it begins there.
fn place(page: u32) -> (u32, usize) {
    (page / REGION_PAGES, (page % REGION_PAGES) as usize * PAGE_BYTES)
}
