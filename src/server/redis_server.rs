//! Runs one node in the place of `redis-server`.
//!
//! ```text
//! the journal, or Redis' files ─▶ clients, and saves ─▶ SIGTERM or SHUTDOWN ─▶ no clients ─▶ the last save ─▶ the node stops
//! ```
//!
//! | file | job |
//! |---|---|
//! | `sockets` | listens on the addresses of `bind` |
//! | `launch` | `daemonize`, `logfile`, `pidfile` and `supervised` |
//! | `saves` | decides when to save |
//! | `folder` | chooses the file to load, and puts a save in place |
//! | `data_file`, `known_files` | one of Redis' files; the list of those that belong to the journal |
//! | `history`, `journal_files` | where the journal stood at each save; how far it goes now |
//! | `earlier_journal` | saves the data of a journal that the settings have turned off |

mod data_file;
mod earlier_journal;
mod folder;
mod history;
mod journal_files;
mod known_files;
mod launch;
mod saves;
mod sockets;

use std::io;
use std::net::TcpListener;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::renames::Renames;
use jumpgate_gateway::{GatewayOptions, ProcessOptions, RedisProcess as _};
use jumpgate_tools::note;
use jumpgate_types::base::Slot;
use tokio::signal::unix::SignalKind;
use tokio::time::timeout;
use tracing::{Level, warn};

use self::data_file::DataFile;
use self::earlier_journal::EarlierJournal;
pub(crate) use self::folder::RedisFolder;
use self::folder::Source;
use self::launch::Launch;
use self::saves::Saves;
pub(crate) use self::sockets::RedisSockets;
use super::memory_plan::MemoryPlan;
use super::rdb_export::Exporter;
use super::sockets::ClientSockets;
use super::stdout::LeaderLines;
use super::{
    LogFormat, Server, ServerError, Sockets, dev, hangup, open_files, options, stop_signal, subcommand,
    until_told_again, workers,
};
use crate::config::Config;
use crate::config::redis_conf::RedisConf;
use crate::logging::{self, Lines};
use crate::runtime::EventSink;

/// Redis loads this much before it first answers `LOADING`. So the launchers of small servers don't expect that answer.
const SILENT_LOAD_BYTES: u64 = 2 << 20;
/// How long clients wait for the node to be ready. A node that waits for its operator has to answer then.
const READY_PATIENCE: Duration = Duration::from_secs(3);
/// How long a stop waits for clients. Most of a container's ten seconds are for the last save.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// What the node needs beside its configuration.
pub(crate) struct RedisServer {
    pub(crate) conf: RedisConf,
    pub(crate) folder: Arc<RedisFolder>,
    /// Whether clients of other machines are refused.
    pub(crate) is_protected: bool,
    /// Whether HTTP is served, too.
    pub(crate) has_http: bool,
    pub(crate) log_format: LogFormat,
}

/// What a start has found in its folder.
enum Found<'a> {
    Source(Source<'a>),
    /// The source is chosen once this journal's data is saved.
    EarlierJournal(Box<EarlierJournal>),
}

/// Runs the only node of `config` until SIGINT, SIGTERM or `SHUTDOWN`. No other thread may run yet.
pub(crate) fn redis_server(config: &Config, sockets: RedisSockets, redis: RedisServer) -> Result<(), ServerError> {
    for name in &redis.conf.without_value {
        note(&format!("warning: {name} is left out, because it has no value, as if a variable were not set"));
    }
    // The folder and the sockets may refuse the start, which a daemon could no longer tell its launcher.
    let mut notes = Vec::new();
    let folder = Arc::clone(&redis.folder);
    let found = match EarlierJournal::find(&folder, &redis.conf, config, &mut notes)? {
        Some(journal) => Found::EarlierJournal(Box::new(journal)),
        None => Found::Source(folder.prepare(config, &mut notes)?),
    };
    let sockets = sockets.complete(config)?;
    let launch = Launch::begin(&redis.conf, &redis.folder.path, config.redis_socket(Slot(0)));
    let launch = launch.map_err(ServerError::system("going into the background"))?;
    let level = redis.conf.log_level.and_then(|level| level.parse().ok()).unwrap_or(Level::WARN);
    let _log = logging::start_logging(redis.log_format, level);
    hangup::survive()?;
    let (out, _printed) = Lines::to_stdout();
    open_files::raise();
    notes.iter().for_each(|line| out.print(&redis.log_format.printed(line)));
    let result = workers::run(workers::count(config, 1), redis.run(config, sockets, found, &launch, out));
    // A launcher starts the next server when the file with the process ID is gone, so the folder's lock goes first.
    drop(folder);
    drop(launch);
    result
}

impl RedisServer {
    async fn run(
        mut self,
        config: &Config,
        mut sockets: Sockets,
        found: Found<'_>,
        launch: &Launch,
        out: Lines,
    ) -> Result<(), ServerError> {
        let signal = stop_signal().map_err(ServerError::system("waiting for signals"))?;
        let log_format = self.log_format;
        let print = |line: &str| out.print(&log_format.printed(line));
        let mut config = config.clone();
        let source = match found {
            Found::Source(source) => source,
            Found::EarlierJournal(journal) => {
                match Box::pin(journal.retire()).await {
                    Ok(line) => print(&line),
                    Err(line) => {
                        warn!("{line}");
                        self.folder = journal.folder;
                        config = journal.config;
                    }
                }
                self.folder.prepare(&config, &mut Vec::new())?
            }
        };
        let config = &config;
        let mut clients = std::mem::take(&mut sockets.clients);
        clients.gateway.take_if(|_| !self.has_http);
        let introduction = self.introduction(config, &clients);
        let memory = MemoryPlan::find(config, 1);
        memory.log("the node");
        let leaders = LeaderLines::to(out.clone(), self.log_format);
        let events: EventSink = Arc::new(move |event, options| leaders.tell(event, options));
        let (server, mut gateway) =
            Server::start_without_clients(options(config, Slot(0), &memory), config, &memory, sockets, events)?;
        let (saves, process) = self.equip(config, &server, &mut gateway)?;
        let mut told_to_stop = pin!(async {
            tokio::select! {
                kind = signal => self.conf.signals_save[usize::from(kind == SignalKind::terminate())],
                shutdown = saves.shutdown.wait() => shutdown.saves,
            }
        });
        let mut waiting = Some(clients);
        let let_in = |clients| server.serve_clients(config, gateway.clone(), process.clone(), clients);
        if let Source::File(file) = source {
            let others = self.folder.files().into_iter().filter(|other| *other != file && !other.parts().is_empty());
            others.for_each(|other| print(&format!("{} isn't read", other.path.display())));
            print(&format!("loading {}", file.path.display()));
            // FTP has no way to make its clients wait.
            waiting
                .take_if(|clients| file.bytes() > SILENT_LOAD_BYTES && clients.ftp.is_none())
                .map(let_in)
                .transpose()?;
            tokio::select! {
                loaded = self.load(file, &server, &gateway, &memory, &saves) => loaded?,
                // The next start loads the file again.
                _ = &mut told_to_stop => return Ok(()),
            }
        }
        _ = timeout(READY_PATIENCE, dev::until_ready(std::slice::from_ref(&server))).await;
        if let Err(error) = self.folder.set_append_only(self.conf.is_append_only) {
            warn!(
                "{} can't be written, so Redis can't tell whether it is old: {error}",
                self.folder.aof.path.display()
            );
        }
        if let (Source::Journal, Some(journal), true) = (&source, &self.folder.journal, self.folder.rdb.path.exists()) {
            let (rdb, journal) = (self.folder.rdb.path.display(), journal.display());
            print(&format!(
                "{rdb} isn't read, because the server continues with its journal. To go back to that file, move {journal} away"
            ));
        }
        saves.on_loaded(matches!(source, Source::Journal));
        waiting.map(let_in).transpose()?;
        let serving = async {
            dev::until_ready(std::slice::from_ref(&server)).await;
            print(&introduction);
            launch.notify("STATUS=Ready to accept connections\nREADY=1\n");
            tokio::join!(Arc::clone(&saves).save_when_due(), saves.watch_folder());
        };
        let asked = tokio::select! {
            asked = told_to_stop => asked,
            () = serving => None,
        };
        launch.notify("STOPPING=1\n");
        let saved = self.save_at_end(&server, &saves, asked, print).await;
        dev::stop(vec![server], config).await.and(saved)
    }

    /// Gives the node Redis' password and names of commands, and makes the services for its gateway.
    fn equip(
        &self,
        config: &Config,
        server: &Server,
        gateway: &mut GatewayOptions,
    ) -> Result<(Arc<Saves>, ProcessOptions), ServerError> {
        if let Some(password) = &self.conf.password {
            gateway.guard.replace(subcommand::only(password).map_err(ServerError::Refused)?);
        }
        gateway.drain_timeout = DRAIN_TIMEOUT;
        // Saves have their own, so that they don't wait for a slow `redis-cli --rdb`.
        let exporter = Exporter::for_saves(config, server, gateway, &self.folder.path);
        let points = self.conf.save_points.clone().unwrap_or_default();
        let saves = Arc::new(Saves::new(Arc::clone(&self.folder), exporter, Arc::clone(&server.engine), points));
        saves.set_stops_for_saves(!self.conf.ignores_failed_saves);
        let mut process = ProcessOptions::default();
        process.exporter = Some(Exporter::new(config, server, gateway, Some(&self.folder.path)));
        process.redis_server = Some(Arc::<Saves>::clone(&saves));
        process.renames = Arc::new(self.conf.renames.clone());
        if self.conf.is_fsync_always {
            process.is_fsync_always = Some(Arc::new(true.into()));
        }
        process.is_protected = self.is_protected;
        process.loading = Some(saves.loading.clone());
        server.engine.set_renames(Arc::clone(&process.renames));
        Ok((saves, process))
    }

    /// Imports `file`. Returns when the journal has its keys.
    async fn load(
        &self,
        file: &DataFile,
        server: &Server,
        gateway: &GatewayOptions,
        memory: &MemoryPlan,
        saves: &Saves,
    ) -> Result<(), ServerError> {
        dev::until_ready(std::slice::from_ref(server)).await;
        // Redis loads its files whatever `maxmemory` says, too.
        server.engine.set_loading_bytes(memory.usable_bytes());
        let importing = async {
            let mut command = subcommand::command("import")?;
            command.args((*file != self.folder.rdb).then_some("--append-only"));
            command.arg(file.manifest().filter(|manifest| manifest.exists()).as_ref().unwrap_or(&file.path));
            command.env(Renames::VARIABLE, self.conf.renames.to_variable());
            subcommand::run(command, server.core(), gateway).await
        };
        if !importing.await.map_err(ServerError::system("running `jumpgate import`"))?.success() {
            return Err(ServerError::Refused(format!(
                "{} can't be loaded whole, as the lines above say. It stays as it is. If memory is short, give the process more. If a \
                 command is the cause, run BGREWRITEAOF in Redis first. To start without the file, move it away",
                file.path.display()
            )));
        }
        server.engine.set_loading_bytes(0);
        let stretch = saves.until_load_is_journaled().await;
        self.folder.note_loaded(file, stretch).map_err(ServerError::system("noting that Redis' files are loaded"))
    }

    /// Sends the clients away and saves, if the stop has `asked` for that, or the settings do.
    async fn save_at_end(
        &self,
        server: &Server,
        saves: &Saves,
        asked: Option<bool>,
        print: impl Fn(&str),
    ) -> Result<(), ServerError> {
        saves.running.cancel();
        if !saves.saves_at_end(asked) {
            return Ok(());
        }
        print(&format!("saving {} before the end", self.folder.rdb.path.display()));
        let saving = async {
            server.close_gateway().await;
            saves.save_at_end().await
        };
        let saved = tokio::select! {
            saved = saving => saved,
            Ok(()) = until_told_again() => Err(io::Error::other("a second signal has ended the save")),
        };
        saved.map(|()| print("DB saved on disk")).map_err(ServerError::system(match self.folder.journal {
            Some(_) => "Redis' files lack the last writes, which are only in the journal",
            None => "Redis' files lack the last writes",
        }))
    }

    /// Where clients get in, and where the data is. Scripts wait for Redis' words in the last line.
    fn introduction(&self, config: &Config, clients: &ClientSockets) -> String {
        let plain = clients.more_standalone.iter().flat_map(TcpListener::local_addr).map(|at| at.to_string());
        let secured = clients.tls_standalone.iter().flat_map(TcpListener::local_addr).map(|at| format!("{at} (TLS)"));
        let socket = config.redis_socket(Slot(0)).map(|path| path.display().to_string());
        let places: Vec<String> = plain.chain(secured).chain(socket).collect();
        let is_locked = self.conf.password.is_some() || config.security.tokens_file.is_some();
        let access = if is_locked { "with a password" } else { "without a password" };
        let data = match &self.folder.journal {
            Some(journal) => format!("in memory, and in {}", journal.display()),
            None => "only in memory".to_owned(),
        };
        let http = match self.has_http {
            true => format!("; `jumpgate status` and the dashboard are at {}", config.nodes[0].advertise),
            false => String::new(),
        };
        format!(
            "jumpgate {} serves as one Redis server at {}, {access}\nits data is {data}{http}\nReady to accept connections",
            env!("CARGO_PKG_VERSION"),
            places.join(" and ")
        )
    }
}
