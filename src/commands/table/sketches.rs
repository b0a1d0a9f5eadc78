//! The commands that keep more in a string than text or a number.

use super::*;
use crate::commands::{bit_fields, hyperloglog};
use Group::{HyperLogLog, String as Value};

const WRITES: Flags = WRITE.and(DENY_OOM);

pub(super) const SKETCHES: &[CommandSpec] = &[
    command(
        "pfadd",
        -2,
        WRITES,
        ONE_KEY,
        HyperLogLog,
        ("2.8.9", "Adds elements to those that were counted."),
        hyperloglog::add,
    ),
    command(
        "pfcount",
        -2,
        READ.and(SCRIPTED),
        ALL_KEYS,
        HyperLogLog,
        ("2.8.9", "Returns about how many different elements there were."),
        hyperloglog::count,
    ),
    command(
        "pfmerge",
        -2,
        WRITES.and(SCRIPTED),
        ALL_KEYS,
        HyperLogLog,
        ("2.8.9", "Puts what several keys have counted together."),
        hyperloglog::merge,
    ),
    command(
        "bitfield",
        -2,
        WRITES,
        ONE_KEY,
        Value,
        ("3.2.0", "Reads and changes integers of any width."),
        bit_fields::change,
    ),
    command(
        "bitfield_ro",
        -2,
        READ,
        ONE_KEY,
        Value,
        ("6.0.0", "Reads integers of any width."),
        bit_fields::read,
    ),
];
