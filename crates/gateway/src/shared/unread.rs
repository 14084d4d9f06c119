//! Charges the pool for answers that wait until their clients read them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;

use crate::pool::{Charge, Pool, Purpose, Refusal};

/// Shorter values count as a part of their connection or stream, which keeps most reads away from the pool.
pub(crate) const UNCOUNTED_BYTES_MAX: usize = 8 << 10;
/// The limit of uncounted values that share their bytes with the store. Such a value takes extra memory only if its key
/// is overwritten meanwhile.
const UNCOUNTED_STORED_BYTES_MAX: usize = 64 << 10;
/// A socket usually takes an answer of this size at once.
const SHORT_ANSWER_BYTES_MAX: usize = 64 << 10;

/// The values that are being sent. A value that goes to many clients is charged once.
pub(crate) struct SentValues {
    pool: Arc<Pool>,
    by_place: Arc<Places>,
}

/// Values by their address and length.
#[derive(Default)]
struct Places(Mutex<HashMap<(usize, usize), Weak<SentValue>>>);

struct SentValue {
    bytes: Bytes,
    by_place: Arc<Places>,
    _charge: Charge,
}

/// Bytes with an owner that must live as long as they do.
struct Tied<T> {
    bytes: Bytes,
    _owner: T,
}

impl SentValues {
    pub(crate) fn new(pool: &Arc<Pool>) -> Self {
        Self { pool: Arc::clone(pool), by_place: Arc::default() }
    }

    /// Charges the value of an answer until it is sent. Short values are free.
    #[inline]
    pub(crate) fn charge(&self, value: Bytes) -> Result<Bytes, Refusal> {
        if value.len() <= UNCOUNTED_BYTES_MAX {
            Ok(value)
        } else if value.is_unique() {
            Ok(reserve_answer(&self.pool, value.len())?.attach_to(value))
        } else if value.len() <= UNCOUNTED_STORED_BYTES_MAX {
            Ok(value)
        } else {
            self.charge_once(value)
        }
    }

    /// Charges a shared value, once for all its readers. The store may drop the value, and then only the readers keep
    /// it in memory.
    pub(crate) fn charge_once(&self, value: Bytes) -> Result<Bytes, Refusal> {
        let mut places = self.by_place.lock();
        let sent = match places.get(&place_of(&value)).and_then(Weak::upgrade) {
            Some(sent) => sent,
            None => {
                let _charge = reserve_answer(&self.pool, value.len())?;
                let sent = Arc::new(SentValue { bytes: value.clone(), by_place: Arc::clone(&self.by_place), _charge });
                places.insert(place_of(&value), Arc::downgrade(&sent));
                sent
            }
        };
        Ok(tie(value, sent))
    }
}

impl Places {
    fn lock(&self) -> MutexGuard<'_, HashMap<(usize, usize), Weak<SentValue>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SentValue {
    fn drop(&mut self) {
        let (mut places, place) = (self.by_place.lock(), place_of(&self.bytes));
        // A new reader may have replaced the entry since the last reader left.
        if places.get(&place).is_some_and(|sent| sent.strong_count() == 0) {
            places.remove(&place);
        }
    }
}

impl<T> AsRef<[u8]> for Tied<T> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A charge for an answer of `bytes`. If clients that don't read have used up their share, a short answer counts as
/// a request. So small reads and monitoring go on.
pub(crate) fn reserve_answer(pool: &Arc<Pool>, bytes: usize) -> Result<Charge, Refusal> {
    pool.reserve(Purpose::Unread, bytes).or_else(|refusal| {
        let has_room = pool.has_room_to_spare(Purpose::Request, bytes) || pool.has_few_small_requests();
        if bytes <= SHORT_ANSWER_BYTES_MAX && has_room { pool.reserve(Purpose::Request, bytes) } else { Err(refusal) }
    })
}

/// A charge for a long-lived client, such as one that follows the feed. It leaves room for short connections.
pub(crate) fn reserve_lasting(pool: &Arc<Pool>, bytes: usize) -> Result<Charge, Refusal> {
    if !pool.has_room_to_spare(Purpose::Connection, bytes) {
        return Err(Refusal::InUse { bytes });
    }
    pool.reserve(Purpose::Connection, bytes)
}

/// Keeps `owner` until the last part of `bytes` is dropped.
pub(crate) fn tie(bytes: Bytes, owner: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Tied { bytes, _owner: owner })
}

fn place_of(bytes: &Bytes) -> (usize, usize) {
    (bytes.as_ptr().addr(), bytes.len())
}
