//! Commands on keys that are executed together.
//!
//! Commands on the same key form one [`Task`] and keep their order. Tasks run side by side. Answers leave in the order
//! of the commands, as soon as possible: so a long pipeline of large values never needs memory for all of them.
//!
//! ```text
//! SET a 1, GET b, INCR a, MGET a c ─▶ a: SET, INCR, GET │ b: GET │ c: GET ─▶ OK, b, 2, [2, c]
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jumpgate_types::api::{Key, Request};
use jumpgate_types::base::Rng;
use rustc_hash::FxHashMap;
use tokio::time::Instant as Moment;

use super::Common;
use super::budget::{Charge, Refusal, SMALL_BYTES};
use super::command::{Command, Fold};
use super::edit::{Context, Edit};
use super::reply::{Failure, Reply};
use super::task::{End, Next, Task, World};
use crate::service::{Answer, Core};
use crate::shared::clock::now;
use crate::shared::{Arrival, GRACE, wait};

/// The time limit of a command. With [`GRACE`], each answer comes within two seconds, before libraries give up and resend
/// the command.
pub(super) const TIMEOUT: Duration = Duration::from_millis(1500);
/// Tasks under way at once.
const TASKS_AT_ONCE: usize = 250;
/// How many reads run at once at first; their values are in memory together. Later the number follows from the largest
/// value so far.
const READS_AT_FIRST: usize = 32;
/// Memory for the values of simultaneous reads.
const READ_BYTES: usize = 8 << 20;
/// A group for the next commands keeps the memory for this many parts.
const PARTS_KEPT: usize = 64;
/// The most bytes of values in one answer.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// What the tasks of one client need.
pub(super) struct Asker {
    /// The state of all clients.
    pub(super) common: Arc<Common>,
    /// The client's number on this node.
    pub(super) client: u64,
    /// What the current command has built, unless it belongs to a group.
    pub(super) charge: Charge,
    pub(super) random: Rng,
    pub(super) value_bytes_max: usize,
    /// When the connection last had nothing to read, and then got more. All commands since may have been sent together.
    pub(super) arrival: Arrival,
}

impl Asker {
    pub(super) fn world(&mut self, core: &dyn Core) -> World<'_> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        let context = Context { now_ms, value_bytes_max: self.value_bytes_max };
        let Common { marks, budget, .. } = &*self.common;
        World { now: now(), context, random: &mut self.random, marks, budget, level: core.level() }
    }
}

/// Commands and their progress.
#[derive(Default)]
pub(super) struct Group {
    tasks: VecDeque<Task>,
    /// The task of each key, if there are several.
    by_key: FxHashMap<Key, usize>,
    /// For each part of a command: its task, and its index in that task's answers.
    parts: Vec<(usize, usize)>,
    commands: Vec<Asked>,
    /// The number of answered commands, and of their parts.
    told: usize,
    told_parts: usize,
    /// The results of finished tasks.
    ends: Vec<End>,
    largest: usize,
    copies: Option<u8>,
    /// No command got an answer in time, so the following ones needn't wait for one.
    gave_up: bool,
    /// Whether a command can change a key.
    writes: bool,
    memory: Memory,
}

/// The memory of a group's large values and answers.
#[derive(Default)]
struct Memory {
    /// What the commands build, as far as that shows beforehand.
    announced_bytes: usize,
    /// The charges of finished tasks whose answers wait, and their sum.
    waiting: FxHashMap<usize, Box<Charge>>,
    waiting_bytes: usize,
    /// The charges of answers that are being written.
    leaving: Vec<Charge>,
}

/// A command of the group.
enum Asked {
    /// A command with this many parts.
    Parts { count: usize, fold: Option<Fold>, is_write: bool },
    /// A command with an immediate answer.
    Known(Reply),
}

impl Group {
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Whether all commands are answered.
    pub(super) fn is_done(&self) -> bool {
        self.told == self.commands.len()
    }

    /// Whether `command` may run beside these without a visible change of order: if all are reads, or all use the same
    /// key.
    pub(super) fn may_go_with(&self, command: &Command) -> bool {
        let parts = match command {
            Command::One(key, edit) => &[(key, edit)][..],
            Command::Many(parts, _) => &parts.iter().map(|(key, edit)| (key, edit)).collect::<Vec<_>>(),
            _ => return false,
        };
        let reads = !self.writes && parts.iter().all(|(_, edit)| edit.is_read());
        let is_one = |first: &Key| self.tasks.len() == 1 && parts.iter().all(|(key, _)| *key == first);
        reads || self.tasks.front().is_none_or(|task| is_one(task.key()))
    }

    /// The number of commands and parts.
    pub(super) fn len(&self) -> usize {
        self.commands.len() + self.parts.len()
    }

    /// How many bytes the commands build, as far as that shows beforehand.
    pub(super) const fn announced_bytes(&self) -> usize {
        self.memory.announced_bytes
    }

    /// The smallest number of nodes that have a write of this group.
    pub(super) const fn copies(&self) -> Option<u8> {
        self.copies
    }

    pub(super) const fn gave_up(&self) -> bool {
        self.gave_up
    }

    /// Removes everything. Keeps memory for the next commands, so that most need none.
    pub(super) fn clear(&mut self) {
        if self.parts.capacity().max(self.commands.capacity()) > PARTS_KEPT {
            *self = Self::default();
            return;
        }
        self.tasks.clear();
        self.by_key.clear();
        self.parts.clear();
        self.commands.clear();
        self.ends.clear();
        (self.writes, self.memory) = (false, Memory::default());
        (self.told, self.told_parts, self.largest, self.copies, self.gave_up) = (0, 0, 0, None, false);
    }

    /// Adds a command with an immediate answer.
    pub(super) fn add_known(&mut self, reply: Reply) {
        self.commands.push(Asked::Known(reply));
    }

    pub(super) fn add_one(&mut self, key: Key, edit: Edit) {
        self.commands.push(Asked::Parts { count: 1, fold: None, is_write: !edit.is_read() });
        self.add_part(key, edit);
    }

    pub(super) fn add_many(&mut self, parts: Vec<(Key, Edit)>, fold: Fold) {
        let is_write = parts.iter().any(|(_, edit)| !edit.is_read());
        self.commands.push(Asked::Parts { count: parts.len(), fold: Some(fold), is_write });
        parts.into_iter().for_each(|(key, edit)| self.add_part(key, edit));
    }

    fn add_part(&mut self, key: Key, edit: Edit) {
        debug_assert!(self.ends.is_empty(), "a group is complete before it is begun");
        if self.by_key.is_empty()
            && self.tasks.len() == 1
            && let Some(only) = self.tasks.front()
        {
            self.by_key.insert(only.key().clone(), 0);
        }
        let known = self.by_key.get(&key).copied();
        self.writes |= !edit.is_read();
        // Further writes to a key change its value in place.
        if let Edit::String(edit) = &edit
            && (known.is_none() || edit.is_read())
        {
            self.memory.announced_bytes += edit.announced_bytes();
        }
        if let Some(task) = known {
            self.parts.push((task, self.tasks[task].push(edit)));
            return;
        }
        let task = self.tasks.len();
        if task > 0 {
            self.by_key.insert(key.clone(), task);
        }
        self.parts.push((task, 0));
        self.tasks.push_back(Task::new(key, [edit]));
    }

    /// Executes the next tasks.
    pub(super) async fn proceed(&mut self, core: &dyn Core, asker: &mut Asker) {
        self.memory.leaving.clear();
        let mut at_once =
            READ_BYTES.checked_div(self.largest).map_or(READS_AT_FIRST, |reads| reads.clamp(1, TASKS_AT_ONCE));
        // Values from other nodes are charged only when they arrive, so ask for few while the budget is used up.
        if self.tasks.len() > 1 && !asker.common.budget.has_room(SMALL_BYTES + 1) {
            at_once = 1;
            if let bytes @ SMALL_BYTES.. = self.memory.waiting_bytes {
                let refusal = match bytes {
                    ..=ANSWER_BYTES_MAX => Refusal::InUse { bytes },
                    _ => Refusal::TooLarge { bytes_max: ANSWER_BYTES_MAX },
                };
                self.ends.extend(self.tasks.drain(..).map(|_| End::Failed(refusal.into())));
                return;
            }
        }
        let mut reads = 0;
        let fitting = self.tasks.iter().take(TASKS_AT_ONCE).take_while(|task| {
            reads += usize::from(task.reads());
            reads <= at_once
        });
        let count = fitting.count();
        let now = &mut self.tasks.make_contiguous()[..count];
        run(core, now, asker).await;
        // If none finished, give up: a long pipeline would otherwise time out once for each of its parts.
        self.gave_up |= count > 0 && !now.iter().any(Task::is_done);
        for mut task in self.tasks.drain(..count) {
            if let Some(charge) = task.take_charge() {
                self.memory.waiting_bytes += charge.bytes();
                self.memory.waiting.insert(self.ends.len(), charge);
            }
            if let Some(copies) = task.copies() {
                self.copies = Some(self.copies.map_or(copies, |before| before.min(copies)));
            }
            self.largest = self.largest.max(task.value_bytes()).max(1);
            self.ends.push(task.end());
        }
        if self.gave_up {
            self.ends.extend(self.tasks.drain(..).map(|_| End::Failed(not_tried())));
        }
    }

    /// The answer to the next command if it is ready, and whether the command is a write.
    pub(super) fn next_reply(&mut self) -> Option<(Reply, bool)> {
        let asked = self.commands.get_mut(self.told)?;
        let (count, fold, is_write) = match asked {
            Asked::Known(reply) => {
                self.told += 1;
                return Some((std::mem::replace(reply, Reply::Null), false));
            }
            Asked::Parts { count, fold, is_write } => (*count, *fold, *is_write),
        };
        let parts = self.told_parts..self.told_parts + count;
        if self.parts[parts.clone()].iter().rev().any(|(task, _)| *task >= self.ends.len()) {
            return None;
        }
        self.told += 1;
        self.told_parts = parts.end;
        let mut replies = parts.map(|part| self.take(part));
        let reply = match fold {
            None => replies.next().unwrap_or(Reply::Null),
            Some(fold) => folded(replies.collect(), fold, is_write),
        };
        Some((reply, is_write))
    }

    fn take(&mut self, part: usize) -> Reply {
        let (task, nth) = self.parts[part];
        let is_last = !matches!(&self.ends[task], End::Replies(replies) if nth + 1 < replies.len());
        if is_last && let Some(charge) = self.memory.waiting.remove(&task) {
            self.memory.waiting_bytes -= charge.bytes();
            self.memory.leaving.push(*charge);
        }
        match &mut self.ends[task] {
            End::Replies(replies) => std::mem::replace(&mut replies[nth], Reply::Null),
            End::Failed(failure) => failure.clone().into(),
            // A group has no watched keys.
            End::Changed => Reply::Null,
        }
    }
}

/// Why a command wasn't begun.
pub(super) fn not_tried() -> Failure {
    Failure::new("UNAVAILABLE", "the commands before this one got no answer in time")
}

fn bytes(reply: &Reply) -> usize {
    if let Reply::Text(text) = reply { text.len() } else { 0 }
}

/// Combines the answers of the parts. If a part failed, the whole command fails. Its other parts are not undone.
pub(super) fn folded(replies: Vec<Reply>, fold: Fold, is_write: bool) -> Reply {
    let count = replies.len();
    let failures: Vec<&Failure> = replies
        .iter()
        .filter_map(|reply| if let Reply::Error(failure) = reply { Some(failure) } else { None })
        .collect();
    if let Some(first) = failures.first() {
        let unknown = failures.iter().find(|failure| failure.kind == "UNKNOWN");
        let is_in_part = is_write && count > 1 && (failures.len() < count || unknown.is_some());
        if !is_in_part {
            return Reply::Error((*first).clone());
        }
        let (failed, detail) = (failures.len(), &unknown.unwrap_or(first).detail);
        return Failure::new("UNKNOWN", format!("only {} of {count} keys are done: {detail}", count - failed)).into();
    }
    match fold {
        Fold::Word => Reply::OK,
        Fold::Sum => {
            Reply::Number(replies.iter().map(|reply| if let Reply::Number(number) = reply { *number } else { 0 }).sum())
        }
        Fold::List if replies.iter().map(bytes).sum::<usize>() > ANSWER_BYTES_MAX => {
            Failure::wrong(format!("the values have more than {ANSWER_BYTES_MAX} bytes; ask for fewer at once")).into()
        }
        Fold::List => Reply::List(replies),
    }
}

/// Reads the keys for which this node needs no request.
fn read_at_once(core: &dyn Core, tasks: &mut [Task], world: &mut World<'_>) {
    let reading: Vec<usize> = (0..tasks.len()).filter(|nth| tasks[*nth].is_reading(world)).collect();
    if reading.is_empty() {
        return;
    }
    let keys: Vec<&Key> = reading.iter().map(|nth| tasks[*nth].key()).collect();
    for (nth, value) in reading.into_iter().zip(core.read_at_once(&keys)) {
        if let Some(value) = value {
            tasks[nth].on_read(value, world);
        }
    }
}

/// Runs tasks on different keys side by side, until they are done or the time is over.
pub(super) async fn run(core: &dyn Core, tasks: &mut [Task], asker: &mut Asker) {
    let (ends, mut left) = (Moment::now() + TIMEOUT, TIMEOUT);
    let arrival = asker.arrival;
    loop {
        if left.as_millis() == 0 {
            return;
        }
        let mut world = asker.world(core);
        read_at_once(core, tasks, &mut world);
        if tasks.iter().all(Task::is_done) {
            return;
        }
        let (mut asking, mut requests) = (Vec::with_capacity(tasks.len()), Vec::with_capacity(tasks.len()));
        let mut late = None;
        for task in &mut *tasks {
            if let Next::Ask(operation, once) = task.next(&mut world) {
                if operation.is_write()
                    && let Err(error) = late.get_or_insert_with(|| arrival.check(core))
                {
                    task.give_up(error.clone());
                    continue;
                }
                let limit = task.time_limit().map_or(left, |limit| limit.min(left));
                let timeout_ms = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
                asking.push(task);
                requests.push(Request { operation, once, timeout_ms });
            }
        }
        let mut pause = Duration::ZERO;
        let answers = match requests.len() {
            0 => return,
            1 => requests.into_iter().map(|request| core.submit(request)).collect(),
            _ => core.submit_batch(requests),
        };
        for (task, answer) in asking.into_iter().zip(answers) {
            let answer = match answer.or_now() {
                Answer::Now(answer) => answer,
                later => {
                    let answer = wait(core, later, ends + GRACE, left).await;
                    world = asker.world(core);
                    answer
                }
            };
            pause = task.on_answer(answer, &mut world).max(pause);
        }
        if tasks.iter().all(Task::is_done) {
            return;
        }
        left = ends.saturating_duration_since(Moment::now());
        if !pause.is_zero() {
            tokio::time::sleep(pause.min(left)).await;
            left = ends.saturating_duration_since(Moment::now());
        }
    }
}
