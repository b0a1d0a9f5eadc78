//! GEOADD and its kin: members of sorted sets that stand for [places](Place).
//!
//! Places are scores, so adding, moving and removing them is done by the commands on sorted sets.
//! Searches are in [`search`].

mod decimals;
pub(super) mod search;

use proto::resp::request::Arguments;
use proto::resp::{Version, encode};
use shards::collections::places::Place;
use shards::collections::{
    Action, Call, Elements, Kind, push_element, push_scored, score_and_name,
};

use super::collections::{Form, parse_float};
use super::{Execution, errors};
use decimals::Decimals;

/// What an answer about places looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaceForm {
    /// Longitude and latitude of each member, or nil.
    Positions,
    /// The geohash of each, or nil.
    Names,
    /// The distance between two, in this unit, or nil.
    Distance(Unit),
}

impl PlaceForm {
    /// Appends the reply: the elements are the scores of the members that were asked for.
    pub fn show(self, elements: Elements<'_>, version: Version, out: &mut Vec<u8>) {
        let places = elements.map(|score| Some(Place::of_score(score_and_name(score?).0)));
        match self {
            PlaceForm::Positions => {
                encode::array(out, elements.count());
                places.for_each(|place| match place {
                    Some(place) => coordinates(place, version, out),
                    None => encode::nil_array(out, version),
                });
            }
            PlaceForm::Names => {
                encode::array(out, elements.count());
                places.for_each(|place| match place {
                    Some(place) => encode::bulk(out, &place.geohash()),
                    None => encode::nil(out, version),
                });
            }
            PlaceForm::Distance(unit) => {
                let places: Vec<_> = places.flatten().collect();
                match places[..] {
                    [one, other] => distance(one.distance_m(other), unit, out),
                    _ => encode::nil(out, version),
                }
            }
        }
    }
}

/// Appends longitude and latitude.
fn coordinates(place: Place, version: Version, out: &mut Vec<u8>) {
    encode::array(out, 2);
    for degrees in [place.longitude, place.latitude] {
        let text = Decimals::of::<17>(degrees);
        match version {
            Version::Resp2 => encode::bulk(out, text.trimmed()),
            Version::Resp3 => {
                [b",", text.trimmed(), b"\r\n"].iter().for_each(|part| out.extend_from_slice(part));
            }
        }
    }
}

/// Appends a distance.
fn distance(metres: f64, unit: Unit, out: &mut Vec<u8>) {
    encode::bulk(out, Decimals::of::<4>(metres / unit.metres()).padded());
}

/// A unit of length, in tenths of a millimetre.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unit(u32);

impl Unit {
    fn parse(name: &[u8]) -> Result<Self, &'static str> {
        match &name.to_ascii_lowercase()[..] {
            b"m" => Ok(Unit(10_000)),
            b"km" => Ok(Unit(10_000_000)),
            b"ft" => Ok(Unit(3_048)),
            b"mi" => Ok(Unit(16_093_400)),
            _ => Err("ERR unsupported unit provided. please use M, KM, FT, MI"),
        }
    }

    fn metres(self) -> f64 {
        f64::from(self.0) / 10_000.0
    }
}

/// The place that two arguments say.
fn parse_place(longitude: &[u8], latitude: &[u8]) -> Result<Place, String> {
    let (Some(longitude), Some(latitude)) = (parse_float(longitude), parse_float(latitude)) else {
        return Err(errors::NOT_A_FLOAT.to_owned());
    };
    Place::new(longitude, latitude)
        .ok_or_else(|| format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"))
}

/// GEOADD key \[NX | XX\] \[CH\] longitude latitude member ...
pub(super) fn add(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    const OPTIONS: [(&[u8], u8); 3] =
        [(b"NX", Action::ONLY_NEW), (b"XX", Action::ONLY_EXISTING), (b"CH", Action::COUNT_CHANGED)];
    let (mut options, mut position) = (0, 2);
    while let Some(given) = arguments.get(position)
        && let Some((_, option)) = OPTIONS.iter().find(|(name, _)| given.eq_ignore_ascii_case(name))
    {
        options |= option;
        position += 1;
    }
    let places = arguments.from(position);
    let both = Action::ONLY_NEW | Action::ONLY_EXISTING;
    if places.is_empty() || !places.len().is_multiple_of(3) || options & both == both {
        return execution.error(errors::SYNTAX);
    }
    let mut members = Vec::new();
    for start in (0..places.len()).step_by(3) {
        match parse_place(places.at(start), places.at(start + 1)) {
            Ok(place) => push_scored(&mut members, place.score(), places.at(start + 2)),
            Err(text) => return execution.error(&text),
        }
    }
    let call = Call { options, ..Call::new(Kind::SortedSet, Action::Put) };
    execution.collection(Form::Number, arguments, call, Elements::of(&members).flatten());
}

/// Asks for the scores of members.
fn find(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    form: PlaceForm,
    members: impl Iterator<Item = impl AsRef<[u8]>>,
) {
    let mut names = Vec::new();
    members.for_each(|member| push_element(&mut names, member.as_ref()));
    let call = Call::new(Kind::SortedSet, Action::Find);
    execution.collection(Form::Geographic(form), arguments, call, Elements::of(&names).flatten());
}

/// GEOPOS key \[member ...\]
pub(super) fn positions(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    find(execution, arguments, PlaceForm::Positions, arguments.from(2).iter());
}

/// GEOHASH key \[member ...\]
pub(super) fn names(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    find(execution, arguments, PlaceForm::Names, arguments.from(2).iter());
}

/// GEODIST key member member \[M | KM | FT | MI\]
pub(super) fn distance_between(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    if arguments.len() > 5 {
        return execution.error(errors::SYNTAX);
    }
    match Unit::parse(arguments.get(4).unwrap_or(b"m")) {
        Ok(unit) => {
            let members = arguments.iter().skip(2).take(2);
            find(execution, arguments, PlaceForm::Distance(unit), members);
        }
        Err(text) => execution.error(text),
    }
}
