//! The effect of commands on one key, for values of any type.
//!
//! An [`Edit`] changes a [`State`] and returns the answer. The caller reads and writes the record.

pub(crate) mod string;

use jumpgate_collections::Head;
use jumpgate_types::api::{CollectionKind, ContentType, Key, Value, collection_length};
use jumpgate_types::base::Blob;
use jumpgate_types::base::limits::TTL_MS_MAX;
use jumpgate_types::redis::{Failure, Reply};
use xxhash_rust::xxh3::xxh3_64;

use self::string::SetReply;
pub(crate) use self::string::StringEdit;
use crate::number;

/// The length of a digest.
pub(crate) const DIGEST_DIGITS: usize = 16;

/// The content of a key, and whether it has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// `None` if the key is missing.
    pub record: Option<Record>,
    /// Whether there is anything to write.
    pub is_changed: bool,
    /// Whether the value has changed, not just its time to live.
    pub has_new_value: bool,
    /// The record as it was read, if it had a time to live.
    pub before: Option<Box<Record>>,
    /// The key that a [`Ttl::Read`] was read from, if the record was renamed or copied.
    pub expiry_of: Option<Key>,
}

/// A value. Its content type stays until it is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The string, or the head of a collection.
    pub value: Blob,
    /// The content type that marks a collection's head, or one that HTTP or FTP has set.
    pub content_type: Option<ContentType>,
    /// `None` if it never expires.
    pub ttl: Option<Ttl>,
}

/// The remaining time to live, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// As of the last read.
    Read(u64),
    /// As of the next write.
    New(u64),
}

/// What edits depend on besides their key.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// The time of day in milliseconds since 1970.
    pub now_ms: u64,
    /// The largest value that an edit may build.
    pub value_bytes_max: usize,
    /// Whether an expiry in the past keeps its key, because the key's database follows a Redis that sends the delete.
    pub keeps_expired: bool,
}

/// The expiry that a command asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// No expiry.
    Forever,
    /// Unchanged.
    Keep,
    /// In milliseconds.
    For(u64),
    /// Until this time of day.
    Until(u64),
}

/// The options of `EXPIRE`. All that are set must hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireCondition {
    /// The key doesn't expire yet.
    pub nx: bool,
    /// The key already expires.
    pub xx: bool,
    /// The new expiry is later.
    pub gt: bool,
    /// The new expiry is earlier.
    pub lt: bool,
}

/// `TTL`, `PTTL`, `EXPIRETIME` or `PEXPIRETIME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TtlQuery {
    /// `false` for milliseconds.
    pub in_seconds: bool,
    /// Whether to return the time of day, not the remaining time.
    pub as_date: bool,
}

/// The effect of a command on one key.
#[derive(Clone, Debug, PartialEq)]
pub enum Edit {
    /// A command for strings.
    String(StringEdit),
    /// `EXISTS` and `TOUCH`
    Exists,
    /// `TYPE`
    Type,
    /// Returns the expiry: -1 without one, and -2 for a missing key.
    Ttl(TtlQuery),
    /// `EXPIRE` and its variants. A time in the past deletes the key.
    Expire {
        /// The new expiry.
        expiry: Expiry,
        /// Compares it with the current one.
        condition: ExpireCondition,
    },
    /// `PERSIST`
    Persist,
    /// `DEL`, `DELEX` and `DELIFEQ`
    Delete {
        /// Only `DELEX` and `DELIFEQ` have one.
        condition: Condition,
    },
    /// Stores a whole record. Returns 1, or 0 if the condition fails.
    Store {
        /// With its content type and expiry.
        record: Box<Record>,
        /// On the record that it would replace.
        condition: Condition,
    },
}

/// A condition on the current value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// No condition.
    #[default]
    Always,
    /// `NX`
    Missing,
    /// `XX`
    Present,
    /// The key has this value.
    Equal(Box<Blob>),
    /// The key is missing or has another value.
    Other(Box<Blob>),
    /// The key's value has this digest.
    EqualDigest(Box<Blob>),
    /// The key is missing, or its value has another digest.
    OtherDigest(Box<Blob>),
}

impl From<Value> for Record {
    fn from(value: Value) -> Self {
        Self { value: value.bytes, content_type: value.content_type, ttl: value.expires_in_ms.map(Ttl::Read) }
    }
}

impl Record {
    /// Its type, unless it is a string.
    #[must_use]
    pub fn kind(&self) -> Option<CollectionKind> {
        self.content_type.as_ref()?.collection()
    }

    /// Whether it is only the head of a long string.
    #[must_use]
    pub fn is_long_string(&self) -> bool {
        self.content_type.as_ref().is_some_and(ContentType::is_long_string)
    }

    /// Whether it is the head of a collection or of a long string.
    #[must_use]
    pub fn is_head(&self) -> bool {
        self.content_type.as_ref().is_some_and(ContentType::is_head)
    }

    /// The length of the string, whether it is long or not.
    #[must_use]
    pub fn string_bytes(&self) -> usize {
        if self.is_long_string() { collection_length(&self.value) as usize } else { self.value.len() }
    }

    /// What `TYPE` calls it.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        self.kind().map_or("string", CollectionKind::name)
    }

    /// The size of the rows, if it is the head of a large collection.
    #[must_use]
    pub fn row_bytes(&self) -> usize {
        self.content_type.as_ref().map_or(0, |kind| Head::row_bytes(Some(kind), &self.value))
    }
}

impl Ttl {
    /// The milliseconds, whether they count from the read or from the write.
    pub const fn ms(self) -> u64 {
        match self {
            Self::Read(ms) | Self::New(ms) => ms,
        }
    }
}

impl State {
    /// What a key holds, before any change.
    #[inline]
    pub fn of(record: Option<Record>) -> Self {
        let before = record.as_ref().filter(|record| record.ttl.is_some()).cloned().map(Box::new);
        Self { record, before, ..Self::default() }
    }

    /// Replaces the record, or deletes it.
    pub fn put(&mut self, record: Option<Record>) {
        (self.record, self.is_changed, self.has_new_value) = (record, true, true);
    }

    /// Changes the time to live of an existing value.
    pub fn set_ttl(&mut self, ttl: Option<Ttl>) {
        if let Some(record) = &mut self.record {
            (record.ttl, self.is_changed) = (ttl, true);
        }
    }
}

impl Condition {
    /// Whether it looks at the value.
    pub const fn compares(&self) -> bool {
        !matches!(self, Self::Always | Self::Missing | Self::Present)
    }

    /// Whether it holds for a key with this content.
    pub fn holds(&self, record: Option<&Record>) -> bool {
        match (self, record) {
            (Self::Always, _)
            | (Self::Missing | Self::Other(_) | Self::OtherDigest(_), None)
            | (Self::Present, Some(_)) => true,
            (Self::Missing, Some(_)) | (Self::Present | Self::Equal(_) | Self::EqualDigest(_), None) => false,
            (Self::Equal(value), Some(record)) => record.value == **value,
            (Self::Other(value), Some(record)) => record.value != **value,
            (Self::EqualDigest(digest) | Self::OtherDigest(digest), Some(record)) => {
                digest.eq_ignore_ascii_case(digest_of(&record.value).as_bytes()) == matches!(self, Self::EqualDigest(_))
            }
        }
    }
}

/// The reply of `DIGEST` for `value`.
pub(crate) fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", xxh3_64(value))
}

impl Expiry {
    /// The new time to live, given the one `before`.
    ///
    /// # Errors
    /// If it is already over.
    pub fn ttl(self, before: Option<Ttl>, context: Context) -> Result<Option<Ttl>, Expired> {
        let ms = match self {
            Self::Forever => return Ok(None),
            Self::Keep => return Ok(before),
            Self::For(ms) => ms,
            Self::Until(at) => at.saturating_sub(context.now_ms).max(context.keeps_expired.into()),
        };
        if ms == 0 { Err(Expired) } else { Ok(Some(Ttl::New(ms.min(TTL_MS_MAX)))) }
    }
}

/// The value would expire before it is stored.
#[derive(Clone, Copy, Debug)]
pub struct Expired;

impl Edit {
    /// `DEL` of one key.
    pub const DELETE: Self = Self::Delete { condition: Condition::Always };

    /// Whether the edit can't change the key.
    #[inline]
    pub const fn is_read(&self) -> bool {
        match self {
            Self::String(edit) => edit.is_read(),
            Self::Exists | Self::Type | Self::Ttl(_) => true,
            Self::Expire { .. } | Self::Persist | Self::Delete { .. } | Self::Store { .. } => false,
        }
    }

    /// Whether effect and answer are independent of the current value.
    #[inline]
    pub const fn is_blind(&self) -> bool {
        match self {
            Self::String(edit) => edit.is_blind(),
            Self::Store { condition, .. } => matches!(condition, Condition::Always),
            _ => false,
        }
    }

    /// Refuses an argument that parsing lets pass, because a wrong type of the key is reported first.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match self {
            Self::String(StringEdit::IncrByFloat(None)) => Err(number::no_float()),
            _ => Ok(()),
        }
    }

    /// The new value, if the edit replaces the whole value.
    pub(crate) fn value(&self) -> Option<&Blob> {
        match self {
            Self::String(StringEdit::Set(set)) => Some(&set.value),
            Self::Store { record, .. } => Some(&record.value),
            _ => None,
        }
    }

    /// The digest in the edit's condition, if that has one.
    pub(crate) fn digest(&self) -> Option<&Blob> {
        let (Self::Delete { condition } | Self::String(StringEdit::Set(string::Set { condition, .. }))) = self else {
            return None;
        };
        match condition {
            Condition::EqualDigest(digest) | Condition::OtherDigest(digest) => Some(digest),
            _ => None,
        }
    }

    /// Whether the edit counts as a hit or a miss.
    pub const fn is_lookup(&self) -> bool {
        if let Self::String(edit) = self { edit.is_lookup() } else { self.is_read() }
    }

    /// Whether the edit is refused for a collection.
    pub(crate) const fn needs_string(&self) -> bool {
        match self {
            Self::String(StringEdit::Set(set)) => matches!(set.reply, SetReply::OldValue) || set.condition.compares(),
            Self::String(_) => true,
            Self::Delete { condition } | Self::Store { condition, .. } => condition.compares(),
            Self::Exists | Self::Type | Self::Ttl(_) | Self::Expire { .. } | Self::Persist => false,
        }
    }

    /// Changes the state and returns the answer.
    pub fn apply(&self, state: &mut State, context: Context) -> Reply {
        let record = state.record.as_ref();
        if record.is_some_and(|record| record.kind().is_some()) && self.needs_string() {
            return Failure::wrong_type().into();
        }
        match self {
            Self::String(edit) => edit.apply(state, context).into(),
            Self::Exists => Reply::Number(i64::from(record.is_some())),
            Self::Type => Reply::status(record.map_or("none", Record::type_name)),
            Self::Ttl(query) => Reply::Number(record.map_or(-2, |record| query.answer(record.ttl, context.now_ms))),
            Self::Delete { condition } => {
                let deletes = record.is_some() && condition.holds(record);
                if deletes {
                    state.put(None);
                }
                Reply::Number(i64::from(deletes))
            }
            Self::Store { record: new, condition } => {
                let stores = condition.holds(record);
                if stores {
                    state.put(Some(Record::clone(new)));
                }
                Reply::Number(i64::from(stores))
            }
            Self::Persist => {
                let has_end = record.is_some_and(|record| record.ttl.is_some());
                if has_end {
                    state.set_ttl(None);
                }
                Reply::Number(i64::from(has_end))
            }
            Self::Expire { expiry, condition } => {
                let Some(record) = record else { return Reply::Number(0) };
                let ttl = expiry.ttl(record.ttl, context);
                let new = ttl.as_ref().map_or(Some(0), ms);
                let old = ms(&record.ttl);
                if !condition.holds(old, new) {
                    return Reply::Number(0);
                }
                match ttl {
                    Ok(ttl) => state.set_ttl(ttl),
                    Err(Expired) => state.put(None),
                }
                Reply::Number(1)
            }
        }
    }
}

fn ms(ttl: &Option<Ttl>) -> Option<u64> {
    ttl.map(Ttl::ms)
}

impl ExpireCondition {
    /// Parses the options of `EXPIRE`.
    pub(crate) fn parse(options: &[&[u8]]) -> Result<Self, Failure> {
        let mut condition = Self::default();
        for option in options {
            match option.to_ascii_uppercase().as_slice() {
                b"NX" => condition.nx = true,
                b"XX" => condition.xx = true,
                b"GT" => condition.gt = true,
                b"LT" => condition.lt = true,
                _ => {
                    return Err(Failure::generic(format!(
                        "Unsupported option {:.128}",
                        String::from_utf8_lossy(option)
                    )));
                }
            }
        }
        if condition.nx && (condition.xx || condition.gt || condition.lt) {
            Err(Failure::generic("NX and XX, GT or LT options at the same time are not compatible"))
        } else if condition.gt && condition.lt {
            Err(Failure::generic("GT and LT options at the same time are not compatible"))
        } else {
            Ok(condition)
        }
    }

    /// Whether the condition allows to change the remaining time from `old` to `new`. `None` is never.
    fn holds(self, old: Option<u64>, new: Option<u64>) -> bool {
        let [old_or_never, new_or_never] = [old, new].map(|ms| ms.unwrap_or(u64::MAX));
        !(self.nx && old.is_some()
            || self.xx && old.is_none()
            || self.gt && new_or_never <= old_or_never
            || self.lt && new_or_never >= old_or_never)
    }
}

impl TtlQuery {
    fn answer(self, ttl: Option<Ttl>, now_ms: u64) -> i64 {
        let Some(ttl) = ttl else { return -1 };
        let ms = if self.as_date { now_ms.saturating_add(ttl.ms()) } else { ttl.ms() };
        // Rounds to the nearest second, as Redis does.
        i64::try_from(if self.in_seconds { ms.saturating_add(500) / 1000 } else { ms }).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTEXT: Context = Context { now_ms: 1_000_000, value_bytes_max: 100, keeps_expired: false };

    fn state(ttl: Option<u64>) -> State {
        let record = Record { value: Blob::from_static(b"v"), content_type: None, ttl: ttl.map(Ttl::Read) };
        State::of(Some(record))
    }

    fn expire(ttl: Option<u64>, ms: u64, condition: ExpireCondition) -> (Reply, Option<Option<u64>>) {
        let mut state = state(ttl);
        let reply = Edit::Expire { expiry: Expiry::For(ms), condition }.apply(&mut state, CONTEXT);
        assert_eq!(state.is_changed, reply == Reply::Number(1));
        (reply, state.record.map(|record| ms_of(record.ttl)))
    }

    fn ms_of(ttl: Option<Ttl>) -> Option<u64> {
        ttl.map(Ttl::ms)
    }

    #[test]
    fn expire_sets_a_ttl_only_if_its_condition_holds() {
        let done = Reply::Number(1);
        let not = Reply::Number(0);
        for (options, if_persistent, if_earlier, if_later) in [
            (&[][..], &done, &done, &done),
            (&[&b"nx"[..]], &done, &not, &not),
            (&[b"XX"], &not, &done, &done),
            (&[b"GT"], &not, &not, &done),
            (&[b"LT"], &done, &done, &not),
            (&[b"XX", b"LT"], &not, &done, &not),
        ] {
            let condition = ExpireCondition::parse(options).expect("options");
            let replies =
                [expire(None, 5, condition).0, expire(Some(9), 5, condition).0, expire(Some(9), 50, condition).0];
            assert_eq!(replies.each_ref(), [if_persistent, if_earlier, if_later], "{condition:?}");
        }
        for options in [&[&b"NX"[..], b"XX"][..], &[b"GT", b"LT"], &[b"NX", b"GT"], &[b"later"]] {
            assert!(ExpireCondition::parse(options).is_err());
        }
        assert_eq!(expire(None, 0, ExpireCondition::default()), (done, None), "an end that is over deletes the key");
        assert_eq!(expire(Some(9), u64::MAX, ExpireCondition::default()).1, Some(Some(TTL_MS_MAX)));
    }

    #[test]
    fn seconds_are_rounded_to_the_nearest() {
        let query = |in_seconds, as_date, ttl| TtlQuery { in_seconds, as_date }.answer(ttl, 1_000_000);
        assert_eq!(query(true, false, Some(Ttl::Read(9_600))), 10);
        assert_eq!(query(false, false, Some(Ttl::Read(9_600))), 9_600);
        assert_eq!(query(true, true, Some(Ttl::Read(9_600))), 1010);
        assert_eq!(query(true, true, None), -1);
        let missing = Edit::Ttl(TtlQuery { in_seconds: true, as_date: false }).apply(&mut State::default(), CONTEXT);
        assert_eq!(missing, Reply::Number(-2));
    }

    #[test]
    fn a_conditional_delete_compares_the_value() {
        let delete = |condition| {
            let mut state = state(None);
            (Edit::Delete { condition }.apply(&mut state, CONTEXT), state.record.is_some())
        };
        assert_eq!(delete(Condition::Always), (Reply::Number(1), false));
        assert_eq!(delete(Condition::Equal(Box::new(Blob::from_static(b"v")))), (Reply::Number(1), false));
        assert_eq!(delete(Condition::Other(Box::new(Blob::from_static(b"v")))), (Reply::Number(0), true));
        let missing =
            Edit::Delete { condition: Condition::Other(Box::default()) }.apply(&mut State::default(), CONTEXT);
        assert_eq!(missing, Reply::Number(0));
    }
}
