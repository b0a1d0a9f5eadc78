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

/// Steps that one search may take at worst: a few tenths of a second.
const PATTERN_STEPS_MAX: u64 = 50_000_000;
/// To try an item of a pattern is a step. A byte of a class in brackets is one of so many parts.
const ITEM_PARTS: u64 = 4;
/// Repetitions in one pattern. Lua's matcher calls itself for each, on the stack of the core.
const REPETITIONS_MAX: u32 = 200;
/// What it counts for that `gsub` puts a capture into a replacement, which may add no byte.
const CAPTURE_STEPS: u64 = 4;
/// The same where that may be a position, which is printed as a number with a fraction would be.
const POSITION_STEPS: u64 = 128;
/// Captures become strings, which may all have one hash. To compare those of a text takes about the
/// square of how often it has so many bytes.
const COMPARED_BYTES: u64 = 256;
/// After how many values the clock is looked at while they are made. Lua's hash of a string takes
/// 32 of its bytes, so that each new one may have to be compared with all that there are.
const VALUES_PER_LOOK: usize = 16;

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

    /// Looks at the clock before every few values that are made; `count` is how many were.
    ///
    /// # Errors
    /// If the time is over.
    pub fn admit_value(&self, count: usize) -> mlua::Result<()> {
        match (count + 1).is_multiple_of(VALUES_PER_LOOK) && self.is_over() {
            true => Err(too_late()),
            false => Ok(()),
        }
    }
}

/// What a script is ended with when its time is over.
pub fn too_late() -> mlua::Error {
    mlua::Error::runtime("ERR the script takes too long and was ended")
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
    let has_position = captures > 0 && pattern.windows(2).any(|pair| pair == b"()");
    let capture_steps = if has_position { POSITION_STEPS } else { CAPTURE_STEPS };
    let put_in = (text_len as u64 + 1) * captures * capture_steps;
    let has_part = replacement.windows(2).any(|pair| matches!(pair, [b'%', b'1'..=b'9']));
    let compared = if has_part { (text_len as u64 / COMPARED_BYTES).pow(2) } else { 0 };
    match steps.saturating_add(put_in).saturating_add(compared) {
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

/// How many steps a search takes at worst. Each repetition with anything behind it that can fail is
/// a choice, and so is where to begin. All choices share the text, and each leads to a *run*: the
/// items up to the next repetition.
fn steps_at_worst(pattern: &[u8], text_len: usize) -> u64 {
    let is_anchored = pattern.first() == Some(&b'^');
    let mut rest = if is_anchored { &pattern[1..] } else { pattern };
    let (mut repeated, mut tried_anew) = (0, 0);
    let (mut run, mut former_runs, mut dearest_item) = (0, 0_u64, ITEM_PARTS);
    let tries = |repeated: u32| ways(text_len as u64 + 1, repeated + u32::from(!is_anchored));
    while let Some((&first, _)) = rest.split_first() {
        let (length, parts) = match (first, rest.get(1)) {
            (b'(' | b')', _) => {
                (rest, run) = (&rest[1..], run + ITEM_PARTS / 2);
                continue;
            }
            // From one bracket to the other.
            (b'%', Some(b'b')) => (4, ITEM_PARTS),
            (b'%', _) => (2, ITEM_PARTS),
            (b'[', _) => (class_len(rest), ITEM_PARTS + class_len(rest) as u64),
            _ => (1, ITEM_PARTS),
        };
        tried_anew = repeated;
        let is_long = first == b'%' && matches!(rest.get(1), Some(b'b' | b'0'..=b'9'));
        rest = rest.get(length..).unwrap_or_default();
        // The long ones cannot be repeated: a star behind them stands for itself.
        let is_repeated = !is_long && matches!(rest.first(), Some(b'*' | b'+' | b'-' | b'?'));
        rest = &rest[usize::from(is_repeated)..];
        if is_long || is_repeated {
            former_runs = former_runs.saturating_add(tries(repeated).saturating_mul(run + parts));
            (repeated, run) = (repeated + 1, 0);
        }
        if repeated > REPETITIONS_MAX {
            return u64::MAX;
        }
        if is_long {
            tried_anew = repeated;
        }
        (run, dearest_item) = (run + parts, dearest_item.max(parts));
    }
    let last_run = tries(tried_anew).saturating_mul(run);
    // A repetition at the end fails nowhere, and passes by the text once.
    let last_pass = (text_len as u64).saturating_mul(dearest_item);
    former_runs.saturating_add(last_run).saturating_add(last_pass) / ITEM_PARTS
}

/// In how many ways so many choices can take up to `bytes` together: a binomial coefficient.
fn ways(bytes: u64, choices: u32) -> u64 {
    let one_more = |ways: u64, choice| Some(ways.checked_mul(bytes + choice)? / choice);
    (1..=u64::from(choices)).try_fold(1, one_more).unwrap_or(u64::MAX)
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
            (r#""status":"(.-)""#, 6_000),
            (r#""user_id":"([^"]*)""#, 5_000),
            ("(%d+)-(%d+)-(%d+) (%d+):(%d+):(%d+)", 19),
            ("^a prefix that is as long as it likes, and tried in one place only", 1 << 20),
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
            (&".".repeat(1_000), 200_000),
            (&format!("^.-{}b", ".".repeat(1_000)), 200_000),
            (&format!("{}b", "()".repeat(32)), 4 << 20),
            (&format!("^[{}a]*", "b".repeat(1_000)), 1 << 20),
            (".-aaaaaaaaaaaab", 7_000),
        ] {
            let steps = steps_at_worst(pattern.as_bytes(), text_len);
            assert!(steps > PATTERN_STEPS_MAX, "{pattern} {steps}");
        }
    }
}
