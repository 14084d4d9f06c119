//! Commands that the client's own node answers: those on the connection, and those that describe the server.

use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Protocol};

use crate::args::Args;
use crate::flags::CommandFlags;
use crate::keys::select;
pub use crate::spec::{ConnectionCommand, LocalCommand, PersistenceCommand, ProcessCommand, SessionCommand, Shutdown};
use crate::spec::{EVERY, Handler, L1, L4, NO_KEYS, Spec, local, row};

/// The release of Redis that has these commands. Libraries use it to select features.
pub const REDIS_VERSION: &str = "7.4.0";

const ANYTIME: &str = "noscript loading stale fast";
const ADMIN: &str = "admin noscript loading stale";
/// Every node executes any command, so there is nothing to switch.
const REDIRECT: Handler = Handler::Connection(|_| session(SessionCommand::Redirect));

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("acl", L4, -2, "noscript", NO_KEYS, "slow", "server", "6.0.0", "Describes the tokens as users",
        Handler::Connection(|args| session(SessionCommand::Acl(texts(args))))).flagged(CommandFlags::SECRET_ARGUMENTS),
    row("asking", L1, 1, "fast", NO_KEYS, "fast connection", "cluster", "3.0.0", "Changes nothing: every node executes any command",
        REDIRECT),
    row("auth", L1, -2, ANYTIME, NO_KEYS, "fast connection", "connection", "1.0.0", "Authenticates by a token",
        Handler::Connection(parse_auth)).flagged(CommandFlags::SENTINEL.union(CommandFlags::SECRET_ARGUMENTS)),
    row("bgrewriteaof", L4, 1, "admin noscript", NO_KEYS, "admin slow dangerous", "server", "1.0.0", "Rewrites this node's journal",
        Handler::Connection(|_| local(LocalCommand::Persistence(PersistenceCommand::BgRewriteAof)))),
    row("bgsave", L4, -1, "admin noscript", NO_KEYS, "admin slow dangerous", "server", "1.0.0", "Rewrites this node's journal, or the dump.rdb of redis-server",
        Handler::Connection(parse_bgsave)),
    row("client", L1, -2, "", NO_KEYS, "slow connection", "connection", "2.4.0", "Names, lists or closes connections",
        Handler::Connection(|args| session(SessionCommand::Client(args.iter_from(1).map(Blob::from).collect()))))
        .flagged(CommandFlags::SENTINEL),
    row("cluster", L1, -2, "", NO_KEYS, "slow", "cluster", "3.0.0", "Tells which node serves which hash slots",
        Handler::Connection(|args| local(LocalCommand::Cluster(args.iter_from(1).map(<[u8]>::to_vec).collect())))),
    row("command", L1, -1, "loading stale", NO_KEYS, "slow connection", "server", "2.8.13", "Describes the commands",
        Handler::Connection(|args| local(LocalCommand::Describe(args.iter_from(1).map(<[u8]>::to_vec).collect())))),
    row("config", L1, -2, "", NO_KEYS, "slow", "server", "2.0.0", "Returns settings",
        Handler::Connection(|args| local(LocalCommand::Config(texts(args)))))
        .flagged(CommandFlags::SKIP_MONITOR.union(CommandFlags::SECRET_SETTINGS)),
    row("discard", L1, 1, ANYTIME, NO_KEYS, "fast transaction", "transactions", "2.0.0", "Discards a transaction",
        Handler::Connection(|_| session(SessionCommand::Discard))),
    row("echo", L1, 2, "loading stale fast", NO_KEYS, "fast connection", "connection", "1.0.0", "Returns its argument",
        Handler::Connection(|args| local(LocalCommand::Echo(args.value(1))))),
    row("exec", L1, 1, "noscript loading stale", NO_KEYS, "slow transaction", "transactions", "1.2.0", "Executes a transaction",
        Handler::Connection(|_| session(SessionCommand::Exec))).flagged(CommandFlags::ENDS_TRANSACTION),
    row("hello", L1, -1, ANYTIME, NO_KEYS, "fast connection", "connection", "6.0.0", "Selects the protocol version",
        Handler::Connection(|args| session(parse_hello(args)?)))
        .flagged(CommandFlags::SENTINEL.union(CommandFlags::SECRET_OPTION)),
    row("info", L1, -1, "loading stale", NO_KEYS, "slow dangerous", "server", "1.0.0", "Describes the node and its cluster",
        Handler::Connection(|args| local(LocalCommand::Info(texts(args))))).flagged(CommandFlags::SENTINEL),
    row("lastsave", L4, 1, "loading stale fast", NO_KEYS, "admin fast dangerous", "server", "1.0.0", "Returns the time before which every write is on a disk",
        Handler::Connection(|_| local(LocalCommand::Persistence(PersistenceCommand::LastSave)))),
    row("latency", L1, -2, ADMIN, NO_KEYS, "admin slow dangerous", "server", "2.8.13", "Answers as a server whose latency monitor is off",
        Handler::Connection(|args| local(LocalCommand::Latency(texts(args))))),
    row("module", L1, -2, "admin noscript", NO_KEYS, "admin slow dangerous", "server", "4.0.0", "Lists the modules: there are none",
        Handler::Connection(parse_module)),
    row("monitor", L1, 1, ADMIN, NO_KEYS, "admin slow dangerous", "server", "1.0.0", "Shows the commands that this node's clients send",
        Handler::Connection(|_| session(SessionCommand::Monitor))),
    row("multi", L1, 1, ANYTIME, NO_KEYS, "fast transaction", "transactions", "1.2.0", "Begins a transaction",
        Handler::Connection(|_| session(SessionCommand::Multi))),
    row("ping", L1, -1, "fast", NO_KEYS, "fast connection", "connection", "1.0.0", "Answers PONG",
        Handler::Connection(parse_ping)).flagged(CommandFlags::ALLOW_SUBSCRIBED.union(CommandFlags::SENTINEL)),
    row("quit", L1, -1, ANYTIME, NO_KEYS, "fast connection", "connection", "1.0.0", "Closes the connection",
        Handler::Connection(|_| session(SessionCommand::Quit)))
        .flagged(CommandFlags::ALLOW_SUBSCRIBED.union(CommandFlags::SENTINEL)),
    row("readonly", L1, 1, ANYTIME, NO_KEYS, "fast connection", "cluster", "3.0.0", "Changes nothing: every node executes any command",
        REDIRECT),
    row("readwrite", L1, 1, ANYTIME, NO_KEYS, "fast connection", "cluster", "3.0.0", "Changes nothing: every node executes any command",
        REDIRECT),
    row("replconf", L1, -1, ADMIN, NO_KEYS, "admin slow dangerous", "server", "3.0.0", "Prepares a SYNC",
        Handler::Connection(parse_replconf)),
    row("reset", L1, 1, ANYTIME, NO_KEYS, "fast connection", "connection", "6.2.0", "Resets the connection",
        Handler::Connection(|_| session(SessionCommand::Reset))).flagged(CommandFlags::ALLOW_SUBSCRIBED),
    row("role", L1, 1, "noscript loading stale fast", NO_KEYS, "admin fast dangerous", "server", "2.8.12", "Answers master: every node takes writes",
        Handler::Connection(|_| local(LocalCommand::Role))).flagged(CommandFlags::SENTINEL),
    row("save", L1, 1, "admin noscript", NO_KEYS, "admin slow dangerous", "server", "1.0.0", "Writes the dump.rdb of redis-server",
        Handler::Connection(|_| process(ProcessCommand::Save))),
    row("select", L1, 2, "loading stale fast", NO_KEYS, "fast connection", "connection", "1.0.0", "Selects a database",
        Handler::Connection(|args| session(SessionCommand::Select(select(args.space, args.integer(1)?)?))))
        .flagged(CommandFlags::SELECTS_DATABASE),
    row("shutdown", L1, -1, ADMIN, NO_KEYS, "admin slow dangerous", "server", "1.0.0", "Stops redis-server",
        Handler::Connection(parse_shutdown)),
    row("slowlog", L1, -2, ADMIN, NO_KEYS, "admin slow dangerous", "server", "2.2.12", "Lists the slow commands of this node's clients",
        Handler::Connection(|args| local(LocalCommand::Slowlog(texts(args))))),
    row("sync", L1, 1, "admin noscript", NO_KEYS, "admin slow dangerous", "server", "1.0.0", "Sends an RDB file to redis-cli --rdb",
        Handler::Connection(|_| process(ProcessCommand::Sync))),
    row("time", L1, 1, "loading stale fast", NO_KEYS, "fast", "server", "2.6.0", "Returns the node's time",
        Handler::Connection(|_| local(LocalCommand::Time))),
    row("unwatch", L1, 1, ANYTIME, NO_KEYS, "fast transaction", "transactions", "2.2.0", "Stops watching",
        Handler::Connection(|_| session(SessionCommand::Unwatch))),
    row("wait", L1, 3, "noscript", NO_KEYS, "slow connection", "generic", "3.0.0", "Returns the number of backups that have the last write",
        Handler::Connection(|args| args.integer(1).and(args.integer(2)).and(local(LocalCommand::Wait)))),
    row("waitaof", L4, 4, "noscript", NO_KEYS, "slow connection", "generic", "7.2.0", "Waits until the earlier writes are on disks",
        Handler::Connection(parse_waitaof)),
    row("watch", L1, -2, ANYTIME, EVERY, "fast transaction", "transactions", "2.2.0", "Cancels the next transaction if a key changes",
        Handler::Connection(parse_watch)).flagged(CommandFlags::NEVER_QUEUED),
];

/// Whether `INFO` with the arguments `asked` has this section.
#[must_use]
pub fn has_section(asked: &[String], section: &str) -> bool {
    let is_named = |name: &str| asked.iter().any(|asked| asked.eq_ignore_ascii_case(name));
    let is_default = section != "Commandstats" && (asked.is_empty() || is_named("default"));
    is_default || ["all", "everything", section].into_iter().any(is_named)
}

const fn session(command: SessionCommand) -> Result<ConnectionCommand, Failure> {
    Ok(ConnectionCommand::Session(command))
}

fn process(command: ProcessCommand) -> Result<ConnectionCommand, Failure> {
    local(LocalCommand::Process(command))
}

/// The answer to a replica, which sends the command `name`.
#[must_use]
pub fn no_replicas(name: &str) -> Failure {
    Failure::generic(format!(
        "unknown command '{name}': nodes replicate by themselves; `redis-cli --rdb` at the standalone port writes an RDB file"
    ))
}

/// The arguments after the name.
fn texts(args: Args<'_>) -> Vec<String> {
    (1..args.count()).map(|nth| args.text(nth)).collect()
}

/// The user name is ignored, because the token identifies the client.
fn parse_auth(args: Args<'_>) -> Result<ConnectionCommand, Failure> {
    if args.count() > 3 { Err(Failure::syntax()) } else { session(SessionCommand::Auth(args.value(args.count() - 1))) }
}

fn parse_bgsave(args: Args<'_>) -> Result<ConnectionCommand, Failure> {
    if args.count() > 2 || args.count() == 2 && args.upper(1).as_slice() != b"SCHEDULE" {
        return Err(Failure::syntax());
    }
    local(LocalCommand::Persistence(PersistenceCommand::BgSave { may_wait: args.count() == 2 }))
}

/// Only the two forms that `redis-cli --rdb` sends are known.
fn parse_replconf(args: Args<'_>) -> Result<ConnectionCommand, Failure> {
    match (args.upper(1).as_slice(), args.upper(2).as_slice(), args.count()) {
        (b"CAPA", b"EOF", 3) => process(ProcessCommand::TakesEndMark),
        (b"RDB-ONLY", b"1", 3) => process(ProcessCommand::WantsOnlyRdb),
        _ => Err(no_replicas("REPLCONF")),
    }
}

fn parse_shutdown(args: Args<'_>) -> Result<ConnectionCommand, Failure> {
    let mut shutdown = Shutdown::default();
    for nth in 1..args.count() {
        match args.upper(nth).as_slice() {
            b"SAVE" if shutdown.saves != Some(false) => shutdown.saves = Some(true),
            b"NOSAVE" if shutdown.saves != Some(true) => shutdown.saves = Some(false),
            b"FORCE" => shutdown.is_forced = true,
            // These two concern the wait for replicas.
            b"NOW" => {}
            b"ABORT" if args.count() == 2 => return Err(Failure::generic("No shutdown in progress.")),
            _ => return Err(Failure::syntax()),
        }
    }
    process(ProcessCommand::Shutdown(shutdown))
}

fn parse_module(args: Args<'_>) -> Result<ConnectionCommand, Failure> {
    match (args.is(1, "list"), args.count()) {
        (true, 2) => local(LocalCommand::Modules),
        (true, _) => Err(Failure::wrong_arity("module|list")),
        (false, _) => Err(Failure::generic("there are no modules, so MODULE has only the subcommand LIST")),
    }
}

fn parse_waitaof(args: Args<'_>) -> Result<ConnectionCommand, Failure> {
    let number = |nth, range: std::ops::RangeInclusive<i64>, complaint: &'static str| {
        Some(args.integer(nth)?)
            .filter(|number| range.contains(number))
            .map(i64::cast_unsigned)
            .ok_or_else(|| Failure::generic(complaint))
    };
    local(LocalCommand::Persistence(PersistenceCommand::WaitAof {
        local: number(1, 0..=1, "value is out of range, value must between 0 and 1")?,
        replicas: number(2, 0..=i64::MAX, "value is out of range, must be positive")?,
        timeout_ms: number(3, 0..=i64::MAX, "timeout is negative")?,
    }))
}

fn parse_ping(args: Args<'_>) -> Result<ConnectionCommand, Failure> {
    match args.count() {
        1 => local(LocalCommand::Ping(None)),
        2 => local(LocalCommand::Ping(Some(args.value(1)))),
        _ => Err(Failure::wrong_arity("ping")),
    }
}

fn parse_watch(args: Args<'_>) -> Result<ConnectionCommand, Failure> {
    session(SessionCommand::Watch((1..args.count()).map(|nth| args.key(nth)).collect::<Result<_, Failure>>()?))
}

fn parse_hello(args: Args<'_>) -> Result<SessionCommand, Failure> {
    let protocol = match args.get(1) {
        b"" => None,
        b"2" => Some(Protocol::Resp2),
        b"3" => Some(Protocol::Resp3),
        _ => return Err(Failure::new(ErrorCode::NoProto, "the versions of the protocol are 2 and 3")),
    };
    let (mut token, mut name) = (None, None);
    let mut nth = 2;
    while nth < args.count() {
        match (args.upper(nth).as_slice(), args.count() - nth) {
            (b"AUTH", 3..) => {
                token = Some(args.value(nth + 2));
                nth += 3;
            }
            (b"SETNAME", 2..) => {
                name = Some(args.text(nth + 1));
                nth += 2;
            }
            _ => return Err(Failure::syntax()),
        }
    }
    Ok(SessionCommand::Hello { protocol, token, name })
}
