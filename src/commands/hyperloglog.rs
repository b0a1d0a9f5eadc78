//! PFADD, PFCOUNT and PFMERGE, on [sketches](shards::strings::sketch).
//!
//! The shard adds to a sketch and answers about it; elements are hashed here, once for all
//! replicas. What is about several runs on a copy of their keys, as [scripts](super::scripts) do.

use proto::resp::encode;
use proto::resp::request::Arguments;
use shards::command::{Expiry, Operation, SetCondition};
use shards::strings::sketch::{Registers, Rows};
use shards::strings::{Alteration, Question};

use super::render::Shape;
use super::scripts::rounds::Native;
use super::scripts::run_native;
use super::scripts::stage::Stage;
use super::table::CommandSpec;
use super::{Execution, errors};

/// PFADD key \[element ...\]
pub(super) fn add(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let mut room = Vec::new();
    let rows = Rows::of_elements(arguments.iter().skip(2), &mut room);
    execution.alter_string(Shape::Sketched, arguments, Alteration::Sketch(rows));
}

/// What the keys have seen together.
fn together(stage: &mut Stage<'_>, keys: Arguments<'_>) -> Result<Registers, &'static str> {
    let mut all = Registers::default();
    for key in keys.iter() {
        all.add(&stage.string(key)?).map_err(|_| errors::NO_SKETCH)?;
    }
    Ok(all)
}

/// Whether this is PFCOUNT of one key, which needs no copy.
pub(super) fn counts_one(spec: &CommandSpec, arguments: Arguments<'_>) -> bool {
    arguments.len() == 2 && spec.name == "pfcount"
}

/// PFCOUNT key \[key ...\]
pub(super) fn count(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    if arguments.len() == 2 {
        return execution.ask_string(Shape::Sketched, arguments, Question::Estimate);
    }
    let keys: Vec<&[u8]> = arguments.iter().skip(1).collect();
    let run = Native::new(|stage, arguments, _, out| {
        encode::integer(out, together(stage, arguments.from(1))?.estimate() as i64);
        Ok(())
    });
    run_native(execution, &keys, run);
}

/// PFMERGE destination \[key ...\]
pub(super) fn merge(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let keys: Vec<&[u8]> = arguments.iter().skip(1).collect();
    let run = Native::new(|stage, arguments, _, out| {
        let value = &together(stage, arguments.from(1))?.encode();
        let (condition, expiry) = (SetCondition::Always, Expiry::Keep);
        let set = Operation::Set { value, flags: 0, condition, expiry, return_old: false };
        stage.write(arguments.at(1), set)?;
        encode::ok(out);
        Ok(())
    });
    run_native(execution, &keys, run);
}
