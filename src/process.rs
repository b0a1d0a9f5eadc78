//! What this process takes of the machine, as the kernel counts it, and how it gives memory back.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use shards::collections::Heap;

/// The allocator, for engines that move long collections off its sparse pages. Without that those
/// came to take twice their memory (ADR 91).
pub const HEAP: Heap = Heap { used_percent, note_leaving: keep_gaps_open };

/// The allocator only says whether no more than so many per cent of a page are in use.
const USED_PERCENT_STEPS: [u8; 6] = [80, 60, 40, 20, 10, 5];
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

/// The lowest of the steps that the use of a part's page does not exceed. It is 100 above them, and
/// for the page that the allocator is filling.
fn used_percent(part: &dyn Any) -> u8 {
    let place = std::ptr::from_ref(part).cast::<libc::c_void>().cast_mut();
    // SAFETY: it only reads some words of a page's header, which the borrowed part keeps from being
    // freed, and follows no pointer there. It is meant for pages that no other thread changes,
    // which cannot be known here. Where one does, the answer is out of date, and costs a copy or
    // spares one: what it divides by is not zero while a part is in use.
    let is_at_most = |percent: &u8| unsafe {
        let any_heap = std::ptr::null_mut();
        libmimalloc_sys::mi_unsafe_heap_page_is_under_utilized(any_heap, place, (*percent).into())
    };
    USED_PERCENT_STEPS.into_iter().take_while(is_at_most).last().unwrap_or(100)
}

/// The allocator asks for huge pages, and within minutes the kernel makes a whole one of any 2 MiB
/// in which a page is still in use. Not so around this part. Those that are whole stay as they are.
fn keep_gaps_open(part: &dyn Any) {
    let start = std::ptr::from_ref(part).addr() / STRETCH_BYTES * STRETCH_BYTES;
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
        assert!(parts.iter().filter(|part| used_percent(&***part) < 100).count() < 1_000);
        parts = parts.into_iter().step_by(10).collect();
        assert!(parts.iter().filter(|part| used_percent(&***part) <= 20).count() > 900);
        let (before, mut former) = (pages(&parts), None);
        for part in parts.iter_mut().filter(|part| used_percent(&***part) < 100) {
            keep_gaps_open(&**part);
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
