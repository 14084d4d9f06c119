//! `CLIENT LIST`, `KILL` and `UNBLOCK`, and `SLOWLOG`: which nodes they concern, and the one reply for all of those.
//!
//! | at a standalone port, from level 7 on | concerns |
//! |---|---|
//! | a command with clients' ids | the nodes of those ids |
//! | any other | all nodes with `[redis] one_server`, and otherwise this one |

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use jumpgate_commands::number;
use jumpgate_types::api::cause::needs_write_role;
use jumpgate_types::api::{ClientFilter, RemoteCommand};
use jumpgate_types::base::{Blob, Slot};
use jumpgate_types::redis::{ErrorCode, Failure, Reply};

use super::executor::Executor;
use crate::access::Grant;
use crate::redis::Port;
use crate::redis::inspection::{Kill, SlowLogCommand, SlowLogSetting, list_filters, newest_first};
use crate::redis::other_nodes::{self, ITEMS_MAX, OtherNodes, slot_of};
use crate::shared::Shared;

impl Executor {
    /// `CLIENT LIST`, with the arguments after these words.
    pub(crate) async fn list_clients(&self, shared: &Shared, caller: &Grant, args: &[Blob]) -> Result<Reply, Failure> {
        let filters = list_filters(args)?;
        let pages = match filters.as_slice() {
            [ClientFilter::Ids(ids)] if self.asks_other_nodes(shared) => {
                list_by_ids(&self.other_nodes(shared, caller), ids).await?
            }
            _ if self.is_one_server(shared) => {
                self.other_nodes(shared, caller).ask_all(&RemoteCommand::ListClients(filters.clone())).await?
            }
            _ => Vec::new(),
        };
        let mut lines = self.clients().lines(caller, &filters, 0, usize::MAX).0.into_bytes();
        for page in pages {
            if let Reply::Text(more) = page {
                lines.extend_from_slice(&more);
            }
        }
        Ok(Reply::Text(lines.into()))
    }

    /// The part of `CLIENT KILL` that concerns other nodes. Returns the number of connections that they have closed.
    pub(crate) async fn kill_elsewhere(&self, shared: &Shared, caller: &Grant, kill: &Kill) -> Result<usize, Failure> {
        let command = RemoteCommand::KillClients(kill.filters.clone());
        let counts = match kill.id() {
            Some(id) if self.asks_other_nodes(shared) => {
                self.other_nodes(shared, caller).ask(slot_of(id), &command).await?
            }
            None if self.is_one_server(shared) => self.other_nodes(shared, caller).ask_all(&command).await?,
            _ => Vec::new(),
        };
        Ok(other_nodes::sum(&counts))
    }

    /// `CLIENT UNBLOCK`, with the arguments after these words.
    pub(crate) async fn unblock(&self, shared: &Shared, caller: &Grant, args: &[Blob]) -> Result<Reply, Failure> {
        let with_error = match args {
            [_] => false,
            [_, how] if how.eq_ignore_ascii_case(b"timeout") => false,
            [_, how] if how.eq_ignore_ascii_case(b"error") => true,
            [_, _] => return Err(Failure::generic("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
            _ => return Err(Failure::wrong_arity("client|unblock")),
        };
        let client = number::integer(&args[0]).ok_or_else(number::no_integer)?.cast_unsigned();
        if !self.may_write_all() {
            return Err(Failure::new(ErrorCode::NoPerm, needs_write_role(", and without prefixes")));
        }
        if !self.is_elsewhere(shared, client) {
            return Ok(Reply::number(self.server.blocked.unblock(client, with_error)));
        }
        let command = RemoteCommand::Unblock { client, with_error };
        let counts = self.other_nodes(shared, caller).ask(slot_of(client), &command).await?;
        Ok(Reply::number(other_nodes::sum(&counts)))
    }

    /// `SLOWLOG`, with the arguments after its name.
    pub(crate) async fn slow_commands(
        &self,
        shared: &Shared,
        caller: &Grant,
        args: &[String],
    ) -> Result<Reply, Failure> {
        let (log, command) = (self.slow_log(), SlowLogCommand::parse(args)?);
        if !self.is_one_server(shared) {
            return Ok(log.answer(command));
        }
        let others = self.other_nodes(shared, caller);
        // One server would have kept only so many entries.
        let length_max = log.setting(SlowLogSetting::Length) as usize;
        match command {
            SlowLogCommand::Get(count) => {
                let count = count.min(length_max);
                let mut pages = others.ask_all(&RemoteCommand::SlowCommands(count as u64)).await?;
                pages.push(log.page(shared.core.node().slot, count, None, usize::MAX).reply);
                Ok(Reply::List(newest_first(other_nodes::items(pages).collect(), count)))
            }
            SlowLogCommand::Len => {
                let elsewhere = other_nodes::sum(&others.ask_all(&RemoteCommand::CountSlowCommands).await?);
                Ok(Reply::number(log.len().saturating_add(elsewhere).min(length_max)))
            }
            SlowLogCommand::Reset => {
                let reply = log.answer(command);
                others.ask_all(&RemoteCommand::ResetSlowLog).await?;
                Ok(reply)
            }
            SlowLogCommand::Help => Ok(log.answer(command)),
        }
    }

    /// Whether this client's commands without an id concern all nodes.
    fn is_one_server(&self, shared: &Shared) -> bool {
        self.port == Port::Standalone && shared.is_one_server()
    }
}

/// The lines of those clients that other nodes have.
async fn list_by_ids(others: &OtherNodes<'_>, ids: &[u64]) -> Result<Vec<Reply>, Failure> {
    let mut by_slot = BTreeMap::<Slot, Vec<u64>>::new();
    for id in ids {
        by_slot.entry(slot_of(*id)).or_default().push(*id);
    }
    let list = async |(slot, ids): (Slot, Vec<u64>)| {
        let mut pages = Vec::new();
        for ids in ids.chunks(ITEMS_MAX) {
            let command = RemoteCommand::ListClients(vec![ClientFilter::Ids(ids.to_vec())]);
            pages.extend(others.ask(slot, &command).await?);
        }
        Ok::<_, Failure>(pages)
    };
    Ok(try_join_all(by_slot.into_iter().map(list)).await?.into_iter().flatten().collect())
}
