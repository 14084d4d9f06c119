//! What the turns of one thread take from the node's [`Pool`].
//!
//! | what | is charged | until |
//! |---|---|---|
//! | a script's values, buffers and result | as they grow, at their peak | the run has ended |
//! | the draft, and the results of earlier scripts | as they grow | the shard has taken the outcome |
//! | the compiled scripts that the thread keeps | after each turn | the thread ends |
//!
//! The first [`STEP_BYTES`] of a script and of a draft are free, so locks and rate limits never ask the pool.
//!
//! Large turns that grow side by side would all run out of time or of memory. So each needs one of a few [`Seats`], and
//! one that the pool has refused takes all of them when it begins again.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use jumpgate_gateway::pool::{Charge, Pool, Purpose};
use jumpgate_lua::MemorySource;

/// Charges grow by multiples of this.
pub(super) const STEP_BYTES: usize = 64 << 10;
/// The pause between looks for a seat and for free memory.
const PAUSE: Duration = Duration::from_millis(1);

/// The places for large turns. They are given in the order in which turns have asked.
#[derive(Debug)]
pub(super) struct Seats {
    count: usize,
    /// The most turns that wait. Each holds a thread.
    waiting_max: usize,
    line: Mutex<Line>,
}

#[derive(Debug, Default)]
struct Line {
    taken: usize,
    waiting: VecDeque<ThreadId>,
}

/// What a run didn't get, but may get later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    Seat,
    /// A charge of this size.
    Bytes(usize),
}

/// The charge of the turn that a thread executes. Its draft and its interpreter share it.
#[derive(Debug)]
pub(super) struct TurnMemory(Mutex<Account>);

#[derive(Debug)]
struct Account {
    /// It may be ahead of the parts, if it was reserved.
    charge: Charge,
    /// What each part has got, beyond its free step.
    script_bytes: usize,
    draft_bytes: usize,
    /// Beyond this a turn is large.
    small_bytes: usize,
    seats: Arc<Seats>,
    seats_held: usize,
    lack: Option<Lack>,
}

impl Seats {
    pub(super) fn new(count: usize, waiting_max: usize) -> Arc<Self> {
        Arc::new(Self { count, waiting_max, line: Mutex::default() })
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes `count` seats if they are free, no other thread is ahead, and `is_ready` agrees.
    fn take(&self, count: usize, is_ready: impl FnOnce() -> bool) -> bool {
        let mut line = self.line();
        let is_first = line.waiting.front().is_none_or(|first| *first == thread::current().id());
        let takes = is_first && line.taken + count <= self.count && is_ready();
        line.taken += if takes { count } else { 0 };
        takes
    }
}

impl TurnMemory {
    /// Turns beyond `small_bytes` need one of `seats`.
    pub(super) fn new(pool: &Arc<Pool>, seats: Arc<Seats>, small_bytes: usize) -> Arc<Self> {
        let charge = pool.charge(Purpose::Request);
        let account =
            Account { charge, script_bytes: 0, draft_bytes: 0, small_bytes, seats, seats_held: 0, lack: None };
        Arc::new(Self(Mutex::new(account)))
    }

    /// Like [`MemorySource::grant`], for the draft.
    pub(super) fn grant_draft(&self, bytes: usize) -> Option<usize> {
        let mut account = self.lock();
        let (script_bytes, draft_bytes) = (account.script_bytes, account.draft_bytes.max(charged(bytes)));
        account.grow(script_bytes, draft_bytes).then(|| draft_bytes + STEP_BYTES)
    }

    /// Ends a run. Returns the most that it had, and what it has lacked. Its charge and seats stay.
    pub(super) fn end_run(&self) -> (usize, Option<Lack>) {
        let mut account = self.lock();
        let bytes = std::mem::take(&mut account.script_bytes) + std::mem::take(&mut account.draft_bytes);
        (bytes, account.lack.take())
    }

    /// Gives back the seats, and all memory but `bytes`.
    pub(super) fn shrink_to(&self, bytes: usize) {
        let account = &mut *self.lock();
        account.charge.set(account.charge.bytes().min(bytes));
        if account.seats_held > 0 {
            account.seats.line().taken -= std::mem::take(&mut account.seats_held);
        }
    }

    /// Waits until `deadline` for what the last run has lacked, and takes it. The turn must hold nothing.
    pub(super) fn wait_for(&self, lack: Lack, deadline: Instant) -> bool {
        let Account { charge, seats, seats_held, .. } = &mut *self.lock();
        let (count, bytes) = if let Lack::Bytes(bytes) = lack { (seats.count, bytes) } else { (1, 0) };
        let (me, mut line) = (thread::current().id(), seats.line());
        if line.waiting.len() >= seats.waiting_max {
            return false;
        }
        // It has had a seat, so it doesn't begin at the end again.
        if lack == Lack::Seat {
            line.waiting.push_back(me)
        } else {
            line.waiting.push_front(me)
        }
        drop(line);
        while Instant::now() < deadline && *seats_held == 0 {
            thread::sleep(PAUSE);
            if seats.take(count, || charge.pool().has_room(Purpose::Request, bytes) && charge.resize(bytes).is_ok()) {
                *seats_held = count;
            }
        }
        seats.line().waiting.retain(|other| *other != me);
        *seats_held > 0
    }

    fn lock(&self) -> MutexGuard<'_, Account> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MemorySource for TurnMemory {
    fn grant(&self, bytes: usize) -> Option<usize> {
        let mut account = self.lock();
        let (script_bytes, draft_bytes) = (account.script_bytes.max(charged(bytes)), account.draft_bytes);
        account.grow(script_bytes, draft_bytes).then(|| script_bytes + STEP_BYTES)
    }
}

impl Account {
    fn grow(&mut self, script_bytes: usize, draft_bytes: usize) -> bool {
        let bytes = script_bytes.saturating_add(draft_bytes);
        if bytes > self.charge.pool().charge_bytes_max(Purpose::Request) {
            return false;
        }
        if bytes > self.small_bytes && self.seats_held == 0 {
            if !self.seats.take(1, || true) {
                self.lack.get_or_insert(Lack::Seat);
                return false;
            }
            self.seats_held = 1;
        }
        if self.charge.add(bytes.saturating_sub(self.charge.bytes())).is_err() {
            self.lack.get_or_insert(Lack::Bytes(bytes));
            return false;
        }
        (self.script_bytes, self.draft_bytes) = (script_bytes, draft_bytes);
        true
    }
}

/// The whole steps that `bytes` need after the free one.
const fn charged(bytes: usize) -> usize {
    bytes.saturating_sub(1) / STEP_BYTES * STEP_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_script_and_its_draft_share_one_charge_that_all_returns() {
        let (pool, seats) = (Pool::new(40 * MIB), Seats::new(2, 1));
        let turn = || TurnMemory::new(&pool, Arc::clone(&seats), MIB);
        let (memory, other) = (turn(), turn());
        assert_eq!((memory.grant(1), memory.grant_draft(STEP_BYTES)), (Some(STEP_BYTES), Some(STEP_BYTES)));
        assert_eq!(pool.used_bytes(), 0);
        assert_eq!((memory.grant(20 * MIB), memory.grant_draft(10 * MIB)), (Some(20 * MIB), Some(10 * MIB)));
        let bytes = 30 * MIB - 2 * STEP_BYTES;
        assert_eq!(pool.used_bytes(), bytes);

        assert_eq!(other.grant(4 * MIB), None);
        assert_eq!(other.end_run(), (0, Some(Lack::Bytes(4 * MIB - STEP_BYTES))));
        assert!(other.grant(pool.small_bytes()).is_some());
        other.shrink_to(0);

        assert_eq!(memory.grant_draft(13 * MIB), None);
        assert_eq!(memory.end_run(), (bytes, None), "waiting would not help");
        memory.shrink_to(0);
        assert_eq!(pool.used_bytes(), 0);
    }

    #[test]
    fn large_turns_need_a_seat_and_one_that_lacked_memory_runs_alone() {
        let (pool, seats) = (Pool::new(40 * MIB), Seats::new(2, 1));
        let [first, second, third] = [(); 3].map(|()| TurnMemory::new(&pool, Arc::clone(&seats), MIB));
        assert!(first.grant(2 * MIB).is_some() && second.grant(2 * MIB).is_some() && third.grant(MIB).is_some());
        assert_eq!((third.grant(2 * MIB), third.end_run().1), (None, Some(Lack::Seat)));
        for turn in [&first, &second, &third] {
            turn.end_run();
            turn.shrink_to(0);
        }
        assert!(first.wait_for(Lack::Bytes(3 * MIB), Instant::now() + Duration::from_secs(600)));
        assert_eq!((pool.used_bytes(), second.grant(2 * MIB)), (3 * MIB, None));
        first.shrink_to(0);
        assert!(second.grant(2 * MIB).is_some());
    }
}
