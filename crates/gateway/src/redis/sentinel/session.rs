//! The commands and subscriptions of one Sentinel client. It knows no socket.

use std::collections::BTreeSet;

use jumpgate_commands::args::Args;
use jumpgate_commands::command::{self, Command};
use jumpgate_commands::connection::{LocalCommand, SessionCommand};
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::glob::Pattern;
use jumpgate_commands::pubsub::SubscriptionChange;
use jumpgate_commands::table;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Failure, Protocol, Reply, TopicKind};

use super::topology::Topology;
use crate::redis::execution::{REDIS_VERSION, node_id};

/// The only channel with messages.
const SWITCH_MASTER: &str = "+switch-master";
/// More than Redis Sentinel has channels.
const SUBSCRIPTIONS_MAX: usize = 64;
/// The longest channel or pattern. Those of Redis Sentinel have less than half of it.
const TOPIC_BYTES_MAX: usize = 128;

/// The state of a client.
pub(super) struct Session {
    /// The client's number at this port.
    number: u64,
    pub(super) protocol: Protocol,
    pub(super) has_quit: bool,
    name: Option<Blob>,
    channels: BTreeSet<Blob>,
    patterns: BTreeSet<Blob>,
}

impl Session {
    pub(super) fn new(number: u64) -> Self {
        let (channels, patterns) = Default::default();
        Self { number, protocol: Protocol::default(), has_quit: false, name: None, channels, patterns }
    }

    pub(super) fn is_subscriber(&self) -> bool {
        self.subscriptions() > 0
    }

    /// Executes a command. One that changes subscriptions has an answer for each name.
    pub(super) fn answer(&mut self, args: Args<'_>, topology: &Topology<'_>) -> Vec<Reply> {
        self.execute(args, topology).unwrap_or_else(|failure| vec![failure.into()])
    }

    /// The messages that this client gets for a `+switch-master` with this payload.
    pub(super) fn messages(&self, payload: &str) -> Vec<Reply> {
        let message = |head: &[Reply]| {
            Reply::Push([head, &[Reply::fixed(SWITCH_MASTER), Reply::text(payload.to_owned())]].concat())
        };
        let channels = self.channels.iter().filter(|channel| channel[..] == *SWITCH_MASTER.as_bytes());
        let patterns = self.patterns.iter().filter(|pattern| Pattern::new(pattern).matches(SWITCH_MASTER.as_bytes()));
        let by_pattern = patterns.map(|pattern| message(&[Reply::fixed("pmessage"), Reply::Text(pattern.clone())]));
        channels.map(|_| message(&[Reply::fixed("message")])).chain(by_pattern).collect()
    }

    fn execute(&mut self, args: Args<'_>, topology: &Topology<'_>) -> Result<Vec<Reply>, Failure> {
        let name = String::from_utf8_lossy(args.get(0)).to_ascii_lowercase();
        let is_in_subscribed_mode = self.protocol == Protocol::Resp2 && self.is_subscriber();
        let spec = table::find(args.get(0)).filter(|spec| spec.has(CommandFlags::SENTINEL));
        if is_in_subscribed_mode && !spec.is_some_and(|spec| spec.has(CommandFlags::ALLOW_SUBSCRIBED)) {
            return Err(Failure::generic(format!(
                "Can't execute '{name:.64}': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context"
            )));
        }
        // Servers don't have this command, so it has no row.
        if name == "sentinel" {
            return Ok(vec![topology.answer(args)?]);
        }
        let unknown = || {
            Failure::generic(format!(
                "unknown command '{name:.64}': this is a Sentinel; SENTINEL MASTERS names the server that has the keys"
            ))
        };
        let reply = match command::parse(spec.ok_or_else(unknown)?, args)? {
            Command::Session(SessionCommand::Subscriptions(change)) => return self.change_subscriptions(change),
            // Nothing here is secret. An application that has a password for its Sentinels may go on sending it.
            Command::Session(SessionCommand::Auth(_)) => Reply::OK,
            Command::Session(SessionCommand::Hello { protocol, name, .. }) => {
                self.protocol = protocol.unwrap_or(self.protocol);
                self.name = name.map(|name| Blob::from(name.into_bytes())).or(self.name.take());
                self.hello()
            }
            Command::Session(SessionCommand::Client(_)) => self.client(args)?,
            Command::Session(SessionCommand::Quit) => {
                self.has_quit = true;
                Reply::OK
            }
            Command::Local(LocalCommand::Ping(text)) if is_in_subscribed_mode => {
                Reply::List(vec![Reply::fixed("pong"), text.map_or(Reply::fixed(""), Reply::Text)])
            }
            Command::Local(LocalCommand::Ping(text)) => text.map_or(Reply::status("PONG"), Reply::Text),
            Command::Local(LocalCommand::Role) => {
                let names = topology.names.iter().map(|name| Reply::text(name.clone())).collect();
                Reply::List(vec![Reply::fixed("sentinel"), Reply::List(names)])
            }
            Command::Local(LocalCommand::Info(sections)) => info(&sections, topology),
            _ => return Err(unknown()),
        };
        Ok(vec![reply])
    }

    fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    fn topics(&mut self, kind: TopicKind) -> &mut BTreeSet<Blob> {
        if kind == TopicKind::Pattern { &mut self.patterns } else { &mut self.channels }
    }

    fn change_subscriptions(&mut self, change: SubscriptionChange) -> Result<Vec<Reply>, Failure> {
        let SubscriptionChange { subscribes, kind, mut names } = change;
        let new = names.iter().filter(|name| !self.topics(kind).contains(*name)).count();
        let is_long = names.iter().any(|name| name.len() > TOPIC_BYTES_MAX);
        if subscribes && (is_long || self.subscriptions() + new > SUBSCRIPTIONS_MAX) {
            return Err(Failure::generic(format!(
                "a Sentinel's client has at most {SUBSCRIPTIONS_MAX} subscriptions of {TOPIC_BYTES_MAX} bytes"
            )));
        }
        let word = match (kind, subscribes) {
            (TopicKind::Pattern, true) => "psubscribe",
            (TopicKind::Pattern, false) => "punsubscribe",
            (_, true) => "subscribe",
            (_, false) => "unsubscribe",
        };
        let confirmation = |name, count: usize| Reply::Push(vec![Reply::fixed(word), name, Reply::number(count)]);
        if names.is_empty() {
            names.extend(self.topics(kind).iter().cloned());
        }
        if names.is_empty() {
            return Ok(vec![confirmation(Reply::Null, self.subscriptions())]);
        }
        let apply = |name: Blob| {
            let topics = self.topics(kind);
            _ = if subscribes { topics.insert(name.clone()) } else { topics.remove(&name) };
            confirmation(Reply::Text(name), self.subscriptions())
        };
        Ok(names.into_iter().map(apply).collect())
    }

    fn hello(&self) -> Reply {
        let facts = [
            ("server", Reply::fixed("jumpgate")),
            ("version", Reply::fixed(REDIS_VERSION)),
            ("proto", Reply::Number(if self.protocol == Protocol::Resp3 { 3 } else { 2 })),
            ("id", Reply::number(self.number)),
            ("mode", Reply::fixed("sentinel")),
            ("modules", Reply::List(Vec::new())),
        ];
        Reply::Map(facts.into_iter().map(|(name, value)| (Reply::fixed(name), value)).collect())
    }

    /// The parts of `CLIENT` that libraries use when they connect.
    fn client(&mut self, args: Args<'_>) -> Result<Reply, Failure> {
        match (args.get(1).to_ascii_lowercase().as_slice(), args.count()) {
            (b"id", 2) => Ok(Reply::number(self.number)),
            (b"getname", 2) => Ok(self.name.clone().filter(|name| !name.is_empty()).map_or(Reply::Null, Reply::Text)),
            (b"setname", 3) => {
                self.name = Some(args.value(2));
                Ok(Reply::OK)
            }
            (b"setinfo", 4) => Ok(Reply::OK),
            _ => Err(Failure::generic(
                "unknown subcommand or wrong number of arguments; a Sentinel has GETNAME, ID, SETINFO and SETNAME",
            )),
        }
    }
}

/// These sections of `INFO`, or all.
fn info(asked: &[String], topology: &Topology<'_>) -> Reply {
    let id = node_id(topology.me);
    let server = format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nserver_name:jumpgate\r\nrun_id:{id}\r\n"
    );
    let is_named = |name: &str| asked.iter().any(|asked| asked.eq_ignore_ascii_case(name));
    let is_asked_for =
        |section: &str| asked.is_empty() || [section, "default", "all", "everything"].into_iter().any(is_named);
    let sections = [("server", server), ("sentinel", topology.info())];
    let texts: Vec<String> =
        sections.into_iter().filter(|(name, _)| is_asked_for(name)).map(|(_, text)| text).collect();
    Reply::text(texts.join("\r\n"))
}
