//! The core's log within its loop: what a turn asks of the disk is carried out by a task of its
//! own, and its end is an input like any other.
//!
//! The engine has at most one write under way, so the queue between turn and task holds that and
//! the releases around it. While a write runs, turns go on and the engine gathers for the next.
//! When one begins is for [`rest`](super::rest) to say, which knows whether more is about to come.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shards::contract::{DiskError, DiskOperation, Input};

use super::Shared;
use super::state::State;
use crate::disk::provisioner::FileCounts;
use crate::disk::writer::{LogCounters, LogWrite, LogWriter};

/// What the core's state knows of its log. Without a log, nothing ever gets into it.
#[derive(Debug, Default)]
pub struct LogPort {
    queue: VecDeque<DiskOperation>,
    counters: LogCounters,
    files: Option<Arc<FileCounts>>,
    /// What the engine was last told about the room on the disk.
    told_room_bytes: Option<u64>,
    /// Whether a write is under way, or waits for its segment.
    is_writing: bool,
}

impl LogPort {
    /// The port of a core that writes its log with `writer`, if it has one.
    pub fn new(writer: Option<&LogWriter>) -> Self {
        LogPort { files: writer.map(LogWriter::counts), ..LogPort::default() }
    }

    /// Takes over what the engine asks for. Returns whether that is anything.
    pub fn take(&mut self, operations: &mut Vec<DiskOperation>) -> bool {
        self.queue.extend(operations.drain(..));
        !self.queue.is_empty()
    }

    /// By how much this log may grow, if that has changed. The cores share what is free.
    fn room_to_tell(&mut self, cores: u16) -> Option<u64> {
        let files = self.files.as_ref()?;
        let share = files.free_bytes.load(Ordering::Relaxed) / u64::from(cores.max(1));
        let room_bytes = share.saturating_add(files.spare_bytes.load(Ordering::Relaxed));
        (self.told_room_bytes.replace(room_bytes) != Some(room_bytes)).then_some(room_bytes)
    }

    /// Counts a second for the write under way. Returns whether that begins to hang with it. They
    /// are counted and not read off a clock: it is no fault of a disk if its process was paused.
    fn count_second(&mut self) -> bool {
        // That the disk is full is told by who finds it so.
        let is_full = self.files.as_ref().is_some_and(|it| it.is_full.load(Ordering::Relaxed));
        let hung = self.counters.hangs();
        self.counters.waiting_seconds += u64::from(self.is_writing && !is_full);
        self.counters.hangs() && !hung
    }

    /// The write under way has ended. Returns whether it has hung.
    fn end_write(&mut self) -> bool {
        let hung = self.counters.hangs();
        (self.is_writing, self.counters.waiting_seconds) = (false, 0);
        hung
    }

    /// What the log has done until now. Its gauges of the worst start anew.
    pub fn report(&mut self) -> LogCounters {
        if let Some(files) = &self.files {
            self.counters.add_files(files);
        }
        let counters = self.counters;
        self.counters.write_ns_max = 0;
        counters
    }
}

impl State {
    /// Once a second: says so if the disk does not answer.
    pub(super) fn look_after_log(&mut self) {
        if self.log.count_second() {
            tracing::error!(core = %self.here.core, "a write of the log hangs: look at the disk");
        }
    }

    /// Notes the end of a write and tells the engine.
    fn log_written(&mut self, id: u64, bytes: Vec<u8>, result: io::Result<u64>) {
        if self.log.end_write() {
            tracing::warn!(core = %self.here.core, "the write of the log that hung has ended");
        }
        let counters = &mut self.log.counters;
        let result = match result {
            Ok(nanos) => {
                counters.writes += 1;
                counters.bytes += bytes.len() as u64;
                counters.write_ns += nanos;
                counters.write_ns_max = counters.write_ns_max.max(nanos);
                Ok(())
            }
            Err(error) => {
                counters.failed = 1;
                tracing::error!(
                    core = %self.here.core,
                    %error,
                    "the log could not be written; the core is silent until the node is restarted"
                );
                Err(DiskError(error.to_string()))
            }
        };
        self.begin_input();
        self.refresh_now();
        if let Some(room_bytes) = self.log.room_to_tell(self.cluster.layout().cores) {
            self.step(Input::DiskRoom(room_bytes));
        }
        self.step(Input::Disk { id, result });
        self.outputs.written = bytes;
    }
}

impl Shared {
    /// Whether the engine waits to be told to write the log.
    pub(super) fn log_is_due(&self) -> bool {
        self.state.borrow().outputs.log_is_due
    }

    /// Has the log written, with what turns have gathered.
    pub(super) fn begin_log_write(&self) {
        let is_asked = self.within_turn(|state| {
            state.step(Input::WriteLog);
            state.log.take(&mut state.outputs.disk)
        });
        if is_asked {
            self.log_asked.raise();
        }
    }
}

/// Carries out what the engine asks of the disk, one operation after the other.
pub async fn write_log(shared: Rc<Shared>, mut writer: LogWriter) {
    loop {
        shared.log_asked.wait().await;
        loop {
            let operation = shared.state.borrow_mut().log.queue.pop_front();
            match operation {
                None => break,
                Some(DiskOperation::Release { before }) => writer.release(before),
                Some(DiskOperation::Write { id, segment, segment_bytes, offset, bytes }) => {
                    let bytes = Rc::new(bytes);
                    let write = LogWrite { segment, segment_bytes, offset, bytes: bytes.clone() };
                    shared.state.borrow_mut().log.is_writing = true;
                    shared.gate.close();
                    let result = shared.measured(writer.write(write)).await;
                    if shared.gate.end_write() {
                        // What has come meanwhile is part of the turn that follows.
                        shared.sockets.look(Duration::ZERO);
                    }
                    let has_failed = result.is_err();
                    // The ring keeps them if it does not know what has become of a write.
                    let bytes = Rc::into_inner(bytes).unwrap_or_default();
                    shared.state.borrow_mut().log_written(id, bytes, result);
                    if has_failed {
                        // The core hears of no new leader to which it could send them, and those
                        // who wait for a list would be offered what they cannot take.
                        shared.dismiss_clients();
                    }
                    shared.turn.raise();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_is_told_of_a_disk_that_is_full_from_the_start() {
        let mut port = LogPort { files: Some(Arc::default()), ..LogPort::default() };
        assert_eq!([port.room_to_tell(2), port.room_to_tell(2)], [Some(0), None]);
    }

    #[test]
    fn a_write_that_does_not_end_is_told_of_once_and_counts_as_hanging_until_it_does() {
        let files = Arc::new(FileCounts::default());
        let mut port = LogPort { files: Some(files.clone()), ..LogPort::default() };
        let told =
            |port: &mut LogPort, seconds| (0..seconds).filter(|_| port.count_second()).count();
        assert_eq!(told(&mut port, 9), 0, "nothing is written");
        for _ in 0..3 {
            port.is_writing = true;
            assert_eq!((told(&mut port, 4), port.end_write()), (0, false));
        }
        port.is_writing = true;
        files.is_full.store(true, Ordering::Relaxed);
        assert_eq!(told(&mut port, 9), 0, "it waits for room");
        files.is_full.store(false, Ordering::Relaxed);
        assert_eq!((told(&mut port, 9), port.report().hangs()), (1, true));
        assert_eq!((port.end_write(), port.report().hangs()), (true, false));
    }
}
