//! Moving the parts of collections off the allocator's sparse pages, so that those become free.
//!
//! Parts are shared with snapshots and copies, so they are the allocator's blocks and not items of
//! the store's arena. When most collections go, the few that stay keep all those pages. Only the
//! allocator knows which are sparse, and a part that is allocated anew goes to the one that it is
//! filling (ADR 91).
//!
//! Sparse pages come of changes, so changes pay for the search. It passes an eighth as many bytes
//! as were added to collections or freed, and moves nothing: a full cache always has some sparse
//! pages, which fill again by themselves. Where what it passes keeps more than a 24th as much
//! unused it becomes *eager*: it moves, and goes 256 times as fast. That is a cumulative sum test
//! (E. S. Page, "Continuous inspection schemes", 1954). It leaves alone what is shared, and tallies
//! of streams.
//!
//! Invariant: nothing shows but where bytes lie. They are copied as they are, damage included.

use std::any::Any;
use std::sync::Arc;

use super::Segmented;

/// What the engine needs of the process's allocator. Parts are named by a reference into them.
#[derive(Clone, Copy, Debug)]
pub struct Heap {
    /// About how many per cent of a part's page are in use; 100 if it is not worth leaving.
    pub used_percent: fn(&dyn Any) -> u8,
    /// Is told of a part that is to leave a sparse page; if it turns out to be shared, it stays.
    pub note_leaving: fn(&dyn Any),
}

impl Heap {
    /// One that knows of no sparse page.
    pub const DENSE: Heap = Heap { used_percent: |_| 100, note_leaving: |_| {} };
}

/// Credit for each byte that has come or gone. A byte that is passed eagerly costs one.
const CREDIT_PER_CHANGED: i64 = 32;
/// What a byte costs otherwise.
const IDLE_PRICE: i64 = 256;
/// Credit from which a round is worth beginning.
const ROUND_CREDIT_MIN: i64 = if cfg!(test) { 1 } else { 256 << 10 };
/// One byte may be unused for so many of collections.
const UNUSED_SHARE: i64 = 24;
/// Unused bytes beyond that share from which the search is eager, until none are left,
const EXCESS_BYTES_EAGER: i64 = if cfg!(test) { 1 << 10 } else { 64 << 10 };
/// and how many it remembers.
const EXCESS_BYTES_MAX: i64 = 4 * EXCESS_BYTES_EAGER;
/// What a part counts for beside its bytes: it is a miss of the processor's caches.
const LOOK_BYTES: i64 = 64;

/// What the search through a store's collections has found, and may still do.
#[derive(Debug, Default)]
pub(crate) struct Relocation {
    /// Below zero behind a part that cost more than was left.
    credit: i64,
    excess_bytes: i64,
    is_eager: bool,
    /// Whether parts move whatever the allocator says.
    pub moves_all: bool,
}

/// How far the search has come in a collection. Changes may make it miss parts, or meet them twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(super) is_by_name: bool,
    pub(super) group: usize,
    pub(super) slot: usize,
}

impl Relocation {
    /// Notes that collections count for so many bytes more, or fewer.
    #[inline]
    pub fn note_change(&mut self, bytes: u64) {
        self.credit = self.credit.saturating_add(bytes as i64 * CREDIT_PER_CHANGED);
    }

    /// Whether a round should begin.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.credit >= ROUND_CREDIT_MIN
    }

    /// Begins a round, which takes what it passes off `left_bytes`. Credit for more than an idle
    /// search through all of the store is forgotten.
    pub fn round<'a>(
        &'a mut self,
        heap: Heap,
        store_bytes: u64,
        left_bytes: &'a mut usize,
    ) -> Round<'a> {
        self.credit = self.credit.min(store_bytes as i64 * IDLE_PRICE);
        Round { relocation: self, heap, left_bytes }
    }
}

/// A stretch of the search that nothing comes between.
pub(crate) struct Round<'a> {
    pub relocation: &'a mut Relocation,
    heap: Heap,
    left_bytes: &'a mut usize,
}

impl Round<'_> {
    /// Whether it goes on.
    pub fn goes_on(&self) -> bool {
        self.relocation.credit > 0 && *self.left_bytes > 0
    }

    /// Pays for so many bytes that it has come by.
    pub fn pass(&mut self, bytes: usize) {
        let Relocation { credit, is_eager, moves_all, .. } = self.relocation;
        *credit -= bytes as i64 * if *is_eager || *moves_all { 1 } else { IDLE_PRICE };
        *self.left_bytes = self.left_bytes.saturating_sub(bytes);
    }

    /// Passes a part of so many bytes, and says whether it is to move.
    pub(super) fn moves(&mut self, part: &dyn Any, bytes: usize) -> bool {
        self.pass(bytes + LOOK_BYTES as usize);
        let Relocation { excess_bytes, is_eager, moves_all, .. } = self.relocation;
        let moves = *moves_all || {
            let (bytes, used) = (bytes as i64, i64::from((self.heap.used_percent)(part)).max(1));
            let excess = bytes * (100 - used) / used - (bytes + LOOK_BYTES) / UNUSED_SHARE;
            *excess_bytes = (*excess_bytes + excess).clamp(0, EXCESS_BYTES_MAX);
            *is_eager = *excess_bytes >= if *is_eager { 1 } else { EXCESS_BYTES_EAGER };
            *is_eager && used < 100
        };
        if moves {
            (self.heap.note_leaving)(part);
        }
        moves
    }

    /// Passes the elements of a vector, and moves them if they are to.
    pub(super) fn relocate_vector<T: Any>(&mut self, vector: &mut Vec<T>) {
        let bytes = vector.capacity() * size_of::<T>();
        if vector.first().is_some_and(|first| self.moves(first, bytes)) {
            let mut moved = Vec::with_capacity(vector.capacity());
            moved.append(vector);
            *vector = moved;
        }
    }

    /// The same for what a counted reference leads to, unless it is shared.
    pub(super) fn relocate_counted<T: Any + Default>(&mut self, counted: &mut Arc<T>) {
        if let Some(own) = Arc::get_mut(counted).filter(|own| self.moves(&**own, size_of::<T>())) {
            *counted = Arc::new(std::mem::take(own));
        }
    }
}

impl Segmented {
    /// Moves what lies on sparse pages, as far as the round goes. Says whether it came to the end.
    #[expect(clippy::replace_box, reason = "another block is the purpose")]
    pub fn relocate(self: &mut Box<Self>, progress: &mut Progress, round: &mut Round<'_>) -> bool {
        if *progress == Progress::default() {
            if round.moves(&**self, size_of::<Self>()) {
                let empty = Segmented::new(self.kind, 0);
                *self = Box::new(std::mem::replace(self, empty));
            }
            self.records.relocate_groups(round);
            self.names.relocate_groups(round);
        }
        if !progress.is_by_name {
            if !self.records.relocate(progress, round) {
                return false;
            }
            *progress = Progress { is_by_name: true, ..Progress::default() };
        }
        self.names.relocate(progress, round)
    }
}
