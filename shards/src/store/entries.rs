//! The entries: what one has, and where.
//!
//! An entry is one item of the arena: 20 bytes of header, what it has beyond the ordinary, key and
//! value (`entries/item.rs` says which byte is what). One that is too long for an item keeps key
//! and value in a block of its own.
//!
//! This file knows nothing of the order of use, of the table or of the digest; those who change an
//! entry's address put that right.

mod item;
mod segmented;

pub(super) use self::item::{SNAPSHOT_MAX, Shape, USED_BITS};
pub(super) use self::segmented::{Collections, REFERENCE_BYTES, Reference};

use self::item::{Layout, Marks};
use super::arena::{Address, Arena, ITEM_BYTES_MAX};
use super::blocks::Blocks;
use super::digest;
use super::prefetch::{LINE_BYTES, prefetch_at};
use crate::ids::Version;
use segmented::CollectionTable;

/// The deadline of an entry without one.
pub(super) const NO_DEADLINE: u64 = u64::MAX;
/// Where a place in the expiry index is expected: none.
pub(super) const NO_PLACE: u32 = u32::MAX;

/// What an entry is given when it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Content<'a> {
    pub version: Version,
    pub flags: u32,
    /// In milliseconds of shard time, or [`NO_DEADLINE`].
    pub deadline: u64,
    pub key: &'a [u8],
    /// The value, in two parts that follow each other.
    pub value: [&'a [u8]; 2],
}

impl Content<'_> {
    /// What decides how much memory it takes.
    #[inline]
    pub fn shape(&self) -> Shape {
        Shape {
            key_len: self.key.len(),
            value_len: self.value[0].len() + self.value[1].len(),
            has_deadline: self.deadline != NO_DEADLINE,
            has_flags: self.flags != 0,
        }
    }
}

/// An entry's place in the order of use, and what the order's digest is made of.
#[derive(Clone, Copy, Debug)]
pub(super) struct Standing {
    pub version: Version,
    /// The neighbour that was used before.
    pub older: Address,
    /// The neighbour that was used after.
    pub newer: Address,
    pub is_visited: bool,
}

/// A value that an entry is given.
#[derive(Clone, Copy, Debug)]
pub(super) enum Incoming<'a> {
    /// To be copied.
    Bytes(&'a [u8]),
    /// In a block that was filled for it, behind the key, and belongs to nobody.
    Block { number: u32, value_len: usize },
}

/// An entry's bytes, to be read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'a> {
    item: &'a [u8],
    marks: Marks,
    version: Version,
    /// Key and value.
    data: &'a [u8],
    key_len: usize,
    /// The hash that is kept of a block.
    block_hash: Option<u64>,
}

impl<'a> Entry<'a> {
    /// What last wrote it.
    #[inline]
    pub fn version(&self) -> Version {
        self.version
    }

    /// When it expires, in milliseconds of shard time, or [`NO_DEADLINE`].
    #[inline(always)]
    pub fn deadline(&self) -> u64 {
        item::deadline_of(self.item, self.marks)
    }

    /// The client's flags.
    #[inline(always)]
    pub fn flags(&self) -> u32 {
        item::flags_of(self.item, self.marks)
    }

    /// Whether it was read since the hand passed.
    #[inline]
    pub fn is_visited(&self) -> bool {
        self.marks.is_visited()
    }

    /// Whether it is a stage, and nobody's value yet.
    #[inline]
    pub fn is_staged(&self) -> bool {
        self.marks.is_staged()
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &'a [u8] {
        &self.data[..self.key_len]
    }

    /// The value.
    #[inline]
    pub fn value(&self) -> &'a [u8] {
        &self.data[self.key_len..]
    }

    /// Key and value, one behind the other.
    #[inline]
    pub fn data(&self) -> &'a [u8] {
        self.data
    }

    /// What decides how much memory it takes.
    #[inline]
    pub fn shape(&self) -> Shape {
        Shape {
            key_len: self.key_len,
            value_len: self.data.len() - self.key_len,
            has_deadline: self.marks.has_deadline(),
            has_flags: self.marks.has_flags(),
        }
    }

    /// The entry's term of the digest: everything but its place in the order.
    #[inline]
    pub fn term(&self) -> u64 {
        self.term_with(self.block_hash.unwrap_or_else(|| digest::hash_bytes(self.data)))
    }

    /// The hash of the bytes as it was when they were written, if it is kept: for blocks.
    pub fn kept_hash(&self) -> Option<u64> {
        self.block_hash
    }

    /// The term by the bytes as they are, whatever hash was kept.
    pub fn term_anew(&self) -> u64 {
        self.term_with(digest::hash_bytes(self.data))
    }

    /// The term, given the hash of the bytes as they are.
    #[inline]
    pub fn term_with(&self, hash: u64) -> u64 {
        let mark = u64::from(self.is_staged()) << 63;
        term(hash, self.key_len, [mark | u64::from(self.flags()), self.version.0, self.deadline()])
    }
}

/// An entry's term of the digest, where `hash` is that of key and value.
#[inline]
fn term(hash: u64, key_len: usize, [flags, version, deadline]: [u64; 3]) -> u64 {
    digest::absorb(hash, [(key_len as u64) << 32 | flags, version, deadline])
}

/// Whether two keys of the same length are equal. Most have 8 to 32 bytes, and for those a call to
/// the C library costs more than the comparison.
#[inline(always)]
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    #[inline(always)]
    fn have_same_ends<const N: usize>(one: &[u8], other: &[u8]) -> bool {
        let last = one.len() - N;
        (one[..N] == other[..N]) & (one[last..][..N] == other[last..][..N])
    }
    match one.len() {
        16..=32 => have_same_ends::<16>(one, other),
        8..16 => have_same_ends::<8>(one, other),
        _ => one == other,
    }
}

/// All entries of a store.
#[derive(Debug)]
pub(super) struct Entries {
    arena: Arena,
    blocks: Blocks,
    collections: CollectionTable,
    /// The epoch of most versions, which their items need not keep: that of the first entry.
    epoch: Option<u64>,
}

impl Entries {
    /// Without entries.
    pub fn new() -> Self {
        Entries::of(Arena::new(), Blocks::default())
    }

    /// Without entries, and with some of their memory.
    pub fn renewed(self) -> Self {
        Entries::of(self.arena.renewed(), self.blocks.renewed())
    }

    fn of(arena: Arena, blocks: Blocks) -> Self {
        Entries { arena, blocks, collections: CollectionTable::default(), epoch: None }
    }

    #[inline]
    fn usual_epoch(&self) -> u64 {
        self.epoch.unwrap_or_default()
    }

    /// Reads an entry.
    #[inline(always)]
    pub fn get(&self, address: Address) -> Entry<'_> {
        self.read(self.arena.item(address))
    }

    #[inline(always)]
    fn read<'a>(&'a self, item: &'a [u8]) -> Entry<'a> {
        let marks = Marks::of(item);
        let version = item::version_of(item, self.usual_epoch());
        let key_len = item::key_len_of(item, marks);
        if marks.has_block() {
            let (data, hash) = self.blocks.get(item::block_of(item, marks));
            return Entry { item, marks, version, data, key_len, block_hash: Some(hash) };
        }
        let start = marks.data_at();
        let data = &item[start..start + key_len + marks.value_len()];
        Entry { item, marks, version, data, key_len, block_hash: None }
    }

    /// Whether an entry's key is this one.
    #[inline(always)]
    pub fn is_key(&self, address: Address, key: &[u8]) -> bool {
        let item = self.arena.item(address);
        let marks = Marks::of(item);
        if item::key_len_of(item, marks) != key.len() {
            return false;
        }
        let start = marks.data_at();
        match marks.has_block() {
            false => are_equal(&item[start..start + key.len()], key),
            true => self.blocks.get(item::block_of(item, marks)).0.starts_with(key),
        }
    }

    #[inline]
    fn layout(&self, shape: Shape, version: Version) -> Layout {
        Layout::new(shape, version, self.usual_epoch())
    }

    /// Whether an entry can be written over where it is with [`Entries::overwrite`]: what comes for
    /// its key has its shape, which needs no block.
    #[inline(always)]
    pub fn can_overwrite(&self, address: Address, content: &Content<'_>) -> bool {
        let needs_epoch = content.version.epoch() != self.usual_epoch();
        let marks = Marks::of(self.arena.item(address));
        content.value[1].is_empty() && marks.hold_whole(content.shape(), needs_epoch)
    }

    /// Gives an entry, for which [`Entries::can_overwrite`] holds, another content, and sets when
    /// it was used. Returns its terms of the digest, the former and the present one.
    #[inline(always)]
    pub fn overwrite(&mut self, address: Address, content: &Content<'_>, used: u16) -> (u64, u64) {
        let usual = self.usual_epoch();
        let item = self.arena.item_mut(address);
        let (marks, key_len, value) = (Marks::of(item), content.key.len(), content.value[0]);
        let data = marks.data_at()..marks.data_at() + key_len + value.len();
        let fields = [
            u64::from(item::flags_of(item, marks)),
            item::version_of(item, usual).0,
            item::deadline_of(item, marks),
        ];
        item::write_fields(item, content.version, content.flags, content.deadline);
        item::set_used(item, used);
        let data = &mut item[data];
        let former = term(digest::hash_bytes(data), key_len, fields);
        data[key_len..].copy_from_slice(value);
        let fields = [u64::from(content.flags), content.version.0, content.deadline];
        (former, term(digest::hash_bytes(data), key_len, fields))
    }

    /// Adds an entry without neighbours.
    pub fn insert(&mut self, content: &Content<'_>) -> Address {
        let shape = content.shape();
        let [first, second] = content.value;
        let block = shape.has_block().then(|| self.blocks.add([content.key, first, second]));
        self.insert_item(shape, content, block)
    }

    fn insert_item(&mut self, shape: Shape, content: &Content<'_>, block: Option<u32>) -> Address {
        self.epoch.get_or_insert(content.version.epoch());
        let layout = self.layout(shape, content.version);
        let address = self.arena.allocate(layout.bytes());
        item::compose(self.arena.item_mut(address), layout, content, block);
        address
    }

    /// Adds an entry whose value is in a block already, instead of in `content`.
    pub fn insert_block(
        &mut self,
        content: &Content<'_>,
        (number, value_len): (u32, usize),
    ) -> Address {
        let shape = Shape { value_len, ..content.shape() };
        debug_assert!(shape.has_block());
        self.insert_item(shape, content, Some(number))
    }

    /// Adds a stage for a value of `total` bytes, with its first part, which is long enough for a
    /// block.
    pub fn insert_stage(&mut self, content: &Content<'_>, total: usize) -> Address {
        let [first, second] = content.value;
        let room = content.key.len() + total;
        let block = self.blocks.add_with_room([content.key, first, second], room);
        let address = self.insert_item(content.shape(), content, Some(block));
        self.mark_staged(address);
        address
    }

    /// Makes an entry that has a block a stage.
    pub fn mark_staged(&mut self, address: Address) {
        item::mark_staged(self.arena.head_mut(address));
    }

    /// Whether an entry is a stage.
    #[inline]
    pub fn is_staged(&self, address: Address) -> bool {
        self.marks(address).is_staged()
    }

    #[inline]
    fn marks(&self, address: Address) -> Marks {
        Marks::of(self.arena.head(address))
    }

    /// The number of the block of an entry that has one.
    fn block(&self, address: Address) -> u32 {
        let item = self.arena.item(address);
        item::block_of(item, Marks::of(item))
    }

    /// Frees an entry but for its block, whose number it returns.
    pub fn release_all_but_block(&mut self, address: Address) -> u32 {
        let number = self.block(address);
        self.arena.release(address);
        number
    }

    /// Frees a block that belongs to nobody.
    pub fn release_block(&mut self, number: u32) {
        self.blocks.release(number);
    }

    /// Writes an entry anew: where it is if there is room, or else elsewhere. Neighbours, use,
    /// place in the expiry index and visit stay with it. Returns where it is then; where that is
    /// another address the former one is still in use, and the caller releases it.
    ///
    /// A part of `content.value` may not borrow from the entry, which is why the caller has it.
    pub fn rewrite(&mut self, address: Address, content: &Content<'_>) -> Address {
        let shape = content.shape();
        let layout = self.layout(shape, content.version);
        let had_block = self.has_block(address);
        if had_block || !self.arena.fits(address, layout.bytes()) || shape.has_block() {
            let moved = self.insert(content);
            self.carry_over(address, moved);
            return moved;
        }
        let place = self.due(address);
        item::compose_keeping_links(self.arena.item_mut(address), layout, content);
        self.set_due(address, place);
        address
    }

    /// Lets the entry at `moved` take the place of the one at `former` among the others.
    pub fn carry_over(&mut self, former: Address, moved: Address) {
        let place = self.due(former);
        let head = *self.arena.head(former);
        item::carry_over(&head, self.arena.item_mut(moved));
        self.set_due(moved, place);
    }

    /// Gives an entry another version and deadline: where it is if that leaves its layout, or else
    /// elsewhere. Returns where it is then, as [`Entries::rewrite`] does.
    pub fn set_version_and_deadline(
        &mut self,
        address: Address,
        version: Version,
        deadline: u64,
    ) -> Address {
        let entry = self.get(address);
        let flags = entry.flags();
        let former = entry.shape();
        let shape = Shape { has_deadline: deadline != NO_DEADLINE, ..former };
        let has_block = former.has_block();
        if shape == former && (has_block || version.epoch() == entry.version().epoch()) {
            self.set_fields(address, version, flags, deadline);
            return address;
        }
        if has_block && shape.has_block() {
            let number = self.block(address);
            let content = Content { version, flags, deadline, key: &[], value: [&[], &[]] };
            let moved = self.insert_item(shape, &content, Some(number));
            self.carry_over(address, moved);
            item::forget_block(self.arena.head_mut(address));
            return moved;
        }
        let mut buffer = [0; ITEM_BYTES_MAX];
        let data = &mut buffer[..entry.data().len()];
        data.copy_from_slice(entry.data());
        let (key, value) = data.split_at(former.key_len);
        let content = Content { version, flags, deadline, key, value: [value, &[]] };
        self.rewrite(address, &content)
    }

    /// Copies an entry to where its page's being emptied wants it. The former address is still in
    /// use, and the caller releases it with [`Entries::release_moved`].
    pub fn copy(&mut self, address: Address) -> Address {
        let bytes = self.arena.room(address);
        let moved = self.arena.allocate(bytes);
        let mut buffer = [0; ITEM_BYTES_MAX];
        buffer[..bytes].copy_from_slice(&self.arena.item(address)[..bytes]);
        self.arena.item_mut(moved)[..bytes].copy_from_slice(&buffer[..bytes]);
        moved
    }

    /// Releases the item of an entry that was copied: its block has gone with the copy.
    pub fn release_moved(&mut self, address: Address) {
        self.arena.release(address);
    }

    /// An entry that should be copied elsewhere, so that its page becomes empty.
    pub fn next_to_move(&mut self) -> Option<Address> {
        self.arena.next_to_move()
    }

    /// Changes version, flags and deadline of an entry whose layout they leave as it is, as they
    /// always do where there is a block and the flags and the deadline had been given before.
    pub fn set_fields(&mut self, address: Address, version: Version, flags: u32, deadline: u64) {
        item::write_fields(self.arena.item_mut(address), version, flags, deadline);
    }

    /// Whether an entry has a block that can take what comes for its key, beside an item that stays
    /// as it is but for its fields. A value that is written anew is often about as long as before.
    pub fn can_overwrite_block(&self, address: Address, content: &Content<'_>) -> bool {
        let shape = content.shape();
        shape.has_block()
            && self.has_block(address)
            && content.value[1].is_empty()
            && shape == Shape { value_len: shape.value_len, ..self.get(address).shape() }
            && self.blocks.fits(self.block(address), shape.key_len + shape.value_len)
    }

    /// Replaces the value of an entry for which [`Entries::can_overwrite_block`] holds.
    pub fn overwrite_block(&mut self, address: Address, value: &[u8]) {
        let key_len = self.get(address).key_len;
        self.blocks.overwrite_from(self.block(address), key_len, value);
    }

    /// Writes over a part of the value of an entry that has a block.
    pub fn write_into_block(&mut self, address: Address, offset: usize, bytes: &[u8]) {
        let key_len = self.get(address).key_len;
        self.blocks.overwrite(self.block(address), key_len + offset, bytes);
    }

    /// Adds bytes behind a value that has a block, which grows in place where there is room.
    /// Returns how many were copied where there is none.
    pub fn append_to_block(&mut self, address: Address, addition: &[u8]) -> usize {
        debug_assert!(self.has_block(address));
        self.blocks.append(self.block(address), addition)
    }

    /// Whether the entry has a block.
    pub fn has_block(&self, address: Address) -> bool {
        self.marks(address).has_block()
    }

    /// Frees an entry.
    pub fn release(&mut self, address: Address) {
        if self.has_block(address) {
            self.blocks.release(self.block(address));
        }
        self.arena.release(address);
    }

    /// Gives up to about `count_max` pages and blocks back, for entries that are not needed any
    /// more. Returns how many.
    pub fn tear_down(&mut self, count_max: usize) -> usize {
        let count = self.arena.tear_down(count_max);
        count + self.blocks.tear_down(count_max.saturating_sub(count))
    }

    /// What the order of use needs to know of an entry.
    #[inline]
    pub fn standing(&self, address: Address) -> Standing {
        item::standing_of(self.arena.head(address), self.usual_epoch())
    }

    /// The neighbour that was used before.
    #[inline]
    pub fn older(&self, address: Address) -> Address {
        self.standing(address).older
    }

    /// The neighbour that was used after.
    #[inline]
    pub fn newer(&self, address: Address) -> Address {
        self.standing(address).newer
    }

    /// Sets the neighbour that was used before. Returns the entry's version, which is at hand and
    /// which the digest of the order wants.
    #[inline]
    pub fn set_older(&mut self, address: Address, older: Address) -> Version {
        let usual = self.usual_epoch();
        let head = self.arena.head_mut(address);
        item::set_older(head, older);
        item::version_of(head, usual)
    }

    /// Sets the neighbour that was used after, likewise.
    #[inline]
    pub fn set_newer(&mut self, address: Address, newer: Address) -> Version {
        let usual = self.usual_epoch();
        let head = self.arena.head_mut(address);
        item::set_newer(head, newer);
        item::version_of(head, usual)
    }

    /// Gives an entry `older` for its only neighbour. Returns how it stands then.
    #[inline]
    pub fn link_behind(&mut self, address: Address, older: Address) -> Standing {
        let usual = self.usual_epoch();
        let head = self.arena.head_mut(address);
        item::set_older(head, older);
        item::set_newer(head, Address::NONE);
        item::standing_of(head, usual)
    }

    /// The deadline alone, or [`NO_DEADLINE`].
    #[inline(always)]
    pub fn deadline(&self, address: Address) -> u64 {
        let item = self.arena.item(address);
        item::deadline_of(item, Marks::of(item))
    }

    /// The flags alone.
    #[inline(always)]
    pub fn flags(&self, address: Address) -> u32 {
        let item = self.arena.item(address);
        item::flags_of(item, Marks::of(item))
    }

    /// The version alone.
    #[inline]
    pub fn version(&self, address: Address) -> Version {
        item::version_of(self.arena.head(address), self.usual_epoch())
    }

    /// When the entry was used, in the counting of `touches`: [`USED_BITS`] of it.
    #[inline]
    pub fn used(&self, address: Address) -> u16 {
        item::used_of(self.arena.head(address))
    }

    /// Sets when the entry was used.
    #[inline]
    pub fn set_used(&mut self, address: Address, used: u16) {
        item::set_used(self.arena.head_mut(address), used);
    }

    /// The number of the last snapshot that the entry is no part of any more.
    #[inline]
    pub fn snapshot(&self, address: Address) -> u8 {
        self.marks(address).snapshot()
    }

    /// Sets that number, which is [`SNAPSHOT_MAX`] at most.
    #[inline]
    pub fn set_snapshot(&mut self, address: Address, number: u8) {
        item::set_snapshot(self.arena.head_mut(address), number);
    }

    /// Sets it for all entries, in the order of memory, which costs a tenth of that of use.
    pub fn set_all_snapshots(&mut self, number: u8) {
        let mut next = self.next_in_memory(Address::FIRST);
        while let Some(address) = next {
            self.set_snapshot(address, number);
            next = self.next_in_memory(address.following());
        }
    }

    /// Whether the entry was read since the hand passed.
    #[inline]
    pub fn is_visited(&self, address: Address) -> bool {
        self.marks(address).is_visited()
    }

    #[inline]
    pub fn set_visited(&mut self, address: Address, is_visited: bool) {
        item::set_visited(self.arena.head_mut(address), is_visited);
    }

    /// The place in the expiry index, or [`NO_PLACE`].
    #[inline]
    pub fn due(&self, address: Address) -> u32 {
        item::due_of(self.arena.item(address))
    }

    /// Sets the place in the expiry index of an entry that has a deadline.
    #[inline]
    pub fn set_due(&mut self, address: Address, place: u32) {
        item::set_due(self.arena.item_mut(address), place);
    }

    /// Asks for an entry's header, which may begin on one cache line and end on the next. The entry
    /// may be gone, and its memory as well.
    #[inline(always)]
    pub fn prefetch_head(&self, address: Address) {
        self.arena.prefetch(address, item::HEADER_BYTES - 1);
    }

    /// Asks for the first two cache lines of an entry. Most have no more, or one more.
    #[inline(always)]
    pub fn prefetch_start(&self, address: Address) {
        self.arena.prefetch(address, LINE_BYTES);
    }

    /// Asks for the end of an entry, which its beginning tells. Returns what else that tells: its
    /// neighbours, the older one first.
    #[inline(always)]
    pub fn prefetch_end(&self, address: Address) -> [Address; 2] {
        let item = self.arena.item(address);
        let (marks, neighbours) = (Marks::of(item), item::neighbours_of(item));
        let end = marks.data_at() + item::key_len_of(item, marks) + marks.value_len();
        prefetch_at(item, end - 1);
        neighbours
    }

    /// Asks for what tells where an entry's block lies, if it has one.
    pub fn prefetch_block_place(&self, address: Address) {
        if self.has_block(address) {
            self.blocks.prefetch_place(self.block(address));
        }
    }

    /// The first entry at or behind an address in memory.
    pub fn next_in_memory(&self, from: Address) -> Option<Address> {
        self.arena.next_in_use(from)
    }

    /// Flips a bit of an entry's value or key: damage, for tests.
    #[cfg(any(test, feature = "defects"))]
    pub fn flip_bit(&mut self, address: Address, nth_byte: usize) {
        if self.has_block(address) {
            self.blocks.flip_bit(self.block(address), nth_byte);
            return;
        }
        let length = self.get(address).data().len();
        if length > 0 {
            let at = self.marks(address).data_at();
            self.arena.item_mut(address)[at + nth_byte % length] ^= 1;
        }
    }

    /// Chunks of small blocks, for tests.
    #[cfg(test)]
    pub fn small_chunks(&self) -> usize {
        self.blocks.small_chunks()
    }

    /// Pages of the arena, for tests.
    #[cfg(test)]
    pub fn pages(&self) -> usize {
        self.arena.pages()
    }

    /// Whether there may be entries, blocks or parts of collections to move.
    pub fn may_be_sparse(&self) -> bool {
        self.arena.may_be_sparse() || self.blocks.is_sparse() || self.is_relocation_due()
    }

    /// Moves some blocks to where they leave less unused.
    pub fn move_blocks(&mut self) {
        self.blocks.move_some();
    }

    /// Checks the arena and the blocks, for tests.
    pub fn check(&self) {
        self.arena.check();
        self.blocks.check();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Index;

    fn content<'a>(key: &'a [u8], value: &'a [u8], flags: u32, deadline: u64) -> Content<'a> {
        Content { version: Version(7), flags, deadline, key, value: [value, &[]] }
    }

    fn assert_is(entry: Entry<'_>, content: &Content<'_>) {
        assert_eq!(entry.version(), content.version);
        assert_eq!(entry.flags(), content.flags);
        assert_eq!(entry.deadline(), content.deadline);
        assert_eq!(entry.key(), content.key);
        assert_eq!(entry.value(), content.value.concat());
        assert_eq!(entry.shape(), content.shape());
        assert_eq!(entry.term(), entry.term_anew());
    }

    #[test]
    fn an_entry_of_any_shape_is_what_was_written_and_keeps_its_links_when_rewritten() {
        let long = vec![b'x'; 70_000];
        let mut shapes = Vec::new();
        for key_len in [0, 1, 16, 255, 256, 5_000, 65_535] {
            for value_len in [0, 1, 64, 200, 3_000, 4_060, 4_096, 70_000] {
                for flags in [0, 9] {
                    for deadline in [1_000, NO_DEADLINE] {
                        shapes.push((key_len, value_len, flags, deadline));
                    }
                }
            }
        }
        let mut entries = Entries::new();
        for (number, &(key_len, value_len, flags, deadline)) in shapes.iter().enumerate() {
            let version = Version::new(number as u64 % 3, Index(8), number);
            let first = content(&long[..key_len], &long[..value_len], flags, deadline);
            let first = Content { version, ..first };
            let mut address = entries.insert(&first);
            assert_is(entries.get(address), &first);
            let (older, newer) = (Address::from_bits(11), Address::from_bits(12));
            entries.set_older(address, older);
            entries.set_newer(address, newer);
            entries.set_visited(address, true);
            entries.set_used(address, 500);
            entries.set_due(address, 77);
            for step in [1, 5, 13, 101] {
                let (_, value_len, flags, deadline) = shapes[(number + step) % shapes.len()];
                let version = Version::new(step as u64 % 4, Index(9), number);
                let next = content(&long[..key_len], &long[..value_len], flags, deadline);
                let next = Content { version, ..next };
                let had_deadline = entries.get(address).shape().has_deadline;
                let moved = entries.rewrite(address, &next);
                if moved != address {
                    entries.release(address);
                }
                address = moved;
                assert_is(entries.get(address), &next);
                assert_eq!((entries.older(address), entries.newer(address)), (older, newer));
                assert_eq!((entries.is_visited(address), entries.used(address)), (true, 500));
                if had_deadline && deadline != NO_DEADLINE {
                    assert_eq!(entries.due(address), 77);
                }
                entries.set_due(address, 77);
            }
            let renewed = entries.set_version_and_deadline(address, Version(1 << 60 | 3), 9);
            if renewed != address {
                entries.release(address);
            }
            let entry = entries.get(renewed);
            assert_eq!((entry.version(), entry.deadline()), (Version(1 << 60 | 3), 9));
            assert_eq!((entry.key(), entry.term()), (first.key, entry.term_anew()));
            let copied = entries.copy(renewed);
            entries.release_moved(renewed);
            assert_eq!(entries.get(copied).key(), first.key);
            assert_eq!(entries.older(copied), older);
            entries.check();
            if number % 3 == 0 {
                entries.release(copied);
            }
        }
        entries.check();
    }

    #[test]
    fn keys_of_any_length_that_differ_in_one_byte_are_told_apart() {
        let mut entries = Entries::new();
        for length in 0..70 {
            let key = vec![b'k'; length];
            let address = entries.insert(&content(&key, b"k", 0, NO_DEADLINE));
            assert!(entries.is_key(address, &key));
            for place in 0..length {
                let mut other = key.clone();
                other[place] = b'x';
                assert!(!entries.is_key(address, &other), "byte {place} of {length}");
            }
        }
    }

    #[test]
    fn a_small_entry_takes_no_more_than_twenty_eight_bytes_beside_key_and_value() {
        for value_len in [64, 200] {
            let shape = Shape { key_len: 16, value_len, has_deadline: false, has_flags: false };
            let beside = shape.accounted_bytes() - 16 - value_len as u64;
            assert!(beside <= 28, "{beside} bytes beside a value of {value_len}");
        }
    }
}
