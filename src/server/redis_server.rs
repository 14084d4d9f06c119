//! Runs one node in the place of `redis-server`. Clients get in only after the files that Redis has left are loaded.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_gateway::service::Core as _;
use jumpgate_gateway::{Gateway, GatewayOptions, Guard};
use jumpgate_tools::run_to_end;
use jumpgate_types::base::Slot;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::Level;

use super::memory_plan::MemoryPlan;
use super::redis_files::RedisFiles;
use super::sockets::ClientSockets;
use super::stdout::LeaderLines;
use super::{LogFormat, Server, ServerError, dev, hangup, open_files, options, stop_signal, workers};
use crate::config::Config;
use crate::logging::{self, Lines};
use crate::net::listen;
use crate::runtime::EventSink;

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long the journal may take to have the loaded data without a warning.
const SYNC_PATIENCE: Duration = Duration::from_secs(30);

/// What the node needs beside its configuration.
pub(crate) struct RedisServer {
    pub(crate) files: RedisFiles,
    /// The password of all clients.
    pub(crate) password: Option<String>,
    /// Whether HTTP is served, too.
    pub(crate) has_http: bool,
    pub(crate) log: (LogFormat, Level),
}

/// Runs the only node of `config` until SIGINT or SIGTERM.
pub(crate) fn redis_server(mut config: Config, redis: RedisServer) -> Result<(), ServerError> {
    let RedisServer { files, password, has_http, log: (format, level) } = redis;
    let _log = logging::start_logging(format, level);
    hangup::survive()?;
    let mut sockets = dev::bind_alone(&mut config)?;
    let mut clients = std::mem::take(&mut sockets.clients);
    clients.gateway.take_if(|_| !has_http);
    let (out, _printed) = Lines::to_stdout();
    let print = |line: &str| out.print(&format.printed(line));
    let (to_load, notes) = files.prepare()?;
    notes.iter().for_each(|note| print(note));
    open_files::raise();
    let memory = MemoryPlan::find(&config, 1);
    memory.log("the node");
    workers::run(workers::count(&config, 1), async {
        let mut signal = pin!(stop_signal().map_err(ServerError::system("waiting for signals"))?);
        let leaders = LeaderLines::to(out.clone(), format);
        let events: EventSink = Arc::new(move |event, options| leaders.tell(event, options));
        let (server, gateway) =
            Server::start_without_clients(options(&config, Slot(0), &memory), &config, &memory, sockets, events)?;
        if let Some(password) = &password {
            gateway.guard.replace(only(password)?);
        }
        if let Some(path) = to_load {
            print(&format!("loading {}", path.display()));
            tokio::select! {
                loaded = load(&server, gateway.clone(), path) => loaded?,
                // The next start loads the file again.
                () = &mut signal => return Ok(()),
            }
            files.note_loaded().map_err(ServerError::system("noting that Redis' files are loaded"))?;
        }
        let servers = vec![server];
        servers[0].serve_clients(&config, gateway, clients)?;
        let told = async {
            dev::until_ready(&servers).await;
            print(&introduction(&config, password.is_some(), has_http));
        };
        super::until_signalled_beside(signal, told).await;
        dev::stop(servers, &config).await
    })
}

/// Full access for the clients with this password, and none for others.
fn only(password: &str) -> Result<Access, ServerError> {
    let line = access::line("default", Role::Admin, &[], password).map_err(ServerError::Refused)?;
    Access::parse(line.as_bytes()).map_err(|error| ServerError::Refused(error.to_string()))
}

/// Runs `jumpgate import` for `path`, through a gateway that only it can use. Returns when the journal has the keys.
async fn load(server: &Server, options: GatewayOptions, path: &Path) -> Result<(), ServerError> {
    dev::until_ready(std::slice::from_ref(server)).await;
    let (token, listener) =
        (access::token_of(rand::random()), listen::tcp("the import of Redis' files", "127.0.0.1:0")?);
    let url = format!("http://{}", listener.local_addr().map_err(ServerError::system("reading a socket's address"))?);
    let sockets = ClientSockets { gateway: Some(listener), ..ClientSockets::default() }.register();
    let (listeners, _) = sockets.map_err(ServerError::system("watching the gateway's listeners"))?;
    let options = GatewayOptions { guard: Arc::new(Guard::new(only(&token)?)), tls: None, http: true, ..options };
    let closing = CancellationToken::new();
    let gateway = tokio::spawn(Gateway::serve_on(listeners, server.core(), options, closing.clone()));
    let imported = import(path, &url, &token).await.map_err(ServerError::system("running `jumpgate import`"));
    closing.cancel();
    _ = gateway.await;
    if !imported? {
        return Err(ServerError::Refused(format!(
            "{} can't be loaded whole, as the lines above say. It stays as it is. If memory is short, raise maxmemory. If a command \
             is the cause, run BGREWRITEAOF in Redis first. To start without the file, move it away",
            path.display()
        )));
    }
    let (loaded_at, mut has_warned) = (Instant::now(), false);
    loop {
        // In this order, so that the writes seem no older than they are.
        let (age, journal) = (loaded_at.elapsed(), server.engine.journal());
        if server.keeper.is_none() || journal.behind_ms.first().is_some_and(|ms| Duration::from_millis(*ms) <= age) {
            return Ok(());
        }
        if age > SYNC_PATIENCE && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!("clients get in once the journal has the loaded keys, and it doesn't have them yet");
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Returns whether the import has stored all. It is a process of its own, so that its memory is free afterwards.
async fn import(path: &Path, url: &str, token: &str) -> std::io::Result<bool> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0("jumpgate").args(["import", "--url", url, "--timeout", "60s", "--standalone", "--"]).arg(path);
    hangup::ignore_in(&mut command);
    Ok(run_to_end(command.env("JUMPGATE_TOKEN", token).env_remove("JUMPGATE_CACERT")).await?.success())
}

/// Where clients get in, and where the data is. Scripts wait for Redis' words in the last line.
fn introduction(config: &Config, has_password: bool, has_http: bool) -> String {
    let node = &config.nodes[0];
    let tcp = node.redis_standalone.iter().map(ToString::to_string);
    let places: Vec<String> = tcp.chain(config.redis_socket(Slot(0)).map(|path| path.display().to_string())).collect();
    let access =
        if has_password || config.security.tokens_file.is_some() { "with a password" } else { "without a password" };
    let data = config
        .journal_folder(Slot(0))
        .map_or_else(|| "only in memory".to_owned(), |it| format!("in memory, and in {}", it.display()));
    let http = if has_http {
        format!("; `jumpgate status` and the dashboard are at {}", node.advertise)
    } else {
        String::new()
    };
    format!(
        "jumpgate {} serves as one Redis server at {}, {access}\nits data is {data}{http}\nReady to accept connections",
        env!("CARGO_PKG_VERSION"),
        places.join(" and ")
    )
}
