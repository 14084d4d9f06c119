//! The effect of commands on one key, for values of any type.
//!
//! An [`Edit`] is pure: it changes a [`State`] and returns the answer. [`super::task`] reads and writes the record.

use jumpgate_types::api::{ContentType, Key, Value};
use jumpgate_types::base::Blob;

use super::reply::{Failure, Reply};
use super::strings;
use crate::shared::TTL_MS_MAX;

/// The content of a key, and whether it has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) record: Option<Record>,
    pub(super) is_changed: bool,
    /// Whether the value has changed, not just its time to live.
    pub(super) has_new_value: bool,
    /// What the key held when it was read, if that expires.
    pub(super) before: Option<Record>,
    /// The key that a [`Left::Read`] was read from, if the record was renamed or copied.
    pub(super) expiry_of: Option<Key>,
}

/// A value. Its content type stays until it is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) value: Blob,
    pub(super) content_type: Option<ContentType>,
    pub(super) left: Option<Left>,
}

/// The remaining time to live, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Left {
    /// As of the last read.
    Read(u64),
    /// As of the next write.
    New(u64),
}

/// What edits need to know.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context {
    /// The time of day in milliseconds since 1970.
    pub(super) now_ms: u64,
    pub(super) value_bytes_max: usize,
}

/// The new time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Life {
    Forever,
    /// Unchanged.
    Keep,
    /// In milliseconds.
    For(u64),
    /// Until this time of day.
    Until(u64),
}

/// The conditions of `EXPIRE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Only {
    /// The key doesn't expire yet.
    pub(super) endless: bool,
    /// The key already expires.
    pub(super) ending: bool,
    /// The new expiry is later.
    pub(super) later: bool,
    /// The new expiry is earlier.
    pub(super) earlier: bool,
}

/// A question about a key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ask {
    pub(super) in_seconds: bool,
    /// Whether to return the time of day, not the remaining time.
    pub(super) as_date: bool,
}

/// The effect of a command on one key.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Edit {
    String(strings::Edit),
    Exists,
    /// Returns this answer if the key exists, else an error.
    Find(Reply),
    Type,
    Left(Ask),
    Expire {
        life: Life,
        only: Only,
    },
    Persist,
    Delete {
        when: When,
    },
    /// Stores a whole record. Returns 1, or 0 if the condition fails.
    Store {
        record: Box<Record>,
        when: When,
    },
}

/// A condition on the current value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum When {
    #[default]
    Always,
    Missing,
    Present,
    Equal(Box<Blob>),
    /// The key is missing or has another value.
    Other(Box<Blob>),
}

impl From<Value> for Record {
    fn from(value: Value) -> Self {
        Self { value: value.bytes, content_type: value.content_type, left: value.expires_in_ms.map(Left::Read) }
    }
}

impl Left {
    pub(super) const fn ms(self) -> u64 {
        match self {
            Self::Read(ms) | Self::New(ms) => ms,
        }
    }
}

impl State {
    /// What a key holds, before any change.
    pub(super) fn of(record: Option<Record>) -> Self {
        let before = record.as_ref().filter(|record| record.left.is_some()).cloned();
        Self { record, before, ..Self::default() }
    }

    pub(super) fn put(&mut self, record: Option<Record>) {
        (self.record, self.is_changed, self.has_new_value) = (record, true, true);
    }

    /// Changes the time to live of an existing value.
    pub(super) fn set_left(&mut self, left: Option<Left>) {
        if let Some(record) = &mut self.record {
            (record.left, self.is_changed) = (left, true);
        }
    }
}

impl When {
    pub(super) fn holds(&self, record: Option<&Record>) -> bool {
        match (self, record) {
            (Self::Always, _) | (Self::Missing | Self::Other(_), None) | (Self::Present, Some(_)) => true,
            (Self::Missing, Some(_)) | (Self::Present | Self::Equal(_), None) => false,
            (Self::Equal(value), Some(record)) => record.value == **value,
            (Self::Other(value), Some(record)) => record.value != **value,
        }
    }
}

impl Life {
    /// The new time to live, given the one `before`. An error if it is already over.
    pub(super) fn left(self, before: Option<Left>, now_ms: u64) -> Result<Option<Left>, Over> {
        let ms = match self {
            Self::Forever => return Ok(None),
            Self::Keep => return Ok(before),
            Self::For(ms) => ms,
            Self::Until(at) => at.saturating_sub(now_ms),
        };
        if ms == 0 { Err(Over) } else { Ok(Some(Left::New(ms.min(TTL_MS_MAX)))) }
    }
}

/// The value would expire before it is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Over;

impl Edit {
    /// Whether it can't change the key.
    pub(super) const fn is_read(&self) -> bool {
        match self {
            Self::String(edit) => edit.is_read(),
            Self::Exists | Self::Find(_) | Self::Type | Self::Left(_) => true,
            Self::Expire { .. } | Self::Persist | Self::Delete { .. } | Self::Store { .. } => false,
        }
    }

    /// Whether effect and answer are independent of the current value.
    pub(super) const fn is_blind(&self) -> bool {
        match self {
            Self::String(edit) => edit.is_blind(),
            Self::Store { when, .. } => matches!(when, When::Always),
            _ => false,
        }
    }

    /// Changes the state and returns the answer.
    pub(super) fn apply(&self, state: &mut State, context: Context) -> Reply {
        let record = state.record.as_ref();
        match self {
            Self::String(edit) => edit.apply(state, context).into(),
            Self::Exists => Reply::Number(i64::from(record.is_some())),
            Self::Find(told) if record.is_some() => told.clone(),
            Self::Find(_) => Failure::wrong("no such key").into(),
            Self::Type => Reply::Word(if record.is_some() { "string" } else { "none" }),
            Self::Left(ask) => Reply::Number(record.map_or(-2, |record| ask.answer(record.left, context.now_ms))),
            Self::Delete { when } => {
                let deletes = record.is_some() && when.holds(record);
                if deletes {
                    state.put(None);
                }
                Reply::Number(i64::from(deletes))
            }
            Self::Store { record: new, when } => {
                let stores = when.holds(record);
                if stores {
                    state.put(Some(Record::clone(new)));
                }
                Reply::Number(i64::from(stores))
            }
            Self::Persist => {
                let has_end = record.is_some_and(|record| record.left.is_some());
                if has_end {
                    state.set_left(None);
                }
                Reply::Number(i64::from(has_end))
            }
            Self::Expire { life, only } => {
                let Some(record) = record else { return Reply::Number(0) };
                let left = life.left(record.left, context.now_ms);
                let (new, old) = (left.as_ref().map_or(Some(0), ms), ms(&record.left));
                if !only.holds(old, new) {
                    return Reply::Number(0);
                }
                match left {
                    Ok(left) => state.set_left(left),
                    Err(Over) => state.put(None),
                }
                Reply::Number(1)
            }
        }
    }
}

fn ms(left: &Option<Left>) -> Option<u64> {
    left.map(Left::ms)
}

impl Only {
    /// Parses the options of `EXPIRE`.
    pub(super) fn read(options: &[&[u8]]) -> Result<Self, Failure> {
        let mut only = Self::default();
        for option in options {
            match option.to_ascii_uppercase().as_slice() {
                b"NX" => only.endless = true,
                b"XX" => only.ending = true,
                b"GT" => only.later = true,
                b"LT" => only.earlier = true,
                _ => return Err(Failure::wrong("the options are NX, XX, GT and LT")),
            }
        }
        let excludes = only.endless && (only.ending || only.later || only.earlier) || only.later && only.earlier;
        if excludes { Err(Failure::wrong("NX goes with no other option, and GT not with LT")) } else { Ok(only) }
    }

    /// Whether the condition allows to change the remaining time from `old` to `new`. `None` is never.
    fn holds(self, old: Option<u64>, new: Option<u64>) -> bool {
        let [old_or_never, new_or_never] = [old, new].map(|ms| ms.unwrap_or(u64::MAX));
        !(self.endless && old.is_some()
            || self.ending && old.is_none()
            || self.later && new_or_never <= old_or_never
            || self.earlier && new_or_never >= old_or_never)
    }
}

impl Ask {
    fn answer(self, left: Option<Left>, now_ms: u64) -> i64 {
        let Some(left) = left else { return -1 };
        let ms = if self.as_date { now_ms.saturating_add(left.ms()) } else { left.ms() };
        // Rounds to the nearest second, as Redis does.
        i64::try_from(if self.in_seconds { ms.saturating_add(500) / 1000 } else { ms }).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTEXT: Context = Context { now_ms: 1_000_000, value_bytes_max: 100 };

    fn state(left: Option<u64>) -> State {
        let record = Record { value: Blob::from_static(b"v"), content_type: None, left: left.map(Left::Read) };
        State::of(Some(record))
    }

    fn expire(left: Option<u64>, ms: u64, only: Only) -> (Reply, Option<Option<u64>>) {
        let mut state = state(left);
        let reply = Edit::Expire { life: Life::For(ms), only }.apply(&mut state, CONTEXT);
        assert_eq!(state.is_changed, reply == Reply::Number(1));
        (reply, state.record.map(|record| ms_of(record.left)))
    }

    fn ms_of(left: Option<Left>) -> Option<u64> {
        left.map(Left::ms)
    }

    #[test]
    fn an_end_is_set_where_its_condition_holds() {
        let (done, not) = (Reply::Number(1), Reply::Number(0));
        for (options, endless, earlier, later) in [
            (&[][..], &done, &done, &done),
            (&[&b"nx"[..]], &done, &not, &not),
            (&[b"XX"], &not, &done, &done),
            (&[b"GT"], &not, &not, &done),
            (&[b"LT"], &done, &done, &not),
            (&[b"XX", b"LT"], &not, &done, &not),
        ] {
            let only = Only::read(options).expect("options");
            let replies = [expire(None, 5, only).0, expire(Some(9), 5, only).0, expire(Some(9), 50, only).0];
            assert_eq!(replies.each_ref(), [endless, earlier, later], "{only:?}");
        }
        for options in [&[&b"NX"[..], b"XX"][..], &[b"GT", b"LT"], &[b"NX", b"GT"], &[b"later"]] {
            assert!(Only::read(options).is_err());
        }
        assert_eq!(expire(None, 0, Only::default()), (done, None), "an end that is over deletes the key");
        assert_eq!(expire(Some(9), u64::MAX, Only::default()).1, Some(Some(TTL_MS_MAX)));
    }

    #[test]
    fn seconds_are_rounded_to_the_nearest() {
        let ask = |in_seconds, as_date, left| Ask { in_seconds, as_date }.answer(left, 1_000_000);
        assert_eq!(ask(true, false, Some(Left::Read(9_600))), 10);
        assert_eq!(ask(false, false, Some(Left::Read(9_600))), 9_600);
        assert_eq!(ask(true, true, Some(Left::Read(9_600))), 1010);
        assert_eq!(ask(true, true, None), -1);
        let missing = Edit::Left(Ask { in_seconds: true, as_date: false }).apply(&mut State::default(), CONTEXT);
        assert_eq!(missing, Reply::Number(-2));
    }

    #[test]
    fn a_key_is_deleted_only_if() {
        let delete = |when| {
            let mut state = state(None);
            (Edit::Delete { when }.apply(&mut state, CONTEXT), state.record.is_some())
        };
        assert_eq!(delete(When::Always), (Reply::Number(1), false));
        assert_eq!(delete(When::Equal(Box::new(Blob::from_static(b"v")))), (Reply::Number(1), false));
        assert_eq!(delete(When::Other(Box::new(Blob::from_static(b"v")))), (Reply::Number(0), true));
        let missing = Edit::Delete { when: When::Other(Box::default()) }.apply(&mut State::default(), CONTEXT);
        assert_eq!(missing, Reply::Number(0));
    }
}
