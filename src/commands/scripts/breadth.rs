//! How many keys the rounds of a line read.
//!
//! A round reads the keys of all its scripts before it knows how long their values are, or how long
//! the scripts take. What it cannot use is read again by the next one, so a long line would be read
//! whole for every few scripts. Its rounds learn from each other instead. Keys are counted and not
//! scripts, since any number of those may share one.
//!
//! Nothing is kept of a line that has run empty, but what the way from its leader has taught it:
//! scripts that fail together leave it empty, and come again together (ADR 97).

use shards::transaction::TRANSACTION_COMMANDS_MAX;

use super::rounds::FOUND_BYTES_MAX;

/// Different keys of a round. One script may have as many; with the others there is room for what
/// they write.
const ROUND_KEYS_MAX: usize = TRANSACTION_COMMANDS_MAX / 2;
/// The next round reads so many times the keys that one had time for: it may have lost its CPU.
const SPARE_TIMES: usize = 4;

/// How many different keys the next round reads, unless its first script has more.
#[derive(Clone, Copy, Debug)]
pub(super) struct Breadth {
    keys_max: usize,
    is_of_way: bool,
}

impl Default for Breadth {
    fn default() -> Self {
        Breadth { keys_max: ROUND_KEYS_MAX, is_of_way: false }
    }
}

impl Breadth {
    /// Whether a round that has so many `keys` has room for a script with `named` ones, of which
    /// so many are `new` to it.
    pub fn admits(self, keys: usize, named: usize, new: impl FnOnce() -> usize) -> bool {
        let is_within = |added| added == 0 || keys + added <= self.keys_max;
        keys + named <= ROUND_KEYS_MAX && (is_within(named) || is_within(new()))
    }

    /// So many keys have had more `bytes` than a round takes. The next are to fill half of one.
    pub fn note_overflow(&mut self, keys: usize, bytes: u64) {
        let fitting = (keys * FOUND_BYTES_MAX / 2) as u64 / bytes.max(1);
        self.keys_max = self.keys_max.min(fitting as usize).max(1);
    }

    /// The way from the leader has had room for the values of so many keys only.
    pub fn note_no_room(&mut self, keys: usize) {
        self.keys_max = self.keys_max.min(keys / 2).max(1);
        self.is_of_way = true;
    }

    /// Whether it is narrow for that reason.
    pub fn is_of_way(self) -> bool {
        self.is_of_way && self.keys_max < ROUND_KEYS_MAX
    }

    /// A round has read so many keys and bytes.
    pub fn note_read(&mut self, keys: usize, bytes: usize) {
        if 2 * keys >= self.keys_max && bytes <= FOUND_BYTES_MAX / 4 {
            self.keys_max = (2 * self.keys_max).min(ROUND_KEYS_MAX);
        }
    }

    /// A round has had no time or room but for scripts with so many keys.
    pub fn note_cut(&mut self, keys: usize) {
        self.keys_max = self.keys_max.min(SPARE_TIMES * keys.max(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_whose_first_script_has_too_many_keys_takes_others_with_the_same_ones() {
        assert_eq!(
            [0, 1].map(|new| Breadth { keys_max: 4, is_of_way: false }.admits(10, 10, || new)),
            [true, false]
        );
    }

    #[test]
    fn rounds_widen_again_while_they_are_filled_with_short_values() {
        let mut breadth = Breadth::default();
        breadth.note_cut(1);
        for (keys, bytes, next) in [(4, 100, 8), (1, 100, 8), (8, FOUND_BYTES_MAX / 2, 8)] {
            breadth.note_read(keys, bytes);
            assert_eq!(breadth.keys_max, next, "behind {keys} keys with {bytes} bytes");
        }
        (0..20).for_each(|_| breadth.note_read(breadth.keys_max, 100));
        assert_eq!(breadth.keys_max, ROUND_KEYS_MAX);
    }
}
