//! What this process takes of the machine, as the kernel counts it, and how it gives memory back.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

/// A page of the allocator is sparse if no more than so many per cent of it are in use.
const SPARSE_PERCENT_MAX: usize = 80;
/// Bytes of address space that give up huge pages together. Each such stretch may become a mapping
/// of its own, of which a process has 65,530.
const STRETCH_BYTES: usize = 16 << 20;

thread_local! {
    /// Where the stretches begin that have done so: no more than the heap has.
    static STRETCHES: RefCell<BTreeSet<usize>> = const { RefCell::new(BTreeSet::new()) };
}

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

/// Whether something lies on a sparse page of the allocator, other than the one that it is filling.
/// If so, gaps that open around it will stay open. Without either, long collections came to take
/// twice their memory (ADR 91).
pub fn is_on_sparse_page(part: &dyn Any) -> bool {
    let place = std::ptr::from_ref(part).cast::<libc::c_void>().cast_mut();
    // SAFETY: it only reads the header of a page, which the borrowed part keeps from being freed,
    // and follows no pointer there. Behind a restart the page may be another thread's. Then its
    // counts may be out of date, and a wrong answer costs a copy or spares one.
    let is_sparse = unsafe {
        libmimalloc_sys::mi_unsafe_heap_page_is_under_utilized(
            std::ptr::null_mut(),
            place,
            SPARSE_PERCENT_MAX,
        )
    };
    if is_sparse {
        keep_gaps_open(place.addr());
    }
    is_sparse
}

/// The allocator asks for huge pages, and within minutes the kernel makes a whole one of any 2 MiB
/// in which a page is still in use. Those that are whole stay as they are.
fn keep_gaps_open(address: usize) {
    let start = address / STRETCH_BYTES * STRETCH_BYTES;
    if STRETCHES.with_borrow_mut(|stretches| stretches.insert(start)) {
        let start = std::ptr::without_provenance_mut(start);
        // SAFETY: this advice changes no byte and no permission, whoever has the addresses. It
        // holds for those that are mapped, although it fails if some are not.
        unsafe { libc::madvise(start, STRETCH_BYTES, libc::MADV_NOHUGEPAGE) };
    }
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

    /// What the kernel has noted of the mapping that an address lies in.
    fn mapping_flags(address: usize) -> String {
        let mappings = std::fs::read_to_string("/proc/self/smaps").expect("a Linux system");
        let has_it = |line: &str| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            let [start, end] = [start, end].map(|it| usize::from_str_radix(it, 16).ok());
            Some((start?..end?).contains(&address))
        };
        let mut lines = mappings.lines().skip_while(|line| has_it(line) != Some(true));
        lines.find(|line| line.starts_with("VmFlags:")).expect("a mapping").to_owned()
    }

    #[test]
    fn the_allocator_names_sparse_pages_and_what_is_moved_off_them_comes_together() {
        let address = |part: &[u8; 2_000]| part.as_ptr().addr();
        let pages = |parts: &[Box<[u8; 2_000]>]| {
            parts.iter().map(|part| address(part) >> 16).collect::<BTreeSet<_>>().len()
        };
        let mut parts: Vec<_> = (0..10_000).map(|_| Box::new([0; 2_000])).collect();
        assert!(parts.iter().filter(|part| is_on_sparse_page(&***part)).count() < 1_000);
        parts = parts.into_iter().step_by(10).collect();
        let (before, mut former) = (pages(&parts), None);
        for part in parts.iter_mut().filter(|part| is_on_sparse_page(&***part)) {
            former = Some(address(part));
            *part = part.clone();
        }
        assert!(pages(&parts) < before / 4, "{} of {before} pages", pages(&parts));
        if std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists() {
            let flags = mapping_flags(former.expect("a part that has moved"));
            assert!(flags.contains(" nh"), "{flags}");
        }
    }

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
