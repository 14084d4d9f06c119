//! Passes commands to the executor or the session: a group together, and any other alone.

use std::io;
use std::time::Duration;

use jumpgate_commands::command::Command;
use jumpgate_commands::connection::{LocalCommand, PersistenceCommand, SessionCommand};
use jumpgate_commands::table::Spec;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use tokio::time::Instant;

use super::metrics::{Tally, http_status};
use super::tracking::is_about_tracking;
use super::{Client, KeepOpen};
use crate::redis::execution::{Answered, Group, loading, not_tried};
use crate::redis::inspection::Kill;
use crate::telemetry::traffic::Verb;

impl Client {
    /// Gives the executor the session's present permissions, protocol and patience.
    fn sync_session(&mut self) {
        (self.executor.access, self.executor.protocol) = (self.session.access(), self.session.protocol);
        (self.executor.reach, self.executor.space) = (self.session.reach(), self.session.space);
        self.executor.patience.begin(self.session.patience(&self.shared.settings));
    }

    /// Executes a group and writes its answers as they become ready. The group is empty then. Returns how long that took,
    /// without the waits for the client.
    pub(super) async fn run_group(&mut self, group: &mut Group) -> io::Result<Duration> {
        if group.is_done() {
            group.finish(&self.shared, &mut self.executor);
            return Ok(Duration::ZERO);
        }
        self.sync_session();
        let (begun, waited, mut took) = (Instant::now(), self.waited, Duration::ZERO);
        loop {
            // Answers that are alike are counted together.
            let mut alike = None::<Tally>;
            let unanswered = group.len();
            let worked = if waited == self.waited { took } else { (took + waited).saturating_sub(self.waited) };
            while let Some(Answered { reply, spec, is_write, verb, queued }) = group.next_reply(&self.executor) {
                self.executor.has_written |= match &reply {
                    Reply::Error(failure) => failure.code == ErrorCode::Unavailable && group.may_write(),
                    _ => is_write,
                };
                let reply = if let Reply::Error(_) = reply { self.map_unavailable(reply) } else { reply };
                if let Reply::List(items) = &reply {
                    queued.iter().zip(items).for_each(|(spec, item)| self.count_queued(spec, item));
                }
                let reply =
                    if !is_write && group.is_executed_in_gateway() { self.reserved_answer(reply) } else { reply };
                let status = http_status(&reply);
                match reply {
                    Reply::List(_) | Reply::Set(_) | Reply::Map(_) | Reply::Pairs(_) => self.write(reply).await?,
                    _ => self.write_item(&reply),
                }
                match &mut alike {
                    Some(tally)
                        if (tally.verb, tally.status, tally.spec.map(std::ptr::from_ref))
                            == (verb, status, spec.map(std::ptr::from_ref)) =>
                    {
                        tally.count += 1
                    }
                    _ => self.count(alike.replace(Tally { spec, verb, status, count: 1 }), took),
                }
                if self.outgoing.is_due() {
                    self.count(alike.take(), took);
                    self.flush_if_full().await?;
                    took = begun.elapsed();
                }
            }
            self.count(alike, took);
            if group.len() > 2 {
                self.time_slice.maybe_yield().await;
            }
            if group.is_done() {
                group.finish(&self.shared, &mut self.executor);
                return Ok(worked);
            }
            if self.place.is_some() && group.len() < unanswered {
                self.executor.window(self.session.space).note_progress();
            }
            group.proceed(&self.shared, &mut self.executor).await;
            took = begun.elapsed();
        }
    }

    /// Executes a command that can't join a group, and writes the answer.
    pub(super) async fn run_command(&mut self, spec: &'static Spec, command: Command) -> io::Result<KeepOpen> {
        let begun = Instant::now();
        self.sync_session();
        let reply = match command {
            Command::Session(SessionCommand::Quit) => {
                self.write_counted(Some(spec), Reply::OK, Verb::Other, begun.elapsed()).await?;
                return Ok(KeepOpen::No);
            }
            Command::Session(SessionCommand::Exec) => {
                let executed = self.exec(Some(spec)).await;
                self.release_queued();
                return executed.map(|()| KeepOpen::Yes);
            }
            Command::Session(SessionCommand::Discard | SessionCommand::Reset | SessionCommand::Unwatch) => {
                let reply = self.answer(spec, command).await;
                self.release_queued();
                reply
            }
            Command::Data(command) if self.may_block(&command).await => return Box::pin(self.block(command)).await,
            Command::Local(LocalCommand::Persistence(PersistenceCommand::WaitAof { local, replicas, timeout_ms }))
                if self.shared.core.level() >= spec.level =>
            {
                self.executor.libraries = None;
                return Box::pin(self.wait_for_disks(spec, [local, replicas], timeout_ms)).await;
            }
            Command::Local(LocalCommand::Process(command)) => {
                return Box::pin(self.run_in_process(spec, command)).await;
            }
            Command::Session(SessionCommand::Subscriptions(change)) => self.change_subscriptions(change).await?,
            Command::Session(SessionCommand::Monitor) => self.begin_to_monitor().into(),
            Command::Local(LocalCommand::Ping(text)) if self.session.is_in_subscribed_mode() => {
                self.subscribed_ping(text).await?
            }
            command => self.answer(spec, command).await,
        };
        self.write_counted(Some(spec), reply, Verb::Other, begun.elapsed()).await?;
        Ok(KeepOpen::Yes)
    }

    /// Passes a command that can't join a group to the session or the executor.
    pub(super) async fn answer(&mut self, spec: &Spec, command: Command) -> Reply {
        // Commands on keys and subscriptions are checked where they are executed.
        if !spec.exists_at_every_level()
            && !matches!(command, Command::Data(_) | Command::Session(SessionCommand::Subscriptions(_)))
            && let Err(refusal) = Box::pin(self.executor.require_command(&self.shared, spec, &[])).await
        {
            return refusal.into();
        }
        let command = match command {
            Command::Data(_) if self.executor.gave_up => return not_tried().into(),
            Command::Data(command) => return Box::pin(self.executor.execute(&self.shared, command)).await.into(),
            Command::Local(command) => {
                let caller = self.session.login();
                return Box::pin(self.executor.execute_locally(&self.shared, caller, command)).await.into();
            }
            Command::Session(command) => command,
        };
        match command {
            SessionCommand::Watch(keys) => return Box::pin(self.watch(keys)).await.into(),
            // Libraries choose their mode by its answer.
            SessionCommand::Hello { .. } => match self.executor.has_hash_slots(&*self.shared.core).await {
                Some(has_hash_slots) => self.session.has_hash_slots = has_hash_slots,
                None => return loading(ErrorCode::Loading).into(),
            },
            SessionCommand::Subscriptions(change) => return self.change_subscriptions_in_exec(change).await,
            SessionCommand::Client(args) if args[0].eq_ignore_ascii_case(b"unblock") => {
                return Box::pin(self.executor.unblock(&self.shared, &self.session.grant(), &args[1..])).await.into();
            }
            SessionCommand::Client(args) if args[0].eq_ignore_ascii_case(b"list") => {
                return Box::pin(self.executor.list_clients(&self.shared, &self.session.grant(), &args[1..]))
                    .await
                    .into();
            }
            SessionCommand::Client(args) if args[0].eq_ignore_ascii_case(b"kill") => {
                return Box::pin(self.kill(&args[1..])).await.into();
            }
            SessionCommand::Client(args) if is_about_tracking(&args) => {
                return Box::pin(self.tracking(&args)).await.into();
            }
            SessionCommand::Monitor => return Failure::generic("MONITOR inside MULTI is not allowed").into(),
            SessionCommand::Reset => {
                (self.subscriber, self.monitor, self.tracker) = (None, None, None);
                self.executor.reset();
            }
            _ => {}
        }
        if let SessionCommand::Auth(token) | SessionCommand::Hello { token: Some(token), .. } = &command {
            if let Err(failure) = Box::pin(self.session.log_in(token)).await {
                return failure.into();
            }
            self.executor.redirect_targets().on_login(&self.session.listed, &self.session.grant());
            if self.tracker.is_some() {
                Box::pin(self.track_with_new_token()).await;
            }
        }
        self.session.change(command).into()
    }

    /// `CLIENT KILL`, with the arguments after these words.
    async fn kill(&mut self, args: &[Blob]) -> Result<Reply, Failure> {
        let kill = Kill::parse(args)?;
        let here = self.executor.clients().kill(&kill.filters, Some(self.executor.client));
        let kills_itself = here.includes_caller && !kill.skips_caller;
        let elsewhere = self.executor.kill_elsewhere(&self.shared, &self.session.grant(), &kill).await;
        self.has_killed_itself |= kills_itself;
        kill.reply(here.others + usize::from(kills_itself) + elsewhere?)
    }
}
