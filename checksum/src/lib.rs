//! The CRC32C of frames, between nodes and in the log.
//!
//! Two libraries compute it. The one takes down to half of the other's time where a processor has
//! AVX-512, but longer on one without it, and for fewer bytes (ADR 80). The choice is a crate of
//! its own because the wire formats and the engine both need it, and know nothing of each other.
//!
//! Invariant: a sum depends on the bytes alone, not on the processor or on how they are divided.

/// The CRC32C (RFC 3720, appendix B.4) of `bytes` and what comes before them, given the `sum` of
/// that; zero if nothing does.
#[inline]
pub fn add_to_sum(sum: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() >= 2 << 10 && is_x86_feature_detected!("avx512vl") {
        use crc_fast::{CrcAlgorithm::Crc32Iscsi, Digest};
        let mut digest = Digest::new_with_init_state(Crc32Iscsi, u64::from(!sum));
        digest.update(bytes);
        return digest.finalize() as u32;
    }
    crc32c::crc32c_append(sum, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_agrees_with_the_published_check_value() {
        assert_eq!(add_to_sum(0, b"123456789"), 0xe306_9283);
    }

    /// Nodes on other processors sum with another library.
    #[test]
    fn bytes_have_their_crc32c_wherever_they_lie_and_are_divided() {
        let bytes: Vec<u8> = (0..300_000_u32).map(|place| (place % 251) as u8).collect();
        for end in (64..3_000).chain((3_000..bytes.len()).step_by(4_099)) {
            let whole = &bytes[end % 61..end];
            for (first, second) in [0, 1, whole.len() / 3].map(|at| whole.split_at(at)) {
                let sum = add_to_sum(add_to_sum(0, first), second);
                assert_eq!(sum, crc32c::crc32c(whole), "{end}");
            }
        }
    }
}
