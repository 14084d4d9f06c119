//! Receives the source's commands into a temporary file, however slowly they are applied, and connects again if the link breaks.
//!
//! A Redis drops a replica that reads too slowly, and loading a snapshot may take minutes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jumpgate_types::api::follow::Position;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval, sleep, timeout};

use super::link::{self, Link, LinkError, SILENCE_MAX, Start};
use crate::atomic_file::unnamed_file;
use crate::import::redis_server::Server;

const ACKNOWLEDGE_EVERY: Duration = Duration::from_millis(250);
/// The pause before the next connection. It is short, because the source keeps only 1 MB of commands by default.
pub(super) const CONNECT_EVERY: Duration = Duration::from_millis(100);
/// The most bytes that are taken at once.
const PIECE_BYTES: u64 = 1 << 20;

/// The commands that have arrived, and the task that receives more.
pub(super) struct Spool {
    shared: Arc<Shared>,
    task: JoinHandle<Result<(Link, Start), LinkError>>,
}

struct Shared {
    state: Mutex<State>,
    arrived: Notify,
    /// An acknowledgement is due before its time.
    asked: Notify,
}

/// What the receiving task and the applying one share.
pub(super) struct State {
    file: File,
    /// The bytes in the file that were written, and taken.
    written: u64,
    taken: u64,
    /// The end of what has arrived.
    pub(super) received: Position,
    /// The offset that is acknowledged to the source.
    pub(super) acknowledged: u64,
    /// Why the link is broken, if it is.
    pub(super) trouble: Option<String>,
}

impl Spool {
    /// Begins to receive the commands after `place` from `link`.
    pub(super) fn start(server: Arc<Server>, link: Link, place: Position) -> Result<Self, LinkError> {
        let file = unnamed_file(&std::env::temp_dir()).map_err(link::no_room)?;
        let state = State { file, written: 0, taken: 0, received: place, acknowledged: 0, trouble: None };
        let shared = Arc::new(Shared { state: Mutex::new(state), arrived: Notify::new(), asked: Notify::new() });
        Ok(Self { task: tokio::spawn(receive(server, link, Arc::clone(&shared))), shared })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state()
    }

    /// Sends [`State::acknowledged`] to the source at once.
    pub(super) fn acknowledge_now(&self) {
        self.shared.asked.notify_one();
    }

    /// The next bytes. They are none if none arrive within `patience`.
    pub(super) async fn take(&self, patience: Duration) -> Result<Vec<u8>, LinkError> {
        if self.state().written == 0 {
            _ = timeout(patience, self.shared.arrived.notified()).await;
        }
        self.state().take().map_err(link::no_room)
    }

    /// If all is taken and no more will arrive: the link on which the source sends a new snapshot, or why there is none.
    pub(super) async fn end(&mut self) -> Option<Result<(Link, Start), LinkError>> {
        let has_ended = self.task.is_finished() && self.state().written == 0;
        if has_ended { Some((&mut self.task).await.expect("receiving doesn't panic")) } else { None }
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.written)?;
        self.written += bytes.len() as u64;
        self.received.offset += bytes.len() as u64;
        Ok(())
    }

    /// The file begins anew whenever all is taken, so it grows only during a lag.
    fn take(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (self.written - self.taken).min(PIECE_BYTES) as usize];
        self.file.read_exact_at(&mut bytes, self.taken)?;
        self.taken += bytes.len() as u64;
        if self.taken == self.written {
            if self.written > PIECE_BYTES {
                self.file.set_len(0)?;
            }
            (self.written, self.taken) = (0, 0);
        }
        Ok(bytes)
    }
}

/// Receives commands until the source can't go on where a broken link has ended.
async fn receive(server: Arc<Server>, mut link: Link, shared: Arc<Shared>) -> Result<(Link, Start), LinkError> {
    loop {
        let mut error = receive_until_broken(link, &shared).await;
        link = loop {
            let LinkError::Broken(why) = error else { return Err(error) };
            shared.state().trouble = Some(why);
            sleep(CONNECT_EVERY).await;
            let place = shared.state().received.clone();
            match connect(&server, Some(&place)).await {
                Ok((link, Start::Continues(stream))) => {
                    let mut state = shared.state();
                    (state.received.stream, state.trouble) = (stream, None);
                    break link;
                }
                Ok(with_snapshot) => return Ok(with_snapshot),
                Err(next) => error = next,
            }
        };
    }
}

/// Opens a link for the commands after `place`, or for a snapshot.
pub(super) async fn connect(server: &Server, place: Option<&Position>) -> Result<(Link, Start), LinkError> {
    let mut link = Link::open(server).await?;
    link.sync(place).await.map(|start| (link, start))
}

async fn receive_until_broken(mut link: Link, shared: &Shared) -> LinkError {
    let (mut ticks, mut heard_at) = (interval(ACKNOWLEDGE_EVERY), Instant::now());
    loop {
        let pushed = tokio::select! {
            bytes = link.received() => Some(bytes.and_then(|bytes| {
                shared.state().push(bytes).map(|()| bytes.len()).map_err(link::no_room)
            })),
            _ = ticks.tick() => None,
            () = shared.asked.notified() => None,
        };
        let acknowledged = shared.state().acknowledged;
        let result = match pushed {
            Some(pushed) => pushed.map(|count| {
                link.consume(count);
                heard_at = Instant::now();
                shared.arrived.notify_one();
            }),
            None if heard_at.elapsed() > SILENCE_MAX => Err(link::silent()),
            None => link.acknowledge(acknowledged).await,
        };
        if let Err(error) = result {
            return error;
        }
    }
}
