//! Executes a group of commands on keys in the gateway.
//!
//! Commands on the same key form one [`Task`] and keep their order. Tasks run side by side. Answers leave in the order
//! of the commands, as soon as possible: so a long pipeline of large values never needs memory for all of them.
//!
//! ```text
//! SET a 1, GET b, INCR a, MGET a c ─▶ a: SET, INCR, GET │ b: GET │ c: GET ─▶ OK, b, 2, [2, c]
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use jumpgate_commands::command::{ANSWER_BYTES_MAX, DataCommand, Fold};
use jumpgate_commands::edit::Edit;
use jumpgate_commands::table::Handler;
use jumpgate_requests::lane::TIMEOUT;
use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{Key, Request};
use jumpgate_types::redis::{Failure, Reply};
use rustc_hash::FxHashMap;
use tokio::time::Instant as Moment;

use super::edits::edits_of;
use super::task::{Environment, Next, Task, TaskResult};
use crate::redis::execution::command_charge::{CommandCharge, Refusal};
use crate::redis::execution::executor::Executor;
use crate::redis::execution::not_tried;
use crate::service::{Answer, Core};
use crate::shared::{GRACE, Shared, long_strings, wait};

/// Tasks under way at once.
const TASKS_AT_ONCE: usize = 250;
/// How many reads run at once at first; their values are in memory together. Later the number follows from the largest
/// value so far.
const READS_AT_FIRST: usize = 32;
/// Memory for the values of simultaneous reads.
const READ_BYTES: usize = 8 << 20;
/// A group for the next commands keeps the memory for this many parts.
const PARTS_KEPT: usize = 64;

/// Commands and their progress.
#[derive(Default)]
pub(crate) struct Group {
    tasks: VecDeque<Task>,
    /// The task of each key, if there are several.
    by_key: FxHashMap<Key, usize>,
    /// For each part of a command: its task, and its index in that task's answers.
    parts: Vec<(usize, usize)>,
    commands: Vec<Pending>,
    /// The number of answered commands, and of their parts.
    answered: usize,
    answered_parts: usize,
    /// The results of finished tasks.
    results: Vec<TaskResult>,
    largest: usize,
    /// The smallest number of nodes that have a write of this group.
    copies: Option<u8>,
    /// No command got an answer in time, so the following ones needn't wait for one.
    gave_up: bool,
    /// Whether a command can change a key.
    writes: bool,
    /// Reads that have returned a value, and those that haven't.
    lookups: (u64, u64),
    memory: Memory,
}

/// The memory of a group's large values and answers.
#[derive(Default)]
struct Memory {
    /// What the commands build, as far as that shows beforehand.
    announced_bytes: usize,
    /// The charges of finished tasks whose answers wait, and their sum.
    waiting: FxHashMap<usize, Box<CommandCharge>>,
    waiting_bytes: usize,
    /// The charges of answers that are being written.
    leaving: Vec<CommandCharge>,
}

/// A command of the group.
enum Pending {
    /// A command with this many parts.
    Parts { count: usize, fold: Option<Fold>, is_write: bool },
    /// A command with an immediate answer.
    Reply(Reply),
}

impl Group {
    /// Whether `command` may run beside these without a visible change of order: if all are reads, or all use the same
    /// key.
    pub(crate) fn may_go_with(&self, command: &DataCommand) -> bool {
        let is_one = |first: &Key| self.tasks.len() == 1 && command.keys.iter().all(|key| key == first);
        !self.writes && command.is_read() || self.tasks.front().is_none_or(|task| is_one(task.key()))
    }

    /// The number of commands and parts.
    pub(crate) fn len(&self) -> usize {
        self.commands.len() + self.parts.len()
    }

    /// How many bytes the commands build, as far as that shows beforehand.
    pub(crate) const fn announced_bytes(&self) -> usize {
        self.memory.announced_bytes
    }

    /// Tells `executor` the results that later commands depend on, and empties the group.
    pub(crate) fn finish(&mut self, shared: &Shared, executor: &mut Executor) {
        let (hits, misses) = std::mem::take(&mut self.lookups);
        shared.options.traffic.redis.on_lookups_in(executor.space, hits, misses);
        executor.copies = self.copies.or(executor.copies);
        executor.gave_up |= self.gave_up;
        self.clear();
    }

    /// Removes everything. Keeps memory for the next commands, so that most need none.
    fn clear(&mut self) {
        if self.parts.capacity().max(self.commands.capacity()) > PARTS_KEPT {
            *self = Self::default();
            return;
        }
        self.tasks.clear();
        self.by_key.clear();
        self.parts.clear();
        self.commands.clear();
        self.results.clear();
        (self.writes, self.memory) = (false, Memory::default());
        (self.answered, self.answered_parts, self.largest, self.copies, self.gave_up) = (0, 0, 0, None, false);
    }

    /// Adds a command with an immediate answer.
    pub(crate) fn add_reply(&mut self, reply: Reply) {
        self.commands.push(Pending::Reply(reply));
    }

    /// Adds a command that treats each of its keys alone.
    pub(crate) fn add(&mut self, command: &DataCommand) {
        let parts = match edits_of(command).unwrap_or_else(|| Err(Failure::syntax())) {
            Ok(parts) => parts,
            Err(failure) => return self.add_reply(failure.into()),
        };
        let fold = if let Handler::Each(fold, _) = command.spec.handler { Some(fold) } else { None };
        self.commands.push(Pending::Parts { count: parts.len(), fold, is_write: !command.is_read() });
        parts.into_iter().for_each(|(key, edit)| self.add_part(key, edit));
    }

    fn add_part(&mut self, key: Key, edit: Edit) {
        debug_assert!(self.results.is_empty(), "a group is complete before it is begun");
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
    pub(crate) async fn proceed(&mut self, core: &dyn Core, executor: &mut Executor) {
        self.memory.leaving.clear();
        let mut at_once =
            READ_BYTES.checked_div(self.largest).map_or(READS_AT_FIRST, |reads| reads.clamp(1, TASKS_AT_ONCE));
        // Values from other nodes are charged only when they arrive, so ask for few while the pool is used up.
        if self.tasks.len() > 1 && executor.server.pool.is_used_up() {
            at_once = 1;
            let bytes = self.memory.waiting_bytes;
            if bytes >= executor.server.pool.small_bytes() {
                let refusal = match bytes {
                    ..=ANSWER_BYTES_MAX => Refusal::InUse { bytes },
                    _ => Refusal::TooLarge { bytes_max: ANSWER_BYTES_MAX },
                };
                self.results.extend(self.tasks.drain(..).map(|_| TaskResult::Failed(refusal.into())));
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
        run(core, now, executor).await;
        // If none finished, give up: a long pipeline would otherwise time out once for each of its parts.
        self.gave_up |= count > 0 && !now.iter().any(Task::is_done);
        for mut task in self.tasks.drain(..count) {
            if let Some(charge) = task.take_charge() {
                self.memory.waiting_bytes += charge.bytes();
                self.memory.waiting.insert(self.results.len(), charge);
            }
            if let Some(copies) = task.copies() {
                self.copies = Some(self.copies.map_or(copies, |before| before.min(copies)));
            }
            self.largest = self.largest.max(task.value_bytes()).max(1);
            self.results.push(task.end());
        }
        if self.gave_up {
            self.results.extend(self.tasks.drain(..).map(|_| TaskResult::Failed(not_tried())));
        }
    }

    /// The answer to the next command if it is ready.
    pub(crate) fn next_reply(&mut self) -> Option<Reply> {
        let pending = self.commands.get_mut(self.answered)?;
        let (count, fold, is_write) = match pending {
            Pending::Reply(reply) => {
                self.answered += 1;
                return Some(std::mem::replace(reply, Reply::Null));
            }
            Pending::Parts { count, fold, is_write } => (*count, *fold, *is_write),
        };
        let parts = self.answered_parts..self.answered_parts + count;
        if self.parts[parts.clone()].iter().rev().any(|(task, _)| *task >= self.results.len()) {
            return None;
        }
        self.answered += 1;
        self.answered_parts = parts.end;
        let mut replies = parts.map(|part| {
            let reply = self.take(part);
            self.lookups.0 += u64::from(!is_write && matches!(reply, Reply::Text(_)));
            self.lookups.1 += u64::from(!is_write && reply == Reply::Null);
            reply
        });
        let reply = match fold {
            None => replies.next().unwrap_or(Reply::Null),
            Some(fold) => fold.combine(replies.collect(), is_write),
        };
        Some(reply)
    }

    fn take(&mut self, part: usize) -> Reply {
        let (task, nth) = self.parts[part];
        let is_last = !matches!(&self.results[task], TaskResult::Replies(replies) if nth + 1 < replies.len());
        if is_last && let Some(charge) = self.memory.waiting.remove(&task) {
            self.memory.waiting_bytes -= charge.bytes();
            self.memory.leaving.push(*charge);
        }
        match &mut self.results[task] {
            TaskResult::Replies(replies) => std::mem::replace(&mut replies[nth], Reply::Null),
            TaskResult::Failed(failure) => failure.clone().into(),
            TaskResult::AboveLevel => Failure::from(Cause::AboveLevel.error()).into(),
            // A group has no watched keys.
            TaskResult::Changed => Reply::Null,
        }
    }
}

/// Reads the keys for which this node needs no request.
fn read_at_once(core: &dyn Core, tasks: &mut [Task], env: &mut Environment<'_>) {
    let reading: Vec<usize> = (0..tasks.len()).filter(|nth| tasks[*nth].is_reading(env)).collect();
    if reading.is_empty() {
        return;
    }
    let keys: Vec<&Key> = reading.iter().map(|nth| tasks[*nth].key()).collect();
    for (nth, value) in reading.into_iter().zip(core.read_at_once(&keys)) {
        if let Some(value) = value.filter(|value| value.as_ref().is_none_or(|it| it.long_string_bytes().is_none())) {
            tasks[nth].on_read(value, env);
        }
    }
}

/// Runs tasks on different keys side by side, until they are done or the time is over.
pub(super) async fn run(core: &dyn Core, tasks: &mut [Task], executor: &mut Executor) {
    let (ends, mut left) = (Moment::now() + TIMEOUT, TIMEOUT);
    let arrival = executor.arrival;
    loop {
        if left.as_millis() == 0 {
            return;
        }
        let mut env = Environment::of(executor, core);
        read_at_once(core, tasks, &mut env);
        if tasks.iter().all(Task::is_done) {
            return;
        }
        let (mut sent, mut requests) = (Vec::with_capacity(tasks.len()), Vec::with_capacity(tasks.len()));
        let mut late = None;
        for task in &mut *tasks {
            if let Next::Send(operation, once) = task.next(&mut env) {
                if operation.is_write()
                    && let Err(error) = late.get_or_insert_with(|| arrival.check(core))
                {
                    task.give_up(error.clone());
                    continue;
                }
                let limit = task.time_limit().map_or(left, |limit| limit.min(left));
                let timeout_ms = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
                sent.push(task);
                requests.push(Request { operation, once, timeout_ms });
            }
        }
        let mut pause = Duration::ZERO;
        let answers = match requests.len() {
            0 => return,
            1 => requests.into_iter().map(|request| core.submit(request)).collect(),
            _ => core.submit_batch(requests),
        };
        for (task, answer) in sent.into_iter().zip(answers) {
            let answer = match answer.or_now() {
                Answer::Now(answer) if long_strings::head_in(&answer).is_none() => answer,
                later => {
                    let answer = wait(core, later, ends + GRACE, left).await;
                    let answer = long_strings::complete(core, &executor.server.pool, task.key(), answer, left).await;
                    env = Environment::of(executor, core);
                    answer
                }
            };
            pause = task.on_answer(answer, &mut env).max(pause);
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
