//! Messages between the replicas of one partition.

use std::sync::Arc;

use bincode::{Decode, Encode};
use jumpgate_types::api::{ContentType, Key};
use jumpgate_types::base::{Blob, ChangeNumber, Epoch, Feature, Instant, Level, Position, Seq, Version, limits};

use super::History;
use crate::store::{Aged, BucketSet, Buckets, Digest, Effect, Record, RecordHash, Stored};

/// The number of a learner's filling. A primary counts up, so answers to an earlier filling are recognised. 0 is for
/// copies that were in sync when the epoch began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct AttachId(pub u64);

/// A message between the replicas of one partition. The partition's number is sent with it, and messages for another
/// incarnation are dropped earlier.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Message {
    /// Primary to an in-sync copy: my epoch has begun. Fence all earlier ones.
    NewEpoch {
        /// The new epoch.
        epoch: Epoch,
        /// The change number of the record that the primary knows.
        change: ChangeNumber,
    },
    /// The copy has fenced earlier epochs and reports its history.
    NewEpochAck {
        /// The new epoch.
        epoch: Epoch,
        /// The last effect that the copy has applied.
        applied: Position,
        /// The copy's tail after `applied`: each epoch with its last sequence number, in rising order.
        runs: Vec<Position>,
    },
    /// Primary to another copy: append these effects.
    Prepare {
        /// The primary's epoch.
        epoch: Epoch,
        /// The effect before the first of these. A receiver that has another effect at this number, or none, accepts
        /// nothing.
        previous: Position,
        /// Everything up to here is committed.
        commit: Seq,
        /// The effects, each with the epoch in which it was ordered.
        effects: Vec<(Epoch, Arc<Effect>)>,
    },
    /// Copy to primary: my effects up to `seq` are the same as yours.
    Ack {
        /// The primary's epoch.
        epoch: Epoch,
        /// The number of the learner's filling.
        attach: AttachId,
        /// The last effect that the copy shares with the primary.
        seq: Seq,
        /// The last effect that the copy has applied.
        commit: Seq,
    },
    /// The copy can't append: it has fenced the sender's epoch, or it lacks earlier effects.
    Reject {
        /// The copy's epoch. If it is higher than the sender's, the sender is no longer the primary.
        epoch: Epoch,
        /// The number of the learner's filling.
        attach: AttachId,
        /// The copy has all effects up to this one. The primary sends the later ones again.
        seq: Seq,
    },
    /// Primary to another copy: everything up to `seq` is committed. Sent only if no Prepare follows soon.
    Commit {
        /// The primary's epoch.
        epoch: Epoch,
        /// The commit point.
        seq: Seq,
    },
    /// Primary to a learner: new effects and a scan of the table begin here. The primary repeats this with the same
    /// number after a change of the record, to ask whether the filling is still valid.
    AttachLearner {
        /// The primary's epoch.
        epoch: Epoch,
        /// The change number of the record that the primary knows.
        change: ChangeNumber,
        /// The number of this filling.
        attach: AttachId,
        /// New effects begin after this one. The scanned table certainly contains everything up to it.
        previous: Position,
        /// The highest version so far. Scanned records don't show it, because deletes have versions, too.
        version_max: Version,
    },
    /// Primary to a learner: the records after `after`, in key order.
    ScanChunk {
        /// The primary's epoch.
        epoch: Epoch,
        /// The number of this filling.
        attach: AttachId,
        /// The key before these records, which the learner has reached.
        after: Option<Key>,
        /// The records.
        records: Vec<ScannedRecord>,
        /// Whether these are the last records.
        last: bool,
        /// After the last record: dedup entries. From level 3 on they may take several chunks. Each but the last ends
        /// at [`Key::of_gateway_write`] of its last write.
        recent: Vec<Aged>,
    },
    /// Learner to primary: the filling is valid, and this is the progress of the scan.
    ScanAck {
        /// The primary's epoch.
        epoch: Epoch,
        /// The number of this filling.
        attach: AttachId,
        /// The newest change number that the learner knows. No partition record up to this number can make the learner
        /// drop its data any more.
        heard: ChangeNumber,
        /// The last key that the sender has received.
        after: Option<Key>,
        /// Whether the scan has ended.
        done: bool,
    },
    /// Learner to primary: the data of this filling is gone. A record that the primary hasn't seen had removed the
    /// learner.
    Detached {
        /// The primary's epoch.
        epoch: Epoch,
        /// The number of the lost filling.
        attach: AttachId,
    },
    /// Primary to a backup: this was my table after `seq`.
    Check {
        /// The primary's epoch.
        epoch: Epoch,
        /// The backup compares its table when it has applied exactly this effect.
        seq: Seq,
        /// What to compare.
        check: Box<Check>,
    },
    /// The result of a comparison.
    Finding {
        /// The primary's epoch.
        epoch: Epoch,
        /// The result.
        finding: Box<Finding>,
    },
    /// Asks for an undamaged copy of this record.
    Fetch {
        /// The epoch of both replicas.
        epoch: Epoch,
        /// The key of the record.
        key: Key,
        /// Its version.
        version: Version,
    },
    /// The requested record.
    Fetched {
        /// The epoch of both replicas.
        epoch: Epoch,
        /// The record.
        record: Box<ScannedRecord>,
    },
    /// A copy of the reserve that will be primary asks another one for newer data.
    AskNewer {
        /// The epoch in which the sender will be primary.
        epoch: Epoch,
        /// The sender has every acknowledged effect up to this version.
        above: Version,
        /// The last key that the sender has received.
        after: Option<Key>,
    },
    /// A part of the answer to [`Message::AskNewer`] or [`Message::AskNewerIn`].
    Newer {
        /// The epoch of the request.
        epoch: Epoch,
        /// The key before these records. Both keys are boxed, so that other messages are cheap to move.
        after: Box<Option<Key>>,
        /// The records.
        records: Vec<ScannedRecord>,
        /// Deleted keys, each with the version of its delete.
        deleted: Vec<(Key, Version)>,
        /// The last key covered, if there is more after it.
        reached: Box<Option<Key>>,
        /// After the last record: dedup entries. From level 3 on they may take several messages.
        recent: Vec<Aged>,
    },
    /// [`Message::AttachLearner`], with the epochs that lead up to `previous`.
    AttachWithHistory {
        /// The primary's epoch.
        epoch: Epoch,
        /// The change number of the record that the primary knows.
        change: ChangeNumber,
        /// The number of this filling.
        attach: AttachId,
        /// New effects begin after this one.
        previous: Position,
        /// The highest version so far.
        version_max: Version,
        /// The primary's history, at least up to `previous`.
        history: Box<History>,
        /// Whether the primary's collections may have lost rows.
        may_be_partial: bool,
    },
    /// A copy of the reserve that will be primary asks another one for the newest history that it knows.
    AskHistory {
        /// The epoch in which the sender will be primary.
        epoch: Epoch,
    },
    /// The answer to [`Message::AskHistory`].
    History {
        /// The epoch of the request.
        epoch: Epoch,
        /// The history.
        history: Box<History>,
    },
    /// [`Message::AskNewer`], for the data of one history.
    AskNewerIn {
        /// The epoch in which the sender will be primary.
        epoch: Epoch,
        /// The sender has every acknowledged effect up to this version.
        above: Version,
        /// The last key that the sender has received.
        after: Option<Key>,
        /// Uncommitted effects count only if they belong to this history.
        history: Box<History>,
    },
}

impl Message {
    /// The message's size, if it is a Prepare that travels as a long message. A long run is always the first of its
    /// Prepare.
    #[inline]
    #[must_use]
    pub fn long_bytes(&self) -> Option<usize> {
        let Self::Prepare { effects, .. } = self else { return None };
        let Effect::Run { .. } = *effects.first()?.1 else { return None };
        Some(effects.iter().map(|(_, effect)| effect.bytes()).sum()).filter(|bytes| *bytes > limits::LONG_BYTES)
    }

    /// The first level that has this message.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Prepare { effects, .. } => {
                effects.iter().map(|(_, effect)| effect.level()).max().unwrap_or(Level::FIRST)
            }
            Self::NewEpoch { .. }
            | Self::NewEpochAck { .. }
            | Self::Ack { .. }
            | Self::Reject { .. }
            | Self::Commit { .. }
            | Self::AttachLearner { .. }
            | Self::Detached { .. } => Level::FIRST,
            Self::ScanChunk { last: false, recent, .. } if !recent.is_empty() => Feature::ChunkedDedup.level(),
            Self::ScanChunk { after, records, .. } => level_of(records.iter().map(|it| &it.key).chain(after)),
            Self::ScanAck { after, .. } => level_of(after),
            Self::Check { check, .. } => check.level(),
            Self::Finding { finding, .. } => finding.level(),
            Self::Fetch { key, .. } => key.level(),
            Self::Fetched { record, .. } => record.key.level(),
            Self::AskNewer { after, .. } => level_of(after).max(Feature::Reserves.level()),
            Self::Newer { after, records, deleted, reached, .. } => {
                let keys = records.iter().map(|it| &it.key).chain(deleted.iter().map(|(key, _)| key));
                level_of(keys.chain(&**after).chain(&**reached)).max(Feature::Reserves.level())
            }
            Self::AttachWithHistory { .. }
            | Self::AskHistory { .. }
            | Self::History { .. }
            | Self::AskNewerIn { .. } => Feature::CopyHistories.level(),
        }
    }
}

/// The first level that knows all these keys.
pub(crate) fn level_of<'a>(keys: impl IntoIterator<Item = &'a Key>) -> Level {
    keys.into_iter().map(Key::level).max().unwrap_or(Level::FIRST)
}

/// What a primary sends about its table for a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Check {
    /// The digest of the whole table.
    Digest(Digest),
    /// The digests of its buckets.
    Buckets(Box<Buckets>),
    /// Its keys.
    Keys {
        /// Only keys in these buckets.
        buckets: BucketSet,
        /// Only keys after this one.
        after: Option<Key>,
        /// Only keys up to this one; `None` for the end of the table.
        through: Option<Key>,
        /// All matching keys, in order.
        entries: Vec<Fingerprint>,
    },
    /// The records for the backup.
    Records {
        /// The buckets that are being compared.
        buckets: BucketSet,
        /// Keys after this one are still to be compared; `None` at the end.
        reached: Option<Key>,
        /// The keys that differed, each with the primary's record if there is one.
        records: Vec<(Key, Option<ScannedRecord>)>,
    },
}

impl Check {
    fn level(&self) -> Level {
        match self {
            Self::Digest(_) | Self::Buckets(_) => Level::FIRST,
            Self::Keys { after, through, entries, .. } => {
                level_of(entries.iter().map(|it| &it.key).chain(after).chain(through))
            }
            Self::Records { reached, records, .. } => level_of(records.iter().map(|(key, _)| key).chain(reached)),
        }
    }
}

/// What a backup has found.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Finding {
    /// The tables differ.
    Differs,
    /// These buckets differ.
    Buckets(BucketSet),
    /// The records of these keys differ.
    Keys {
        /// The buckets that are being compared.
        buckets: BucketSet,
        /// The keys, in order.
        keys: Vec<Key>,
        /// Keys after this one are still to be compared; `None` at the end.
        reached: Option<Key>,
    },
    /// Everything up to a key is equal now.
    Done {
        /// The buckets that are being compared.
        buckets: BucketSet,
        /// Keys after this one are still to be compared; `None` at the end.
        reached: Option<Key>,
    },
}

impl Finding {
    fn level(&self) -> Level {
        match self {
            Self::Differs | Self::Buckets(_) => Level::FIRST,
            Self::Keys { keys, reached, .. } => level_of(keys.iter().chain(reached)),
            Self::Done { reached, .. } => level_of(reached),
        }
    }

    /// Whether the comparison is complete.
    #[must_use]
    pub const fn is_end(&self) -> bool {
        matches!(self, Self::Buckets(BucketSet(0)) | Self::Done { reached: None, .. })
    }
}

/// What is compared of a record.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Fingerprint {
    /// Its key.
    pub key: Key,
    /// Its version.
    pub version: Version,
    /// The hash stored with it.
    pub hash: RecordHash,
}

impl Message {
    /// Whether a healthy receiver answers at once.
    #[must_use]
    pub const fn asks(&self) -> bool {
        matches!(
            self,
            Self::NewEpoch { .. }
                | Self::Prepare { .. }
                | Self::AttachLearner { .. }
                | Self::AttachWithHistory { .. }
                | Self::ScanChunk { .. }
        )
    }

    /// Whether this is a copy's answer to its primary.
    #[must_use]
    pub const fn is_answer(&self) -> bool {
        matches!(
            self,
            Self::NewEpochAck { .. }
                | Self::Ack { .. }
                | Self::Reject { .. }
                | Self::ScanAck { .. }
                | Self::Detached { .. }
                | Self::Finding { .. }
        )
    }

    /// The size of the scanned data, dedup entries included.
    #[must_use]
    pub fn filling_bytes(&self) -> u64 {
        let Self::ScanChunk { records, recent, .. } = self else { return 0 };
        let bytes = |record: &ScannedRecord| record.key.as_bytes().len() + record.value.len();
        let records: usize = records.iter().map(|record| bytes(record) + size_of::<ScannedRecord>()).sum();
        (records + size_of_val(&recent[..])) as u64
    }

    /// The sender's epoch.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        match self {
            Self::NewEpoch { epoch, .. }
            | Self::NewEpochAck { epoch, .. }
            | Self::Prepare { epoch, .. }
            | Self::Ack { epoch, .. }
            | Self::Reject { epoch, .. }
            | Self::Commit { epoch, .. }
            | Self::AttachLearner { epoch, .. }
            | Self::ScanChunk { epoch, .. }
            | Self::ScanAck { epoch, .. }
            | Self::Detached { epoch, .. }
            | Self::Check { epoch, .. }
            | Self::Finding { epoch, .. }
            | Self::Fetch { epoch, .. }
            | Self::Fetched { epoch, .. }
            | Self::AskNewer { epoch, .. }
            | Self::Newer { epoch, .. }
            | Self::AttachWithHistory { epoch, .. }
            | Self::AskHistory { epoch }
            | Self::History { epoch, .. }
            | Self::AskNewerIn { epoch, .. } => *epoch,
        }
    }
}

/// A record in a scan.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ScannedRecord {
    /// Its key.
    pub key: Key,
    /// Its bytes.
    pub value: Blob,
    /// Its content type.
    pub content_type: Option<ContentType>,
    /// Its version.
    pub version: Version,
    /// The milliseconds left until it expires; `None` for no expiry.
    pub ttl_ms: Option<u64>,
    /// The hash stored with it.
    pub hash: RecordHash,
}

impl ScannedRecord {
    /// A stored record with its stored hash, as it is sent `now`.
    #[must_use]
    pub fn of(now: Instant, stored: &Stored) -> Self {
        Self {
            key: stored.key(),
            value: stored.to_blob(),
            content_type: stored.content_type(),
            version: stored.version(),
            ttl_ms: stored.ttl_ms(now),
            hash: stored.hash(),
        }
    }

    /// The record, as it is received `now`.
    #[must_use]
    pub fn to_record(&self, now: Instant) -> Record {
        Record {
            value: self.value.clone(),
            content_type: self.content_type.clone(),
            version: self.version,
            expires_at: self.ttl_ms.map(|left| now.expiry_after(left)),
        }
    }
}
