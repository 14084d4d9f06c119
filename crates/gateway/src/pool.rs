//! A node's memory budget for connections, requests and replies: one [`Pool`], and a [`Charge`] for each use. Stored
//! data has a separate limit.
//!
//! The owner of a charge asks the pool before it allocates. Dropping the charge gives the bytes back. One pure function
//! in `decision` grants a charge, lets it wait or refuses it, by the [`Limits`] that the node has published last.
//!
//! Two kinds of charge can exceed those limits:
//!
//! - A [forced](Charge::force) charge is for bytes that exist already.
//! - An [overdraft](Pool::overdraft) lets one client at a time go on, where all would otherwise wait for each other.
//!
//! No client waits for ever. Charges that wait to grow [give way](Charge::resize_by) to each other, and a reply can
//! claim its room against a flood of requests.

mod decision;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use jumpgate_types::api::Error;
use tokio::time::Instant;

use self::decision::{ACCOUNTS, Account, Decision, PURPOSES, Usage, decide, is_deadlocked, may_claim, without_fifth};
pub use self::decision::{Limits, Purpose};

/// A pool is idle while its charges take no more than its fixed size divided by this: the small commands of many clients.
const IDLE_DIVISOR: usize = 16;
/// Connections are many if they take more than the fixed size divided by this.
const MANY_CONNECTIONS_DIVISOR: usize = 20;
/// How often a waiting task checks for free memory.
pub(crate) const PAUSE: Duration = Duration::from_millis(5);

/// The memory that the clients of one node share.
#[derive(Debug)]
pub struct Pool {
    bytes_max: usize,
    small_bytes: usize,
    limits: SharedLimits,
    usage: SharedUsage,
    /// Held while a large charge is granted, so that two threads can't get the same room.
    granting: Mutex<()>,
    /// For each [`Purpose`], whether its overdraft is taken.
    overdrafts: [AtomicBool; PURPOSES],
    /// What the charges hold that wait to grow.
    waiting: AtomicUsize,
    /// See [`Pool::set_recalled`].
    is_recalled: AtomicBool,
    short_since: Mutex<Option<Instant>>,
    peak: AtomicUsize,
    refusals: AtomicUsize,
}

/// The fields of [`Limits`] that change.
#[derive(Debug, Default)]
struct SharedLimits {
    small: AtomicUsize,
    large: AtomicUsize,
    connections: AtomicUsize,
    at_rest: AtomicUsize,
    overdraft: AtomicUsize,
}

/// The fields of [`Usage`].
#[derive(Debug, Default)]
struct SharedUsage {
    accounts: [AtomicUsize; ACCOUNTS],
    claimed: AtomicUsize,
    awaited: AtomicUsize,
    lingering: AtomicUsize,
}

/// Marks charged bytes as reserved for an answer that hasn't arrived yet. That answer needs no further room.
#[derive(Debug)]
pub(crate) struct AwaitedAnswer {
    pool: Arc<Pool>,
    bytes: usize,
}

impl Drop for AwaitedAnswer {
    fn drop(&mut self) {
        self.pool.usage.awaited.fetch_sub(self.bytes, Relaxed);
    }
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
    account: Account,
    bytes: usize,
}

impl Pool {
    /// An empty pool with the fixed size `bytes_max`.
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        let limits = Limits::without_loan(bytes_max);
        let pool = Self {
            bytes_max,
            small_bytes: limits.small_charge_bytes(),
            limits: SharedLimits::default(),
            usage: SharedUsage::default(),
            granting: Mutex::default(),
            overdrafts: Default::default(),
            waiting: AtomicUsize::new(0),
            is_recalled: AtomicBool::new(false),
            short_since: Mutex::default(),
            peak: AtomicUsize::new(0),
            refusals: AtomicUsize::new(0),
        };
        pool.set_limits(limits);
        Arc::new(pool)
    }

    // ---- limits ------------------------------------------------------------------------------------------------

    /// Replaces the limits. Charges that were granted stay. Only one thread may call this, after each measurement.
    pub fn set_limits(&self, limits: Limits) {
        debug_assert_eq!(limits.fixed, self.bytes_max);
        let mut short_since = self.short_since.lock().unwrap_or_else(PoisonError::into_inner);
        *short_since = limits.is_short().then(|| short_since.unwrap_or_else(Instant::now));
        self.limits.small.store(limits.small, Relaxed);
        self.limits.large.store(limits.large, Relaxed);
        self.limits.connections.store(limits.connections, Relaxed);
        self.limits.at_rest.store(limits.at_rest, Relaxed);
        self.limits.overdraft.store(limits.overdraft, Relaxed);
        self.usage.lingering.fetch_sub(self.usage.lingering.load(Relaxed).div_ceil(2), Relaxed);
        self.note_peak();
    }

    #[inline]
    fn limits(&self) -> Limits {
        Limits {
            fixed: self.bytes_max,
            small: self.limits.small.load(Relaxed),
            large: self.limits.large.load(Relaxed),
            connections: self.limits.connections.load(Relaxed),
            at_rest: self.limits.at_rest.load(Relaxed),
            overdraft: self.limits.overdraft.load(Relaxed),
        }
    }

    /// The pool's fixed size.
    #[must_use]
    pub const fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// The pool's size at the moment, with its loan.
    #[must_use]
    pub fn size(&self) -> usize {
        self.limits.small.load(Relaxed)
    }

    /// Charges up to this size are small.
    #[must_use]
    pub const fn small_bytes(&self) -> usize {
        self.small_bytes
    }

    /// The largest charge for `purpose`.
    #[must_use]
    pub fn charge_bytes_max(&self, purpose: Purpose) -> usize {
        self.limits().charge_bytes_max(purpose)
    }

    /// The most that all charges for `purpose` may take.
    pub(crate) fn share(&self, purpose: Purpose) -> usize {
        self.limits().share(purpose)
    }

    /// Whether the process is near the memory limit of its container or machine.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.limits.overdraft.load(Relaxed) == 0
    }

    /// Since when the process has been [short](Self::is_short).
    #[must_use]
    pub fn short_since(&self) -> Option<std::time::Instant> {
        self.short_since.lock().unwrap_or_else(PoisonError::into_inner).map(Instant::into_std)
    }

    // ---- usage -------------------------------------------------------------------------------------------------

    #[inline]
    fn usage(&self) -> Usage {
        Usage {
            accounts: std::array::from_fn(|account| self.usage.accounts[account].load(Relaxed)),
            claimed: self.usage.claimed.load(Relaxed),
            awaited: self.usage.awaited.load(Relaxed),
            lingering: self.usage.lingering.load(Relaxed),
        }
    }

    #[inline]
    const fn counter(&self, account: Account) -> &AtomicUsize {
        &self.usage.accounts[account as usize]
    }

    /// The sum of all charges.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.usage().accounts.iter().sum()
    }

    /// The sum of the charges for `purpose`, without its overdraft.
    #[must_use]
    #[inline]
    pub fn used_bytes_for(&self, purpose: Purpose) -> usize {
        let used = |account| self.counter(account).load(Relaxed);
        match purpose {
            Purpose::Request => {
                used(Account::SmallRequests) + used(Account::LargeRequests) + used(Account::RequestsBehindClaim)
            }
            _ => used(Account::of(purpose, 0, 0, false)),
        }
    }

    /// The part of the charges that counts against the limits: all but overdrafts and the connections beyond their limit.
    #[must_use]
    pub fn counted_bytes(&self) -> usize {
        self.usage().counted(&self.limits())
    }

    /// The part of the connections' charges that counts.
    #[must_use]
    pub fn counted_connection_bytes(&self) -> usize {
        self.usage().counted_connections(&self.limits())
    }

    /// The highest sum of all charges so far. It misses small charges that end before the next measurement.
    #[must_use]
    pub fn peak_bytes(&self) -> usize {
        self.peak.load(Relaxed)
    }

    #[cold]
    fn note_peak(&self) {
        self.peak.fetch_max(self.used_bytes(), Relaxed);
    }

    /// How often a charge was refused. Many owners ask again, so this is more than the number of failed requests.
    #[must_use]
    pub fn refusals(&self) -> usize {
        self.refusals.load(Relaxed)
    }

    /// Whether so little is charged beside `own_bytes` that a wait for other clients would free next to nothing. Connections
    /// don't count, nor do messages from other nodes: the caller's own answer may still be one.
    pub(crate) fn is_idle_beside(&self, own_bytes: usize) -> bool {
        let ignored = self.used_bytes_for(Purpose::Connection) + self.used_bytes_for(Purpose::PeerMessage) + own_bytes;
        self.used_bytes().saturating_sub(ignored) <= self.bytes_max / IDLE_DIVISOR
    }

    /// Whether unread replies fill more than four fifths of the pool, so that further writes should wait. Replies to
    /// writes can exceed their share, because they can't be refused.
    #[must_use]
    pub fn has_too_much_unread(&self) -> bool {
        self.used_bytes_for(Purpose::Unread) > without_fifth(self.size())
    }

    /// Whether small requests have used less than half of the fifth that is left to them.
    pub(crate) fn has_few_small_requests(&self) -> bool {
        self.counter(Account::SmallRequests).load(Relaxed) <= self.bytes_max / 10
    }

    // ---- connections -------------------------------------------------------------------------------------------

    /// Sets whether the node needs the memory back that connections have beyond their limit.
    pub fn set_recalled(&self, is_recalled: bool) {
        self.is_recalled.store(is_recalled, Relaxed);
    }

    /// Whether the node [needs memory back](Self::set_recalled).
    #[must_use]
    pub fn is_recalled(&self) -> bool {
        self.is_recalled.load(Relaxed)
    }

    /// How much connections must give back. A tenth of their limit is included, so that clients in use can connect again.
    #[must_use]
    pub fn recalled_bytes(&self) -> usize {
        let limit = self.share(Purpose::Connection);
        let excess = self.used_bytes_for(Purpose::Connection).saturating_sub(limit);
        if self.is_recalled() && excess > 0 { excess + limit / 10 } else { 0 }
    }

    /// Whether connections must free their buffers between commands. A few may keep several times what they are charged, for speed.
    #[inline]
    pub(crate) fn has_many_connections(&self) -> bool {
        self.used_bytes_for(Purpose::Connection) * MANY_CONNECTIONS_DIVISOR > self.bytes_max
    }

    /// Whether connections take more than their part of the fixed size.
    pub(crate) fn lends_to_connections(&self) -> bool {
        self.used_bytes_for(Purpose::Connection) > Limits::without_loan(self.bytes_max).connections
    }

    // ---- room --------------------------------------------------------------------------------------------------

    /// Whether a new charge of `bytes` would be granted now.
    #[must_use]
    pub fn has_room(&self, purpose: Purpose, bytes: usize) -> bool {
        let usage = self.usage();
        let account = Account::of(purpose, bytes, self.small_bytes, usage.claimed > 0);
        decide(&self.limits(), &usage, account, bytes) == Decision::Grant
    }

    /// Whether `bytes` fit without using the fifth that is left to small charges. Meant for charges that are small, but
    /// numerous and long-lived.
    pub(crate) fn has_room_to_spare(&self, purpose: Purpose, bytes: usize) -> bool {
        self.has_room(purpose, bytes.max(self.small_bytes + 1))
    }

    /// Whether only small charges find room.
    #[must_use]
    pub fn is_used_up(&self) -> bool {
        !self.has_room_to_spare(Purpose::Request, 0)
    }

    /// Whether the process has the room for an overdraft of `bytes`, however full the pool is.
    #[must_use]
    pub fn process_has_room(&self, bytes: usize) -> bool {
        let (limits, usage) = (self.limits(), self.usage());
        !limits.is_short() && usage.counted(&limits) + usage.of(Account::Overdrafts) + bytes <= limits.overdraft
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

    // ---- charges -----------------------------------------------------------------------------------------------

    /// An empty charge.
    #[must_use]
    #[inline]
    pub fn charge(self: &Arc<Self>, purpose: Purpose) -> Charge {
        Charge { pool: Arc::clone(self), purpose, account: Account::of(purpose, 0, 0, false), bytes: 0 }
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

    /// A [forced](Charge::force) charge of `bytes`.
    #[must_use]
    pub fn force(self: &Arc<Self>, purpose: Purpose, bytes: usize) -> Charge {
        let mut charge = self.charge(purpose);
        charge.force(bytes);
        charge
    }

    /// An empty charge that may grow beyond the share of its `purpose`, and beyond the pool if the process has the room.
    /// `None` while another client has it. Each purpose has its own, or one slow reader could stop every long answer.
    #[must_use]
    pub fn overdraft(self: &Arc<Self>, purpose: Purpose) -> Option<Charge> {
        if self.overdrafts[purpose as usize].swap(true, Acquire) {
            return None;
        }
        Some(Charge { pool: Arc::clone(self), purpose, account: Account::Overdrafts, bytes: 0 })
    }

    /// Notes that `bytes` of some charge are reserved for an answer.
    pub(crate) fn await_answer(self: &Arc<Self>, bytes: usize) -> AwaitedAnswer {
        self.usage.awaited.fetch_add(bytes, Relaxed);
        AwaitedAnswer { pool: Arc::clone(self), bytes }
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
    #[inline]
    pub fn add(&mut self, more: usize) -> Result<(), Refusal> {
        if more == 0 { Ok(()) } else { self.resize_for(self.purpose, self.bytes.saturating_add(more)) }
    }

    /// Asks for `bytes` in all, as a charge for `purpose` from now on.
    pub(crate) fn resize_for(&mut self, purpose: Purpose, bytes: usize) -> Result<(), Refusal> {
        let pool = &*self.pool;
        let granting = (bytes > pool.small_bytes).then(|| pool.granting.lock());
        let (limits, others) = (pool.limits(), self.others());
        let account = self.account_for(purpose, bytes, others.claimed > 0);
        let refusal = match decide(&limits, &others, account, bytes) {
            Decision::Grant => {
                self.book(account, bytes);
                drop(granting);
                (self.purpose, self.account, self.bytes) = (purpose, account, bytes);
                return Ok(());
            }
            Decision::Wait => Refusal::InUse { bytes },
            Decision::Refuse => Refusal::TooLarge { bytes_max: limits.charge_bytes_max(purpose) },
        };
        pool.refusals.fetch_add(1, Relaxed);
        Err(refusal)
    }

    /// The pool's usage without this charge.
    #[inline]
    fn others(&self) -> Usage {
        let mut usage = self.pool.usage();
        usage.accounts[self.account as usize] -= self.bytes;
        usage
    }

    #[inline]
    fn account_for(&self, purpose: Purpose, bytes: usize, is_behind_claim: bool) -> Account {
        if self.account == Account::Overdrafts {
            return Account::Overdrafts;
        }
        Account::of(purpose, bytes, self.pool.small_bytes, is_behind_claim)
    }

    /// Changes the pool's counters for this charge's next `account` and size.
    #[inline]
    fn book(&self, account: Account, bytes: usize) {
        if account == self.account {
            self.pool.counter(account).fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        } else {
            self.pool.counter(account).fetch_add(bytes, Relaxed);
            self.pool.counter(self.account).fetch_sub(self.bytes, Relaxed);
        }
        if bytes > self.pool.small_bytes {
            self.pool.note_peak();
        }
    }

    /// Shrinks the charge to `bytes`, or asks the pool for the difference.
    ///
    /// # Errors
    /// If the pool has no room. The charge is then unchanged.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Refusal> {
        if bytes > self.bytes {
            return self.resize_for(self.purpose, bytes);
        }
        self.force(bytes);
        Ok(())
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
            let others = pool.waiting.fetch_add(held, Relaxed);
            let _waiting = Counted { counter: &pool.waiting, bytes: held };
            if held > 0 && is_deadlocked(&pool.limits(), &pool.usage(), others, bytes) {
                break;
            }
            tokio::time::sleep(PAUSE).await;
            result = self.resize(bytes);
        }
        result
    }

    /// Claims the room that this unread reply needs to grow to `bytes`, until the result is dropped. Requests may fill
    /// the pool further than replies, and would otherwise take whatever is freed. One reply at a time can claim room.
    pub(crate) fn claim(&self, bytes: usize) -> Option<Counted<'_>> {
        let (claimed, more) = (&self.pool.usage.claimed, bytes.saturating_sub(self.bytes));
        let is_claimed = may_claim(&self.pool.limits(), &self.others(), bytes)
            && claimed.compare_exchange(0, more, Relaxed, Relaxed).is_ok();
        is_claimed.then(|| Counted { counter: claimed, bytes: more })
    }

    /// Sets the size without asking the pool: for memory that was freed, or that is already allocated. Other charges
    /// then get less.
    #[inline]
    pub fn force(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.change(bytes);
        }
    }

    fn change(&mut self, bytes: usize) {
        if self.bytes > bytes + self.pool.small_bytes && self.purpose == Purpose::Unread && self.pool.is_short() {
            self.pool.usage.lingering.fetch_add(self.bytes - bytes, Relaxed);
        }
        let account = self.account_for(self.purpose, bytes, self.account == Account::RequestsBehindClaim);
        self.book(account, bytes);
        (self.account, self.bytes) = (account, bytes);
    }

    /// Gives all bytes back.
    #[inline]
    pub fn release(&mut self) {
        self.force(0);
    }

    /// Makes the charge last until the last part of `bytes` is dropped.
    #[must_use]
    pub fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ChargedBytes { bytes, _charge: self })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.release();
        if self.account == Account::Overdrafts {
            self.pool.overdrafts[self.purpose as usize].store(false, Release);
        }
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
        self.counter.fetch_sub(self.bytes, Relaxed);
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
