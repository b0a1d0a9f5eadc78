//! The thread beside a core that makes its segments and takes them back.
//!
//! The core asks for a segment by number, always for the one after the one it has, and gets it
//! when it is ready to be written, open. One request waits at a time. Releases need no room in
//! the queue: each names the first segment that is kept, and the thread looks at the latest.
//!
//! A disk without room is no failure: nothing of the log was written yet. The thread says so in
//! the log and in a gauge, and tries again every [`RETRY_INTERVAL`] and after each release.
//! The same holds where descriptors have run out, which anybody with many connections can cause.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use shards::ids::CoreIndex;

use super::file::SegmentFile;
use super::segments::{Blocks, SegmentFiles, is_full};

/// How often a segment is tried for which there was no room.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// From one error about room to the next, at least. A disk that stays full has room for a moment
/// whenever a segment is released.
const COMPLAINT_INTERVAL: Duration = Duration::from_secs(60);
/// Requests that may wait for the thread.
const REQUESTS_MAX: usize = 8;

/// What the core asks for.
#[derive(Debug)]
enum Request {
    Provide(u64, u64, Blocks),
    /// To look at what is released.
    Release,
}

/// A segment that is ready, or why it never will be.
type Provided = io::Result<SegmentFile>;

/// What others may know of a core's files. Written by the thread alone, now and then.
#[derive(Debug, Default)]
pub struct FileCounts {
    /// Segments in use.
    pub segments: AtomicU64,
    /// Files ready to become segments.
    pub spares: AtomicU64,
    /// Bytes that are free on the disk, for all cores and everybody else.
    pub free_bytes: AtomicU64,
    /// Bytes of the spares.
    pub spare_bytes: AtomicU64,
    /// Segments released since the start.
    pub released: AtomicU64,
    /// Whether there is no room for the next segment.
    pub is_full: AtomicBool,
}

/// The core's end of the thread, which ends with it.
#[derive(Debug)]
pub struct Provisioner {
    requests: Option<flume::Sender<Request>>,
    provided: flume::Receiver<Provided>,
    counts: Arc<FileCounts>,
    /// The first segment that is kept.
    first_kept: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl Provisioner {
    /// Starts the thread of `core`, which takes over its files.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(core: CoreIndex, files: SegmentFiles) -> io::Result<Self> {
        let (mut provisioner, work) = Provisioner::with_work(core, files);
        let thread = std::thread::Builder::new().name(format!("disk{core}"));
        provisioner.thread = Some(thread.spawn(move || work.run())?);
        Ok(provisioner)
    }

    fn with_work(core: CoreIndex, files: SegmentFiles) -> (Self, Work) {
        let (requests, incoming) = flume::bounded(REQUESTS_MAX);
        let (outgoing, provided) = flume::bounded(REQUESTS_MAX);
        let (wanted, counts, first_kept, complaint) = Default::default();
        let work = Work { core, files, wanted, incoming, outgoing, counts, first_kept, complaint };
        work.publish();
        let (counts, first_kept) = (work.counts.clone(), work.first_kept.clone());
        (Provisioner { requests: Some(requests), provided, counts, first_kept, thread: None }, work)
    }

    /// Asks for a segment of so many bytes.
    ///
    /// # Errors
    /// If the thread is gone or has more to do than can be.
    pub fn ask_for(&self, number: u64, bytes: u64, blocks: Blocks) -> io::Result<()> {
        let gone = || io::Error::other("the thread that makes segments does not answer");
        let requests = self.requests.as_ref().ok_or_else(gone)?;
        requests.try_send(Request::Provide(number, bytes, blocks)).map_err(|_| gone())
    }

    /// Gives back all segments below `before`.
    pub fn release(&self, before: u64) {
        self.first_kept.fetch_max(before, Ordering::SeqCst);
        // Half of the queue is for segments that are wanted, without which the log fails. Only one
        // of them waits, so that the others there are releases, which do for this one.
        if let Some(queue) = self.requests.as_ref().filter(|queue| queue.len() < REQUESTS_MAX / 2) {
            let _ = queue.try_send(Request::Release);
        }
    }

    /// The next segment that is ready.
    ///
    /// # Errors
    /// If it cannot be made, or the thread is gone.
    pub async fn next(&self) -> io::Result<SegmentFile> {
        let gone = |_| io::Error::other("the thread that makes segments has ended");
        self.provided.recv_async().await.map_err(gone)?
    }

    /// What others may know.
    pub fn counts(&self) -> &Arc<FileCounts> {
        &self.counts
    }
}

impl Drop for Provisioner {
    /// Waits for the thread, which at most finishes the file it is making: afterwards nobody
    /// touches the directory any more.
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Whether descriptors or memory of the kernel have run out.
fn is_shortage(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM))
}

/// What the log was told about room.
#[derive(Default)]
struct Complaint {
    made: Option<Instant>,
    stands: bool,
}

impl Complaint {
    /// There is no room. Says whether that is to be told now.
    fn make(&mut self, now: Instant) -> bool {
        let is_due = !self.stands && self.made.is_none_or(|made| now - made >= COMPLAINT_INTERVAL);
        if is_due {
            *self = Complaint { made: Some(now), stands: true };
        }
        is_due
    }

    /// There is room. Says whether that is to be told.
    fn withdraw(&mut self) -> bool {
        std::mem::take(&mut self.stands)
    }
}

struct Work {
    core: CoreIndex,
    files: SegmentFiles,
    /// Segments by number and length.
    wanted: VecDeque<(u64, u64, Blocks)>,
    incoming: flume::Receiver<Request>,
    outgoing: flume::Sender<Provided>,
    counts: Arc<FileCounts>,
    first_kept: Arc<AtomicU64>,
    complaint: Complaint,
}

impl Work {
    fn run(mut self) {
        loop {
            let request = match self.wanted.is_empty() {
                true => self.incoming.recv().map_err(|_| flume::RecvTimeoutError::Disconnected),
                false => self.incoming.recv_timeout(RETRY_INTERVAL),
            };
            match request {
                Ok(Request::Provide(number, bytes, blocks)) => {
                    self.wanted.push_back((number, bytes, blocks))
                }
                Ok(Request::Release) => self.release(self.first_kept.load(Ordering::SeqCst)),
                Err(flume::RecvTimeoutError::Timeout) => {}
                Err(flume::RecvTimeoutError::Disconnected) => return,
            }
            self.provide();
            self.publish();
        }
    }

    fn provide(&mut self) {
        while let Some(&(number, bytes, blocks)) = self.wanted.front() {
            let path = self.files.provide(number, bytes, blocks);
            let result = path.and_then(|path| SegmentFile::open(&path));
            match &result {
                Err(error) if is_full(error) || is_shortage(error) => {
                    return self.note_full(number, error);
                }
                Err(error) => {
                    tracing::error!(core = %self.core, number, %error, "no log segment");
                }
                Ok(_) => self.note_room(number),
            }
            self.wanted.pop_front();
            // The core has gone, or has as many answers waiting as it may ask for.
            let _ = self.outgoing.try_send(result);
        }
    }

    fn note_room(&mut self, number: u64) {
        self.counts.is_full.store(false, Ordering::Relaxed);
        if self.complaint.withdraw() {
            tracing::info!(core = %self.core, number, "there is room for the log again");
        }
    }

    fn note_full(&mut self, number: u64, error: &io::Error) {
        self.counts.is_full.store(true, Ordering::Relaxed);
        if self.complaint.make(Instant::now()) {
            let lacking = if is_full(error) { "on the disk" } else { "in the kernel" };
            tracing::error!(
                core = %self.core,
                number,
                %error,
                "no room {lacking} for the next log segment; writes wait until there is some"
            );
        }
    }

    fn release(&mut self, before: u64) {
        match self.files.release(before) {
            Ok(released) => {
                self.counts.released.fetch_add(released, Ordering::Relaxed);
            }
            Err(error) => {
                tracing::warn!(core = %self.core, before, %error, "log segments stay for longer");
            }
        }
    }

    fn publish(&self) {
        self.counts.segments.store(self.files.segments() as u64, Ordering::Relaxed);
        self.counts.spares.store(self.files.spares() as u64, Ordering::Relaxed);
        let (free_bytes, spare_bytes) = self.files.room_bytes();
        self.counts.free_bytes.store(free_bytes, Ordering::Relaxed);
        self.counts.spare_bytes.store(spare_bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_has_room_now_and_then_is_told_once_a_minute_and_never_left_as_well() {
        let (start, mut complaint, mut told) = (Instant::now(), Complaint::default(), Vec::new());
        for second in 0..300 {
            let has_room = second < 100 && second % 2 == 1;
            let is_told = match has_room {
                true => complaint.withdraw(),
                false => complaint.make(start + Duration::from_secs(second)),
            };
            told.extend(is_told.then_some((second, has_room)));
        }
        assert_eq!(told, [(0, false), (1, true), (60, false), (61, true), (120, false)]);
    }

    #[test]
    fn no_release_is_lost_however_many_come_while_the_thread_is_busy() {
        const SEGMENTS: u64 = 2 * REQUESTS_MAX as u64;
        let (directory, bytes) = (tempfile::tempdir().expect("a directory"), 64 << 10);
        let mut files = SegmentFiles::open(directory.path(), bytes).expect("a directory");
        for number in 1..=SEGMENTS {
            files.provide(number, bytes, Blocks::Reserved).expect("a segment");
        }
        let (provisioner, work) = Provisioner::with_work(CoreIndex(0), files);
        (2..=SEGMENTS).for_each(|before| provisioner.release(before));
        let counts = provisioner.counts().clone();
        drop(provisioner);
        work.run();
        assert_eq!(counts.segments.load(Ordering::Relaxed), 1);
    }
}
