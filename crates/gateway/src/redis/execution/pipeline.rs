//! Has the primaries execute commands on keys that need several lanes, or have several parts. Needs level 3.
//!
//! The commands of one hash slot or database form one [`Lane`] and keep their order. Lanes run side by side. Answers leave in
//! the order of the commands, as soon as possible: so a long pipeline of large values never needs memory for all of them.
//!
//! ```text
//! SET {a}1 x, GET b, DEL {a}2, MGET {a}1 c ─▶ a: SET, DEL, GET │ b: GET │ c: GET ─▶ OK, b, 1, [x, c]
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jumpgate_commands::command::{ANSWER_BYTES_MAX, DataCommand, Fold};
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::tracking::{committed_in, committed_step};
use jumpgate_requests::lane::{Lane, Queued, Tally};
use jumpgate_types::api::{Database, Error, Key, KeySpace, Response};
use jumpgate_types::base::{Feature, Level, PartitionId, Seq, hash_slot, limits};
use jumpgate_types::redis::{Failure, Reply, Step};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::command_charge::Refusal;
use super::count_items;
use super::executor::Executor;
use super::single_lane::{answer_declined, await_answer, next_request};
use super::unread_replies::{UnreadReplies, own_reply_bytes};
use crate::pool::{Pool, Purpose};
use crate::service::{Answer, Core};
use crate::shared::clock::now;
use crate::shared::{GRACE, Shared};

/// Requests under way at once.
const LANES_AT_ONCE: usize = 250;
/// How many lanes that may return values run at once at first. Later the number follows from the largest answer so far.
const READS_AT_FIRST: usize = 32;
/// The memory for the answers of simultaneous requests, and for answers that wait for earlier ones: this many bytes,
/// and at most 1 / [`READ_PART_MAX`] of the pool.
const READ_BYTES: usize = 8 << 20;
const READ_PART_MAX: usize = 32;

/// Commands and their progress.
#[derive(Default)]
pub(crate) struct Pipeline {
    lanes: Vec<Track>,
    /// The index in `lanes` of each lane but the first.
    by_id: FxHashMap<LaneId, usize>,
    /// The commands without an answer.
    commands: VecDeque<Pending>,
    /// For each part of these commands whose reply isn't taken yet: the index of its lane.
    parts: VecDeque<usize>,
    /// The replies that have arrived for the parts of the next command. `folding_bytes` is the memory that only these
    /// replies hold, and `folding_share` their share of `unread`.
    folding: Vec<Reply>,
    folding_bytes: usize,
    folding_share: usize,
    /// All lanes before this one are done.
    first_open: usize,
    /// The replies in lanes and in `folding`.
    unread: UnreadReplies,
    /// The largest answer to a request.
    largest: usize,
    /// Whether a command can change a key.
    writes: bool,
    /// No request got an answer in time, so the following ones needn't wait for one.
    gave_up: bool,
}

/// A lane, and what the pipeline knows about it.
struct Track {
    id: LaneId,
    lane: Lane,
    /// The lane's share of [`Pipeline::unread`].
    bytes: usize,
    /// Whether the lane's replies may have values.
    returns_values: bool,
}

/// What the keys of one lane have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum LaneId {
    Database(Database),
    Slot(u16),
    /// In a cluster without hash slots.
    Key(Key),
}

/// A command without an answer.
struct Pending {
    parts: usize,
    /// How the replies of several parts are combined.
    fold: Option<Fold>,
    is_write: bool,
}

impl LaneId {
    fn of(key: &Key, has_slots: bool) -> Self {
        match key.space() {
            KeySpace::Database(database) => Self::Database(database),
            KeySpace::Main if has_slots => Self::Slot(hash_slot(key.name())),
            KeySpace::Main => Self::Key(key.clone()),
        }
    }
}

/// The key by which a command finds its partition.
pub(super) fn route_of<'a>(space: KeySpace, keys: impl IntoIterator<Item = &'a Key>) -> Key {
    keys.into_iter().next().cloned().unwrap_or_else(|| Key::in_space(space, b"").expect("the empty name is a key"))
}

/// Whether all keys of `command` can be in one lane.
pub(super) fn has_one_lane(command: &DataCommand, has_slots: bool) -> bool {
    let [first, others @ ..] = &command.keys[..] else {
        return command.space != KeySpace::Main || command.spec.publishes();
    };
    others.is_empty() || {
        let id = LaneId::of(first, has_slots);
        others.iter().all(|key| LaneId::of(key, has_slots) == id)
    }
}

/// Whether both keys belong to one lane.
pub(super) fn share_lane(one: &Key, other: &Key, has_slots: bool) -> bool {
    LaneId::of(one, has_slots) == LaneId::of(other, has_slots)
}

/// Whether `command` is executed key by key, if it can be.
pub(super) fn needs_parts(command: &DataCommand, has_slots: bool, level: Level) -> bool {
    let count = command.keys.len();
    let is_packed = || level.has(Feature::PackedRuns) && !command.is_read();
    count > 1 && (count > limits::RUN_KEYS_MAX && !is_packed() || !has_one_lane(command, has_slots))
}

impl Pipeline {
    /// A pipeline that begins with the steps of `lane`, each as a command. None of them has been sent.
    pub(super) fn beginning_with(lane: Lane, has_slots: bool) -> Self {
        let mut pipeline = Self { writes: lane.may_write(), ..Self::default() };
        for _ in lane.steps() {
            pipeline.commands.push_back(Pending { parts: 1, fold: None, is_write: false });
            pipeline.parts.push_back(0);
        }
        if !lane.is_done() {
            pipeline.lanes.push(Track { id: LaneId::of(lane.key(), has_slots), lane, bytes: 0, returns_values: true });
        }
        pipeline
    }

    /// The number of commands and parts.
    pub(super) fn len(&self) -> usize {
        self.commands.len() + self.parts.len()
    }

    /// Whether `command` may run beside these without a visible change of order: if all are reads, or all have one lane.
    pub(super) fn may_go_with(&self, command: &DataCommand, has_slots: bool, level: Level) -> bool {
        let channel = command.channel_key(level);
        let is_one =
            |track: &Track| command.keys.iter().chain(&channel).all(|key| LaneId::of(key, has_slots) == track.id);
        !self.writes && command.is_read() || self.lanes.len() <= 1 && self.lanes.iter().all(is_one)
    }

    /// Whether a command has the lane of `key`.
    pub(super) fn has_lane_of(&self, key: &Key, has_slots: bool) -> bool {
        let id = LaneId::of(key, has_slots);
        self.lanes.first().is_some_and(|first| first.id == id) || self.by_id.contains_key(&id)
    }

    /// Whether a command has changed a key, may have, or still may.
    pub(super) fn may_write(&self) -> bool {
        self.lanes.iter().any(|track| track.lane.may_write())
    }

    /// Adds a command whose keys have one lane, or can be treated one by one.
    pub(super) fn add(&mut self, command: DataCommand, has_slots: bool, level: Level, is_unproven: bool) {
        if needs_parts(&command, has_slots, level)
            && let Some((fold, parts)) = command.split()
        {
            return self.add_parts(fold, parts, has_slots);
        }
        self.commands.push_back(Pending { parts: 1, fold: None, is_write: !command.is_read() });
        self.add_command(command.channel_key(level), command, has_slots, is_unproven);
    }

    /// Adds commands that have one answer together.
    pub(super) fn add_parts(&mut self, fold: Fold, parts: impl Iterator<Item = DataCommand>, has_slots: bool) {
        let (before, mut is_write) = (self.parts.len(), false);
        for part in parts {
            is_write |= !part.is_read();
            self.add_command(None, part, has_slots, false);
        }
        self.commands.push_back(Pending { parts: self.parts.len() - before, fold: Some(fold), is_write });
    }

    /// Adds a step for the partition of `key`, as a command of its own.
    fn add_step(&mut self, key: Key, queued: Queued) {
        self.commands.push_back(Pending { parts: 1, fold: None, is_write: !queued.is_read });
        self.push(key, false, queued, true);
    }

    fn add_command(&mut self, channel: Option<Key>, command: DataCommand, has_slots: bool, is_unproven: bool) {
        let key = channel.unwrap_or_else(|| route_of(command.space, &command.keys));
        let is_read = command.is_read();
        let returns_values =
            !command.spec.has(CommandFlags::STATUS_WITHOUT_OPTIONS) || command.call.words.ranges().len() > 3;
        self.push(key, has_slots, Queued { step: Step::Call(command.call), is_read, is_unproven }, returns_values);
    }

    fn push(&mut self, key: Key, has_slots: bool, queued: Queued, returns_values: bool) {
        let id = LaneId::of(&key, has_slots);
        let place = match self.lanes.first() {
            Some(first) if first.id != id => *self.by_id.entry(id.clone()).or_insert(self.lanes.len()),
            _ => 0,
        };
        if place == self.lanes.len() {
            self.lanes.push(Track { id, lane: Lane::new(key), bytes: 0, returns_values });
        }
        self.writes |= !queued.is_read;
        self.lanes[place].returns_values |= returns_values;
        self.lanes[place].lane.push(queued);
        self.parts.push_back(place);
    }

    /// The answer to the next command, if it is ready.
    pub(super) fn next_reply(&mut self) -> Option<Reply> {
        let Pending { parts, fold, is_write } = self.commands.pop_front()?;
        while let Some(reply) = self.take_part() {
            let Some(fold) = fold else {
                self.unread.take(std::mem::take(&mut self.folding_share));
                return Some(reply);
            };
            self.folding_bytes += own_reply_bytes(&reply);
            self.folding.push(reply);
            if self.folding.len() == parts {
                self.folding_bytes = 0;
                self.unread.take(std::mem::take(&mut self.folding_share));
                return Some(fold.combine(std::mem::take(&mut self.folding), is_write));
            }
        }
        self.commands.push_front(Pending { parts, fold, is_write });
        None
    }

    fn take_part(&mut self) -> Option<Reply> {
        let track = &mut self.lanes[*self.parts.front()?];
        let reply = track.lane.poll_reply()?;
        self.parts.pop_front();
        if track.lane.replies().is_empty() {
            self.folding_share += std::mem::take(&mut track.bytes);
        }
        Some(reply)
    }

    /// Tells `executor` the results that later commands depend on.
    pub(super) fn finish(self, shared: &Shared, executor: &mut Executor) {
        let tallies = || self.lanes.iter().map(|track| track.lane.tally);
        let copies = tallies().filter_map(|tally| tally.copies).min();
        let (hits, misses) = tallies().fold((0, 0), |sum, tally| (sum.0 + tally.hits, sum.1 + tally.misses));
        executor.gave_up |= self.gave_up;
        executor.note_results(shared, Tally { copies, hits, misses, ..Tally::default() });
    }

    /// Makes one request for each of the next lanes.
    pub(super) async fn proceed(&mut self, shared: &Shared, executor: &mut Executor) {
        let chosen = self.choose(&shared.pool, executor);
        self.read_at_once(&*shared.core, &chosen);
        let pause = self.request(shared, executor, &chosen).await;
        for &place in &chosen {
            let lane = &mut self.lanes[place].lane;
            if lane.declined().is_some() {
                Box::pin(answer_declined(shared, executor, lane)).await;
            }
            self.largest = self.largest.max(lane.replies().iter().map(Reply::bytes).sum());
        }
        // Otherwise a long pipeline would time out once for each of its parts.
        if !chosen.is_empty() && chosen.iter().all(|place| self.lanes[*place].lane.tally.has_timed_out) {
            self.gave_up = true;
            self.give_up(executor, &Error::DeadlineBefore(super::NOT_TRIED.to_owned()));
        } else if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }

    /// The lanes for the next requests. The first is the one that the next answer waits for.
    fn choose(&mut self, pool: &Pool, executor: &Executor) -> Vec<usize> {
        // Values from other nodes are counted only when they arrive, so ask for few while the pool is used up.
        let is_beyond_share = || self.unread.bytes() > pool.charge_bytes_max(Purpose::Unread);
        let is_short = self.lanes.len() > 1 && (!pool.has_room_to_spare(Purpose::Unread, 0) || is_beyond_share());
        let read_bytes = READ_BYTES.min(pool.bytes_max() / READ_PART_MAX);
        let next_bytes = self.unread.bytes() + self.largest;
        if self.folding_bytes > ANSWER_BYTES_MAX {
            let detail = format!("the values have more than {ANSWER_BYTES_MAX} bytes; ask for fewer at once");
            self.give_up(executor, &Error::BadRequest(detail));
        } else if is_short && self.folding_share >= pool.small_bytes() && !pool.has_room(Purpose::Request, next_bytes) {
            // The replies to a command's parts are kept until the last one arrives, so waiting would free none of their
            // memory.
            let failure = Failure::from(Refusal::InUse { bytes: self.folding_bytes });
            for Track { lane, .. } in &mut self.lanes {
                lane.give_up_with(&failure, &mut &executor.server.runs);
            }
        }
        let Some(head) = self.parts.front().copied().filter(|head| !self.lanes[*head].lane.is_done()) else {
            return Vec::new();
        };
        let mut chosen = vec![head];
        if is_short || self.unread.bytes() - self.folding_share > read_bytes || self.lanes.len() == 1 {
            return chosen;
        }
        while self.lanes[self.first_open].lane.is_done() {
            self.first_open += 1;
        }
        let mut reads = read_bytes.checked_div(self.largest).unwrap_or(READS_AT_FIRST).saturating_sub(1);
        for (place, track) in self.lanes.iter().enumerate().skip(self.first_open) {
            if chosen.len() == LANES_AT_ONCE || track.returns_values && reads == 0 {
                break;
            }
            if place != head && !track.lane.is_done() {
                reads -= usize::from(track.returns_values);
                chosen.push(place);
            }
        }
        chosen
    }

    /// Answers the lone `GET`s that this node can read without a request.
    fn read_at_once(&mut self, core: &dyn Core, chosen: &[usize]) {
        let lone = |place: &usize| Some((*place, self.lanes[*place].lane.lone_read()?));
        let (places, keys): (Vec<usize>, Vec<&Key>) = chosen.iter().filter_map(lone).unzip();
        if keys.is_empty() {
            return;
        }
        let values = core.read_at_once(&keys);
        for (place, value) in places.into_iter().zip(values) {
            if let Some(value) = value {
                self.lanes[place].lane.on_value(value);
            }
        }
    }

    /// Sends the next request of each chosen lane, and gives it the answer. Returns the pause before the next ones.
    async fn request(&mut self, shared: &Shared, executor: &mut Executor, chosen: &[usize]) -> Duration {
        let core = &*shared.core;
        if chosen.iter().all(|place| self.lanes[*place].lane.is_done()) {
            self.unread.settle();
            return Duration::ZERO;
        }
        let (mut sent, mut requests) = (Vec::with_capacity(chosen.len()), Vec::with_capacity(chosen.len()));
        let (mut at, mut arrival, mut time_limit) = (now(), None, Duration::ZERO);
        for &place in chosen {
            let lane = &mut self.lanes[place].lane;
            let Some(request) = next_request(lane, at, shared, executor, &mut arrival) else { continue };
            time_limit = time_limit.max(Duration::from_millis(request.timeout_ms.into()));
            sent.push(place);
            requests.push(request);
        }
        let answers = core.submit_direct(requests);
        let (ends, mut pause) = (Instant::now() + time_limit + GRACE, Duration::ZERO);
        let mut has_dropped_first = false;
        for (nth, (place, answer)) in sent.into_iter().zip(answers).enumerate() {
            let is_local = matches!(answer, Answer::Now(_));
            let answer = match answer.or_now() {
                Answer::Now(answer) => answer,
                Answer::Later(later) => {
                    let lane = &mut self.lanes[place].lane;
                    let answer = await_answer(lane, later, ends, time_limit, shared, executor).await;
                    at = now();
                    answer
                }
            };
            let before = self.unread.bytes();
            let answer = self.unread.admit(&shared.pool, answer, is_local);
            has_dropped_first |= nth == 0 && self.unread.has_dropped();
            if let Ok(Response::Run(run)) = &answer {
                executor.long_work.begin_for(count_items(&run.replies)).await;
            }
            let track = &mut self.lanes[place];
            track.bytes += self.unread.bytes() - before;
            pause = pause.max(track.lane.on_answer(at, answer, &mut &executor.server.runs));
        }
        self.unread.settle();
        // The first lane's reply was dropped for lack of memory. The other lanes' replies can't leave before it, so
        // reserve room for it.
        if has_dropped_first && !pause.is_zero() {
            Box::pin(self.unread.reserve(Some(ends - GRACE - 2 * pause))).await;
            return Duration::ZERO;
        }
        self.unread.forget_dropped();
        pause
    }

    /// Lets all remaining commands fail.
    fn give_up(&mut self, executor: &Executor, error: &Error) {
        for track in self.lanes.iter_mut().filter(|track| !track.lane.is_done()) {
            track.lane.give_up(error.clone(), &mut &executor.server.runs);
        }
    }

    /// Executes the pipeline's only command, and returns the reply.
    pub(super) async fn reply(mut self, shared: &Shared, executor: &mut Executor) -> Reply {
        loop {
            let bytes = self.unread.bytes();
            if let Some(reply) = self.next_reply() {
                executor.charge.force(executor.charge.bytes() + bytes);
                self.finish(shared, executor);
                return reply;
            }
            self.proceed(shared, executor).await;
        }
    }
}

/// The last committed effect of each of these partitions, which are given with one of their keys. `None` if a primary doesn't tell.
pub(crate) async fn ask_committed(
    shared: &Shared,
    executor: &mut Executor,
    routes: &BTreeMap<PartitionId, Key>,
) -> Option<Vec<(PartitionId, Seq)>> {
    if !shared.core.level().has(Feature::TrackingBarrier) || executor.gave_up || shared.core.is_degraded() {
        return None;
    }
    let mut pipeline = Pipeline::default();
    for key in routes.values() {
        pipeline.add_step(key.clone(), Queued { step: committed_step(), is_read: true, is_unproven: false });
    }
    let mut committed = Vec::with_capacity(routes.len());
    for partition in routes.keys() {
        let reply = loop {
            match pipeline.next_reply() {
                Some(reply) => break reply,
                None => pipeline.proceed(shared, executor).await,
            }
        };
        committed.push((*partition, committed_in(&reply)?));
    }
    Some(committed)
}
