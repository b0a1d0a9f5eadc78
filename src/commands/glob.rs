//! Patterns of KEYS and SCAN, as Redis reads them: `*`, `?`, `[a-z]`, `[^a]` and `\` before what is
//! to be taken as it is.
//!
//! Where a `*` has to take more, only the last one is tried again: earlier ones could not do
//! better. So no pattern takes longer than its length times that of the key.

/// Bytes of patterns that may be passed once more for the names of one reply: some tens of
/// milliseconds, in which the core hears nobody.
pub const RETRIED_BYTES_MAX: usize = 16 << 20;
/// The error of who asks for more.
pub const TAKES_TOO_LONG: &str = "ERR this pattern takes too long with names of this length";

/// Whether `pattern` matches the whole of `text`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_within(pattern, text, &mut { usize::MAX }) == Some(true)
}

/// The same, unless more than `left_bytes` of the pattern have to be passed again. They are counted
/// down.
pub fn matches_within(pattern: &[u8], text: &[u8], left_bytes: &mut usize) -> Option<bool> {
    let (mut pattern_at, mut text_at) = (0, 0);
    // Behind the last star, and how much of the text it has taken.
    let mut retry = None;
    loop {
        let rest = &pattern[pattern_at..];
        if rest.first() == Some(&b'*') {
            pattern_at += 1;
            retry = Some((pattern_at, text_at));
            continue;
        }
        let step = match text.get(text_at) {
            None if rest.is_empty() => return Some(true),
            None => return Some(false),
            Some(&byte) => one(rest, byte),
        };
        match (step, &mut retry) {
            (Some(length), _) => {
                pattern_at += length;
                text_at += 1;
            }
            (None, Some((behind, taken))) => {
                // A class is passed as a whole, also where it does not match.
                let class_bytes = if rest.first() == Some(&b'[') { one_of(rest, 0).1 } else { 0 };
                *left_bytes = left_bytes.checked_sub(pattern_at - *behind + class_bytes)?;
                *taken += 1;
                (pattern_at, text_at) = (*behind, *taken);
            }
            (None, None) => return Some(false),
        }
    }
}

/// The length of the part of `pattern` that stands for one byte, if it stands for this one.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'[', ..] => {
            let (is_in, length) = one_of(pattern, byte);
            is_in.then_some(length)
        }
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [literal, ..] => (*literal == byte).then_some(1),
    }
}

/// Whether a class in brackets has a byte, and its length. One that has no end goes on to that of
/// the pattern.
fn one_of(pattern: &[u8], byte: u8) -> (bool, usize) {
    let is_negated = pattern.get(1) == Some(&b'^');
    let mut position = if is_negated { 2 } else { 1 };
    let mut is_in = false;
    loop {
        match &pattern[position..] {
            [] => break,
            [b']', ..] => {
                position += 1;
                break;
            }
            [b'\\', escaped, ..] => {
                is_in |= *escaped == byte;
                position += 2;
            }
            [from, b'-', to, ..] => {
                is_in |= (*from.min(to)..=*from.max(to)).contains(&byte);
                position += 3;
            }
            [literal, ..] => {
                is_in |= *literal == byte;
                position += 1;
            }
        }
    }
    (is_in != is_negated, position)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            for text in matching {
                assert!(matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
            }
            for text in others {
                assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
            }
        }
    }

    #[test]
    fn only_what_is_passed_again_counts_against_a_limit() {
        let (text, mut left_bytes) = ([b'a'; 100_000], 1_000_000);
        assert_eq!(matches_within(b"*b", &text, &mut 0), Some(false));
        assert_eq!(matches_within(b"*aab", &text, &mut left_bytes), Some(false));
        let any_case = format!("*{}*", "[bB]".repeat(20));
        assert_eq!(matches_within(any_case.as_bytes(), &text, &mut left_bytes), Some(false));
        let pattern = format!("*{}b", "a".repeat(1_000));
        assert_eq!(matches_within(pattern.as_bytes(), &text, &mut left_bytes), None);
    }

    #[test]
    fn no_pattern_takes_for_ever() {
        let pattern = "*a".repeat(2_000);
        assert!(!matches(pattern.as_bytes(), &[b'a'; 1_999]));
        assert!(!matches(format!("{pattern}b").as_bytes(), &[b'a'; 10_000]));
    }
}
