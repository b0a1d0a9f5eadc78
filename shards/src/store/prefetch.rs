//! Bringing memory into the processor's caches without waiting for it.
//!
//! A load that nobody needs yet brings it as well, but the processor can only go on for some
//! hundred instructions before the load has ended. On a working set of a hundred thousand keys
//! the waits took a tenth of the time of a SET; see `warm.rs`.
//!
//! Processors for which the standard library has no such hint read the value.

/// Bytes of a cache line of most processors.
pub const LINE_BYTES: usize = 64;

/// Asks for the cache line that `value` begins on.
#[inline]
pub fn prefetch<T: Copy>(value: &T) {
    prefetch_address(value);
    #[cfg(not(target_arch = "x86_64"))]
    std::hint::black_box(*value);
}

/// Asks for the cache line at an address, where nothing need lie yet. Without a hint it does
/// nothing.
#[inline]
pub fn prefetch_address<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: it is a hint, which reads nothing that a program could see and cannot fail, at
        // any address. All processors of this architecture have it.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Asks for the cache line of the byte at `position`, which need not be among `bytes`.
#[inline(always)]
pub fn prefetch_at(bytes: &[u8], position: usize) {
    if cfg!(target_arch = "x86_64") {
        prefetch_address(bytes.as_ptr().wrapping_add(position));
    } else if let Some(byte) = bytes.get(position) {
        prefetch(byte);
    }
}

/// Asks for all fields of a value, and not for what they lead to. Without a hint it does nothing.
#[inline]
pub fn prefetch_fields<T>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    for offset in (0..size_of::<T>()).step_by(LINE_BYTES) {
        prefetch_address(start.wrapping_add(offset));
    }
    // It need not begin where a line does.
    prefetch_address(start.wrapping_add(size_of::<T>().saturating_sub(1)));
}

/// Asks for the first `bytes_max` of some bytes, where each step through them depends on the last.
#[inline]
pub fn prefetch_bytes(bytes: &[u8], bytes_max: usize) {
    bytes[..bytes.len().min(bytes_max)].iter().step_by(LINE_BYTES).for_each(prefetch);
}

/// Asks for the first `bytes_max` of a list, and not for what its items lead to. Without a hint it
/// does nothing.
#[inline]
pub fn prefetch_items<T>(items: &[T], bytes_max: usize) {
    let start = items.as_ptr().cast::<u8>();
    for offset in (0..size_of_val(items).min(bytes_max)).step_by(LINE_BYTES) {
        prefetch_address(start.wrapping_add(offset));
    }
}
