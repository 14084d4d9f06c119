//! The program under Redis' names, so that it can take the place of Redis' image in a Compose file.

use std::ffi::OsString;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jumpgate_commands::connection::REDIS_VERSION;
use jumpgate_tools::{Output, note, run_redis_cli};
use jumpgate_types::base::{EvictInDatabases, Slot, WhenFull, text};

use super::Failure;
use super::dev::with_variables;
use super::single::{HTTP_PORT, REDIS_PORT};
use crate::config::Config;
use crate::config::redis_conf::RedisConf;
use crate::server::{self, LogFormat, RedisFolder, RedisServer, RedisSockets};

/// Where Redis' image has its volume.
const VOLUME: &str = "/data";
const HELP: &str = "\
Runs one node of jumpgate in the place of a Redis server.

Usage: redis-server [FILE] [--SETTING VALUE]...

It takes these settings of Redis, from a redis.conf or as options: port, bind, protected-mode, requirepass, unixsocket,
unixsocketperm, tls-port, rename-command, dir, appendonly, appendfsync, save, maxmemory, maxmemory-policy, maxclients, daemonize, supervised,
pidfile, logfile, loglevel, include, and the names of Redis' files. It names the others that it ignores, and refuses those that
protect data or keep clients out. JUMPGATE_<TABLE>_<KEY> changes a setting of jumpgate's own.

At its first start it loads the dump.rdb or the append-only file in dir. It saves them when Redis would, and keeps the originals
in dir/before-jumpgate. Its journal is in dir/jumpgate, unless save is \"\" and appendonly is off.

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
            // Launchers take the first number for Redis' release.
            Some("-v" | "--version") => format!(
                "Redis server v={REDIS_VERSION} (jumpgate {}, in the place of redis-server)",
                env!("CARGO_PKG_VERSION")
            ),
            _ => return serve(RedisConf::of_arguments(&arguments, &read_file).map_err(Failure::Usage)?),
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

fn serve(mut conf: RedisConf) -> Result<(), Failure> {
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
    if is_protected && conf.has_tcp() {
        note("only this machine gets in, because protected-mode is on and there is no requirepass");
    }
    // With only a Unix socket, its mode limits which local users can connect. An HTTP port would be open to all of them.
    let has_http = conf.has_tcp() || is_locked;
    // As for any node, this variable puts the port beside that of HTTP.
    if let Some(port) = variable("JUMPGATE_REDIS_STANDALONE").and_then(|port| port.trim().parse().ok()) {
        conf.port = Some(port);
        conf.bind = vec!["127.0.0.1".to_owned()];
    }
    let in_root = std::env::current_dir().is_ok_and(|folder| folder.parent().is_none()) && Path::new(VOLUME).is_dir();
    let path = conf.folder.clone().unwrap_or_else(|| PathBuf::from(if in_root { VOLUME } else { "." }));
    let path = path.canonicalize().unwrap_or(path);
    let sockets = RedisSockets::bind(&conf, conf.port.unwrap_or(REDIS_PORT), HTTP_PORT)?;
    let mut config = configuration(&conf, &path, &sockets)?;
    config.cluster.journal = variable("JUMPGATE_CLUSTER_JOURNAL").map(PathBuf::from);
    let folder = Arc::new(RedisFolder::open(path, &conf, config.journal_folder(Slot(0)))?);
    config.cluster.journal.clone_from(&folder.journal);
    let config = with_variables(config)?;
    if conf.is_append_only && conf.is_fsync_always && config.cluster.accept_loss_up_to.is_some() {
        return Err(Failure::Usage(
            "appendfsync always can't be used beside JUMPGATE_CLUSTER_ACCEPT_LOSS_UP_TO, which may lose synced writes; \
             remove one of them"
                .to_owned(),
        ));
    }
    let log_format = variable("JUMPGATE_LOG_FORMAT")
        .map_or(Ok(LogFormat::Text), |name| name.parse())
        .map_err(|why| Failure::Usage(format!("JUMPGATE_LOG_FORMAT: {why}")))?;
    Ok(server::redis_server(&config, sockets, RedisServer { conf, folder, is_protected, has_http, log_format })?)
}

/// The configuration for `conf`, without the journal. Paths are relative to `folder`.
fn configuration(conf: &RedisConf, folder: &Path, sockets: &RedisSockets) -> Result<Config, Failure> {
    let mut config = Config::loopback("single", &[sockets.ports()?]);
    config.nodes[0].redis_standalone = sockets.address();
    if let Some(tls) = &conf.tls {
        config.security.tls_cert = Some(folder.join(&tls.certificate));
        config.security.tls_key = Some(folder.join(&tls.key));
        config.security.tls_client_authority = tls.client_authority.as_ref().map(|path| folder.join(path));
        // If every client over TCP needs a certificate, the HTTP port must not let the users of this machine in without.
        let allows_plain = tls.client_authority.is_none() || conf.port != Some(0);
        config.gateway.http = Some(allows_plain);
        if !allows_plain {
            config.nodes[0].advertise = config.nodes[0].advertise.replacen("http://", "https://", 1);
        }
    }
    config.gateway.socket = conf.socket.as_ref().map(|path| folder.join(path));
    config.gateway.socket_mode = conf.socket_mode;
    config.gateway.keyspace_events.clone_from(&conf.keyspace_events);
    config.limits.connections = conf.connections.unwrap_or(config.limits.connections).min(1_000_000);
    if conf.memory_bytes > 0 {
        config.limits.memory_bytes = conf.memory_bytes.max(1 << 20);
    }
    if let Some(evicts_all) = conf.evicts_all {
        config.limits.when_full = if evicts_all { WhenFull::Evict } else { WhenFull::EvictExpiring };
        config.limits.evict_in_databases = if evicts_all { EvictInDatabases::All } else { EvictInDatabases::Expiring };
    }
    Ok(config)
}
