//! A sketch: how many different elements there were, to within a hundredth or so, in a string of
//! little more than 16 KiB (P. Flajolet et al., "HyperLogLog", 2007).
//!
//! An element's hash chooses one of 16,384 registers, which keeps the longest row of zeros that the
//! rest of a hash has begun with. Hash and estimate are those of Redis, so that both count alike;
//! the estimate is that of O. Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches", 2017. It depends only on how many registers keep a row of each length.
//!
//! The string is not Redis'. It has one of these forms, all persistent:
//!
//! | begins with | then has |
//! |--|--|
//! | `HYLLs` | register (2) and row (1) of those in use, in any order, while they are few |
//! | `HYLLc` | for each length of rows the registers with it (2), and a byte for each register |
//! | `HYLLd` | a byte for each register. Only read: it becomes the former when it changes |
//!
//! So neither an element nor the estimate passes by all registers. Who writes such a string himself
//! gets a wrong estimate, or `NotANumber`. Floating-point numbers have no part in what is written.

use super::Patch;
use crate::reply::Status;

const FEW: &[u8] = b"HYLLs";
const COUNTED: &[u8] = b"HYLLc";
const UNCOUNTED: &[u8] = b"HYLLd";
const REGISTER_BITS: u32 = 14;
const REGISTERS: usize = 1 << REGISTER_BITS;
/// Bits of a hash that are left for the row of zeros.
const ROW_BITS: usize = 64 - REGISTER_BITS as usize;
/// Lengths of rows, which count the bit that ends them; zero is none.
const LENGTHS: usize = ROW_BITS + 2;
/// Bytes in front of the registers of a string with counts.
const HEAD_BYTES: usize = COUNTED.len() + 2 * LENGTHS;
/// Registers in use up to which each has three bytes: all of them are passed by each time. Redis
/// changes its form at about as many.
const FEW_MAX: usize = 1_600;
/// The same in strings that were written before there were counts.
const FEW_READ_MAX: usize = REGISTERS / 3;
/// With more rows than this it is faster to unpack few registers than to search them for each.
const SEARCHES_MAX: usize = 16;
const SEED: u64 = 0xadc8_3b19;

/// A register and a row, as strings of few and the log have them.
type Row = [u8; 3];
/// How many registers keep a row of each length.
type Counts = [u16; LENGTHS];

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
fn row_of(element: &[u8]) -> Row {
    let hash = hash(element);
    let [low, high] = ((hash % REGISTERS as u64) as u16).to_le_bytes();
    [low, high, (hash >> REGISTER_BITS | 1 << ROW_BITS).trailing_zeros() as u8 + 1]
}

fn register_of([low, high, _]: Row) -> usize {
    usize::from(u16::from_le_bytes([low, high]))
}

/// Rows of registers that there are, and no longer than there can be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rows<'a>(&'a [Row]);

impl<'a> Rows<'a> {
    /// Those of some elements, put together in `room`: no more than there are registers.
    pub fn of_elements<'e>(
        elements: impl Iterator<Item = &'e [u8]>,
        room: &'a mut Vec<Row>,
    ) -> Self {
        *room = elements.map(row_of).collect();
        if room.len() > REGISTERS {
            let mut registers = Registers::default();
            registers.add_rows(room);
            *room = registers.rows().collect();
        }
        Rows(room)
    }

    /// `None` if the bytes are none, or more than there are registers.
    pub(super) fn of(bytes: &'a [u8]) -> Option<Self> {
        let (rows, []) = bytes.as_chunks() else { return None };
        // A loop that cannot end early takes many bytes at a time.
        let (high, row) =
            rows.iter().fold((0, 0), |most, &[_, high, row]| (high | most.0, row.max(most.1)));
        let are_sound = usize::from(high) < REGISTERS >> 8 && usize::from(row) < LENGTHS;
        (are_sound && rows.len() <= REGISTERS).then_some(Rows(rows))
    }

    pub(super) fn bytes(self) -> &'a [u8] {
        self.0.as_flattened()
    }
}

/// The registers where they lie in a string. A byte of all may be more than any row can.
#[derive(Clone, Copy, Debug)]
enum Sketch<'a> {
    Few(&'a [Row]),
    Counted(Counts, &'a [u8; REGISTERS]),
    Uncounted(&'a [u8; REGISTERS]),
}

impl<'a> Sketch<'a> {
    /// An empty string has seen nothing.
    fn of(value: &'a [u8]) -> Result<Self, Status> {
        let (form, rest) = value.split_at(value.len().min(FEW.len()));
        let sketch = match form {
            [] | FEW => Rows::of(rest)
                .filter(|rows| rows.0.len() <= FEW_READ_MAX)
                .map(|rows| Sketch::Few(rows.0)),
            COUNTED => Sketch::counted(rest),
            UNCOUNTED => rest.try_into().ok().map(Sketch::Uncounted),
            _ => None,
        };
        sketch.ok_or(Status::NotANumber)
    }

    fn counted(bytes: &'a [u8]) -> Option<Self> {
        let (head, all) = bytes.split_first_chunk::<{ 2 * LENGTHS }>()?;
        let counts: Counts =
            std::array::from_fn(|at| u16::from_le_bytes([head[2 * at], head[2 * at + 1]]));
        let are_all = counts.iter().map(|count| usize::from(*count)).sum::<usize>() == REGISTERS;
        are_all.then_some(Sketch::Counted(counts, all.try_into().ok()?))
    }

    /// Whether a row is longer than what its register keeps.
    fn is_news(self, row: Row) -> bool {
        let kept = match self {
            Sketch::Few(few) => place_among(few, row).map_or(0, |place| few[place][2]),
            Sketch::Counted(_, all) | Sketch::Uncounted(all) => all[register_of(row)],
        };
        row[2] > kept
    }

    fn counts(self) -> Counts {
        match self {
            Sketch::Counted(counts, _) => counts,
            Sketch::Uncounted(all) => count(all, |row| *row),
            Sketch::Few(few) => count(few, |row| row[2]),
        }
    }
}

fn place_among(few: &[Row], [low, high, _]: Row) -> Option<usize> {
    few.iter().position(|used| used[..2] == [low, high])
}

/// The counts where these registers keep such rows, and the others none.
fn count<T>(registers: &[T], row: impl Fn(&T) -> u8) -> Counts {
    // Most rows are of a few lengths, and each addition to a count would wait for the last.
    const LANES: usize = 8;
    let mut lanes = [[0_u16; LANES]; LENGTHS];
    lanes[0][0] = (REGISTERS - registers.len()) as u16;
    let mut add = |some: &[T]| {
        for (lane, register) in some.iter().enumerate() {
            lanes[usize::from(row(register)).min(LENGTHS - 1)][lane] += 1;
        }
    };
    let (whole, rest) = registers.as_chunks::<LANES>();
    whole.iter().for_each(|some| add(some));
    add(rest);
    lanes.map(|lanes| lanes.iter().sum())
}

/// A sketch unpacked, for what several have seen together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registers([u8; REGISTERS]);

impl Default for Registers {
    fn default() -> Self {
        Registers([0; REGISTERS])
    }
}

impl Registers {
    /// Lets them keep at least what those of a string do.
    ///
    /// # Errors
    /// `NotANumber` if that is no sketch.
    pub fn add(&mut self, value: &[u8]) -> Result<(), Status> {
        match Sketch::of(value)? {
            Sketch::Few(few) => _ = self.add_rows(few),
            Sketch::Counted(_, all) | Sketch::Uncounted(all) => {
                for (row, &other) in self.0.iter_mut().zip(all) {
                    *row = other.min(LENGTHS as u8 - 1).max(*row);
                }
            }
        }
        Ok(())
    }

    /// Returns whether one of them was news.
    fn add_rows(&mut self, rows: &[Row]) -> bool {
        rows.iter().fold(false, |has_news, &row| {
            let kept = &mut self.0[register_of(row)];
            has_news | (std::mem::replace(kept, row[2].max(*kept)) < row[2])
        })
    }

    /// Those in use.
    fn rows(&self) -> impl Iterator<Item = Row> {
        let used = (0_u16..).zip(&self.0).filter(|(_, row)| **row > 0);
        used.map(|(register, row)| [register as u8, (register >> 8) as u8, *row])
    }

    /// How many different elements there were, about.
    pub fn estimate(&self) -> u64 {
        estimate_by(count(&self.0, |row| *row))
    }

    /// The string that has them.
    pub fn encode(&self) -> Vec<u8> {
        let counts = count(&self.0, |row| *row);
        match REGISTERS - usize::from(counts[0]) <= FEW_MAX {
            true => FEW.iter().copied().chain(self.rows().flatten()).collect(),
            false => [COUNTED, counts.map(u16::to_le_bytes).as_flattened(), &self.0].concat(),
        }
    }
}

/// What becomes of a string, or of none, that gets these rows.
pub(super) fn add(value: Option<&[u8]>, Rows(rows): Rows<'_>) -> Result<Patch, Status> {
    let old = value.unwrap_or_default();
    let sketch = Sketch::of(old)?;
    let is_slow = matches!(sketch, Sketch::Few(_)) && rows.len() > SEARCHES_MAX;
    if value.is_some() && !is_slow && !rows.iter().any(|&row| sketch.is_news(row)) {
        return Ok(Patch::Pieces(Vec::new()));
    }
    Ok(match sketch {
        Sketch::Counted(counts, all) => add_to_counted(counts, all, rows),
        Sketch::Few(few) if !is_slow && few.len() + rows.len() <= FEW_MAX => {
            let mut few = few.to_vec();
            for &row in rows {
                match place_among(&few, row) {
                    Some(place) => few[place][2] = row[2].max(few[place][2]),
                    None => few.push(row),
                }
            }
            Patch::Whole([FEW, few.as_flattened()].concat())
        }
        _ => {
            let mut registers = Registers::default();
            registers.add(old)?;
            match registers.add_rows(rows) || value.is_none() {
                true => Patch::Whole(registers.encode()),
                false => Patch::Pieces(Vec::new()),
            }
        }
    })
}

/// The counts, and the registers from the first to the last that has news.
fn add_to_counted(mut counts: Counts, all: &[u8; REGISTERS], rows: &[Row]) -> Patch {
    let news = rows.iter().filter(|&&row| row[2] > all[register_of(row)]);
    let registers = news.clone().map(|&row| register_of(row));
    let Some((first, last)) = registers.clone().min().zip(registers.max()) else {
        return Patch::Pieces(Vec::new());
    };
    let mut changed = all[first..=last].to_vec();
    for &row in news {
        let kept = &mut changed[register_of(row) - first];
        let [former, longer] = [*kept, row[2].max(*kept)].map(usize::from);
        // Counts that somebody has made up may wrap, and are taken for none then.
        counts[former] = counts[former].wrapping_sub(1);
        counts[longer] = counts[longer].wrapping_add(1);
        *kept = longer as u8;
    }
    let counts = counts.map(u16::to_le_bytes).as_flattened().to_vec();
    Patch::Pieces(vec![(COUNTED.len(), counts), (HEAD_BYTES + first, changed)])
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

/// How many different elements a string has seen, about.
pub(super) fn estimate(value: &[u8]) -> Result<u64, Status> {
    Sketch::of(value).map(|sketch| estimate_by(sketch.counts()))
}

fn estimate_by(counts: Counts) -> u64 {
    let (counts, all) = (counts.map(f64::from), REGISTERS as f64);
    let mut sum = all * tau((all - counts[ROW_BITS + 1]) / all);
    for count in counts[1..=ROW_BITS].iter().rev() {
        sum = (sum + count) * 0.5;
    }
    sum += all * sigma(counts[0] / all);
    (0.5 / std::f64::consts::LN_2 * all * all / sum).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix;

    fn decode(value: &[u8]) -> Result<Registers, Status> {
        let mut registers = Registers::default();
        registers.add(value).map(|()| registers)
    }

    fn rows(numbers: std::ops::Range<u32>) -> Vec<Row> {
        numbers.map(|number| row_of(&number.to_le_bytes())).collect()
    }

    #[test]
    fn patches_keep_registers_and_counts_right_and_one_element_changes_few_bytes() {
        for at_once in [1, 3, SEARCHES_MAX + 1, 5_000] {
            let (mut value, mut registers) = (None::<Vec<u8>>, Registers::default());
            // Some come twice.
            let rows: Vec<_> =
                (0..12_000_u32).map(|n| row_of(&(n - n / 4).to_le_bytes())).collect();
            for (step, rows) in rows.chunks(at_once).enumerate() {
                let patch = add(value.as_deref(), Rows(rows)).expect("a sketch");
                assert_eq!(patch.is_empty(), !registers.add_rows(rows));
                let old = value.unwrap_or_default();
                if at_once == 1 && old.starts_with(COUNTED) {
                    let Patch::Pieces(pieces) = &patch else { panic!("all of it at {step}") };
                    assert!(
                        pieces.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() < HEAD_BYTES
                    );
                }
                let new = patch.applied_to(&old);
                if step * at_once % 100 < at_once {
                    assert!(decode(&new).as_ref() == Ok(&registers), "{step} with {at_once}");
                    let counts = Sketch::of(&new).map(Sketch::counts);
                    assert_eq!(counts, Ok(Sketch::Uncounted(&registers.0).counts()));
                }
                value = Some(new);
            }
            assert!(value.is_some_and(|value| value.starts_with(COUNTED)));
        }
    }

    #[test]
    fn it_counts_to_within_a_few_hundredths_however_many_there_are() {
        for count in [0, 1, 10, 100, 1_000, 10_000, 100_000, 1_000_000] {
            let (elements, mut room): (Vec<_>, _) =
                ((0..count).map(u32::to_le_bytes).collect(), vec![]);
            let rows = Rows::of_elements(elements.iter().map(|element| &element[..]), &mut room);
            assert_eq!(Rows::of(rows.bytes()), Some(rows));
            let value = add(None, rows).expect("a sketch").applied_to(b"");
            let found = estimate(&value).expect("a sketch");
            assert!(found.abs_diff(count.into()) <= u64::from(count) / 30, "{found} for {count}");
            assert_eq!(decode(&value).map(|registers| registers.estimate()), Ok(found));
        }
    }

    #[test]
    fn sketches_of_earlier_versions_are_read_and_get_counts_when_they_change() {
        let mut registers = Registers::default();
        registers.add_rows(&rows(0..5_000));
        let few: Vec<u8> = FEW.iter().copied().chain(registers.rows().flatten()).collect();
        for old in [few, [UNCOUNTED, &registers.0].concat()] {
            assert_eq!(estimate(&old), Ok(registers.estimate()));
            assert!(add(Some(&old), Rows(&rows(0..9))).is_ok_and(|patch| patch.is_empty()));
            let (mut more, others) = (registers.clone(), rows(5_000..5_009));
            more.add_rows(&others);
            assert_eq!(add(Some(&old), Rows(&others)), Ok(Patch::Whole(more.encode())));
        }
    }

    #[test]
    fn another_string_is_no_sketch_and_one_that_was_made_up_does_no_harm() {
        let too_many = [FEW, &[1; 3 * (FEW_READ_MAX + 1)]].concat();
        let without_counts = [COUNTED, &[0; 2 * LENGTHS], &[0; REGISTERS]].concat();
        let beyond = b"HYLLs\x00\x40\x01";
        let short =
            [&b"value"[..], b"HYLL", b"HYLLs12", b"HYLLs12\xff", b"HYLLd", b"HYLLc", beyond];
        for value in short.into_iter().chain([&too_many[..], &without_counts]) {
            assert_eq!(estimate(value), Err(Status::NotANumber));
        }
        assert_eq!(estimate(b""), Ok(0));
        let mut random = SplitMix(1);
        let bytes: Vec<u8> = (0..REGISTERS).map(|_| random.next() as u8).collect();
        for length in 0..LENGTHS {
            let mut counts = [0; LENGTHS];
            counts[length] = REGISTERS as u16;
            let counted = [COUNTED, counts.map(u16::to_le_bytes).as_flattened(), &bytes].concat();
            for value in [counted, [UNCOUNTED, &bytes].concat()] {
                assert!(estimate(&value).is_ok() && decode(&value).is_ok());
                let new = add(Some(&value), Rows(&rows(0..9_000))).expect("a sketch");
                let _ = estimate(&new.applied_to(&value));
            }
        }
    }
}
