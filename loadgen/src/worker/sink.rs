//! Where answers end: each is checked, measured, and settles its request.

use std::collections::VecDeque;

use client::{Answer, Class, Redirect, RedirectScope};

use crate::connection::{Flight, Purpose};
use crate::record::{Failure, Recorder, readable};
use crate::shards::Shards;
use crate::workload::{Kind, Workload};

/// What redirects mean to this run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Redirects {
    /// They are followed.
    Follow,
    /// They are errors: the run does not know about clusters.
    Refuse,
}

/// What becomes of a request that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failures {
    /// It is counted.
    Count,
    /// Its key is written again: the keys are being loaded.
    Repeat,
}

/// How the bytes of values are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// Only their length.
    Length,
    /// Every byte.
    Bytes,
}

/// Settles requests.
#[derive(Debug)]
pub(super) struct Sink {
    pub record: Recorder,
    pub workload: Workload,
    pub check: Check,
    pub redirects: Redirects,
    pub failures: Failures,
    /// Operations that have been started and not settled.
    pub outstanding: u64,
    /// Operations that were answered as asked, ever.
    pub done: u64,
    /// When an operation was last due or answered, in whatever way.
    pub active_ns: u64,
    /// Operations that were redirected and must go on; at most those outstanding.
    pub redirected: Vec<(Flight, Redirect)>,
    /// Whether the server whose replies are being taken has said that it knows of no leader.
    pub is_leaderless: bool,
    /// Operations that have read and are about to write, and writes of what a read has not found;
    /// at most those outstanding.
    pub read_to_write: Vec<Flight>,
    /// Keys to be loaded again; at most those outstanding.
    pub repeated: Vec<u64>,
    /// The latest reply to CLUSTER SLOTS.
    pub map_reply: Option<Vec<u8>>,
    /// What each shard does, if that is wanted.
    pub shards: Option<Shards>,
    /// While keys are loaded, what was wrong with the latest answer that was no success.
    pub latest_refusal: Option<String>,
    /// While keys are loaded, whether nothing is sent because of such an answer.
    pub rests: bool,
    /// Whether the generator's own part of each latency is recorded.
    pub tells_own_part: bool,
}

impl Sink {
    /// An answer to a request in flight.
    #[inline]
    pub fn answer(&mut self, flight: Flight, answer: Answer<'_>, now_ns: u64) {
        let kind = match flight.purpose {
            Purpose::Operation(kind) => kind,
            Purpose::Asking | Purpose::Greeting => return,
            Purpose::Map => {
                if let Answer::Aggregate(reply) = answer {
                    self.map_reply = Some(reply.to_vec());
                }
                return;
            }
        };
        self.active_ns = now_ns;
        match answer {
            Answer::Value { bytes, .. } if kind.is_read() => {
                self.value(flight, kind, bytes, now_ns);
            }
            Answer::Missing if kind.is_read() => self.done(flight, kind, false, now_ns),
            Answer::Done { .. } if !kind.is_read() => self.done(flight, kind, false, now_ns),
            // A removal says whether the key was there.
            Answer::Number(_) | Answer::Missing if kind == Kind::Delete => {
                self.done(flight, kind, false, now_ns);
            }
            Answer::Redirect(redirect) if self.redirects == Redirects::Follow => {
                self.redirected.push((flight, redirect));
            }
            Answer::Redirect(redirect) => {
                let code = match redirect.scope {
                    RedirectScope::Moved => "MOVED",
                    RedirectScope::Ask => "ASK",
                };
                let refusal = Failure::Refused { class: Class::NotDone, code, text: b"" };
                self.refused(flight, refusal, now_ns);
            }
            Answer::Refused(refusal) => {
                // A read changes nothing, so it can only be not done.
                let class = if kind.is_read() { Class::NotDone } else { refusal.class };
                let (code, text) = (refusal.code, refusal.text);
                self.is_leaderless |= code == "CLUSTERDOWN";
                self.refused(flight, Failure::Refused { class, code, text }, now_ns);
            }
            _ => self.failed(flight, Failure::Malformed),
        }
    }

    fn value(&mut self, flight: Flight, kind: Kind, bytes: &[u8], now_ns: u64) {
        let matches = match self.check {
            Check::Bytes => self.workload.is_value(flight.key, bytes),
            Check::Length => {
                let foreign = !self.workload.is_value_length(flight.key, bytes.len());
                self.record.counts().foreign_values += u64::from(foreign);
                true
            }
        };
        if matches {
            self.done(flight, kind, true, now_ns);
        } else {
            self.failed(flight, Failure::Malformed);
        }
    }

    #[inline]
    fn done(&mut self, flight: Flight, kind: Kind, hit: bool, now_ns: u64) {
        if flight.server_time > 0 {
            self.record.was_in_server(flight.server_time, flight.intended_ns);
        }
        if kind.has_sequel() && self.goes_on(flight, kind, hit, now_ns) {
            return;
        }
        self.outstanding -= 1;
        self.done += 1;
        self.record.done(kind, hit, flight.intended_ns, now_ns);
        if self.tells_own_part {
            self.record.had_own_part(flight.own_ns, flight.intended_ns, now_ns);
        }
        if let Some(shards) = &mut self.shards {
            shards.done(flight.slot, flight.intended_ns, now_ns);
        }
    }

    /// What comes after an operation of a kind that has a sequel. True if it is not over.
    #[inline(never)]
    fn goes_on(&mut self, flight: Flight, kind: Kind, hit: bool, now_ns: u64) -> bool {
        match kind {
            Kind::Modify => {
                let purpose = Purpose::Operation(Kind::WriteBack);
                self.read_to_write.push(Flight { purpose, redirects: 0, ..flight });
                return true;
            }
            // An operation of its own, due as soon as it is known that it is needed.
            Kind::Lookup if !hit => {
                let purpose = Purpose::Operation(Kind::Fill);
                let fill = Flight { slot: flight.slot, ..Flight::new(now_ns, flight.key, purpose) };
                self.read_to_write.push(fill);
                self.outstanding += 1;
            }
            Kind::Lookup => {}
            Kind::Fill | Kind::Delete => self.record.done_apart(kind, flight.intended_ns),
            _ => self.workload.settle_insert(flight.key),
        }
        false
    }

    /// An operation was answered with an error.
    #[inline]
    pub fn refused(&mut self, flight: Flight, refusal: Failure<'_>, now_ns: u64) {
        self.record.refused_at(flight.intended_ns, now_ns);
        self.failed(flight, refusal);
    }

    /// A request was in flight on a connection that is over.
    pub fn lost(&mut self, flight: Flight) {
        if let Purpose::Operation(kind) = flight.purpose {
            self.failed(flight, Failure::Lost(Class::of_unanswered(kind.is_read())));
        }
    }

    /// Of a `queue` that has not moved since before `limit_ns`, gives up those that were due before
    /// that as well. The younger ones belong to the tail of an outage. Returns how many went.
    pub fn give_up_overdue(
        &mut self,
        queue: &mut VecDeque<Flight>,
        since_ns: u64,
        limit_ns: u64,
    ) -> usize {
        let before = queue.len();
        while queue.front().is_some_and(|first| since_ns.max(first.intended_ns) < limit_ns)
            && let Some(flight) = queue.pop_front()
        {
            self.failed(flight, Failure::Lost(client::Class::NotDone));
        }
        before - queue.len()
    }

    /// An operation failed. Anything else is passed over.
    pub fn failed(&mut self, flight: Flight, failure: Failure<'_>) {
        let Purpose::Operation(kind) = flight.purpose else { return };
        if kind == Kind::Insert {
            self.workload.settle_insert(flight.key);
        }
        self.outstanding -= 1;
        match self.failures {
            Failures::Count => {
                self.record.failed(failure, flight.intended_ns);
                if let Some(shards) = &mut self.shards {
                    shards.failed(flight.slot, flight.intended_ns);
                }
            }
            Failures::Repeat => {
                if let Some(reason) = reason(failure) {
                    (self.latest_refusal, self.rests) = (Some(reason), true);
                }
                self.repeated.push(flight.key);
            }
        }
    }
}

/// What was wrong with an answer, if there was one.
fn reason(failure: Failure<'_>) -> Option<String> {
    match failure {
        Failure::Refused { code: "MOVED" | "ASK", .. } => {
            Some("the servers redirect: use --protocol resp-cluster".into())
        }
        Failure::Refused { code, text: b"", .. } => Some(code.into()),
        Failure::Refused { text, .. } => Some(readable(text)),
        Failure::Malformed => Some("what came was no answer to a write".into()),
        Failure::Lost(_) | Failure::Unsent => None,
    }
}
