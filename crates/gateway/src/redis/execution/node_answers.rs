//! Answers [other nodes' questions](crate::redis::other_nodes) about this node's clients and scripts.

use std::sync::Arc;

use jumpgate_types::api::{RedisAnswer, RedisQuestion, RemoteCommand};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::Reply;

use super::executor::ServerState;
use crate::access::{Grant, Reach, Role};
use crate::redis::inspection::SlowLogCommand;
use crate::redis::other_nodes::PAGE_BYTES;
use crate::shared::Shared;

impl ServerState {
    /// The caller gets only what this node's own tokens file allows it.
    pub(super) async fn answer_node(&self, shared: Arc<Shared>, question: RedisQuestion) -> RedisAnswer {
        let RedisQuestion { caller, command, cursor } = question;
        let grant = shared.options.guard.access().grant_of(&caller);
        let is_admin = grant.may(Role::Admin).is_ok();
        let may_write_all = grant.may_below(Role::Write, b"").is_ok() && grant.reach() == Reach::EVERYTHING;
        match command {
            RemoteCommand::ListClients(filters) => {
                let (lines, next) = self.clients.lines(&grant, &filters, cursor.unwrap_or(0), PAGE_BYTES);
                RedisAnswer { reply: Reply::text(lines), next }
            }
            RemoteCommand::KillClients(filters) if is_admin => {
                Reply::number(self.clients.kill(&filters, None).others).into()
            }
            RemoteCommand::Unblock { client, with_error } if may_write_all => {
                Reply::number(self.blocked.unblock(client, with_error)).into()
            }
            RemoteCommand::Track { client, prefixes } => self.track(shared, grant, client, prefixes).await.into(),
            // Scripts belong to no token.
            RemoteCommand::FindScripts { digests, generation } => self.scripts.texts(&digests, generation).into(),
            RemoteCommand::FlushScripts => {
                self.scripts.forget_all();
                Reply::OK.into()
            }
            RemoteCommand::SlowCommands(count) if is_admin => {
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                self.slow_log.page(shared.core.node().slot, count, cursor, PAGE_BYTES)
            }
            RemoteCommand::CountSlowCommands if is_admin => self.slow_log.answer(SlowLogCommand::Len).into(),
            RemoteCommand::ResetSlowLog if is_admin => self.slow_log.answer(SlowLogCommand::Reset).into(),
            RemoteCommand::KillClients(_)
            | RemoteCommand::Unblock { .. }
            | RemoteCommand::SlowCommands(_)
            | RemoteCommand::CountSlowCommands
            | RemoteCommand::ResetSlowLog => Reply::Null.into(),
        }
    }

    async fn track(&self, shared: Arc<Shared>, caller: Grant, client: u64, prefixes: Vec<Blob>) -> Reply {
        let Some(target) = self.clients.by_id(client, &caller) else { return Reply::Null };
        // The target hears of keys that no client has read, so its own token must reach their databases.
        if target.description().grant.as_ref().is_none_or(|grant| grant.reach() != caller.reach()) {
            return Reply::Null;
        }
        self.redirect_targets.add(shared, &self.hub, target, caller, prefixes).await.map(|()| Reply::OK).into()
    }
}
