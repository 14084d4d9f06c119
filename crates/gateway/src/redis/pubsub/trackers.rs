//! The clients of a node that cache keys. Key events become invalidations, which tell these clients which keys to drop.
//!
//! ```text
//! a read ─▶ Tracker::on_command ─▶ TrackingTable ◀─ key events
//!                                        └─▶ the Invalidations of its connection, or of the one that it redirects to
//! ```
//!
//! Invariant: a key is in the table before it is read, and invalidations are written between answers. So a client that has read a value
//! hears of its next change afterwards, or its connection ends. When memory is short, it is told to drop everything.
//!
//! A client's replies are sent once its commands are [confirmed](jumpgate_commands::tracking): this node has posted all
//! key events of the commands' partitions up to those commands. So the invalidations of the client's own writes are
//! sent with the replies, and any later event is newer than the client's reads.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use jumpgate_commands::command::DataCommand;
use jumpgate_commands::keyspace::KeyspaceCommand;
use jumpgate_commands::tracking::{Options, TrackingTable};
use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::{Blob, PartitionId, Seq};
use jumpgate_types::redis::{Coverage, ErrorCode, EventClass, Failure, KeyEvent};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::hub::Hub;
use super::subscriber::{STEP_NAMES, STEP_PAUSE, until_live};
use crate::access::{Grant, Role};
use crate::pool::{Charge, Purpose};
use crate::redis::Port;
use crate::redis::inspection::Listed;
use crate::service::Core;
use crate::shared::Shared;
use crate::workers::client_tasks;

/// The most keys of one client. It is Redis' default for a whole server.
const KEYS_MAX: usize = 1_000_000;
/// With more waiting for one connection, it is told to drop everything.
const WAITING_BYTES_MAX: usize = 512 << 10;
/// A writer waits so long for another connection to take its invalidations. One that needs longer isn't idle.
const TAKEN_WITHIN: Duration = Duration::from_millis(20);
/// The pause between two looks at something that is rarely late: the shortest that a timer has.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// What waits for one connection.
#[derive(Default)]
pub(crate) struct Invalidations {
    has_any: AtomicBool,
    /// Whether the connection executes commands. It takes its invalidations only with their replies then.
    is_busy: AtomicBool,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    /// The names of keys, and `None` for all.
    names: VecDeque<Option<Blob>>,
    bytes: usize,
    /// When the first one was added.
    since: Option<Instant>,
}

impl Invalidations {
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Acquire)
    }

    /// The next one.
    pub(crate) fn take(&self) -> Option<Option<Blob>> {
        let mut waiting = lock(&self.waiting);
        let next = waiting.names.pop_front();
        if waiting.names.is_empty() {
            *waiting = Waiting::default();
            self.has_any.store(false, Ordering::Release);
        }
        next
    }

    /// Notes that the connection begins or ends its commands.
    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Ordering::Release);
    }

    /// Whether some wait, and their connection should take them in a moment. Two busy connections would wait for each other.
    fn are_about_to_leave(&self) -> bool {
        self.has_any()
            && !self.is_busy.load(Ordering::Acquire)
            && lock(&self.waiting).since.is_some_and(|since| since.elapsed() < TAKEN_WITHIN)
    }

    /// Returns whether it is the first.
    fn add(&self, name: Option<&Blob>) -> bool {
        let Waiting { names, bytes, since } = &mut *lock(&self.waiting);
        since.get_or_insert_with(Instant::now);
        // One that is still waiting covers later changes, too.
        if names.back().is_some_and(|last| last.is_none() || last.as_ref() == name) {
            return false;
        }
        *bytes += size_of::<Blob>() + name.map_or(0, |name| name.len());
        let name = name.filter(|_| *bytes <= WAITING_BYTES_MAX);
        if name.is_none() {
            names.clear();
        }
        names.push_back(name.cloned());
        !self.has_any.swap(true, Ordering::AcqRel)
    }
}

/// All of them, at both ports.
#[derive(Default)]
pub(super) struct Trackers {
    state: Mutex<State>,
    hasher: RandomState,
}

#[derive(Default)]
struct State {
    table: TrackingTable,
    entries: BTreeMap<u64, Entry>,
}

struct Entry {
    /// See [`Tracking::owner`].
    owner: Option<Arc<Listed>>,
    /// See [`Tracking::target`].
    target: Option<Arc<Listed>>,
    port: Port,
    grant: Grant,
    author: Option<u64>,
    /// The number of the last publication that is too old for it.
    after: u64,
    /// For its keys, and that for its prefixes.
    keys: Charge,
    _prefixes: Charge,
}

impl Entry {
    fn invalidate(&self, name: Option<&Blob>) {
        let Some(target) = &self.target else { return };
        if target.is_killed() {
            // Nobody would tell its cache.
            self.kill_owner();
        } else if target.invalidations.add(name) {
            target.wake();
        }
    }

    fn kill_owner(&self) {
        if let Some(owner) = &self.owner {
            owner.kill();
        }
    }

    fn release_key(&mut self) {
        self.keys.force(self.keys.bytes().saturating_sub(TrackingTable::KEY_BYTES));
    }
}

impl Trackers {
    /// Tells the clients that may have cached the key of the publication with this `number`.
    pub(super) fn on_event(&self, number: u64, event: &KeyEvent, author: Option<u64>) {
        let State { table, entries } = &mut *lock(&self.state);
        if entries.is_empty() || event.class == EventClass::New {
            return;
        }
        let is_flush = event.key.whole_database().is_some();
        let port = if event.key.space() == KeySpace::Main && !is_flush { Port::Cluster } else { Port::Standalone };
        let is_concerned = |entry: &Entry| entry.port == port && entry.after < number;
        if let Some(database) = event.key.whole_database() {
            let may_have_read = |entry: &&Entry| entry.grant.reach().has(KeySpace::Database(database));
            let told = entries.values().filter(|entry| is_concerned(entry)).filter(may_have_read);
            return told.for_each(|entry| entry.invalidate(None));
        }
        let (hash, mut name) = (self.hash(&event.key), None);
        for client in table.concerned(hash, event.key.name()) {
            let is_own = |entry: &Entry| author.is_some() && entry.author == author;
            let Some(entry) = entries.get_mut(&client).filter(|it| is_concerned(it) && !is_own(it)) else { continue };
            if !entry.grant.reach().has(event.key.space()) {
                continue;
            } else if table.on_told(client, hash) {
                entry.release_key();
            } else if !table.has(client, hash) && entry.grant.may_key(Role::Read, event.key.name()).is_err() {
                continue;
            }
            entry.invalidate(Some(name.get_or_insert_with(|| event.key.name().into())));
        }
    }

    /// Disconnects the clients that may have missed events at this number.
    pub(super) fn cut_at_gap(&self, number: u64) {
        for entry in lock(&self.state).entries.values().filter(|entry| entry.after < number) {
            entry.kill_owner();
            if let Some(target) = &entry.target {
                target.kill();
            }
        }
    }

    /// The number of tracking clients. Those of other nodes are counted there.
    pub(super) fn client_count(&self) -> usize {
        lock(&self.state).entries.values().filter(|entry| entry.owner.is_some()).count()
    }

    pub(super) fn key_count(&self) -> usize {
        lock(&self.state).table.key_count()
    }

    fn hash(&self, key: &Key) -> u64 {
        self.hasher.hash_one((key.space() == KeySpace::Main, key.name()))
    }
}

/// A client that tracks keys, until this is dropped.
pub(crate) struct Tracker {
    shared: Arc<Shared>,
    hub: Arc<Hub>,
    /// Its number in the table. It gets a new one when it drops all keys, because those are removed in steps.
    number: u64,
    pub(crate) options: Options,
    /// Whether `CLIENT CACHING` has come just before the current command.
    pub(crate) has_opted: bool,
    /// Whether it redirects to a connection of another node.
    pub(crate) is_remote: bool,
    unconfirmed: Unconfirmed,
}

/// What a client's commands have done since its last replies.
#[derive(Default)]
struct Unconfirmed {
    /// A key of each partition that they have used.
    routes: BTreeMap<PartitionId, Key>,
    /// Whether they may have used further partitions.
    lacks_routes: bool,
    /// The hashes of the keys that they have put into the table.
    read: Vec<u64>,
    /// The keys that writes have named.
    written: Vec<Key>,
    /// Whether a script or a flush may have changed others.
    writes_unnamed: bool,
}

impl Unconfirmed {
    fn add_route(&mut self, core: &dyn Core, key: &Key) {
        match core.place(key) {
            Some(place) => _ = self.routes.entry(place.partition).or_insert_with(|| key.clone()),
            None => self.lacks_routes = true,
        }
    }

    fn add_write(&mut self, core: &dyn Core, command: &DataCommand) {
        command.keys.iter().for_each(|key| self.add_route(core, key));
        self.written.extend(command.keys.iter().cloned());
        let on_keyspace = command.on_keyspace();
        if !command.is_script() && on_keyspace.is_none() {
            return;
        }
        self.writes_unnamed = true;
        match command.space {
            // A script keeps to the partition of its keys.
            KeySpace::Main => self.lacks_routes |= command.keys.is_empty(),
            KeySpace::Database(own) => {
                let is_for_all = on_keyspace == Some(Ok(KeyspaceCommand::FlushAll));
                for database in Database::all().filter(|database| is_for_all || *database == own) {
                    self.add_route(
                        core,
                        &Key::in_space(KeySpace::Database(database), b"").expect("the empty name is a key"),
                    );
                }
            }
        }
    }
}

/// A client that begins to track keys, or changes how.
pub(crate) struct Tracking {
    /// The client that reads the keys; `None` if it is at another node.
    pub(crate) owner: Option<Arc<Listed>>,
    /// `None` if another node has that connection, and [tracks for it](super::redirect_targets). The owner is still
    /// disconnected when its own node is cut off, because it may read old values then.
    pub(crate) target: Option<Arc<Listed>>,
    pub(crate) port: Port,
    pub(crate) grant: Grant,
    pub(crate) author: Option<u64>,
}

impl Tracker {
    /// Returns once this node gets all key events. The other nodes have `time` to confirm that.
    pub(crate) async fn begin(shared: Arc<Shared>, hub: Arc<Hub>, time: Duration) -> Result<Self, Failure> {
        hub.count_tracker(&shared, true);
        let tracker = Self {
            number: hub.next_number(),
            shared,
            hub,
            options: Options::default(),
            has_opted: false,
            is_remote: false,
            unconfirmed: Unconfirmed::default(),
        };
        until_live(&tracker.shared, Coverage::KeyEvents, time).await.map(|()| tracker)
    }

    /// Sets its options. The keys that it has read stay.
    pub(crate) fn set(&mut self, options: Options, tracking: Tracking) -> Result<(), Failure> {
        let (Tracking { owner, target, port, grant, author }, pool) = (tracking, &self.shared.pool);
        let (prefixes, mut _prefixes) =
            (options.prefixes.as_deref().unwrap_or_default(), pool.charge(Purpose::Connection));
        let no_room = |_| Failure::generic("this node has as many subscriptions as it can; use another");
        _prefixes.add(prefixes.iter().map(|it| 4 * TrackingTable::KEY_BYTES + it.len()).sum()).map_err(no_room)?;
        let State { table, entries } = &mut *lock(&self.hub.trackers.state);
        let (after, keys) = match (entries.remove(&self.number), self.shared.core.deliveries()) {
            (Some(known), _) => (known.after, known.keys),
            (None, deliveries) => {
                // A gap before this number has ended what was live.
                let live = deliveries.map(|it| (it.arrived(), it)).filter(|(_, it)| it.is_live(Coverage::KeyEvents));
                let (after, _) =
                    live.ok_or_else(|| Failure::new(ErrorCode::Unavailable, "this node may miss changes just now"))?;
                (after, pool.charge(Purpose::Connection))
            }
        };
        table.follow(self.number, self.options.prefixes.as_deref().unwrap_or_default(), false);
        table.follow(self.number, prefixes, true);
        let entry = Entry { owner, target, port, grant, author, after, keys, _prefixes };
        if self.is_remote && options.prefixes.is_none() {
            // The table lacks the keys that it has read so far.
            entry.invalidate(None);
        }
        self.is_remote = entry.target.is_none();
        entries.insert(self.number, entry);
        self.options = options;
        Ok(())
    }

    /// Tells it of the keys that another token reaches, from now on.
    pub(crate) fn set_grant(&self, grant: Grant) {
        if let Some(entry) = lock(&self.hub.trackers.state).entries.get_mut(&self.number) {
            entry.grant = grant;
        }
    }

    /// Notes a command that is about to be executed.
    pub(crate) fn on_command(&mut self, command: &DataCommand) {
        if self.is_remote {
            return;
        }
        let Options { prefixes, opt_in, opt_out, redirect, .. } = &self.options;
        if !command.is_read() {
            self.unconfirmed.add_write(&*self.shared.core, command);
        }
        let is_cached = prefixes.is_none() && if self.has_opted { !opt_out } else { !opt_in };
        if !is_cached || !command.is_read() && !command.is_script() {
            return;
        }
        command.keys.iter().for_each(|key| self.unconfirmed.add_route(&*self.shared.core, key));
        let (trackers, number) = (&self.hub.trackers, self.number);
        let mut state = lock(&trackers.state);
        let State { table, entries } = &mut *state;
        let Some(entry) = entries.get_mut(&number) else { return };
        let fits = command.keys.iter().all(|key| {
            let hash = trackers.hash(key);
            self.unconfirmed.read.push(hash);
            !table.add(number, hash)
                || entry.keys.bytes() < KEYS_MAX * TrackingTable::KEY_BYTES
                    && entry.keys.add(TrackingTable::KEY_BYTES).is_ok()
        });
        if !fits && let Some(mut entry) = entries.remove(&number) {
            // With a redirection, that could overtake the reply to this command.
            if redirect.is_some() {
                entry.kill_owner()
            } else {
                entry.invalidate(None)
            }
            let keys = std::mem::replace(&mut entry.keys, self.shared.pool.charge(Purpose::Connection));
            self.number = self.hub.next_number();
            entries.insert(self.number, entry);
            drop(state);
            self.forget(number, keys);
        }
    }

    /// Whether it has commands to confirm.
    pub(crate) fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.routes.is_empty() || self.unconfirmed.lacks_routes
    }

    /// Whether one of them may have changed a key.
    pub(crate) const fn has_unconfirmed_writes(&self) -> bool {
        !self.unconfirmed.written.is_empty() || self.unconfirmed.writes_unnamed
    }

    /// Their partitions, with a key of each.
    pub(crate) const fn routes(&self) -> &BTreeMap<PartitionId, Key> {
        &self.unconfirmed.routes
    }

    /// Waits until this node has posted the events of these partitions up to these effects.
    pub(crate) async fn until_posted(&self, committed: Vec<(PartitionId, Seq)>) {
        for (partition, seq) in committed {
            // Mostly the events have come before the primary's answer.
            while !self.shared.core.catch_up(partition, seq) {
                sleep(LOOK_EVERY).await;
            }
        }
        self.hub.until_posted(&self.shared).await;
    }

    /// Ends the wait for its commands. Unless their events `are_posted`, the entries of its reads outlast any event, and it is told
    /// of all that its writes may have changed.
    pub(crate) fn confirm(&mut self, are_posted: bool) {
        let Unconfirmed { read, written, writes_unnamed, lacks_routes, .. } = std::mem::take(&mut self.unconfirmed);
        let trackers = &self.hub.trackers;
        let State { table, entries } = &mut *lock(&trackers.state);
        if are_posted && !lacks_routes {
            return read.into_iter().for_each(|hash| table.confirm(self.number, hash));
        }
        let Some(entry) = entries.get(&self.number).filter(|_| !self.options.no_loop) else { return };
        if writes_unnamed {
            return entry.invalidate(None);
        }
        for key in written {
            let is_followed = || self.options.prefixes.iter().flatten().any(|prefix| key.name().starts_with(prefix));
            if table.has(self.number, trackers.hash(&key)) || is_followed() {
                entry.invalidate(Some(&key.name().into()));
            }
        }
    }

    /// Waits a moment for the idle connections from the address of `own` to take their invalidations. The connections of a pool
    /// share a cache, so one may write what another has read.
    pub(crate) async fn until_pool_is_told(&self, own: &Listed) {
        let is_late = |target: &&Arc<Listed>| {
            target.number != own.number
                && target.peer.ip() == own.peer.ip()
                && target.invalidations.are_about_to_leave()
        };
        let late: Vec<Arc<Listed>> = lock(&self.hub.trackers.state)
            .entries
            .values()
            .filter_map(|entry| entry.target.as_ref())
            .filter(is_late)
            .cloned()
            .collect();
        if !late.is_empty() {
            yield_now().await;
        }
        let begun = Instant::now();
        while begun.elapsed() < TAKEN_WITHIN && late.iter().any(|target| is_late(&target)) {
            sleep(LOOK_EVERY).await;
        }
    }

    /// Removes the keys of this `number` in steps.
    fn forget(&self, number: u64, keys: Charge) {
        let hub = Arc::clone(&self.hub);
        let step = move || lock(&hub.trackers.state).table.remove_some(number, STEP_NAMES);
        if step() {
            client_tasks::spawn(async move {
                while step() {
                    sleep(STEP_PAUSE).await;
                }
                drop(keys);
            });
        }
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        let mut state = lock(&self.hub.trackers.state);
        state.table.follow(self.number, self.options.prefixes.as_deref().unwrap_or_default(), false);
        let entry = state.entries.remove(&self.number);
        drop(state);
        entry.into_iter().for_each(|entry| self.forget(self.number, entry.keys));
        self.hub.count_tracker(&self.shared, false);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_does_not_wait_for_a_busy_connection() {
        let invalidations = Invalidations::default();
        invalidations.add(None);
        lock(&invalidations.waiting).since = Some(Instant::now() + Duration::from_secs(3600));
        assert!(invalidations.are_about_to_leave());
        invalidations.set_busy(true);
        assert!(!invalidations.are_about_to_leave());
    }
}
