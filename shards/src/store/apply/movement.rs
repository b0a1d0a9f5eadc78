//! An element that goes from one collection to another, in one step.
//!
//! A transaction carries it out with two of its commands: [`Action::Move`] names the collection
//! that has it, and [`Action::Receive`] behind it the one that gets it. Each of the keys that are
//! written needs a version of its own, and a transaction has one for each command.

use super::Effect;
use crate::collections::{Action, Call, Elements, Kind};
use crate::command::{Command, Operation};
use crate::ids::Version;
use crate::reply::Status;
use crate::store::arena::Address;
use crate::store::{Answer, Store};

/// What goes from where to where.
pub(super) struct Movement<'a> {
    from: &'a [u8],
    to: &'a [u8],
    take: Call<'a>,
    receive: Call<'a>,
}

impl<'a> Movement<'a> {
    /// The movement that a command begins, if it does, and the bytes of the command that belongs to
    /// it, with which `behind` begins.
    pub fn of(command: &Command<'a>, behind: &'a [u8]) -> Option<(Self, usize)> {
        let Operation::Change { call } = command.operation else { return None };
        if !Call::is_movement(call) {
            return None;
        }
        let (next, length) = Command::decode(behind).ok()?;
        let Operation::Change { call: receive } = next.operation else { return None };
        let (take, receive) = (Call::decode(call)?, Call::decode(receive)?);
        let is_whole = receive.action == Action::Receive && take.kind == receive.kind;
        let movement = Movement { from: command.key, to: next.key, take, receive };
        is_whole.then_some((movement, length))
    }
}

impl Store {
    /// Moves an element. `NotFound` if there is none; `WrongKind` and `TooLarge` if the other
    /// collection cannot get it, and then it stays. The answer is the element.
    pub(super) fn move_element(&mut self, version: Version, movement: &Movement<'_>) -> Effect {
        let Movement { from, to, take, receive } = movement;
        let kind = take.kind;
        let Some(source) = self.target(from, version).found else {
            return Effect::bare(Status::NotFound);
        };
        let target = self.target(to, Version(version.0 + 1));
        let is_other = |entry| Kind::of_flags(self.entries.flags(entry)) != Some(kind);
        if is_other(source) || target.found.is_some_and(is_other) {
            return Effect::bare(Status::WrongKind);
        }
        let element = match self.element_to_move(source, take) {
            Ok(element) => element,
            Err(status) => return Effect::bare(status),
        };
        if kind == Kind::Set && from == to {
            return Effect { number: 1, ..Effect::bare(Status::Ok) };
        }
        // It is put there before it is taken here, so that it is not lost if there is no room.
        let elements = Elements::of(&element);
        let options = receive.options & Action::FRONT | Action::MAY_BE_LONG;
        let action = if kind == Kind::Set { Action::Put } else { Action::Push };
        let put = Call { options, elements, ..Call::new(kind, action) };
        let received = self.change_by(target, &put, Answer::Unwanted);
        if received.status != Status::Ok {
            return Effect::bare(received.status);
        }
        let removal = match kind {
            Kind::Set => Call { elements, ..Call::new(kind, Action::Remove) },
            _ => {
                let options = take.options & Action::FRONT;
                Call { options, numbers: [1, 0], ..Call::new(kind, Action::Pop) }
            }
        };
        // What was written may have moved in memory.
        let source = self.target(from, version);
        let taken = self.change_by(source, &removal, Answer::Wanted);
        // Of one list that gives to itself it is the last write that counts.
        let written = if from == to { taken.written } else { received.written };
        Effect { written, ..taken }
    }

    /// The element that is to be moved, as it is packed.
    fn element_to_move(&self, source: Address, take: &Call<'_>) -> Result<Vec<u8>, Status> {
        let place = if take.has(Action::FRONT) { 0 } else { -1 };
        let question = match take.kind {
            Kind::List => Call { numbers: [place; 2], ..Call::new(Kind::List, Action::Range) },
            Kind::Set => Call { elements: take.elements, ..Call::new(Kind::Set, Action::Find) },
            Kind::Hash | Kind::SortedSet | Kind::Stream => return Err(Status::Invalid),
        };
        let (_, answer) = self.answer_about(source, &question)?;
        match take.kind {
            Kind::List => Ok(answer),
            _ if { Elements::of(&answer) }.next().flatten().is_none() => Err(Status::NotFound),
            _ => Ok(take.elements.bytes().to_vec()),
        }
    }
}
