//! Redis' protocol: the same values for programs with a Redis client.
//!
//! ```text
//! socket ◀─▶ connection ─▶ execution ─▶ service::Core
//!                └─▶ protocol
//! ```
//!
//! | folder | job |
//! |---|---|
//! | `protocol` | parses and writes RESP, and the JSON of commands over HTTP |
//! | `connection` | reads and writes a client's socket, and keeps its session |
//! | `execution` | runs commands, and knows no socket or session |
//! | `inspection` | lists clients, logs slow commands, and feeds monitors |
//! | `other_nodes` | asks other nodes about their clients and scripts |
//! | `own_slots` | the keys that a node lists and announces to cluster clients |
//! | `pubsub` | keeps subscriptions, and finds the subscribers of each message |
//! | `sentinel` | the Sentinel port, which tells clients where to connect |
//!
//! The commands themselves are in [`jumpgate_commands`]: their syntax, their effect on a key, and their replies.
//!
//! # Invariants
//!
//! - A command is executed once or not at all. If the outcome is unknown, the client gets an error within two seconds, or
//!   within `[redis] patience`. That error has a code after which no library resends the command.
//! - Answers leave in the order of the commands. Commands on one hash slot or database are executed in their order.
//!   Below level 3 that holds only for commands on one key.
//! - The values and answers that commands build are charged to the node's memory pool before they are allocated. If the pool
//!   refuses, nothing changes.
//! - A client without a token gets no memory from the pool, except for the connection itself.
//! - Web pages can't send commands to a Redis port: an HTTP request closes the connection before its body is parsed.

mod backlog;
mod connection;
mod execution;
mod inspection;
mod other_nodes;
mod own_slots;
mod protocol;
mod pubsub;
mod sentinel;

pub(crate) use connection::{REFUSAL, serve};
pub(crate) use execution::ServerState;
pub use pubsub::EventFlags;
pub(crate) use sentinel::Sentinel;

/// The port that a client has connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    /// `redis`: the nodes are a Redis Cluster over the main key space.
    Cluster,
    /// `redis_standalone`: every node is one Redis server with databases.
    Standalone,
}

/// What a node is to the clients of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Master,
    /// `redis_replica`: the standalone port without writes. Primaries still answer its reads.
    Replica,
}

/// Entry point for the fuzz target.
#[cfg(fuzzing)]
pub(crate) mod fuzzing {
    use jumpgate_commands::command::parse;
    use jumpgate_commands::edit::{Context, State};
    use jumpgate_commands::table::{Handler, find};

    use super::protocol::{Parser, words_in};
    use crate::shared::json_commands::Form;

    /// The words of each command in the body of a request; `None` if it is refused.
    #[must_use]
    pub fn json_commands(json: &[u8], is_pipeline: bool) -> Option<Vec<Vec<String>>> {
        words_in(json, if is_pipeline { Form::Pipeline } else { Form::Single }).ok()
    }

    /// Parses a stream in pieces of `piece_bytes`. Returns each command, and its effect on a missing key.
    #[must_use]
    pub fn commands(stream: &[u8], piece_bytes: usize) -> Vec<String> {
        let (mut parser, mut buffer, mut lines) = (Parser::new(1 << 20), Vec::new(), Vec::new());
        for piece in stream.chunks(piece_bytes) {
            buffer.extend_from_slice(piece);
            loop {
                let length = match parser.next(&buffer) {
                    Ok(Some(length)) => length,
                    Ok(None) => break,
                    Err(error) => {
                        lines.push(error.to_string());
                        return lines;
                    }
                };
                let args = parser.args(&buffer);
                if let Some(spec) = find(args.get(0)) {
                    let command = parse(spec, args);
                    lines.push(format!("{:?}", command.as_ref().map(|_| args.iter_from(0).collect::<Vec<_>>())));
                    if let (Ok(_), Handler::Edit(parse)) = (command, spec.handler)
                        && let Ok(edit) = parse(args)
                    {
                        let context = Context { now_ms: 1 << 40, value_bytes_max: 1 << 16, keeps_expired: false };
                        let mut state = State::default();
                        lines.extend((0..2).map(|_| format!("{:?}", edit.apply(&mut state, context))));
                    }
                }
                buffer.drain(..length);
            }
        }
        lines
    }
}
