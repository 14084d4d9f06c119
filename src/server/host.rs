//! Carries out the control core's orders about kept files and the end of the process.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use jumpgate_core::journal::Survivor;
use jumpgate_core::node::{ControlCore, ControlEvent, Ending, HostAction, KeptEvent};
use jumpgate_gateway::service::Core as _;
use jumpgate_types::api::{AdminReport, Error, Prospect};
use jumpgate_types::base::PartitionId;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

use super::persistence::{NodeFiles, Unwritten};
use super::{Server, ServerError, hand_over};
use crate::runtime::{ControlInput, Engine, EventSink, Host};

/// The most orders that may wait. The core gives one every few seconds at most, so even a slow write of a file doesn't
/// fill the queue. Further orders are logged and dropped.
const ORDERS_MAX: usize = 1024;
/// How often the folder is checked for files that are set aside. An operator may move or delete them.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often a node warns while those files leave no room for a new kept file.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// How often a node tries again to write its kept file.
const WRITES_AGAIN_EVERY: Duration = Duration::from_secs(1);
/// The longest wait for the answers to clients' last requests.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// The [`Host`] of a node. It renames files at once, and queues the orders that take time.
struct Orders {
    files: Option<Arc<NodeFiles>>,
    queue: mpsc::Sender<HostAction>,
}

impl Host for Orders {
    fn carry_out(&self, action: HostAction) -> bool {
        match (action, &self.files) {
            (HostAction::MarkUsed, Some(files)) => return files.mark_used(),
            (HostAction::SetAside { file, why }, Some(files)) => files.set_aside(file, why),
            (action, _) => {
                if let Err(refused) = self.queue.try_send(action) {
                    error!("{:?} is not carried out: too much is waiting, or the node ends", refused.into_inner());
                }
            }
        }
        true
    }

    fn delete_set_aside(&self, dry_run: bool) -> Result<AdminReport, Error> {
        let none = || Error::Conflict("this node has no folder for kept data: [cluster] keep isn't set".to_owned());
        self.files.as_ref().ok_or_else(none)?.delete_set_aside(dry_run)
    }
}

/// Loads a starting node's kept file or journal, and tells the control core what was found.
pub(super) fn load_at_start(
    files: Option<&NodeFiles>,
    engine: &Arc<Engine>,
    core: &mut ControlCore,
) -> Result<(), ServerError> {
    match files
        .map(|files| files.load(engine, None))
        .transpose()
        .map_err(ServerError::system("starting the journal"))?
    {
        Some(ControlInput::Folder(folder)) => core.handle_folder(engine.now(), *folder),
        Some(ControlInput::Files(files)) => core.handle_files(engine.now(), *files),
        _ => {}
    }
    Ok(())
}

/// Wraps `events`, and warns if this process founds an empty cluster after the node's previous process was killed.
pub(super) fn warn_of_empty_start(files: Option<&NodeFiles>, events: EventSink) -> EventSink {
    let Some(journal) = files.and_then(NodeFiles::note_start) else { return events };
    let is_founder = AtomicBool::new(false);
    Arc::new(move |event, options| {
        // A process that joins a running cluster also applies the entry that founded it.
        if matches!(event, ControlEvent::Founded { .. }) {
            is_founder.store(true, Ordering::Relaxed);
        } else if *event == ControlEvent::Kept(KeptEvent::Nothing) && is_founder.swap(false, Ordering::Relaxed) {
            warn!(
                node = options.name(options.me.slot),
                "this node's last process was killed, and the new cluster is empty: all data from before is lost. {journal}"
            );
        }
        events(event, options);
    })
}

/// Makes this process the host of the node `name`. The returned channel says when and how the node ends.
pub(super) fn start(
    name: String,
    files: Option<Arc<NodeFiles>>,
    engine: &Arc<Engine>,
    shutdown: &CancellationToken,
    tasks: &TaskTracker,
) -> watch::Receiver<Option<Ending>> {
    let ((queue, mut orders), (ends, ending)) = (mpsc::channel(ORDERS_MAX), watch::channel(None));
    engine.set_host(Arc::new(Orders { files: files.clone(), queue }));
    if let Some(files) = files.clone() {
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(drive_set_aside(files, Arc::clone(engine))));
    }
    let engine = Arc::clone(engine);
    tasks.spawn(shutdown.clone().run_until_cancelled_owned(async move {
        let mut first_report = None;
        while let Some(order) = orders.recv().await {
            match (order, files.clone()) {
                (HostAction::Exit(ending), _) => _ = ends.send(Some(ending)),
                (HostAction::ReportStay { is_copying }, _) => {
                    hand_over::tell_stay(&engine.last_copies(), &name, is_copying, &mut first_report);
                }
                (HostAction::Delete(file), Some(files)) => _ = blocking(move || files.delete(file)).await,
                (HostAction::Reload, Some(files)) => reload(files, &engine, None).await,
                (HostAction::OfferMemory, Some(files)) => offer_memory(files, &engine, &name).await,
                (HostAction::KeepAndReload, Some(files)) => keep_and_reload(files, &engine, &name).await,
                _ => {}
            }
        }
    }));
    ending
}

/// Tells the core which kept files are set aside, and warns while they leave no room for a new one.
async fn drive_set_aside(files: Arc<NodeFiles>, engine: Arc<Engine>) {
    let mut warned_at: Option<Instant> = None;
    loop {
        let (files, bytes) = (Arc::clone(&files), engine.load().memory_bytes);
        let may_warn = warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY);
        let set_aside = blocking(move || files.measure_set_aside(bytes, may_warn)).await;
        if may_warn && set_aside.leave_no_room {
            warned_at = Some(Instant::now());
        }
        engine.submit_control(ControlInput::SetAside(set_aside)).await;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn keep_and_reload(files: Arc<NodeFiles>, engine: &Arc<Engine>, name: &str) {
    // If there is no room for the file, reloading would lose the data, so the node keeps running.
    if files.has_room(engine.load().memory_bytes) {
        info!(
            "the cluster can't resume without the kept files of other nodes: {name} writes its own, for the next founding"
        );
        let _ = end_and_write(Arc::clone(&files), engine).await;
        reload(files, engine, None).await;
    }
}

async fn offer_memory(files: Arc<NodeFiles>, engine: &Arc<Engine>, name: &str) {
    info!("the cluster has lost its majority: {name} leaves it, and takes its copies to the next one");
    let survivor = engine.end().await.map(|offer| {
        let partitions = (0..offer.copies.len()).map(|number| PartitionId(number as u16));
        let copies = partitions.filter_map(|partition| Some((partition, engine.take_kept(partition)?))).collect();
        Survivor { offer, level: engine.level(), copies }
    });
    reload(files, engine, survivor).await;
}

async fn reload(files: Arc<NodeFiles>, engine: &Arc<Engine>, survivor: Option<Survivor>) {
    let shards = Arc::clone(engine);
    let loaded = blocking(move || {
        files.load(&shards, survivor).inspect_err(|error| error!("the files can't be loaded: {error}")).ok()
    });
    // If loading fails, the node stops. Without its files it would help to found an empty cluster.
    engine.submit_control(loaded.await.unwrap_or(ControlInput::Stop)).await;
}

/// Ends the node and writes its file. Returns whether it had anything to write. If no disk takes its data, the node keeps
/// that in memory and tries again, until a second signal ends it.
async fn end_and_write(files: Arc<NodeFiles>, engine: &Arc<Engine>) -> Result<bool, ServerError> {
    let Some(offer) = engine.end().await else { return Ok(false) };
    let closing = Arc::clone(&files);
    let (is_journaled, mut data) = (blocking(move || closing.close_journal()).await, Unwritten::new(offer));
    if is_journaled && files.would_crowd_out_journal(engine.kept_bytes()) {
        info!("room is short, so no kept file is written: the journal has all that this node has committed");
        return Ok(true);
    }
    for tries in 0_u64.. {
        let (writing, engine) = (Arc::clone(&files), Arc::clone(engine));
        let is_written;
        (is_written, data) = blocking(move || (writing.write(&engine, &mut data), data)).await;
        if is_written {
            return Ok(true);
        } else if is_journaled {
            files.give_up_writing();
            warn!("the journal has all that this node has committed, so the next start continues with that");
            return Ok(true);
        } else if !data.can_retry() {
            break;
        } else if tries.is_multiple_of(WARN_EVERY.as_secs()) {
            warn!(
                "this node doesn't end yet, because it can't write its kept file, and no journal has its last writes. Make room in \
                 its folder: it tries again every second. A second SIGTERM or SIGINT ends it at once, and loses what no other \
                 file has"
            );
        }
        tokio::time::sleep(WRITES_AGAIN_EVERY).await;
    }
    Err(ServerError::Unwritten)
}

/// Runs `work` on a thread that may block. After a panic there, the result is the default.
pub(super) async fn blocking<T: Default + Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap_or_default()
}

impl Server {
    /// Hands over the leadership and the partitions of the node `name`, and waits until it can stop: a few seconds, or
    /// as long as it takes to copy data that only this node has. Clients are served meanwhile, and asked to connect to
    /// other nodes. If no other node can take over, this node writes its data to the file of `[cluster] keep`.
    ///
    /// # Errors
    /// If that file can't be written, or the node's state is inconsistent.
    pub async fn leave(&self, name: &str) -> Result<(), ServerError> {
        self.leaving.store(true, Ordering::Relaxed);
        let mut ending = self.ending.clone();
        let ending = tokio::select! {
            Ok(ending) = ending.wait_for(Option::is_some) => ending.clone(),
            () = self.broken() => None,
            never = self.pass_signal_on() => match never {},
        };
        let why = match ending.ok_or_else(|| self.failure())? {
            Ending::Unfounded => return Ok(()),
            Ending::LetGo => {
                info!("before the stop: it led nothing any more, and the others had what it held");
                return Ok(());
            }
            Ending::Keep(why) | Ending::Abandon(why) => why,
        };
        info!("this node's partitions were not handed over: {why}");
        let last = self.engine.last_copies();
        let kept = self.keep().await;
        if !matches!(kept, Ok(true)) {
            hand_over::tell_lost(&last, name);
        } else if last.partitions > 0 && last.prospect == Prospect::NoTarget {
            hand_over::tell_only_kept(&last, name);
        }
        kept.map(drop)
    }

    /// Tells the control core to stop, and whether Redis clients are connected, now or later.
    async fn pass_signal_on(&self) -> Infallible {
        let mut writers = self.redis_writers.clone();
        if *writers.borrow_and_update() > 0 {
            self.engine.submit_control(ControlInput::Signal).await;
        } else {
            self.engine.submit_control(ControlInput::ClientlessSignal).await;
            if writers.changed().await.is_ok() {
                self.engine.submit_control(ControlInput::LateClient).await;
            }
        }
        std::future::pending().await
    }

    /// Why the node has stopped serving by itself.
    pub(super) fn failure(&self) -> ServerError {
        let is_unmarked = self.files.as_ref().is_some_and(|files| files.is_unmarked());
        if is_unmarked { ServerError::Unmarked } else { ServerError::Broken }
    }

    /// Answers clients' last requests, then writes the kept file if a folder is configured. Returns whether the data
    /// was saved.
    async fn keep(&self) -> Result<bool, ServerError> {
        let Some(files) = self.files.clone() else { return Ok(false) };
        self.gateway_shutdown.cancel();
        self.gateway.close();
        let _ = tokio::time::timeout(ANSWERS_WITHIN, self.gateway.wait()).await;
        end_and_write(files, &self.engine).await
    }
}
