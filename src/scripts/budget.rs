//! How long a script may take.
//!
//! Nobody else on the core is heard meanwhile. An [alarm](super::alarm) lets Lua ask whether its
//! [time](super::time_limits) is up. It cannot ask within a function of its library, and most of
//! those take as long as what they are given, which the limit of memory bounds. But a pattern can
//! take longer than anybody lives: each repetition tries all lengths, for each length of those
//! before it. So how long a search takes at worst is estimated beforehand.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::time_limits::ProcessorDeadline;

/// Steps that one search may take at worst: a tenth of a second.
const PATTERN_STEPS_MAX: u64 = 50_000_000;
/// Repetitions in one pattern. Lua's matcher calls itself for each, on the stack of the core.
const REPETITIONS_MAX: u32 = 200;
/// What it counts for that `gsub` puts a capture into a replacement, which may add no byte.
const CAPTURE_STEPS: u64 = 4;

/// Jumps that a script may have. Lua's compiler chains them, and passes by a whole chain for each.
const JUMPS_MAX: usize = 8_192;

/// What a run has left. The runs of a core share one, which each begins anew.
#[derive(Clone, Debug, Default)]
pub struct Budget {
    deadline: Rc<RefCell<Option<ProcessorDeadline>>>,
}

impl Budget {
    /// Begins a run that may take so much processor time.
    pub fn begin(&self, time: Duration) {
        self.deadline.replace_with(|former| Some(ProcessorDeadline::following(*former, time)));
    }

    /// Whether the run has taken as long as it may.
    pub fn is_over(&self) -> bool {
        self.deadline.borrow_mut().as_mut().is_some_and(ProcessorDeadline::has_passed)
    }
}

/// Looks whether there is time to search for `pattern`, which may be plain text, in one of so many
/// bytes, and to put `replacement` in every place. If so, there is for any shorter text.
///
/// # Errors
/// If not.
pub fn admit_search(
    pattern: &[u8],
    is_plain: bool,
    text_len: usize,
    replacement: &[u8],
) -> mlua::Result<()> {
    let steps = match is_plain {
        true => text_len as u64 * (1 + pattern.len() as u64 / 16),
        false => steps_at_worst(pattern, text_len),
    };
    let captures = replacement.iter().filter(|&&byte| byte == b'%').count() as u64;
    match steps.saturating_add((text_len as u64 + 1) * captures * CAPTURE_STEPS) {
        ..=PATTERN_STEPS_MAX => Ok(()),
        _ => {
            Err(mlua::Error::runtime("ERR this pattern may take too long in a text of this length"))
        }
    }
}

/// Looks whether a script can be compiled in time: nothing can end the compiler.
///
/// # Errors
/// The text of an error reply, if not.
pub fn admit_text(text: &[u8]) -> Result<(), String> {
    let words = text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    let jumps = words.filter(|word| matches!(*word, b"and" | b"or" | b"elseif" | b"break"));
    match jumps.count() {
        ..=JUMPS_MAX => Ok(()),
        _ => {
            Err(format!("ERR a script has up to {JUMPS_MAX} of `and`, `or`, `elseif` and `break`"))
        }
    }
}

/// How many steps a search takes at worst: as many as the text is long, to the power of how many
/// repetitions have anything behind them that can fail, and as often as there are places to begin.
fn steps_at_worst(pattern: &[u8], text_len: usize) -> u64 {
    let is_anchored = pattern.first() == Some(&b'^');
    let mut rest = if is_anchored { &pattern[1..] } else { pattern };
    let (mut repeated, mut tried_anew) = (0, 0);
    while let Some((&first, _)) = rest.split_first() {
        let length = match (first, rest.get(1)) {
            (b'(' | b')', _) => {
                rest = &rest[1..];
                continue;
            }
            // From one bracket to the other.
            (b'%', Some(b'b')) => 4,
            (b'%', _) => 2,
            (b'[', _) => class_len(rest),
            _ => 1,
        };
        tried_anew = repeated;
        let is_long = first == b'%' && matches!(rest.get(1), Some(b'b' | b'0'..=b'9'));
        rest = rest.get(length..).unwrap_or_default();
        // These cannot be repeated: a star behind them stands for itself.
        if is_long {
            repeated += 1;
            tried_anew = repeated;
        } else if let Some(b'*' | b'+' | b'-' | b'?') = rest.first() {
            rest = &rest[1..];
            repeated += 1;
        }
    }
    if repeated > REPETITIONS_MAX {
        return u64::MAX;
    }
    let exponent = tried_anew.max(1) + u32::from(!is_anchored && tried_anew > 0);
    let class_bytes = 1 + pattern.len() as u64 / 16;
    (text_len as u64 + 1).saturating_pow(exponent).saturating_mul(class_bytes)
}

/// The length of a class in brackets, the first byte of which may be a closing one.
fn class_len(pattern: &[u8]) -> usize {
    let first = if pattern.get(1) == Some(&b'^') { 2 } else { 1 };
    let mut position = first;
    while let Some(&byte) = pattern.get(position) {
        match byte {
            b']' if position > first => return position + 1,
            b'%' => position += 2,
            _ => position += 1,
        }
    }
    pattern.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_that_scripts_use_are_cheap_and_those_that_never_end_are_not() {
        for (pattern, text_len) in [
            ("%S+", 1 << 20),
            ("([^,]+)", 1 << 20),
            ("^(%w+)://([^/]+)(/.*)$", 200),
            ("(%w+)=(%w+)", 300),
            ("^%s*(.-)%s*$", 300),
            ("%d+%.%d+", 300),
            ("%b()", 3_000),
            ("[]%]-]x", 1 << 20),
            ("user:", 1 << 20),
        ] {
            let steps = steps_at_worst(pattern.as_bytes(), text_len);
            assert!(steps <= PATTERN_STEPS_MAX, "{pattern} {steps}");
        }
        let endless = format!("{}b", "a-".repeat(28));
        for (pattern, text_len) in [
            (&endless[..], 40),
            (".-x", 100_000),
            (".*.*.*x", 1_000),
            ("%b()", 400_000),
            ("%b()*", 400_000),
            ("[%][]-x", 100_000),
        ] {
            let steps = steps_at_worst(pattern.as_bytes(), text_len);
            assert!(steps > PATTERN_STEPS_MAX, "{pattern} {steps}");
        }
    }
}
