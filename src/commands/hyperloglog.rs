//! PFADD, PFCOUNT and PFMERGE: how many different elements there were, to within a hundredth or so,
//! in a string of 16 KiB at most (P. Flajolet et al., "HyperLogLog", 2007).
//!
//! An element's hash chooses one of 16,384 registers, which keeps the longest row of zeros that the
//! rest of a hash has begun with. Hash and estimate are those of Redis, so that both count alike;
//! the estimate is that of O. Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches", 2017. The string is not Redis': as long as few registers are in use, it has three
//! bytes for each of them, in any order, and then a byte for all. So an element changes one byte or
//! adds three, and the log has to carry no more.
//!
//! These commands run on a copy of their keys, as [scripts](super::scripts) do.

use std::ops::Range;

use proto::resp::encode;
use proto::resp::request::Arguments;
use shards::command::{Expiry, Operation, SetCondition};

use super::Execution;
use super::scripts::rounds::Native;
use super::scripts::run_native;
use super::scripts::stage::Stage;

/// What the strings begin with: of few registers, and of all.
const FEW: &[u8] = b"HYLLs";
const ALL: &[u8] = b"HYLLd";
const REGISTER_BITS: u32 = 14;
const REGISTERS: usize = 1 << REGISTER_BITS;
/// Bits of a hash that are left for the row of zeros.
const ROW_BITS: usize = 64 - REGISTER_BITS as usize;
/// Registers in use up to which each has three bytes.
const FEW_MAX: usize = REGISTERS / 3;
/// With more elements than this it is faster to unpack few registers than to search them for each.
const SEARCHES_MAX: usize = 16;
const SEED: u64 = 0xadc8_3b19;
const NO_SKETCH: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";

/// What each register keeps.
type Registers = [u8; REGISTERS];

/// MurmurHash64A (A. Appleby), which Redis hashes elements with.
fn hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let mix = |word: u64| {
        let word = word.wrapping_mul(FACTOR);
        (word ^ word >> 47).wrapping_mul(FACTOR)
    };
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        hash = (hash ^ mix(u64::from_le_bytes(*word))).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> 47).wrapping_mul(FACTOR);
    hash ^ hash >> 47
}

/// The register of an element, and what it has to keep at least.
fn place(element: &[u8]) -> (u16, u8) {
    let hash = hash(element);
    let row = hash >> REGISTER_BITS | 1 << ROW_BITS;
    ((hash % REGISTERS as u64) as u16, row.trailing_zeros() as u8 + 1)
}

/// The registers where they lie in a string. No row is longer than there can be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sketch<'a> {
    /// Number and row of those in use.
    Few(&'a [[u8; 3]]),
    All(&'a [u8; REGISTERS]),
}

impl<'a> Sketch<'a> {
    /// Somebody may have written the string himself. If he names a register twice, it counts twice.
    fn of(value: &'a [u8]) -> Result<Self, &'static str> {
        let few = value.strip_prefix(FEW).or(value.is_empty().then_some(value));
        // Loops that cannot end early take many bytes at a time.
        let (sketch, high, row) = if let Some((few, [])) = few.map(<[u8]>::as_chunks)
            && few.len() <= FEW_MAX
        {
            let (high, row) =
                few.iter().fold((0, 0), |most, &[_, high, row]| (high | most.0, row.max(most.1)));
            (Sketch::Few(few), high, row)
        } else {
            let all = value.strip_prefix(ALL).ok_or(NO_SKETCH)?;
            let sketch = Sketch::All(all.try_into().map_err(|_| NO_SKETCH)?);
            (sketch, 0, all.iter().fold(0, |most, &row| row.max(most)))
        };
        let is_sound = usize::from(high) < REGISTERS >> 8 && usize::from(row) <= ROW_BITS + 1;
        if is_sound { Ok(sketch) } else { Err(NO_SKETCH) }
    }

    /// Lets registers keep at least what these do.
    fn add_to(self, registers: &mut Registers) {
        match self {
            Sketch::Few(few) => {
                for &[low, high, row] in few {
                    note(registers, (u16::from_le_bytes([low, high]), row));
                }
            }
            Sketch::All(all) => {
                registers.iter_mut().zip(all).for_each(|(row, &other)| *row = other.max(*row));
            }
        }
    }

    /// How many registers keep a row of each length.
    fn histogram(self) -> [f64; ROW_BITS + 2] {
        // Most rows are of a few lengths, and each addition to a count would wait for the last.
        const LANES: usize = 8;
        const LENGTHS: usize = (ROW_BITS + 2).next_power_of_two();
        let mut counts = [[0_u32; LANES]; LENGTHS];
        match self {
            Sketch::Few(few) => {
                counts[0][0] = (REGISTERS - few.len()) as u32;
                for (place, &[_, _, row]) in few.iter().enumerate() {
                    counts[usize::from(row) % LENGTHS][place % LANES] += 1;
                }
            }
            Sketch::All(all) => {
                for rows in all.as_chunks::<LANES>().0 {
                    for (lane, &row) in rows.iter().enumerate() {
                        counts[usize::from(row) % LENGTHS][lane] += 1;
                    }
                }
            }
        }
        std::array::from_fn(|row| f64::from(counts[row].iter().sum::<u32>()))
    }
}

/// Notes rows in the string of a sketch, which is not empty. Returns the part that has changed,
/// if any.
fn note_all(
    value: &mut Vec<u8>,
    places: impl ExactSizeIterator<Item = (u16, u8)>,
) -> Result<Option<Range<usize>>, &'static str> {
    let sketch = Sketch::of(value)?;
    if let Sketch::Few(few) = sketch
        && places.len() > SEARCHES_MAX.min(FEW_MAX - few.len())
    {
        let mut registers = [0; REGISTERS];
        sketch.add_to(&mut registers);
        if places.filter(|&place| note(&mut registers, place)).count() == 0 {
            return Ok(None);
        }
        *value = encode_registers(&registers);
        return Ok(Some(0..value.len()));
    }
    let changes = places.filter_map(|place| note_in_string(value, place));
    Ok(changes.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end)))
}

/// The same for one row, in a string that is sound and has room for it.
fn note_in_string(value: &mut Vec<u8>, (register, row): (u16, u8)) -> Option<Range<usize>> {
    let [low, high] = register.to_le_bytes();
    let known_at = match value.strip_prefix(FEW).map(<[u8]>::as_chunks::<3>) {
        Some((few, _)) => {
            let place = few.iter().position(|used| used[..2] == [low, high]);
            place.map(|place| FEW.len() + 3 * place + 2)
        }
        None => Some(ALL.len() + usize::from(register)),
    };
    match known_at {
        Some(at) if value[at] >= row => None,
        Some(at) => {
            value[at] = row;
            Some(at..at + 1)
        }
        None => {
            value.extend_from_slice(&[low, high, row]);
            Some(value.len() - 3..value.len())
        }
    }
}

fn encode_registers(registers: &Registers) -> Vec<u8> {
    let used = registers.iter().filter(|row| **row > 0).count();
    if used > FEW_MAX {
        return [ALL, registers].concat();
    }
    let few = (0_u16..).zip(registers).filter(|(_, row)| **row > 0).flat_map(|(register, row)| {
        let [low, high] = register.to_le_bytes();
        [low, high, *row]
    });
    FEW.iter().copied().chain(few).collect()
}

/// Notes a row, and says whether it is news.
fn note(registers: &mut Registers, (register, row): (u16, u8)) -> bool {
    let known = &mut registers[usize::from(register)];
    let is_news = row > *known;
    *known = row.max(*known);
    is_news
}

/// Adds the share of the registers that keep nothing (`sigma`), or the most there can be (`tau`).
fn sigma(mut share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut weight, mut sum) = (1.0, share);
    loop {
        share *= share;
        let before = sum;
        sum += share * weight;
        weight += weight;
        if sum == before {
            return sum;
        }
    }
}

fn tau(mut share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut weight, mut sum) = (1.0, 1.0 - share);
    loop {
        share = share.sqrt();
        let before = sum;
        weight *= 0.5;
        sum -= (1.0 - share) * (1.0 - share) * weight;
        if sum == before {
            return sum / 3.0;
        }
    }
}

/// How many different elements there were, about.
fn estimate(sketch: Sketch<'_>) -> u64 {
    let counts = sketch.histogram();
    let all = REGISTERS as f64;
    let mut sum = all * tau((all - counts[ROW_BITS + 1]) / all);
    for count in counts[1..=ROW_BITS].iter().rev() {
        sum = (sum + count) * 0.5;
    }
    sum += all * sigma(counts[0] / all);
    (0.5 / std::f64::consts::LN_2 * all * all / sum).round() as u64
}

/// Lets a key have this string. It keeps its deadline.
fn write(stage: &mut Stage<'_>, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
    let (condition, expiry) = (SetCondition::Always, Expiry::Keep);
    stage.write(key, Operation::Set { value, flags: 0, condition, expiry, return_old: false })
}

/// PFADD key \[element ...\]
pub(super) fn add(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let run = Native::new(|stage, arguments, _, out| {
        let key = arguments.at(1);
        let mut value = stage.string(key)?;
        let is_new = value.is_empty();
        if is_new {
            value.extend_from_slice(FEW);
        }
        let changed = note_all(&mut value, arguments.iter().skip(2).map(place))?;
        let is_news = changed.is_some() || is_new && !stage.has(key);
        match changed {
            // A part alone is no sketch, should the rest be gone.
            Some(part) if part.start > 0 && !is_new && !stage.may_have_expired() => {
                let (offset, value) = (part.start as u32, &value[part]);
                stage.write(key, Operation::Overwrite { offset, value })?;
            }
            _ if is_news => write(stage, key, &value)?,
            _ => {}
        }
        encode::integer(out, i64::from(is_news));
        Ok(())
    });
    run_native(execution, &[arguments.at(1)], run);
}

/// What the keys have seen together.
fn together(stage: &mut Stage<'_>, keys: Arguments<'_>) -> Result<Registers, &'static str> {
    let mut all = [0; REGISTERS];
    for key in keys.iter() {
        Sketch::of(&stage.string(key)?)?.add_to(&mut all);
    }
    Ok(all)
}

/// PFCOUNT key \[key ...\]
pub(super) fn count(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let keys: Vec<&[u8]> = arguments.iter().skip(1).collect();
    let run = Native::new(|stage, arguments, _, out| {
        let keys = arguments.from(1);
        let count = match keys.len() {
            1 => estimate(Sketch::of(&stage.string(keys.at(0))?)?),
            _ => estimate(Sketch::All(&together(stage, keys)?)),
        };
        encode::integer(out, count as i64);
        Ok(())
    });
    run_native(execution, &keys, run);
}

/// PFMERGE destination \[key ...\]
pub(super) fn merge(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let keys: Vec<&[u8]> = arguments.iter().skip(1).collect();
    let run = Native::new(|stage, arguments, _, out| {
        let all = together(stage, arguments.from(1))?;
        write(stage, arguments.at(1), &encode_registers(&all))?;
        encode::ok(out);
        Ok(())
    });
    run_native(execution, &keys, run);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(value: &[u8]) -> Result<Registers, &'static str> {
        let mut registers = [0; REGISTERS];
        Sketch::of(value)?.add_to(&mut registers);
        Ok(registers)
    }

    #[test]
    fn the_parts_that_have_changed_make_the_whole_sketch_and_one_element_changes_few_bytes() {
        for at_once in [1, 3, SEARCHES_MAX + 1] {
            let (mut value, mut replica) = (FEW.to_vec(), FEW.to_vec());
            let (mut registers, mut carried_bytes) = ([0; REGISTERS], 0);
            // Some come twice.
            let places: Vec<_> =
                (0..12_000_u32).map(|n| place(&(n - n / 4).to_le_bytes())).collect();
            for (step, places) in places.chunks(at_once).enumerate() {
                let news = places.iter().filter(|&&place| note(&mut registers, place)).count();
                let changed = note_all(&mut value, places.iter().copied()).expect("a sketch");
                assert_eq!(changed.is_some(), news > 0);
                let part = changed.unwrap_or_default();
                carried_bytes += part.len();
                replica.resize(replica.len().max(part.end), 0);
                replica[part.clone()].copy_from_slice(&value[part]);
                assert!(replica == value, "step {step} with {at_once}");
                if step % 100 == 0 {
                    assert!(decode(&value) == Ok(registers));
                    let counted = Sketch::of(&value).map(Sketch::histogram);
                    assert_eq!(counted, Ok(Sketch::All(&registers).histogram()));
                }
            }
            assert!(value.starts_with(ALL));
            assert!(at_once > 1 || carried_bytes < 4 * REGISTERS, "{carried_bytes}");
        }
    }

    #[test]
    fn it_counts_to_within_a_few_hundredths_however_many_there_are() {
        let mut registers = [0; REGISTERS];
        let mut next = 0_u64;
        for count in [0, 1, 10, 100, 1_000, 10_000, 100_000, 1_000_000] {
            while next < count {
                note(&mut registers, place(&next.to_le_bytes()));
                next += 1;
            }
            let found = estimate(Sketch::All(&registers));
            assert!(found.abs_diff(count) <= count / 30, "{found} instead of {count}");
            assert_eq!(decode(&encode_registers(&registers)).as_ref(), Ok(&registers));
            assert!(encode_registers(&registers).len() <= ALL.len() + REGISTERS);
        }
    }

    #[test]
    fn another_string_is_no_sketch() {
        let beyond = b"HYLLs\x00\x40\x01";
        for value in [&b"value"[..], b"HYLL", b"HYLLs12", b"HYLLs12\xff", b"HYLLd", beyond] {
            assert_eq!(decode(value), Err(NO_SKETCH));
        }
        let too_many = [FEW, &[1; 3 * (FEW_MAX + 1)]].concat();
        let too_long = [ALL, &[ROW_BITS as u8 + 2; REGISTERS]].concat();
        assert!(Sketch::of(&too_many).is_err() && Sketch::of(&too_long).is_err());
        assert_eq!(decode(b""), Ok([0; REGISTERS]));
    }
}
