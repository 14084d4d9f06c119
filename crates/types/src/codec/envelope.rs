//! Sender, receiver and cluster of a message.

use bincode::{Decode, Encode};

use super::CodecError;
use super::fields::{FieldReader, put};
use crate::base::{ClusterId, Generation, Incarnation, NodeId, Slot};

/// Sender, receiver and cluster: a part of the header of every datagram and every frame.
///
/// A sender that knows no cluster writes [`ClusterId::NONE`]. Incarnation 0 of the receiver means any process in that
/// slot. The cores accept that only in announcements, because no process may answer for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Envelope {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The generation of that cluster, as the sender knows it.
    pub generation: Generation,
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
}

impl Envelope {
    /// The length of the encoding.
    pub(super) const BYTES: usize = 16 + 4 + 1 + 1 + 16 + 16;

    /// Appends the fields at fixed width: cluster (16), generation (4), slot from (1), slot to (1), incarnation from
    /// (16), incarnation to (16).
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        put(out, self.cluster.0.to_le_bytes());
        put(out, self.generation.0.to_le_bytes());
        put(out, [self.from.slot.0, self.to.slot.0]);
        put(out, self.from.incarnation.0.to_le_bytes());
        put(out, self.to.incarnation.0.to_le_bytes());
    }

    /// Reads the fields. Every combination of bits is valid.
    pub(super) fn read(fields: &mut FieldReader<'_>) -> Result<Self, CodecError> {
        let cluster = ClusterId(u128::from_le_bytes(fields.take()?));
        let generation = Generation(u32::from_le_bytes(fields.take()?));
        let [from, to] = fields.take()?.map(Slot);
        Ok(Self {
            cluster,
            generation,
            from: NodeId::new(from, Incarnation(u128::from_le_bytes(fields.take()?))),
            to: NodeId::new(to, Incarnation(u128::from_le_bytes(fields.take()?))),
        })
    }
}

/// The hash of a cluster's configured name. Every header has it, so nodes of different clusters with mixed-up
/// addresses refuse each other at once, even before the clusters are founded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameHash(u64);

impl NameHash {
    /// The hash of `name`.
    #[must_use]
    pub fn of(name: &str) -> Self {
        // The seed is part of the format.
        Self(xxhash_rust::xxh3::xxh3_64_with_seed(name.as_bytes(), 0))
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        put(out, self.0.to_le_bytes());
    }

    pub(super) fn read(fields: &mut FieldReader<'_>) -> Result<Self, CodecError> {
        Ok(Self(u64::from_le_bytes(fields.take()?)))
    }
}

/// The envelope in the tests of both formats.
#[cfg(test)]
pub(super) fn sample() -> Envelope {
    Envelope {
        cluster: ClusterId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
        generation: Generation(7),
        from: NodeId::new(Slot(1), Incarnation(0xaaaa_0000_0000_0000_0000_0000_0000_0001)),
        to: NodeId::new(Slot(2), Incarnation(0xbbbb_0000_0000_0000_0000_0000_0000_0002)),
    }
}
