//! Moving the parts of collections off the allocator's sparse pages, so that those become free.
//!
//! Parts are shared with snapshots and copies, so they are the allocator's blocks and not items of
//! the store's arena. When most collections go, the few that stay keep all those pages. Only the
//! allocator knows which are sparse, and a part that is allocated anew goes to the one that it is
//! filling (ADR 91).
//!
//! Sparse pages come of changes, so changes pay for the search: it passes an eighth as many bytes
//! as have come or gone, and eight times as many while it finds parts to move. It leaves alone what
//! is shared, and the tallies of streams.
//!
//! Invariant: nothing shows but where bytes lie. They are copied as they are, damage included.

use std::any::Any;
use std::sync::Arc;

use super::{HEAD_BYTES, Segmented};

/// Says whether something that was allocated lies on a page that is largely unused.
pub type SparsenessProbe = fn(&dyn Any) -> bool;

/// Credit for each byte that has come or gone. A byte that is passed eagerly costs one.
const CREDIT_PER_CHANGED: i64 = 8;
/// What a byte costs otherwise.
const IDLE_PRICE: i64 = 64;
/// Bytes that are passed eagerly for each that was moved. A page with a single part left is a
/// thirtieth of a full one, or less, so that much is unused where little is found.
const EAGER_PER_MOVED: i64 = 64;
/// Credit from which a round is worth beginning.
const ROUND_CREDIT_MIN: i64 = if cfg!(test) { 1 } else { 256 << 10 };
/// Credit that a round spends at most: some milliseconds, if everything moves.
const ROUND_CREDIT_MAX: i64 = if cfg!(test) { 16 << 10 } else { 2 << 20 };
/// Bytes that are passed eagerly behind the last move, at most.
const EAGER_BYTES_MAX: i64 = 8 << 20;

/// What the search through a store's collections may still do.
#[derive(Debug, Default)]
pub(crate) struct Relocation {
    /// Below zero behind a part that cost more than was left.
    credit: i64,
    /// The credit at which this round ends.
    round_end: i64,
    eager_bytes: i64,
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

    /// Begins a round.
    pub fn begin_round(&mut self) {
        self.round_end = (self.credit - ROUND_CREDIT_MAX).max(0);
    }

    /// Whether the round goes on.
    pub fn goes_on(&self) -> bool {
        self.credit > self.round_end
    }

    /// Pays for bytes that were passed.
    pub fn pass(&mut self, bytes: usize, was_moved: bool) {
        let bytes = bytes as i64;
        let earned = if was_moved { bytes * EAGER_PER_MOVED } else { 0 };
        self.eager_bytes = (self.eager_bytes + earned - bytes).clamp(0, EAGER_BYTES_MAX);
        self.credit -= if self.eager_bytes > 0 { bytes } else { bytes * IDLE_PRICE };
    }
}

impl Segmented {
    /// Moves what lies on sparse pages, as far as the round goes. Says whether it came to the end.
    pub fn relocate(
        self: &mut Box<Self>,
        progress: &mut Progress,
        relocation: &mut Relocation,
        is_sparse: SparsenessProbe,
    ) -> bool {
        if *progress == Progress::default() {
            let moves = is_sparse(&**self);
            if moves {
                let empty = Segmented::new(self.kind, 0);
                *self = Box::new(std::mem::replace(self, empty));
            }
            let records = self.records.relocate_groups(is_sparse);
            let names = self.names.relocate_groups(is_sparse);
            relocation.pass(HEAD_BYTES, moves || records || names);
        }
        if !progress.is_by_name {
            if !self.records.relocate(progress, relocation, is_sparse) {
                return false;
            }
            *progress = Progress { is_by_name: true, ..Progress::default() };
        }
        self.names.relocate(progress, relocation, is_sparse)
    }
}

/// Moves the elements of a vector if they lie on a sparse page, and says whether they did.
pub(super) fn relocate_vector<T: Any>(vector: &mut Vec<T>, is_sparse: SparsenessProbe) -> bool {
    let moves = vector.first().is_some_and(|first| is_sparse(first));
    if moves {
        let mut moved = Vec::with_capacity(vector.capacity());
        moved.append(vector);
        *vector = moved;
    }
    moves
}

/// The same for what a counted reference leads to, unless it is shared.
pub(super) fn relocate_counted<T: Any + Default>(
    counted: &mut Arc<T>,
    is_sparse: SparsenessProbe,
) -> bool {
    let Some(own) = Arc::get_mut(counted).filter(|own| is_sparse(&**own)) else { return false };
    *counted = Arc::new(std::mem::take(own));
    true
}
