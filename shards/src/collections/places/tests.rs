//! Scores, areas, and searches against a look at every member.

use super::search::WORK_BYTES_MAX;
use super::*;
use crate::collections::{self, Action, Call, Elements, Kind, Segmented, push_scored};
use crate::random::SplitMix;
use crate::reply::Status;

/// Numbers from zero up to a scale.
fn numbers(seed: u64) -> impl FnMut(f64) -> f64 {
    let mut random = SplitMix(seed);
    move |scale| (random.next() >> 11) as f64 / (1_u64 << 53) as f64 * scale
}

#[test]
fn places_have_the_scores_and_names_that_others_know_them_by() {
    let palermo = Place::new(13.361389, 38.115556).expect("a place");
    assert_eq!(palermo.score(), 3_479_099_956_230_698.0);
    assert_eq!(&palermo.geohash(), b"sqc8b49rny0");
    let catania = Place::new(15.087269, 37.502669).expect("a place");
    let places = [palermo, catania].map(|place| Place::of_score(place.score()));
    assert_eq!(format!("{:.4}", places[0].distance_m(places[1])), "166274.1516");
    assert_eq!((Place::new(181.0, 0.0), Place::new(0.0, 86.0)), (None, None));
}

#[test]
fn the_corners_of_the_map_stay_where_they_are() {
    for (longitude, latitude) in LONGITUDES.into_iter().zip(LATITUDES) {
        let kept = Place::of_score(Place::new(longitude, latitude).expect("a place").score());
        let error = (kept.longitude - longitude).abs() + (kept.latitude - latitude).abs();
        assert!(error < 1e-5, "{kept:?}");
    }
}

#[test]
fn every_place_in_an_area_has_a_score_in_its_ranges() {
    let mut next = numbers(7);
    let mut found = 0;
    for _ in 0..20_000 {
        let center = Place { longitude: next(360.0) - 180.0, latitude: next(170.0) - 85.0 };
        let size = 10_f64.powf(next(7.0));
        let area = match next(2.0) < 1.0 {
            true => Area::Circle(size),
            false => Area::Rectangle(size, 10_f64.powf(next(7.0))),
        };
        let frame = area.frame(center);
        let ranges = frame.scores();
        assert!(ranges.len() as u64 <= CELLS_MAX);
        assert!(ranges.windows(2).all(|two| two[0].end < two[1].start));
        let reach = (size / RADIUS_M).to_degrees() * 3.0;
        for _ in 0..5 {
            let longitude = center.longitude + next(reach) - reach / 2.0;
            let latitude = center.latitude + next(reach) - reach / 2.0;
            let longitude = (longitude + 540.0).rem_euclid(360.0) - 180.0;
            let Some(place) = Place::new(longitude, latitude) else { continue };
            let score = place.score() as u64;
            let place = Place::of_score(place.score());
            if area.distance_within(center, place).is_some() {
                found += 1;
                let is_covered = ranges.iter().any(|range| range.contains(&score));
                assert!(is_covered && frame.has(score as f64), "{center:?} {area:?} {place:?}");
            }
        }
    }
    assert!(found > 5_000, "{found} places");
}

const BERLIN: Place = Place { longitude: 13.4, latitude: 52.5 };

/// A sorted set in segments whose members are named by their numbers.
fn set_of(places: &[Place]) -> Segmented {
    let (mut set, mut members) = (Segmented::new(Kind::SortedSet, 1), Vec::new());
    for (number, place) in places.iter().enumerate() {
        push_scored(&mut members, place.score(), number.to_string().as_bytes());
    }
    let put = Call { elements: Elements::of(&members), ..Call::new(Kind::SortedSet, Action::Put) };
    set.change(&put, &mut Vec::new()).expect("put");
    set
}

/// Up to so many degrees from `center`, and the more the nearer.
fn crowd(center: Place, degrees: f64, count: usize, seed: u64) -> Vec<Place> {
    let mut next = numbers(seed);
    let mut aside = || (next(2.0) - 1.0) * next(degrees);
    let place = |_| Place {
        longitude: (center.longitude + aside() + 540.0).rem_euclid(360.0) - 180.0,
        latitude: (center.latitude + aside()).clamp(-85.0, 85.0),
    };
    (0..count).map(place).collect()
}

fn nearest(count: usize, center: Place, radius_m: f64) -> AreaSearch<'static> {
    let (center, area) = (Center::Place(center), Area::Circle(radius_m));
    AreaSearch { center, area, order: Order::Nearest, count, takes_any: false }
}

/// How much work it was, and the answer.
fn run(set: &Segmented, search: &AreaSearch<'_>) -> Result<(usize, Vec<u8>), Status> {
    let (mut room, mut answer) = (Vec::new(), Vec::new());
    set.ask(&search.to_call(&mut room), &mut answer).map(|work| (work as usize, answer))
}

fn names(answer: &[u8]) -> Vec<String> {
    let found = FoundMember::each(Elements::of(answer));
    found.map(|member| String::from_utf8_lossy(member.name).into_owned()).collect()
}

/// What a search comes to by the distance of every member.
fn expected(places: &[Place], center: Place, search: &AreaSearch<'_>) -> Vec<String> {
    let within = places.iter().enumerate().filter_map(|(number, place)| {
        let distance_m = search.area.distance_within(center, Place::of_score(place.score()))?;
        Some((place.score() as u64, number.to_string(), distance_m))
    });
    let mut found: Vec<_> = within.collect();
    found.sort_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
    let count = if search.count == 0 { usize::MAX } else { search.count };
    found.truncate(if search.takes_any { count } else { usize::MAX });
    match search.order {
        Order::Any => {}
        Order::Nearest => found.sort_by(|one, other| one.2.total_cmp(&other.2)),
        Order::Farthest => found.sort_by(|one, other| other.2.total_cmp(&one.2)),
    }
    found.into_iter().take(count).map(|member| member.1).collect()
}

#[test]
fn a_search_finds_what_the_distances_of_all_members_say() {
    let date_line = Place { longitude: 179.99, latitude: -17.0 };
    let north = Place { longitude: 20.0, latitude: 84.9 };
    for (seed, middle) in (1..).zip([BERLIN, date_line, north]) {
        let mut places = crowd(middle, 1.0, 5_000, seed);
        // Equal distances, whose order is that of the set.
        places.extend([places[0]; 40]);
        let set = set_of(&places);
        let packed = set.to_packed(usize::MAX).expect("no limit");
        let mut next = numbers(seed);
        for (round, elsewhere) in crowd(middle, 3.0, 300, seed + 9).into_iter().enumerate() {
            let (number, mut size) = (round % 7, || 10_f64.powf(2.0 + next(5.0)));
            let name = number.to_string();
            let (center, place) = match round % 2 {
                0 => (Center::Place(elsewhere), elsewhere),
                _ => (Center::Member(name.as_bytes()), Place::of_score(places[number].score())),
            };
            let area =
                if round % 3 > 0 { Area::Circle(size()) } else { Area::Rectangle(size(), size()) };
            let order = [Order::Nearest, Order::Nearest, Order::Farthest, Order::Any];
            let (order, count) = (order[next(4.0) as usize], [0, 1, 10, 70][next(4.0) as usize]);
            let takes_any = count > 0 && (order == Order::Any || next(4.0) < 1.0);
            let search = AreaSearch { center, area, order, count, takes_any };
            let (_, answer) = run(&set, &search).expect("few enough");
            assert_eq!(names(&answer), expected(&places, place, &search), "{seed}: {search:?}");
            let (mut room, mut of_packed) = (Vec::new(), Vec::new());
            collections::ask(&search.to_call(&mut room), &packed, &mut of_packed).expect("found");
            assert_eq!(of_packed, answer, "{seed}: {search:?}");
        }
    }
}

#[test]
fn the_nearest_are_found_in_a_crowd_that_is_too_much_to_look_at() {
    let places = crowd(BERLIN, 0.5, 250_000, 1);
    let set = set_of(&places);
    for center in crowd(BERLIN, 0.4, 5, 2) {
        let search = nearest(10, center, 200_000.0);
        let (work, answer) = run(&set, &search).expect("only the nearest are looked at");
        assert!(work < WORK_BYTES_MAX / 100, "{work}");
        assert_eq!(names(&answer), expected(&places, center, &search));
        let any = AreaSearch { order: Order::Any, takes_any: true, ..search };
        assert!(run(&set, &any).is_ok_and(|(work, _)| work < WORK_BYTES_MAX / 100));
        let farthest = AreaSearch { order: Order::Farthest, ..search };
        assert_eq!(run(&set, &farthest), Err(Status::Overflow));
    }
}

#[test]
fn a_crowd_beside_a_narrow_area_is_not_passed_by_again_for_each_wider_circle() {
    let north = |longitude| Place { longitude, latitude: BERLIN.latitude + 0.001 };
    let set = set_of(&[vec![north(13.4); 5_000], vec![north(19.0); 16_000]].concat());
    let strip = AreaSearch { area: Area::Rectangle(1e6, 100.0), ..nearest(1, BERLIN, 0.0) };
    let (all_work, _) = run(&set, &AreaSearch { count: 0, ..strip }).expect("few enough");
    let (work, answer) = run(&set, &strip).expect("few enough");
    assert!(answer.is_empty() && work < 3 * all_work, "{work} and {all_work}");
}

#[test]
fn an_answer_about_places_has_the_limit_of_all_answers() {
    let (mut set, mut members) = (Segmented::new(Kind::SortedSet, 1), Vec::new());
    (0..5).for_each(|name| push_scored(&mut members, BERLIN.score(), &vec![name; 1_000_000]));
    let put = Call { elements: Elements::of(&members), ..Call::new(Kind::SortedSet, Action::Put) };
    set.change(&put, &mut Vec::new()).expect("put");
    assert!(run(&set, &nearest(4, BERLIN, 10.0)).is_ok());
    assert_eq!(run(&set, &nearest(5, BERLIN, 10.0)), Err(Status::Overflow));
}

#[test]
fn scores_that_are_no_places_are_in_no_area() {
    let (mut members, mut packed) = (Vec::new(), Vec::new());
    for score in [-1.0, 2_f64.powi(52), BERLIN.score() + 2_f64.powi(52), f64::INFINITY] {
        push_scored(&mut members, score, &score.to_le_bytes());
    }
    let put = Call { elements: Elements::of(&members), ..Call::new(Kind::SortedSet, Action::Put) };
    collections::change(&put, None, &mut packed, &mut Vec::new()).expect("put");
    let (mut room, mut answer) = (Vec::new(), Vec::new());
    let everywhere = nearest(0, BERLIN, f64::INFINITY);
    collections::ask(&everywhere.to_call(&mut room), &packed, &mut answer).expect("asked");
    assert_eq!(answer, b"");
}

#[test]
fn a_search_with_any_numbers_ends() {
    let set = set_of(&crowd(BERLIN, 0.1, 3_000, 1));
    let odd = [f64::NAN, f64::INFINITY, -1.0, 0.0, 1e-300, 1e300, 13.4];
    for (one, other) in odd.into_iter().flat_map(|one| odd.map(|other| (one, other))) {
        for area in [Area::Circle(one), Area::Rectangle(one, other)] {
            for center in [BERLIN, Place { longitude: other, latitude: one }] {
                for count in [1, usize::MAX] {
                    let found = run(&set, &AreaSearch { area, ..nearest(count, center, 0.0) });
                    assert!(matches!(found, Ok(_) | Err(Status::Invalid)), "{area:?} {center:?}");
                }
            }
        }
    }
}
