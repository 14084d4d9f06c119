//! Commands that depend on the node's [process](ProcessOptions): `SAVE`, `SHUTDOWN` and `SYNC`, renamed commands, and those
//! that arrive during a load.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::args::Args;
use jumpgate_commands::command;
use jumpgate_commands::connection::{ProcessCommand, no_replicas};
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::renames::Resolved;
use jumpgate_commands::table::{self, Spec};
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use socket2::SockRef;
use tokio::time::Instant;

use super::socket::Goal;
use super::{Client, KeepOpen};
use crate::redis::Port;
use crate::redis::connection::session::Admission;
use crate::shared::process::{ProcessOptions, RdbPiece};
use crate::tcp_state::stream_of;
use crate::telemetry::traffic::Verb;

const NO_SAVE: &str = "unknown command 'SAVE': no command stops a node for its disk; WAITAOF waits for the journal, and `jumpgate backup` saves all keys";
const NO_SHUTDOWN: &str = "unknown command 'SHUTDOWN': SIGTERM stops a node of a cluster";
/// Redis flags the subcommands of these with `loading`, and not the commands themselves.
const CONTAINERS_DURING_LOAD: [&str; 3] = ["acl", "client", "config"];

/// Whether commands have to pass [`Client::screen`].
pub(super) fn needs_screening(process: &ProcessOptions) -> bool {
    !process.renames.is_empty() || process.is_loading()
}

impl Client {
    /// Decides on the command in the first `length` bytes of the buffer, if it is renamed, has to wait for the load,
    /// or doesn't work over HTTP. `None` if it takes the usual way.
    #[inline(never)]
    pub(super) fn screen(&mut self, length: usize) -> Option<Admission> {
        let process = &self.shared.process;
        self.is_screened = self.request.is_some() || needs_screening(process);
        let sent = self.parser.args(&self.buffer);
        let renamed = match process.renames.resolve(sent) {
            Resolved::Usual => None,
            Resolved::Renamed(words) => Some(words),
            Resolved::Removed => {
                return Some(Admission::Reply(None, self.session.refuse(command::unknown(sent.get(0)))));
            }
        };
        let args = renamed.as_ref().map_or(sent, |words| Args::of(words, self.session.space));
        if process.is_loading()
            && self.session.is_authenticated()
            && let Some(spec) = table::find(args.get(0))
            && !spec.has(CommandFlags::LOADING)
            && !CONTAINERS_DURING_LOAD.contains(&spec.name)
        {
            // Libraries compare this text.
            let loading = Failure::new(ErrorCode::Loading, "Redis is loading the dataset in memory");
            return Some(Admission::Reply(Some(spec), self.session.refuse_command(Some(spec), loading)));
        }
        if let Some(request) = &mut self.request
            && let Some(spec) = table::find(args.get(0))
            && let Err(refusal) = request.check(spec, args.in_space(self.session.space))
        {
            return Some(Admission::Reply(Some(spec), self.session.refuse(refusal)));
        }
        renamed.as_ref()?;
        let admission = self.session.admit(args, length);
        if let Admission::Execute(spec, _) | Admission::Queued(spec, _) = &admission {
            let batch =
                if let Admission::Queued(..) = admission { &mut self.untimed_queued } else { &mut self.untimed };
            batch.push_renamed(args);
            self.executor.monitors().on_command(spec, args, &self.session.listed.peer);
        }
        Some(admission)
    }

    /// Has the process carry out `command`, and answers.
    pub(super) async fn run_in_process(
        &mut self,
        spec: &'static Spec,
        command: ProcessCommand,
    ) -> io::Result<KeepOpen> {
        let begun = Instant::now();
        self.executor.long_work.end();
        self.wait(Goal::Sent).await?;
        self.takes_end_mark |= command == ProcessCommand::TakesEndMark;
        self.wants_only_rdb |= command == ProcessCommand::WantsOnlyRdb;
        let result = match (command, self.shared.process.redis_server.clone()) {
            (ProcessCommand::TakesEndMark | ProcessCommand::WantsOnlyRdb, _) => Ok(()),
            (ProcessCommand::Sync, _) => match self.send_rdb().await? {
                Ok(()) => return Ok(KeepOpen::No),
                refused => refused,
            },
            (ProcessCommand::Save, None) => Err(Failure::generic(NO_SAVE)),
            (ProcessCommand::Shutdown(_), None) => Err(Failure::generic(NO_SHUTDOWN)),
            (ProcessCommand::Save, Some(server)) => server.save().await.map_err(Failure::generic),
            (ProcessCommand::Shutdown(shutdown), Some(server)) => match server.shut_down(shutdown).await {
                Ok(()) => {
                    // Scripts go on when the connection closes. With a second descriptor it lasts until the process ends.
                    std::mem::forget(self.socket.as_ref().map(|socket| SockRef::from(stream_of(socket)).try_clone()));
                    return Err(io::Error::other("the client has sent SHUTDOWN"));
                }
                Err(why) => Err(Failure::generic(format!("Errors trying to SHUTDOWN: {why}"))),
            },
        };
        // Other clients go on meanwhile, so this time is no latency.
        self.waited += begun.elapsed();
        self.write_counted(Some(spec), result.map(|()| Reply::OK).into(), Verb::Other, Duration::ZERO).await?;
        Ok(KeepOpen::Yes)
    }

    /// Sends an RDB file between two random marks. A failure before the first byte is returned as the answer. After a later
    /// one the connection ends without the second mark.
    async fn send_rdb(&mut self) -> io::Result<Result<(), Failure>> {
        let is_no_replica = self.takes_end_mark && self.wants_only_rdb && self.executor.port == Port::Standalone;
        let Some(exporter) = self.shared.process.exporter.as_ref().filter(|_| is_no_replica) else {
            return Ok(Err(no_replicas("SYNC")));
        };
        let mut pieces = Arc::clone(exporter).export();
        let mark = format!("{:032x}{:08x}", rand::random::<u128>(), rand::random::<u32>());
        let mut header = Some(format!("$EOF:{mark}\r\n"));
        loop {
            match pieces.recv().await {
                Some(RdbPiece::Bytes(bytes)) if self.session.is_still_admin() => {
                    self.outgoing.output.raw(header.take().unwrap_or_default().as_bytes());
                    self.outgoing.output.raw(&bytes);
                    self.wait(Goal::Sent).await?;
                }
                Some(RdbPiece::End(Ok(()))) => {
                    self.outgoing.output.raw(mark.as_bytes());
                    return Ok(Ok(()));
                }
                Some(RdbPiece::End(Err(why))) if header.is_some() => return Ok(Err(Failure::generic(why))),
                _ => return Err(io::Error::other("the client's RDB file is incomplete")),
            }
        }
    }
}
