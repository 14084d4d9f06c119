//! Runs `jumpgate import` or `export` for the node itself, through a gateway that only this command can use.
//!
//! The command is a process of its own. So its memory is free afterwards, and the kernel ends it before the node.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_gateway::service::Core;
use jumpgate_gateway::{AllListeners, Gateway, GatewayOptions, Guard, ProcessOptions};
use jumpgate_tools::run_to_end;
use rustix::fs::{Mode, OFlags};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Whether this program takes jumpgate's command line. One that embeds a node would misread the arguments.
static IS_ALLOWED: AtomicBool = AtomicBool::new(false);

/// Notes that this program takes jumpgate's command line.
pub(crate) fn allow_subcommands() {
    IS_ALLOWED.store(true, Ordering::Relaxed);
}

/// Full access for the clients with this password, and none for others.
pub(super) fn only(password: &str) -> Result<Access, String> {
    let line = access::line("default", Role::Admin, &[], password)?;
    Access::parse(line.as_bytes()).map_err(|error| error.to_string())
}

/// The command `name` of this program, for the databases of a node.
pub(super) fn command(name: &str) -> io::Result<Command> {
    if !IS_ALLOWED.load(Ordering::Relaxed) {
        return Err(io::Error::other("the node is a part of another program"));
    }
    // After an upgrade of the package, only the link still leads to the running program.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| PathBuf::from("/proc/self/exe")));
    command.arg0("jumpgate").args([name, "--standalone", "--timeout", "60s"]);
    command
        .env_remove("JUMPGATE_CACERT")
        .env_remove("JUMPGATE_CLIENT_CERT")
        .env_remove("JUMPGATE_CLIENT_KEY")
        .stdin(Stdio::null());
    #[allow(unsafe_code, reason = "the standard library has no safe way to do that")]
    // SAFETY: these are plain system calls, which allocate nothing and install no handler.
    unsafe {
        command.pre_exec(|| {
            // A signal often goes to all processes of a group or a service. The node decides when the command ends.
            for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM] {
                libc::signal(signal, libc::SIG_IGN);
            }
            #[cfg(target_os = "linux")]
            rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
            if let Ok(file) = rustix::fs::open(c"/proc/self/oom_score_adj", OFlags::WRONLY, Mode::empty()) {
                _ = rustix::io::write(file, b"1000");
            }
            Ok(())
        });
    }
    Ok(command)
}

/// Runs `command` against `core`, whose usual gateway has these `options`. Dropping the future ends the command.
pub(super) async fn run(mut command: Command, core: Arc<dyn Core>, options: &GatewayOptions) -> io::Result<ExitStatus> {
    let token = access::token_of(rand::random());
    let listener = TcpListener::bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).await?;
    command.env("JUMPGATE_URL", format!("http://{}", listener.local_addr()?)).env("JUMPGATE_TOKEN", &token);
    let mut listeners = AllListeners::default();
    listeners.http = Some(listener);
    let mut process = ProcessOptions::default();
    process.never_redirects = true;
    let options = GatewayOptions {
        guard: Arc::new(Guard::new(only(&token).map_err(io::Error::other)?)),
        value_bytes_max: options.value_bytes_max,
        string_bytes_max: options.string_bytes_max,
        key_bytes_max: options.key_bytes_max,
        pool: options.pool.clone(),
        ..GatewayOptions::default()
    };
    let closing = CancellationToken::new();
    tokio::spawn(Gateway::serve_in(process, listeners, core, options, closing.clone()));
    let _closed_at_end = closing.drop_guard();
    run_to_end(&mut command).await
}
