//! Patterns of KEYS, SCAN and PSUBSCRIBE, as Redis reads them: `*`, `?`, `[a-z]`, `[^a]` and `\`
//! before what is to be taken as it is.
//!
//! [`matches()`] prepares nothing, and is for one name. Where a `*` has to take more, only the last
//! one is tried again: earlier ones could not do better. So it takes no longer than the length of
//! the pattern times that of the name.
//!
//! That would be seconds for the names of one reply. Those go through a [`Pattern`], which looks at
//! each of their bytes once, and keeps a bit for each place that the pattern may have come to:
//! Shift-And with loops for stars (Baeza-Yates and Gonnet, *A new approach to text searching*,
//! 1992).

use std::ops::RangeInclusive;

/// Places of a pattern that are followed in one step.
pub const PLACES_PER_STEP: usize = u64::BITS as usize;

/// A pattern that is prepared for many names. It takes 2 KiB for each [`PLACES_PER_STEP`] bytes.
#[derive(Debug)]
pub struct Pattern {
    words: Vec<Word>,
    /// The place behind all of it: how many bytes it stands for without its stars.
    end: usize,
}

/// Some places of a pattern, a bit for each.
#[derive(Debug)]
struct Word {
    /// For each byte: the places to which it leads from the one before.
    reached_by: [u64; 256],
    /// Those with a star, which no byte has to leave.
    starred: u64,
    /// Those to which the name so far may have led.
    reached: u64,
}

impl Word {
    const EMPTY: Word = Word { reached_by: [0; 256], starred: 0, reached: 0 };
}

impl Pattern {
    /// Any bytes are a pattern.
    pub fn new(mut rest: &[u8]) -> Self {
        let mut pattern = Pattern { words: vec![Word::EMPTY], end: 0 };
        while let Some(&first) = rest.first() {
            if first == b'*' {
                pattern.words[pattern.end / PLACES_PER_STEP].starred |= bit(pattern.end);
                rest = &rest[1..];
                continue;
            }
            pattern.end += 1;
            let (word, place) = (pattern.end / PLACES_PER_STEP, bit(pattern.end));
            pattern.words.resize_with(word + 1, || Word::EMPTY);
            let reached_by = &mut pattern.words[word].reached_by;
            let (is_negated, length) = read_place(rest, |bytes| {
                let bytes = usize::from(*bytes.start())..=usize::from(*bytes.end());
                reached_by[bytes].iter_mut().for_each(|places| *places |= place);
            });
            if is_negated {
                reached_by.iter_mut().for_each(|places| *places ^= place);
            }
            rest = &rest[length..];
        }
        pattern
    }

    /// Whether it matches the whole of `name`.
    pub fn matches(&mut self, name: &[u8]) -> bool {
        if name.len() < self.end {
            return false;
        }
        let (last, end) = (self.words.len() - 1, bit(self.end));
        self.words.iter_mut().for_each(|word| word.reached = 0);
        self.words[0].reached = bit(0);
        for &byte in name {
            if self.words[last].reached & self.words[last].starred & end != 0 {
                return true;
            }
            let (mut carry, mut any) = (0, 0);
            for word in &mut self.words {
                let next = word.reached << 1 | carry;
                carry = word.reached >> (PLACES_PER_STEP - 1);
                word.reached =
                    next & word.reached_by[usize::from(byte)] | word.reached & word.starred;
                any |= word.reached;
            }
            if any == 0 {
                return false;
            }
        }
        self.words[last].reached & end != 0
    }
}

/// That of a place within its word.
fn bit(place: usize) -> u64 {
    1 << (place % PLACES_PER_STEP)
}

/// Whether `pattern` matches the whole of `name`.
pub fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let (mut pattern_at, mut name_at) = (0, 0);
    // Behind the last star, and how much of the name it has taken.
    let mut retry = None;
    loop {
        let rest = &pattern[pattern_at..];
        if rest.first() == Some(&b'*') {
            pattern_at += 1;
            retry = Some((pattern_at, name_at));
            continue;
        }
        let Some(byte) = name.get(name_at) else { return rest.is_empty() };
        let mut is_in = false;
        let (is_negated, length) = read_place(rest, |bytes| is_in |= bytes.contains(byte));
        if is_in != is_negated {
            pattern_at += length;
            name_at += 1;
        } else if let Some((behind, taken)) = &mut retry {
            *taken += 1;
            (pattern_at, name_at) = (*behind, *taken);
        } else {
            return false;
        }
    }
}

/// Tells `each` of the bytes that the start of `pattern`, which is no star, names for one byte.
/// Returns whether it stands for all others instead, and its length.
#[inline]
fn read_place(pattern: &[u8], mut each: impl FnMut(RangeInclusive<u8>)) -> (bool, usize) {
    let (byte, length) = match *pattern {
        [] => return (false, 0),
        [b'?', ..] => return (true, 1),
        [b'[', ..] => return read_class(pattern, each),
        [b'\\', escaped, ..] => (escaped, 2),
        [literal, ..] => (literal, 1),
    };
    each(byte..=byte);
    (false, length)
}

/// The same for a class in brackets. One that has no end goes on to that of the pattern.
fn read_class(pattern: &[u8], mut each: impl FnMut(RangeInclusive<u8>)) -> (bool, usize) {
    let is_negated = pattern.get(1) == Some(&b'^');
    let mut position = if is_negated { 2 } else { 1 };
    loop {
        let (bytes, length) = match pattern[position..] {
            [] => return (is_negated, position),
            [b']', ..] => return (is_negated, position + 1),
            [b'\\', escaped, ..] => (escaped..=escaped, 2),
            [from, b'-', to, ..] => (from.min(to)..=from.max(to), 3),
            [literal, ..] => (literal..=literal, 1),
        };
        each(bytes);
        position += length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::tests::Shuffle;

    #[test]
    fn patterns_match_what_they_say() {
        for (pattern, matching, others) in [
            ("", &[""][..], &["a"][..]),
            ("*", &["", "a", "*"], &[]),
            ("a*b*c", &["abc", "aXbXc", "abbcc", "abcbc"], &["ab", "abcd", "xabc"]),
            ("a?c", &["abc", "a?c"], &["ac", "abbc"]),
            ("**a", &["a", "ba"], &["ab", ""]),
            ("[a-cx]", &["a", "b", "c", "x"], &["d", "-", ""]),
            ("[c-a]", &["b"], &["d"]),
            ("[^a-c]", &["d", "^"], &["a", ""]),
            ("[\\]-]", &["]", "-"], &["\\"]),
            ("[ab", &["a", "b"], &["c", "["]),
            ("\\*\\?", &["*?"], &["ab", "\\*"]),
            ("user:*:name", &["user:1:name", "user::name"], &["user:1:names"]),
        ] {
            let mut prepared = Pattern::new(pattern.as_bytes());
            for name in matching.iter().chain(others) {
                let expected = matching.contains(name);
                assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern}");
                assert_eq!(prepared.matches(name.as_bytes()), expected, "{pattern} {name}");
            }
        }
    }

    #[test]
    fn a_prepared_pattern_of_any_length_matches_the_same_names() {
        let parts: [(&[u8], &[u8]); 10] = [
            (b"a", b"a"),
            (b"b", b"b"),
            (b"?", b"\xff"),
            (b"*", b""),
            (b"*", b"aba"),
            (b"[ab]", b"b"),
            (b"[^a]", b"\0"),
            (b"[^a-bb]", b"c"),
            (b"[\xff-b]", b"\xff"),
            (b"\\*", b"*"),
        ];
        let (mut random, mut outcomes) = (Shuffle::new(1), [0; 2]);
        for round in 0..3_000 {
            let (mut pattern, mut fitting) = (Vec::new(), Vec::new());
            for _ in 0..random.below([8, 300][round % 2]) {
                let (part, bytes) = parts[random.below(parts.len())];
                pattern.extend_from_slice(part);
                fitting.extend_from_slice(bytes);
            }
            // It may end within a class, or behind a backslash.
            pattern.truncate(pattern.len().saturating_sub(random.below(8) / 6));
            let mut prepared = Pattern::new(&pattern);
            for _ in 0..4 {
                let expected = matches(&pattern, &fitting);
                assert_eq!(prepared.matches(&fitting), expected, "round {round}");
                outcomes[usize::from(expected)] += 1;
                fitting.insert(random.below(fitting.len() + 1), b"abc"[random.below(3)]);
            }
        }
        assert!(outcomes.iter().all(|&count| count > 3_000), "{outcomes:?}");
    }

    #[test]
    fn no_pattern_takes_for_ever() {
        let pattern = "*a".repeat(2_000);
        assert!(!matches(pattern.as_bytes(), &[b'a'; 1_999]));
        assert!(!matches(format!("{pattern}b").as_bytes(), &[b'a'; 10_000]));
    }
}
