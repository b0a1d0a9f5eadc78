//! Transactions: commands that are applied, or read, with nothing between them.
//!
//! Nothing is evicted before the last one: what one has found, the next one finds. Their answers
//! are the value of the outcome, in memory that the next transaction uses again.
//!
//! Invariant: what happens to the store does not depend on whether answers are wanted, although
//! reads are left out where they are not.

use super::movement::Movement;
use super::{Effect, Searches, Source, Steps};
use crate::collections::places::search_bytes;
use crate::collections::{Call, answer_bytes};
use crate::command::{Command, Keys, Operation, VALUE_BYTES_MAX};
use crate::ids::Millis;
use crate::reply::Status;
use crate::store::arena::Address;
use crate::store::{Ahead, Answer, Lookup, Outcome, ReadOutcome, Store};
use crate::transaction::{self, Answers};

/// Bytes of answers after which a transaction reads no more: four times as many as it may return.
/// A search of an area counts for its work, and a question about a string for what it looks at.
const ANSWERED_BYTES_MAX: usize = 4 * VALUE_BYTES_MAX;
/// As many bytes as take as long to be looked at as a key takes to be found.
const LOOKUP_BYTES: usize = 256;

impl Store {
    /// Applies the commands of a transaction, up to the first expectation that does not hold, and
    /// takes the steps of all.
    #[inline(never)]
    pub(super) fn transact(
        &mut self,
        steps: &mut Steps<'_>,
        encoded: &[u8],
        answer: Answer,
    ) -> Outcome<'_> {
        let bytes_max = self.bytes_max_behind_command();
        let effect = self.carry_out_each(steps, encoded, answer);
        self.make_room(bytes_max, effect.written);
        self.outcome(&effect)
    }

    fn carry_out_each(
        &mut self,
        steps: &mut Steps<'_>,
        mut encoded: &[u8],
        answer: Answer,
    ) -> Effect {
        let mut searches = Searches::default();
        // Bytes of answers, whether they were kept or not.
        let mut answered = 0;
        let mut answers = match answer {
            Answer::Wanted => Answers::reusing(std::mem::take(&mut self.parting)),
            Answer::Unwanted => Answers::default(),
        };
        let mut written = Address::NONE;
        while let Ok((command, length)) = Command::decode(encoded) {
            encoded = &encoded[length..];
            let (lookup, version) = steps.take(self);
            if !searches.admit(self, &command) {
                answers.push(&Outcome::bare(Status::Overloaded), answer);
            } else if !command.operation.is_read() {
                let effect = if let Some(effect) = self.set_in_place(lookup, version, &command) {
                    effect
                } else if let Some((movement, length)) = Movement::of(&command, encoded) {
                    encoded = &encoded[length..];
                    steps.pass_over(1, self);
                    self.move_element(version, &movement)
                } else {
                    self.carry_out(lookup, version, &command, answer)
                };
                written = effect.written;
                if !matches!(command.operation, Operation::Expect { .. }) {
                    answers.push(&self.outcome(&effect), answer);
                } else if effect.status != Status::Ok {
                    steps.pass_over(transaction::count(encoded), self);
                    return effect;
                }
            } else if answered > ANSWERED_BYTES_MAX {
                answers.push(&Outcome::bare(Status::AnswersTooLong), answer);
            } else if answer == Answer::Wanted {
                answered +=
                    self.answer_read(lookup, &command, self.stamp, &mut answers).unwrap_or(0);
            }
        }
        self.parting = answers.into_encoded();
        Effect { value: Source::Parting, written, ..Effect::bare(Status::Ok) }
    }

    /// Runs the reads of a transaction, unless one of their keys is due.
    #[inline(never)]
    pub(in crate::store) fn read_together(
        &mut self,
        encoded: &[u8],
        running: Millis,
    ) -> ReadOutcome<'_> {
        // Before any of them counts as a hit, or does its work in vain.
        if self.next_due().is_some_and(|due| due <= running) && self.is_any_due(encoded, running) {
            return ReadOutcome::Due;
        }
        let (mut searches, mut looked_at, mut answered) = (Searches::default(), 0, 0);
        let mut answers = Answers::reusing(std::mem::take(&mut self.parting));
        let mut ahead = ahead_of(encoded);
        let mut rest = encoded;
        while let Ok((command, length)) = Command::decode(rest) {
            rest = &rest[length..];
            let lookup = ahead.next_read(self);
            looked_at += LOOKUP_BYTES;
            if !searches.admit(self, &command) {
                answers.push(&Outcome::bare(Status::Overloaded), Answer::Wanted);
            } else if answered > ANSWERED_BYTES_MAX {
                answers.push(&Outcome::bare(Status::AnswersTooLong), Answer::Wanted);
            } else {
                let Some(bytes) = self.answer_read(lookup, &command, running, &mut answers) else {
                    return ReadOutcome::Due;
                };
                answered += bytes;
            }
        }
        self.parting = answers.into_encoded();
        let number = (looked_at + answered) as u64 + searches.bytes();
        // Without a stamp the clock may yet begin anew.
        let time = (self.stamp > Millis(0)).then(|| running.max(self.stamp));
        ReadOutcome::Done(Outcome {
            number,
            expires_in: time.map(|_| Millis(0)),
            expires_at: time,
            value: Some(&self.parting),
            ..Outcome::bare(Status::Ok)
        })
    }

    /// Adds the answer to a read, unless its key is due. Returns what it counts for, in bytes.
    #[inline]
    fn answer_read(
        &mut self,
        lookup: Lookup,
        command: &Command<'_>,
        now: Millis,
        answers: &mut Answers,
    ) -> Option<usize> {
        let before = self.handled_bytes;
        let ReadOutcome::Done(outcome) = self.read_with(lookup, command, now) else { return None };
        let bytes = work_bytes(&command.operation, &outcome);
        answers.push(&outcome, Answer::Wanted);
        // Fields without their values are a short answer, however many segments they are from.
        let passed = match command.operation {
            Operation::Ask { call, .. } if Call::reads_many(call) => self.handled_bytes - before,
            Operation::Examine { .. } => self.handled_bytes - before,
            _ => 0,
        };
        Some(bytes.max(passed as usize))
    }

    /// Whether a key of these commands is due by `running`, and not by the applied stamp.
    fn is_any_due(&self, encoded: &[u8], running: Millis) -> bool {
        let mut ahead = ahead_of(encoded);
        let mut found =
            Keys::of(encoded).filter_map(|key| self.find_again(ahead.next_read(self), key));
        found.any(|entry| (self.stamp.0 + 1..=running.0).contains(&self.entries.deadline(entry)))
    }
}

/// What a read has put together, or gone through where it has searched an area.
#[inline]
fn work_bytes(operation: &Operation<'_>, outcome: &Outcome<'_>) -> usize {
    let searched_bytes = match operation.searches_area() {
        true => search_bytes(outcome.status, outcome.number),
        false => 0,
    };
    searched_bytes.max(answer_bytes(outcome.status, outcome.value))
}

#[inline]
fn ahead_of(encoded: &[u8]) -> Ahead<Keys<'_>> {
    Ahead::new(Keys::of(encoded), Keys::of(encoded).take(2).count())
}
