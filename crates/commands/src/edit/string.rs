//! The effect of commands on a string that lies whole in its record.

use jumpgate_types::api::Value;
use jumpgate_types::base::{Blob, limits};
use jumpgate_types::redis::{Failure, Reply};

use super::{Condition, Context, Expired, Expiry, Record, State};
use crate::number;

/// The effect of a command on a string.
#[derive(Clone, Debug, PartialEq)]
pub enum StringEdit {
    /// `GET`
    Get,
    /// `GETDEL`
    GetDel,
    /// `GETEX`
    GetEx(Expiry),
    /// `STRLEN`
    StrLen,
    /// `GETRANGE`, with the first and last index. Negative ones count from the end.
    GetRange(i64, i64),
    /// `SET` and its variants.
    Set(Set),
    /// `APPEND`
    Append(Blob),
    /// `SETRANGE`, with the first index.
    SetRange(usize, Blob),
    /// `INCR`, `INCRBY`, `DECR` and `DECRBY`
    IncrBy(i64),
    /// `INCRBYFLOAT`. The number stays text, so that it keeps all digits. It is `None` if the argument is no number: Redis
    /// refuses that only after it has checked the key's type.
    IncrByFloat(Option<String>),
}

/// The arguments of `SET` and its variants.
#[derive(Clone, Debug, PartialEq)]
pub struct Set {
    /// The new value.
    pub value: Blob,
    /// `NX`, `XX`, `IFEQ` or `IFNE`.
    pub condition: Condition,
    /// [`Expiry::Forever`] unless an option says otherwise.
    pub expiry: Expiry,
    /// `SET`, `SETNX` and `GETSET` differ in this.
    pub reply: SetReply,
}

/// The answer of a `SET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetReply {
    /// `OK`, or nil if the condition fails.
    Ok,
    /// 1 or 0.
    Number,
    /// The previous value.
    OldValue,
}

impl Set {
    /// The answer, depending on the condition and the previous record.
    pub fn answer(&self, is_done: bool, before: Option<&Record>) -> Reply {
        match (self.reply, is_done) {
            (SetReply::Ok, true) => Reply::OK,
            (SetReply::Ok, false) => Reply::Null,
            (SetReply::Number, is_done) => Reply::Number(i64::from(is_done)),
            (SetReply::OldValue, _) => whole(before),
        }
    }
}

impl StringEdit {
    /// Whether the edit can't change the key.
    #[inline]
    pub const fn is_read(&self) -> bool {
        matches!(self, Self::Get | Self::StrLen | Self::GetRange(..) | Self::GetEx(Expiry::Keep))
    }

    /// Whether effect and answer are independent of the current value.
    #[inline]
    pub const fn is_blind(&self) -> bool {
        matches!(
            self,
            Self::Set(Set { condition: Condition::Always, expiry: Expiry::Forever | Expiry::For(_) | Expiry::Until(_), reply, .. })
                if !matches!(reply, SetReply::OldValue)
        )
    }

    /// Whether the edit counts as a hit or a miss.
    pub(crate) const fn is_lookup(&self) -> bool {
        self.is_read()
            || matches!(self, Self::GetDel | Self::GetEx(_) | Self::Set(Set { reply: SetReply::OldValue, .. }))
    }

    /// How many bytes the edit allocates, beyond those of a number.
    pub fn allocated_bytes(&self, record: Option<&Record>, context: Context) -> usize {
        let length = value(record).len();
        let end = match self {
            Self::GetRange(first, last) => {
                return Some(part(*first, *last, length).len()).filter(|part| is_copied(*part, length)).unwrap_or(0);
            }
            Self::Append(more) if !more.is_empty() => length + more.len(),
            Self::SetRange(at, new) if !new.is_empty() => at.saturating_add(new.len()).max(length),
            _ => return 0,
        };
        match record {
            _ if end > context.value_bytes_max => 0,
            Some(record) if record.value.0.is_unique() => end - length,
            _ => end,
        }
    }

    /// How many bytes the edit may allocate beyond its arguments, as far as the arguments alone show that.
    pub fn announced_bytes(&self) -> usize {
        let bytes = match self {
            Self::SetRange(at, _) => *at,
            Self::GetRange(first, last) if (*first < 0) == (*last < 0) => usize::try_from(last - first).unwrap_or(0),
            _ => 0,
        };
        bytes.min(limits::VALUE_BYTES_MAX / 2)
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context) -> Result<Reply, Failure> {
        let record = state.record.as_ref();
        match self {
            Self::Get => Ok(whole(record)),
            Self::StrLen => Ok(Reply::number(record.map_or(0, |record| record.value.len()))),
            Self::GetRange(first, last) => Ok(Reply::Text(record.map_or_else(Blob::default, |record| {
                let value = &record.value.0;
                let part = part(*first, *last, record.value.len());
                if is_copied(part.len(), value.len()) { Blob::from(&value[part]) } else { Blob(value.slice(part)) }
            }))),
            Self::GetDel => {
                let reply = whole(record);
                if record.is_some() {
                    state.put(None);
                }
                Ok(reply)
            }
            Self::GetEx(expiry) => {
                let reply = whole(record);
                if let Some(before) = record.map(|record| record.ttl) {
                    match expiry.ttl(before, context) {
                        Ok(ttl) if ttl == before => {}
                        Ok(ttl) => state.set_ttl(ttl),
                        Err(Expired) => state.put(None),
                    }
                }
                Ok(reply)
            }
            Self::Set(set) => {
                let is_done = set.condition.holds(record);
                let reply = set.answer(is_done, record);
                if is_done {
                    let ttl = set.expiry.ttl(record.and_then(|record| record.ttl), context);
                    state.put(ttl.ok().map(|ttl| Record { value: set.value.clone(), content_type: None, ttl }));
                }
                Ok(reply)
            }
            Self::Append(more) if more.is_empty() && record.is_some() => Ok(Reply::number(value(record).len())),
            Self::Append(more) => overwrite(state, value(state.record.as_ref()).len(), more, context),
            Self::SetRange(_, new) if new.is_empty() => Ok(Reply::number(value(record).len())),
            Self::SetRange(at, new) => overwrite(state, *at, new, context),
            Self::IncrBy(number) => add(state, *number, context),
            Self::IncrByFloat(number) => add_float(state, number.as_ref().ok_or_else(number::no_float)?, context),
        }
    }
}

/// The answer to a `GET` that has found `value` without a draft.
#[must_use]
pub fn reply_to_get(value: Value) -> Reply {
    let is_collection = value.content_type.is_some_and(|kind| kind.collection().is_some());
    if is_collection { Failure::wrong_type().into() } else { Reply::Text(value.bytes) }
}

/// Whether an answer copies a part of a value. A short part would otherwise keep the whole value in memory.
const fn is_copied(part_bytes: usize, value_bytes: usize) -> bool {
    part_bytes < value_bytes / 2
}

/// Writes `new` from the index `at` on. The value is copied only if the store or an answer shares it.
fn overwrite(state: &mut State, at: usize, new: &[u8], context: Context) -> Result<Reply, Failure> {
    let end = at.saturating_add(new.len());
    let length = end.max(value(state.record.as_ref()).len());
    check_length(length, context.value_bytes_max)?;
    let before = state.record.as_mut().map(|record| std::mem::take(&mut record.value.0)).unwrap_or_default();
    let mut value = if before.is_unique() {
        let mut value = Vec::from(before);
        // Spare capacity would stay allocated as long as the value. Allocators grow most blocks in place.
        value.reserve_exact(length - value.len());
        value.resize(length, 0);
        value.shrink_to_fit();
        value
    } else {
        let mut value = vec![0; length];
        value[..before.len()].copy_from_slice(&before);
        value
    };
    value[at..end].copy_from_slice(new);
    replace(state, value, context).map(|()| Reply::number(length))
}

fn add(state: &mut State, number: i64, context: Context) -> Result<Reply, Failure> {
    let before = state.record.as_ref().map_or(Some(0), |record| number::integer(&record.value));
    let before = before.ok_or_else(number::no_integer)?;
    let sum = before.checked_add(number);
    let sum = sum.ok_or_else(|| Failure::generic("increment or decrement would overflow"))?;
    replace(state, sum.to_string().into_bytes(), context).map(|()| Reply::Number(sum))
}

fn add_float(state: &mut State, number: &str, context: Context) -> Result<Reply, Failure> {
    let before = state.record.as_ref().map_or(&b"0"[..], |record| &record.value);
    let sum = number::add(number::float_text(before).ok_or_else(number::no_float)?, number);
    let sum = sum.ok_or_else(|| Failure::generic("increment would produce NaN or Infinity"))?;
    replace(state, sum.clone().into_bytes(), context).map(|()| Reply::text(sum))
}

fn whole(record: Option<&Record>) -> Reply {
    record.map_or(Reply::Null, |record| Reply::Text(record.value.clone()))
}

fn value(record: Option<&Record>) -> &[u8] {
    record.map_or(&[], |record| &record.value)
}

pub(crate) fn check_length(bytes: usize, most: usize) -> Result<(), Failure> {
    let refusal = || Failure::generic(format!("the value would have {bytes} bytes; at most {most} are allowed"));
    if bytes > most { Err(refusal()) } else { Ok(()) }
}

/// Replaces the value. Its type and expiry stay.
fn replace(state: &mut State, value: Vec<u8>, context: Context) -> Result<(), Failure> {
    check_length(value.len(), context.value_bytes_max)?;
    let (content_type, ttl) = state.record.take().map_or((None, None), |record| (record.content_type, record.ttl));
    state.put(Some(Record { value: Blob::from(value), content_type, ttl }));
    Ok(())
}

/// The range from `first` to `last`. Negative indices count from the end.
pub(crate) fn part(first: i64, last: i64, length: usize) -> std::ops::Range<usize> {
    let length = length as i64;
    let from_start = |place: i64| if place < 0 { place.saturating_add(length).max(0) } else { place.min(length) };
    // Redis moves both ends into the value, unless both count from its end and are in the wrong order.
    let end = if first < 0 && first > last { 0 } else { from_start(last).saturating_add(1).min(length) };
    from_start(first).min(end) as usize..end as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edit::Ttl;

    const CONTEXT: Context = Context { now_ms: 1_000_000, value_bytes_max: 30, keeps_expired: false };

    fn ttl(state: &State) -> Option<Ttl> {
        state.record.as_ref().and_then(|record| record.ttl)
    }

    fn state(value: &'static str, ms: Option<u64>) -> State {
        let content_type = jumpgate_types::api::ContentType::new("text/plain");
        let record = Record { value: Blob::from_static(value.as_bytes()), content_type, ttl: ms.map(Ttl::Read) };
        State::of(Some(record))
    }

    /// The answer, and the new content if it has changed.
    fn done(mut state: State, edit: &StringEdit) -> (Reply, Option<Option<String>>) {
        let reply = edit.apply(&mut state, CONTEXT).into();
        let text = state.record.map(|record| String::from_utf8_lossy(&record.value).into_owned());
        (reply, state.is_changed.then_some(text))
    }

    fn text(text: &'static str) -> Blob {
        Blob::from_static(text.as_bytes())
    }

    fn set(condition: Condition, reply: SetReply) -> StringEdit {
        StringEdit::Set(Set { value: text("new"), condition, expiry: Expiry::Forever, reply })
    }

    #[test]
    fn a_value_is_set_where_its_condition_holds() {
        let new = Some(Some("new".to_owned()));
        for (condition, missing, old) in [
            (Condition::Always, true, true),
            (Condition::Missing, true, false),
            (Condition::Present, false, true),
            (Condition::Equal(Box::new(text("old"))), false, true),
            (Condition::Equal(Box::new(text("other"))), false, false),
            (Condition::Other(Box::new(text("old"))), true, false),
            (Condition::Other(Box::new(text("other"))), true, true),
        ] {
            let answer = |is_done| if is_done { (Reply::OK, new.clone()) } else { (Reply::Null, None) };
            assert_eq!(done(State::default(), &set(condition.clone(), SetReply::Ok)), answer(missing), "{condition:?}");
            assert_eq!(done(state("old", None), &set(condition.clone(), SetReply::Ok)), answer(old), "{condition:?}");
            let before = done(state("old", None), &set(condition, SetReply::OldValue)).0;
            assert_eq!(before, Reply::Text(text("old")));
        }
        assert_eq!(done(State::default(), &set(Condition::Present, SetReply::Number)).0, Reply::Number(0));
    }

    #[test]
    fn set_keeps_the_ttl_only_with_keepttl_and_incr_keeps_ttl_and_type() {
        let with = |expiry| {
            let mut state = state("old", Some(70));
            let set = Set { value: text("new"), condition: Condition::Always, expiry, reply: SetReply::Ok };
            StringEdit::Set(set).apply(&mut state, CONTEXT).expect("it is set");
            (ttl(&state), state.record.map(|record| record.content_type))
        };
        assert_eq!(with(Expiry::Forever), (None, Some(None)), "neither the end nor the type");
        assert_eq!(with(Expiry::Keep).0, Some(Ttl::Read(70)));
        assert_eq!(with(Expiry::For(5)).0, Some(Ttl::New(5)));
        assert_eq!(with(Expiry::Until(1_000_007)).0, Some(Ttl::New(7)));
        assert_eq!(with(Expiry::Until(999)), (None, None), "its time is over");
        let mut state = state("7", Some(70));
        StringEdit::IncrBy(1).apply(&mut state, CONTEXT).expect("a number");
        assert_eq!(ttl(&state), Some(Ttl::Read(70)));
        assert!(state.record.expect("it is there").content_type.is_some());
    }

    #[test]
    fn getrange_counts_indices_from_both_ends() {
        for (first, last, expected) in [
            (0, -1, "hello"),
            (1, 3, "ell"),
            (-3, -2, "ll"),
            (-100, 1, "he"),
            (3, 1, ""),
            (5, 9, ""),
            (0, -6, "h"),
            (-200, -100, "h"),
            (-100, -200, ""),
            (-5, -6, ""),
            (1, -100, ""),
            (0, -5, "h"),
            (i64::MIN, i64::MAX, "hello"),
        ] {
            let (reply, _) = done(state("hello", None), &StringEdit::GetRange(first, last));
            assert_eq!(reply, Reply::Text(text(expected)), "{first} {last}");
        }
        assert_eq!(done(State::default(), &StringEdit::GetRange(0, -1)).0, Reply::Text(Blob::default()));
    }

    #[test]
    fn values_grow_up_to_the_limit() {
        let written = |text: &str| Some(Some(text.to_owned()));
        assert_eq!(done(state("ab", None), &StringEdit::Append(text("cd"))), (Reply::Number(4), written("abcd")));
        assert_eq!(done(State::default(), &StringEdit::Append(text(""))), (Reply::Number(0), written("")));
        assert_eq!(done(State::default(), &StringEdit::SetRange(2, text("x"))), (Reply::Number(3), written("\0\0x")));
        assert_eq!(done(state("abcd", None), &StringEdit::SetRange(1, text("x"))), (Reply::Number(4), written("axcd")));
        assert_eq!(done(State::default(), &StringEdit::SetRange(9, text(""))), (Reply::Number(0), None));
        for edit in [StringEdit::SetRange(usize::MAX, text("x")), StringEdit::Append(Blob::from(vec![b'x'; 30]))] {
            let (reply, written) = done(state("a", None), &edit);
            assert!(matches!(reply, Reply::Error(_)) && written.is_none(), "{reply:?}");
        }
    }

    #[test]
    fn numbers_are_counted_and_text_is_refused() {
        assert_eq!(done(state("9", None), &StringEdit::IncrBy(-10)), (Reply::Number(-1), Some(Some("-1".to_owned()))));
        assert_eq!(
            done(State::default(), &StringEdit::IncrByFloat(Some("0.5".to_owned()))).0,
            Reply::Text(text("0.5"))
        );
        for (value, edit) in [
            ("x", StringEdit::IncrBy(1)),
            ("9223372036854775807", StringEdit::IncrBy(1)),
            ("x", StringEdit::IncrByFloat(Some("1".to_owned()))),
            ("1", StringEdit::IncrByFloat(Some("1e999".to_owned()))),
        ] {
            assert!(matches!(done(state(value, None), &edit), (Reply::Error(_), None)), "{value}");
        }
    }

    #[test]
    fn getdel_deletes_the_key_and_getex_changes_its_ttl() {
        assert_eq!(done(state("a", None), &StringEdit::GetDel), (Reply::Text(text("a")), Some(None)));
        assert_eq!(done(State::default(), &StringEdit::GetDel), (Reply::Null, None));
        let expire = |expiry| done(state("a", Some(9)), &StringEdit::GetEx(expiry));
        assert_eq!(expire(Expiry::Forever), (Reply::Text(text("a")), Some(Some("a".to_owned()))));
        assert_eq!(expire(Expiry::Keep).1, None);
        assert_eq!(expire(Expiry::Until(1)), (Reply::Text(text("a")), Some(None)));
    }
}
