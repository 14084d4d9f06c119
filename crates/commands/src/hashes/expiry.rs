//! The commands for fields that expire, and `HGETDEL`. The [draft](crate::draft) removes the fields whose time has come.

use jumpgate_collections::Hash;
use jumpgate_types::api::Key;
use jumpgate_types::redis::{EventClass, Failure, Reply};

use super::{FAST_READ, FAST_WRITE, update, value};
use crate::args::Args;
use crate::draft::Draft;
use crate::members::{spend_on_change, spend_on_items, spend_on_search};
use crate::spec::{GROW, Handler, L4, ONE, READ, Spec, WRITE, row};

/// Redis' latest deadline, in the year 4199.
pub(crate) const DEADLINE_MAX: u64 = (1 << 46) - 1;

// The replies for one field.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("hexpire", L4, -6, GROW, ONE, FAST_WRITE, "hash", "7.4.0", "Lets fields expire in some seconds",
        Handler::Draft(|args, draft| expire(args, draft, Time::SECONDS))),
    row("hexpireat", L4, -6, GROW, ONE, FAST_WRITE, "hash", "7.4.0", "Lets fields expire at a time in seconds",
        Handler::Draft(|args, draft| expire(args, draft, Time::AT_SECOND))),
    row("hexpiretime", L4, -5, READ, ONE, FAST_READ, "hash", "7.4.0", "Returns the second at which fields expire",
        Handler::Draft(|args, draft| tell(args, draft, Time::AT_SECOND))),
    row("hgetdel", L4, -5, WRITE, ONE, FAST_WRITE, "hash", "8.0.0", "Returns the values of fields, and removes them",
        Handler::Draft(hgetdel)),
    row("hgetex", L4, -5, WRITE, ONE, FAST_WRITE, "hash", "8.0.0", "Returns the values of fields, and changes their expiry",
        Handler::Draft(hgetex)),
    row("hpersist", L4, -5, WRITE, ONE, FAST_WRITE, "hash", "7.4.0", "Removes the expiry of fields",
        Handler::Draft(hpersist)),
    row("hpexpire", L4, -6, GROW, ONE, FAST_WRITE, "hash", "7.4.0", "Lets fields expire in some milliseconds",
        Handler::Draft(|args, draft| expire(args, draft, Time::MILLISECONDS))),
    row("hpexpireat", L4, -6, GROW, ONE, FAST_WRITE, "hash", "7.4.0", "Lets fields expire at a time in milliseconds",
        Handler::Draft(|args, draft| expire(args, draft, Time::AT_MILLISECOND))),
    row("hpexpiretime", L4, -5, READ, ONE, FAST_READ, "hash", "7.4.0", "Returns the millisecond at which fields expire",
        Handler::Draft(|args, draft| tell(args, draft, Time::AT_MILLISECOND))),
    row("hpttl", L4, -5, READ, ONE, FAST_READ, "hash", "7.4.0", "Returns the milliseconds that fields have left",
        Handler::Draft(|args, draft| tell(args, draft, Time::MILLISECONDS))),
    row("hsetex", L4, -6, GROW, ONE, FAST_WRITE, "hash", "8.0.0", "Sets fields with an expiry",
        Handler::Draft(hsetex)),
    row("httl", L4, -5, READ, ONE, FAST_READ, "hash", "7.4.0", "Returns the seconds that fields have left",
        Handler::Draft(|args, draft| tell(args, draft, Time::SECONDS))),
];

/// How a time is written.
#[derive(Clone, Copy)]
struct Time {
    unit_ms: u64,
    is_absolute: bool,
}

impl Time {
    const SECONDS: Self = Self { unit_ms: 1000, is_absolute: false };
    const MILLISECONDS: Self = Self { unit_ms: 1, is_absolute: false };
    const AT_SECOND: Self = Self { unit_ms: 1000, is_absolute: true };
    const AT_MILLISECOND: Self = Self { unit_ms: 1, is_absolute: true };

    const fn of_option(word: &[u8]) -> Option<Self> {
        match word {
            b"EX" => Some(Self::SECONDS),
            b"PX" => Some(Self::MILLISECONDS),
            b"EXAT" => Some(Self::AT_SECOND),
            b"PXAT" => Some(Self::AT_MILLISECOND),
            _ => None,
        }
    }

    const fn base_ms(self, now_ms: u64) -> u64 {
        if self.is_absolute { 0 } else { now_ms }
    }

    /// The deadline in the `nth` argument.
    fn deadline(self, args: Args<'_>, nth: usize, now_ms: u64) -> Result<u64, Failure> {
        let number =
            u64::try_from(args.integer(nth)?).map_err(|_| Failure::generic("invalid expire time, must be >= 0"))?;
        let deadline = number.saturating_mul(self.unit_ms).saturating_add(self.base_ms(now_ms));
        let invalid = || Failure::generic(format!("invalid expire time in '{}' command", args.text(0).to_lowercase()));
        if deadline > DEADLINE_MAX { Err(invalid()) } else { Ok(deadline) }
    }
}

/// The arguments of a command from some position on. As in Redis 8, options may also follow the fields.
struct Fields<'a> {
    args: Args<'a>,
    /// The positions of the fields, and those of all other words.
    fields: std::iter::StepBy<std::ops::Range<usize>>,
    options: Vec<usize>,
}

impl<'a> Fields<'a> {
    /// Each field has `width` arguments, and there are at most `options_max` other words.
    fn parse(args: Args<'a>, first: usize, width: usize, options_max: usize) -> Result<Self, Failure> {
        let at = (first..args.count() - 2).take(options_max + 1).find(|nth| args.is(*nth, "fields"));
        let at =
            at.ok_or_else(|| Failure::generic("Mandatory argument FIELDS is missing or not at the right position"))?;
        let count = args.at_least(at + 1, 1, "Number of fields must be a positive integer")?;
        let end = count.saturating_mul(width).saturating_add(at + 2);
        if end > args.count() || at - first + args.count() - end > options_max {
            return Err(Failure::generic("The `numfields` parameter must match the number of arguments"));
        }
        Ok(Self { args, fields: (at + 2..end).step_by(width), options: (first..at).chain(end..args.count()).collect() })
    }

    fn names(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let args = self.args;
        self.fields.clone().map(move |nth| args.get(nth))
    }

    /// The options of `HGETEX` and `HSETEX`. `timeless` may stand in place of a time.
    fn options(&self, timeless: &[u8], has_conditions: bool, now_ms: u64) -> Result<Options, Failure> {
        let (mut options, mut left) = (Options::default(), self.options.iter().copied());
        while let Some(nth) = left.next() {
            let (word, is_first_time) = (self.args.upper(nth), !options.is_timeless && options.deadline.is_none());
            match (word.as_slice(), Time::of_option(&word)) {
                (_, Some(time)) if is_first_time && left.next() == Some(nth + 1) => {
                    options.deadline = Some(time.deadline(self.args, nth + 1, now_ms)?);
                }
                (word, _) if word == timeless && is_first_time => options.is_timeless = true,
                (word @ (b"FNX" | b"FXX"), _) if has_conditions && options.must_exist.is_none() => {
                    options.must_exist = Some(word == b"FXX");
                }
                _ => return Err(Failure::syntax()),
            }
        }
        Ok(options)
    }
}

#[derive(Default)]
struct Options {
    deadline: Option<u64>,
    /// `PERSIST` or `KEEPTTL`
    is_timeless: bool,
    must_exist: Option<bool>,
}

/// A hash, and the names of the events of its changes.
struct Changing {
    key: Key,
    hash: Hash,
    events: Vec<&'static str>,
}

impl Changing {
    fn open(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Self, Failure> {
        let key = args.key(1)?;
        Ok(Self { hash: draft.open(&key)?, key, events: Vec::new() })
    }

    fn note(&mut self, event: &'static str) {
        if !self.events.contains(&event) {
            self.events.push(event);
        }
    }

    /// Gives a field that exists a deadline, or none. One in the past removes it. Returns the reply for that field.
    fn set_deadline(&mut self, draft: &mut Draft<'_>, field: &[u8], deadline: Option<u64>) -> Result<i64, Failure> {
        spend_on_change(draft, 2 * field.len())?;
        let (event, reply) = match deadline {
            // `HGETDEL` passes 0.
            Some(deadline) if deadline == 0 || draft.has_passed(deadline) => {
                self.hash.remove(field);
                ("hdel", DELETED)
            }
            _ => match (self.hash.set_deadline(field, deadline), deadline) {
                (_, Some(_)) => ("hexpire", CHANGED),
                (Some(_), None) => ("hpersist", CHANGED),
                (None, None) => return Ok(NO_DEADLINE),
            },
        };
        self.note(event);
        Ok(reply)
    }

    /// Replies with what `act` returns for each field.
    fn each(
        mut self,
        draft: &mut Draft<'_>,
        fields: &Fields<'_>,
        mut act: impl FnMut(&mut Self, &mut Draft<'_>, &[u8]) -> Result<Reply, Failure>,
    ) -> Result<Reply, Failure> {
        spend_on_items(draft, fields.fields.len())?;
        let replies =
            fields.names().map(|field| spend_on_search(draft, field).and_then(|()| act(&mut self, draft, field)));
        let replies = replies.collect::<Result<_, _>>()?;
        self.save(draft).map(|()| Reply::List(replies))
    }

    fn save(self, draft: &mut Draft<'_>) -> Result<(), Failure> {
        self.events.iter().for_each(|event| draft.notify(EventClass::Hash, event, &self.key));
        if self.events.is_empty() { Ok(()) } else { draft.save(&self.key, self.hash) }
    }
}

/// `HEXPIRE` and its variants.
fn expire(args: Args<'_>, draft: &mut Draft<'_>, time: Time) -> Result<Reply, Failure> {
    let changing = Changing::open(args, draft)?;
    let (deadline, fields) = (time.deadline(args, 2, draft.now_ms())?, Fields::parse(args, 3, 1, 1)?);
    let is_met: fn(Option<u64>, u64) -> bool = match fields.options.first().map(|nth| args.upper(*nth)).as_deref() {
        None => |_, _| true,
        Some(b"NX") => |before, _| before.is_none(),
        Some(b"XX") => |before, _| before.is_some(),
        Some(b"GT") => |before, new| before.is_some_and(|before| new > before),
        Some(b"LT") => |before, new| before.is_none_or(|before| new < before),
        Some(_) => return Err(Failure::syntax()),
    };
    changing.each(draft, &fields, |changing, draft, field| match changing.hash.get(field) {
        None => Ok(Reply::Number(NO_FIELD)),
        Some(_) if !is_met(changing.hash.deadline(field), deadline) => Ok(Reply::Number(UNCHANGED)),
        Some(_) => changing.set_deadline(draft, field, Some(deadline)).map(Reply::Number),
    })
}

/// `HTTL` and its variants.
fn tell(args: Args<'_>, draft: &mut Draft<'_>, time: Time) -> Result<Reply, Failure> {
    let (changing, base_ms) = (Changing::open(args, draft)?, time.base_ms(draft.now_ms()));
    draft.count_lookup(!changing.hash.is_empty());
    changing.each(draft, &Fields::parse(args, 2, 1, 0)?, |Changing { hash, .. }, _, field| {
        Ok(match hash.deadline(field) {
            Some(deadline) => Reply::number(deadline.saturating_sub(base_ms).div_ceil(time.unit_ms)),
            None => Reply::Number(if hash.get(field).is_some() { NO_DEADLINE } else { NO_FIELD }),
        })
    })
}

fn hpersist(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    Changing::open(args, draft)?.each(draft, &Fields::parse(args, 2, 1, 0)?, |changing, draft, field| {
        let exists = changing.hash.get(field).is_some();
        if exists { changing.set_deadline(draft, field, None) } else { Ok(NO_FIELD) }.map(Reply::Number)
    })
}

fn hgetdel(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    Changing::open(args, draft)?.each(draft, &Fields::parse(args, 2, 1, 0)?, |changing, draft, field| {
        get_and(changing, draft, field, Some(Some(0)))
    })
}

fn hgetex(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (changing, fields) = (Changing::open(args, draft)?, Fields::parse(args, 2, 1, 2)?);
    let Options { deadline, is_timeless, .. } = fields.options(b"PERSIST", false, draft.now_ms())?;
    let change = (is_timeless || deadline.is_some()).then_some(deadline);
    if deadline.is_some() {
        // A field's first deadline takes memory.
        draft.deny_oom();
    }
    changing.each(draft, &fields, |changing, draft, field| get_and(changing, draft, field, change))
}

/// The value of `field`. If it has one, it gets the deadline in `change`.
fn get_and(
    changing: &mut Changing,
    draft: &mut Draft<'_>,
    field: &[u8],
    change: Option<Option<u64>>,
) -> Result<Reply, Failure> {
    let found = value(draft, &changing.hash, field)?;
    if let Some(deadline) = change.filter(|_| found != Reply::Null) {
        changing.set_deadline(draft, field, deadline)?;
    }
    Ok(found)
}

fn hsetex(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let fields = Fields::parse(args, 2, 2, 3)?;
    let Options { deadline, is_timeless, must_exist } = fields.options(b"KEEPTTL", true, draft.now_ms())?;
    let mut changing = Changing::open(args, draft)?;
    for field in fields.names().take_while(|_| must_exist.is_some()) {
        spend_on_search(draft, field)?;
        if Some(changing.hash.get(field).is_some()) != must_exist {
            return Ok(Reply::Number(0));
        }
    }
    changing.note("hset");
    for nth in fields.fields.clone() {
        let field = args.get(nth);
        update(draft, &mut changing.hash, field, args.get(nth + 1))?;
        if deadline.is_some() {
            changing.set_deadline(draft, field, deadline)?;
        } else if !is_timeless {
            changing.hash.set_deadline(field, None);
        }
    }
    changing.save(draft).map(|()| Reply::Number(1))
}

#[cfg(test)]
mod tests {
    use jumpgate_types::redis::{Step, Words};

    use crate::testing::Store;

    fn call(line: &str) -> Step {
        Step::Call(line.split(' ').collect::<Words>().into())
    }

    #[test]
    fn fields_expire_at_their_deadlines_and_the_hash_with_its_last_field() {
        let mut store = Store::new();
        store.check(
            "hset h a 1 b 2 c 3 -> :3
             hpexpire h 100 fields 2 a none -> [:1 :-2]
             hpexpire h 50 gt fields 2 a b -> [:0 :0]
             hpexpire h 200 lt fields 3 a b c -> [:0 :1 :1]
             hincrby h a 1 -> :2
             hset h c 4 -> :0
             hpttl h fields 3 a b c -> [:100 :200 :-1]
             hlen h -> :3
             copy h other -> :1",
        );
        store.environment.unix_micros += 100_000;
        store.check("hmget h a b -> [nil 2]\n hlen other -> :2\n hgetdel h fields 1 c -> [4]\n hscan h 0 -> [0 [b 2]]");
        store.environment.unix_micros += 100_000;
        let outcome = store.execute(vec![call("exists h")]).expect("it is short");
        assert_eq!((outcome.event_names().join(" ").as_str(), outcome.only_expires), ("hexpired del", true));
        store.check("exists h -> :0\n hgetall other -> {c 4}");
    }

    #[test]
    fn a_step_that_is_undone_brings_no_expired_field_back() {
        let mut store = Store::new();
        store.check("hset h keep x -> :1\n hsetex h px 5 fields 1 a 1 -> :1");
        store.environment.unix_micros += 5000;
        let outcome = store.execute(vec![call("hincrby h keep 1"), call("hlen h")]).expect("it is short");
        assert_eq!(crate::testing::show(&outcome.replies[1]), ":1");
    }
}
