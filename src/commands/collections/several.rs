//! Commands that take an element out of one collection and put it into another. Both have to be of
//! one slot.
//!
//! The shard does that in one step, whatever others do with the collections.

use proto::resp::request::Arguments;
use shards::collections::{Action, Call, Elements, Kind, push_element};
use shards::command::{Command, Operation};
use shards::transaction::{TRANSACTION_BYTES_MAX, together};

use super::Form;
use crate::commands::render::Shape;
use crate::commands::scripts::shard_of;
use crate::commands::{Execution, errors};

/// At which end of a list something is taken, and put to the other list. True: at the front.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ends {
    from_front: bool,
    to_front: bool,
}

/// Those of RPOPLPUSH and BRPOPLPUSH.
pub(crate) const BACK_TO_FRONT: Ends = Ends { from_front: false, to_front: true };

impl Ends {
    /// Those that LMOVE and BLMOVE say, at positions 3 and 4; `None` if they say none.
    pub(crate) fn of(arguments: Arguments<'_>) -> Option<Ends> {
        let is_front = |position| match arguments.at(position) {
            end if end.eq_ignore_ascii_case(b"LEFT") => Some(true),
            end if end.eq_ignore_ascii_case(b"RIGHT") => Some(false),
            _ => None,
        };
        Some(Ends { from_front: is_front(3)?, to_front: is_front(4)? })
    }

    /// The commands of the transaction that moves an element. The keys were checked.
    pub(crate) fn commands(self, from: &[u8], to: &[u8]) -> Vec<u8> {
        let end = |is_front| if is_front { Action::FRONT } else { 0 };
        let take = Call { options: end(self.from_front), ..Call::new(Kind::List, Action::Move) };
        movement(take, end(self.to_front), [from, to])
    }
}

/// The commands of a transaction that moves an element from the first key to the second. `options`
/// are those of receiving it.
fn movement(take: Call<'_>, options: u8, keys: [&[u8]; 2]) -> Vec<u8> {
    let receive = Call { options, ..Call::new(take.kind, Action::Receive) };
    let mut commands = Vec::new();
    for (key, call) in keys.into_iter().zip([take, receive]) {
        let mut encoded = Vec::new();
        call.encode(&mut encoded);
        Command { key, operation: Operation::Change { call: &encoded } }.encode(&mut commands);
    }
    commands
}

/// Lets the shard carry these commands out.
pub(crate) fn request_movement(
    execution: &mut Execution<'_, '_>,
    keys: [&[u8]; 2],
    commands: &[u8],
    form: Form,
) {
    let Some(shard) = shard_of(execution, &keys) else { return };
    // As a part of a transaction they have an answer of their own, and else that of one.
    let shape = match execution.settings.is_aside {
        true => Shape::Collected(form),
        false => Shape::Moved(form),
    };
    match together(commands) {
        Some(operation) => execution.request(shape, shard, b"", operation),
        None => execution.error(errors::TRANSACTION_TOO_LARGE),
    }
}

fn move_between(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, ends: Ends) {
    let keys = [arguments.at(1), arguments.at(2)];
    if !keys.iter().all(|key| execution.check_key(key)) {
        return;
    }
    let commands = ends.commands(keys[0], keys[1]);
    request_movement(execution, keys, &commands, Form::One);
}

/// LMOVE source destination LEFT | RIGHT LEFT | RIGHT
pub(crate) fn move_element(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    match Ends::of(arguments) {
        Some(ends) => move_between(execution, arguments, ends),
        None => execution.error(errors::SYNTAX),
    }
}

/// RPOPLPUSH source destination
pub(crate) fn move_to_front(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    move_between(execution, arguments, BACK_TO_FRONT);
}

/// SMOVE source destination member
pub(crate) fn move_member(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let keys = [arguments.at(1), arguments.at(2)];
    if !keys.iter().all(|key| execution.check_key(key)) {
        return;
    }
    // With the head of its call, the longest argument would not even be a command.
    if arguments.at(3).len() > TRANSACTION_BYTES_MAX {
        return execution.error(errors::TRANSACTION_TOO_LARGE);
    }
    let mut member = Vec::new();
    push_element(&mut member, arguments.at(3));
    let elements = Elements::of(&member);
    let commands = movement(Call { elements, ..Call::new(Kind::Set, Action::Move) }, 0, keys);
    request_movement(execution, keys, &commands, Form::Number);
}
