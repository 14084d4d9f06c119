//! Replies and errors. They are the same for RESP2 and RESP3, which only encode them differently.

use std::borrow::Cow;
use std::fmt;

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};

use crate::api::cause::ReplyCause;
use crate::api::{self, Outcome};
use crate::base::{Blob, decode_bytes};

/// How deep lists may be nested in a reply: 128 levels of a script's tables, and those around them.
pub const REPLY_DEPTH_MAX: usize = 136;

/// The protocol version that the client has selected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Protocol {
    /// Every connection begins with this one.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// The answer to a command. The order of the variants is part of the messages between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Encode)]
pub enum Reply {
    /// A status such as `OK`.
    Status(Cow<'static, str>),
    /// An integer.
    Number(i64),
    /// A bulk string, which may be binary.
    Text(Blob),
    /// A missing value.
    Null,
    /// A missing list. RESP2 has its own form for that.
    NullList,
    /// An array.
    List(Vec<Reply>),
    /// An unordered list.
    Set(Vec<Reply>),
    /// Names and values. In RESP2 it is a list in which they alternate.
    Map(Vec<(Reply, Reply)>),
    /// An error, which may also be an item of a list.
    Error(Failure),
    /// A floating-point number, as its text. In RESP2 it is a bulk string.
    Double(Blob),
    /// In RESP2 it is 1 or 0.
    Boolean(bool),
    /// An integer of any size, as its text. In RESP2 it is a bulk string.
    BigNumber(Blob),
    /// Text with a format of three letters, such as `txt`. In RESP2 it is a bulk string.
    Verbatim([u8; 3], Blob),
    /// Members with their scores or values. In RESP2 they alternate in one list; in RESP3 each pair is a list.
    Pairs(Vec<(Reply, Reply)>),
    /// Keys with their entries. In RESP2 each pair is a list; in RESP3 they are a map.
    ByKey(Vec<(Reply, Reply)>),
    /// What a subscriber gets without asking. In RESP2 it is a list. Only gateways make one.
    Push(Vec<Reply>),
}

/// An error reply. It is displayed as its line in RESP.
#[derive(Clone, Debug, PartialEq, Eq, Encode)]
pub struct Failure {
    /// The first word, for programs.
    pub code: ErrorCode,
    /// The rest, mostly for people.
    pub detail: Cow<'static, str>,
}

/// The first word of an error.
///
/// `UNAVAILABLE` and `UNKNOWN` don't exist in Redis. Libraries resend a command after `TRYAGAIN`, `LOADING` or
/// `CLUSTERDOWN`, and some of them the whole pipeline, which may already be executed in part. So no command on keys gets
/// one of those.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ErrorCode {
    /// `ERR`, mostly for a mistake in the command.
    Generic,
    /// Nothing has changed, and a later attempt may succeed.
    Unavailable,
    /// The write may have happened, or may still happen.
    Unknown,
    /// `OOM`: the store is full.
    OutOfMemory,
    /// The client has shown no valid token.
    NoAuth,
    /// The token of `AUTH` or `HELLO` was refused.
    WrongPass,
    /// The token doesn't allow the command.
    NoPerm,
    /// `HELLO` names an unknown version of the protocol.
    NoProto,
    /// No script has this digest.
    NoScript,
    /// `SCRIPT KILL` has found nothing to end.
    NotBusy,
    /// A command after `MULTI` was refused, so `EXEC` does nothing.
    ExecAbort,
    /// The keys can't change together.
    CrossSlot,
    /// Another node serves the hash slot.
    Moved,
    /// `HELLO` at a node that knows no cluster yet.
    Loading,
    /// `CLUSTER` at a node that knows no cluster yet.
    ClusterDown,
    /// An error that a script returns. The detail begins with the script's own code.
    Custom,
    /// `ERR`: the primary can't do so much at once, and nothing has changed. The gateway may have another way.
    TooLarge,
    /// The key holds another type than the command needs.
    WrongType,
}

impl ErrorCode {
    /// The word in RESP; empty for [`Self::Custom`].
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Generic | Self::TooLarge => "ERR",
            Self::Unavailable => "UNAVAILABLE",
            Self::Unknown => "UNKNOWN",
            Self::OutOfMemory => "OOM",
            Self::NoAuth => "NOAUTH",
            Self::WrongPass => "WRONGPASS",
            Self::NoPerm => "NOPERM",
            Self::NoProto => "NOPROTO",
            Self::NoScript => "NOSCRIPT",
            Self::NotBusy => "NOTBUSY",
            Self::ExecAbort => "EXECABORT",
            Self::CrossSlot => "CROSSSLOT",
            Self::Moved => "MOVED",
            Self::Loading => "LOADING",
            Self::ClusterDown => "CLUSTERDOWN",
            Self::WrongType => "WRONGTYPE",
            Self::Custom => "",
        }
    }
}

impl Reply {
    /// The status of most writes.
    pub const OK: Self = Self::status("OK");

    /// A status of static text.
    pub const fn status(word: &'static str) -> Self {
        Self::Status(Cow::Borrowed(word))
    }

    /// A bulk string of UTF-8.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Text(Blob::from(text.into().into_bytes()))
    }

    /// An integer, or `i64::MAX` if `number` is too large for one.
    pub fn number(number: impl TryInto<i64>) -> Self {
        Self::Number(number.try_into().unwrap_or(i64::MAX))
    }

    /// The size in memory, as if no value were shared.
    #[inline]
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(text) | Self::Double(text) | Self::BigNumber(text) | Self::Verbatim(_, text) => text.len(),
                Self::Status(text) => text.len(),
                Self::Error(failure) => failure.detail.len(),
                Self::List(items) | Self::Set(items) | Self::Push(items) => bytes_of_items(items),
                Self::Map(pairs) | Self::Pairs(pairs) | Self::ByKey(pairs) => bytes_of_pairs(pairs),
                Self::Number(_) | Self::Boolean(_) | Self::Null | Self::NullList => 0,
            }
    }

    /// Static text.
    pub const fn fixed(text: &'static str) -> Self {
        Self::Text(Blob::from_static(text.as_bytes()))
    }
}

// These two keep the recursion out of `Reply::bytes`, which then can be inlined.
#[inline(never)]
fn bytes_of_items(items: &[Reply]) -> usize {
    items.iter().map(Reply::bytes).sum()
}

#[inline(never)]
fn bytes_of_pairs(pairs: &[(Reply, Reply)]) -> usize {
    pairs.iter().map(|(name, value)| name.bytes() + value.bytes()).sum()
}

impl<Context> Decode<Context> for Reply {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        decode_nested(decoder, REPLY_DEPTH_MAX)
    }
}

bincode::impl_borrow_decode!(Reply);

/// Decodes a reply with at most `depth` levels. A derived decoder would follow any depth, until the stack overflows.
fn decode_nested<D: Decoder>(decoder: &mut D, depth: usize) -> Result<Reply, DecodeError> {
    let inner = depth.checked_sub(1).ok_or(DecodeError::Other("a reply is nested too deeply"))?;
    let item = |decoder: &mut D| decode_nested(decoder, inner);
    let items = |decoder: &mut D| decode_list(decoder, item);
    let pairs = |decoder: &mut D| decode_list(decoder, |decoder| Ok((item(decoder)?, item(decoder)?)));
    Ok(match u32::decode(decoder)? {
        0 => decode_bytes(decoder, status_of)?.map_err(|inner| DecodeError::Utf8 { inner })?,
        1 => Reply::Number(Decode::decode(decoder)?),
        2 => Reply::Text(Decode::decode(decoder)?),
        3 => Reply::Null,
        4 => Reply::NullList,
        5 => Reply::List(items(decoder)?),
        6 => Reply::Set(items(decoder)?),
        7 => Reply::Map(pairs(decoder)?),
        8 => Reply::Error(Failure::new(Decode::decode(decoder)?, String::decode(decoder)?)),
        9 => Reply::Double(Decode::decode(decoder)?),
        10 => Reply::Boolean(Decode::decode(decoder)?),
        11 => Reply::BigNumber(Decode::decode(decoder)?),
        12 => Reply::Verbatim(Decode::decode(decoder)?, Decode::decode(decoder)?),
        13 => Reply::Pairs(pairs(decoder)?),
        14 => Reply::ByKey(pairs(decoder)?),
        _ => return Err(DecodeError::Other("not a reply")),
    })
}

/// Allocates no more than [`Reply::bytes`] counts. A list that grows would take up to twice that.
fn decode_list<D: Decoder, T>(
    decoder: &mut D,
    decode_item: impl Fn(&mut D) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = usize::decode(decoder)?;
    decoder.claim_container_read::<T>(count)?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(decode_item(decoder)?);
    }
    Ok(items)
}

impl From<Failure> for Reply {
    fn from(failure: Failure) -> Self {
        Self::Error(failure)
    }
}

impl From<Result<Self, Failure>> for Reply {
    fn from(result: Result<Self, Failure>) -> Self {
        result.unwrap_or_else(Self::Error)
    }
}

impl Failure {
    /// An error with any code.
    pub fn new(code: ErrorCode, detail: impl Into<Cow<'static, str>>) -> Self {
        Self { code, detail: detail.into() }
    }

    /// An error with the code `ERR`.
    pub fn generic(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorCode::Generic, detail)
    }

    /// The error of a read or of a command that never began: nothing has changed.
    pub fn of_read(error: api::Error) -> Self {
        match error {
            api::Error::OutcomeUnknown(detail) => Self::new(ErrorCode::Unavailable, detail),
            error => error.into(),
        }
    }

    /// The error for options that don't fit a command.
    pub fn syntax() -> Self {
        Self::generic("syntax error")
    }

    /// The error for a key of another type.
    pub fn wrong_type() -> Self {
        Self::new(ErrorCode::WrongType, "Operation against a key holding the wrong kind of value")
    }

    /// The error for too many or too few arguments. Libraries compare its text.
    pub fn wrong_arity(command: &str) -> Self {
        Self::generic(format!("wrong number of arguments for '{command}' command"))
    }
}

impl ReplyCause {
    /// The cause of an error reply from a node of any release, if it has one.
    #[must_use]
    pub fn of(failure: &Failure) -> Option<Self> {
        Self::in_detail(&failure.detail, failure.code == ErrorCode::NoPerm)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            ErrorCode::Custom => f.write_str(&self.detail),
            code => write!(f, "{} {}", code.as_str(), self.detail),
        }
    }
}

impl From<api::Error> for Failure {
    fn from(error: api::Error) -> Self {
        let code = match &error {
            error if error.outcome() == Outcome::Unknown => ErrorCode::Unknown,
            api::Error::MemoryFull { .. } => ErrorCode::OutOfMemory,
            error if error.retry() == api::Retry::Safe => ErrorCode::Unavailable,
            _ => ErrorCode::Generic,
        };
        Self::new(code, error.to_string())
    }
}

/// Most statuses are `OK`, which needs no allocation.
fn status_of(text: &[u8]) -> Result<Reply, std::str::Utf8Error> {
    if text == b"OK" { Ok(Reply::OK) } else { Ok(Reply::Status(std::str::from_utf8(text)?.to_owned().into())) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode_into};

    fn sent(reply: &Reply) -> Option<Reply> {
        let mut bytes = Vec::new();
        encode_into(reply, &mut bytes).expect("it is short");
        decode(&bytes).ok()
    }

    #[test]
    fn every_reply_arrives_as_it_was_unless_it_is_too_deep() {
        let text = Blob::from_static(b"1");
        let all = Reply::List(vec![
            Reply::OK,
            Reply::Number(-1),
            Reply::Set(vec![Reply::Null, Reply::NullList]),
            Reply::Map(vec![(Reply::fixed("a"), Failure::generic("no").into())]),
            Reply::Double(text.clone()),
            Reply::Boolean(true),
            Reply::Pairs(vec![(Reply::fixed("a"), Reply::Null)]),
            Reply::ByKey(vec![(Reply::fixed("a"), Reply::Null)]),
            Reply::BigNumber(text.clone()),
            Reply::Verbatim(*b"txt", text),
            Reply::List(vec![Reply::Null; 10_000]),
        ]);
        assert_eq!(sent(&all), Some(all));
        let nested = |depth| (1..depth).fold(Reply::Null, |inner, _| Reply::List(vec![inner]));
        assert!(sent(&nested(REPLY_DEPTH_MAX)).is_some() && sent(&nested(REPLY_DEPTH_MAX + 1)).is_none());
    }

    #[test]
    fn a_list_arrives_without_spare_room() {
        for count in [1, 2, 5, 1025] {
            let capacity_of = |reply| match sent(&reply) {
                Some(Reply::List(items)) => items.capacity(),
                Some(Reply::Map(pairs)) => pairs.capacity(),
                other => panic!("{other:?} has arrived"),
            };
            let lists = [Reply::List(vec![Reply::Null; count]), Reply::Map(vec![(Reply::Null, Reply::Null); count])];
            assert_eq!(lists.map(capacity_of), [count; 2]);
        }
    }

    #[test]
    fn no_failure_of_the_store_makes_a_library_send_a_command_again() {
        let code = |error: api::Error| Failure::from(error).code.as_str();
        assert_eq!(code(api::Error::OutcomeUnknown(String::new())), "UNKNOWN");
        assert_eq!(code(api::Error::MemoryFull { bytes_max: 1 }), "OOM");
        for error in [api::Error::NoQuorum, api::Error::Busy, api::Error::DeadlineBefore] {
            assert_eq!(code(error(String::new())), "UNAVAILABLE");
        }
        assert_eq!(code(api::Error::ValueTooLarge { bytes: 2, bytes_max: 1 }), "ERR");
    }
}
