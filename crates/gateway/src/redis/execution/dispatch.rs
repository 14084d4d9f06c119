//! Commands that can't join a group: finds what runs them, and answers the simplest itself.

use std::time::{SystemTime, UNIX_EPOCH};

use jumpgate_commands::command::{Command, LocalCommand};
use jumpgate_commands::transaction::Transaction;
use jumpgate_types::api::ClusterStatus;
use jumpgate_types::redis::{Failure, Reply};
use tokio::time::timeout;

use super::executor::Executor;
use super::{cluster, config, describe, info, scan, transaction};
use crate::shared::{STATUS_TIMEOUT, Shared};

impl Executor {
    /// Executes a command that is neither for a group nor for the session. `may_write` is whether the client may change any
    /// key.
    pub(crate) async fn execute(
        &mut self,
        shared: &Shared,
        command: Command,
        may_write: bool,
    ) -> Result<Reply, Failure> {
        match command {
            Command::Transaction(command) => {
                let command = match command {
                    Transaction::Script(script) => Transaction::Script(self.server.scripts.resolve(script)?),
                    command => command,
                };
                let replies = transaction::execute(shared, self, &[], &command).await?;
                Ok(replies.into_iter().flatten().next().unwrap_or(Reply::Null))
            }
            Command::Store(command) => scan::answer(shared, self, command).await,
            Command::Local(command) => self.execute_locally(shared, command, may_write).await,
            Command::One(..) | Command::Many(..) | Command::Session(_) => Err(Failure::generic("internal error")),
        }
    }

    async fn execute_locally(
        &mut self,
        shared: &Shared,
        command: LocalCommand,
        may_write: bool,
    ) -> Result<Reply, Failure> {
        match command {
            LocalCommand::Ping(None) => Ok(Reply::status("PONG")),
            LocalCommand::Ping(Some(text)) | LocalCommand::Echo(text) => Ok(Reply::Text(text)),
            LocalCommand::Script(args) => self.server.scripts.answer(&args, may_write),
            LocalCommand::Role => {
                Ok(Reply::List(vec![Reply::fixed("master"), Reply::Number(0), Reply::List(Vec::new())]))
            }
            LocalCommand::Time => {
                let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                let parts = [since.as_secs().to_string(), since.subsec_micros().to_string()];
                Ok(Reply::List(parts.map(Reply::text).to_vec()))
            }
            LocalCommand::Wait => {
                let copies = match self.copies {
                    Some(copies) => copies,
                    None => status(shared).await.replicas,
                };
                Ok(Reply::Number(i64::from(copies.saturating_sub(1))))
            }
            LocalCommand::Info(sections) => Ok(info::answer(shared, self, &sections).await),
            LocalCommand::Config(args) => config::answer(shared, self, &args, may_write),
            LocalCommand::Describe(args) => describe::describe(&args),
            LocalCommand::Cluster(args) => cluster::answer(&*shared.core, &shared.options, &args),
        }
    }
}

async fn status(shared: &Shared) -> ClusterStatus {
    timeout(STATUS_TIMEOUT, shared.core.status()).await.unwrap_or_default()
}
