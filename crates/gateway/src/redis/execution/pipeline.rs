//! Has the primaries execute the commands on keys that have arrived together. Needs level 3.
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
use jumpgate_requests::lane::{Client, Lane, Queued};
use jumpgate_types::api::{Database, Error, Key, KeySpace, Response};
use jumpgate_types::base::{Level, PartitionId, Seq, hash_slot, limits};
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Step};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::command_charge::Refusal;
use super::count_items;
use super::executor::Executor;
use super::gateway_execution::{self, StepError};
use super::unread_replies::{UnreadReplies, own_reply_bytes};
use crate::pool::{Pool, Purpose};
use crate::service::{Answer, Core};
use crate::shared::clock::now;
use crate::shared::{GRACE, Shared, wait_and_tell};

/// Requests under way at once.
const LANES_AT_ONCE: usize = 250;
/// How many lanes that may return values run at once at first. Later the number follows from the largest answer so far.
const READS_AT_FIRST: usize = 32;
/// The memory for the answers of simultaneous requests, and for answers that wait for earlier ones: this many bytes,
/// and at most 1 / [`READ_PART_MAX`] of the pool.
const READ_BYTES: usize = 8 << 20;
const READ_PART_MAX: usize = 32;
/// A finished pipeline keeps its allocations for the next commands, unless they have room for more than this many
/// parts.
const PARTS_KEPT: usize = 64;

/// Commands and their progress.
#[derive(Default)]
pub(crate) struct Pipeline {
    lanes: Vec<Track>,
    /// The index in `lanes` of each lane but the first.
    by_id: FxHashMap<LaneId, usize>,
    /// An empty lane, kept for its memory.
    spare: Option<Lane>,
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

enum Pending {
    /// A command with this many parts.
    Parts { count: usize, fold: Option<Fold>, is_write: bool },
    /// A command with an immediate answer.
    Reply(Reply),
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

impl Pipeline {
    /// The number of commands and parts.
    pub(super) fn len(&self) -> usize {
        self.commands.len() + self.parts.len()
    }

    /// Whether `command` may run beside these without a visible change of order: if all are reads, or all have one lane.
    pub(super) fn may_go_with(&self, command: &DataCommand, has_slots: bool) -> bool {
        let channel = command.channel_key();
        let is_one =
            |track: &Track| command.keys.iter().chain(&channel).all(|key| LaneId::of(key, has_slots) == track.id);
        !self.writes && command.is_read() || self.lanes.len() <= 1 && self.lanes.iter().all(is_one)
    }

    /// Whether a command has changed a key, may have, or still may.
    pub(super) fn may_write(&self) -> bool {
        self.lanes.iter().any(|track| track.lane.may_write())
    }

    /// Adds a command with an immediate answer.
    pub(super) fn add_reply(&mut self, reply: Reply) {
        self.commands.push_back(Pending::Reply(reply));
    }

    /// Adds a command whose keys have one lane, or can be treated one by one.
    pub(super) fn add(&mut self, command: DataCommand, has_slots: bool, level: Level, is_unproven: bool) {
        let count = command.keys.len();
        let is_packed = level >= Level::FOURTH && !command.is_read();
        if count > 1
            && (count > limits::RUN_KEYS_MAX && !is_packed || !has_one_lane(&command, has_slots))
            && let Some((fold, parts)) = command.split()
        {
            return self.add_parts(fold, parts, has_slots);
        }
        self.commands.push_back(Pending::Parts { count: 1, fold: None, is_write: !command.is_read() });
        self.add_command(command, has_slots, is_unproven);
    }

    /// Adds commands that have one answer together.
    pub(super) fn add_parts(&mut self, fold: Fold, parts: impl Iterator<Item = DataCommand>, has_slots: bool) {
        let (before, mut is_write) = (self.parts.len(), false);
        for part in parts {
            is_write |= !part.is_read();
            self.add_command(part, has_slots, false);
        }
        self.commands.push_back(Pending::Parts { count: self.parts.len() - before, fold: Some(fold), is_write });
    }

    /// Adds a step for the partition of `key`, as a command of its own.
    pub(super) fn add_step(&mut self, key: Key, queued: Queued) {
        self.commands.push_back(Pending::Parts { count: 1, fold: None, is_write: !queued.is_read });
        self.push(key, false, queued, true);
    }

    fn add_command(&mut self, command: DataCommand, has_slots: bool, is_unproven: bool) {
        let key = command.channel_key().unwrap_or_else(|| route_of(command.space, &command.keys));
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
            let lane = match self.spare.take() {
                Some(mut lane) => {
                    lane.reset(key);
                    lane
                }
                None => Lane::new(key),
            };
            self.lanes.push(Track { id, lane, bytes: 0, returns_values });
        }
        self.writes |= !queued.is_read;
        self.lanes[place].returns_values |= returns_values;
        self.lanes[place].lane.push(queued);
        self.parts.push_back(place);
    }

    /// The answer to the next command, if it is ready.
    pub(super) fn next_reply(&mut self) -> Option<Reply> {
        let (count, fold, is_write) = match self.commands.pop_front()? {
            Pending::Reply(reply) => return Some(reply),
            Pending::Parts { count, fold, is_write } => (count, fold, is_write),
        };
        while let Some(reply) = self.take_part() {
            let Some(fold) = fold else {
                self.unread.take(std::mem::take(&mut self.folding_share));
                return Some(reply);
            };
            self.folding_bytes += own_reply_bytes(&reply);
            self.folding.push(reply);
            if self.folding.len() == count {
                self.folding_bytes = 0;
                self.unread.take(std::mem::take(&mut self.folding_share));
                return Some(fold.combine(std::mem::take(&mut self.folding), is_write));
            }
        }
        self.commands.push_front(Pending::Parts { count, fold, is_write });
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

    /// Tells `executor` the results that later commands depend on, and empties the pipeline.
    pub(super) fn finish(&mut self, shared: &Shared, executor: &mut Executor) {
        let tallies = || self.lanes.iter().map(|track| track.lane.tally);
        executor.copies = tallies().filter_map(|tally| tally.copies).min().or(executor.copies);
        executor.has_written |= tallies().any(|tally| tally.copies.is_some());
        executor.gave_up |= self.gave_up;
        let (hits, misses) =
            tallies().fold((0, 0), |sum, tally| (sum.0 + u64::from(tally.hits), sum.1 + u64::from(tally.misses)));
        shared.options.traffic.redis.on_lookups(hits, misses);
        if self.parts.capacity().max(self.commands.capacity()) > PARTS_KEPT {
            *self = Self::default();
            return;
        }
        self.spare = self.lanes.drain(..).next().map(|track| track.lane).or(self.spare.take());
        self.by_id.clear();
        (self.first_open, self.largest, self.writes, self.gave_up) = (0, 0, false, false);
        self.unread = UnreadReplies::default();
    }

    /// Makes one request for each of the next lanes.
    pub(super) async fn proceed(&mut self, shared: &Shared, executor: &mut Executor) {
        let chosen = self.choose(&shared.pool, executor);
        self.read_at_once(&*shared.core, &chosen);
        let pause = self.request(shared, executor, &chosen).await;
        for &place in &chosen {
            let lane = &mut self.lanes[place].lane;
            if lane.declined().is_some() {
                let reply = Box::pin(execute_declined(shared, executor, lane)).await;
                lane.answer_next(reply);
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
        let is_short = self.lanes.len() > 1 && !pool.has_room(Purpose::Unread, pool.small_bytes() + 1);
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
    async fn request(&mut self, shared: &Shared, executor: &Executor, chosen: &[usize]) -> Duration {
        let core = &*shared.core;
        if chosen.iter().all(|place| self.lanes[*place].lane.is_done()) {
            self.unread.settle();
            return Duration::ZERO;
        }
        let (client, numbering) = (
            Client { access: &executor.access, protocol: executor.protocol, patience: None, is_there: true },
            &mut &executor.server.runs,
        );
        let (mut sent, mut requests) = (Vec::with_capacity(chosen.len()), Vec::with_capacity(chosen.len()));
        let (mut at, mut late, mut time_limit) = (now(), None, Duration::ZERO);
        for &place in chosen {
            let lane = &mut self.lanes[place].lane;
            let (own, key, is_repeat) = (&executor.patience, lane.key(), lane.is_repeating());
            let for_long_write = || lane.may_be_long().then(|| own.for_long_write(shared, key, is_repeat)).flatten();
            let (patience, is_there) =
                (own.for_lane(shared, key, is_repeat).or_else(for_long_write), !is_repeat || own.is_awaited(shared));
            let Some(request) = lane.poll_request(at, Client { patience, is_there, ..client }, numbering) else {
                continue;
            };
            if request.operation.is_write()
                && let Err(error) = late.get_or_insert_with(|| executor.check_arrival(shared))
            {
                lane.give_up(error.clone(), numbering);
                continue;
            }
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
                later => {
                    let lane = &mut self.lanes[place].lane;
                    let answer = wait_and_tell(core, later, ends, time_limit, || lane.on_extended(numbering)).await;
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
            pause = pause.max(track.lane.on_answer(at, answer, numbering));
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
                executor.charge.set(executor.charge.bytes() + bytes);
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
    if shared.core.level() < Level::FIFTH || executor.gave_up || shared.core.is_degraded() {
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

/// Executes a step that the primary has declined, and of which it has done nothing: key by key if the command is too
/// large and can be split, or else in the gateway.
async fn execute_declined(shared: &Shared, executor: &mut Executor, lane: &Lane) -> Reply {
    let (Some(failure), Some(queued)) = (lane.declined(), lane.steps().front()) else { return Reply::Null };
    let space = lane.key().space();
    if let (ErrorCode::TooLarge, Step::Call(call)) = (failure.code, &queued.step)
        && let Some(command) = DataCommand::of_call(call, space).filter(|command| command.keys.len() > 1)
        && let Some((fold, parts)) = command.split()
    {
        let mut pipeline = Pipeline::default();
        pipeline.add_parts(fold, parts, true);
        return pipeline.reply(shared, executor).await;
    }
    match space {
        // Earlier releases executed such steps in the gateway, and their clients may rely on that.
        KeySpace::Main => match gateway_execution::execute(shared, executor, &queued.step).await {
            // Reports the primary's limit rather than the gateway's, because the manual names the primary's.
            Err(StepError::Unsupported(other) | StepError::Failed(other))
                if other.code == ErrorCode::Generic && failure.code == ErrorCode::TooLarge =>
            {
                Failure::generic(failure.detail.clone()).into()
            }
            Err(StepError::Unsupported(_)) => failure.clone().into(),
            Err(StepError::Failed(other)) => other.into(),
            Ok(reply) => reply,
        },
        KeySpace::Database(_) => Failure::generic(failure.detail.clone()).into(),
    }
}
