//! What a core has learned of its scripts, so that their rounds read at once what they will need.
//!
//! It saves trips and decides nothing: a script that lacks something is taken back, whatever is
//! known of it here.

use ahash::AHashSet;

use super::rounds::{Job, Program};
use crate::scripts::library::Digest;

/// Scripts that a core knows to have one habit. Beyond that it learns anew.
const SCRIPTS_MAX: usize = 1_000;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Habits {
    /// Those that have looked into a [long string](super::unread).
    readers: AHashSet<Digest>,
    /// Those that have needed the [shard's time](super::shard_time).
    timed: AHashSet<Digest>,
}

impl Habits {
    /// Whether long strings should be read for a job.
    pub fn reads_strings(&self, job: &Job) -> bool {
        match &job.program {
            Program::Script { script: (digest, _), .. } => self.readers.contains(digest),
            Program::Native(_) | Program::Transaction { .. } => true,
        }
    }

    /// Whether the shard's time should be asked for a job.
    pub fn needs_time(&self, job: &Job) -> bool {
        match &job.program {
            Program::Script { script: (digest, _), .. } => self.timed.contains(digest),
            Program::Native(_) => false,
            Program::Transaction { .. } => true,
        }
    }

    /// Notes that a job has looked into a long string.
    pub fn note_strings(&mut self, job: &Job) {
        add(&mut self.readers, job);
    }

    /// Notes that a job has needed the time.
    pub fn note_time(&mut self, job: &Job) {
        add(&mut self.timed, job);
    }
}

fn add(scripts: &mut AHashSet<Digest>, job: &Job) {
    let Program::Script { script: (digest, _), .. } = &job.program else { return };
    if scripts.len() >= SCRIPTS_MAX {
        scripts.clear();
    }
    scripts.insert(*digest);
}
