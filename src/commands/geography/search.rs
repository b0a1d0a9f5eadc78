//! GEOSEARCH and GEORADIUS: the members of a sorted set whose places lie in an area.
//!
//! The shard searches ([`AreaSearch`]), so that a search is one read like any other. Where its
//! result is stored, it runs on a copy of the keys, as [scripts](crate::commands::scripts) do.

use proto::resp::request::Arguments;
use proto::resp::{Version, encode, parse_integer};
use shards::collections::places::{Area, AreaSearch, Center, FoundMember, Order, Place};
use shards::collections::{Action, Call, Elements, Kind, push_element, push_scored};
use shards::reply::Status;

use super::{Unit, coordinates, distance, parse_place};
use crate::commands::collections::{Form, parse_float, replace};
use crate::commands::scripts::rounds::Native;
use crate::commands::scripts::run_native;
use crate::commands::scripts::stage::Stage;
use crate::commands::table::{CommandSpec, Group, MOVABLE_KEYS};
use crate::commands::{Execution, errors};

const NO_MEMBER: &str = "ERR could not decode requested zset member";
const TOO_MUCH: &str = "ERR there is too much in this area: search in a smaller one";
const NO_CENTER: &str =
    "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for geosearch";
const NO_AREA: &str = "ERR exactly one of BYRADIUS and BYBOX can be specified for geosearch";
const WITH_STORE: &str = "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH \
     and WITHCOORD options";

/// What is told of the members that a search finds, besides their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundForm {
    unit: Unit,
    with_distance: bool,
    with_score: bool,
    with_coordinates: bool,
}

/// What a command asks for.
#[derive(Clone, Copy, Debug)]
struct Search<'a> {
    wanted: AreaSearch<'a>,
    form: FoundForm,
    /// Where the result goes, and whether distances are its scores.
    destination: Option<(&'a [u8], bool)>,
}

/// Which command the words are of: they differ in what they say by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Family {
    /// GEOSEARCH.
    Search,
    /// GEOSEARCHSTORE, whose destination stands in front.
    SearchAndStore,
    /// GEORADIUS and GEORADIUSBYMEMBER.
    Radius,
    /// The same that only read.
    RadiusOnly,
}

impl<'a> Search<'a> {
    /// Reads what a command says, of which center and area may be known.
    fn parse(
        mut rest: Arguments<'a>,
        (mut center, mut area): (Option<Center<'a>>, Option<(Area, Unit)>),
        family: Family,
    ) -> Result<Self, String> {
        let names_all = matches!(family, Family::Search | Family::SearchAndStore);
        let (mut order, mut count, mut takes_any) = (Order::Any, 0, false);
        let [mut with_distance, mut with_score, mut with_coordinates] = [false; 3];
        let mut destination = None;
        while let Some(word) = rest.get(0) {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            let taken = match rest.len() {
                2.. if is(b"FROMMEMBER") && names_all && center.is_none() => {
                    center = Some(Center::Member(rest.at(1)));
                    2
                }
                3.. if is(b"FROMLONLAT") && names_all && center.is_none() => {
                    center = Some(Center::Place(parse_place(rest.at(1), rest.at(2))?));
                    3
                }
                3.. if is(b"BYRADIUS") && names_all && area.is_none() => {
                    area = Some(parse_circle(rest.at(1), rest.at(2))?);
                    3
                }
                4.. if is(b"BYBOX") && names_all && area.is_none() => {
                    let unit = Unit::parse(rest.at(3))?;
                    let [width, height] =
                        [parse_length(rest.at(1), unit)?, parse_length(rest.at(2), unit)?];
                    area = Some((Area::Rectangle(width, height), unit));
                    4
                }
                2.. if is(b"COUNT") => {
                    let given = parse_integer(rest.at(1)).ok_or(errors::NOT_AN_INTEGER)?;
                    count = usize::try_from(given).unwrap_or(0);
                    if count == 0 {
                        return Err("ERR COUNT must be > 0".to_owned());
                    }
                    2
                }
                _ if is(b"ANY") => {
                    takes_any = true;
                    1
                }
                2.. if (is(b"STORE") || is(b"STOREDIST")) && family == Family::Radius => {
                    destination = Some((rest.at(1), is(b"STOREDIST")));
                    2
                }
                _ if is(b"STOREDIST") && family == Family::SearchAndStore => {
                    destination = Some((&[][..], true));
                    1
                }
                _ if is(b"ASC") || is(b"DESC") => {
                    order = if is(b"ASC") { Order::Nearest } else { Order::Farthest };
                    1
                }
                _ if is(b"WITHDIST") || is(b"WITHHASH") || is(b"WITHCOORD") => {
                    with_distance |= is(b"WITHDIST");
                    with_score |= is(b"WITHHASH");
                    with_coordinates |= is(b"WITHCOORD");
                    1
                }
                _ => return Err(errors::SYNTAX.to_owned()),
            };
            rest = rest.from(taken);
        }
        let stores = destination.is_some() || family == Family::SearchAndStore;
        if stores && (with_distance || with_score || with_coordinates) {
            return Err(WITH_STORE.to_owned());
        }
        if takes_any && count == 0 {
            return Err("ERR the ANY argument requires COUNT argument".to_owned());
        }
        if count > 0 && !takes_any && order == Order::Any {
            order = Order::Nearest;
        }
        let center = center.ok_or(NO_CENTER)?;
        let (area, unit) = area.ok_or(NO_AREA)?;
        let wanted = AreaSearch { center, area, order, count, takes_any };
        let form = FoundForm { unit, with_distance, with_score, with_coordinates };
        Ok(Search { wanted, form, destination })
    }

    /// Carries it out on the set of `key`.
    fn begin(self, execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, key: &[u8]) {
        let mut room = execution.context.buffers.take();
        let call = self.wanted.to_call(&mut room);
        match self.destination {
            None => {
                execution.collection(Form::Found(self.form), arguments, call, std::iter::empty())
            }
            Some((destination, by_distance)) => {
                let mut encoded = Vec::new();
                call.encode(&mut encoded);
                let keys = [key, destination];
                let (named, unit) =
                    (keys.map(<[u8]>::to_vec), by_distance.then_some(self.form.unit));
                let run = Native::new(move |stage, _, _, out| {
                    let call = Call::decode(&encoded).ok_or(errors::SYNTAX)?;
                    encode::integer(out, store(stage, &named, &call, unit)? as i64);
                    Ok(())
                });
                run_native(execution, &keys, run);
            }
        }
        execution.context.buffers.give(room);
    }
}

/// Lets `destination` have what a call finds, with distances for scores if there is a `unit`.
/// Returns how many members that are.
fn store(
    stage: &mut Stage<'_>,
    [key, destination]: &[Vec<u8>; 2],
    call: &Call<'_>,
    unit: Option<Unit>,
) -> Result<usize, &'static str> {
    let is_there = stage.collection(key, &[Kind::SortedSet])?.is_some();
    if is_there && let Some(Center::Member(name)) = AreaSearch::of(call).map(|search| search.center)
    {
        let mut names = Vec::new();
        push_element(&mut names, name);
        let find =
            Call { elements: Elements::of(&names), ..Call::new(Kind::SortedSet, Action::Find) };
        Elements::of(&stage.ask(key, &find)?).flatten().next().ok_or(NO_MEMBER)?;
    }
    let (found, mut members) = (stage.ask(key, call)?, Vec::new());
    for member in FoundMember::each(Elements::of(&found)) {
        let score = unit.map_or(member.score, |unit| member.distance_m / unit.metres());
        push_scored(&mut members, score, member.name);
    }
    replace(stage, destination, Kind::SortedSet, &members)?;
    Ok(Elements::of(&found).count())
}

impl FoundForm {
    /// Appends the reply to a search that has come to this status and these elements.
    pub fn render(self, status: Status, found: Elements<'_>, version: Version, out: &mut Vec<u8>) {
        let text = match status {
            Status::Ok | Status::NotFound => return self.show(found, version, out),
            Status::ConditionFailed => NO_MEMBER,
            Status::Overflow => TOO_MUCH,
            status => errors::of_status(status),
        };
        encode::error(out, text.as_bytes());
    }

    fn show(self, found: Elements<'_>, version: Version, out: &mut Vec<u8>) {
        encode::array(out, found.count());
        let told = [self.with_distance, self.with_score, self.with_coordinates];
        let told = told.into_iter().filter(|is_told| *is_told).count();
        for member in FoundMember::each(found) {
            if told > 0 {
                encode::array(out, 1 + told);
            }
            encode::bulk(out, member.name);
            if self.with_distance {
                distance(member.distance_m, self.unit, out);
            }
            if self.with_score {
                encode::integer(out, member.score as i64);
            }
            if self.with_coordinates {
                coordinates(Place::of_score(member.score), version, out);
            }
        }
    }
}

/// A length in metres.
fn parse_length(text: &[u8], unit: Unit) -> Result<f64, &'static str> {
    let length = parse_float(text).filter(|length| length.is_finite());
    let length = length.ok_or("ERR need numeric radius")?;
    match length >= 0.0 {
        true => Ok(length * unit.metres()),
        false => Err("ERR radius cannot be negative"),
    }
}

fn parse_circle(radius: &[u8], unit: &[u8]) -> Result<(Area, Unit), &'static str> {
    let unit = Unit::parse(unit)?;
    Ok((Area::Circle(parse_length(radius, unit)?), unit))
}

/// Carries out a search in the key at `position`, or says what is wrong with it.
fn run(
    execution: &mut Execution<'_, '_>,
    (arguments, position): (Arguments<'_>, usize),
    search: Result<Search<'_>, String>,
) {
    match search {
        Ok(search) => search.begin(execution, arguments, arguments.at(position)),
        Err(text) => execution.error(&text),
    }
}

/// GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit |
/// BYBOX width height unit \[ASC | DESC\] \[COUNT count \[ANY\]\] \[WITHCOORD\] \[WITHDIST\]
/// \[WITHHASH\]
pub(crate) fn search(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let search = Search::parse(arguments.from(2), (None, None), Family::Search);
    run(execution, (arguments, 1), search);
}

/// GEOSEARCHSTORE destination source, and then as GEOSEARCH, or STOREDIST instead of what begins
/// with WITH.
pub(crate) fn search_and_store(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let search = Search::parse(arguments.from(3), (None, None), Family::SearchAndStore);
    let search = search.map(|search| {
        let by_distance = search.destination.is_some();
        Search { destination: Some((arguments.at(1), by_distance)), ..search }
    });
    run(execution, (arguments, 2), search);
}

fn around<'a>(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'a>,
    center: Result<Center<'a>, String>,
    radius_at: usize,
) {
    let is_only = arguments.at(0).to_ascii_lowercase().ends_with(b"_ro");
    let family = if is_only { Family::RadiusOnly } else { Family::Radius };
    let search = center.and_then(|center| {
        let area = parse_circle(arguments.at(radius_at), arguments.at(radius_at + 1))?;
        Search::parse(arguments.from(radius_at + 2), (Some(center), Some(area)), family)
    });
    run(execution, (arguments, 1), search);
}

/// GEORADIUS key longitude latitude radius unit, and then as GEOSEARCH, or \[STORE key\]
/// \[STOREDIST key\]
pub(crate) fn around_place(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let center = parse_place(arguments.at(2), arguments.at(3)).map(Center::Place);
    around(execution, arguments, center, 4);
}

/// GEORADIUSBYMEMBER key member radius unit, and then as GEORADIUS
pub(crate) fn around_member(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    around(execution, arguments, Ok(Center::Member(arguments.at(2))), 3);
}

/// The keys of GEORADIUS and GEORADIUSBYMEMBER: the one that is searched, and the destination.
pub(crate) fn keys(arguments: Arguments<'_>) -> Vec<&[u8]> {
    let is_by_member = arguments.at(0).len() > b"georadius_ro".len();
    let (mut keys, mut rest) =
        (vec![arguments.at(1)], arguments.from(6 - usize::from(is_by_member)));
    while let Some(word) = rest.get(0) {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        let stores = is(b"STORE") || is(b"STOREDIST");
        keys.extend(rest.get(1).filter(|_| stores));
        rest = rest.from(if stores || is(b"COUNT") { 2 } else { 1 });
    }
    keys
}

/// Whether this is GEORADIUS or GEORADIUSBYMEMBER without a destination, which needs no copy.
pub(in crate::commands) fn stores_nothing(spec: &CommandSpec, arguments: Arguments<'_>) -> bool {
    spec.group == Group::Geo && spec.flags.has(MOVABLE_KEYS) && keys(arguments).len() == 1
}
