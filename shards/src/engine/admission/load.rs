//! Which window a request takes room in, and how much.
//!
//! There are four to each leader, since what holds up one kind need not hold up another: a slow
//! disk is nothing to reads, and a short write should not stand in line behind megabytes, or behind
//! searches of a long list.

use crate::command::{
    Command, Operation, Weight, has_encoded_commands, is_encoded_part, is_encoded_transaction,
};
use crate::ids::Version;
use crate::request::{ReadFrom, Request};
use crate::transaction::{self, CLAIM, RELEASE};

/// A write is heavy if so many of its kind fill the least window (2 KiB).
const HEAVY_WRITES_MAX: usize = 512;
/// A light write takes as much besides its length as if so many did (128 bytes): to carry one out
/// costs something, however short it is.
const LIGHT_WRITES_MAX: usize = 8_192;
/// A read stands for an answer of which so many do (4 KiB). Nobody knows its length yet.
const READS_MAX: usize = 256;
/// So much [labor](Weight::labor) fills it: 32 searches, or some forty milliseconds. A replica
/// has to do that for all leaders.
const LABOR_MAX: usize = 8 << 10;
/// A write is laborious from so much on.
const LABOR_MIN: usize = 128;

/// Whether an encoded command is a write that may be much work, whatever its length.
#[inline]
pub(super) fn is_laborious(encoded: &[u8]) -> bool {
    Weight::of(encoded).labor >= LABOR_MIN
}

/// Whose window it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Reads that another core answers.
    Read,
    /// Other writes than those below, and such reads as are answered only behind a write.
    Light,
    /// Short writes that may be much work for every replica. Most of them turn out not to be, so
    /// that what their window learns is no measure for any other.
    Laborious,
    /// Writes of kilobytes, and first parts of values.
    Heavy,
}

/// How much of its value a request has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Whole,
    First,
    /// Another part, or the publication.
    Further,
}

/// What a request takes of a window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub kind: Kind,
    pub part: Part,
    /// Whether it takes as long as any other in its window. A read among writes may be quicker.
    pub tells_distance: bool,
    pub command_bytes: usize,
    /// What the window learns from: zero for a request that needs no room.
    pub bytes: usize,
    /// As much, or more for the first part of a value, which stands for those that will follow it.
    pub weight_bytes: usize,
}

/// What a request does to a claim on its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claiming {
    Claim,
    Release,
}

impl Claiming {
    /// That of an encoded command, if it does anything to one.
    pub fn of(encoded: &[u8]) -> Option<Claiming> {
        match is_encoded_transaction(encoded).then(|| Command::key(encoded))? {
            Ok((CLAIM, _)) => Some(Claiming::Claim),
            Ok((RELEASE, _)) => Some(Claiming::Release),
            _ => None,
        }
    }
}

/// Weighs requests by the measure of the least window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scale {
    /// That of a small cluster,
    window_bytes: usize,
    /// and that for writes in this one.
    write_window_bytes: usize,
    /// From this length on a write is heavy.
    pub heavy_bytes_min: usize,
}

impl Scale {
    pub fn new(window_bytes: usize, write_window_bytes: usize) -> Self {
        Scale { window_bytes, write_window_bytes, heavy_bytes_min: window_bytes / HEAVY_WRITES_MAX }
    }

    /// The least window. That for reads is the same in any cluster: most answers are much shorter
    /// than they count for.
    #[inline]
    pub fn window_bytes_min(self, kind: Kind) -> usize {
        if kind == Kind::Read { self.window_bytes } else { self.write_window_bytes }
    }

    /// What a request takes. For a read or a light write that is nothing, unless it `is_counted`.
    pub fn weigh(self, request: &Request, encoded: &[u8], is_counted: bool) -> Load {
        let (part, command_bytes) = (Part::Whole, encoded.len());
        let whole = |kind, bytes| {
            let tells_distance = kind == Kind::Read || !request.is_read;
            Load { kind, part, tells_distance, command_bytes, bytes, weight_bytes: bytes }
        };
        let light = |kind, besides_bytes| {
            whole(kind, if is_counted { command_bytes + besides_bytes } else { 0 })
        };
        if request.is_read {
            let answer_bytes = self.window_bytes / READS_MAX * keys_of(encoded).min(READS_MAX);
            return match (request.read_from, request.ordered) {
                (ReadFrom::Leader, false) => light(Kind::Read, answer_bytes),
                (ReadFrom::Leader | ReadFrom::Replica, true) => light(Kind::Light, answer_bytes),
                (ReadFrom::Replica, false) | (ReadFrom::Stale, _) => whole(Kind::Read, 0),
            };
        }
        // What fills the window may be held back until a release has come.
        if Claiming::of(encoded) == Some(Claiming::Release) {
            return whole(Kind::Light, 0);
        }
        let bytes = if encoded.len() >= self.heavy_bytes_min { encoded.len() } else { 0 };
        let heavy = whole(Kind::Heavy, bytes);
        let command = is_encoded_part(encoded).then(|| Command::decode(encoded).ok()).flatten();
        match command.map(|(command, _)| command.operation) {
            Some(Operation::Stage { stage: Version(0), .. }) => {
                let weight_bytes = bytes.max(self.write_window_bytes / 2);
                Load { part: Part::First, weight_bytes, ..heavy }
            }
            Some(_) => Load { part: Part::Further, ..heavy },
            None if bytes > 0 => heavy,
            None if is_laborious(encoded) => {
                whole(Kind::Laborious, command_bytes + self.labor_bytes(encoded))
            }
            None => light(Kind::Light, self.window_bytes / LIGHT_WRITES_MAX),
        }
    }

    /// What the labor of a write counts for. It is a guess, so one alone leaves room in a window.
    fn labor_bytes(self, encoded: &[u8]) -> usize {
        let bytes = self.window_bytes.saturating_mul(Weight::of(encoded).labor) / LABOR_MAX;
        bytes.min(self.write_window_bytes / 4)
    }
}

/// For how many reads an encoded one counts.
fn keys_of(encoded: &[u8]) -> usize {
    if has_encoded_commands(encoded) { transaction::count(encoded) } else { 1 }
}
