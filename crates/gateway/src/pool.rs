//! The memory of a node for all that its clients cause, beside the data: one [`Pool`], and a [`Charge`] for each use.
//!
//! A charge asks before its owner allocates, and gives its bytes back when it is dropped.
//!
//! # Invariants
//!
//! - Charges that asked never add up to more than the pool.
//! - Large charges leave a fifth of the pool to small ones. So locks, jobs and rate limits go on beside large commands.
//! - Clients that don't read hold at most half of it, and idle connections a quarter: see [`Purpose`].
//! - Nothing waits for the pool without a time limit while it holds a part of it, or two could wait for each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use jumpgate_types::api::Error;
use tokio::time::Instant;

/// No charge above this is small, however large the pool.
const SMALL_BYTES_MAX: usize = 2 << 20;
/// At least so many small charges fit into the part that is left to them.
const SMALL_CHARGES_MIN: usize = 32;
/// The pause between looks for free memory.
pub(crate) const PAUSE: Duration = Duration::from_millis(5);

/// The memory that the clients of one node share.
#[derive(Debug)]
pub struct Pool {
    bytes_max: usize,
    used: AtomicUsize,
    /// The part of `used` of each [`Purpose`].
    used_for: [AtomicUsize; 3],
    /// The process is near its real limit.
    is_short: AtomicBool,
    refusals: AtomicUsize,
}

/// What a charge is for. That tells how long it may last, and so how much of the pool all of its kind may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A request, and what is built for it. It may take the whole pool.
    Request,
    /// What waits until a client reads it: replies, downloads, messages and events. At most half.
    Unread,
    /// What lasts as long as a connection: its buffers and subscriptions. At most a quarter.
    Connection,
}

/// Why a charge can't grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It wouldn't fit into the empty pool.
    TooLarge {
        /// The largest charge of its purpose.
        bytes_max: usize,
    },
    /// Others use the memory.
    InUse {
        /// The size that it asked for.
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
            used: AtomicUsize::new(0),
            used_for: Default::default(),
            is_short: AtomicBool::new(false),
            refusals: AtomicUsize::new(0),
        })
    }

    /// Its size.
    #[must_use]
    pub const fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// The sum of all charges.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// How often a charge was refused. Many of them ask again.
    #[must_use]
    pub fn refusals(&self) -> usize {
        self.refusals.load(Ordering::Relaxed)
    }

    /// While the process is near its real limit, large charges get only a third of the pool. With none at all, a
    /// queue of large jobs couldn't drain.
    pub fn set_short(&self, is_short: bool) {
        self.is_short.store(is_short, Ordering::Relaxed);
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
    pub const fn charge_bytes_max(&self, purpose: Purpose) -> usize {
        without_fifth(self.share(purpose))
    }

    /// An empty charge.
    #[must_use]
    pub fn charge(self: &Arc<Self>, purpose: Purpose) -> Charge {
        Charge { pool: Arc::clone(self), purpose, bytes: 0 }
    }

    /// A charge of `bytes`.
    ///
    /// # Errors
    /// If they don't fit now.
    pub fn reserve(self: &Arc<Self>, purpose: Purpose, bytes: usize) -> Result<Charge, Refusal> {
        let mut charge = self.charge(purpose);
        charge.add(bytes).map(|()| charge)
    }

    /// Like [`Self::reserve`], but waits for others until `deadline`. The caller must hold no large charge.
    ///
    /// # Errors
    /// If they don't fit by then.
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

    /// Whether a new charge of `bytes` would be granted now.
    #[must_use]
    pub fn has_room(&self, purpose: Purpose, bytes: usize) -> bool {
        let fits =
            |used: &AtomicUsize, share| used.load(Ordering::Relaxed).saturating_add(bytes) <= self.limit(share, bytes);
        fits(&self.used, self.bytes_max) && fits(&self.used_for[purpose as usize], self.share(purpose))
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

    const fn share(&self, purpose: Purpose) -> usize {
        match purpose {
            Purpose::Request => self.bytes_max,
            Purpose::Unread => self.bytes_max / 2,
            Purpose::Connection => self.bytes_max / 4,
        }
    }

    /// How far a charge of `charge_bytes` may fill `share`.
    fn limit(&self, share: usize, charge_bytes: usize) -> usize {
        if charge_bytes <= self.small_bytes() {
            share
        } else if self.is_short.load(Ordering::Relaxed) {
            without_fifth(share).min(self.bytes_max / 3)
        } else {
            without_fifth(share)
        }
    }
}

impl Charge {
    /// Its size.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The pool that it is a part of.
    #[must_use]
    pub const fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Asks for `more` bytes.
    ///
    /// # Errors
    /// If they don't fit. The charge then stays as it was.
    pub fn add(&mut self, more: usize) -> Result<(), Refusal> {
        if more == 0 {
            return Ok(());
        }
        let (pool, bytes) = (&*self.pool, self.bytes.saturating_add(more));
        let take = |used: &AtomicUsize, share| {
            let limit = pool.limit(share, bytes);
            let grow = |used: usize| used.checked_add(more).filter(|used| *used <= limit);
            used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grow).is_ok()
        };
        let of_purpose = &pool.used_for[self.purpose as usize];
        if take(of_purpose, pool.share(self.purpose)) {
            if take(&pool.used, pool.bytes_max) {
                self.bytes = bytes;
                return Ok(());
            }
            of_purpose.fetch_sub(more, Ordering::Relaxed);
        }
        pool.refusals.fetch_add(1, Ordering::Relaxed);
        let bytes_max = pool.charge_bytes_max(self.purpose);
        Err(if bytes > bytes_max { Refusal::TooLarge { bytes_max } } else { Refusal::InUse { bytes } })
    }

    /// Shrinks to `bytes`, or asks for what is missing.
    ///
    /// # Errors
    /// If that doesn't fit. The charge then stays as it was.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.set(self.bytes.min(bytes));
        self.add(bytes - self.bytes)
    }

    /// Sets the size without asking: for memory that was freed, or that is already allocated. Others then get less.
    pub fn set(&mut self, bytes: usize) {
        for used in [&self.pool.used, &self.pool.used_for[self.purpose as usize]] {
            if bytes > self.bytes {
                used.fetch_add(bytes - self.bytes, Ordering::Relaxed);
            } else if bytes < self.bytes {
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
        assert_eq!(pool.used_bytes(), 30 * MIB);
        assert!(pool.has_room(Purpose::Request, 2 * MIB) && !pool.has_room(Purpose::Unread, 1));
    }

    #[test]
    fn a_node_near_its_limit_grants_few_large_charges() {
        let pool = Pool::new(39 * MIB);
        pool.set_short(true);
        let _one = pool.reserve(Purpose::Request, 13 * MIB).expect("room");
        assert!(pool.reserve(Purpose::Request, pool.small_bytes()).is_ok());
        assert_eq!(pool.charge(Purpose::Request).add(MIB), Err(Refusal::InUse { bytes: MIB }));
        pool.set_short(false);
        assert!(pool.reserve(Purpose::Request, MIB).is_ok());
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
