//! The commands on places.

use super::*;
use crate::commands::geography::{self, search};
use Group::Geo;

/// It may store what it finds. Then it runs where scripts do, and in a transaction in any case.
const MAY_STORE: Flags = WRITE.and(SCRIPTED).and(MOVABLE_KEYS);

/// A search that may store its result.
const fn radius(
    name: &'static str,
    arity: i16,
    flags: Flags,
    documentation: (&'static str, &'static str),
    handler: Handler,
) -> CommandSpec {
    command(name, arity, flags, ONE_KEY, Geo, documentation, handler)
}

pub(super) const GEOGRAPHY: &[CommandSpec] = &[
    write_key("geoadd", -5, Geo, ("3.2.0", "Adds members with their places."), geography::add),
    read_key("geopos", -2, Geo, ("3.2.0", "Returns the places of members."), geography::positions),
    read_key("geohash", -2, Geo, ("3.2.0", "Returns the geohashes of members."), geography::names),
    read_key(
        "geodist",
        -4,
        Geo,
        ("3.2.0", "Returns the distance between two members."),
        geography::distance_between,
    ),
    command(
        "geosearch",
        -7,
        READ,
        ONE_KEY,
        Geo,
        ("6.2.0", "Returns the members in an area."),
        search::search,
    ),
    command(
        "geosearchstore",
        -8,
        WRITE.and(DENY_OOM).and(SCRIPTED),
        TWO_KEYS,
        Geo,
        ("6.2.0", "Stores the members in an area."),
        search::search_and_store,
    ),
    radius(
        "georadius",
        -6,
        MAY_STORE,
        ("3.2.0", "Returns or stores the members around a place."),
        search::around_place,
    ),
    radius(
        "georadiusbymember",
        -5,
        MAY_STORE,
        ("3.2.0", "Returns or stores the members around another."),
        search::around_member,
    ),
    radius(
        "georadius_ro",
        -6,
        READ,
        ("3.2.10", "Returns the members around a place."),
        search::around_place,
    ),
    radius(
        "georadiusbymember_ro",
        -5,
        READ,
        ("3.2.10", "Returns the members around another."),
        search::around_member,
    ),
];
