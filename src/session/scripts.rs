//! The scripts of one connection, and their order among its other requests.
//!
//! Scripts run in rounds of the core and not at their shard, so the engine cannot keep them in
//! order with anything. Many libraries send the requests of all tasks over one connection, which
//! would get one script done per commit if it stopped wherever the two kinds meet. So a script
//! waits here, and its connection goes on (ADR 66).
//!
//! What it does not do: requests for other slots do not wait for the scripts before them.
//!
//! Invariants:
//! - A script begins when all other requests before it are answered, whichever keys they have: it
//!   may release the lock that they were sent under.
//! - Scripts begin in the order in which they came.
//! - Who holds a script is owed a reply. After each, [`Connection::release_scripts`] is called.

use std::collections::VecDeque;

use proto::resp::encode;
use shards::ids::Nanos;
use shards::reply::Status;

use super::connection::Connection;
use super::context::{BufferPool, SessionContext};
use super::replies::{ReplyContext, fitting, has_room_beside};
use crate::commands::errors;
use crate::commands::scripts::rounds::{Job, Rounds, Traffic};

/// Scripts that a connection begins with. Nobody knows before how long they take, or how long their
/// replies are.
const SCRIPTS_AT_FIRST: u16 = 8;
/// Scripts that it may have under way on a core that is crowded with them.
const CROWDED_SCRIPTS_MAX: u16 = 32;
/// Behind so many bytes of scripts that are held, the next one stays in the input.
pub const HELD_BYTES_MAX: usize = 128 << 10;

const TOO_MANY: &str = "TRYAGAIN too many scripts wait on this core";

/// See the module's description. Only a connection that has sent a script has it.
#[derive(Debug)]
pub struct OwnScripts {
    /// For all that are not answered, oldest first: the place of the reply, and the hash slot.
    unanswered: VecDeque<(u32, Option<u16>)>,
    /// How many that may be: more while replies are short, and the core has room.
    allowed: u16,
    /// Those that have not begun.
    held: VecDeque<Job>,
    held_bytes: usize,
}

impl Default for OwnScripts {
    fn default() -> Self {
        let (unanswered, held) = Default::default();
        OwnScripts { unanswered, allowed: SCRIPTS_AT_FIRST, held, held_bytes: 0 }
    }
}

impl OwnScripts {
    /// Whether another may be taken.
    pub fn has_room(&self) -> bool {
        self.unanswered.len() < self.allowed.into() && self.held_bytes < HELD_BYTES_MAX
    }

    /// Gives memory back that an idle connection does not need.
    pub fn trim(&mut self) {
        self.unanswered.shrink_to_fit();
        self.held.shrink_to_fit();
    }

    fn running(&self) -> usize {
        self.unanswered.len() - self.held.len()
    }

    fn meet(&mut self, traffic: Traffic) {
        self.allowed = match traffic {
            Traffic::Light => self.allowed,
            Traffic::Crowded => self.allowed.min(CROWDED_SCRIPTS_MAX),
            Traffic::Jammed => 1,
        };
    }

    /// The first that is held, if it came before the request `end`. The core may have become
    /// crowded since they were taken, and would have to refuse them if all began at once.
    fn take_held(&mut self, end: u32) -> Option<Job> {
        // Numbers begin anew in the end; there are never many at a time.
        let is_before = self.held.front()?.origin.1.wrapping_sub(end) > u32::MAX / 2;
        if !is_before || self.running() >= self.allowed.into() {
            return None;
        }
        self.held.pop_front().inspect(|job| self.held_bytes -= job.request.len())
    }

    fn forget(&mut self, sequence: u32) {
        if let Some(place) = self.unanswered.iter().position(|script| script.0 == sequence) {
            self.unanswered.remove(place);
        }
    }
}

impl Connection {
    /// Takes the next slot for the reply to a script whose keys are of `hash_slot`, if it has any.
    pub fn add_script(
        &mut self,
        reply: ReplyContext,
        hash_slot: Option<u16>,
        job: Job,
        context: &mut SessionContext<'_>,
    ) {
        let scripts = self.scripts.get_or_insert_default();
        scripts.unanswered.push_back((self.replies.open_script(reply), hash_slot));
        if scripts.held.is_empty() && !self.replies.needs_engine() {
            let now = context.now.monotonic;
            return self.begin_script(job, now, context.scripts, context.buffers);
        }
        scripts.held_bytes += job.request.len();
        scripts.held.push_back(job);
    }

    /// Lets the scripts begin that have nothing to wait for any more.
    #[inline]
    pub fn release_scripts(&mut self, now: Nanos, rounds: &mut Rounds, buffers: &mut BufferPool) {
        if self.scripts.as_ref().is_some_and(|scripts| !scripts.held.is_empty()) {
            self.release_held(now, rounds, buffers);
        }
    }

    #[inline(never)]
    fn release_held(&mut self, now: Nanos, rounds: &mut Rounds, buffers: &mut BufferPool) {
        // One that has overflowed has forgotten what it waits for.
        if self.is_aborted() {
            return;
        }
        let end = self.replies.first_unanswered_beside_scripts();
        while let Some(job) = self.scripts.as_mut().and_then(|scripts| scripts.take_held(end)) {
            self.begin_script(job, now, rounds, buffers);
        }
    }

    fn begin_script(&mut self, job: Job, now: Nanos, rounds: &mut Rounds, pool: &mut BufferPool) {
        let Some(scripts) = &mut self.scripts else { return };
        let (shard, sequence, is_guarded) = (job.shard, job.origin.1, job.is_guarded());
        if rounds.add(job, now) {
            return scripts.meet(rounds.traffic(shard, now));
        }
        scripts.forget(sequence);
        let refuse = |out: &mut Vec<u8>| errors::encode_refusal(out, TOO_MANY, is_guarded);
        self.replies.finish_with(sequence, pool, refuse);
    }

    /// Answers the script whose slot has the number `sequence`; with an error, if the connection
    /// would owe too much otherwise.
    pub fn finish_script(&mut self, sequence: u32, reply: &[u8], buffers: &mut BufferPool) {
        let Some(scripts) = &mut self.scripts else { return };
        scripts.forget(sequence);
        scripts.allowed = (scripts.allowed + 1).min(fitting(reply.len())).max(1);
        let has_room = has_room_beside(self.replies.buffered_bytes(), reply.len());
        self.replies.finish_with(sequence, buffers, |out| match has_room {
            true => out.extend_from_slice(reply),
            false => encode::error(out, errors::of_status(Status::AnswersTooLong).as_bytes()),
        });
    }

    /// Whether a script is not answered.
    #[inline]
    pub fn has_scripts(&self) -> bool {
        self.scripts.as_ref().is_some_and(|scripts| !scripts.unanswered.is_empty())
    }

    /// Whether one of those has keys of `hash_slot`.
    pub fn has_script_on(&self, hash_slot: u16) -> bool {
        let mut unanswered = self.scripts.iter().flat_map(|scripts| &scripts.unanswered);
        unanswered.any(|script| script.1 == Some(hash_slot))
    }

    /// Scripts that have begun, and whose replies are to come.
    pub fn running_scripts(&self) -> u32 {
        self.scripts.as_ref().map_or(0, |scripts| scripts.running() as u32)
    }
}
