//! `GEOSEARCH`, `GEORADIUS` and their variants.

use std::ops::Range;

use jumpgate_collections::{Item, SortedSet};
use jumpgate_types::redis::{Failure, Reply};

use super::hash::Point;
use super::{distance_reply, float, place, point, point_reply, unit};
use crate::args::Args;
use crate::draft::Draft;
use crate::members::{self, spend_on_copy, spend_on_items, text};

/// The syntax of a command.
#[derive(Clone, Copy)]
pub(super) enum Form {
    AroundPoint { may_store: bool },
    AroundMember { may_store: bool },
    Search { stores: bool },
}

/// In meters.
#[derive(Clone, Copy)]
enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

#[derive(Default)]
struct Query {
    /// And whether a member has given it.
    centre: Option<(Point, bool)>,
    shape: Option<Shape>,
    /// The meters in the unit of distances.
    unit: f64,
    with_distance: bool,
    with_hash: bool,
    with_point: bool,
    is_descending: Option<bool>,
    count: Option<usize>,
    takes_any: bool,
    /// The position of the key for the result.
    destination: Option<usize>,
    stores_distance: bool,
}

struct Found<'a> {
    member: Item<'a>,
    score: f64,
    point: Point,
    meters: f64,
}

/// The key of the last `STORE` or `STOREDIST` among the options from `first` on.
pub(super) fn stored_key(args: Args<'_>, first: usize) -> Range<usize> {
    let (mut found, mut nth) = (0..0, first);
    while nth + 1 < args.count() {
        let stores = args.is(nth, "store") || args.is(nth, "storedist");
        if stores {
            found = nth + 1..nth + 2;
        }
        nth += 1 + usize::from(stores);
    }
    found
}

pub(super) fn search(args: Args<'_>, draft: &mut Draft<'_>, form: Form) -> Result<Reply, Failure> {
    let set: SortedSet = draft.view(&args.key(if let Form::Search { stores: true } = form { 2 } else { 1 })?)?;
    let query = Query::parse(args, &set, form)?;
    let found = query.find(draft, &set)?;
    let Some(destination) = query.destination else {
        spend_on_items(draft, found.len() * if query.has_details() { 7 } else { 1 })?;
        return found.iter().map(|found| query.reply(draft, found)).collect::<Result<_, _>>().map(Reply::List);
    };
    let mut result = SortedSet::default();
    for Found { member, score, meters, .. } in found {
        spend_on_copy(draft, member.len())?;
        result.insert(&member, if query.stores_distance { meters / query.unit } else { score });
    }
    let event = if let Form::Search { .. } = form { "geosearchstore" } else { "georadiusstore" };
    members::store(draft, event, &args.key(destination)?, result)
}

impl Query {
    fn parse(args: Args<'_>, set: &SortedSet, form: Form) -> Result<Self, Failure> {
        let mut query = Self::default();
        let mut nth = match form {
            Form::AroundPoint { .. } => {
                query.centre = Some((point(args, 2)?, false));
                4 + query.take_circle(args, 4)?
            }
            // As in Redis, nothing is checked for a missing key.
            Form::AroundMember { .. } if set.is_empty() => 5,
            Form::AroundMember { .. } => 2 + query.take_member(set, args.get(2))? + query.take_circle(args, 3)?,
            Form::Search { stores } => {
                query.destination = stores.then_some(1);
                2 + usize::from(stores)
            }
        };
        while nth < args.count() {
            nth += 1 + query.take_option(args, nth, set, form)?;
        }
        let is_search = matches!(form, Form::Search { .. });
        let complaint = if query.destination.is_some() && query.has_details() {
            let what = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("{what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if is_search && query.centre.is_none() {
            format!("exactly one of FROMMEMBER or FROMLONLAT can be specified for {}", args.text(0))
        } else if is_search && query.shape.is_none() {
            format!("exactly one of BYRADIUS and BYBOX can be specified for {}", args.text(0))
        } else if query.takes_any && query.count.is_none() {
            "the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(query);
        };
        Err(Failure::generic(complaint))
    }

    /// Returns the number of its arguments.
    fn take_option(&mut self, args: Args<'_>, nth: usize, set: &SortedSet, form: Form) -> Result<usize, Failure> {
        use Form::{AroundMember, AroundPoint, Search};
        let (word, is_by_member) = (args.upper(nth), self.centre.map(|(_, is_by_member)| is_by_member));
        let is_box = self.shape.map(|shape| matches!(shape, Shape::Box { .. }));
        match (word.as_slice(), args.count() - nth - 1, form) {
            (b"WITHDIST", ..) => self.with_distance = true,
            (b"WITHHASH", ..) => self.with_hash = true,
            (b"WITHCOORD", ..) => self.with_point = true,
            (b"ANY", ..) => self.takes_any = true,
            (b"ASC" | b"DESC", ..) => self.is_descending = Some(word == b"DESC"),
            (b"STOREDIST", _, Search { stores: true }) => self.stores_distance = true,
            (b"COUNT", 1.., _) => {
                self.count = Some(args.integer(nth + 1).and_then(|_| args.at_least(nth + 1, 1, "COUNT must be > 0"))?);
                return Ok(1);
            }
            (b"STORE" | b"STOREDIST", 1.., AroundPoint { may_store: true } | AroundMember { may_store: true }) => {
                (self.destination, self.stores_distance) = (Some(nth + 1), word == b"STOREDIST");
                return Ok(1);
            }
            (b"FROMMEMBER", 1.., Search { .. }) if is_by_member != Some(false) => {
                return self.take_member(set, args.get(nth + 1));
            }
            (b"FROMLONLAT", 2.., Search { .. }) if is_by_member != Some(true) => {
                self.centre = Some((point(args, nth + 1)?, false));
                return Ok(2);
            }
            (b"BYRADIUS", 2.., Search { .. }) if is_box != Some(true) => return self.take_circle(args, nth + 1),
            (b"BYBOX", 3.., Search { .. }) if is_box != Some(false) => return self.take_box(args, nth + 1),
            _ => return Err(Failure::syntax()),
        }
        Ok(0)
    }

    fn take_member(&mut self, set: &SortedSet, member: &[u8]) -> Result<usize, Failure> {
        let found = place(set, member).or(set.is_empty().then(Point::default));
        self.centre = Some((found.ok_or_else(|| Failure::generic("could not decode requested zset member"))?, true));
        Ok(1)
    }

    fn take_circle(&mut self, args: Args<'_>, nth: usize) -> Result<usize, Failure> {
        let radius = float(args, nth, "need numeric radius")?;
        if radius < 0.0 {
            return Err(Failure::generic("radius cannot be negative"));
        }
        self.unit = unit(args, nth + 1)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(2)
    }

    fn take_box(&mut self, args: Args<'_>, nth: usize) -> Result<usize, Failure> {
        let (width, height) = (float(args, nth, "need numeric width")?, float(args, nth + 1, "need numeric height")?);
        if width < 0.0 || height < 0.0 {
            return Err(Failure::generic("height or width cannot be negative"));
        }
        self.unit = unit(args, nth + 2)?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(3)
    }

    const fn has_details(&self) -> bool {
        self.with_distance || self.with_hash || self.with_point
    }

    /// The places within the shape, in the order of the reply.
    fn find<'a>(&self, draft: &mut Draft<'_>, set: &'a SortedSet) -> Result<Vec<Found<'a>>, Failure> {
        let Some(((centre, _), shape)) = self.centre.zip(self.shape) else { return Ok(Vec::new()) };
        let cells = match shape {
            Shape::Circle { radius } => centre.cover(radius, radius, radius),
            // With `hypot` the program would need glibc 2.35, which RHEL 9 lacks.
            Shape::Box { width, height } => {
                let (across, up) = (width / 2.0, height / 2.0);
                centre.cover(across, up, (across * across + up * up).sqrt())
            }
        };
        let rank = |score: u64| set.count_below(score as f64, &[]);
        let (mut found, enough) = (Vec::new(), self.count.filter(|_| self.takes_any));
        for (member, score) in cells.into_iter().flat_map(|cell| set.range(rank(cell.start)..rank(cell.end))) {
            let point = Point::of_score(score);
            let meters = shape.distance_within(centre, point);
            draft.spend(1, meters.map_or(0, |_| 2 * size_of::<Found<'_>>()))?;
            found.extend(meters.map(|meters| Found { member, score, point, meters }));
            if Some(found.len()) == enough {
                break;
            }
        }
        // A count alone means the nearest.
        if let Some(is_descending) = self.is_descending.or((self.count.is_some() && !self.takes_any).then_some(false)) {
            draft.spend(found.len(), 0)?;
            let sign = if is_descending { -1.0 } else { 1.0 };
            found.sort_by(|one, other| (sign * one.meters).total_cmp(&(sign * other.meters)));
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        Ok(found)
    }

    fn reply(&self, draft: &mut Draft<'_>, found: &Found<'_>) -> Result<Reply, Failure> {
        let member = text(draft, found.member)?;
        if !self.has_details() {
            return Ok(member);
        }
        let details = [
            Some(member),
            self.with_distance.then(|| distance_reply(found.meters / self.unit)),
            self.with_hash.then_some(Reply::Number(found.score as i64)),
            self.with_point.then(|| point_reply(found.point)),
        ];
        Ok(Reply::List(details.into_iter().flatten().collect()))
    }
}

impl Shape {
    /// How far `point` is from the `centre`, if it is inside.
    fn distance_within(self, centre: Point, point: Point) -> Option<f64> {
        match self {
            Self::Circle { radius } => Some(centre.distance_to(point)).filter(|meters| *meters <= radius),
            Self::Box { width, height } => {
                let corner = Point { longitude: centre.longitude, latitude: point.latitude };
                let is_inside = corner.distance_to(centre) <= height / 2.0 && point.distance_to(corner) <= width / 2.0;
                is_inside.then(|| centre.distance_to(point))
            }
        }
    }
}
