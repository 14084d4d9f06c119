//! Charges the memory of turns (long scripts and commands) to the node's [`Pool`].
//!
//! | what | is charged | until |
//! |---|---|---|
//! | a script's values, buffers and result | as they grow, at their peak | the run has ended |
//! | the draft, and the results of earlier scripts | as they grow | the shard has taken the outcome |
//! | the compiled scripts that the thread keeps | after each turn | the thread ends |
//!
//! The first [`STEP_BYTES`] of a script and of a draft are free, so locks and rate limits never ask the pool.
//!
//! Many large turns that grow side by side would all run out of time or of memory. So a large turn needs one of a few
//! permits, the [`Seats`]. A turn that the pool has refused takes all seats when it begins again, so it runs alone. If
//! the pool has no room even then, the memory is held by clients. Later turns then fail without waiting, because a
//! waiting turn blocks the other writers of its partition.
//!
//! A long command occupies pool memory while it waits for its turn, and enough such commands would leave no memory to
//! execute any of them. So a turn that runs alone gets the pool's overdraft, in proportion to the size of its command.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use jumpgate_gateway::pool::{Charge, Pool, Purpose};
use jumpgate_lua::MemorySource;
use jumpgate_types::base::PartitionId;

/// Charges grow by multiples of this.
pub(super) const STEP_BYTES: usize = 64 << 10;
/// This much of an idle interpreter's memory isn't charged: Lua's libraries, a few scripts, and garbage.
pub(super) const IDLE_BYTES_FREE: usize = 512 << 10;
/// How often a waiting turn checks for a seat and for free memory.
const PAUSE: Duration = Duration::from_millis(1);
/// After a turn has found no memory although it was alone, later turns assume for this long that clients hold the pool.
const HELD_FOR: Duration = Duration::from_secs(1);
/// How long a partition keeps its place in the queue without asking again. The gateway resends a run whose wait has
/// timed out.
const PLACE_KEPT_FOR: Duration = Duration::from_secs(3);
/// If clients hold more than `1 / HELD_PART` of the pool, a turn's lack of memory is blamed on them, even if other
/// turns are running.
const HELD_PART: usize = 3;
/// If less than `1 / EMPTY_PART` of the pool is in use, a turn that lacks memory would lack it later, too.
const EMPTY_PART: usize = 16;
/// About what a gateway charges for each command of a transaction, beyond the command's size.
const COMMAND_OVERHEAD_BYTES: usize = 128;
/// Freed memory has left the process after this time. A process that is still near its limit then stays there.
const SETTLED_AFTER: Duration = Duration::from_secs(4);
/// A turn that runs alone may overdraw the pool up to this multiple of its commands' size. The factor is large because
/// even a short key takes 500 bytes in a draft.
const OVERDRAFT_FACTOR: usize = 32;

/// A semaphore for large turns. Partitions get seats in the order in which they first asked, or some would starve.
#[derive(Debug)]
pub(super) struct Seats {
    count: usize,
    /// The most turns that wait. Each holds a thread.
    waiting_max: usize,
    line: Mutex<Line>,
    /// The sum of all turns' charges.
    charged_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Line {
    taken: usize,
    /// The waiting threads, each with its place in the queue. Lower places go first.
    waiting: VecDeque<(u64, ThreadId)>,
    /// The place of each partition that wants a seat, and when it last asked.
    places: BTreeMap<PartitionId, (u64, Instant)>,
    last_place: u64,
    /// When a turn last gave up on memory that no other turn used.
    held_at: Option<Instant>,
}

/// The resource that a run was refused, and may get later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    Seat,
    /// A charge of this size.
    Bytes(usize),
}

/// A turn that waits for a seat or for memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asker {
    pub(super) partition: PartitionId,
    /// The size of its commands.
    pub(super) command_bytes: usize,
    /// The number of its commands.
    pub(super) commands: usize,
}

/// Why a turn's wait has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// Other large turns are at work.
    Turns,
    /// Clients hold the memory.
    Clients,
    /// The turn doesn't fit although the pool is nearly empty.
    Size,
}

/// The charge of the turn that a thread executes. Its draft and its interpreter share it.
#[derive(Debug)]
pub(super) struct TurnMemory(Mutex<Account>);

#[derive(Debug)]
struct Account {
    /// May exceed the sum of the two parts below, if the turn has reserved memory before it began again.
    charge: Charge,
    /// The memory granted to the script and to the draft, beyond the free [`STEP_BYTES`] of each.
    script_bytes: usize,
    draft_bytes: usize,
    /// A turn that needs more memory than this is large, and needs a seat.
    small_bytes: usize,
    seats: Arc<Seats>,
    seats_held: usize,
    /// Up to this size the turn may grow although the pool is full. Zero unless the turn runs alone.
    overdraft_bytes: usize,
    overdraft: Option<Charge>,
    lack: Option<Lack>,
}

impl Seats {
    pub(super) fn new(count: usize, waiting_max: usize) -> Arc<Self> {
        Arc::new(Self { count, waiting_max, line: Mutex::default(), charged_bytes: AtomicUsize::new(0) })
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether clients are known to hold the memory that large turns need.
    fn is_held(&self) -> bool {
        self.line().held_at.is_some_and(|at| at.elapsed() < HELD_FOR)
    }

    /// Adds this thread to the queue. Returns false if the queue is full.
    fn join(&self, partition: PartitionId, lack: Lack) -> bool {
        let (Line { waiting, places, last_place, .. }, now) = (&mut *self.line(), Instant::now());
        places.retain(|_, (_, asked_at)| now < *asked_at + PLACE_KEPT_FOR);
        *last_place += 1;
        let (place, _) = *places.entry(partition).and_modify(|it| it.1 = now).or_insert((*last_place, now));
        if waiting.len() >= self.waiting_max {
            return false;
        }
        // A turn that lacks memory has already had a seat, so it goes to the front of the queue.
        let place = if lack == Lack::Seat { place } else { 0 };
        waiting.insert(waiting.partition_point(|(other, _)| *other < place), (place, thread::current().id()));
        true
    }

    /// Removes this thread from the queue. `lacked_room` means that the seats were free but the pool was full, so
    /// clients hold the memory.
    fn leave(&self, lacked_room: bool) {
        let mut line = self.line();
        line.waiting.retain(|(_, other)| *other != thread::current().id());
        line.held_at = lacked_room.then(Instant::now).or(line.held_at);
    }

    /// Takes `count` seats if they are free, no other thread is ahead, and `is_ready` agrees.
    fn take(&self, count: usize, is_ready: impl FnOnce() -> bool) -> bool {
        let mut line = self.line();
        let is_first = line.waiting.front().is_none_or(|(_, first)| *first == thread::current().id());
        let takes = is_first && line.taken + count <= self.count && is_ready();
        line.taken += if takes { count } else { 0 };
        takes
    }
}

impl TurnMemory {
    /// Turns beyond `small_bytes` need one of `seats`.
    pub(super) fn new(pool: &Arc<Pool>, seats: Arc<Seats>, small_bytes: usize) -> Arc<Self> {
        let charge = pool.charge(Purpose::Request);
        let account = Account {
            charge,
            script_bytes: 0,
            draft_bytes: 0,
            small_bytes,
            seats,
            seats_held: 0,
            overdraft_bytes: 0,
            overdraft: None,
            lack: None,
        };
        Arc::new(Self(Mutex::new(account)))
    }

    /// Like [`MemorySource::grant`], for the draft.
    pub(super) fn grant_draft(&self, bytes: usize) -> Option<usize> {
        let mut account = self.lock();
        let (script_bytes, draft_bytes) = (account.script_bytes, account.draft_bytes.max(charged(bytes)));
        account.grow(script_bytes, draft_bytes).then(|| draft_bytes + STEP_BYTES)
    }

    /// Ends a run. Returns the run's peak memory, and the resource that it was refused. The charge and the seats stay.
    pub(super) fn end_run(&self) -> (usize, Option<Lack>) {
        let mut account = self.lock();
        let bytes = std::mem::take(&mut account.script_bytes) + std::mem::take(&mut account.draft_bytes);
        (bytes, account.lack.take())
    }

    /// Gives back the seats, and all memory but `bytes`.
    pub(super) fn shrink_to(&self, bytes: usize) {
        let account = &mut *self.lock();
        if let Some(excess @ 1..) = account.charge.bytes().checked_sub(bytes) {
            account.charge.force(bytes);
            account.seats.charged_bytes.fetch_sub(excess, Ordering::Relaxed);
        }
        if account.seats_held > 0 {
            (account.overdraft_bytes, account.overdraft) = (0, None);
            account.seats.line().taken -= std::mem::take(&mut account.seats_held);
        }
    }

    /// Waits until `deadline` for the resource that the last run was refused, and takes it. The turn must hold neither
    /// seats nor memory.
    pub(super) fn wait_for(
        &self,
        lack: Lack,
        Asker { partition, command_bytes, commands }: Asker,
        deadline: Instant,
    ) -> Result<(), Obstacle> {
        let account = &mut *self.lock();
        let (seats, pool) = (Arc::clone(&account.seats), Arc::clone(account.charge.pool()));
        let (count, bytes, overdraft_bytes) = match lack {
            Lack::Seat => (1, 0, 0),
            Lack::Bytes(bytes) => (seats.count, bytes, command_bytes * OVERDRAFT_FACTOR),
        };
        let own_bytes = command_bytes + command_bytes / 8 + commands * COMMAND_OVERHEAD_BYTES;
        let mut is_waiting = seats.join(partition, lack);
        while is_waiting {
            thread::sleep(PAUSE);
            let mut had_seats = false;
            let is_seated = seats.take(count, || {
                had_seats = true;
                (bytes <= overdraft_bytes || pool.has_room(Purpose::Request, bytes))
                    && account.raise(bytes, overdraft_bytes)
            });
            if is_seated {
                seats.leave(false);
                seats.line().places.remove(&partition);
                (account.seats_held, account.overdraft_bytes) = (count, overdraft_bytes);
                return Ok(());
            }
            let now = Instant::now();
            let is_too_large = had_seats && !may_get_more_room(&pool, own_bytes, now);
            if is_too_large && now >= deadline {
                seats.leave(false);
                return Err(Obstacle::Size);
            }
            if now >= deadline || had_seats && !is_too_large && seats.is_held() {
                seats.leave(had_seats);
                is_waiting = false;
            }
        }
        let of_clients = pool.counted_bytes().saturating_sub(seats.charged_bytes.load(Ordering::Relaxed));
        // `is_held` also counts for a turn that lacks a seat: the turns that have the seats are likely to fail and be
        // sent again.
        let is_for_clients = seats.is_held() || lack != Lack::Seat && of_clients > pool.bytes_max() / HELD_PART;
        Err(if is_for_clients { Obstacle::Clients } else { Obstacle::Turns })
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
        if !self.raise(bytes, self.overdraft_bytes) {
            self.lack.get_or_insert(Lack::Bytes(bytes));
            return false;
        }
        (self.script_bytes, self.draft_bytes) = (script_bytes, draft_bytes);
        true
    }

    /// Grows the charge to at least `bytes`. If the pool refuses, the turn may use up to `overdraft_bytes` by an overdraft.
    fn raise(&mut self, bytes: usize, overdraft_bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.charge.bytes());
        if self.charge.add(more).is_err() {
            // The message to the backups will take as much again.
            return bytes <= overdraft_bytes && self.overdraw(more + bytes);
        }
        if more > 0 {
            self.seats.charged_bytes.fetch_add(more, Ordering::Relaxed);
        }
        true
    }

    fn overdraw(&mut self, bytes: usize) -> bool {
        let taken = self.overdraft.take().or_else(|| self.charge.pool().overdraft(Purpose::Request));
        let Some(mut overdraft) = taken else { return false };
        let is_granted = overdraft.resize(bytes).is_ok();
        // A turn that goes on waiting must leave the overdraft to the others.
        self.overdraft = (overdraft.bytes() > 0).then_some(overdraft);
        is_granted
    }
}

/// Whether other clients may give memory back to `pool`, or the process may still shrink. Up to `own_bytes` are charged for
/// the turn's own commands.
fn may_get_more_room(pool: &Pool, own_bytes: usize, now: Instant) -> bool {
    pool.counted_bytes().saturating_sub(own_bytes) >= pool.bytes_max() / EMPTY_PART
        || pool.short_since().is_some_and(|since| now < since + SETTLED_AFTER)
}

/// The charge for `bytes`: a multiple of [`STEP_BYTES`], without the first step, which is free.
const fn charged(bytes: usize) -> usize {
    bytes.saturating_sub(1) / STEP_BYTES * STEP_BYTES
}

#[cfg(test)]
mod tests {
    use jumpgate_gateway::pool::Limits;

    use super::*;

    const MIB: usize = 1 << 20;
    const LIMITS: Limits = Limits::without_loan(40 * MIB);
    const SHORT: Asker = Asker { partition: PartitionId(0), command_bytes: 100, commands: 1 };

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
        assert_eq!(first.wait_for(Lack::Bytes(3 * MIB), SHORT, Instant::now() + Duration::from_secs(600)), Ok(()));
        assert_eq!((pool.used_bytes(), second.grant(2 * MIB)), (3 * MIB, None));
        first.shrink_to(0);
        assert!(second.grant(2 * MIB).is_some());
    }

    #[test]
    fn a_turn_that_does_not_fit_beside_a_few_connections_is_too_large_and_blames_nobody() {
        let (pool, seats) = (Pool::new(40 * MIB), Seats::new(2, 1));
        let (turn, _connections) =
            (TurnMemory::new(&pool, Arc::clone(&seats), MIB), pool.reserve(Purpose::Connection, MIB));
        assert_eq!(turn.wait_for(Lack::Bytes(32 * MIB), SHORT, Instant::now()), Err(Obstacle::Size));
        assert!(!seats.is_held());

        // The clients that held the pool a moment ago are gone.
        seats.line().held_at = Some(Instant::now() + Duration::from_secs(600));
        assert_eq!(turn.wait_for(Lack::Bytes(32 * MIB), SHORT, Instant::now() + 50 * PAUSE), Err(Obstacle::Size));
    }

    #[test]
    fn a_process_that_stays_near_its_limit_gets_no_more_room() {
        let pool = Pool::new(40 * MIB);
        assert!(!may_get_more_room(&pool, 0, Instant::now()));
        pool.set_limits(LIMITS.when_short());
        let since = pool.short_since().expect("it is short");
        pool.set_limits(LIMITS.when_short());
        assert!(may_get_more_room(&pool, 0, since + SETTLED_AFTER / 2));
        assert!(!may_get_more_room(&pool, 0, since + SETTLED_AFTER));
        let _of_clients = pool.reserve(Purpose::Request, 10 * MIB);
        assert!(may_get_more_room(&pool, 0, since + SETTLED_AFTER));
        assert!(!may_get_more_room(&pool, 10 * MIB, since + SETTLED_AFTER), "that is its own command");
    }

    #[test]
    fn a_turn_tells_other_turns_from_clients_and_does_not_wait_again_for_those() {
        let (pool, seats) = (Pool::new(40 * MIB), Seats::new(2, 1));
        let [first, second] = [(); 2].map(|()| TurnMemory::new(&pool, Arc::clone(&seats), MIB));
        let wait = |deadline| second.wait_for(Lack::Bytes(20 * MIB), SHORT, deadline);
        assert!(first.grant(20 * MIB).is_some());
        assert_eq!(wait(Instant::now()), Err(Obstacle::Turns));
        first.end_run();
        first.shrink_to(0);

        let of_clients = pool.reserve(Purpose::Request, 20 * MIB);
        assert!(first.grant(2 * MIB).is_some());
        assert_eq!((wait(Instant::now()), seats.line().held_at), (Err(Obstacle::Clients), None));
        first.shrink_to(0);
        assert!(wait(Instant::now()) == Err(Obstacle::Clients) && seats.line().held_at.is_some());

        let far = Instant::now() + Duration::from_secs(600);
        // However slow the machine is.
        seats.line().held_at = Some(far);
        assert!(wait(far) == Err(Obstacle::Clients) && Instant::now() < far);
        drop(of_clients);
        assert_eq!(wait(far), Ok(()));
        assert_eq!(first.wait_for(Lack::Seat, SHORT, Instant::now()), Err(Obstacle::Clients));
        seats.line().held_at = None;
        assert_eq!(first.wait_for(Lack::Seat, SHORT, Instant::now()), Err(Obstacle::Turns));
    }

    #[test]
    fn a_partition_that_has_waited_in_vain_comes_back_to_its_place() {
        let seats = Seats::new(2, 8);
        let join_elsewhere = |partition| {
            thread::scope(|scope| {
                assert!(scope.spawn(|| seats.join(PartitionId(partition), Lack::Seat)).join().expect("it ends"))
            });
        };
        assert!(seats.join(PartitionId(1), Lack::Seat));
        // However slow the machine is.
        seats.line().places.values_mut().for_each(|(_, asked_at)| *asked_at += Duration::from_secs(600));
        join_elsewhere(2);
        seats.leave(false);
        join_elsewhere(3);
        assert!(!seats.take(1, || true));
        assert!(seats.join(PartitionId(1), Lack::Seat) && seats.take(1, || true));
    }

    #[test]
    fn the_turn_of_a_long_command_overdraws_a_pool_that_waiting_commands_have_filled() {
        let (pool, seats) = (Pool::new(40 * MIB), Seats::new(2, 1));
        let (turn, _waiting) = (TurnMemory::new(&pool, seats, MIB), pool.reserve(Purpose::Request, 30 * MIB));
        let wait = || turn.wait_for(Lack::Bytes(5 * MIB), Asker { command_bytes: MIB / 2, ..SHORT }, Instant::now());
        pool.set_limits(LIMITS.when_short());
        assert_eq!(wait(), Err(Obstacle::Clients), "the process is near its real limit");
        pool.set_limits(LIMITS);
        assert_eq!(wait(), Ok(()));
        assert_eq!((turn.grant_draft(16 * MIB).is_some(), turn.grant_draft(17 * MIB)), (true, None));
        assert!(pool.has_room(Purpose::Connection, pool.small_bytes()));
        turn.end_run();
        turn.shrink_to(0);
        assert_eq!((turn.grant_draft(5 * MIB), pool.used_bytes()), (None, 30 * MIB), "the next turn isn't alone");
    }
}
