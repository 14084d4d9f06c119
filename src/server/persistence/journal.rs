//! Loads a node's journal, and runs its thread. `jumpgate_core::journal` decides what is written, synced and deleted.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use jumpgate_core::journal::{self, Files, Flaw, Journal, JournalOptions, Loaded, Survivor};
use jumpgate_core::keep::{KeptError, Storage};
use jumpgate_gateway::service::Core as _;
use jumpgate_types::base::Slot;
use tracing::{error, info, warn};

use super::journal_folder::{JournalFolder, JournalPaths};
use super::{free_space, private_files};
use crate::config::Config;
use crate::runtime::{Engine, ReplayDefragmenter, sweeps, unix_ms};
use crate::server::ServerError;

/// How long the thread sleeps after a step, so that changes are written in batches, unless clients wait for the disk. A
/// process that is killed loses the changes of that time.
const BATCH_INTERVAL: Duration = Duration::from_millis(4);
/// How much a file may exceed twice the size of the data. Without it, a small data set with many writes would be
/// rewritten all the time.
const SLACK_BYTES: u64 = 16 << 20;
/// The most changes that may wait for the disk: a second of the fastest writes. A small pool gives a quarter of its
/// size.
const QUEUE_BYTES_MAX: u64 = 128 << 20;
/// How often a starting node logs that it is still reading its journal.
const LOADING_LOGGED_EVERY: Duration = Duration::from_secs(10);
/// How long an ending node waits for its disk.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How many bytes of changes may wait for the journal of a node with this memory pool.
pub(in crate::server) fn journal_queue_bytes(pool_bytes: u64) -> usize {
    (pool_bytes / 4).min(QUEUE_BYTES_MAX) as usize
}

/// Loads, runs and closes one node's journal.
#[derive(Debug)]
pub(super) struct Journaler {
    node: String,
    pub(super) paths: JournalPaths,
    /// See [`private_files::open`].
    is_trusted: bool,
    running: Mutex<Option<Running>>,
}

#[derive(Debug)]
struct Running {
    thread: Thread,
    should_close: Arc<AtomicBool>,
    /// Receives whether the last changes are on the disk, when the thread ends.
    closed: Receiver<bool>,
}

impl Journaler {
    /// The journaler of the node in `slot`; `None` if `[cluster] journal` isn't set.
    pub(super) fn of(config: &Config, slot: Slot) -> Option<Self> {
        let node = config.nodes.get(slot.index())?.id.clone();
        let paths = JournalPaths::new(config.journal_folder(slot)?, &node);
        Some(Self { paths, is_trusted: config.cluster.trust_folders, node, running: Mutex::default() })
    }

    /// Checks that a file can be written to the journal's folder, and that the next start would accept it. Changes
    /// nothing.
    ///
    /// # Errors
    /// If either fails.
    pub(super) fn check(&self) -> Result<(), ServerError> {
        let folder = &self.paths.folder;
        // Probe the nearest existing folder: one that the check created might belong to the wrong user.
        let existing = folder.ancestors().find(|folder| folder.symlink_metadata().is_ok()).unwrap_or(".".as_ref());
        self.warn_if_on_tmpfs(existing);
        self.probe(existing)
    }

    /// Refuses a folder in which this node has never written a journal, and can't write one. A node whose disk fails
    /// later does start, because the cluster needs it.
    ///
    /// # Errors
    /// For such a folder.
    pub(super) fn require_folder(&self) -> Result<(), ServerError> {
        if self.paths.has_files() { Ok(()) } else { self.probe(&self.paths.folder) }
    }

    fn probe(&self, folder: &Path) -> Result<(), ServerError> {
        let path = folder.join(format!("check-{}-{}.probe", self.node, std::process::id()));
        let probed = private_files::replace(&path).and_then(|mut file| {
            let written =
                private_files::require_private(&file, self.is_trusted).and_then(|()| file.write_all(b"probe"));
            written.and(std::fs::remove_file(&path))
        });
        probed.map_err(|error| {
            let folder = &self.paths.folder;
            let why = private_files::with_remedy(&error, folder);
            ServerError::Refused(format!("[cluster] journal: {} can't be used: {why}", folder.display()))
        })
    }

    fn warn_if_on_tmpfs(&self, folder: &Path) {
        if free_space::is_on_tmpfs(folder) {
            warn!(
                "[cluster] journal: {} is in memory. It counts against the node's limit, and doesn't survive a power cut",
                self.paths.folder.display()
            );
        }
    }

    /// Gives `storage` the best copies of the journal and of the `survivor` or the kept file, and starts the thread of
    /// a new journal. Also returns why the kept file can't be used, if so.
    ///
    /// # Errors
    /// If a thread can't be started.
    pub(super) fn load(
        &self,
        storage: &mut dyn Storage,
        survivor: Option<Survivor>,
        engine: &Arc<Engine>,
    ) -> io::Result<(Files, Option<KeptError>)> {
        self.close();
        let _watch = self.watch_loading();
        let mut disk = JournalFolder::new(self.paths.clone(), self.is_trusted)?;
        let begun = Instant::now();
        disk.alarm = Arc::clone(&engine.journal_link().alarm);
        disk.defragmenter = Some(ReplayDefragmenter::new(Arc::clone(engine)));
        let size = |number: &u64| self.paths.file(number).metadata().map_or(0, |metadata| metadata.len());
        let bytes = HumanBytes(self.paths.numbers().iter().map(size).sum());
        if bytes.0 >= 2 * SLACK_BYTES {
            info!("{} reads its journal, {bytes}", self.node);
        }
        let options = JournalOptions::of(engine.options(), engine.node(), engine.now(), SLACK_BYTES);
        let Loaded { files, kept_error, flaws, journal } = match survivor {
            Some(survivor) => journal::load_survivor(survivor, storage, &mut disk, options, engine.now(), unix_ms()),
            None => journal::load(storage, &mut disk, options, engine.now(), unix_ms()),
        };
        for (number, flaw) in flaws {
            let path = if number == 0 { self.paths.folder.clone() } else { self.paths.file(number) };
            if flaw.hides_data() {
                error!("[cluster] journal: {} is read only as far as it is sound: {flaw}", path.display());
            } else if let Flaw::Unsynced(_) = flaw {
                warn!("[cluster] journal: {} may not be on the disk as it was read: {flaw}", path.display());
            } else {
                warn!("[cluster] journal: {} is read as far as it was written: {flaw}", path.display());
            }
        }
        match &files.report.holdings {
            Some(holdings) if files.has_inherited => info!(
                "{} has copies of {} partitions from its journal ({bytes}), last written {} ago and read within {:.1?}",
                self.node,
                holdings.copies.iter().flatten().count(),
                humantime::format_duration(Duration::from_secs(holdings.age(unix_ms()).as_secs())),
                begun.elapsed()
            ),
            _ => info!("{} begins a journal in {}", self.node, self.paths.folder.display()),
        }
        self.warn_if_on_tmpfs(&self.paths.folder);
        self.start(journal, disk, Arc::clone(engine))?;
        Ok((files, kept_error))
    }

    /// Logs that the node still loads, until the result is dropped. A disk may hang without an error.
    fn watch_loading(&self) -> Sender<()> {
        let (watch, ended) = channel();
        let node = self.node.clone();
        let folder = self.paths.folder.clone();
        let _ = thread::Builder::new().name("journal-watch".to_owned()).spawn(move || {
            while ended.recv_timeout(LOADING_LOGGED_EVERY) == Err(RecvTimeoutError::Timeout) {
                warn!(
                    "{node} still reads its journal in {}. If that disk hangs, kill the node, and start it without \
                     `[cluster] journal`",
                    folder.display()
                );
            }
        });
        watch
    }

    fn start(&self, journal: Journal, disk: JournalFolder, engine: Arc<Engine>) -> io::Result<()> {
        let should_close = Arc::new(AtomicBool::new(false));
        let (done, closed) = channel();
        let flag_of_thread = Arc::clone(&should_close);
        let run = move || _ = done.send(drive(journal, disk, &engine, &flag_of_thread));
        let thread = thread::Builder::new().name("journal".to_owned()).spawn(run)?.thread().clone();
        *self.running.lock().unwrap_or_else(PoisonError::into_inner) = Some(Running { thread, should_close, closed });
        Ok(())
    }

    /// Writes the last changes, and ends the thread. Returns whether the journal ran, and has all that the node has
    /// committed.
    pub(super) fn close(&self) -> bool {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(Running { thread, should_close, closed }) = running else { return false };
        should_close.store(true, Ordering::Relaxed);
        thread.unpark();
        closed.recv_timeout(CLOSE_TIMEOUT).unwrap_or_else(|_| {
            warn!("[cluster] journal: the disk of {} doesn't answer, and may lack the last writes", self.node);
            false
        })
    }
}

/// Reads the time of day, and then the engine's time. If the thread is held up between the two, a checkpoint gets too
/// early a time of day, which is the safe side.
fn clocks(engine: &Engine) -> (u64, jumpgate_types::base::Instant) {
    (unix_ms(), engine.now())
}

/// The journal's thread. Returns whether the last changes are on the disk.
fn drive(mut journal: Journal, mut disk: JournalFolder, mut engine: &Engine, should_close: &AtomicBool) -> bool {
    let link = engine.journal_link();
    link.alarm.attach();
    while !should_close.load(Ordering::Relaxed) {
        if link.wants_rewrite.swap(false, Ordering::Relaxed) {
            journal.handle_rewrite();
        }
        let briefing = link.briefing.load_full();
        let (unix_ms, now) = clocks(engine);
        let due = journal.step(now, unix_ms, &briefing, &mut engine, &mut disk);
        let known = link.report.load_full();
        if *known != *journal.report() {
            link.report.store(Arc::new(journal.report().clone()));
            if known.disk_error != journal.report().disk_error {
                link.write_gate.set_disk_error(journal.report().disk_error.clone());
            }
            if briefing.has_waiters && known.on_disk != journal.report().on_disk {
                engine.handle_checkpoint();
            }
        }
        sweeps::answer();
        let gathering = if journal.awaits_changes() { Duration::ZERO } else { BATCH_INTERVAL };
        link.alarm.rest(gathering, due.since(engine.now()));
    }
    let (unix_ms, now) = clocks(engine);
    let is_written = journal.close(now, unix_ms, &link.briefing.load_full(), &mut engine, &mut disk);
    disk.finish();
    is_written
}
