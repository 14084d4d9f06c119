//! The state that commands use: an [`Executor`] for each client, and one [`ServerState`] for all clients of a node.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jumpgate_requests::lane::{Lane, Numbering, OpenRuns};
use jumpgate_types::api::{Database, Error, Idempotency, KeySpace, RedisAnswer, RedisQuestion, SettingValue};
use jumpgate_types::base::{self, Blob, Feature, PartitionId, Rng, Slot, SlotSet};
use jumpgate_types::redis::{Access, ErrorCode, Failure, Protocol};
use tokio::time::Instant;

use super::blocking::BlockedClients;
use super::cluster;
use super::command_charge::CommandCharge;
use super::counter_samples::CounterSamples;
use super::cursors::Cursors;
use super::functions::{KnownLibraries, Libraries};
use super::gateway_execution::IdempotencyKeys;
use super::long_work::LongWork;
use super::patience::ClientPatience;
use super::scripts::Scripts;
use super::settlements::SharedHolds;
use super::statistics::Statistics;
use super::time_slice::Rounds;
use super::window::Window;
use crate::access::{Grant, Reach};
use crate::pool::Pool;
use crate::redis::inspection::{ClientList, Monitors, SlowLog, SlowLogSetting};
use crate::redis::other_nodes::{OpenQuestions, OtherNodes, SLOT_BITS, id_at, slot_of};
use crate::redis::pubsub::{Hub, RedirectTargets};
use crate::redis::{EventFlags, Port, Role, own_slots};
use crate::service::{BoxFuture, Core};
use crate::shared::alarm::Alarm;
use crate::shared::client_report::{ClientGroup, RedisClients, SlowCommand};
use crate::shared::clock::micros_now;
use crate::shared::{Arrival, Shared};

/// State that all Redis clients of a node share.
pub(crate) struct ServerState {
    pub(super) pool: Arc<Pool>,
    pub(super) cursors: Cursors,
    pub(super) scripts: Scripts,
    pub(super) libraries: KnownLibraries,
    pub(super) statistics: Statistics,
    pub(super) samples: CounterSamples,
    pub(super) idempotency_keys: IdempotencyKeys,
    pub(super) runs: SharedRuns,
    pub(super) hub: Arc<Hub>,
    pub(super) redirect_targets: RedirectTargets,
    questions: OpenQuestions,
    pub(super) blocked: BlockedClients,
    pub(super) holds: SharedHolds,
    /// The id of the last client.
    last_client: AtomicU64,
    pub(super) clients: ClientList,
    pub(super) slow_log: SlowLog,
    monitors: Arc<Monitors>,
    rounds: Rounds,
    /// For the main key space, and then for each database.
    windows: Vec<Window>,
    begun: Instant,
    /// The Unix time of the node's start.
    pub(super) started_at_s: u64,
}

impl ServerState {
    /// See [`ClientList::kill_idlest`].
    pub(crate) fn close_idlest(&self, count: usize, kept: usize) -> usize {
        self.clients.kill_idlest(Instant::now().into_std(), count, kept)
    }

    pub(crate) fn new(pool: &Arc<Pool>, slot: Slot) -> Self {
        Self {
            pool: Arc::clone(pool),
            cursors: Cursors::default(),
            scripts: Scripts::new(pool),
            libraries: KnownLibraries::default(),
            statistics: Statistics::default(),
            samples: CounterSamples::default(),
            idempotency_keys: IdempotencyKeys::new(rand::random()),
            runs: SharedRuns(Mutex::new(OpenRuns::new(rand::random()))),
            hub: Arc::default(),
            redirect_targets: RedirectTargets::default(),
            questions: OpenQuestions::default(),
            blocked: BlockedClients::new(rand::random()),
            holds: SharedHolds::new(),
            // Starts at random: the id of a client of this node's previous process must not match a new client.
            last_client: AtomicU64::new(id_at(slot, rand::random::<u64>() >> 40)),
            clients: ClientList::default(),
            slow_log: SlowLog::default(),
            monitors: Arc::default(),
            rounds: Rounds::new(),
            windows: (0..=Database::all().count()).map(|_| Window::default()).collect(),
            begun: Instant::now(),
            started_at_s: micros_now() / 1_000_000,
        }
    }

    /// Notes the counters for the rates of `INFO`, if that is due.
    pub(crate) fn sample_counters(&self, shared: &Shared) {
        self.samples.add_if_due(shared);
    }

    pub(super) fn uptime(&self) -> Duration {
        self.begun.elapsed()
    }
}

impl RedisClients for ServerState {
    fn groups(&self, caller: &Grant) -> Vec<ClientGroup> {
        self.clients.groups(caller)
    }

    fn slow_commands(&self, count: usize) -> Vec<SlowCommand> {
        self.slow_log.newest(count)
    }

    fn count_at(&self, port: u16) -> u64 {
        self.clients.count_at(port)
    }

    fn busiest_keys(&self, space: KeySpace, time: Duration) -> BoxFuture<'_, Option<Vec<(Blob, u64)>>> {
        Box::pin(self.monitors.count_keys(space, time))
    }

    fn change_setting<'a>(&'a self, shared: &'a Shared, value: SettingValue) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            match value {
                SettingValue::KeyspaceEvents(letters) => {
                    self.hub.set_flags(shared, letters.as_deref().and_then(EventFlags::parse)).await;
                }
                SettingValue::SlowLogSlowerThan(micros) => self.slow_log.set(SlowLogSetting::SlowerThan, micros),
                SettingValue::SlowLogLength(length) => self.slow_log.set(SlowLogSetting::Length, length),
                _ => {}
            }
        })
    }

    fn answer(&self, shared: Arc<Shared>, question: RedisQuestion) -> BoxFuture<'_, RedisAnswer> {
        Box::pin(self.answer_node(shared, question))
    }
}

/// The open runs of all clients.
pub(super) struct SharedRuns(Mutex<OpenRuns>);

impl SharedRuns {
    pub(super) fn lock(&self) -> MutexGuard<'_, OpenRuns> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Numbering for &SharedRuns {
    fn next_blind(&mut self) -> Idempotency {
        self.lock().next_blind()
    }

    fn open(&mut self, now: base::Instant, deadline: base::Instant) -> (Idempotency, u64) {
        self.lock().open(now, deadline)
    }

    fn open_patient(
        &mut self,
        now: base::Instant,
        deadline: base::Instant,
        partition: PartitionId,
    ) -> (Idempotency, u64) {
        self.lock().open_patient(now, deadline, partition)
    }

    fn renew(&mut self, idempotency: Idempotency, deadline: base::Instant) -> bool {
        self.lock().renew(idempotency, deadline)
    }

    fn close(&mut self, idempotency: Idempotency) {
        self.lock().close(idempotency);
    }
}

/// Runs the commands of one client.
pub(crate) struct Executor {
    pub(super) server: Arc<ServerState>,
    /// The port that the client has connected to.
    pub(crate) port: Port,
    pub(super) role: Role,
    /// Whether the client is an HTTP request, which acts as a client of `port`.
    pub(crate) is_over_http: bool,
    /// The address that the client has connected from.
    pub(super) peer: IpAddr,
    /// The client's id, which names this node.
    pub(crate) client: u64,
    /// The memory of the current command's values and answers, unless the command belongs to a group.
    pub(crate) charge: CommandCharge,
    pub(super) random: Rng,
    pub(super) value_bytes_max: usize,
    /// When the connection last had nothing to read, and then got more. All commands since may have been sent together.
    pub(crate) arrival: Arrival,
    /// Whether a command got no answer in time. The commands that arrived with it then aren't tried.
    pub(crate) gave_up: bool,
    /// Whether one of the commands that have arrived together has changed a key, or may have.
    pub(crate) has_written: bool,
    /// When the first earlier write arrived that `WAITAOF` hasn't answered for.
    pub(crate) unconfirmed_since: Option<Arrival>,
    /// Whether the client's last blocking command has had to wait.
    pub(super) has_waited: bool,
    /// The lane of the last blocking command.
    pub(super) spare_lane: Option<Box<Lane>>,
    /// The client's permissions and protocol, as of the current commands.
    pub(crate) access: Access,
    pub(crate) protocol: Protocol,
    /// The key spaces that the client's token reaches, and the one that the client has selected.
    pub(crate) reach: Reach,
    pub(crate) space: KeySpace,
    pub(crate) patience: ClientPatience,
    /// The number of nodes that have the client's last write, for `WAIT`.
    pub(super) copies: Option<u8>,
    pub(crate) long_work: LongWork,
    /// For the time limits of the client's requests.
    pub(crate) alarm: Alarm,
    /// The libraries of functions, if they were looked up since the current commands have arrived.
    pub(crate) libraries: Option<Arc<Libraries>>,
    /// The number that the key events of the client's writes carry, if the client tracks keys with `NOLOOP`.
    pub(crate) author: Option<u64>,
}

impl Executor {
    /// For a new client.
    pub(crate) fn new(
        server: Arc<ServerState>,
        (port, role): (Port, Role),
        peer: IpAddr,
        value_bytes_max: usize,
    ) -> Self {
        Self {
            client: server.last_client.fetch_add(1 << SLOT_BITS, Ordering::Relaxed) + (1 << SLOT_BITS),
            charge: CommandCharge::new(&server.pool),
            random: Rng::new(rand::random()),
            value_bytes_max,
            arrival: Arrival::now(),
            gave_up: false,
            has_written: false,
            unconfirmed_since: None,
            has_waited: false,
            spare_lane: None,
            access: Access { may_write: false, may_flush: false, ..Access::ALL },
            protocol: Protocol::default(),
            reach: Reach::NOTHING,
            space: KeySpace::Main,
            copies: None,
            long_work: LongWork::default(),
            alarm: Alarm::default(),
            libraries: None,
            author: None,
            port,
            role,
            is_over_http: false,
            patience: ClientPatience::default(),
            peer,
            server,
        }
    }

    /// Forgets the client's last write and its tracking, for `RESET`.
    pub(crate) const fn reset(&mut self) {
        (self.copies, self.author) = (None, None);
    }

    /// Whether the client may write every key of every key space, and so may change what concerns all clients.
    pub(super) fn may_write_all(&self) -> bool {
        self.access.may_write && self.access.reaches(b"") && self.reach == Reach::EVERYTHING
    }

    /// The nodes whose keys the client lists and counts; `None` for all. See [`own_slots`].
    pub(super) fn listed_servers(&self, shared: &Shared) -> Option<SlotSet> {
        if self.is_over_http { None } else { own_slots::servers(shared) }
    }

    /// Whether the client's commands find the clients and scripts of other nodes. Any node may get an HTTP request.
    pub(crate) fn asks_other_nodes(&self, shared: &Shared) -> bool {
        (self.port == Port::Standalone || self.is_over_http) && shared.core.level().has(Feature::OneServer)
    }

    /// Whether another node has to be asked about the client with this `id`.
    pub(crate) fn is_elsewhere(&self, shared: &Shared, id: u64) -> bool {
        self.asks_other_nodes(shared) && slot_of(id) != slot_of(self.client)
    }

    /// For a command of this client, whose permissions are `grant`.
    pub(in crate::redis) fn other_nodes<'a>(&'a self, shared: &'a Shared, grant: &Grant) -> OtherNodes<'a> {
        let caller = shared.options.guard.access().caller_of(grant);
        OtherNodes { shared, open: &self.server.questions, caller, arrival: self.arrival }
    }

    pub(crate) fn redirect_targets(&self) -> &RedirectTargets {
        &self.server.redirect_targets
    }

    /// The subscriptions of the node's clients.
    pub(crate) fn hub(&self) -> &Arc<Hub> {
        &self.server.hub
    }

    pub(crate) fn clients(&self) -> &ClientList {
        &self.server.clients
    }

    pub(crate) fn slow_log(&self) -> &SlowLog {
        &self.server.slow_log
    }

    pub(crate) fn monitors(&self) -> &Arc<Monitors> {
        &self.server.monitors
    }

    pub(crate) fn window(&self, space: KeySpace) -> &Window {
        &self.server.windows[space.database().map_or(0, |database| 1 + usize::from(database.number()))]
    }

    /// See [`Rounds::join`].
    pub(crate) async fn join_round(&self, bytes: usize) {
        self.server.rounds.join(bytes).await;
    }

    /// An empty charge against the node's pool.
    pub(crate) fn new_charge(&self) -> CommandCharge {
        CommandCharge::new(&self.server.pool)
    }

    /// Refuses a write that may have waited during a pause until its client gave up.
    pub(super) fn check_arrival(&self, shared: &Shared) -> Result<(), Error> {
        self.arrival.check(&*shared.core).or_else(|late| self.patience.outlasts_pause(shared).then_some(()).ok_or(late))
    }

    /// Waits for as long as this node has no quorum, and the client has patience.
    pub(super) async fn await_quorum(&self, shared: &Shared) {
        self.patience.wait_while(shared, || !self.gave_up && cluster::is_cut_off(&*shared.core)).await;
    }

    /// Whether reads must fail, because they may be old and the operator doesn't want that.
    pub(crate) fn refuses_reads(&self, shared: &Shared) -> bool {
        !shared.options.redis_reads_without_quorum && self.port == Port::Cluster && shared.core.is_degraded()
    }

    /// Whether keys have hash slots; `None` if this node knows no cluster yet. Of the commands that have arrived
    /// together, only the first waits for a cluster.
    pub(crate) async fn has_hash_slots(&mut self, core: &dyn Core) -> Option<bool> {
        let known = if self.gave_up { cluster::has_hash_slots(core) } else { cluster::awaited_hash_slots(core).await };
        self.gave_up |= known.is_none();
        known
    }

    /// Like [`Self::has_hash_slots`], for a command on keys.
    pub(crate) async fn require_cluster(&mut self, shared: &Shared) -> Result<bool, Failure> {
        let core = &*shared.core;
        self.patience.wait_while(shared, || !self.gave_up && core.key_hash().is_none()).await;
        // Not `LOADING`, after which some libraries resend a whole pipeline.
        self.has_hash_slots(core).await.ok_or_else(|| cluster::loading(ErrorCode::Unavailable))
    }
}
