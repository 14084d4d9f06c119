//! Redis commands in the body of an HTTP request. The module `redis` runs them, so that `http` needn't use that module.

use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jumpgate_types::api::{KeySpace, Outcome};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::Failure;

use super::{Arrival, Shared};
use crate::access::Grant;
use crate::pool::{Charge, Refusal};
use crate::service::BoxFuture;

/// Executes the commands of requests.
pub(crate) trait CommandRunner: Send + Sync {
    /// The JSON of the answer. If the future is dropped, commands stop waiting.
    fn run(self: Arc<Self>, request: CommandRequest) -> BoxFuture<'static, Result<JsonAnswer, CommandError>>;
}

/// The JSON of an answer. A long one stays charged until it is sent.
pub(crate) enum JsonAnswer {
    Whole(Bytes),
    InPieces(Vec<Bytes>),
}

/// What the body of a request holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// One command, as an array of its words.
    Single,
    /// An array of commands, each of which succeeds or fails by itself.
    Pipeline,
    /// An array of commands that are executed as between `MULTI` and `EXEC`.
    Transaction,
}

/// Commands, and the client that has sent them.
pub(crate) struct CommandRequest {
    pub(crate) shared: Arc<Shared>,
    pub(crate) json: Blob,
    /// The memory of `json` and of the commands in it.
    pub(crate) charge: Charge,
    pub(crate) form: Form,
    pub(crate) space: KeySpace,
    pub(crate) grant: Grant,
    pub(crate) peer: SocketAddr,
    /// The client's socket, if only its state shows that the client has left.
    pub(crate) socket: Option<RawFd>,
    pub(crate) arrival: Arrival,
    /// How long all commands together may wait, for the cluster or for members.
    pub(crate) timeout: Duration,
    /// Whether the strings of the answer are in base64.
    pub(crate) wants_base64: bool,
    pub(crate) answer_bytes_max: usize,
}

/// Why a request fails as a whole.
#[derive(Debug)]
pub(crate) enum CommandError {
    /// The body doesn't have the request's form. The text says where, and what would be right.
    Malformed(String),
    /// The body has more commands than this.
    TooMany(usize),
    /// The pool has no room for the commands.
    NoMemory(Refusal),
    /// The error of the only command, or of the transaction.
    Failed(Failure, Outcome),
}
