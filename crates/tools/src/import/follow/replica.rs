//! The course of `import --follow`.
//!
//! ```text
//! marks of an earlier process? ─▶ PSYNC ─┬─ snapshot ─▶ load ─┬─▶ apply commands ─▶ Ctrl-C ─▶ the last ones ─▶ release
//!            ▲                           └─ commands ─────────┘        │
//!            └───────────── the source or the cluster can't go on ─────┘
//! ```

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use jumpgate_rdb::commands::{CommandReader, describe};
use jumpgate_requests::follower::Follower;
use jumpgate_types::api::follow::Position;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::databases::{Databases, Stop};
use super::link::{self, Link, LinkError, Start, field};
use super::spool::{self, CONNECT_EVERY, Spool};
use crate::Failure;
use crate::atomic_file::unnamed_file;
use crate::clock::unix_ms;
use crate::import::rdb::Snapshot;
use crate::import::redis_server::{Server, databases_in};

/// How often the source is asked for its offset.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// Without a terminal, the lag is printed this often.
const TELL_EVERY: Duration = Duration::from_secs(5);
/// The writers count as stopped after this time without a write.
const QUIET: Duration = Duration::from_secs(1);
/// Each snapshot costs the source a fork, so only this many in a row may break off.
const DOWNLOADS_MAX: u32 = 5;
/// Clocks may differ by this much without a warning.
const CLOCK_SLACK_MS: i64 = 1000;
const HOW_TO_GO_ON: &str = "The databases stay read-only. Run the same command to go on, or `jumpgate import --unfollow` to use them as they are";

/// How far the source is, by its `INFO`.
#[derive(Clone, Copy)]
struct Head {
    asked_at: Instant,
    offset: u64,
    /// Rises with each write of a client, and not when keys expire. The stream has the same `DEL` for both.
    changes: u64,
    /// Whether the source waits for its replicas, to end afterwards.
    is_ending: bool,
}

impl Head {
    /// `None` for a replica that has lost its primary, because it doesn't know the last writes.
    fn read(asked_at: Instant, info: &str) -> Option<Self> {
        let (number, link) = (|name| field(info, name)?.parse().ok(), field(info, "master_link_status"));
        // A replica also counts the deletes of expired keys.
        let changes = number("rdb_changes_since_last_save").filter(|_| link.is_none()).unwrap_or(0);
        let is_ending = field(info, "shutdown_in_milliseconds").is_some();
        (link != Some("down")).then_some(Self { asked_at, offset: number("master_repl_offset")?, changes, is_ending })
    }
}

struct Replica<'a> {
    server: Arc<Server>,
    databases: &'a mut Databases,
    head: watch::Receiver<Option<Head>>,
    /// When Ctrl-C was pressed.
    ending_since: &'a Cell<Option<Instant>>,
    /// Whether commands are being applied, so that Ctrl-C can complete the move.
    is_applying: &'a Cell<bool>,
    failed_downloads: u32,
}

/// How the applying of commands ends.
enum Applied {
    /// The user has pressed Ctrl-C, and the databases have all writes.
    All,
    /// The source can't go on, and sends a snapshot.
    UntilSnapshot(Box<(Link, Start)>),
}

/// Follows `server` until Ctrl-C.
pub(super) async fn follow(server: Server, mut databases: Databases) -> Result<(), Failure> {
    let mut interrupts = signal(SignalKind::interrupt())
        .map_err(|error| Failure::Failed(format!("cannot wait for signals: {error}")))?;
    let (ending_since, is_applying, server) = (Cell::new(None), Cell::new(false), Arc::new(server));
    let (heads, head) = watch::channel(None);
    tokio::spawn(watch_head(Arc::clone(&server), heads));
    let interrupted = async {
        // Terminals and `timeout` signal both a process and its group, so two signals within a moment are one.
        while interrupts.recv().await.is_some()
            && is_applying.get()
            && ending_since.get().is_none_or(|at: Instant| at.elapsed() < QUIET / 4)
        {
            ending_since.set(ending_since.get().or(Some(Instant::now())));
        }
    };
    let (ending_since, is_applying) = (&ending_since, &is_applying);
    let mut replica =
        Replica { server, databases: &mut databases, head, ending_since, is_applying, failed_downloads: 0 };
    let result = tokio::select! {
        result = replica.run() => Some(result),
        () = interrupted => None,
    };
    databases.bar.finish_and_clear();
    databases.is_patient = false;
    let failure = match result {
        Some(Ok(keys)) => {
            return databases
                .finish(format!("moved {keys} keys with all changes; start the writers at the new address"));
        }
        Some(Err(Stop::Refused(why))) => {
            // If this fails, the next process stops at the same command, and tries again.
            _ = databases.send_to_all(Follower::forget_place).await;
            databases.failure(why)
        }
        Some(Err(Stop::Failed(failure))) => failure,
        Some(Err(Stop::Rewound)) | None => databases.failure("interrupted before all its writes were applied"),
    };
    Err(match failure {
        Failure::Failed(why) if !databases.follower.marks().is_empty() => {
            Failure::Failed(format!("{why}. {HOW_TO_GO_ON}"))
        }
        failure => failure,
    })
}

/// Whether a source at `place`, with this `info`, has all commands up to `reached`. After a failover or a restart its stream
/// has a new ID, and `info` may say where that has left the former one.
fn includes(place: &Position, info: &str, reached: &Position) -> bool {
    if place.stream == reached.stream {
        return place.offset >= reached.offset;
    }
    field(info, "master_replid") == Some(&place.stream)
        && field(info, "master_replid2") == Some(&reached.stream)
        && field(info, "second_repl_offset").and_then(|offset| offset.parse().ok()) > Some(reached.offset)
}

/// Keeps asking the source for its offset, on a connection of its own.
async fn watch_head(server: Arc<Server>, heads: watch::Sender<Option<Head>>) {
    let mut link = None;
    while !heads.is_closed() {
        let asked_at = Instant::now();
        let asking = async {
            let mut open = if let Some(open) = link.take() { open } else { Link::open(&server).await.ok()? };
            let info = open.info("default").await.ok()?;
            link = Some(open);
            Head::read(asked_at, &info)
        };
        heads.send_replace(timeout(server.timeout, asking).await.ok().flatten());
        sleep(ASK_EVERY).await;
    }
}

impl Replica<'_> {
    /// Returns the number of keys once the databases have all writes, and are released.
    async fn run(&mut self) -> Result<u64, Stop> {
        self.databases.read_marks().await?;
        self.check_source().await?;
        self.databases.is_patient = true;
        let mut opened = None;
        loop {
            self.is_applying.set(false);
            self.ending_since.set(None);
            match self.follow_link(opened.take()).await {
                Ok(Some(Applied::All)) => return self.databases.release(true).await,
                Ok(Some(Applied::UntilSnapshot(next))) => opened = Some(*next),
                Ok(None) => sleep(CONNECT_EVERY).await,
                Err(Stop::Rewound) => {
                    self.databases.tell("the cluster has lost its last writes, so they are read again");
                    self.databases.read_marks().await?;
                }
                Err(stop) => return Err(stop),
            }
        }
    }

    /// Refuses what can't work, before the source makes a snapshot.
    async fn check_source(&mut self) -> Result<(), Stop> {
        let asking = async { Link::open(&self.server).await?.info("default").await };
        let info = asking.await.map_err(|error| self.databases.failure(error))?;
        let source_ahead_ms = field(&info, "server_time_usec")
            .and_then(|it| it.parse::<i64>().ok())
            .map(|it| it / 1000 - unix_ms() as i64);
        let refusal = match field(&info, "redis_mode").or(field(&info, "server_mode")) {
            Some("sentinel") => "it is a Sentinel; name the server that has the data",
            Some("cluster") => {
                "a Redis Cluster can't be followed; stop its writers, and run `jumpgate import` without --follow"
            }
            _ => "",
        };
        if !refusal.is_empty() {
            return Err(self.databases.failure(refusal).into());
        }
        self.databases.free_places(databases_in(&info)).await?;
        let cluster_ahead_ms = self.databases.clock_ahead_ms.get();
        let clocks = [0, cluster_ahead_ms, source_ahead_ms.unwrap_or(0)];
        let spread_ms = clocks.iter().max().unwrap_or(&0) - clocks.iter().min().unwrap_or(&0);
        if spread_ms > CLOCK_SLACK_MS {
            self.databases.tell(&format!(
                "warning: its clock, the cluster's and this machine's differ by {:.1} s, so keys may expire that much earlier or later here",
                spread_ms as f64 / 1000.0
            ));
        }
        Ok(())
    }

    /// Opens a link unless one is `opened`, and follows it. `None` if it breaks before the commands begin.
    async fn follow_link(&mut self, opened: Option<(Link, Start)>) -> Result<Option<Applied>, Stop> {
        let (link, start) = if let Some(opened) = opened { opened } else { self.connect().await? };
        let started = match (start, self.databases.follower.places()) {
            (Start::Continues(stream), Some((first, _))) => {
                self.databases.tell(&format!("going on at offset {}", first.offset));
                self.databases.follower.begin_at(Some(stream.clone()), first.offset, first.selected);
                Spool::start(Arc::clone(&self.server), link, Position { stream, ..first })
            }
            (Start::Continues(_), None) => Err(LinkError::Refused("it sends no snapshot".to_owned())),
            (Start::Snapshot { stream, offset }, _) => {
                self.load(link, Position { stream, offset, selected: 0 }).await?
            }
        };
        match started {
            Ok(spool) => {
                self.failed_downloads = 0;
                self.apply(spool).await.map(Some)
            }
            Err(LinkError::Broken(why)) if self.failed_downloads + 1 < DOWNLOADS_MAX => {
                self.failed_downloads += 1;
                self.databases.tell(&format!("its snapshot broke off, and is asked for again: {why}"));
                Ok(None)
            }
            Err(error) => Err(self.databases.failure(error).into()),
        }
    }

    /// Asks for the commands after the earliest place of the databases, until the source answers.
    async fn connect(&mut self) -> Result<(Link, Start), Stop> {
        let (server, places) = (Arc::clone(&self.server), self.databases.follower.places());
        let attempt = async || match &places {
            // After a failover of the source, the latest place may no longer be a part of its stream.
            Some((first, last)) if first != last => match spool::connect(&server, Some(last)).await? {
                (_, Start::Continues(_)) => spool::connect(&server, Some(first)).await,
                with_snapshot => Ok(with_snapshot),
            },
            places => spool::connect(&server, places.as_ref().map(|(first, _)| first)).await,
        };
        let mut has_told = false;
        loop {
            match self.databases.while_marking(attempt()).await? {
                Ok(opened) => return Ok(opened),
                Err(LinkError::Refused(why)) => return Err(self.databases.failure(why).into()),
                Err(error) if !std::mem::replace(&mut has_told, true) => {
                    self.databases.tell(&format!("waiting for it: {error}"))
                }
                Err(_) => sleep(CONNECT_EVERY).await,
            }
        }
    }

    /// Downloads and loads the snapshot, which is of the time of `place`.
    async fn load(&mut self, mut link: Link, place: Position) -> Result<Result<Spool, LinkError>, Stop> {
        let file = unnamed_file(&std::env::temp_dir()).map_err(|error| self.databases.failure(link::no_room(error)))?;
        let reached = self.databases.follower.places().map(|(_, last)| last);
        let keys = self.databases.send_to_all(Follower::sign_of_life).await?;
        self.databases.tell(match keys > 0 {
            true => "it no longer has the commands that are missing here, so its snapshot has to be loaded anew; a larger repl-backlog-size prevents that",
            false => "waiting for its snapshot",
        });
        let bar = self.show("{spinner} {bytes} of the snapshot, {elapsed}");
        let downloaded = self.databases.while_marking(link.download(&file, &bar)).await?;
        let spool = match downloaded.and_then(|()| Spool::start(Arc::clone(&self.server), link, place.clone())) {
            Ok(spool) => spool,
            broken => return Ok(broken),
        };
        let checked = self.databases.while_marking(spawn_blocking(move || Snapshot::check(file))).await?;
        bar.finish_and_clear();
        let snapshot = checked
            .expect("checking doesn't panic")
            .map_err(|why| self.databases.failure(format!("its snapshot: {why}")))?;
        let snapshot = Arc::new(snapshot);
        if keys > 0
            && let Some(doubt) = self.doubt_about(&snapshot, &place, reached, keys).await?
        {
            let why = format!("{doubt}. The cluster keeps its {keys} keys; FLUSHALL at the cluster gives them up");
            return Err(self.databases.failure(why).into());
        }
        let selected = snapshot.summary.selected;
        self.databases.load(snapshot).await?;
        self.databases.follower.begin_at(Some(place.stream), place.offset, selected);
        Ok(Ok(spool))
    }

    /// Why `snapshot`, which is of the time of `place`, may lack writes that the databases have. They have so many `keys`, and
    /// have `reached` that place in the source's stream, if they know one.
    async fn doubt_about(
        &mut self,
        snapshot: &Arc<Snapshot>,
        place: &Position,
        reached: Option<Position>,
        keys: u64,
    ) -> Result<Option<String>, Stop> {
        if let Some(reached) = &reached {
            let asking = async { Link::open(&self.server).await?.info("replication").await };
            let info = self.databases.while_marking(asking).await?.unwrap_or_default();
            if includes(place, &info, reached) {
                return Ok(None);
            }
        }
        let wanted =
            snapshot.counts.iter().filter(|(number, _)| self.databases.follower.place_of(**number) != Ok(None));
        let left: u64 = wanted.map(|(_, count)| count).sum();
        if left < keys.div_ceil(2) {
            return Ok(Some(format!("it has only {left} keys, as after a restart without persistence")));
        }
        let differs = reached.is_some() && self.databases.compare(Arc::clone(snapshot)).await?.is_err();
        let doubt = "it has restarted or failed over, perhaps to older data: its keys differ from the cluster's";
        Ok(differs.then(|| doubt.to_owned()))
    }

    fn show(&mut self, template: &str) -> ProgressBar {
        self.databases.bar.finish_and_clear();
        self.databases.bar =
            ProgressBar::new_spinner().with_style(ProgressStyle::with_template(template).expect("it is a constant"));
        self.databases.bar.enable_steady_tick(ASK_EVERY);
        self.databases.bar.clone()
    }

    async fn apply(&mut self, mut spool: Spool) -> Result<Applied, Stop> {
        self.show("{spinner} {msg}");
        self.is_applying.set(true);
        let (mut reader, mut has_more, mut progress) = (CommandReader::default(), false, Progress::new());
        loop {
            if !has_more {
                if let Some(end) = spool.end().await {
                    return Ok(Applied::UntilSnapshot(Box::new(end.map_err(|error| self.databases.failure(error))?)));
                }
                reader.push(&spool.take(ASK_EVERY).await.map_err(|error| self.databases.failure(error))?);
                self.databases.follower.rename_stream(spool.state().received.stream.clone());
            }
            has_more = self.databases.apply(&mut reader).await?;
            let (received, trouble) = {
                let mut state = spool.state();
                // One byte stays open, or `FAILOVER` would make this process the new primary.
                let is_ending = self.head.borrow().is_some_and(|head| head.is_ending);
                state.acknowledged = self.databases.follower.offset().saturating_sub((!is_ending).into());
                (state.received.offset, state.trouble.clone())
            };
            if std::mem::take(&mut self.databases.is_asked) {
                spool.acknowledge_now();
            }
            let head = self.head.borrow().filter(|_| trouble.is_none());
            progress.note(self.databases, head, received, trouble);
            if self.is_complete(&mut progress, head)? {
                return Ok(Applied::All);
            }
        }
    }

    /// Whether Ctrl-C was pressed, and the databases have all that the source's writers have written.
    fn is_complete(&self, progress: &mut Progress, head: Option<Head>) -> Result<bool, Stop> {
        let Some(since) = self.ending_since.get() else { return Ok(false) };
        let Some(head) = head else {
            let why = "it doesn't answer, or is a replica that has lost its primary, so the last writes may be missing";
            return if since.elapsed() < self.server.timeout {
                Ok(false)
            } else {
                Err(self.databases.failure(why).into())
            };
        };
        if head.asked_at < since {
            return Ok(false);
        }
        let last = *progress.last_head.get_or_insert(head);
        let write = self.databases.follower.last_write().filter(|(offset, _)| *offset > last.offset);
        if write.is_some() || head.changes > last.changes {
            self.databases.tell(&format!(
                "it still gets writes{}, so the import goes on. Stop all writers, and press Ctrl-C again. SIGTERM ends the import, and \
                 leaves the databases read-only",
                write.map(|(_, words)| format!(", such as {}", describe(words))).unwrap_or_default()
            ));
            self.ending_since.set(None);
            progress.last_head = None;
            return Ok(false);
        }
        Ok(progress.caught_up_at.is_some_and(|at| at >= since && at >= progress.written_at + QUIET))
    }
}

/// How far the databases are behind the source, and what the user was told of that.
struct Progress {
    /// The source's offset that the databases are to reach next, and when it was asked for.
    goal: Option<Head>,
    /// The databases have all that the source had at this time.
    caught_up_at: Option<Instant>,
    /// The offset of the last write, and when that was applied.
    written: Option<u64>,
    written_at: Instant,
    /// The source's last count of changes.
    changes: u64,
    /// The source's first answer after Ctrl-C.
    last_head: Option<Head>,
    is_broken: bool,
    is_quiet: bool,
    told_at: Instant,
}

impl Progress {
    fn new() -> Self {
        let (goal, caught_up_at, written, last_head, now) = (None, None, None, None, Instant::now());
        Self {
            goal,
            caught_up_at,
            written,
            written_at: now,
            changes: 0,
            last_head,
            is_broken: false,
            is_quiet: false,
            told_at: now,
        }
    }

    /// Notes a round, and shows the lag. The spool has the commands up to `received`.
    fn note(&mut self, databases: &Databases, head: Option<Head>, received: u64, trouble: Option<String>) {
        match (std::mem::replace(&mut self.is_broken, trouble.is_some()), trouble) {
            (false, Some(why)) => databases.tell(&format!("the link is broken, and is opened again: {why}")),
            (true, None) => databases.tell("the link is back, and no write was missed"),
            _ => {}
        }
        let (applied, written) =
            (databases.follower.offset(), databases.follower.last_write().map(|(offset, _)| *offset));
        let has_changed = head.is_some_and(|head| std::mem::replace(&mut self.changes, head.changes) < head.changes);
        if std::mem::replace(&mut self.written, written) != written || has_changed {
            (self.written_at, self.is_quiet) = (Instant::now(), false);
        }
        self.goal = head.and(self.goal).or(head);
        if let Some(Head { asked_at, .. }) = self.goal.take_if(|goal| goal.offset <= applied)
            && self.caught_up_at.replace(asked_at).is_none()
        {
            databases.tell("caught up. Stop the writers, and press Ctrl-C when the lag is 0");
        }
        let lag = head.map(|head| head.offset.max(received).saturating_sub(applied));
        let text =
            lag.map_or_else(|| "the lag is unknown".to_owned(), |bytes| format!("the lag is {}", BinaryBytes(bytes)));
        let text = format!("{text}; the last write was {} s ago", self.written_at.elapsed().as_secs());
        if !self.is_quiet && lag == Some(0) && self.caught_up_at.is_some_and(|at| at >= self.written_at + QUIET) {
            self.is_quiet = true;
            databases.tell("the lag is 0, and nothing was written for a second");
        } else if databases.bar.is_hidden() && !self.is_quiet && self.told_at.elapsed() >= TELL_EVERY {
            self.told_at = Instant::now();
            databases.tell(&text);
        }
        databases.bar.set_message(text);
    }
}
