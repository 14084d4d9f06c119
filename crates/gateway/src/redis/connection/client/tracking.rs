//! A connection whose client caches keys, or that gets another client's invalidations. Invalidations are written
//! between answers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::command::Command;
use jumpgate_commands::connection::SessionCommand;
use jumpgate_commands::level::needs_upgrade;
use jumpgate_commands::tracking::Options;
use jumpgate_types::api::RemoteCommand;
use jumpgate_types::base::{Blob, Feature};
use jumpgate_types::redis::{Failure, Protocol, Reply};
use tokio::time::timeout;

use super::Client;
use crate::redis::connection::session::Admission;
use crate::redis::execution::ask_committed;
use crate::redis::inspection::Listed;
use crate::redis::other_nodes::slot_of;
use crate::redis::pubsub::{Tracker, Tracking, no_such_target};

/// In RESP2, invalidations are messages on this channel.
const CHANNEL: &str = "__redis__:invalidate";
/// Replies wait so long for the events of their commands. That outlasts a failover, and to give up costs only invalidations.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);
/// Another node gets so much of each prefix, so that all fit into a question. A shorter prefix only covers more keys.
const PREFIX_BYTES_MAX: usize = 256;

/// Whether these arguments of `CLIENT` are about tracking.
pub(super) fn is_about_tracking(args: &[Blob]) -> bool {
    ["tracking", "caching", "getredir", "trackinginfo"].iter().any(|word| args[0].eq_ignore_ascii_case(word.as_bytes()))
}

impl Client {
    /// Notes the keys of a command before it is executed.
    pub(super) fn track(&mut self, admission: &Admission) {
        let Some(tracker) = &mut self.tracker else { return };
        self.session.listed.invalidations.set_busy(true);
        match admission {
            Admission::Execute(_, Command::Data(command)) => tracker.on_command(command),
            // `CLIENT CACHING` holds for a whole transaction.
            Admission::Queued(..)
            | Admission::Execute(
                _,
                Command::Session(SessionCommand::Multi | SessionCommand::Exec | SessionCommand::Client(_)),
            ) => return,
            _ => {}
        }
        tracker.has_opted = false;
    }

    /// The same for a transaction.
    pub(super) fn track_transaction(&mut self, commands: &[Command]) {
        let Some(tracker) = &mut self.tracker else { return };
        for command in commands {
            match command {
                Command::Data(command) => tracker.on_command(command),
                Command::Session(SessionCommand::Client(args)) if args[0].eq_ignore_ascii_case(b"caching") => {
                    tracker.has_opted |= tracker.options.opt_in;
                }
                _ => {}
            }
        }
        tracker.has_opted = false;
    }

    /// Waits for the key events up to the commands that were just executed. Their replies haven't left yet.
    pub(super) async fn confirm_tracked(&mut self) {
        let Some(tracker) = self.tracker.as_mut().filter(|tracker| tracker.has_unconfirmed()) else { return };
        let posted = async {
            tracker.until_posted(ask_committed(&self.shared, &mut self.executor, tracker.routes()).await?).await;
            Some(())
        };
        let are_posted = timeout(CONFIRMED_WITHIN, posted).await == Ok(Some(()));
        let has_written = tracker.has_unconfirmed_writes();
        tracker.confirm(are_posted);
        if has_written {
            tracker.until_pool_is_told(&self.session.listed).await;
        }
    }

    /// Writes waiting invalidations until the output is full. Returns whether it is.
    ///
    /// # Errors
    /// If the client's token isn't valid any more.
    pub(super) fn write_invalidations(&mut self) -> io::Result<bool> {
        while self.session.listed.invalidations.has_any() {
            if self.outgoing.is_due() {
                return Ok(true);
            }
            let Some(name) = self.session.listed.invalidations.take() else { break };
            let is_reached = self.session.may_receive(name.as_deref().unwrap_or_default());
            let is_reached = is_reached.map_err(|it| io::Error::other(it.to_string()))?;
            let names = name.filter(|_| is_reached).map_or(Reply::Null, |name| Reply::List(vec![Reply::Text(name)]));
            let message = match self.session.protocol {
                Protocol::Resp3 => vec![Reply::fixed("invalidate"), names],
                _ if self.session.is_in_subscribed_mode() => {
                    vec![Reply::fixed("message"), Reply::fixed(CHANNEL), names]
                }
                // It couldn't tell them from answers.
                _ => continue,
            };
            self.outgoing.output.write(self.session.protocol, &Reply::Push(message));
        }
        Ok(false)
    }

    /// The subcommands of `CLIENT` that are [about tracking](is_about_tracking).
    pub(super) async fn tracking(&mut self, args: &[Blob]) -> Result<Reply, Failure> {
        let options = self.tracker.as_ref().map(|tracker| &tracker.options);
        let redirect = options.map_or(Reply::Number(-1), |it| Reply::number(it.redirect.unwrap_or(0)));
        match (args[0].to_ascii_lowercase().as_slice(), &args[1..]) {
            (b"tracking", args) => self.switch_tracking(Options::parse(args, options)?).await.map(|()| Reply::OK),
            (b"caching", [word]) => self.opt(word).map(|()| Reply::OK),
            (b"getredir", []) => Ok(redirect),
            (b"trackinginfo", []) => {
                let prefixes =
                    options.into_iter().flat_map(|it| it.prefixes.iter().flatten().cloned().map(Reply::Text));
                Ok(Reply::Map(vec![
                    (
                        Reply::fixed("flags"),
                        Reply::Set(self.tracker.as_deref().map_or_else(|| vec![Reply::fixed("off")], flags)),
                    ),
                    (Reply::fixed("redirect"), redirect),
                    (Reply::fixed("prefixes"), Reply::List(prefixes.collect())),
                ]))
            }
            (word, _) => Err(Failure::wrong_arity(&format!("client|{}", word.escape_ascii()))),
        }
    }

    async fn switch_tracking(&mut self, options: Option<Options>) -> Result<(), Failure> {
        let Some(options) = options else {
            (self.tracker, self.executor.author, self.session.listed.description().is_tracking) = (None, None, false);
            return Ok(());
        };
        self.executor.require_cluster(&self.shared).await?;
        if !self.shared.core.level().has(Feature::Tracking) {
            return Err(needs_upgrade("tracking works"));
        }
        let owner = Some(Arc::clone(&self.session.listed));
        let target = self.find_target(&options).await?;
        let mut new = None;
        let tracker = if let Some(tracker) = &mut self.tracker {
            tracker
        } else {
            let (shared, hub) = (Arc::clone(&self.shared), Arc::clone(self.executor.hub()));
            new.insert(Box::new(Tracker::begin(shared, hub, self.executor.patience.time()).await?))
        };
        // Another node tells its target of all writes.
        let needs_author = options.no_loop && target.is_some();
        let author = if needs_author { Some(self.executor.author.unwrap_or_else(rand::random)) } else { None };
        tracker
            .set(options, Tracking { owner, target, port: self.executor.port, grant: self.session.grant(), author })?;
        (self.tracker, self.executor.author) = (new.or(self.tracker.take()), author);
        self.session.listed.description().is_tracking = true;
        Ok(())
    }

    /// The connection that gets this client's invalidations; `None` if another node has it, and now tracks for it.
    async fn find_target(&mut self, options: &Options) -> Result<Option<Arc<Listed>>, Failure> {
        let Some(client) = options.redirect else { return Ok(Some(Arc::clone(&self.session.listed))) };
        let grant = self.session.grant();
        if !self.executor.is_elsewhere(&self.shared, client) {
            return match self.executor.clients().by_id(client, &grant) {
                Some(target) => Ok(Some(target)),
                None if self.executor.asks_other_nodes(&self.shared) => Err(no_such_target()),
                None => {
                    Err(Failure::generic(format!("{}; both connections need the same node", no_such_target().detail)))
                }
            };
        }
        let shortened = |prefix: &Blob| Blob::from(&prefix[..prefix.len().min(PREFIX_BYTES_MAX)]);
        let prefixes = match &options.prefixes {
            Some(prefixes) => prefixes.iter().map(shortened).collect(),
            None => vec![Blob::default()],
        };
        let others = self.executor.other_nodes(&self.shared, &grant);
        let replies = others.ask(slot_of(client), &RemoteCommand::Track { client, prefixes }).await?;
        if replies.is_empty() { Err(no_such_target()) } else { Ok(None) }
    }

    /// Tells a tracking client of the keys that its new token reaches. It is disconnected if that isn't possible.
    pub(super) async fn track_with_new_token(&mut self) {
        let Some(tracker) = &self.tracker else { return };
        tracker.set_grant(self.session.grant());
        if tracker.is_remote {
            let options = tracker.options.clone();
            if self.find_target(&options).await.is_err() {
                self.session.listed.kill();
            }
        }
    }

    /// `CLIENT CACHING`
    fn opt(&mut self, word: &[u8]) -> Result<(), Failure> {
        let tracker = self.tracker.as_mut().ok_or_else(|| {
            Failure::generic("CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled")
        })?;
        let (is_valid, word, mode) = match word.to_ascii_uppercase().as_slice() {
            b"YES" => (tracker.options.opt_in, "YES", "OPTIN"),
            b"NO" => (tracker.options.opt_out, "NO", "OPTOUT"),
            _ => return Err(Failure::syntax()),
        };
        if !is_valid {
            return Err(Failure::generic(format!(
                "CLIENT CACHING {word} is only valid when tracking is enabled in {mode} mode."
            )));
        }
        tracker.has_opted = true;
        Ok(())
    }
}

fn flags(Tracker { options, has_opted, .. }: &Tracker) -> Vec<Reply> {
    let all = [
        ("on", true),
        ("bcast", options.prefixes.is_some()),
        ("optin", options.opt_in),
        ("caching-yes", options.opt_in && *has_opted),
        ("optout", options.opt_out),
        ("caching-no", options.opt_out && *has_opted),
        ("noloop", options.no_loop),
    ];
    all.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| Reply::fixed(name)).collect()
}
