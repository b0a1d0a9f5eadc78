//! Hashes: fields with values.

use proto::resp::request::Arguments;
use shards::collections::{Action, Call, Kind};

use super::{Form, parse_float};
use crate::commands::{Execution, errors};

fn call(action: Action) -> Call<'static> {
    Call::new(Kind::Hash, action)
}

fn put(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, name: &str, form: Form) {
    let pairs = arguments.from(2);
    if !pairs.len().is_multiple_of(2) {
        return execution.wrong_number_of_arguments(name);
    }
    execution.collection(form, arguments, call(Action::Put), pairs.iter());
}

/// HSET key field value \[field value ...\]
pub(crate) fn set(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    put(execution, arguments, "hset", Form::Number);
}

/// HMSET key field value \[field value ...\]
pub(crate) fn set_many(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    put(execution, arguments, "hmset", Form::Ok);
}

/// HSETNX key field value
pub(crate) fn set_if_absent(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let call = Call { options: Action::ONLY_NEW, ..call(Action::Put) };
    execution.collection(Form::Number, arguments, call, arguments.from(2).iter());
}

/// A call that reads no more than `form` shows.
fn read(action: Action, form: Form) -> Call<'static> {
    let shows_values = !matches!(form, Form::IsThere | Form::Length | Form::Names);
    Call { options: if shows_values { 0 } else { Action::WITHOUT_VALUES }, ..call(action) }
}

fn find(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, form: Form) {
    execution.collection(form, arguments, read(Action::Find, form), arguments.from(2).iter());
}

/// HGET key field
pub(crate) fn get(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    find(execution, arguments, Form::One);
}

/// HMGET key field \[field ...\]
pub(crate) fn get_many(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    find(execution, arguments, Form::Array);
}

/// HEXISTS key field
pub(crate) fn exists(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    find(execution, arguments, Form::IsThere);
}

/// HSTRLEN key field
pub(crate) fn value_length(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    find(execution, arguments, Form::Length);
}

fn all(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, form: Form) {
    execution.collection(form, arguments, read(Action::All, form), std::iter::empty());
}

/// HGETALL key
pub(crate) fn get_all(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    all(execution, arguments, Form::Map);
}

/// HKEYS key
pub(crate) fn fields(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    all(execution, arguments, Form::Names);
}

/// HVALS key
pub(crate) fn values(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    all(execution, arguments, Form::Values);
}

/// HLEN key
pub(crate) fn length(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    execution.collection(Form::Number, arguments, call(Action::Length), std::iter::empty());
}

/// HDEL key field \[field ...\]
pub(crate) fn delete(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let fields = arguments.from(2).iter();
    execution.collection(Form::Number, arguments, call(Action::Remove), fields);
}

/// HINCRBY key field increment
pub(crate) fn increment(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let Some(delta) = execution.integer_at(arguments, 3) else { return };
    let call = Call { numbers: [delta, 0], ..call(Action::Increment) };
    execution.collection(Form::Number, arguments, call, std::iter::once(arguments.at(2)));
}

/// HINCRBYFLOAT key field increment
pub(crate) fn increment_float(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let Some(delta) = parse_float(arguments.at(3)) else {
        return execution.error(errors::NOT_A_FLOAT);
    };
    if delta.is_infinite() {
        return execution.error("ERR value is NaN or Infinity");
    }
    let elements = [arguments.at(2), &delta.to_le_bytes()];
    let call = call(Action::IncrementFloat);
    execution.collection(Form::One, arguments, call, elements.into_iter());
}

/// HRANDFIELD key \[count \[WITHVALUES\]\]
pub(crate) fn pick(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let forms = [Form::One, Form::Names, Form::Pairs];
    execution.pick(arguments, Kind::Hash, b"WITHVALUES", forms);
}

/// HSCAN key cursor \[MATCH pattern\] \[COUNT count\]
pub(crate) fn scan(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    execution.scan_collection(arguments, Kind::Hash);
}
