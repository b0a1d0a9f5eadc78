//! What this process takes of the machine, as the kernel counts it, and how it gives memory back.

use std::time::Duration;

/// Resident memory in bytes, if the kernel tells.
pub fn resident_bytes() -> Option<u64> {
    let fields = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = fields.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// Lets the allocator give the kernel what was freed, if that is due. By itself it looks only while
/// it is used, so that a node that falls quiet after a burst would keep hundreds of megabytes.
pub fn give_memory_back() {
    // SAFETY: it has no preconditions, and touches nothing that is allocated.
    unsafe { libmimalloc_sys::mi_collect(false) };
}

/// Processor time used in user mode, and in the kernel.
pub fn cpu_times() -> (Duration, Duration) {
    // SAFETY: `rusage` is plain numbers, for which zeroes are a valid value.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid for the call, which fills the structure. It cannot fail.
    unsafe { libc::getrusage(libc::RUSAGE_SELF, &mut usage) };
    let span = |time: libc::timeval| {
        Duration::from_secs(time.tv_sec as u64) + Duration::from_micros(time.tv_usec as u64)
    };
    (span(usage.ru_utime), span(usage.ru_stime))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_works_takes_memory_and_time() {
        let before = cpu_times();
        let start = std::time::Instant::now();
        let mut sum = 0_u64;
        while cpu_times() <= before && start.elapsed() < Duration::from_secs(20) {
            sum = (0..1_000_000).fold(sum, |sum, number| sum.wrapping_mul(31) ^ number);
        }
        assert!(cpu_times() > before && std::hint::black_box(sum) != 1);
        assert!(resident_bytes().is_some_and(|bytes| bytes > 1 << 20));
    }
}
