//! Places: the members of a sorted set whose scores are [geohashes](hash).

mod hash;
mod search;

use jumpgate_collections::SortedSet;
use jumpgate_types::redis::{Failure, Reply};

use self::hash::Point;
use self::search::{Form, search, stored_key};
use crate::args::Args;
use crate::double;
use crate::draft::Draft;
use crate::members::{self, find_each, spend_on_search};
use crate::spec::{FILL, Handler, L4, MoreKeys, ONE, Spec, TWO, row};

const READS: &str = "read geo slow";
const WRITES: &str = "write geo slow";
const MAY_STORE: &str = "write denyoom movablekeys";

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("geoadd", L4, -5, FILL, ONE, WRITES, "geo", "3.2.0", "Adds or moves places",
        Handler::Draft(geoadd)),
    row("geodist", L4, -4, "readonly", ONE, READS, "geo", "3.2.0", "Returns the distance between two places",
        Handler::Draft(geodist)),
    row("geohash", L4, -2, "readonly", ONE, READS, "geo", "3.2.0", "Returns places as geohashes",
        Handler::Draft(|args, draft| find_each(args, draft, geohash))),
    row("geopos", L4, -2, "readonly", ONE, READS, "geo", "3.2.0", "Returns the coordinates of places",
        Handler::Draft(|args, draft| find_each(args, draft, geopos))),
    row("georadius", L4, -6, MAY_STORE, ONE, WRITES, "geo", "3.2.0", "Finds or stores the places around a point",
        Handler::Draft(|args, draft| search(args, draft, Form::AroundPoint { may_store: true })))
        .with(MoreKeys::Found(|args| stored_key(args, 6))),
    row("georadius_ro", L4, -6, "readonly", ONE, READS, "geo", "3.2.10", "Finds the places around a point",
        Handler::Draft(|args, draft| search(args, draft, Form::AroundPoint { may_store: false }))),
    row("georadiusbymember", L4, -5, MAY_STORE, ONE, WRITES, "geo", "3.2.0", "Finds or stores the places around another",
        Handler::Draft(|args, draft| search(args, draft, Form::AroundMember { may_store: true })))
        .with(MoreKeys::Found(|args| stored_key(args, 5))),
    row("georadiusbymember_ro", L4, -5, "readonly", ONE, READS, "geo", "3.2.10", "Finds the places around another",
        Handler::Draft(|args, draft| search(args, draft, Form::AroundMember { may_store: false }))),
    row("geosearch", L4, -7, "readonly", ONE, READS, "geo", "6.2.0", "Finds the places in a circle or a box",
        Handler::Draft(|args, draft| search(args, draft, Form::Search { stores: false }))),
    row("geosearchstore", L4, -8, FILL, TWO, WRITES, "geo", "6.2.0", "Stores the places in a circle or a box",
        Handler::Draft(|args, draft| search(args, draft, Form::Search { stores: true }))),
];

/// The memory of a geohash and of a point in a reply, beside their place in its list.
const GEOHASH_BYTES: usize = 16;
const POINT_BYTES: usize = 2 * (size_of::<Reply>() + 32);

fn geoadd(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let options = (2..args.count()).take_while(|nth| ["nx", "xx", "ch"].iter().any(|it| args.is(*nth, it))).count();
    let has = |option| (2..2 + options).any(|nth| args.is(nth, option));
    let (only_new, only_known, counts_moved, first) = (has("nx"), has("xx"), has("ch"), 2 + options);
    if !(args.count() - first).is_multiple_of(3) || first == args.count() || only_new && only_known {
        return Err(Failure::syntax());
    }
    let places = (first..args.count()).step_by(3);
    places.clone().try_for_each(|nth| point(args, nth).and_then(|_| draft.check_member([args.get(nth + 2).len()])))?;
    let key = args.key(1)?;
    let (mut set, mut added, mut moved): (SortedSet, usize, usize) = (draft.open(&key)?, 0, 0);
    for nth in places {
        let (score, member) = (point(args, nth)?.score(), args.get(nth + 2));
        members::spend_on_change(draft, member.len())?;
        let before = set.score(member);
        if before != Some(score) && !if before.is_some() { only_new } else { only_known } {
            set.insert(member, score);
            *if before.is_some() { &mut moved } else { &mut added } += 1;
        }
    }
    if added + moved > 0 {
        members::save(draft, "zadd", &key, set)?;
    }
    Ok(Reply::number(added + if counts_moved { moved } else { 0 }))
}

fn geodist(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let unit = match args.count() {
        4 => 1.0,
        5 => unit(args, 4)?,
        _ => return Err(Failure::syntax()),
    };
    let set: SortedSet = draft.view(&args.key(1)?)?;
    [2, 3].into_iter().try_for_each(|nth| spend_on_search(draft, args.get(nth)))?;
    let both = place(&set, args.get(2)).zip(place(&set, args.get(3)));
    Ok(both.map_or(Reply::Null, |(one, other)| distance_reply(one.distance_to(other) / unit)))
}

fn geohash(draft: &mut Draft<'_>, set: &SortedSet, member: &[u8]) -> Result<Reply, Failure> {
    draft.spend(0, GEOHASH_BYTES)?;
    Ok(place(set, member).map_or(Reply::Null, |point| Reply::text(point.standard_geohash())))
}

fn geopos(draft: &mut Draft<'_>, set: &SortedSet, member: &[u8]) -> Result<Reply, Failure> {
    draft.spend(0, POINT_BYTES)?;
    Ok(place(set, member).map_or(Reply::NullList, point_reply))
}

fn place(set: &SortedSet, member: &[u8]) -> Option<Point> {
    set.score(member).map(Point::of_score)
}

/// The longitude at `nth`, and the latitude after it.
fn point(args: Args<'_>, nth: usize) -> Result<Point, Failure> {
    let number = |nth| float(args, nth, "value is not a valid float");
    let (longitude, latitude) = (number(nth)?, number(nth + 1)?);
    let invalid = || Failure::generic(format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}"));
    Some(Point { longitude, latitude }).filter(|point| point.is_valid()).ok_or_else(invalid)
}

fn float(args: Args<'_>, nth: usize, complaint: &'static str) -> Result<f64, Failure> {
    double::parse(args.get(nth)).ok_or_else(|| Failure::generic(complaint))
}

/// The meters in the unit at `nth`.
fn unit(args: Args<'_>, nth: usize) -> Result<f64, Failure> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let found = units.into_iter().find_map(|(name, meters)| args.is(nth, name).then_some(meters));
    found.ok_or_else(|| Failure::generic("unsupported unit provided. please use M, KM, FT, MI"))
}

fn distance_reply(distance: f64) -> Reply {
    Reply::text(format!("{distance:.4}"))
}

/// With 17 decimals, as Redis 7 writes them.
fn point_reply(point: Point) -> Reply {
    let text = |degrees: f64| format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.').to_owned();
    Reply::List(
        [point.longitude, point.latitude].map(|degrees| Reply::Double(text(degrees).into_bytes().into())).into(),
    )
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn places_are_found_within_their_distance_also_across_the_date_line() {
        Store::new().check(
            "geoadd p 179.99 -16.5 east -179.99 -16.5 west 170 -16.5 far -> :3
             geodist p east west km -> 2.1333
             geosearch p frommember west byradius 3 km desc -> [east west]
             geosearchstore near p fromlonlat 180 -16.5 bybox 1 1 km -> :0
             geoadd p 0 86 pole -> ERR invalid longitude,latitude pair 0.000000,86.000000",
        );
    }
}
