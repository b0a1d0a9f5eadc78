//! The run as an HdrHistogram interval log, for the plotters and processors that exist for it.
//!
//! Each second has a line for all requests and one for each kind, tagged `read` and `write`. The
//! first has no tag, since HdrHistogram's own processor skips those that have one unless it is
//! asked for them. They are in the compressed V2 encoding; values are nanoseconds. Warm-up seconds
//! are left out.

use std::io::{self, Write};
use std::time::Duration;

use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriter, IntervalLogWriterBuilder, Tag};

use crate::record::Phase;
use crate::second::{Second, add};

/// Writes an interval log.
pub struct HdrLog<'a, W: Write> {
    /// Where it is written. Its head waits for the first row, with which its times begin.
    blank: Option<(&'a mut W, &'a mut V2DeflateSerializer)>,
    begun: Option<Begun<'a, W>>,
}

/// A log that has its head.
struct Begun<'a, W: Write> {
    writer: IntervalLogWriter<'a, 'a, W, V2DeflateSerializer>,
    start_ns: u64,
}

impl<'a, W: Write> Begun<'a, W> {
    fn new(
        out: &'a mut W,
        serializer: &'a mut V2DeflateSerializer,
        first: &Second,
    ) -> io::Result<Self> {
        let writer = IntervalLogWriterBuilder::new()
            .add_comment("[Logged with coracle-loadgen; values in nanoseconds]")
            .with_start_time(first.start)
            .with_base_time(first.start)
            .with_max_value_divisor(1e6)
            .begin_log_with(out, serializer)?;
        Ok(Begun { writer, start_ns: first.start_ns })
    }
}

impl<'a, W: Write> HdrLog<'a, W> {
    /// An empty log.
    pub fn new(out: &'a mut W, serializer: &'a mut V2DeflateSerializer) -> Self {
        HdrLog { blank: Some((out, serializer)), begun: None }
    }

    /// Adds a second.
    ///
    /// # Errors
    /// Those of the writer.
    pub fn add(&mut self, second: &Second) -> io::Result<()> {
        if second.phase == Phase::Warmup {
            return Ok(());
        }
        if let Some((out, serializer)) = self.blank.take() {
            self.begun = Some(Begun::new(out, serializer, second)?);
        }
        // Without a head, of which the error was told, there is no log.
        let Some(Begun { writer, start_ns }) = &mut self.begun else { return Ok(()) };
        let start = Duration::from_nanos(second.start_ns.saturating_sub(*start_ns));
        let length = Duration::from_nanos(second.length_ns);
        let mut all = second.reads.clone();
        add(&mut all, &second.writes);
        let kinds = [(Tag::new("read"), &second.reads), (Tag::new("write"), &second.writes)];
        for (tag, histogram) in [(None, &all)].into_iter().chain(kinds) {
            if !histogram.is_empty() {
                writer
                    .write_histogram(histogram, start, length, tag)
                    .map_err(|error| io::Error::other(format!("{error:?}")))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::record::Interval;
    use hdrhistogram::serialization::Deserializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    #[test]
    fn what_is_logged_can_be_read_back_with_its_times() {
        let mut out = Vec::new();
        let mut serializer = V2DeflateSerializer::new();
        let mut log = HdrLog::new(&mut out, &mut serializer);
        let zero = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        for (phase, start_s) in [(Phase::Warmup, 0), (Phase::Measured, 7), (Phase::Measured, 8)] {
            let mut interval = Interval::new(phase, start_s * 1_000_000_000);
            interval.end_ns = interval.start_ns + 1_000_000_000;
            interval.reads.saturating_record(5_000_000);
            interval.writes.saturating_record_n(5_000_000, 2);
            let second = Second::merge(&[&interval], zero).expect("a second");
            log.add(&second).expect("an entry");
        }
        let (mut heads, mut starts, mut lines) = (Vec::new(), Vec::new(), Vec::new());
        for entry in IntervalLogIterator::new(&out) {
            let interval = match entry.expect("an entry") {
                LogEntry::StartTime(at) | LogEntry::BaseTime(at) => {
                    heads.push(at.as_secs());
                    continue;
                }
                LogEntry::Interval(interval) => interval,
            };
            starts.push(interval.start_timestamp().as_secs());
            let encoded = interval.encoded_histogram();
            assert!(encoded.starts_with("HISTFAAA"), "{encoded}");
            let bytes = base64(encoded);
            let read: hdrhistogram::Histogram<u64> =
                Deserializer::new().deserialize(&mut &bytes[..]).expect("a histogram");
            assert!(read.max().abs_diff(5_000_000) < 5000);
            lines.push((interval.tag().map(|tag| tag.as_str()), read.len()));
        }
        // What was measured began seven seconds after the clock of the run.
        assert_eq!((heads, starts), (vec![1_000_007; 2], vec![0, 0, 0, 1, 1, 1]));
        assert_eq!(lines, [(None, 3), (Some("read"), 1), (Some("write"), 2)].repeat(2));
    }

    fn base64(text: &str) -> Vec<u8> {
        const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
        let (mut bits, mut length, mut bytes) = (0u32, 0, Vec::new());
        for byte in text.bytes().filter(|byte| *byte != b'=') {
            let digit = ALPHABET.iter().position(|known| *known == byte).expect("base64");
            bits = bits << 6 | digit as u32;
            length += 6;
            if length >= 8 {
                length -= 8;
                bytes.push((bits >> length) as u8);
            }
        }
        bytes
    }
}
