//! The file that keeps a node's data while the whole cluster is stopped.
//!
//! | file | what it is |
//! |---|---|
//! | `n1.kept.part` | incomplete; never read |
//! | `n1.kept` | complete; the next start of the cluster restores it |
//! | `n1.kept.used` | outdated, because the cluster has run since; deleted once every partition has enough copies |

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use indicatif::{HumanBytes, HumanCount};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

use super::keep_space::{self, Space};
use super::{Server, ServerError};
use crate::base::{PartitionId, Slot};
use crate::config::Config;
use crate::keep::{KeptError, Offer, Reader, Word, Writer};
use crate::node::{ControlCore, ControlEvent, KeptEvent};
use crate::runtime::{Engine, EventSink};

/// How often to check whether the outdated file can be deleted.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The buffer size for reading and writing the file.
const BUFFER_BYTES: usize = 1 << 20;

/// How long a node runs on before it writes its file: a few heartbeats, so the others learn that all nodes stop.
const ENDS_AFTER: Duration = Duration::from_millis(200);
/// The longest wait for a primary that still needs writes from other copies.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);
/// The longest wait for the answers to clients' last requests.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

impl Server {
    /// Ends the node and writes its data to its file, if one is configured. Returns whether it wrote the file.
    ///
    /// # Errors
    /// If it can't be written.
    pub(super) async fn keep(&self) -> Result<bool, ServerError> {
        let Some(keeper) = self.keeper.clone() else { return Ok(false) };
        let begun = Instant::now();
        while !self.engine.is_settled() && begun.elapsed() < SETTLES_WITHIN {
            tokio::time::sleep(ENDS_AFTER).await;
        }
        // Keep acknowledging until the others know that all nodes stop, and clients have their last answers.
        self.gateway_shutdown.cancel();
        self.gateway.close();
        let answered = tokio::time::timeout(ANSWERS_WITHIN, self.gateway.wait());
        let _ = tokio::join!(answered, tokio::time::sleep(ENDS_AFTER));
        let Some(offer) = self.engine.end().await else { return Ok(false) };
        let engine = Arc::clone(&self.engine);
        let written = tokio::task::spawn_blocking(move || keeper.write(&engine, &offer)).await.unwrap_or(false);
        if written { Ok(true) } else { Err(ServerError::Unwritten) }
    }
}

/// Warns if the node ends while its file is being written. Returns whether it warned.
pub(super) fn tell_unwritten(keeper: Option<&Arc<Keeper>>) -> bool {
    let writing = keeper.filter(|keeper| keeper.is_writing.load(Ordering::Relaxed));
    if let Some(keeper) = writing {
        warn!(
            "{} got a second signal and ends at once: its data is lost, because the file isn't complete",
            keeper.node
        );
    }
    writing.is_some()
}

/// Loads the node's file, if any, and starts the task that deletes it once it is outdated.
pub(super) fn begin(
    keeper: Option<&Arc<Keeper>>,
    core: &mut ControlCore,
    engine: &Arc<Engine>,
    shutdown: &CancellationToken,
    tasks: &TaskTracker,
) {
    let Some(keeper) = keeper else { return };
    core.handle_kept(keeper.load(engine));
    tasks.spawn(Arc::clone(keeper).clean_up(Arc::clone(engine), shutdown.clone()));
}

/// Wraps `events`, so that `keeper` retires its file before the event for that is passed on.
pub(super) fn listening(keeper: Option<&Arc<Keeper>>, events: EventSink) -> EventSink {
    let Some(keeper) = keeper.cloned() else { return events };
    Arc::new(move |event, options| {
        if matches!(event, ControlEvent::Kept(KeptEvent::OutOfUse)) {
            keeper.put_out_of_use();
        }
        events(event, options);
    })
}

/// Reads and writes one node's file.
#[derive(Debug)]
pub(super) struct Keeper {
    /// The node's name.
    node: String,
    cluster: String,
    file: PathBuf,
    /// The file is being written.
    is_writing: AtomicBool,
}

impl Keeper {
    /// The keeper of the node in `slot`; `None` if `[cluster] keep` isn't set.
    ///
    /// # Errors
    /// If its folder can't be used.
    pub(super) fn of(config: &Config, slot: Slot) -> Result<Option<Arc<Self>>, ServerError> {
        let Some(file) = config.kept_file(slot) else { return Ok(None) };
        let node = config.nodes[slot.index()].id.clone();
        let keeper = Self { node, cluster: config.cluster.name.clone(), file, is_writing: AtomicBool::new(false) };
        keeper.prepare().map_err(|error| {
            let folder = keeper.folder().display();
            ServerError::Refused(format!("[cluster] keep: {folder} can't be used: {error}"))
        })?;
        let needed = config.limits.memory_bytes;
        if let Some(doubt) = Space::of(keeper.folder()).doubt(needed) {
            warn!(
                "[cluster] keep: {} may not be able to keep all of its data when all nodes are stopped: {doubt}",
                keeper.node
            );
        }
        Ok(Some(Arc::new(keeper)))
    }

    fn folder(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new("."))
    }

    fn with_end(&self, end: &str) -> PathBuf {
        let mut name = self.file.clone().into_os_string();
        name.push(end);
        PathBuf::from(name)
    }

    fn part(&self) -> PathBuf {
        self.with_end(".part")
    }

    fn used(&self) -> PathBuf {
        self.with_end(".used")
    }

    /// Creates the folder if it is missing, and checks that it is writable.
    fn prepare(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.folder())?;
        self.create_part()?;
        fs::remove_file(self.part())
    }

    /// Creates a file that only this user can read. It replaces the file that an earlier process may have left.
    fn create_part(&self) -> io::Result<File> {
        let part = self.part();
        fs::remove_file(&part).or_else(unless_missing)?;
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(part)
    }

    // ---- the start ---------------------------------------------------------------------------------------------

    /// Loads the file into the shards of `engine`, and returns what the node can offer to the cluster.
    pub(super) fn load(&self, engine: &Engine) -> Word {
        let begun = Instant::now();
        match self.read(engine) {
            Ok(Some(offer)) => {
                let load = offer.copies.iter().flatten().count();
                info!("{} has kept copies of {load} partitions, read within {:.1?}", self.node, begun.elapsed());
                Word::Offer(Box::new(offer))
            }
            Ok(None) if self.used().exists() => {
                let (used, file) = (self.used(), self.file.display());
                warn!(
                    "{} is from before the last start: what was written since isn't in it. To use it anyway, \
                     rename it to {file} on every node, and start all of them again",
                    used.display()
                );
                Word::Unusable
            }
            Ok(None) => Word::Nothing,
            Err(error) => {
                engine.drop_given();
                error!("[cluster] keep: {} can't be used: {error}", self.file.display());
                Word::Unusable
            }
        }
    }

    fn read(&self, engine: &Engine) -> Result<Option<Offer>, KeptError> {
        let file = match File::open(&self.file) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let metadata = file.metadata()?;
        // Kubernetes lets the group of a volume write to its files.
        let is_own_group = metadata.gid() == rustix::process::getegid().as_raw();
        let others = if is_own_group { 0o002 } else { 0o022 };
        if metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & others != 0 {
            let why =
                "another user may have written it: it has to belong to the user that runs this node, with mode 600";
            return Err(KeptError::Io(io::Error::other(why)));
        }
        let mut reader = Reader::begin(BufReader::with_capacity(BUFFER_BYTES, file), &self.cluster)?;
        let elapsed = Duration::from_millis(unix_ms().saturating_sub(reader.unix_ms()));
        while let Some((partition, copy)) = reader.next_copy(engine.now(), elapsed)? {
            engine.give_kept(partition, copy);
        }
        Ok(Some(reader.offer().clone()))
    }

    fn put_out_of_use(&self) {
        let renamed = fs::rename(&self.file, self.used()).or_else(|_| fs::remove_file(&self.file));
        if let Err(error) = renamed.or_else(unless_missing) {
            error!("{} must not be used again, but can't be renamed: delete it ({error})", self.file.display());
        }
        // The rename must survive a power cut, but the caller can't wait for the disk.
        let folder = self.folder().to_owned();
        std::thread::spawn(move || File::open(folder).and_then(|folder| folder.sync_all()));
    }

    /// Deletes the outdated file once every partition has enough copies.
    pub(super) async fn clean_up(self: Arc<Self>, engine: Arc<Engine>, shutdown: CancellationToken) {
        while self.used().exists() || self.file.exists() {
            if self.used().exists() && engine.has_enough_copies() {
                match fs::remove_file(self.used()) {
                    Ok(()) => info!("{} is deleted: enough nodes have its data", self.used().display()),
                    Err(error) => warn!("{} can't be deleted: {error}", self.used().display()),
                }
                return;
            }
            if shutdown.run_until_cancelled(tokio::time::sleep(LOOK_EVERY)).await.is_none() {
                return;
            }
        }
    }

    // ---- the end -----------------------------------------------------------------------------------------------

    /// Writes `offer` and the copies of the ended `engine`. Returns whether the file is complete.
    pub(super) fn write(&self, engine: &Engine, offer: &Offer) -> bool {
        let begun = Instant::now();
        self.is_writing.store(true, Ordering::Relaxed);
        let written = self.try_write(engine, offer);
        self.is_writing.store(false, Ordering::Relaxed);
        match written {
            Ok((keys, bytes)) => {
                info!(
                    "{} keeps {} keys in {} ({}), written within {:.1?}: the cluster continues with them when all nodes start again",
                    self.node,
                    HumanCount(keys),
                    self.file.display(),
                    HumanBytes(bytes),
                    begun.elapsed()
                );
                true
            }
            Err(error) => {
                let _ = fs::remove_file(self.part());
                error!("[cluster] keep: {} can't be written: {error}", self.file.display());
                false
            }
        }
    }

    fn try_write(&self, engine: &Engine, offer: &Offer) -> io::Result<(u64, u64)> {
        let file = self.create_part()?;
        // Reserve first: if the data doesn't fit, no copy has been freed yet.
        keep_space::reserve(&file, self.folder(), engine.kept_bytes())?;
        let out = BufWriter::with_capacity(BUFFER_BYTES, file);
        let mut writer = Writer::begin(out, &self.cluster, offer, unix_ms())?;
        let mut keys = 0;
        for partition in (0..offer.copies.len()).map(|number| PartitionId(number as u16)) {
            // Each copy is freed once it is written, so a file on tmpfs can reuse its memory.
            if let Some(copy) = engine.take_kept(partition) {
                keys += copy.table.len() as u64;
                writer.copy(engine.now(), partition, &copy)?;
            }
        }
        let mut file = writer.end()?.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.flush()?;
        let bytes = io::Seek::stream_position(&mut file)?;
        file.set_len(bytes)?;
        // Slow on a disk, immediate on tmpfs.
        file.sync_all()?;
        fs::rename(self.part(), &self.file)?;
        let _ = fs::remove_file(self.used());
        File::open(self.folder())?.sync_all()?;
        Ok((keys, bytes))
    }
}

/// Treats a missing file as success.
fn unless_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}

fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
