//! GEOSEARCH and GEORADIUS: the members of a sorted set whose places lie in an area.
//!
//! A client's search is an [errand](crate::session::errand): it asks where the member is that the
//! area lies around, if it lies around one, and then for the ranges of scores that cover the area:
//! for all in one read, so that no member moves from one to another in between. Where the result is
//! stored, or in a transaction, it runs on a copy of the keys, as
//! [scripts](crate::commands::scripts) do.

use std::collections::BTreeSet;
use std::ops::Range;

use proto::resp::request::Arguments;
use proto::resp::{Version, encode, parse_integer};
use shards::collections::{
    Action, Bound, Call, Elements, Kind, push_element, push_scored, score_and_name,
};
use shards::command::{Command, Operation};
use shards::ids::ShardId;
use shards::reply::{Reply, Status};
use shards::transaction::answers;

use super::place::{Area, Place};
use super::{Unit, coordinates, distance, parse_place};
use crate::commands::collections::{parse_float, replace};
use crate::commands::render::Shape;
use crate::commands::scripts::rounds::Native;
use crate::commands::scripts::run_native;
use crate::commands::scripts::stage::Stage;
use crate::commands::{Execution, errors};
use crate::session::Connection;
use crate::session::context::{BufferPool, SessionContext};
use crate::session::errand::Errand;
use crate::session::replies::ReplyQueue;

/// Members that are looked at in one go.
const PAGE_MEMBERS: usize = 2_048;
/// Bytes of what a search may find.
const FOUND_BYTES_MAX: usize = 8 << 20;
const NO_MEMBER: &str = "ERR could not decode requested zset member";
const NO_CENTER: &str =
    "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for geosearch";
const NO_AREA: &str = "ERR exactly one of BYRADIUS and BYBOX can be specified for geosearch";
const WITH_STORE: &str = "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH \
     and WITHCOORD options";

/// What an area lies around.
#[derive(Clone, Debug, PartialEq)]
enum Center {
    Place(Place),
    Member(Vec<u8>),
}

/// In which order members come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Any,
    Nearest,
    Farthest,
}

/// What is to be found, and what is told of it.
#[derive(Clone, Debug)]
struct Search {
    center: Center,
    area: Area,
    unit: Unit,
    order: Order,
    /// Members, at most; zero for all.
    count: usize,
    /// Whether any of them will do.
    takes_any: bool,
    with_distance: bool,
    with_score: bool,
    with_coordinates: bool,
    /// Where the result goes, and whether distances are its scores.
    destination: Option<(Vec<u8>, bool)>,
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

/// A member in the area.
#[derive(Debug)]
struct Found {
    name: Vec<u8>,
    score: f64,
    place: Place,
    distance_m: f64,
}

impl Search {
    /// Reads what a command says, of which center and area may be known.
    fn parse(
        mut rest: Arguments<'_>,
        (mut center, mut area): (Option<Center>, Option<(Area, Unit)>),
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
                    center = Some(Center::Member(rest.at(1).to_vec()));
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
                    destination = Some((rest.at(1).to_vec(), is(b"STOREDIST")));
                    2
                }
                _ if is(b"STOREDIST") && family == Family::SearchAndStore => {
                    destination = Some((Vec::new(), true));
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
        Ok(Search {
            center,
            area,
            unit,
            order,
            count,
            takes_any,
            with_distance,
            with_score,
            with_coordinates,
            destination,
        })
    }

    /// Adds the members in the area around `center`, of some that lie about there.
    fn filter(&self, center: Place, members: Elements<'_>, found: &mut Vec<Found>) {
        found.extend(members.flatten().filter_map(|member| {
            let (score, name) = score_and_name(member);
            let place = Place::of_score(score);
            let distance_m = self.area.distance_within(center, place)?;
            Some(Found { name: name.to_vec(), score, place, distance_m })
        }));
    }

    /// Whether no more has to be looked for.
    fn has_enough(&self, found: &[Found]) -> bool {
        self.takes_any && found.len() >= self.count
    }

    /// Leaves those that are wanted, in their order.
    fn choose(&self, found: &mut Vec<Found>) {
        let count = if self.count == 0 { usize::MAX } else { self.count };
        if self.takes_any {
            found.truncate(count);
        }
        match self.order {
            Order::Any => {}
            Order::Nearest => {
                found.sort_by(|one, other| one.distance_m.total_cmp(&other.distance_m));
            }
            Order::Farthest => {
                found.sort_by(|one, other| other.distance_m.total_cmp(&one.distance_m));
            }
        }
        found.truncate(count);
    }

    fn show(&self, found: &[Found], version: Version, out: &mut Vec<u8>) {
        encode::array(out, found.len());
        let told = [self.with_distance, self.with_score, self.with_coordinates];
        let told = told.into_iter().filter(|is_told| *is_told).count();
        for member in found {
            if told > 0 {
                encode::array(out, 1 + told);
            }
            encode::bulk(out, &member.name);
            if self.with_distance {
                distance(member.distance_m, self.unit, out);
            }
            if self.with_score {
                encode::integer(out, member.score as i64);
            }
            if self.with_coordinates {
                coordinates(member.place, version, out);
            }
        }
    }

    /// Carries it out on a copy of its keys.
    fn run(
        &self,
        stage: &mut Stage<'_>,
        key: &[u8],
        version: Version,
        out: &mut Vec<u8>,
    ) -> Result<(), &'static str> {
        let mut found = Vec::new();
        if stage.collection(key, &[Kind::SortedSet])?.is_some() {
            let center = match &self.center {
                Center::Place(place) => *place,
                Center::Member(name) => {
                    let mut names = Vec::new();
                    push_element(&mut names, name);
                    let elements = Elements::of(&names);
                    let call = Call { elements, ..Call::new(Kind::SortedSet, Action::Find) };
                    place_of(&stage.ask(key, &call)?).ok_or(NO_MEMBER)?
                }
            };
            for range in self.area.scores(center) {
                let bounds = bounds(&range);
                let call = Call { elements: Elements::of(&bounds), ..within([0, -1]) };
                self.filter(center, Elements::of(&stage.ask(key, &call)?), &mut found);
            }
            self.choose(&mut found);
        }
        let Some((destination, by_distance)) = &self.destination else {
            self.show(&found, version, out);
            return Ok(());
        };
        let mut members = Vec::new();
        for member in &found {
            let distance = member.distance_m / self.unit.metres();
            let score = if *by_distance { distance } else { member.score };
            push_scored(&mut members, score, &member.name);
        }
        replace(stage, destination, Kind::SortedSet, &members)?;
        encode::integer(out, found.len() as i64);
        Ok(())
    }
}

/// The place of the only member that was asked for.
fn place_of(elements: &[u8]) -> Option<Place> {
    let score = Elements::of(elements).next()??;
    Some(Place::of_score(score_and_name(score).0))
}

/// The call that reads members by their scores, whose bounds are its elements: how many to pass
/// over, and how many to take then.
fn within(numbers: [i64; 2]) -> Call<'static> {
    Call { numbers, ..Call::new(Kind::SortedSet, Action::Range) }
}

fn bounds(range: &Range<u64>) -> Vec<u8> {
    let bound = |score: u64, is_excluded| Bound::Score { score: score as f64, is_excluded };
    let mut bounds = Vec::new();
    push_element(&mut bounds, &bound(range.start, false).to_element());
    push_element(&mut bounds, &bound(range.end, true).to_element());
    bounds
}

/// How far a search has come.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    /// Nothing was asked yet.
    Begun,
    /// It was asked where the member in the middle is.
    Finding,
    /// The middle is known, and there are ranges to look at.
    Located(Place),
    /// It was asked for a page of each unfinished range.
    Searching(Place),
    /// The client has its answer.
    Answered,
}

/// A search under way.
#[derive(Debug)]
struct Searcher {
    sequence: u32,
    request_bytes: usize,
    version: Version,
    key: Vec<u8>,
    shard: ShardId,
    search: Search,
    phase: Phase,
    /// Ranges that are being looked at: from where on, and how many members with that score were
    /// seen already. Places in the order would not do, since others add and remove members.
    ranges: Vec<(Range<u64>, i64)>,
    /// Of which of these there is more.
    unfinished: Vec<usize>,
    found: Vec<Found>,
    found_bytes: usize,
    /// Whether members may have moved from one page to another meanwhile.
    has_pages: bool,
    failure: Option<&'static str>,
}

impl Errand for Searcher {
    fn sequence(&self) -> u32 {
        self.sequence
    }

    fn is_due(&self) -> bool {
        !matches!(self.phase, Phase::Finding | Phase::Searching(..))
    }

    fn go_on(
        &mut self,
        _: &[u8],
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) -> Option<usize> {
        match (self.phase, &self.search.center) {
            (Phase::Begun, Center::Member(name)) => {
                let mut name_element = Vec::new();
                push_element(&mut name_element, name);
                let elements = Elements::of(&name_element);
                let call = Call { elements, ..Call::new(Kind::SortedSet, Action::Find) };
                let mut encoded = Vec::new();
                call.encode(&mut encoded);
                let question = self.question(&encoded, connection);
                self.send(&question, connection, context);
                self.phase = Phase::Finding;
            }
            (Phase::Begun, Center::Place(center)) => {
                let center = *center;
                self.begin(center);
                self.look_around(center, connection, context);
            }
            (Phase::Located(center), _) => self.look_around(center, connection, context),
            _ => {}
        }
        (self.phase == Phase::Answered).then_some(self.request_bytes)
    }

    fn take(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
    ) {
        replies.settle(self.shard, false);
        let value = value.unwrap_or_default();
        self.note_status(reply.status);
        match self.phase {
            Phase::Finding => match (self.failure, place_of(value)) {
                (None, Some(center)) => {
                    self.begin(center);
                    self.phase = Phase::Located(center);
                }
                // Without the key there is nothing around the member either.
                (None, None) if reply.status == Status::Ok => self.failure = Some(NO_MEMBER),
                _ => {}
            },
            Phase::Searching(center) => {
                let asked = std::mem::take(&mut self.unfinished);
                for (place, (answer, page)) in asked.into_iter().zip(answers(value, reply.token)) {
                    self.note_status(answer.status);
                    self.take_page(center, place, Elements::of(page.unwrap_or_default()));
                }
                let is_over = self.unfinished.is_empty()
                    || self.search.has_enough(&self.found)
                    || self.failure.is_some();
                self.phase = if is_over { Phase::Finding } else { Phase::Located(center) };
            }
            _ => {}
        }
        // What is neither looked at nor waited for is over.
        if self.phase == Phase::Finding {
            self.finish(replies, buffers);
        }
    }
}

impl Searcher {
    /// The read that asks its key an encoded call.
    fn question<'a>(&'a self, call: &'a [u8], connection: &Connection) -> Command<'a> {
        let operation = Operation::Ask { call, peek: connection.replies.is_peeking() };
        Command { key: &self.key, operation }
    }

    fn send(
        &self,
        command: &Command<'_>,
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) {
        connection.replies.send((self.sequence, 0), self.shard, command, context.requests);
    }

    fn note_status(&mut self, status: Status) {
        if !matches!(status, Status::Ok | Status::NotFound) {
            self.failure = Some(errors::of_status(status));
        }
    }

    /// Notes which ranges are to be looked at.
    fn begin(&mut self, center: Place) {
        let ranges = self.search.area.scores(center);
        self.unfinished = (0..ranges.len()).collect();
        self.ranges = ranges.into_iter().map(|range| (range, 0)).collect();
    }

    /// Asks for the next members of each range.
    fn look_around(
        &mut self,
        center: Place,
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) {
        let (mut commands, mut encoded) = (Vec::new(), Vec::new());
        for place in &self.unfinished {
            let (range, passed) = &self.ranges[*place];
            let bounds = bounds(range);
            let elements = Elements::of(&bounds);
            let call = Call { elements, ..within([*passed, PAGE_MEMBERS as i64]) };
            encoded.clear();
            call.encode(&mut encoded);
            self.question(&encoded, connection).encode(&mut commands);
        }
        let operation = Operation::ReadTransaction { commands: &commands };
        self.send(&Command { key: b"", operation }, connection, context);
        self.phase = Phase::Searching(center);
    }

    /// Takes some members of a range.
    fn take_page(&mut self, center: Place, place: usize, members: Elements<'_>) {
        if members.count() == PAGE_MEMBERS {
            let score = |member| score_and_name(member).0 as u64;
            let last = members.flatten().last().map_or(0, score);
            let seen = members.flatten().filter(|member| score(member) == last).count() as i64;
            let (range, passed) = &mut self.ranges[place];
            *passed = if range.start == last { *passed + seen } else { seen };
            range.start = last;
            self.has_pages = true;
            self.unfinished.push(place);
        }
        let before = self.found.len();
        self.search.filter(center, members, &mut self.found);
        self.found_bytes += self.found[before..].iter().map(|f| f.name.len() + 64).sum::<usize>();
        if self.found_bytes > FOUND_BYTES_MAX {
            self.failure = Some("ERR there is too much in this area: search in a smaller one");
        }
    }

    fn finish(&mut self, replies: &mut ReplyQueue, buffers: &mut BufferPool) {
        self.phase = Phase::Answered;
        let mut found = std::mem::take(&mut self.found);
        if self.has_pages {
            let mut known = BTreeSet::new();
            found.retain(|member| known.insert(member.name.clone()));
        }
        self.search.choose(&mut found);
        replies.finish_with(self.sequence, buffers, |out| match self.failure {
            Some(text) => encode::error(out, text.as_bytes()),
            None => self.search.show(&found, self.version, out),
        });
    }
}

/// Begins a search in the key given.
fn begin(execution: &mut Execution<'_, '_>, key: &[u8], search: Search) {
    if execution.settings.is_aside || search.destination.is_some() {
        let destination = search.destination.as_ref().map(|(key, _)| key.clone());
        let keys: Vec<&[u8]> = std::iter::once(key).chain(destination.as_deref()).collect();
        let source = key.to_vec();
        let run =
            Native::new(move |stage, _, version, out| search.run(stage, &source, version, out));
        return run_native(execution, &keys, run);
    }
    let Some(shard) = execution.route(key) else { return };
    let context = execution.reply_context(Shape::Value);
    execution.connection.errand = Some(Box::new(Searcher {
        sequence: execution.connection.replies.open(context),
        request_bytes: execution.request.len(),
        version: execution.settings.version,
        key: key.to_vec(),
        shard,
        search,
        phase: Phase::Begun,
        ranges: Vec::new(),
        unfinished: Vec::new(),
        found: Vec::new(),
        found_bytes: 0,
        has_pages: false,
        failure: None,
    }));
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

fn run(execution: &mut Execution<'_, '_>, key: &[u8], search: Result<Search, String>) {
    match search {
        Ok(search) => begin(execution, key, search),
        Err(text) => execution.error(&text),
    }
}

/// GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit |
/// BYBOX width height unit \[ASC | DESC\] \[COUNT count \[ANY\]\] \[WITHCOORD\] \[WITHDIST\]
/// \[WITHHASH\]
pub(crate) fn search(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let search = Search::parse(arguments.from(2), (None, None), Family::Search);
    run(execution, arguments.at(1), search);
}

/// GEOSEARCHSTORE destination source, and then as GEOSEARCH, or STOREDIST instead of what begins
/// with WITH.
pub(crate) fn search_and_store(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let search = Search::parse(arguments.from(3), (None, None), Family::SearchAndStore);
    let search = search.map(|search| {
        let by_distance = search.destination.is_some();
        Search { destination: Some((arguments.at(1).to_vec(), by_distance)), ..search }
    });
    run(execution, arguments.at(2), search);
}

fn around(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    center: Result<Center, String>,
    radius_at: usize,
) {
    let is_only = arguments.at(0).to_ascii_lowercase().ends_with(b"_ro");
    let family = if is_only { Family::RadiusOnly } else { Family::Radius };
    let search = center.and_then(|center| {
        let area = parse_circle(arguments.at(radius_at), arguments.at(radius_at + 1))?;
        Search::parse(arguments.from(radius_at + 2), (Some(center), Some(area)), family)
    });
    run(execution, arguments.at(1), search);
}

/// GEORADIUS key longitude latitude radius unit, and then as GEOSEARCH, or \[STORE key\]
/// \[STOREDIST key\]
pub(crate) fn around_place(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let center = parse_place(arguments.at(2), arguments.at(3)).map(Center::Place);
    around(execution, arguments, center, 4);
}

/// GEORADIUSBYMEMBER key member radius unit, and then as GEORADIUS
pub(crate) fn around_member(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    around(execution, arguments, Ok(Center::Member(arguments.at(2).to_vec())), 3);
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
