//! Redis connections. Each sends pipelines, transactions, scripts and listings through a [`Lane`] in its gateway's process, and
//! plain operations in between.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jumpgate_core::node::{Node, Path, Submitted};
use jumpgate_core::replica::Replica;
use jumpgate_requests::lane::{self, Lane, Numbering, OpenRuns, Patience, Place, Queued};
use jumpgate_types::api::{Error, Key, KeySpace, Operation, Outcome, Request, Response};
use jumpgate_types::base::{
    Blob, ClusterId, EvictInDatabases, Feature, Generation, Instant, RequestId, Rng, ShardId, Slot, WhenFull,
};
use jumpgate_types::redis::{Access, Attempt, ErrorCode, Failure, Protocol, Reply, Seen, Step, Watch, Words};

use super::ledger::Ledger;
use super::subscribers::Subscriber;
use super::turns::Poison;
use super::workload::{Workload, keys, queued, spaces};
use super::{direct_reads, plain};
use crate::checks::replica;
use crate::world::{Answer, Event, World};

const CLIENTS: usize = 3;
/// The longest pause between two activities. Most are much shorter, so that clients meet.
const THINK: Duration = Duration::from_millis(600);
/// A listing that begins again and again is given up after so many pages.
const PAGES_MAX: usize = 12;

/// All Redis clients.
#[derive(Debug)]
pub(crate) struct RedisClients {
    clients: Vec<Client>,
    /// The numbering of each process, by its slot and life.
    gateways: BTreeMap<(Slot, u64), OpenRuns>,
    pub(super) ledger: Ledger,
    pub(super) cluster: ClusterId,
    pub(super) spaces: Vec<KeySpace>,
    pub(super) subscribers: BTreeMap<Slot, Subscriber>,
    /// The key space and the gateway that are drawn most.
    favourite: (KeySpace, Slot),
    /// Whether the cluster has had an earlier level, at which copies didn't note their histories.
    was_upgraded: bool,
    /// See [`Workload::collection_share`].
    collection_share: u64,
    values: u64,
    pub(super) rng: Rng,
    patience_rng: Rng,
}

#[derive(Debug, Default)]
struct Client {
    connection: Option<Connection>,
    next: Next,
}

/// What a client does with its replies.
#[derive(Debug, Default)]
enum Next {
    #[default]
    Anything,
    /// It has sent `WATCH`.
    Watch(Vec<Key>),
    /// It has the watches, and the number of the last state that they may have seen.
    Exec(Vec<Watch>, usize),
    /// It lists a database since the state with this number.
    Scan { space: KeySpace, since: usize, cursor: Blob, names: Vec<Reply>, pages: usize },
}

#[derive(Debug)]
struct Connection {
    gateway: (Slot, u64),
    lane: Lane,
    access: Access,
    /// The steps without a reply, kept apart from the lane's.
    steps: VecDeque<Step>,
    watched_in: usize,
    /// Its only step is sent as a [`plain`] operation.
    is_plain: bool,
    /// Its patience, and when it began by its gateway's clock.
    patience: Option<(Duration, Option<Instant>)>,
    under_way: Option<UnderWay>,
    waits_for: Option<(ShardId, RequestId)>,
}

#[derive(Clone, Copy, Debug)]
struct UnderWay {
    /// Its number in the ledger.
    request: usize,
    is_run: bool,
    is_write: bool,
    /// By the gateway's clock.
    repeats_until: Instant,
}

impl RedisClients {
    pub(crate) fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.connection.is_none())
    }

    /// The client that waits for this answer.
    pub(crate) fn pending(&self, slot: Slot, shard: ShardId, request: RequestId) -> Option<usize> {
        let waits = |it: &Connection| it.gateway.0 == slot && it.waits_for == Some((shard, request));
        self.clients.iter().position(|client| client.connection.as_ref().is_some_and(waits))
    }

    fn think(&mut self) -> Duration {
        let most = if self.rng.below(5) == 0 { THINK } else { Duration::from_millis(4) };
        self.rng.duration(most)
    }

    /// Draws what `client` does next.
    fn connect(&mut self, client: usize, gateway: (Slot, u64), fields_expire: bool, poison: &mut Poison) {
        let next = std::mem::take(&mut self.clients[client].next);
        let space = match &next {
            Next::Exec(watches, _) => watches[0].key.space(),
            Next::Scan { space, .. } => *space,
            _ if self.rng.below(4) > 0 => self.favourite.0,
            _ => self.spaces[self.rng.below(self.spaces.len() as u64) as usize],
        };
        let is_limited = matches!(next, Next::Anything) && self.rng.below(6) == 0;
        let (collection_share, state) = (self.collection_share, self.ledger.state(space));
        let (values, rng) = (&mut self.values, &mut self.rng);
        let mut workload = Workload { space, is_limited, fields_expire, collection_share, state, values, rng };
        let (key, drawn, mut watched_in, mut is_plain) = (workload.key(), workload.rng.below(16), 0, false);
        let page = |cursor: &[u8]| {
            vec![queued(Step::Call([b"SCAN", cursor, b"COUNT", b"1"].into_iter().collect::<Words>().into()))]
        };
        let (steps, next) = match (next, drawn) {
            (Next::Exec(watches, seen_in), _) => {
                watched_in = seen_in;
                (vec![queued(workload.exec(watches, drawn == 0))], Next::Anything)
            }
            (Next::Scan { space, since, cursor, names, pages }, _) => {
                (page(&cursor), Next::Scan { space, since, cursor, names, pages: pages + 1 })
            }
            _ if matches!(poison, Poison::Wanted) => {
                *poison = Poison::Sent;
                (vec![workload.poison()], Next::Anything)
            }
            (_, 0) if space != KeySpace::Main && !is_limited => {
                let (since, cursor) = (self.ledger.last(space), Blob::from_static(b"0"));
                (page(&cursor), Next::Scan { space, since, cursor, names: Vec::new(), pages: 0 })
            }
            (_, 0..=3) => {
                let keys = if drawn == 3 { vec![key.clone(), workload.key()] } else { vec![key.clone()] };
                (vec![queued(Step::Watch(keys.clone()))], Next::Watch(keys))
            }
            (_, 4..=6) => {
                is_plain = drawn > 4;
                let step = if is_plain { workload.plain(&key) } else { Step::Call(workload.set(&key).into()) };
                (vec![queued(step)], Next::Anything)
            }
            _ => (workload.pipeline(), Next::Anything),
        };
        let (access, mut lane) = (workload.access(), Lane::new(key));
        let steps = steps.into_iter().inspect(|it: &Queued| lane.push(it.clone())).map(|it| it.step).collect();
        let times = [2, 10, 60, 60].map(Duration::from_secs);
        let patience = times.get(self.patience_rng.below(8) as usize).map(|time| (*time, None));
        let connection = Connection {
            gateway,
            lane,
            access,
            steps,
            watched_in,
            is_plain,
            patience,
            under_way: None,
            waits_for: None,
        };
        self.clients[client] = Client { connection: Some(connection), next };
    }

    /// The next request of a client, by its gateway's clock `local`. A gateway that knows its `place` lets it wait.
    fn poll_request(
        &mut self,
        now: Instant,
        local: Instant,
        client: usize,
        place: Option<Place>,
    ) -> Result<Option<Request>, String> {
        let connection = self.clients[client].connection.as_mut().expect("it is connected");
        let numbering = self.gateways.entry(connection.gateway).or_insert_with(|| OpenRuns::new(self.rng.bits()));
        let until = connection.patience.as_mut().map(|(time, since)| *since.get_or_insert(local) + *time);
        let patience = until.zip(place).map(|(until, place)| Patience { until, place });
        let sender = lane::Client { access: &connection.access, protocol: Protocol::Resp2, patience, is_there: true };
        let request = match connection.is_plain {
            true => {
                let operation = plain::operation(connection.lane.key().space(), &connection.steps[0]);
                // The ledger knows its effects by their value, or else by their idempotency key.
                let once = plain::first_value(&connection.steps[0]).is_none().then(|| numbering.next_blind());
                Some(Request { once, ..Request::new(operation, 1000) })
            }
            false => connection.lane.poll_request(local, sender, numbering),
        };
        let Some(request) = request else { return self.take_failures(client).map(|()| None) };
        let run = if let Operation::Run(_, run) = &request.operation { Some(run) } else { None };
        // After a refusal a lane may send a put again as a run.
        if let Some(put) = connection.under_way.take_if(|it| it.is_run != run.is_some()) {
            self.ledger.refuse(put.request)?;
        }
        let count = run.map_or(1, |run| run.steps.len());
        if run.is_some_and(|run| !run.steps.iter().eq(connection.steps.iter().take(count))) {
            return Err(format!("a lane sends {run:?}, and its next steps are {:?}", connection.steps));
        }
        let under_way = connection.under_way.get_or_insert_with(|| {
            let (steps, access) = (connection.steps.range(..count).cloned().collect(), connection.access.clone());
            let number = self.ledger.begin(now, connection.lane.key(), steps, access, connection.watched_in);
            let (is_write, repeats_until) = (request.operation.is_write(), local + lane::TIMEOUT);
            UnderWay { request: number, is_run: run.is_some(), is_write, repeats_until }
        });
        match plain::first_value(&connection.steps[0]).filter(|_| run.is_none()) {
            Some(value) => self.ledger.note_put(under_way.request, value),
            None => self.ledger.note_run(under_way.request, request.once),
        }
        Ok(Some(request))
    }

    /// Checks an answer, and passes it to the lane. Returns the pause that the lane wants.
    fn on_answer(
        &mut self,
        now: Instant,
        local: Instant,
        client: usize,
        answer: Answer,
    ) -> (Duration, Result<(), String>) {
        let connection = self.clients[client].connection.as_mut().expect("it is connected");
        let under_way = connection.under_way.expect("it has asked");
        connection.waits_for = None;
        let numbering = self.gateways.get_mut(&connection.gateway).expect("it has asked");
        let pause = match &answer {
            Ok(response) if connection.is_plain => {
                let reply = plain::reply_by_answer(&connection.steps[0], response);
                connection.lane.answer_next(reply.clone());
                return (Duration::ZERO, self.take_replies(now, client, &[reply]));
            }
            Err(error) if connection.is_plain => {
                connection.lane.answer_next(Reply::Error(error.clone().into()));
                Duration::ZERO
            }
            _ => connection.lane.on_answer(local, answer.clone(), numbering),
        };
        let checked = match answer {
            Ok(Response::Run(run)) if !run.replies.is_empty() && !run.degraded => {
                self.take_replies(now, client, &run.replies)
            }
            Ok(Response::Value(value)) if !value.degraded && value.long_string_bytes().is_none() => {
                let is_head = value.content_type.is_some_and(|it| it.collection().is_some());
                let reply = if is_head { Failure::wrong_type().into() } else { Reply::Text(value.bytes) };
                self.take_replies(now, client, &[reply])
            }
            Ok(Response::NotFound) => self.take_replies(now, client, &[Reply::Null]),
            Ok(Response::Written { .. } | Response::Replayed { .. }) => self.take_replies(now, client, &[Reply::OK]),
            Err(error) if under_way.is_run && self.is_needless(&error, local < under_way.repeats_until) => {
                Err(format!("a repeat doesn't get the first answer: {error}"))
            }
            _ => self.take_failures(client),
        };
        (pause, checked)
    }

    /// Whether a primary says that it doesn't know what it should.
    fn is_needless(&self, error: &Error, is_awaited: bool) -> bool {
        let says = |words| error.outcome() == Outcome::Unknown && error.to_string().contains(words);
        is_awaited && says("doesn't wait for this attempt") || !self.was_upgraded && says("the copies that knew")
    }

    fn take_replies(&mut self, now: Instant, client: usize, replies: &[Reply]) -> Result<(), String> {
        let Client { connection, next } = &mut self.clients[client];
        let connection = connection.as_mut().expect("it is connected");
        let request = connection.under_way.take().expect("it has asked").request;
        let told: Vec<Reply> = std::iter::from_fn(|| connection.lane.poll_reply()).collect();
        connection.steps.drain(..told.len());
        let plan = std::mem::take(next);
        if told != replies {
            return Err(format!("a lane gets {replies:?}, and gives {told:?}"));
        }
        let seen_in = self.ledger.answer(now, request, replies)?;
        match (plan, replies) {
            (Next::Watch(keys), [Reply::List(seen)]) => {
                let watches = keys.into_iter().zip(seen).map(|(key, it)| Watch { key, seen: Seen::of_reply(it) });
                *next = Next::Exec(watches.collect(), seen_in);
            }
            (Next::Scan { space, since, mut names, pages, .. }, [Reply::List(page)]) => {
                let [Reply::Text(cursor), Reply::List(more)] = &page[..] else { return Ok(()) };
                names.extend_from_slice(more);
                if cursor[..] == *b"0" {
                    return self.ledger.check_listing(now, space, since, &names);
                } else if pages < PAGES_MAX {
                    *next = Next::Scan { space, since, cursor: cursor.clone(), names, pages };
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Takes the replies of a lane that has given up, or has only a value that may be old.
    fn take_failures(&mut self, client: usize) -> Result<(), String> {
        let Client { connection, next } = &mut self.clients[client];
        let connection = connection.as_mut().expect("it is connected");
        if let Some(failure) = connection.lane.declined().cloned() {
            connection.lane.answer_next(failure.into());
        }
        let told: Vec<Reply> = std::iter::from_fn(|| connection.lane.poll_reply()).collect();
        connection.steps.drain(..told.len());
        let Some(under_way) = connection.under_way.take_if(|_| !told.is_empty()) else { return Ok(()) };
        if matches!(next, Next::Watch(_)) {
            *next = Next::Anything;
        }
        let is_unknown =
            told.iter().any(|it| matches!(it, Reply::Error(failure) if failure.code == ErrorCode::Unknown));
        if is_unknown || !under_way.is_write { Ok(()) } else { self.ledger.refuse(under_way.request) }
    }
}

impl World {
    /// Adds the Redis clients to a cluster that is whole. They begin when their gateway knows of level 3.
    pub(crate) fn add_redis_clients(&mut self, mut rng: Rng, may_be_full: bool) {
        let Some(cluster) = self.node(Slot(0)).map(|node| node.view().cluster) else { return };
        let mut ledger = Ledger::default();
        let options = &self.options;
        let evicts = |space: KeySpace| match options.databases.of(space).when_full {
            Some(own) => own.evicts().then_some((space, own == WhenFull::Evict)),
            None if options.evicts_only_expiring => options.evicts.then_some((space, false)),
            None => options
                .evicts
                .then_some((space, space == KeySpace::Main || options.evict_in_databases == EvictInDatabases::All)),
        };
        (ledger.may_be_full, ledger.evicts) = (may_be_full, spaces().into_iter().filter_map(evicts).collect());
        // A cluster that release 0.1.0 has founded knows no tags.
        let partition = |space| self.partition_of(&keys(space)[0]);
        let is_together = |space: &KeySpace| keys(*space).iter().all(|key| self.partition_of(key) == partition(*space));
        let spaces: Vec<KeySpace> = spaces().into_iter().filter(is_together).collect();
        spaces.iter().for_each(|space| ledger.add_space(*space, partition(*space)));
        let favourite =
            (spaces[rng.below(spaces.len() as u64) as usize], Slot(rng.below(self.nodes.len() as u64) as u8));
        let (clients, gateways) = ((0..CLIENTS).map(|_| Client::default()).collect(), BTreeMap::new());
        let was_upgraded = !self.level().has(Feature::Runs);
        let collection_share = [1, 4, 6][rng.below(3) as usize];
        self.redis = Some(RedisClients {
            clients,
            gateways,
            ledger,
            cluster,
            spaces,
            subscribers: BTreeMap::new(),
            favourite,
            was_upgraded,
            collection_share,
            values: 0,
            patience_rng: Rng::new(rng.clone().bits() ^ 0x9a71),
            rng,
        });
        (0..CLIENTS).for_each(|client| self.redis_next(client, Duration::ZERO));
    }

    /// Schedules the next request of a client, or its next activity.
    fn redis_next(&mut self, client: usize, mut pause: Duration) {
        let Some(redis) = &mut self.redis else { return };
        redis.clients[client].connection.take_if(|connection| connection.steps.is_empty());
        if redis.clients[client].connection.is_none() {
            pause = redis.think();
        }
        self.push(self.now + Duration::from_micros(20) + pause, Event::RedisClient { client });
    }

    pub(crate) fn redis_step(&mut self, client: usize) {
        if !self.clients.is_stopped() {
            self.maybe_subscribe();
            self.maybe_begin_cached_reads();
        }
        let Some(redis) = &mut self.redis else { return };
        if redis.clients[client].connection.is_none() {
            if self.clients.is_stopped() {
                return;
            }
            let any = Slot(redis.rng.below(self.nodes.len() as u64) as u8);
            let slot = if redis.rng.below(2) == 0 { redis.favourite.1 } else { any };
            let process = &self.nodes[slot.index()];
            if process.paused_until > self.now
                || process.node.as_ref().is_none_or(|it| !it.view().level.has(Feature::Runs))
            {
                return self.redis_next(client, Duration::ZERO);
            }
            let mut nodes = self.nodes.iter().filter_map(|process| process.node.as_ref());
            let fields_expire = nodes.all(|node| node.view().level.has(Feature::FieldExpiry));
            redis.connect(client, (slot, process.lives), fields_expire, &mut self.turns.poison);
        }
        let Some(connection) = &redis.clients[client].connection else { return };
        let (slot, space) = (connection.gateway.0, connection.lane.key().space());
        let process = &self.nodes[slot.index()];
        if process.paused_until > self.now {
            let at = process.paused_until;
            return self.push(at, Event::RedisClient { client });
        }
        let local = process.clock.show(self.now);
        let view = process.node.as_ref().map(Node::view).filter(|view| view.level.has(Feature::Patience));
        let place = view.and_then(|view| {
            let partition = view.partition_of(connection.lane.key().as_bytes())?;
            Some(Place {
                cluster: view.cluster,
                generation: view.generation,
                revived_in: view.revived_in(partition),
                partition,
            })
        });
        match redis.poll_request(self.now, local, client, place) {
            Ok(Some(request)) => self.redis_send(client, slot, request),
            other => {
                self.judge_redis(space, other.map(drop));
                self.redis_next(client, Duration::ZERO);
            }
        }
    }

    fn redis_send(&mut self, client: usize, slot: Slot, request: Request) {
        self.note(|| format!("Redis client {client} asks {slot}: {}", shortened(&format!("{request:?}"))));
        if let Operation::Run(Attempt::Repeat | Attempt::LookUp, _) = request.operation {
            self.count("run repeated");
        }
        let local = self.clock(slot);
        let node = self.nodes[slot.index()].node.as_mut().expect("a connection ends with its process");
        // A gateway doesn't always try. The clock decides, so that no other choice of the seed changes.
        if local.0.count_ones().is_multiple_of(2)
            && let Some(response) = direct_reads::read(node, local, &request.operation)
        {
            self.count("read directly");
            self.look_at_commits(slot);
            self.on_redis_answer(client, slot, Ok(response));
            return self.settle(slot);
        }
        match node.handle_request_by(local, Path::Direct, request) {
            (shard, Submitted::Later(id)) => {
                let connection = self.redis.as_mut().and_then(|redis| redis.clients[client].connection.as_mut());
                connection.expect("it is connected").waits_for = Some((shard, id));
            }
            (_, Submitted::Now(answer)) => {
                // The request itself may have led to commits.
                self.look_at_commits(slot);
                self.on_redis_answer(client, slot, answer);
            }
        }
        self.settle(slot);
    }

    pub(crate) fn on_redis_answer(&mut self, client: usize, slot: Slot, answer: Answer) {
        self.note(|| format!("Redis client {client} is told by {slot}: {answer:?}"));
        if let Ok(Response::Run(run)) = &answer {
            let is_full = matches!(run.replies.first(), Some(Reply::Error(it)) if it.code == ErrorCode::OutOfMemory);
            self.count(if is_full { "run met a full node" } else { "run answered" });
            self.clients.kinds.insert("Operation::Run");
        }
        let local = self.clock(slot);
        let Some(redis) = &mut self.redis else { return };
        let Some(space) = redis.clients[client].connection.as_ref().map(|it| it.lane.key().space()) else { return };
        let under_way = redis.clients[client].connection.as_ref().and_then(|it| it.under_way);
        let is_late =
            |it: UnderWay| local > it.repeats_until + 2 * lane::TIMEOUT && redis.ledger.is_committed(it.request);
        let has_waited = answer.is_ok() && under_way.is_some_and(is_late);
        let (pause, checked) = redis.on_answer(self.now, local, client, answer);
        if has_waited {
            self.count("write answered after a long wait");
        }
        self.judge_redis(space, checked);
        self.redis_next(client, pause);
    }

    /// The connections to a dead process end. What they have sent may still be done.
    pub(crate) fn leave_redis_clients(&mut self, slot: Slot) {
        self.redis.iter_mut().for_each(|redis| drop(redis.subscribers.remove(&slot)));
        for client in 0..CLIENTS {
            let Some(it) = self.redis.as_mut().map(|redis| &mut redis.clients[client]) else { return };
            let Some(connection) = it.connection.take_if(|it| it.gateway.0 == slot) else { continue };
            if matches!(it.next, Next::Watch(_)) {
                it.next = Next::Anything;
            }
            if connection.waits_for.is_some() {
                self.redis_next(client, Duration::ZERO);
            }
        }
    }

    /// Replays what the primaries of `slot` have committed. To be called before clients are answered.
    pub(crate) fn look_at_commits(&mut self, slot: Slot) {
        let process = &self.nodes[slot.index()];
        let (Some(redis), Some(node)) = (&mut self.redis, &process.node) else { return };
        if (node.view().cluster, node.view().generation) != (redis.cluster, Generation::ZERO) {
            // After a forced recovery, two histories may go on side by side.
            if node.view().settings.is_some() {
                redis.cluster = ClusterId::NONE;
            }
            return;
        }
        let shards = node.shards().iter().zip(&process.use_counts_seen);
        let used = shards.flat_map(|(shard, seen)| shard.used_since(*seen));
        let is_checked = |it: &&Replica| it.is_primary() && !self.clients.is_void(it.partition());
        let checked = used.filter(is_checked).try_for_each(|primary| redis.ledger.look(self.now, primary));
        if let Err(words) = checked {
            self.complain(shortened(&format!("Redis: at {slot} {words}")));
        }
    }

    /// Checks all copies, when the faults are over and all times to live, too.
    pub(crate) fn check_redis_tables(&mut self) {
        for space in self.redis.as_ref().map(|redis| redis.spaces.clone()).unwrap_or_default() {
            let (Some(redis), Some((primary, backups))) = (&self.redis, self.copies_of(&keys(space)[0])) else {
                continue;
            };
            let nodes = backups.into_iter().chain([primary]).filter_map(|slot| self.node(slot));
            let mut copies = nodes.filter_map(|node| replica(node, redis.ledger.partition_of(space)));
            let checked = match redis.ledger.expiring(space) {
                Some(key) => Err(format!("{key:?} doesn't expire")),
                None => copies.try_for_each(|copy| redis.ledger.check_table(copy, |_| true)),
            };
            self.judge_redis(space, checked.map_err(|words| format!("in the end {words}")));
        }
    }

    /// Complains, unless nothing is expected of `space` any more.
    fn judge_redis(&mut self, space: KeySpace, checked: Result<(), String>) {
        let (Some(redis), Err(words)) = (&self.redis, checked) else { return };
        if redis.cluster != ClusterId::NONE && !self.clients.is_void(redis.ledger.partition_of(space)) {
            self.complain(shortened(&format!("Redis: {words}")));
        }
    }
}

/// Some commands have thousands of keys.
fn shortened(words: &str) -> String {
    words.chars().take(6000).collect()
}
