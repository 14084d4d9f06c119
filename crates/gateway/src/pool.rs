//! A node's memory budget for connections, requests and replies: one [`Pool`], and a [`Charge`] for each use. Stored
//! data has a separate limit.
//!
//! The owner of a charge asks the pool before it allocates. Dropping the charge gives the bytes back.
//!
//! A pool has a fixed size, and [borrows](Pool::set_loan) the memory that the node's data doesn't use. The shares below are
//! of both together.
//!
//! # Invariants
//!
//! - Granted charges never add up to more than the pool, with three exceptions. Connections always get a tenth. So do small
//!   requests, if [forced](Charge::set) charges for unread replies have filled the pool. And one long answer at
//!   a time may [exceed the pool](Pool::reserve_passage), beside those that pass through room that is reserved for them.
//! - Large charges leave a fifth of the pool to small ones. So locks, jobs and rate limits go on beside large commands. What
//!   connections have borrowed doesn't count for that fifth, so large commands go on beside many connections.
//! - Large charges and overdrafts stay below the [ceiling](Pool::set_ceiling), which follows the process's real size.
//! - Unread replies take at most half of the pool, and idle connections two fifths and the lasting loan: see [`Purpose`].
//! - When a loan is recalled, granted charges stay. Small requests still find room beside them.
//! - Connections whose share has shrunk never keep out a request. Their excess counts only in the process's real size, and they
//!   are closed when [that is needed](Pool::set_recalled).
//! - Charges that wait to grow never wait for each other: see [`Charge::resize_by`].
//! - A flood of large requests starves no blocked client, because that client claims the room for its reply.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use jumpgate_types::api::Error;
use tokio::time::Instant;

/// The upper limit of [`Pool::small_bytes`], however large the pool.
const SMALL_BYTES_MAX: usize = 2 << 20;
/// A pool is idle while its charges take no more than its fixed size divided by this: the small commands of many clients.
const IDLE_DIVISOR: usize = 16;
/// At least this many small charges fit into the fifth of the pool that is left to them.
const SMALL_CHARGES_MIN: usize = 32;
/// Connections are many if they take more than this part of the fixed size.
const FEW_CONNECTIONS_PART: usize = 20;
/// How often a waiting task checks for free memory.
pub(crate) const PAUSE: Duration = Duration::from_millis(5);

/// The memory that the clients of one node share.
#[derive(Debug)]
pub struct Pool {
    bytes_max: usize,
    /// The fields of the last [`Loan`].
    lent: AtomicUsize,
    lent_now: AtomicUsize,
    lent_for_long: AtomicUsize,
    /// How far small requests may fill the pool. After a recall this falls only as charges end.
    small_requests_max: AtomicUsize,
    /// See [`Pool::set_ceiling`].
    ceiling: AtomicUsize,
    /// Long replies that a short process has just freed. They still count against large charges, because the next reply
    /// may be built on another thread, beside their pages.
    lingering: AtomicUsize,
    /// See [`Pool::set_recalled`].
    is_recalled: AtomicBool,
    /// Whether a [`RightOfWay`] exists.
    has_given_way: AtomicBool,
    used: AtomicUsize,
    /// The part of `used` of each [`Purpose`].
    used_for: [AtomicUsize; 4],
    /// The part of `used` held by charges that wait to grow.
    waiting: AtomicUsize,
    /// See [`Charge::claim`].
    claimed: AtomicUsize,
    /// The part of `used` held by each [`ArrivedMessage`].
    arrived: AtomicUsize,
    /// The part of `used` that each [`AwaitedAnswer`] stands for.
    awaited: AtomicUsize,
    /// Whether the process is near the memory limit of its container or machine.
    is_short: AtomicBool,
    /// When [`Self::is_short`] last changed.
    short_changed_at: Mutex<Instant>,
    refusals: AtomicUsize,
}

/// The memory that a pool may use beyond its fixed size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loan {
    /// All that the data leaves.
    pub bytes: usize,
    /// The part of it that the process has room for at the moment.
    pub now_bytes: usize,
    /// The part of it that the copies of a dead node wouldn't need.
    pub lasting_bytes: usize,
}

/// A charge that only one client of a pool has at a time. Clients whose unread replies have used up their share would wait
/// for each other for ever. With this charge one of them goes on, and the others follow in turn.
#[derive(Debug)]
pub(crate) struct RightOfWay(pub(crate) Charge);

impl Drop for RightOfWay {
    fn drop(&mut self) {
        self.0.pool.has_given_way.store(false, Ordering::Release);
    }
}

/// The charge for a long message from another node, while that is handled.
#[derive(Debug)]
pub struct ArrivedMessage(Charge);

impl Drop for ArrivedMessage {
    fn drop(&mut self) {
        let bytes = self.0.bytes;
        self.0.set(0);
        self.0.pool.arrived.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Marks charged bytes as reserved for an answer that hasn't arrived yet. See [`Pool::has_reserved_for`].
#[derive(Debug)]
pub(crate) struct AwaitedAnswer {
    pool: Arc<Pool>,
    bytes: usize,
}

impl Drop for AwaitedAnswer {
    fn drop(&mut self) {
        self.pool.awaited.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// What a charge is for. The purpose says how long a charge may last, and so how much of the pool such charges may
/// take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Requests, and the data built for them. They may take the whole pool.
    Request,
    /// Replies, downloads, messages and events that clients haven't read yet. They may take half of the pool.
    Unread,
    /// The buffers and subscriptions of connections. They may take two fifths of the fixed size, and the lasting loan.
    Connection,
    /// A long answer during its short way to a gateway. See [`Pool::reserve_passage`].
    Passage,
}

/// Why a charge can't grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The charge wouldn't fit even into the empty pool.
    TooLarge {
        /// The largest charge of its purpose.
        bytes_max: usize,
    },
    /// Other charges use the memory.
    InUse {
        /// The size to which the charge wanted to grow.
        bytes: usize,
    },
}

/// A part of a [`Pool`], released on drop.
#[derive(Debug)]
pub struct Charge {
    pool: Arc<Pool>,
    purpose: Purpose,
    bytes: usize,
}

impl Pool {
    /// An empty pool of `bytes_max`.
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            lent: AtomicUsize::new(0),
            lent_now: AtomicUsize::new(0),
            lent_for_long: AtomicUsize::new(0),
            small_requests_max: AtomicUsize::new(bytes_max),
            ceiling: AtomicUsize::new(usize::MAX),
            lingering: AtomicUsize::new(0),
            is_recalled: AtomicBool::new(false),
            has_given_way: AtomicBool::new(false),
            used: AtomicUsize::new(0),
            used_for: Default::default(),
            waiting: AtomicUsize::new(0),
            claimed: AtomicUsize::new(0),
            arrived: AtomicUsize::new(0),
            awaited: AtomicUsize::new(0),
            is_short: AtomicBool::new(false),
            short_changed_at: Mutex::new(Instant::now()),
            refusals: AtomicUsize::new(0),
        })
    }

    /// The pool's fixed size.
    #[must_use]
    pub const fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// The pool's size at the moment, with its loan.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes_max + self.lent_now.load(Ordering::Relaxed)
    }

    /// Replaces the loan. Only one thread may call this.
    pub fn set_loan(&self, Loan { bytes, now_bytes, lasting_bytes }: Loan) {
        self.lent.store(bytes, Ordering::Relaxed);
        self.lent_now.store(now_bytes.min(bytes), Ordering::Relaxed);
        self.lent_for_long.store(lasting_bytes.min(bytes), Ordering::Relaxed);
        let beside_charges =
            self.small_requests_max.load(Ordering::Relaxed).min(self.counted_bytes() + self.bytes_max / 5);
        self.small_requests_max.store(self.size().max(beside_charges), Ordering::Relaxed);
    }

    /// Sets how many [counted bytes](Self::counted_bytes) the process has room for. That is below the fixed size if its heap is fragmented.
    /// Large charges keep a third of the fixed size, as in a process that [is short](Self::set_short). Call it after each
    /// measurement.
    pub fn set_ceiling(&self, bytes: usize) {
        self.ceiling.store(bytes, Ordering::Relaxed);
        self.lingering.fetch_sub(self.lingering.load(Ordering::Relaxed).div_ceil(2), Ordering::Relaxed);
    }

    /// Sets whether the node needs the memory back that connections have beyond their present share.
    pub fn set_recalled(&self, is_recalled: bool) {
        self.is_recalled.store(is_recalled, Ordering::Relaxed);
    }

    /// Whether the node [needs memory back](Self::set_recalled).
    #[must_use]
    pub fn is_recalled(&self) -> bool {
        self.is_recalled.load(Ordering::Relaxed)
    }

    /// How much connections must give back. A tenth of their share is included, so that clients in use can connect again.
    #[must_use]
    pub fn recalled_bytes(&self) -> usize {
        let excess = self.excess_bytes();
        if self.is_recalled() && excess > 0 { excess + self.share(Purpose::Connection) / 10 } else { 0 }
    }

    /// Whether connections must free their buffers between commands. A few may keep several times what they are charged, for speed.
    #[inline]
    pub(crate) fn has_many_connections(&self) -> bool {
        self.used_bytes_for(Purpose::Connection) * FEW_CONNECTIONS_PART > self.bytes_max
    }

    /// Whether connections take more than their part of the fixed size.
    pub(crate) fn lends_to_connections(&self) -> bool {
        self.used_bytes_for(Purpose::Connection) > self.fixed_connection_bytes()
    }

    const fn fixed_connection_bytes(&self) -> usize {
        self.bytes_max / 5 * 2
    }

    /// What connections have beyond their present share.
    fn excess_bytes(&self) -> usize {
        self.used_bytes_for(Purpose::Connection).saturating_sub(self.share(Purpose::Connection))
    }

    /// The part of the charges that counts against the pool's size and ceiling: all but the excess of connections.
    #[must_use]
    pub fn counted_bytes(&self) -> usize {
        self.used_bytes().saturating_sub(self.excess_bytes())
    }

    /// The part of the connections' charges that counts.
    #[must_use]
    pub fn counted_connection_bytes(&self) -> usize {
        self.used_bytes_for(Purpose::Connection).min(self.share(Purpose::Connection))
    }

    /// The right of way; `None` while another client has it.
    pub(crate) fn take_right_of_way(self: &Arc<Self>) -> Option<RightOfWay> {
        (!self.has_given_way.swap(true, Ordering::Acquire)).then(|| RightOfWay(self.charge(Purpose::Request)))
    }

    /// The sum of all charges.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// The sum of the charges for `purpose`.
    #[must_use]
    pub fn used_bytes_for(&self, purpose: Purpose) -> usize {
        self.used_for[purpose as usize].load(Ordering::Relaxed)
    }

    /// How often a charge was refused. Many owners ask again, so this is more than the number of failed requests.
    #[must_use]
    pub fn refusals(&self) -> usize {
        self.refusals.load(Ordering::Relaxed)
    }

    /// Sets whether the process is near its real limit. Large charges then get only a third of the pool, beside the connections. If they got
    /// nothing, a queue of large jobs couldn't drain.
    pub fn set_short(&self, is_short: bool) {
        let mut changed_at = self.short_changed_at.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_short.swap(is_short, Ordering::Relaxed) != is_short {
            *changed_at = Instant::now();
        }
    }

    /// Since when the process has been near its real limit; `None` if it isn't.
    #[must_use]
    pub fn short_since(&self) -> Option<std::time::Instant> {
        let changed_at = self.short_changed_at.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_short().then(|| changed_at.into_std())
    }

    /// Whether the process is near its real limit.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Charges up to this size are small.
    #[must_use]
    pub fn small_bytes(&self) -> usize {
        (self.bytes_max / 5 / SMALL_CHARGES_MIN).min(SMALL_BYTES_MAX)
    }

    /// The largest charge for `purpose`.
    #[must_use]
    pub fn charge_bytes_max(&self, purpose: Purpose) -> usize {
        let share = self.share(purpose);
        // One long answer at a time may exceed the pool, so it needn't leave the fifth either.
        if purpose == Purpose::Passage { share } else { without_fifth(share) }
    }

    /// An empty charge.
    #[must_use]
    pub fn charge(self: &Arc<Self>, purpose: Purpose) -> Charge {
        Charge { pool: Arc::clone(self), purpose, bytes: 0 }
    }

    /// A charge of `bytes`.
    ///
    /// # Errors
    /// If the pool has no room for `bytes` now.
    pub fn reserve(self: &Arc<Self>, purpose: Purpose, bytes: usize) -> Result<Charge, Refusal> {
        let mut charge = self.charge(purpose);
        charge.add(bytes).map(|()| charge)
    }

    /// Like [`Self::reserve`], but waits for room until `deadline`. The caller must hold no large charge.
    ///
    /// # Errors
    /// If the pool has no room for `bytes` by then.
    pub async fn reserve_by(
        self: &Arc<Self>,
        purpose: Purpose,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Charge, Refusal> {
        loop {
            match self.reserve(purpose, bytes) {
                Err(Refusal::InUse { .. }) if self.wait_for_room(purpose, bytes, deadline).await => {}
                result => return result,
            }
        }
    }

    /// A charge for a long answer on its way to a gateway. One such answer at a time may exceed the pool, or a flood of
    /// uploads would block them all.
    ///
    /// # Errors
    /// If the pool has no room, and either another long answer is under way or [`Self::may_exceed`] says no.
    pub fn reserve_passage(self: &Arc<Self>, bytes: usize) -> Result<Charge, Refusal> {
        let mut charge = self.charge(Purpose::Passage);
        match charge.add(bytes) {
            Err(Refusal::InUse { .. }) if self.used_bytes_for(Purpose::Passage) == 0 && self.may_exceed(bytes) => {
                charge.set(bytes);
            }
            added => added?,
        }
        Ok(charge)
    }

    /// A charge for a long message of `bytes`, which can't be refused any more.
    #[must_use]
    pub fn charge_arrived(self: &Arc<Self>, bytes: usize) -> ArrivedMessage {
        self.arrived.fetch_add(bytes, Ordering::Relaxed);
        let mut charge = self.charge(Purpose::Request);
        charge.set(bytes);
        ArrivedMessage(charge)
    }

    /// Notes that `bytes` of some charge are reserved for an answer.
    pub(crate) fn await_answer(self: &Arc<Self>, bytes: usize) -> AwaitedAnswer {
        self.awaited.fetch_add(bytes, Ordering::Relaxed);
        AwaitedAnswer { pool: Arc::clone(self), bytes }
    }

    /// Whether an answer of `bytes` fits into the room that is reserved for answers. It needs no second charge then, or
    /// reservations that fill the pool would keep out their own answers.
    pub(crate) fn has_reserved_for(&self, bytes: usize) -> bool {
        self.used_bytes_for(Purpose::Passage) + bytes <= self.awaited.load(Ordering::Relaxed)
    }

    /// Whether so little is charged beside `own_bytes` that a wait for other clients would free next to nothing. Connections
    /// don't count, nor do arrived messages: the caller's own answer may still be one.
    pub(crate) fn is_idle_beside(&self, own_bytes: usize) -> bool {
        let ignored = self.used_bytes_for(Purpose::Connection) + self.arrived.load(Ordering::Relaxed) + own_bytes;
        self.used_bytes().saturating_sub(ignored) <= self.bytes_max / IDLE_DIVISOR
    }

    /// Whether a new charge of `bytes` would be granted now.
    #[must_use]
    pub fn has_room(&self, purpose: Purpose, bytes: usize) -> bool {
        let fits = |used: usize, limit| used.saturating_add(bytes) <= limit;
        fits(self.counted_bytes(), self.total_limit(purpose, self.total(purpose, bytes), bytes))
            && fits(self.used_bytes_for(purpose), self.share_limit(purpose, bytes))
    }

    /// Whether `bytes` fit without using the fifth that is left to small charges. Meant for charges that are small, but
    /// numerous and long-lived.
    pub(crate) fn has_room_to_spare(&self, purpose: Purpose, bytes: usize) -> bool {
        self.has_room(purpose, bytes.max(self.small_bytes() + 1))
    }

    /// A charge for an answer that can't be refused any more, because its write has happened.
    pub(crate) fn force_answer(self: &Arc<Self>, bytes: usize) -> Charge {
        let mut charge = self.charge(Purpose::Unread);
        charge.set(bytes);
        charge
    }

    /// Whether `bytes` may be used although the pool is full. That is allowed up to the fixed size once more, if the
    /// process has room for them.
    #[must_use]
    pub fn may_exceed(&self, bytes: usize) -> bool {
        self.counted_bytes() + bytes <= self.ceiling().min(self.size() + self.bytes_max) && !self.is_short()
    }

    /// Whether unread replies fill more than four fifths of the pool, so that further writes should wait. Replies to
    /// writes can exceed their share, because they can't be refused.
    #[must_use]
    pub fn has_too_much_unread(&self) -> bool {
        self.used_bytes_for(Purpose::Unread) > without_fifth(self.size())
    }

    /// Whether a small charge of `bytes` is granted although the pool is full: to the first connections always, and to
    /// requests if unread replies have filled it.
    pub(crate) fn is_assured(&self, purpose: Purpose, bytes: usize) -> bool {
        let has_unread_excess = self.used_bytes_for(Purpose::Unread) > self.share(Purpose::Unread);
        (purpose == Purpose::Connection || purpose != Purpose::Unread && has_unread_excess)
            && bytes <= self.small_bytes()
            && self.used_bytes_for(purpose) <= self.bytes_max / 10
    }

    /// Whether only small charges find room.
    #[must_use]
    pub fn is_used_up(&self) -> bool {
        !self.has_room(Purpose::Request, self.small_bytes() + 1)
    }

    /// Waits until there is room for `bytes`. Returns `false` at `deadline`.
    pub async fn wait_for_room(&self, purpose: Purpose, bytes: usize, deadline: Instant) -> bool {
        while Instant::now() + PAUSE < deadline {
            tokio::time::sleep(PAUSE).await;
            if self.has_room(purpose, bytes) {
                return true;
            }
        }
        false
    }

    /// The most that all charges for `purpose` may take.
    pub(crate) fn share(&self, purpose: Purpose) -> usize {
        let whole = self.bytes_max + self.lent.load(Ordering::Relaxed);
        match purpose {
            Purpose::Request | Purpose::Passage => whole.max(self.small_requests_max.load(Ordering::Relaxed)),
            Purpose::Unread => whole / 2,
            Purpose::Connection => self.fixed_connection_bytes() + self.lent_for_long.load(Ordering::Relaxed),
        }
    }

    /// The size of the whole pool for a charge of `charge_bytes`.
    fn total(&self, purpose: Purpose, charge_bytes: usize) -> usize {
        match purpose {
            Purpose::Request if charge_bytes <= self.small_bytes() => self.small_requests_max.load(Ordering::Relaxed),
            // With a loan the shares overlap, and must not leave requests without room.
            Purpose::Unread | Purpose::Connection => {
                self.size().saturating_sub(self.bytes_max / 10).max(self.bytes_max)
            }
            _ => self.size(),
        }
    }

    /// How far a charge of `charge_bytes` may fill the share of its `purpose`.
    fn share_limit(&self, purpose: Purpose, charge_bytes: usize) -> usize {
        let share = self.share(purpose);
        if charge_bytes <= self.small_bytes() { share } else { without_fifth(share).min(self.large_bytes_max()) }
    }

    /// How far a charge of `charge_bytes` may fill a pool of `total` bytes.
    fn total_limit(&self, purpose: Purpose, total: usize, charge_bytes: usize) -> usize {
        if charge_bytes <= self.small_bytes() {
            return total;
        }
        let borrowed = self.counted_connection_bytes().saturating_sub(self.fixed_connection_bytes());
        let claimed = if purpose == Purpose::Request { self.claimed.load(Ordering::Relaxed) } else { 0 };
        (total - total.saturating_sub(borrowed) / 5).min(self.large_bytes_max()).saturating_sub(claimed)
    }

    /// What large charges get even in a process that is short.
    const fn large_bytes_min(&self) -> usize {
        self.bytes_max / 3
    }

    /// How far large charges may fill the pool, by the room of the process.
    fn large_bytes_max(&self) -> usize {
        let third = self.large_bytes_min().saturating_sub(self.lingering.load(Ordering::Relaxed));
        self.ceiling().max(third + self.counted_connection_bytes())
    }

    fn ceiling(&self) -> usize {
        if self.is_short() { 0 } else { self.ceiling.load(Ordering::Relaxed) }
    }
}

impl Charge {
    /// The charge's size.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The pool that the charge belongs to.
    #[must_use]
    pub const fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Asks for `more` bytes.
    ///
    /// # Errors
    /// If the pool has no room. The charge is then unchanged.
    pub fn add(&mut self, more: usize) -> Result<(), Refusal> {
        if more == 0 {
            return Ok(());
        }
        let (pool, bytes) = (&*self.pool, self.bytes.saturating_add(more));
        let take = |used: &AtomicUsize, limit: usize| {
            let grow = |used: usize| used.checked_add(more).filter(|used| *used <= limit);
            used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grow).is_ok()
        };
        let of_purpose = &pool.used_for[self.purpose as usize];
        if take(of_purpose, pool.share_limit(self.purpose, bytes)) {
            let limit = pool.total_limit(self.purpose, pool.total(self.purpose, bytes), bytes);
            if take(&pool.used, limit.saturating_add(pool.excess_bytes())) {
                self.bytes = bytes;
                return Ok(());
            }
            if pool.is_assured(self.purpose, bytes) {
                pool.used.fetch_add(more, Ordering::Relaxed);
                self.bytes = bytes;
                return Ok(());
            }
            of_purpose.fetch_sub(more, Ordering::Relaxed);
        }
        pool.refusals.fetch_add(1, Ordering::Relaxed);
        let bytes_max = pool.charge_bytes_max(self.purpose);
        Err(if bytes > bytes_max { Refusal::TooLarge { bytes_max } } else { Refusal::InUse { bytes } })
    }

    /// Shrinks the charge to `bytes`, or asks the pool for the difference.
    ///
    /// # Errors
    /// If the pool has no room. The charge is then unchanged.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.set(self.bytes.min(bytes));
        self.add(bytes - self.bytes)
    }

    /// Like [`Self::resize`], but waits for room until `deadline`. Fails at once if other waiting charges hold the
    /// room, because that would be a deadlock. The owner must then release this charge, so that the others can go on.
    ///
    /// # Errors
    /// If the pool has no room. The charge is then unchanged.
    pub async fn resize_by(&mut self, bytes: usize, deadline: Instant) -> Result<(), Refusal> {
        let (pool, held) = (Arc::clone(&self.pool), self.bytes);
        let mut result = self.resize(bytes);
        while matches!(result, Err(Refusal::InUse { .. })) && Instant::now() + PAUSE < deadline {
            let others = pool.waiting.fetch_add(held, Ordering::Relaxed);
            let _waiting = Counted { counter: &pool.waiting, bytes: held };
            let room =
                pool.total_limit(self.purpose, pool.size(), bytes).saturating_sub(pool.counted_connection_bytes());
            // Connections that leave less room than a full node has are about to be recalled.
            if held > 0 && others + bytes > room.max(pool.large_bytes_min()) {
                break;
            }
            tokio::time::sleep(PAUSE).await;
            result = self.resize(bytes);
        }
        result
    }

    /// Keeps new large requests out of the room that this charge needs to grow to `bytes`, until the result is dropped.
    /// Requests may fill the pool further than replies, and would otherwise take whatever is freed.
    ///
    /// One charge at a time claims room, and only if requests are all that it waits for. A huge charge claims none, because
    /// that would stop the uploads that it waits for.
    pub(crate) fn claim(&self, bytes: usize) -> Option<Counted<'_>> {
        let (pool, more) = (&*self.pool, bytes.saturating_sub(self.bytes));
        let beside_requests = pool.counted_bytes().saturating_sub(pool.used_bytes_for(Purpose::Request));
        let is_claimed = bytes <= pool.large_bytes_min()
            && pool.used_bytes_for(self.purpose) + more <= pool.share_limit(self.purpose, bytes)
            && beside_requests + more <= pool.total_limit(self.purpose, pool.total(self.purpose, bytes), bytes)
            && pool.claimed.compare_exchange(0, more, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        is_claimed.then(|| Counted { counter: &pool.claimed, bytes: more })
    }

    /// Forces the size without asking the pool: for memory that was freed, or that is already allocated. Other charges
    /// then get less.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes == self.bytes {
            return;
        }
        if self.purpose == Purpose::Unread && self.pool.is_short() && self.bytes > bytes + self.pool.small_bytes() {
            self.pool.lingering.fetch_add(self.bytes - bytes, Ordering::Relaxed);
        }
        for used in [&self.pool.used, &self.pool.used_for[self.purpose as usize]] {
            if bytes > self.bytes {
                used.fetch_add(bytes - self.bytes, Ordering::Relaxed);
            } else {
                used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
            }
        }
        self.bytes = bytes;
    }

    /// Makes the charge last until the last part of `bytes` is dropped.
    #[must_use]
    pub fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ChargedBytes { bytes, _charge: self })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Busy(match refusal {
            Refusal::TooLarge { bytes_max } => {
                format!("this needs more than the {bytes_max} bytes of memory that the node has for it")
            }
            Refusal::InUse { .. } => "too many bytes of uploads or downloads are under way".to_owned(),
        })
    }
}

/// Bytes that were added to a counter of the pool. Dropping it subtracts them, also if a wait is cancelled.
pub(crate) struct Counted<'a> {
    counter: &'a AtomicUsize,
    bytes: usize,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.counter.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

const fn without_fifth(bytes: usize) -> usize {
    bytes - bytes / 5
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn small_charges_go_on_beside_large_ones_and_everything_returns() {
        let pool = Pool::new(40 * MIB);
        let small = pool.small_bytes();
        let mut large = pool.reserve(Purpose::Request, 32 * MIB).expect("room");
        assert_eq!(large.add(1), Err(Refusal::TooLarge { bytes_max: 32 * MIB }));
        assert_eq!(pool.charge(Purpose::Request).add(small + 1), Err(Refusal::InUse { bytes: small + 1 }));
        let smalls: Vec<Charge> = std::iter::from_fn(|| pool.reserve(Purpose::Request, small).ok()).collect();
        assert_eq!((smalls.len(), pool.used_bytes()), (SMALL_CHARGES_MIN, 40 * MIB));
        assert!(pool.reserve(Purpose::Unread, 1).is_err());
        drop((large, smalls));
        assert!(pool.used_for.iter().chain([&pool.used]).all(|used| used.load(Ordering::Relaxed) == 0));
    }

    #[test]
    fn clients_that_do_not_read_leave_room_for_requests() {
        let pool = Pool::new(40 * MIB);
        let fill = |purpose| std::iter::from_fn(|| pool.reserve(purpose, 1024).ok()).collect::<Vec<Charge>>();
        let _held = (fill(Purpose::Unread), fill(Purpose::Connection));
        assert_eq!(pool.used_bytes(), 36 * MIB);
        assert!(pool.has_room(Purpose::Request, pool.small_bytes()) && !pool.has_room(Purpose::Unread, 1));
    }

    #[test]
    fn a_loan_makes_room_and_its_recall_stops_no_small_request() {
        let pool = Pool::new(40 * MIB);
        pool.set_loan(Loan { bytes: 120 * MIB, now_bytes: 0, lasting_bytes: 0 });
        assert_eq!(pool.charge(Purpose::Request).add(100 * MIB), Err(Refusal::InUse { bytes: 100 * MIB }));
        pool.set_loan(Loan { bytes: 120 * MIB, now_bytes: 120 * MIB, lasting_bytes: 32 * MIB });
        let _large = pool.reserve(Purpose::Request, 100 * MIB).expect("room");
        let connections: Vec<Charge> = std::iter::from_fn(|| pool.reserve(Purpose::Connection, MIB / 4).ok()).collect();
        assert_eq!(connections.len() / 4, 16 + 32);
        pool.set_loan(Loan::default());
        assert!(pool.reserve(Purpose::Request, pool.small_bytes()).is_ok());
        assert!(pool.reserve(Purpose::Connection, MIB / 4).is_err());
        assert!(!pool.has_room(Purpose::Request, MIB) && !pool.has_room(Purpose::Connection, 1));
        assert_eq!(pool.recalled_bytes(), 0, "connections stay while the node has room");
        pool.set_recalled(true);
        assert_eq!(pool.recalled_bytes(), 32 * MIB + 16 * MIB / 10);
    }

    #[test]
    fn connections_borrow_all_that_lasts_and_leave_room_for_large_and_small_requests() {
        let pool = Pool::new(40 * MIB);
        pool.set_loan(Loan { bytes: 120 * MIB, now_bytes: 120 * MIB, lasting_bytes: 120 * MIB });
        let connections: Vec<Charge> = std::iter::from_fn(|| pool.reserve(Purpose::Connection, MIB / 4).ok()).collect();
        assert_eq!(connections.len() / 4, 16 + 120);
        assert!(pool.has_room(Purpose::Request, 16 * MIB) && !pool.has_room(Purpose::Request, 17 * MIB));
        let _large = pool.reserve(Purpose::Request, 16 * MIB).expect("room");
        let smalls: Vec<Charge> =
            std::iter::from_fn(|| pool.reserve(Purpose::Request, pool.small_bytes()).ok()).collect();
        assert_eq!(smalls.len(), SMALL_CHARGES_MIN);
    }

    #[test]
    fn connections_beyond_their_share_keep_out_no_request() {
        let pool = Pool::new(40 * MIB);
        pool.set_loan(Loan { bytes: 40 * MIB, now_bytes: 40 * MIB, lasting_bytes: 40 * MIB });
        let _connections = [(); 192].map(|()| pool.reserve(Purpose::Connection, MIB / 4).expect("room"));
        pool.set_loan(Loan::default());
        assert!(pool.has_room(Purpose::Request, 16 * MIB) && pool.reserve(Purpose::Request, 16 * MIB).is_ok());
        assert!(pool.reserve(Purpose::Request, 17 * MIB).is_err() && pool.reserve(Purpose::Connection, 1).is_err());
    }

    #[test]
    fn a_node_near_its_limit_grants_few_large_charges() {
        let pool = Pool::new(39 * MIB);
        let _connections = [(); 100].map(|()| pool.reserve(Purpose::Connection, 32 << 10).expect("room"));
        pool.set_short(true);
        let _one = pool.reserve(Purpose::Request, 13 * MIB).expect("room");
        assert!(pool.reserve(Purpose::Request, pool.small_bytes()).is_ok());
        assert_eq!(pool.charge(Purpose::Request).add(MIB), Err(Refusal::InUse { bytes: MIB }));
        pool.set_short(false);
        assert!(pool.reserve(Purpose::Request, MIB).is_ok());
    }

    #[test]
    fn a_node_near_its_limit_gives_a_freed_reply_time_to_leave() {
        let pool = Pool::new(39 * MIB);
        pool.set_short(true);
        drop(pool.reserve(Purpose::Unread, 12 * MIB).expect("room"));
        let has_room = [(); 4].map(|()| (pool.has_room(Purpose::Unread, 10 * MIB), pool.set_ceiling(0)).0);
        assert_eq!(has_room, [false, false, true, true]);
    }

    #[test]
    fn a_fragmented_process_grants_only_what_it_has_room_for() {
        let pool = Pool::new(39 * MIB);
        pool.set_ceiling(20 * MIB);
        assert!(pool.has_room(Purpose::Request, 20 * MIB) && pool.may_exceed(20 * MIB));
        assert!(!pool.has_room(Purpose::Request, 21 * MIB) && pool.reserve_passage(21 * MIB).is_err());
        pool.set_ceiling(0);
        assert!(pool.has_room(Purpose::Request, 13 * MIB) && !pool.may_exceed(1));
    }

    #[test]
    fn small_requests_and_connections_go_on_while_unread_replies_exceed_the_pool() {
        let pool = Pool::new(40 * MIB);
        let _unread = pool.force_answer(60 * MIB);
        let fill = |purpose| std::iter::from_fn(|| pool.reserve(purpose, 64 << 10).ok()).collect::<Vec<Charge>>();
        let held = [Purpose::Unread, Purpose::Request, Purpose::Connection].map(fill);
        assert_eq!(held.each_ref().map(Vec::len), [0, 64, 64]);
    }

    #[test]
    fn some_connections_get_in_after_the_loan_of_running_requests_has_ended() {
        let pool = Pool::new(40 * MIB);
        pool.set_loan(Loan { bytes: 120 * MIB, now_bytes: 120 * MIB, lasting_bytes: 0 });
        let _large = pool.reserve(Purpose::Request, 100 * MIB).expect("room");
        pool.set_loan(Loan::default());
        let connections: Vec<Charge> =
            std::iter::from_fn(|| pool.reserve(Purpose::Connection, 64 << 10).ok()).collect();
        assert_eq!(connections.len(), 64);
    }

    #[test]
    fn one_long_answer_at_a_time_passes_a_pool_that_uploads_have_filled() {
        let pool = Pool::new(40 * MIB);
        let _uploads = pool.reserve(Purpose::Request, 32 * MIB).expect("room");
        let first = pool.reserve_passage(8 * MIB).expect("it passes");
        assert!(pool.reserve_passage(8 * MIB).is_err());
        drop(first);
        assert!(pool.reserve_passage(8 * MIB).is_ok());
    }

    #[test]
    fn a_lone_long_answer_may_take_the_whole_pool_if_the_process_has_room() {
        let pool = Pool::new(40 * MIB);
        let refusal = |mib: usize| pool.reserve_passage(mib * MIB).err();
        assert_eq!([40, 41].map(refusal), [None, Some(Refusal::TooLarge { bytes_max: 40 * MIB })]);
        pool.set_ceiling(39 * MIB);
        assert_eq!(refusal(40), Some(Refusal::InUse { bytes: 40 * MIB }));
    }

    #[tokio::test(start_paused = true)]
    async fn of_charges_that_need_each_others_room_one_gives_up_and_the_others_grow() {
        let (pool, begun) = (Pool::new(40 * MIB), Instant::now());
        let charges = [(); 3].map(|()| pool.reserve(Purpose::Request, 10 * MIB).expect("room"));
        let grow = async |mut charge: Charge| charge.resize_by(20 * MIB, begun + Duration::from_secs(10)).await.is_ok();
        assert_eq!(futures_util::future::join_all(charges.map(grow)).await, [true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_growing_charge_waits_for_the_memory_that_connections_give_back() {
        let pool = Pool::new(40 * MIB);
        let loan = |now_mib: usize| Loan { bytes: 60 * MIB, now_bytes: now_mib * MIB, lasting_bytes: 24 * MIB };
        pool.set_loan(loan(4));
        let mut crowd = pool.charge(Purpose::Connection);
        crowd.set(100 * MIB);
        let mut buffer = pool.reserve(Purpose::Request, 1000).expect("it is small");
        let recall = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            crowd.set(36 * MIB);
            pool.set_loan(loan(60));
        };
        let (grown, ()) = tokio::join!(buffer.resize_by(MIB, Instant::now() + Duration::from_secs(10)), recall);
        assert_eq!(grown, Ok(()));
    }

    #[test]
    fn an_attached_charge_lasts_as_long_as_a_part_of_its_bytes() {
        let pool = Pool::new(MIB);
        let part = pool.reserve(Purpose::Unread, 100).expect("room").attach_to(Bytes::from(vec![0; 100])).slice(..1);
        assert_eq!(pool.used_bytes(), 100);
        drop(part);
        assert_eq!(pool.used_bytes(), 0);
    }
}
