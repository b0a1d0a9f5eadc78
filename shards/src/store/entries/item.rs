//! An entry's item: which of its bytes mean what.
//!
//! | at | field (little-endian) |
//! |--|--|
//! | 0 | the version but for its epoch (50 bits), when it was used, as `touches` counts (14) |
//! | 8 | neighbours: the one used before it (4 bytes), the one used after it (4) |
//! | 16 | marks of what follows, of stages and of visits (7 bits), number of a snapshot (6) |
//! | | length of the key (8 bits), length of the value (11) |
//! | 20 | epoch (2 bytes), if it is another than most have, or if there is a block |
//! | | the key's length beyond 8 bits (1), if it is long |
//! | | deadline (8), place in the expiry index (4), if it has a deadline |
//! | | flags (4), unless they are zero |
//! | | key and value, or the number of their block (4) |
//!
//! The snapshot is the last one that the entry is no part of any more.
//!
//! Every byte here is one per key of the cache. So fields have the bits that they need, and what
//! most entries do not need is there for the others only: a shard changes its epoch when it is
//! formed anew, which few ever are while they hold something.
//!
//! Invariant: the first eight bytes are never all zero, because no version is; those of a free item
//! are, which the arena relies on.

use super::super::arena::{self, Address, ITEM_BYTES_MAX, ITEM_BYTES_MIN};
use super::{Content, NO_DEADLINE, NO_PLACE, Standing};
use crate::ids::Version;

/// Bits of when an entry was used.
pub(in crate::store) const USED_BITS: u32 = u64::BITS - Version::POSITION_BITS;
/// The highest number of a snapshot that an entry can carry.
pub(in crate::store) const SNAPSHOT_MAX: u8 = 63;

const OLDER_AT: usize = 8;
const NEWER_AT: usize = 12;
const MARKS_AT: usize = 16;
pub(super) const HEADER_BYTES: usize = 20;
const EPOCH_BYTES: usize = 2;
const DEADLINE_BYTES: usize = 12;
const FLAGS_BYTES: usize = 4;
const BLOCK_NUMBER_BYTES: usize = 4;

// The marks of what follows the header come first, in the order in which it follows: see `START`.
const HAS_EPOCH: u32 = 1;
const HAS_LONG_KEY: u32 = 2;
const HAS_DEADLINE: u32 = 4;
const HAS_FLAGS: u32 = 8;
const HAS_BLOCK: u32 = 16;
/// Parts of a value that is on its way: see `stages`.
const STAGED: u32 = 32;
/// Read since the hand passed, for the policy that asks.
const VISITED: u32 = 64;
const SNAPSHOT_SHIFT: u32 = 7;
const SNAPSHOT: u32 = (SNAPSHOT_MAX as u32) << SNAPSHOT_SHIFT;
const KEY_LEN_SHIFT: u32 = 13;
const VALUE_LEN_SHIFT: u32 = 21;

/// Where that begins which follows the fields that are there, by their marks.
const START: [u8; 16] = starts();

const fn starts() -> [u8; 16] {
    let mut starts = [HEADER_BYTES as u8; 16];
    let mut marks = 0;
    while marks < starts.len() {
        let fields = [EPOCH_BYTES, 1, DEADLINE_BYTES, FLAGS_BYTES];
        let mut field = 0;
        while field < fields.len() {
            if marks >> field & 1 == 1 {
                starts[marks] += fields[field] as u8;
            }
            field += 1;
        }
        marks += 1;
    }
    starts
}

/// Bytes of the table per entry, on the average.
const TABLE_BYTES: u64 = 7;
/// Bytes of a deadline's place in the expiry index.
const EXPIRY_BYTES: u64 = 24;
/// What a block is counted for beside its bytes: what tells where it lies, and a sixteenth of it
/// for being rounded up and for what is free around it.
const BLOCK_HEAD_BYTES: u64 = 24;
const BLOCK_ROUNDING: u64 = 16;

/// What decides how much memory an entry takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) struct Shape {
    pub key_len: usize,
    pub value_len: usize,
    pub has_deadline: bool,
    pub has_flags: bool,
}

impl Shape {
    #[inline]
    fn marks(self) -> u32 {
        let given = |mark: u32, is_given: bool| if is_given { mark } else { 0 };
        given(HAS_DEADLINE, self.has_deadline)
            | given(HAS_FLAGS, self.has_flags)
            | given(HAS_LONG_KEY, self.key_len > usize::from(u8::MAX))
    }

    /// Whether key and value are too long for an item. There is room for an epoch in any case,
    /// which plays no part in that: not all replicas keep it for the same entries.
    #[inline]
    pub fn has_block(self) -> bool {
        start(self.marks() | HAS_EPOCH) + self.key_len + self.value_len > ITEM_BYTES_MAX
    }

    /// Bytes of the item, whose version has the epoch of most.
    #[inline]
    fn item_bytes(self) -> usize {
        match self.has_block() {
            true => start(self.marks() | HAS_EPOCH) + BLOCK_NUMBER_BYTES,
            false => start(self.marks()) + self.key_len + self.value_len,
        }
    }

    /// What the entry counts for: its item, its share of the table, its place in the expiry index
    /// and its block, rounded up as they are in memory. A formula over lengths alone, because the
    /// limit decides what is evicted, and that must come out alike on every replica. Changing it
    /// changes the meaning of logs that were already written, which is to say their version.
    #[inline]
    pub fn accounted_bytes(self) -> u64 {
        let item = arena::item_bytes(self.item_bytes()) as u64 + TABLE_BYTES;
        let expiry = if self.has_deadline { EXPIRY_BYTES } else { 0 };
        let block = match self.has_block() {
            true => {
                let bytes = (self.key_len + self.value_len) as u64;
                bytes + bytes / BLOCK_ROUNDING + BLOCK_HEAD_BYTES
            }
            false => 0,
        };
        item + expiry + block
    }

    /// Whether it counts for more than so many bytes. Nearly always it is so far from the limit of
    /// a store that the formula is not needed.
    #[inline]
    pub fn exceeds(self, bytes: u64) -> bool {
        let at_most = 2 * (self.key_len + self.value_len) + ITEM_BYTES_MAX;
        at_most as u64 > bytes && self.accounted_bytes() > bytes
    }
}

/// What an item is made for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// Marks and lengths of an entry that was not visited and carries no snapshot's number.
    marks: Marks,
    /// The key's length beyond 8 bits.
    key_len_high: u8,
    bytes: usize,
}

impl Layout {
    /// The layout for a shape and a version, where most have the epoch `usual`.
    ///
    /// Beside a block there is always room for an epoch, so that the version can change where the
    /// item is.
    #[inline]
    pub fn new(shape: Shape, version: Version, usual: u64) -> Self {
        let (marks, value_len, epoch_bytes) = match (shape.has_block(), version.epoch() == usual) {
            (true, _) => (HAS_BLOCK | HAS_EPOCH, 0, 0),
            (false, true) => (0, shape.value_len as u32, 0),
            (false, false) => (HAS_EPOCH, shape.value_len as u32, EPOCH_BYTES),
        };
        let [key_len, key_len_high] = (shape.key_len as u16).to_le_bytes();
        let lengths = u32::from(key_len) << KEY_LEN_SHIFT | value_len << VALUE_LEN_SHIFT;
        Layout {
            marks: Marks(shape.marks() | marks | lengths),
            key_len_high,
            bytes: shape.item_bytes() + epoch_bytes,
        }
    }

    /// Bytes of the item.
    #[inline]
    pub fn bytes(self) -> usize {
        self.bytes
    }
}

/// The four bytes of marks and lengths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Marks(u32);

impl Marks {
    #[inline]
    pub fn of(item: &[u8]) -> Self {
        Marks(half_at(item, MARKS_AT))
    }

    #[inline]
    fn write(self, item: &mut [u8]) {
        item[MARKS_AT..HEADER_BYTES].copy_from_slice(&self.0.to_le_bytes());
    }

    #[inline]
    fn has(self, mark: u32) -> bool {
        self.0 & mark != 0
    }

    #[inline]
    pub fn has_block(self) -> bool {
        self.has(HAS_BLOCK)
    }

    #[inline]
    pub fn has_deadline(self) -> bool {
        self.has(HAS_DEADLINE)
    }

    #[inline]
    pub fn has_flags(self) -> bool {
        self.has(HAS_FLAGS)
    }

    #[inline]
    pub fn is_staged(self) -> bool {
        self.has(STAGED)
    }

    #[inline]
    pub fn is_visited(self) -> bool {
        self.has(VISITED)
    }

    #[inline]
    pub fn snapshot(self) -> u8 {
        ((self.0 & SNAPSHOT) >> SNAPSHOT_SHIFT) as u8
    }

    /// Whether they are those that [`Layout::new`] gives another content of the same key, and key
    /// and value are in the item.
    #[inline]
    pub fn hold_whole(self, shape: Shape, needs_epoch: bool) -> bool {
        let wanted = shape.marks() | if needs_epoch { HAS_EPOCH } else { 0 };
        self.0 & (VISITED - 1) == wanted && self.value_len() == shape.value_len
    }

    /// The length of a value that has no block.
    #[inline]
    pub fn value_len(self) -> usize {
        (self.0 >> VALUE_LEN_SHIFT) as usize
    }

    /// Where the deadline is, if there is one.
    #[inline]
    fn deadline_at(self) -> usize {
        start(self.0 & (HAS_DEADLINE - 1))
    }

    /// Where the flags are, if there are any.
    #[inline]
    fn flags_at(self) -> usize {
        start(self.0 & (HAS_FLAGS - 1))
    }

    /// Where key and value are, or the number of their block.
    #[inline]
    pub fn data_at(self) -> usize {
        start(self.0)
    }
}

#[inline]
fn start(marks: u32) -> usize {
    usize::from(START[marks as usize % START.len()])
}

/// The length of the key.
#[inline]
pub(super) fn key_len_of(item: &[u8], marks: Marks) -> usize {
    let low = usize::from((marks.0 >> KEY_LEN_SHIFT) as u8);
    match marks.has(HAS_LONG_KEY) {
        false => low,
        true => low | usize::from(item[start(marks.0 & (HAS_LONG_KEY - 1))]) << 8,
    }
}

/// The version, where most have the epoch `usual`.
#[inline]
pub(super) fn version_of(head: &[u8], usual: u64) -> Version {
    let epoch = match Marks::of(head).has(HAS_EPOCH) {
        false => usual,
        true => u64::from(u16::from_le_bytes([head[HEADER_BYTES], head[HEADER_BYTES + 1]])),
    };
    Version::from_parts(epoch, word_at(head, 0))
}

/// The neighbour that was used before it, and the one that was used after.
#[inline]
pub(super) fn neighbours_of(head: &[u8]) -> [Address; 2] {
    [OLDER_AT, NEWER_AT].map(|at| Address::from_bits(half_at(head, at)))
}

/// What the order of use needs to know.
#[inline]
pub(super) fn standing_of(head: &[u8], usual: u64) -> Standing {
    let ([older, newer], is_visited) = (neighbours_of(head), Marks::of(head).is_visited());
    Standing { version: version_of(head, usual), older, newer, is_visited }
}

#[inline]
pub(super) fn set_older(head: &mut [u8], older: Address) {
    head[OLDER_AT..NEWER_AT].copy_from_slice(&older.bits().to_le_bytes());
}

#[inline]
pub(super) fn set_newer(head: &mut [u8], newer: Address) {
    head[NEWER_AT..MARKS_AT].copy_from_slice(&newer.bits().to_le_bytes());
}

/// When it was used: [`USED_BITS`] of it.
#[inline]
pub(super) fn used_of(head: &[u8]) -> u16 {
    (word_at(head, 0) >> Version::POSITION_BITS) as u16
}

#[inline]
pub(super) fn set_used(head: &mut [u8], used: u16) {
    set_position_and_use(head, word_at(head, 0), used);
}

/// Writes the version but for its epoch, which `position` may have in its high bits.
#[inline]
fn set_position_and_use(head: &mut [u8], position: u64, used: u16) {
    let position = position & ((1 << Version::POSITION_BITS) - 1);
    debug_assert!(position != 0, "an item in use is told from a free one by its version");
    let word = position | u64::from(used) << Version::POSITION_BITS;
    head[..8].copy_from_slice(&word.to_le_bytes());
}

#[inline]
pub(super) fn set_snapshot(head: &mut [u8], number: u8) {
    let others = Marks::of(head).0 & !SNAPSHOT;
    Marks(others | u32::from(number) << SNAPSHOT_SHIFT & SNAPSHOT).write(head);
}

#[inline]
pub(super) fn set_visited(head: &mut [u8], is_visited: bool) {
    let others = Marks::of(head).0 & !VISITED;
    Marks(others | if is_visited { VISITED } else { 0 }).write(head);
}

/// Makes an entry that has a block a stage.
pub(super) fn mark_staged(head: &mut [u8]) {
    Marks(Marks::of(head).0 | STAGED).write(head);
}

/// Takes the mark away that says that the block is the entry's.
pub(super) fn forget_block(head: &mut [u8]) {
    Marks(Marks::of(head).0 & !HAS_BLOCK).write(head);
}

#[inline]
pub(super) fn deadline_of(item: &[u8], marks: Marks) -> u64 {
    match marks.has_deadline() {
        false => NO_DEADLINE,
        true => word_at(item, marks.deadline_at()),
    }
}

#[inline]
pub(super) fn flags_of(item: &[u8], marks: Marks) -> u32 {
    match marks.has_flags() {
        false => 0,
        true => half_at(item, marks.flags_at()),
    }
}

/// The place in the expiry index, or [`NO_PLACE`].
#[inline]
pub(super) fn due_of(item: &[u8]) -> u32 {
    let marks = Marks::of(item);
    match marks.has_deadline() {
        false => NO_PLACE,
        true => half_at(item, marks.deadline_at() + 8),
    }
}

/// Sets the place in the expiry index of an entry that has a deadline.
#[inline]
pub(super) fn set_due(item: &mut [u8], place: u32) {
    let marks = Marks::of(item);
    if marks.has_deadline() {
        let at = marks.deadline_at() + 8;
        item[at..at + 4].copy_from_slice(&place.to_le_bytes());
    }
}

/// The number of an entry's block.
#[inline]
pub(super) fn block_of(item: &[u8], marks: Marks) -> u32 {
    half_at(item, marks.data_at())
}

/// Writes an entry without neighbours.
pub(super) fn compose(item: &mut [u8], layout: Layout, content: &Content<'_>, block: Option<u32>) {
    item[OLDER_AT..NEWER_AT].copy_from_slice(&Address::NONE.bits().to_le_bytes());
    item[NEWER_AT..MARKS_AT].copy_from_slice(&Address::NONE.bits().to_le_bytes());
    item[..8].fill(0);
    compose_head(item, layout, 0, content);
    let start = layout.marks.data_at();
    match block {
        Some(number) => item[start..start + 4].copy_from_slice(&number.to_le_bytes()),
        None => compose_data(&mut item[start..], content),
    }
    set_due(item, NO_PLACE);
}

/// Writes an entry without a block over the former one, but for what links it to others and its
/// place in the expiry index.
pub(super) fn compose_keeping_links(item: &mut [u8], layout: Layout, content: &Content<'_>) {
    let kept = Marks::of(item).0 & (VISITED | SNAPSHOT);
    compose_head(item, layout, kept, content);
    compose_data(&mut item[layout.marks.data_at()..], content);
}

/// Writes what is in front of key and value, with further `marks`.
fn compose_head(item: &mut [u8], layout: Layout, marks: u32, content: &Content<'_>) {
    Marks(layout.marks.0 | marks).write(item);
    if layout.marks.has(HAS_LONG_KEY) {
        item[start(layout.marks.0 & (HAS_LONG_KEY - 1))] = layout.key_len_high;
    }
    write_fields(item, content.version, content.flags, content.deadline);
}

/// Writes version, flags and deadline, for which the item has room.
#[inline]
pub(super) fn write_fields(item: &mut [u8], version: Version, flags: u32, deadline: u64) {
    let marks = Marks::of(item);
    set_position_and_use(item, version.0, used_of(item));
    if marks.has(HAS_EPOCH) {
        let epoch = version.epoch() as u16;
        item[HEADER_BYTES..HEADER_BYTES + EPOCH_BYTES].copy_from_slice(&epoch.to_le_bytes());
    }
    if marks.has_deadline() {
        let at = marks.deadline_at();
        item[at..at + 8].copy_from_slice(&deadline.to_le_bytes());
    }
    if marks.has_flags() {
        let at = marks.flags_at();
        item[at..at + 4].copy_from_slice(&flags.to_le_bytes());
    }
}

fn compose_data(mut room: &mut [u8], content: &Content<'_>) {
    for bytes in [content.key, content.value[0], content.value[1]] {
        let (place, rest) = room.split_at_mut(bytes.len());
        place.copy_from_slice(bytes);
        room = rest;
    }
}

/// Gives an item the neighbours, use, snapshot and visit of the one that begins with `former`.
pub(super) fn carry_over(former: &[u8; ITEM_BYTES_MIN], item: &mut [u8]) {
    item[OLDER_AT..MARKS_AT].copy_from_slice(&former[OLDER_AT..MARKS_AT]);
    set_used(item, used_of(former));
    let kept = Marks::of(former).0 & (VISITED | SNAPSHOT);
    Marks(Marks::of(item).0 & !(VISITED | SNAPSHOT) | kept).write(item);
}

#[inline]
fn word_at(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

#[inline]
fn half_at(bytes: &[u8], at: usize) -> u32 {
    let mut half = [0; 4];
    half.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(half)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_exceeds_a_limit_from_one_byte_below_what_it_counts_for() {
        for value_len in (0..2 * ITEM_BYTES_MAX).chain([1 << 20, 16 << 20]) {
            for key_len in [0, 16, 256, 65_535] {
                let shape = Shape { key_len, value_len, has_deadline: true, has_flags: true };
                let bytes = shape.accounted_bytes();
                assert!(shape.exceeds(bytes - 1) && !shape.exceeds(bytes), "{shape:?}");
            }
        }
    }
}
