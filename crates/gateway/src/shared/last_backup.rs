//! When the cluster's last backup was taken. That is stored under a reserved key, so kept files and journals contain it
//! like any other data.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jumpgate_types::api::{
    Consistency, Error, Key, LAST_BACKUP, LastBackup, Operation, Precondition, PutMode, Response,
};
use jumpgate_types::base::Feature;

use super::clock::millis_now;
use super::submit::attempt;
use super::{Arrival, STATUS_TIMEOUT, Shared};

/// How long the status and the metrics wait for the record. The wait is short, because operators need both most while a
/// primary is missing.
const AWAITED_FOR: Duration = Duration::from_millis(50);

/// The record as this gateway last read it.
pub(super) type KnownBackup = Arc<Mutex<Option<LastBackup>>>;

fn key() -> Key {
    LAST_BACKUP.parse().expect("it is a short text")
}

impl Shared {
    /// The last backup. If the record can't be read at once, returns the result of an earlier read.
    pub(crate) async fn last_backup(&self) -> Option<LastBackup> {
        if !self.core.level().has(Feature::Backups) {
            return None;
        }
        let (core, known) = (Arc::clone(&self.core), Arc::clone(&self.last_backup));
        let read = tokio::spawn(async move {
            let get = Operation::Get { key: key(), consistency: Consistency::Linearizable };
            let found = match attempt(&*core, get, None, STATUS_TIMEOUT).await {
                Ok(Response::Value(value)) => serde_json::from_slice(&value.bytes).ok(),
                Ok(Response::NotFound) => None,
                _ => return,
            };
            *known.lock().unwrap_or_else(PoisonError::into_inner) = found;
        });
        _ = tokio::time::timeout(AWAITED_FOR, read).await;
        self.last_backup.lock().unwrap_or_else(PoisonError::into_inner).map(|backup| backup.at(millis_now()))
    }

    /// Notes a backup that is complete.
    pub(crate) async fn note_backup(
        &self,
        backup: LastBackup,
        arrival: Arrival,
        timeout: Duration,
    ) -> Result<(), Error> {
        let value = serde_json::to_vec(&backup).expect("numbers are always JSON").into();
        let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
        let put = Operation::Put { key: key(), value, content_type: None, ttl_ms: None, mode, precondition };
        self.submit_write(put, None, arrival, timeout).await.map(drop)
    }
}
