//! Limits the memory for bytes in transit: what clients are sending, and what they haven't read yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use jumpgate_types::api::Error;
use jumpgate_types::base::Blob;

/// Values of at least this size count as downloads.
const COUNTED_BYTES_MIN: usize = 64 << 10;

/// The memory that all connections together hold for one purpose.
#[derive(Debug, Default)]
pub(crate) struct BytesInUse(AtomicUsize);

#[cfg(test)]
impl BytesInUse {
    pub(crate) fn used(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// A part of that memory that grows as bytes arrive. It is released on drop.
pub(crate) struct Charge<'a> {
    total: &'a BytesInUse,
    bytes: usize,
}

/// Memory reserved for one stream, whatever its length, and released on drop.
pub(crate) struct Reservation {
    total: Arc<BytesInUse>,
    bytes: usize,
}

impl Reservation {
    pub(crate) fn new(total: &Arc<BytesInUse>, bytes: usize, bytes_max: usize) -> Result<Self, Error> {
        let mut charge = Charge::new(total);
        charge.add(bytes, bytes_max)?;
        charge.bytes = 0;
        Ok(Self { total: Arc::clone(total), bytes })
    }
}

/// Bytes that only this answer holds, with their reservation.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Counts a value as a download while it is being sent. That matters if only this answer holds it, because it came
/// from another node or was replaced meanwhile. Short values don't count.
pub(crate) fn count_as_download(value: Blob, total: &Arc<BytesInUse>, bytes_max: usize) -> Result<Blob, Error> {
    if value.len() < COUNTED_BYTES_MIN || !value.0.is_unique() {
        return Ok(value);
    }
    let reservation = Reservation::new(total, value.len(), bytes_max)?;
    Ok(Blob(Bytes::from_owner(ReservedBytes { bytes: value.0, _reservation: reservation })))
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.total.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl<'a> Charge<'a> {
    pub(crate) const fn new(total: &'a BytesInUse) -> Self {
        Self { total, bytes: 0 }
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts `bytes` more. Refuses if all charges together exceed `bytes_max`.
    pub(crate) fn add(&mut self, bytes: usize, bytes_max: usize) -> Result<(), Error> {
        let before = self.total.0.fetch_add(bytes, Ordering::Relaxed);
        self.bytes += bytes;
        if before + bytes > bytes_max {
            return Err(Error::Busy("too many bytes of uploads or downloads are under way".to_owned()));
        }
        Ok(())
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.total.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
