//! Writes replies, no faster than the client reads them.

use std::io;
use std::time::Duration;

use jumpgate_commands::table::Spec;
use jumpgate_types::base::{BlobRef, KeyHash};
use jumpgate_types::redis::{ErrorCode, Failure, Protocol, Reply};
use tokio::time::Instant;

use super::metrics::Tally;
use super::{Client, Goal};
use crate::redis::Port;
use crate::redis::connection::session::ReplyMode;
use crate::redis::execution::{count_items, is_cut_off};
use crate::redis::protocol::Output;
use crate::telemetry::traffic::Verb;

impl Client {
    /// Writes and counts the answer to a command outside of a group, and releases the memory that the command has
    /// charged.
    pub(super) async fn write_counted(
        &mut self,
        spec: Option<&'static Spec>,
        reply: Reply,
        verb: Verb,
        took: Duration,
    ) -> io::Result<()> {
        let reply = self.map_unavailable(reply);
        self.count(Some(Tally::one(spec, verb, &reply)), took);
        self.executor.charge.keep_for(std::slice::from_ref(&reply));
        self.write(reply).await?;
        self.executor.charge.clear();
        self.time_slice.maybe_yield().await;
        Ok(())
    }

    /// Writes an answer. A list goes item by item as the client reads, because it may name one value many times.
    pub(super) async fn write(&mut self, reply: Reply) -> io::Result<()> {
        self.executor.long_work.begin_for(count_items(std::slice::from_ref(&reply))).await;
        let (mut next, mut lists) = (Some(reply), Vec::new());
        loop {
            match next {
                Some(Reply::List(items)) => {
                    self.begin_list(items.len());
                    lists.push(items.into_iter());
                }
                Some(Reply::Set(items)) => {
                    self.write_head(items.len(), |output, protocol| output.begin_set(protocol, items.len()));
                    lists.push(items.into_iter());
                }
                Some(Reply::Pairs(pairs)) if self.session.protocol == Protocol::Resp3 => {
                    self.begin_list(pairs.len());
                    for pair in pairs {
                        self.write_item(&Reply::List(<[Reply; 2]>::from(pair).into()));
                        self.flush_if_full().await?;
                    }
                }
                Some(Reply::Map(pairs) | Reply::Pairs(pairs)) => {
                    self.write_head(2 * pairs.len(), |output, protocol| output.begin_map(protocol, pairs.len()));
                    for (name, value) in pairs {
                        self.write_item(&name);
                        self.write_item(&value);
                        if self.outgoing.is_due() {
                            self.flush_if_full().await?;
                        }
                    }
                }
                Some(reply) => {
                    self.write_item(&reply);
                    self.flush_if_full().await?;
                }
                None => drop(lists.pop()),
            }
            let Some(items) = lists.last_mut() else { return Ok(()) };
            next = items.nth(self.write_texts(items.as_slice()));
        }
    }

    /// Writes the strings with which `items` begin, as long as no answers become due. Returns their number.
    fn write_texts(&mut self, items: &[Reply]) -> usize {
        if self.session.replies != ReplyMode::On || !matches!(items.first(), Some(Reply::Text(_))) {
            return 0;
        }
        let bytes_enough = self.outgoing.due_bytes();
        let output = &mut self.outgoing.output;
        for (nth, item) in items.iter().enumerate() {
            match item {
                Reply::Text(text) if output.len() + text.len() < bytes_enough => output.string(BlobRef::Shared(text)),
                _ => return nth,
            }
        }
        items.len()
    }

    pub(super) fn write_item(&mut self, reply: &Reply) {
        if let Reply::Error(failure) = reply {
            if let Some(refusal) = self.session.explain_denied_write(failure) {
                return self.write_item(&refusal.into());
            }
            self.shared.options.traffic.redis.on_error(failure);
            self.executor.note_error(failure.code);
        }
        if self.session.replies == ReplyMode::On || matches!(reply, Reply::Push(_)) {
            self.outgoing.output.write(self.session.protocol, reply);
        } else if let Some(request) = &mut self.request {
            request.replies.write(reply);
        }
    }

    pub(super) fn begin_list(&mut self, count: usize) {
        self.write_head(count, |output, _| output.begin_list(count));
    }

    /// Begins a reply that has `count` items in RESP2, unless the client has turned replies off.
    fn write_head(&mut self, count: usize, write: impl FnOnce(&mut Output, Protocol)) {
        if self.session.replies == ReplyMode::On {
            write(&mut self.outgoing.output, self.session.protocol);
        } else if let Some(request) = &mut self.request {
            request.replies.begin_list(count);
        }
    }

    /// Sends long answers before more are written.
    pub(super) async fn flush_if_full(&mut self) -> io::Result<()> {
        if self.outgoing.is_due() {
            let begun = Instant::now();
            // A client that had the whole reply to its write would look into its cache before the invalidation has come.
            let keeps_end = self.tracker.as_ref().is_some_and(|tracker| tracker.has_unconfirmed_writes());
            let end = if keeps_end { self.outgoing.output.take_last_byte() } else { None };
            self.wait(Goal::Room).await?;
            end.into_iter().for_each(|byte| self.outgoing.output.put_back(byte));
            self.waited += begun.elapsed();
        }
        Ok(())
    }

    /// Turns `UNAVAILABLE` into an error after which libraries try again, if this node has no quorum or the other nodes
    /// have left it behind. The standalone port answers `LOADING` and closes the connection, so that the client may
    /// reach another node; for a client with patience it does so after every `UNAVAILABLE`. The cluster port answers
    /// `CLUSTERDOWN`. Some libraries then resend a whole pipeline, so the reply is changed only if no write of the
    /// pipeline may have been executed.
    pub(super) fn map_unavailable(&mut self, reply: Reply) -> Reply {
        let Reply::Error(failure) = &reply else { return reply };
        self.executor.has_written |= failure.code == ErrorCode::Unknown;
        // Disks may fail for only some partitions, and recover at any moment. A later write must not pass this one.
        if matches!(failure.code, ErrorCode::Unavailable | ErrorCode::Unknown)
            && self.shared.is_synced(self.executor.space)
        {
            self.executor.gave_up = true;
        }
        if failure.code != ErrorCode::Unavailable || self.executor.has_written {
            return reply;
        }
        let core = &*self.shared.core;
        let is_left_out = self.is_refused || is_cut_off(core) || !core.serves_reads();
        let code = match self.executor.port {
            Port::Standalone if is_left_out || self.executor.patience.is_set() => {
                self.is_sent_away = true;
                ErrorCode::Loading
            }
            Port::Cluster if is_left_out && core.key_hash() != Some(KeyHash::Xxh3) => ErrorCode::ClusterDown,
            _ => return reply,
        };
        // The rest of the pipeline must not be executed, even if the quorum returns.
        (self.is_refused, self.executor.gave_up) = (true, true);
        Failure::new(code, failure.detail.clone()).into()
    }
}
