//! A write of the log that does not end. The test plays the engine and the clock, and never lets
//! the task that writes go on.

use std::pin::pin;
use std::task::{Context, Waker};

use shards::contract::DiskOperation;
use shards::ids::CoreIndex;
use shards::wal::BLOCK_BYTES;

use super::Plan;
use crate::core_loop::log::write_log;
use crate::disk::segments::SegmentFiles;
use crate::disk::writer::LogWriter;
use crate::net::runtime::on_an_executor;

#[test]
fn a_core_reports_a_write_that_has_not_ended_for_five_seconds() {
    on_an_executor(|| async {
        let (directory, segment_bytes) = (tempfile::tempdir().expect("a directory"), 64 << 10);
        let shared = Plan::single().assemble().shared;
        let files = SegmentFiles::open(directory.path(), segment_bytes).expect("a directory");
        let writer = LogWriter::start(CoreIndex(0), files, &shared.sockets);
        let mut task = pin!(write_log(shared.clone(), writer.expect("a writer")));
        let hangs_after = |seconds| {
            let mut state = shared.state.borrow_mut();
            (0..seconds).for_each(|_| state.look_after(&mut Default::default()));
            state.report().counters.log.hangs()
        };
        assert!(!hangs_after(9), "nothing is written");
        let bytes = vec![0; BLOCK_BYTES];
        let write = DiskOperation::Write { id: 1, segment: 1, segment_bytes, offset: 0, bytes };
        shared.state.borrow_mut().log.take(&mut vec![write]);
        shared.log_asked.raise();
        assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!([hangs_after(4), hangs_after(1)], [false, true]);
    });
}
