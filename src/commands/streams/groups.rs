//! Commands on groups of consumers: XGROUP, XACK, XPENDING, XCLAIM, XAUTOCLAIM.

use proto::resp::parse_integer;
use proto::resp::request::Arguments;
use shards::collections::{Action, Call, DeliveredAt, Delivery, Elements, StreamId};

use super::{INVALID_ID, StreamForm, call, interval, is, names, parse_id, with_ids};
use crate::commands::collections::Form;
use crate::commands::{Execution, errors};

/// Bytes of the name of a group or a consumer.
const NAME_BYTES_MAX: usize = 1_024;
/// Pending entries that XAUTOCLAIM claims if nobody says how many.
const CLAIMED_AT_FIRST: i64 = 100;

/// Sends a call about the group behind the key, with elements behind its name.
fn about_group<'e>(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'e>,
    form: StreamForm,
    call: Call<'_>,
    elements: impl Iterator<Item = &'e [u8]>,
) {
    let (key, group) = (arguments.at(1), arguments.at(2));
    if !check_names(execution, [group, arguments.get(3).unwrap_or_default()]) {
        return;
    }
    let elements = std::iter::once(group).chain(elements);
    let held = names(key, group);
    execution.collection_holding(&held, Form::Stream(form), arguments, call, elements);
}

/// Whether the names of a group and a consumer are short enough; if not, an error was answered.
pub(super) fn check_names(execution: &mut Execution<'_, '_>, names: [&[u8]; 2]) -> bool {
    let is_short = names.iter().all(|name| name.len() <= NAME_BYTES_MAX);
    if !is_short {
        execution.error("ERR names of groups and consumers have up to 1024 bytes");
    }
    is_short
}

/// XGROUP CREATE key group id | $ \[MKSTREAM\] \[ENTRIESREAD count\]
pub(crate) fn create(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    put(execution, arguments.from(1), Action::AddGroup);
}

/// XGROUP SETID key group id | $ \[ENTRIESREAD count\]
pub(crate) fn set(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    put(execution, arguments.from(1), Action::SetGroup);
}

fn put(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, action: Action) {
    let last = match arguments.at(3) {
        b"$" => Vec::new(),
        id => match parse_id(id, 0) {
            Some(id) => id.to_bytes().to_vec(),
            None => return execution.error(INVALID_ID),
        },
    };
    let (mut options, mut read, mut position) = (Action::ONLY_EXISTING, Vec::new(), 4);
    while let Some(option) = arguments.get(position) {
        match arguments.get(position + 1).map(parse_integer) {
            _ if action == Action::AddGroup && is(option, "MKSTREAM") => options = 0,
            Some(Some(count)) if is(option, "ENTRIESREAD") && count >= -1 => {
                read = count.to_le_bytes().to_vec();
                position += 1;
            }
            Some(_) if is(option, "ENTRIESREAD") => {
                return execution.error("ERR value for ENTRIESREAD must be positive or -1");
            }
            _ => return execution.error(errors::SYNTAX),
        }
        position += 1;
    }
    let call = Call { options, ..call(action) };
    let elements = [&last[..], &read].into_iter();
    about_group(execution, arguments, StreamForm::GroupSet, call, elements);
}

/// XGROUP DESTROY key group
pub(crate) fn destroy(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let (form, call) = (StreamForm::GroupNumber, call(Action::RemoveGroup));
    about_group(execution, arguments.from(1), form, call, std::iter::empty());
}

/// XGROUP CREATECONSUMER key group consumer
pub(crate) fn create_consumer(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    about_consumer(execution, arguments.from(1), Action::AddConsumer);
}

/// XGROUP DELCONSUMER key group consumer
pub(crate) fn delete_consumer(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    about_consumer(execution, arguments.from(1), Action::RemoveConsumer);
}

fn about_consumer(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, action: Action) {
    let consumer = std::iter::once(arguments.at(3));
    about_group(execution, arguments, StreamForm::GroupNumber, call(action), consumer);
}

/// XACK key group id \[id ...\]
pub(crate) fn acknowledge(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let group = Some(arguments.at(2));
    with_ids(execution, arguments, Action::Acknowledge, group, arguments.from(3));
}

/// XPENDING key group \[\[IDLE ms\] start end count \[consumer\]\]
pub(crate) fn pending(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    if arguments.len() == 3 {
        let (form, call) = (StreamForm::Pending, call(Action::Pending));
        return about_group(execution, arguments, form, call, std::iter::empty());
    }
    let (mut idle_ms, mut rest) = (0, arguments.from(3));
    if is(rest.at(0), "IDLE") && rest.len() > 1 {
        let Some(idle) = execution.integer_at(arguments, 4) else { return };
        (idle_ms, rest) = (idle, arguments.from(5));
    }
    if !matches!(rest.len(), 3 | 4) {
        return execution.error(errors::SYNTAX);
    }
    let Some(count) = parse_integer(rest.at(2)) else {
        return execution.error(errors::NOT_AN_INTEGER);
    };
    let (first, last) = match interval(rest.at(0), rest.at(1)) {
        Ok((first, last)) => (first.to_bytes(), last.to_bytes()),
        Err(text) => return execution.error(text),
    };
    let call = Call { numbers: [count.max(0), idle_ms], ..call(Action::PendingEntries) };
    let elements = [&first[..], &last].into_iter().chain(rest.get(3));
    about_group(execution, arguments, StreamForm::PendingEntries, call, elements);
}

/// XCLAIM key group consumer min-idle-time id \[id ...\] \[IDLE ms\] \[TIME unix-time-ms\]
/// \[RETRYCOUNT count\] \[FORCE\] \[JUSTID\] \[LASTID id\]
pub(crate) fn claim(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let Some(idle_ms) = parse_integer(arguments.at(4)) else {
        return execution.error("ERR Invalid min-idle-time argument for XCLAIM");
    };
    let ids: Vec<_> =
        arguments.from(5).iter().map_while(|id| Some(parse_id(id, 0)?.to_bytes())).collect();
    let (mut delivery, mut options, mut position) = (Delivery::default(), 0, 5 + ids.len());
    while let Some(option) = arguments.get(position) {
        let value = arguments.get(position + 1);
        // As in Redis, what is negative or lies before 1970 counts as not given.
        let number = value.and_then(parse_integer).map(|number| u64::try_from(number).ok());
        position += 2;
        match (number, value.and_then(|id| parse_id(id, 0))) {
            _ if is(option, "FORCE") || is(option, "JUSTID") => {
                options |= if is(option, "FORCE") { Action::FORCE } else { Action::ONLY_IDS };
                position -= 1;
            }
            (Some(ms), _) if is(option, "IDLE") => {
                let now_ms = execution.context.now.wall.0;
                delivery.at = ms.filter(|ms| *ms <= now_ms).map(DeliveredAt::Ago);
            }
            (Some(time), _) if is(option, "TIME") => delivery.at = time.map(DeliveredAt::Time),
            (Some(count), _) if is(option, "RETRYCOUNT") => delivery.count = count,
            (_, Some(id)) if is(option, "LASTID") => delivery.last = Some(id),
            _ if position == 7 => return execution.error(INVALID_ID),
            _ => {
                let option = String::from_utf8_lossy(option);
                return execution.error(&format!("ERR Unrecognized XCLAIM option '{option}'"));
            }
        }
    }
    if ids.is_empty() {
        return execution.error(INVALID_ID);
    }
    let mut encoded = Vec::new();
    delivery.push(&mut encoded);
    let delivery = Elements::of(&encoded).flatten();
    let elements = std::iter::once(arguments.at(3)).chain(delivery);
    let elements = elements.chain(ids.iter().map(|id| &id[..]));
    let call = Call { options, numbers: [idle_ms, 0], ..call(Action::Claim) };
    let has_fields = options & Action::ONLY_IDS == 0;
    let form = if has_fields { StreamForm::Claimed } else { StreamForm::ClaimedIds };
    about_group(execution, arguments, form, call, elements);
}

/// XAUTOCLAIM key group consumer min-idle-time start \[COUNT count\] \[JUSTID\]
pub(crate) fn claim_next(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let Some(idle_ms) = parse_integer(arguments.at(4)) else {
        return execution.error("ERR Invalid min-idle-time argument for XAUTOCLAIM");
    };
    let start = match interval(arguments.at(5), b"+") {
        Ok((start, _)) => StreamId::to_bytes(start),
        Err(text) => return execution.error(text),
    };
    let (mut count, mut options, mut position) = (CLAIMED_AT_FIRST, 0, 6);
    while let Some(option) = arguments.get(position) {
        match arguments.get(position + 1).map(parse_integer) {
            _ if is(option, "JUSTID") => options = Action::ONLY_IDS,
            Some(Some(given)) if is(option, "COUNT") && given > 0 => {
                count = given;
                position += 1;
            }
            Some(_) if is(option, "COUNT") => return execution.error("ERR COUNT must be > 0"),
            _ => return execution.error(errors::SYNTAX),
        }
        position += 1;
    }
    let call = Call { options, numbers: [idle_ms, count], ..call(Action::ClaimNext) };
    let form = match options {
        0 => StreamForm::ClaimedNext,
        _ => StreamForm::ClaimedNextIds,
    };
    let elements = [arguments.at(3), &start[..]].into_iter();
    about_group(execution, arguments, form, call, elements);
}
