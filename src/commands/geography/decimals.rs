//! Numbers with a fixed count of decimals, as `{:.17}` writes them.
//!
//! A search may find a hundred thousand places, and its core does nothing else until they are
//! written. The standard library takes about a microsecond for each coordinate, since it computes
//! with numbers of any length. Here the fraction times a power of ten fits into 128 bits, so the
//! result is as exact, and rounded to even likewise.

/// Decimals at most: ten to the power of that, times a mantissa, is below 2^110.
const DECIMALS_MAX: u32 = 17;
/// A sign, the digits of any `u64`, a point and the decimals.
const TEXT_BYTES_MAX: usize = 1 + 20 + 1 + DECIMALS_MAX as usize;
/// Bits of a mantissa that are stored.
const MANTISSA_BITS: u32 = f64::MANTISSA_DIGITS - 1;

/// The text of a number.
pub(super) struct Decimals {
    bytes: [u8; TEXT_BYTES_MAX],
    start: usize,
}

impl Decimals {
    /// With `COUNT` decimals. A whole part that does not fit into 64 bits, as no length on earth,
    /// is written as the largest that does.
    pub fn of<const COUNT: u32>(number: f64) -> Self {
        const { assert!(COUNT > 0 && COUNT <= DECIMALS_MAX) };
        let (whole, unit) = (number.abs() as u64, 10_u64.pow(COUNT));
        let fraction = rounded_product(number.abs() - whole as f64, unit);
        let mut text = Decimals { bytes: [0; TEXT_BYTES_MAX], start: TEXT_BYTES_MAX };
        text.prepend_digits(fraction % unit, COUNT);
        text.prepend(b'.');
        let whole = whole.saturating_add(fraction / unit);
        text.prepend_digits(whole, whole.checked_ilog10().unwrap_or(0) + 1);
        if number.is_sign_negative() {
            text.prepend(b'-');
        }
        text
    }

    /// All of it.
    pub fn padded(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Without zeroes at its end, and without the point if nothing else is behind it.
    pub fn trimmed(&self) -> &[u8] {
        let text = self.padded();
        let text = &text[..text.iter().rposition(|byte| *byte != b'0').map_or(0, |last| last + 1)];
        text.strip_suffix(b".").unwrap_or(text)
    }

    fn prepend(&mut self, byte: u8) {
        self.start -= 1;
        self.bytes[self.start] = byte;
    }

    fn prepend_digits(&mut self, mut number: u64, count: u32) {
        for _ in 0..count {
            self.prepend(b'0' + (number % 10) as u8);
            number /= 10;
        }
    }
}

/// The whole number that is next to the product; zero for what is no fraction.
fn rounded_product(fraction: f64, unit: u64) -> u64 {
    // Less than that is less than half of the last decimal.
    if !(1e-18..1.0).contains(&fraction) {
        return 0;
    }
    let bits = fraction.to_bits();
    let mantissa = bits & ((1 << MANTISSA_BITS) - 1) | 1 << MANTISSA_BITS;
    let shift = (f64::MAX_EXP - 1) as u32 + MANTISSA_BITS - (bits >> MANTISSA_BITS) as u32;
    let product = u128::from(mantissa) * u128::from(unit);
    let is_odd = product >> shift & 1;
    ((product + (1 << (shift - 1)) - 1 + is_odd) >> shift) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_by_the_standard_library() {
        let edges = [0.0, 180.0, 1e-18, 5e-18, 6e-18, 1e-300, 0.999_95, 9.999_96, 1e15, 1e19];
        // These lie in the middle between two numbers of four decimals, or of seventeen.
        let ties = (0..200).flat_map(|odd| [32.0, 262_144.0].map(|by| f64::from(2 * odd + 1) / by));
        let scattered = (1..100_000_u64).map(|number| {
            let bits = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            (bits >> 11) as f64 / 2_f64.powi(25 + (number % 90) as i32)
        });
        for number in edges.into_iter().chain(ties).chain(scattered).flat_map(|it| [it, -it]) {
            assert_eq!(Decimals::of::<4>(number).padded(), format!("{number:.4}").as_bytes());
            let text = format!("{number:.17}");
            let text = text.trim_end_matches('0').trim_end_matches('.');
            assert_eq!(Decimals::of::<17>(number).trimmed(), text.as_bytes(), "{text}");
        }
    }

    #[test]
    fn what_is_no_length_is_written_somehow() {
        for number in [f64::NAN, f64::INFINITY, f64::MIN] {
            assert!(!Decimals::of::<17>(number).trimmed().is_empty());
        }
    }
}
