//! Replies and errors. They are the same for RESP2 and RESP3, which only encode them differently.

use std::borrow::Cow;
use std::fmt;

use jumpgate_types::api::{self, Outcome};
use jumpgate_types::base::Blob;

/// The protocol version that the client has selected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// Every connection begins with this one.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// The answer to a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A status such as `OK`.
    Status(&'static str),
    /// The status that a script has made.
    ScriptStatus(String),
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
}

/// An error reply. It is displayed as its line in RESP.
#[derive(Clone, Debug, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
}

impl ErrorCode {
    /// The word in RESP; empty for [`Self::Custom`].
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Generic => "ERR",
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
            Self::Custom => "",
        }
    }
}

impl Reply {
    /// The status of most writes.
    pub const OK: Self = Self::Status("OK");

    /// A bulk string of UTF-8.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Text(Blob::from(text.into().into_bytes()))
    }

    /// An integer, or `i64::MAX` if `number` is too large for one.
    pub fn number(number: impl TryInto<i64>) -> Self {
        Self::Number(number.try_into().unwrap_or(i64::MAX))
    }

    /// The size in memory, as if no value were shared.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(text) => text.len(),
                Self::ScriptStatus(text) => text.len(),
                Self::Error(failure) => failure.detail.len(),
                Self::List(items) | Self::Set(items) => items.iter().map(Self::bytes).sum(),
                Self::Map(pairs) => pairs.iter().map(|(name, value)| name.bytes() + value.bytes()).sum(),
                Self::Status(_) | Self::Number(_) | Self::Null | Self::NullList => 0,
            }
    }

    /// Static text.
    pub const fn fixed(text: &'static str) -> Self {
        Self::Text(Blob::from_static(text.as_bytes()))
    }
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

    /// The error for too many or too few arguments. Libraries compare its text.
    pub fn wrong_arity(command: &str) -> Self {
        Self::generic(format!("wrong number of arguments for '{command}' command"))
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

#[cfg(test)]
mod tests {
    use super::*;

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
