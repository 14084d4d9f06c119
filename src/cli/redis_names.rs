//! The program under Redis' names, so that it can take the place of Redis' image in a Compose file.

use std::ffi::OsString;
use std::io::Read as _;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use jumpgate_tools::{Output, note, run_redis_cli};
use jumpgate_types::base::{EvictInDatabases, Slot, WhenFull, text};
use tracing::Level;

use super::Failure;
use super::dev::with_variables;
use super::single::{HTTP_PORT, REDIS_PORT};
use crate::config::redis_conf::RedisConf;
use crate::config::{Address, Config, Ports};
use crate::net::listen;
use crate::server::{self, LogFormat, RedisFiles, RedisServer};

/// Where Redis' image has its volume.
const VOLUME: &str = "/data";
const HELP: &str = "\
Runs one node of jumpgate in the place of a Redis server.

Usage: redis-server [FILE] [--SETTING VALUE]...

It takes these settings of Redis, from a redis.conf or as options: port, bind, protected-mode, requirepass, unixsocket,
unixsocketperm, dir, appendonly, save, maxmemory, maxmemory-policy, maxclients, loglevel, include, and the names of Redis' files. It names
the others that it ignores, and refuses those that protect data or keep clients out. JUMPGATE_<TABLE>_<KEY> changes a setting of
jumpgate's own.

At its first start it loads the dump.rdb or the append-only file in dir, and leaves them as they are. Its own data is in dir/jumpgate,
unless save is \"\" and appendonly is off.

Examples:
  redis-server --appendonly yes --requirepass \"$PASSWORD\"
  redis-server /etc/redis/redis.conf --port 6380
  redis-server --save \"\" --maxmemory 256mb --maxmemory-policy allkeys-lru";

/// A call of the program as `redis-server` or `redis-cli`, or under Valkey's names for them.
#[derive(Clone)]
pub struct RedisName {
    is_server: bool,
    arguments: Vec<OsString>,
}

/// The arguments may have a password.
impl std::fmt::Debug for RedisName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.is_server { "redis-server" } else { "redis-cli" })
    }
}

impl RedisName {
    /// The call of this process, if it is one. The name may also be the first argument, because a Compose file's `command`
    /// follows the image's entry point.
    pub(super) fn of_process() -> Option<Self> {
        let mut arguments = std::env::args_os();
        let is_server =
            arguments.by_ref().take(2).find_map(|word| match Path::new(&word).file_name()?.to_str()? {
                "redis-server" | "valkey-server" => Some(true),
                "redis-cli" | "valkey-cli" => Some(false),
                _ => None,
            })?;
        Some(Self { is_server, arguments: arguments.collect() })
    }

    pub(super) fn run(self) -> Result<(), Failure> {
        if !self.is_server {
            return run_redis_cli(self.arguments);
        }
        let arguments = self.arguments.into_iter().map(OsString::into_string).collect::<Result<Vec<_>, _>>();
        let arguments = arguments.map_err(|_| Failure::Usage("an argument is not UTF-8".to_owned()))?;
        let text = match arguments.first().map(String::as_str) {
            Some("-h" | "--help") => HELP.to_owned(),
            Some("-v" | "--version") => format!("jumpgate {}, in the place of redis-server", env!("CARGO_PKG_VERSION")),
            _ => return serve(&RedisConf::of_arguments(&arguments, &read_file).map_err(Failure::Usage)?),
        };
        let mut output = Output::new();
        output.line(text).and_then(|()| output.flush())
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = if path.as_os_str() == "-" {
        std::io::stdin().read_to_end(&mut bytes).map(|_| bytes)
    } else {
        std::fs::read(path)
    };
    read.map_err(|error| format!("cannot read {}: {error}", text::file_name(path)))
}

fn serve(conf: &RedisConf) -> Result<(), Failure> {
    if !conf.ignored.is_empty() {
        note(&format!("these settings of Redis are ignored: {}", conf.ignored.join(", ")));
    }
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let has_tokens = variable("JUMPGATE_SECURITY_TOKENS_FILE").is_some();
    if has_tokens && conf.password.is_some() {
        return Err(Failure::Usage(
            "requirepass and JUMPGATE_SECURITY_TOKENS_FILE are both set; choose one".to_owned(),
        ));
    }
    let is_locked = has_tokens || conf.password.is_some();
    let is_protected =
        !is_locked && conf.is_protected.unwrap_or(variable("JUMPGATE_PROTECTED_MODE").as_deref() != Some("no"));
    let port = conf.port.unwrap_or(REDIS_PORT);
    let address = (port != 0).then(|| Address { host: host_of(&conf.bind, is_protected), port });
    // With only a Unix socket, its mode limits which local users can connect. An HTTP port would be open to all of them.
    let has_http = address.is_some() || is_locked;
    let mut config = configuration(conf, address)?;
    config.cluster.journal = variable("JUMPGATE_CLUSTER_JOURNAL").map(PathBuf::from);
    let in_root = std::env::current_dir().is_ok_and(|folder| folder.parent().is_none()) && Path::new(VOLUME).is_dir();
    let folder = conf.folder.clone().unwrap_or_else(|| PathBuf::from(if in_root { VOLUME } else { "." }));
    let folder = std::path::absolute(&folder).unwrap_or(folder);
    config.gateway.socket = conf.socket.as_ref().map(|path| folder.join(path));
    let files = RedisFiles::find(folder, conf, config.journal_folder(Slot(0)))?;
    config.cluster.journal.clone_from(&files.journal);
    let config = with_variables(config)?;
    let format = variable("JUMPGATE_LOG_FORMAT")
        .map_or(Ok(LogFormat::Text), |it| it.parse())
        .map_err(|why| Failure::Usage(format!("JUMPGATE_LOG_FORMAT: {why}")))?;
    let log = (format, conf.log_level.and_then(|level| level.parse().ok()).unwrap_or(Level::WARN));
    Ok(server::redis_server(config, RedisServer { files, password: conf.password.clone(), has_http, log })?)
}

/// The one address to listen on, of those in `bind`.
fn host_of(bind: &[String], is_protected: bool) -> String {
    let is_local = |host: &&str| Address { host: (*host).to_owned(), port: 1 }.is_loopback();
    let is_missing = |host: &str| listen::elsewhere(&Address { host: host.to_owned(), port: 1 }.to_string()).is_some();
    let present: Vec<&String> = bind
        .iter()
        .filter(|host| !host.strip_prefix('-').is_some_and(|host| !host.ends_with('*') && is_missing(host)))
        .collect();
    // Without any address that is left, the default would let everyone in.
    let bind = if present.is_empty() { bind.iter().collect() } else { present };
    let mut hosts = bind.iter().map(|host| match host.trim_start_matches('-') {
        "*" => "0.0.0.0",
        "::*" => "::",
        host => host,
    });
    let first = hosts.clone().next().unwrap_or("0.0.0.0");
    // Clients at an outer address matter most, and a wildcard has the loopback address, too.
    let wanted =
        hosts.clone().find(|host| *host == "0.0.0.0").or(hosts.clone().find(|host| !is_local(host))).unwrap_or(first);
    if is_protected && !is_local(&wanted) {
        note("only this machine gets in, because protected-mode is on and there is no requirepass");
        return hosts.find(is_local).unwrap_or("127.0.0.1").to_owned();
    }
    let others: Vec<&str> = hosts.filter(|host| *host != wanted).collect();
    if !others.is_empty() {
        note(&format!("bind: the node listens on one address, {wanted}; ignored: {}", others.join(", ")));
    }
    wanted.to_owned()
}

/// The configuration for `conf`, without the journal.
fn configuration(conf: &RedisConf, address: Option<Address>) -> Result<Config, Failure> {
    // Several servers may run on one machine, and only the first gets the usual port.
    let free = |port| {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).and_then(|listener| listener.local_addr()).map(|it| it.port())
    };
    let usual = if conf.port == Some(HTTP_PORT) { 0 } else { HTTP_PORT };
    let gateway = free(usual)
        .or_else(|_| free(0))
        .map_err(|error| Failure::Failed(format!("no port is free for HTTP: {error}")))?;
    let mut config = Config::loopback("single", &[Ports { pulse: 1, stream: 1, gateway }]);
    config.nodes[0].redis_standalone = address;
    config.gateway.socket_mode = conf.socket_mode;
    config.gateway.server_name = "redis";
    config.limits.connections = conf.connections.unwrap_or(config.limits.connections).min(1_000_000);
    if conf.memory_bytes > 0 {
        config.limits.memory_bytes = conf.memory_bytes.max(1 << 20);
    }
    if let Some(evicts_all) = conf.evicts_all {
        config.limits.when_full = WhenFull::Evict;
        config.limits.evict_in_databases = if evicts_all { EvictInDatabases::All } else { EvictInDatabases::Expiring };
    }
    Ok(config)
}
