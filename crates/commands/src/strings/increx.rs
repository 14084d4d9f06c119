//! `INCREX`: adds to a number within bounds, and sets its expiry in the same step.

use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Failure, Reply};

use super::ExpiryOption;
use crate::args::Args;
use crate::draft::Draft;
use crate::edit::{Edit, ExpireCondition, Expiry};
use crate::events::EventClass;
use crate::number;

/// The options as the client has written them.
#[derive(Default)]
struct Options<'a> {
    increment: Option<&'a [u8]>,
    is_float: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    expiry: ExpiryOption,
    /// `ENX`: an expiry that the key has stays.
    keeps_expiry: bool,
}

/// The increment, the lower bound and the upper bound.
#[derive(Clone, Copy)]
enum Addition<'a> {
    Integers([i64; 3]),
    Floats([&'a str; 3]),
}

/// The result of an addition.
struct Sum {
    /// `None` if the key stays as it is.
    stored: Option<String>,
    /// The number afterwards, and what was added.
    reply: [Reply; 2],
}

pub(super) fn execute(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let options = Options::parse(args)?;
    let addition = options.addition()?;
    let expiry = match (options.expiry.parse(args, "increx")?, options.keeps_expiry) {
        (None, true) => return Err(Failure::generic("ENX flag requires an expiration")),
        (Some(Expiry::Forever), true) => return Err(Failure::syntax()),
        (None, false) => None,
        (Some(Expiry::Forever), false) => Some(Edit::Persist),
        (Some(expiry), nx) => Some(Edit::Expire { expiry, condition: ExpireCondition { nx, ..Default::default() } }),
    };
    let key = args.key(1)?;
    let before = match draft.read(&key)? {
        Some(record) if record.kind().is_some() => return Err(Failure::wrong_type()),
        Some(_) => draft.string_part(&key, 0..number::TEXT_BYTES_MAX + 1)?,
        None => Blob::from_static(b"0"),
    };
    let Sum { stored, reply } = match addition {
        Addition::Integers(numbers) => add_integers(&before, numbers, options.saturates)?,
        Addition::Floats(numbers) => add_floats(&before, numbers, options.saturates)?,
    };
    if let Some(text) = stored {
        draft.put_string(&key, text.into_bytes().into())?;
        draft.notify(EventClass::String, if options.is_float { "incrbyfloat" } else { "incrby" }, &key);
        if let Some(edit) = expiry {
            draft.edit_and_notify(&key, &edit)?;
        }
    }
    Ok(Reply::List(reply.into()))
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Failure> {
        let mut options = Self::default();
        let mut nth = 2;
        while nth < args.count() {
            let value = (nth + 1 < args.count()).then(|| args.get(nth + 1));
            // Each returns the number of the option's arguments, or `None` if it is incomplete or repeated.
            let take = |place: &mut Option<&'a [u8]>| place.replace(value?).is_none().then_some(2);
            let set = |flag: &mut bool| (!std::mem::replace(flag, true)).then_some(1);
            options.is_float |= args.is(nth, "byfloat");
            let length = match args.upper(nth).as_slice() {
                b"BYINT" | b"BYFLOAT" => take(&mut options.increment),
                b"LBOUND" => take(&mut options.lower),
                b"UBOUND" => take(&mut options.upper),
                b"SATURATE" => set(&mut options.saturates),
                b"ENX" => set(&mut options.keeps_expiry),
                _ if options.expiry.0.is_none() => options.expiry.take(args, nth, "PERSIST")?,
                _ => None,
            };
            nth += length.ok_or_else(Failure::syntax)?;
        }
        Ok(options)
    }

    fn addition(&self) -> Result<Addition<'a>, Failure> {
        let reversed = || Failure::generic("LBOUND can't be greater than UBOUND");
        if !self.is_float {
            let numbers @ [_, lower, upper] =
                self.numbers(number::integer, [1, i64::MIN, i64::MAX], "an integer or out of range")?;
            return if upper < lower { Err(reversed()) } else { Ok(Addition::Integers(numbers)) };
        }
        let numbers @ [increment, lower, upper] = self.numbers(
            number::float_text,
            ["1", "-1.7976931348623157e308", "1.7976931348623157e308"],
            "a valid float",
        )?;
        number::float(increment).ok_or_else(|| Failure::generic("BYFLOAT increment cannot be Infinity"))?;
        if number::is_less(upper, lower) { Err(reversed()) } else { Ok(Addition::Floats(numbers)) }
    }

    /// The increment and the bounds. `numbers` has their defaults, and an error says that one is not `kind`.
    fn numbers<T>(&self, parse: fn(&'a [u8]) -> Option<T>, mut numbers: [T; 3], kind: &str) -> Result<[T; 3], Failure> {
        let given = [("Increment", self.increment), ("LBOUND", self.lower), ("UBOUND", self.upper)];
        for (number, (name, text)) in numbers.iter_mut().zip(given) {
            if let Some(text) = text {
                *number = parse(text).ok_or_else(|| Failure::generic(format!("{name} is not {kind}")))?;
            }
        }
        Ok(numbers)
    }
}

fn add_integers(before: &[u8], [increment, lower, upper]: [i64; 3], saturates: bool) -> Result<Sum, Failure> {
    let before = number::integer(before).ok_or_else(number::no_integer)?;
    let after = before.saturating_add(increment).clamp(lower, upper);
    let added = after.checked_sub(before);
    if added != Some(increment) && !saturates {
        return Ok(Sum { stored: None, reply: [before, 0].map(Reply::Number) });
    }
    let added = added.ok_or_else(|| Failure::generic("applied increment would overflow"))?;
    Ok(Sum { stored: Some(after.to_string()), reply: [after, added].map(Reply::Number) })
}

fn add_floats(before: &[u8], [increment, lower, upper]: [&str; 3], saturates: bool) -> Result<Sum, Failure> {
    let infinite = || Failure::generic("applied increment would be Infinity");
    let double = |text: &str| Reply::Double(text.as_bytes().into());
    // Adding zero gives a number its usual form.
    let before = number::add(number::float_text(before).ok_or_else(number::no_float)?, "0");
    let before = before.ok_or_else(|| Failure::generic("value cannot be Infinity"))?;
    let sum = number::add(&before, increment).ok_or_else(infinite)?;
    let crossed = number::is_less(&sum, lower).then_some(lower).or(number::is_less(upper, &sum).then_some(upper));
    let after = match crossed {
        None => sum,
        Some(bound) if saturates => number::add(bound, "0").ok_or_else(infinite)?,
        Some(_) => return Ok(Sum { stored: None, reply: [&before, "0"].map(double) }),
    };
    let added = number::subtract(&after, &before).ok_or_else(infinite)?;
    Ok(Sum { reply: [double(&after), double(&added)], stored: Some(after) })
}
