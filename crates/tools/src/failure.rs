//! How a command fails: its message on stderr and its exit code.

use std::io;
use std::process::ExitCode;

use jumpgate_client::client::ClientError;

use super::output::{note, one_line};
use super::secret_arguments::without_passwords;

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// It failed (exit code 1).
    Failed(String),
    /// Wrong usage or configuration (exit code 2).
    Usage(String),
    /// There is no such key (exit code 3).
    NotFound(String),
    /// A write with a condition failed for another reason than its condition, or the value that it replaced is lost (exit
    /// code 4).
    Undecided(String),
    /// The reader of stdout closed it, as `head` does. That is no failure (exit code 0), and nothing is printed.
    StdoutClosed,
}

impl Failure {
    /// Prints the message on stderr, and returns the exit code.
    #[must_use]
    pub fn report(&self) -> ExitCode {
        let (message, code) = match self {
            Self::Failed(message) => (message, 1),
            Self::Usage(message) => (message, 2),
            Self::NotFound(message) => (message, 3),
            Self::Undecided(message) => (message, 4),
            Self::StdoutClosed => return ExitCode::SUCCESS,
        };
        note(&one_line(&without_passwords(message)));
        ExitCode::from(code)
    }

    /// The failure of a write with a condition. Scripts read exit code 1 as "the lock is taken", so an unreachable
    /// cluster needs another code.
    pub(super) fn of_conditional(error: ClientError) -> Self {
        let is_decided = error.is_precondition_failed();
        let failure = Self::from(error);
        if is_decided { failure } else { failure.without_decision() }
    }

    /// This failure, if it says nothing about the condition of a write.
    pub(super) fn without_decision(self) -> Self {
        match self {
            Self::Failed(message) => Self::Undecided(message),
            failure => failure,
        }
    }

    /// The failure of a write to stdout.
    pub(super) fn of_stdout(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::StdoutClosed,
            _ => Self::Failed(format!("cannot write to stdout: {error}")),
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let message = explain(&error);
        if error.is_not_found() {
            Self::NotFound(message)
        } else if error.is_usage() {
            Self::Usage(message)
        } else if error.is_unreachable() {
            Self::Failed(format!("{message}; is the cluster running there? --url or JUMPGATE_URL says where it is"))
        } else {
            Self::Failed(message)
        }
    }
}

/// The message of an error. Commands ask only for paths that this release has, so a node that lacks one is older.
pub(super) fn explain(error: &ClientError) -> String {
    match error {
        ClientError::Refused { url, problem } if problem.kind == "urn:jumpgate:problem:no-such-path" => format!(
            "{error}; if {url} is the root of a node, that runs an earlier release: upgrade all nodes, then run `jumpgate upgrade --finish`"
        ),
        _ => error.to_string(),
    }
}

/// Whether the gateway lacks the route, or the cluster the level.
pub(super) fn is_unknown_scope(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { problem, .. }
        if problem.status == 404 || problem.kind == "urn:jumpgate:problem:level-too-low")
}
