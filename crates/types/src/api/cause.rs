//! The causes of errors that a node acts on, and the only place that reads a cause from an error's text.
//!
//! [`Error`](super::Error) and [`Failure`](super::redis::Failure) are released types, so they can't get a field for a cause.
//! Released nodes name a cause by a sentence in the error's detail. These sentences are frozen here and serve as the causes' codes,
//! inside a node and between nodes of every release. Other code builds and recognizes such errors only through this module.
//!
//! | type | travels in | clients read |
//! |---|---|---|
//! | [`Cause`] | an `Error` | [`Cause::message`], which replaces the code when the error is displayed, and may be reworded |
//! | [`ReplyCause`] | a Redis reply | the code itself, because Lua scripts catch such errors and pass them on as text |
//!
//! **Never change a code.** The tests compare the codes with the bytes of released nodes, in `tests/upgrades/*/causes.txt`.

use std::borrow::Cow;

/// Why a node has refused a request, where the variant of the [`Error`](super::Error) doesn't say enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The primary has ended a run that used up the time of its turn. The run has changed nothing.
    TurnExpired,
    /// The primary hasn't begun the request, because scripts or large changes came before it.
    KeptBusy,
    /// The primary has ended a run that found no free memory for its turn.
    MemoryInUse,
    /// The request needs a higher level than the cluster has, as far as the refusing node knows.
    AboveLevel,
    /// A node on its way hasn't had the room for the answer to this read lately, or has none although it is idle. So a long wait
    /// is of no use. Releases before 0.6.0 don't know this cause.
    AnswerTooLong,
    /// The asking node has no room for the answer to this read. Only that node knows whether other clients take the room. Releases
    /// before 0.7.0 don't know this cause.
    ReceiverLacksRoom,
}

impl Cause {
    const ALL: [Self; 6] = [
        Self::TurnExpired,
        Self::KeptBusy,
        Self::MemoryInUse,
        Self::AboveLevel,
        Self::AnswerTooLong,
        Self::ReceiverLacksRoom,
    ];

    /// The frozen text that stands for this cause in an error's detail.
    pub(super) const fn code(self) -> &'static str {
        match self {
            Self::TurnExpired => "its time was over, and it has changed nothing",
            Self::KeptBusy => "scripts or long commands have kept ",
            Self::MemoryInUse => "the memory for large commands is in use",
            Self::AboveLevel => "this works only after the cluster's upgrade is finished (jumpgate upgrade --finish)",
            Self::AnswerTooLong => "the reply needs more memory than the client's node has left; ask for less at once",
            Self::ReceiverLacksRoom => "the client's node has no room for the reply at the moment",
        }
    }

    /// The text for people. No decision depends on it.
    #[must_use]
    pub const fn message(self) -> &'static str {
        match self {
            Self::TurnExpired => "its time was over, and it has changed nothing",
            Self::KeptBusy => "scripts or long commands have kept ",
            Self::MemoryInUse => "the memory for large commands is in use",
            Self::AboveLevel => "this works only after the cluster's upgrade is finished (jumpgate upgrade --finish)",
            Self::AnswerTooLong => "the reply needs more memory than a node on its way has left; ask for less at once",
            Self::ReceiverLacksRoom => "the client's node has no room for the reply at the moment",
        }
    }

    /// The cause whose code begins `detail`, and the free text after the code.
    pub(super) fn split(detail: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|cause| Some((cause, detail.strip_prefix(cause.code())?)))
    }
}

/// An error's `detail` as people read it: with the cause's message in place of its code.
pub(super) fn for_people(detail: &str) -> Cow<'_, str> {
    Cause::split(detail).map_or(detail.into(), |(cause, rest)| format!("{}{rest}", cause.message()).into())
}

/// Why a Redis command has failed, where its [`ErrorCode`](super::redis::ErrorCode) doesn't say enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyCause {
    /// The script doesn't compile.
    ScriptNotCompiled,
    /// A library of functions with the same name is loaded already.
    LibraryExists,
    /// The client may not write.
    NeedsWriteRole,
}

/// The codes of [`ReplyCause`]. The first two are Redis' own words.
const SCRIPT_NOT_COMPILED: &str = "Error compiling script";
const LIBRARY_EXISTS: &str = "Library '";
const WRITE_ROLE: &str = "the role write";

impl ReplyCause {
    /// The cause in the `detail` of an error reply. `is_no_perm` says whether the reply has the code `NOPERM`.
    pub(super) fn in_detail(detail: &str, is_no_perm: bool) -> Option<Self> {
        // A script that passes an error on moves the error's code into the text.
        if is_no_perm || detail.starts_with("NOPERM ") {
            detail.contains(WRITE_ROLE).then_some(Self::NeedsWriteRole)
        } else if detail.starts_with(SCRIPT_NOT_COMPILED) {
            Some(Self::ScriptNotCompiled)
        } else {
            detail.starts_with(LIBRARY_EXISTS).then_some(Self::LibraryExists)
        }
    }
}

/// The detail of an `ERR` reply for [`ReplyCause::ScriptNotCompiled`], with the compiler's `message`.
#[must_use]
pub fn script_not_compiled(message: &str) -> String {
    format!("{SCRIPT_NOT_COMPILED} (new function): {message}")
}

/// The detail of an `ERR` reply for [`ReplyCause::LibraryExists`].
#[must_use]
pub fn library_exists(name: &str) -> String {
    format!("{LIBRARY_EXISTS}{name:.128}' already exists")
}

/// The detail of a `NOPERM` reply for [`ReplyCause::NeedsWriteRole`]. The free text `rest` ends the sentence.
#[must_use]
pub fn needs_write_role(rest: &str) -> String {
    format!("this needs a token with {WRITE_ROLE}{rest}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Debug;

    use bincode::{Decode, Encode};

    use super::*;
    use crate::api::Error;
    use crate::codec::{decode, encode_into};
    use crate::redis::{ErrorCode, Failure, Reply};

    /// A line has a type, its bytes in hexadecimal, and the cause. Release 0.1.0 has none of these errors.
    const RECORDED: [&str; 5] = [
        include_str!("../../../../tests/upgrades/0.2.0/causes.txt"),
        include_str!("../../../../tests/upgrades/0.3.0/causes.txt"),
        include_str!("../../../../tests/upgrades/0.4.0/causes.txt"),
        include_str!("../../../../tests/upgrades/0.6.0/causes.txt"),
        include_str!("../../../../tests/upgrades/0.7.0/causes.txt"),
    ];

    /// The bytes and the cause of each recorded value of this type.
    fn recorded(type_name: &str) -> Vec<(Vec<u8>, &'static str)> {
        let parse = |line: &'static str| {
            let (digits, cause) = line.strip_prefix(type_name)?.trim_start().split_once(' ')?;
            let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal digits");
            Some(((0..digits.len()).step_by(2).map(byte).collect(), cause))
        };
        RECORDED.into_iter().flat_map(str::lines).filter_map(parse).collect()
    }

    /// Checks the cause of each recorded value of a type. Returns the number of different causes.
    fn check_causes<T: Decode<()> + Debug, C: Debug>(type_name: &str, cause_of: impl Fn(&T) -> Option<C>) -> usize {
        let mut causes = BTreeSet::new();
        for (bytes, expected) in recorded(type_name) {
            let value: T = decode(&bytes).expect("a released node has encoded it");
            let found = cause_of(&value).map_or_else(|| "None".to_owned(), |cause| format!("{cause:?}"));
            assert_eq!(found, expected, "{value:?}");
            causes.extend((expected != "None").then_some(expected));
        }
        causes.len()
    }

    fn assert_is_recorded(type_name: &str, value: &(impl Encode + Debug)) {
        let mut bytes = Vec::new();
        encode_into(value, &mut bytes).expect("it is short");
        assert!(recorded(type_name).iter().any(|(released, _)| *released == bytes), "no release has sent {value:?}");
    }

    #[test]
    fn errors_of_released_nodes_have_their_causes() {
        assert_eq!(check_causes("Error", Cause::of), Cause::ALL.len());
    }

    #[test]
    fn replies_of_released_nodes_have_their_causes() {
        let cause_of = |reply: &Reply| if let Reply::Error(failure) = reply { ReplyCause::of(failure) } else { None };
        assert_eq!(check_causes("Reply", cause_of), 3);
    }

    #[test]
    fn causes_are_sent_as_released_nodes_send_them() {
        for cause in Cause::ALL {
            let error = if cause == Cause::KeptBusy { Cause::kept_busy("p0 busy") } else { cause.error() };
            assert_is_recorded("Error", &error);
        }
        let failures = [
            Failure::generic(script_not_compiled("user_script:1: unexpected symbol near '?'")),
            Failure::generic(library_exists("lib")),
            Failure::new(ErrorCode::Custom, format!("NOPERM {}", needs_write_role(""))),
        ];
        for failure in failures {
            assert_is_recorded("Reply", &Reply::Error(failure));
        }
    }

    #[test]
    fn only_a_denial_needs_the_write_role() {
        let cause_with = |code| ReplyCause::of(&Failure::new(code, needs_write_role("; this one has read")));
        assert_eq!(cause_with(ErrorCode::NoPerm), Some(ReplyCause::NeedsWriteRole));
        assert_eq!(cause_with(ErrorCode::Generic), None);
    }

    #[test]
    fn a_displayed_error_has_the_message_of_its_cause() {
        for cause in Cause::ALL {
            let shown = cause.error().to_string();
            assert!(shown.ends_with(cause.message()), "{shown}");
        }
        assert_eq!(Error::Busy("no cause".to_owned()).to_string(), "this node is busy: no cause");
    }
}
