//! What launchers expect of `redis-server`: a daemon, files with its log and its process ID, and messages to systemd.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use jumpgate_tools::note;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::config::redis_conf::RedisConf;

/// Where a daemon writes its ID without the setting `pidfile`.
const USUAL_PID_FILE: &str = "/var/run/redis.pid";

/// The running server, as its launcher sees it. Its file with the process ID and its Unix socket go with this value.
pub(super) struct Launch {
    files: Vec<PathBuf>,
    /// systemd's socket, if the server is supervised.
    supervisor: Option<OsString>,
}

impl Launch {
    /// Does what `conf` asks for, with paths relative to `folder`. No other thread may run yet.
    pub(super) fn begin(conf: &RedisConf, folder: &Path, socket: Option<PathBuf>) -> io::Result<Self> {
        let supervisor = std::env::var_os("NOTIFY_SOCKET").filter(|_| conf.is_supervised);
        // A container ends with its first process.
        let is_daemon = conf.is_daemon && supervisor.is_none() && std::process::id() != 1;
        let log = conf.log_file.as_ref().and_then(|path| {
            let opened = OpenOptions::new().append(true).create(true).open(folder.join(path));
            opened.inspect_err(|error| note(&format!("logfile {} is ignored: {error}", path.display()))).ok()
        });
        detach(is_daemon, log)?;
        let pid_file =
            conf.pid_file.as_ref().map(|path| folder.join(path)).or(is_daemon.then(|| USUAL_PID_FILE.into()));
        // Redis goes on without this file, too.
        let pid_file = pid_file.filter(|path| {
            let written = fs::write(path, format!("{}\n", std::process::id()));
            written.inspect_err(|error| note(&format!("pidfile {} is ignored: {error}", path.display()))).is_ok()
        });
        Ok(Self { files: socket.into_iter().chain(pid_file.filter(|path| path.is_file())).collect(), supervisor })
    }

    /// Sends a `state` such as `READY=1` to systemd, if the server is supervised.
    pub(super) fn notify(&self, state: &str) {
        let Some(mut name) = self.supervisor.clone().map(OsString::into_vec) else { return };
        // That is how the variable names an abstract socket.
        if let Some(first @ b'@') = name.first_mut() {
            *first = 0;
        }
        let sent = SockAddr::unix(OsString::from_vec(name))
            .and_then(|address| Socket::new(Domain::UNIX, Type::DGRAM, None)?.send_to(state.as_bytes(), &address));
        if let Err(error) = sent {
            tracing::warn!("systemd can't be told how the server is: {error}");
        }
    }
}

impl Drop for Launch {
    fn drop(&mut self) {
        self.files.iter().for_each(|path| _ = fs::remove_file(path));
    }
}

/// Goes on in the background if `is_daemon`, and prints to `log` if there is one.
#[allow(unsafe_code, reason = "the standard library can neither fork nor replace stdout")]
fn detach(is_daemon: bool, log: Option<File>) -> io::Result<()> {
    let checked = |result| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) };
    if is_daemon {
        // SAFETY: this is the only thread, so the new process inherits no lock that another thread holds.
        checked(unsafe { libc::daemon(1, 0) })?;
    }
    if let Some(log) = log {
        for stream in [libc::STDOUT_FILENO, libc::STDERR_FILENO] {
            // SAFETY: both descriptors are open, and stay so.
            checked(unsafe { libc::dup2(log.as_raw_fd(), stream) })?;
        }
    }
    Ok(())
}
