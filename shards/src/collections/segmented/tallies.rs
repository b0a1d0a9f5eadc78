//! How much is pending for each consumer of a stream, and about where.
//!
//! The ledger has what is pending in the order of its ids, whoever it is for. To count or find the
//! part of one consumer would pass by all of it, which is much as soon as another one has died. So
//! each consumer has a few spans of ids, with the number of its entries in each. An entry outside
//! of them begins a new span; when they are too many, two neighbours become one; a span ends with
//! its last entry. That mostly leaves a consumer's spans near its entries. But a span never
//! shrinks, and one who has more entries far apart than spans passes by what lies between some.
//!
//! Tallies follow from the ledger, and are in no snapshot, digest or account of memory. So they are
//! kept only while they are small beside it, and quick to copy and to free. Whether they are kept,
//! and where spans begin and end, differs between replicas and must not show in what a call comes
//! to.
//!
//! Invariants, while they are kept: the spans of a consumer are in order and apart; each pending
//! entry lies in one of its consumer's; their counts are exact, and none is zero.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::stream::StreamId;

/// A consumer has fewer spans than this.
const SPANS_LIMIT: usize = 8;

/// A ledger of fewer records is passed by in a few microseconds, and has no tallies.
const RECORDS_MIN: usize = 128;
/// Records for each consumer with spans, at least. So these take under a quarter of the ledger.
const RECORDS_PER_HOLDER: usize = 32;
/// Consumers with spans, at most.
const HOLDERS_MAX: usize = 4_096;
/// Where the entries of a consumer lie if nothing is known.
const ANYWHERE: Span = Span { first: StreamId::MIN, last: StreamId::MAX, count: 0 };

/// Who an entry is pending for, by the numbers in the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder {
    pub group: u64,
    pub consumer: u64,
}

/// Ids among which some are pending for a consumer. Its ends need not be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub first: StreamId,
    pub last: StreamId,
    count: u64,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub(super) enum Tallies {
    /// They are not kept, and were not since the ledger had as few records as this.
    Absent(usize),
    /// Copies share them until one changes.
    Kept(Arc<BTreeMap<Holder, Vec<Span>>>),
}

impl Tallies {
    /// Those of an empty ledger.
    pub fn new() -> Self {
        Tallies::Absent(0)
    }

    /// Where the entries of a consumer lie, in order.
    pub fn spans(&self, holder: Holder) -> &[Span] {
        match self {
            Tallies::Absent(_) => &[ANYWHERE],
            Tallies::Kept(all) => all.get(&holder).map_or(&[], Vec::as_slice),
        }
    }

    /// How much is pending for each consumer of a group, by their numbers, if that is known.
    pub fn counts(&self, group: u64) -> Option<BTreeMap<u64, u64>> {
        let Tallies::Kept(all) = self else { return None };
        let holders = Holder { group, consumer: 0 }..=Holder { group, consumer: u64::MAX };
        let counts = all
            .range(holders)
            .map(|(holder, spans)| (holder.consumer, spans.iter().map(|span| span.count).sum()));
        Some(counts.collect())
    }

    /// Counts in entries that were not pending for these consumers.
    pub fn add(&mut self, pending: impl Iterator<Item = (Holder, StreamId)>) {
        let Tallies::Kept(all) = self else { return };
        for (holder, id) in pending {
            let spans = Arc::make_mut(all).entry(holder).or_default();
            match place_of(spans, id) {
                Ok(place) => spans[place].count += 1,
                Err(place) => spans.insert(place, Span { first: id, last: id, count: 1 }),
            }
            if spans.len() == SPANS_LIMIT {
                join_narrowest(spans);
            }
            // They are about to be given up, whatever else there is.
            if all.len() > HOLDERS_MAX {
                return;
            }
        }
    }

    /// Counts one out. Only a damaged ledger has any that were not counted in.
    pub fn remove(&mut self, holder: Holder, id: StreamId) {
        let Tallies::Kept(all) = self else { return };
        let all = Arc::make_mut(all);
        let Some(spans) = all.get_mut(&holder) else { return };
        let Ok(place) = place_of(spans, id) else { return };
        spans[place].count -= 1;
        if spans[place].count == 0 {
            spans.remove(place);
        }
        if spans.is_empty() {
            all.remove(&holder);
        }
    }

    /// Counts out all that is pending in a group.
    pub fn remove_group(&mut self, group: u64) {
        if let Tallies::Kept(all) = self {
            Arc::make_mut(all).retain(|holder, _| holder.group != group);
        }
    }

    /// Begins them or gives them up, after a change that has left a ledger with so many `records`.
    /// To begin passes by all that is `pending`, so it is tried only when the ledger has doubled.
    pub fn review<P>(&mut self, records: usize, pending: impl FnOnce() -> P)
    where
        P: Iterator<Item = (Holder, StreamId)>,
    {
        if let Tallies::Absent(fewest) = self {
            *fewest = records.min(*fewest);
            if records >= 2 * RECORDS_MIN.max(*fewest) {
                *self = Tallies::Kept(Arc::default());
                self.add(pending());
            }
        }
        if let Tallies::Kept(all) = self
            && (records < RECORDS_MIN || all.len() > HOLDERS_MAX.min(records / RECORDS_PER_HOLDER))
        {
            *self = Tallies::Absent(records);
        }
    }

    /// Checks the invariants against all that is pending, for tests.
    pub fn check(&self, pending: impl Iterator<Item = (Holder, StreamId)>) {
        let Tallies::Kept(all) = self else { return };
        for spans in all.values() {
            assert!(spans.len() < SPANS_LIMIT && spans.is_sorted_by(|a, b| a.last < b.first));
        }
        let mut left = self.clone();
        for (holder, id) in pending {
            assert!(place_of(left.spans(holder), id).is_ok(), "{id:?} of {holder:?} is missing");
            left.remove(holder, id);
        }
        assert!(all.keys().all(|holder| left.spans(*holder).is_empty()), "not pending: {left:?}");
    }
}

/// The place of the span that an id lies in, or else where one for it belongs.
fn place_of(spans: &[Span], id: StreamId) -> Result<usize, usize> {
    let place = spans.partition_point(|span| span.last < id);
    spans.get(place).filter(|span| span.first <= id).map(|_| place).ok_or(place)
}

/// Makes one of the two spans that cover the fewest ids together. If it were the two with the
/// smallest gap, a consumer who is never done with all would have one span that grows for ever.
fn join_narrowest(spans: &mut Vec<Span>) {
    let number = |id: StreamId| u128::from_be_bytes(id.to_bytes());
    let width = |&place: &usize| number(spans[place].last) - number(spans[place - 1].first);
    if let Some(place) = (1..spans.len()).min_by_key(width) {
        let Span { last, count, .. } = spans.remove(place);
        let joined = &mut spans[place - 1];
        (joined.last, joined.count) = (last, joined.count + count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLDER: Holder = Holder { group: 1, consumer: 2 };

    fn id(ms: u64) -> StreamId {
        StreamId { ms, sequence: 0 }
    }

    #[test]
    fn an_entry_that_stays_pending_keeps_none_of_what_was_acknowledged_behind_it() {
        const UNDER_WAY: u64 = 100;
        let mut tallies = Tallies::Kept(Arc::default());
        for ms in 0..10_000 {
            tallies.add([(HOLDER, id(ms))].into_iter());
            if ms > UNDER_WAY {
                tallies.remove(HOLDER, id(ms - UNDER_WAY));
            }
        }
        let pending = std::iter::once(0).chain(10_000 - UNDER_WAY..10_000);
        tallies.check(pending.map(|ms| (HOLDER, id(ms))));
        let spans = tallies.spans(HOLDER).iter();
        let covered: u64 = spans.map(|span| span.last.ms - span.first.ms + 1).sum();
        assert!(covered < 5 * UNDER_WAY, "{:?}", tallies.spans(HOLDER));
    }

    /// The lengths of a growing ledger at which it was passed by, and whether tallies are kept in
    /// the end, where so many consumers take turns.
    fn grow(records: usize, consumers: u64) -> (Vec<usize>, bool) {
        let entry = |ms: u64| (Holder { group: 1, consumer: ms % consumers }, id(ms));
        let (mut tallies, mut passed) = (Tallies::new(), Vec::new());
        for length in 1..=records {
            tallies.add([entry(length as u64)].into_iter());
            tallies.review(length, || {
                passed.push(length);
                (1..=length as u64).map(entry)
            });
        }
        tallies.check((1..=records as u64).map(entry));
        (passed, tallies.counts(1).is_some())
    }

    #[test]
    fn they_are_kept_only_beside_a_ledger_that_is_far_larger_and_begun_seldom() {
        assert_eq!(grow(255, 1), (vec![], false));
        assert_eq!(grow(2_000, 8), (vec![256], true));
        assert_eq!(grow(2_000, 30), (vec![256, 512, 1_024], true));
        assert_eq!(grow(2_000, u64::MAX), (vec![256, 512, 1_024], false));
        assert!(!grow(1 << 18, HOLDERS_MAX as u64 + 1).1);
    }
}
