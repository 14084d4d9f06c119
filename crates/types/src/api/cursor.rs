//! The position of a client in the feed, which it can resume at any node.
//!
//! A cursor has a version for each process that has ordered writes, not for each partition. Each version means that the
//! client has received everything that this process committed up to that version. "Feed" in
//! `docs/internals/protocol.md` explains why that suffices. The text form is opaque to clients.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bincode::{Decode, Encode};
use thiserror::Error;

use crate::base::{ClusterId, Generation, NodeId, Version};
use crate::codec;

/// The most processes in a cursor: every node, and some processes that ended recently.
const PLACES_MAX: usize = 192;
/// The longest text form.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// The bytes of the checksum at its end.
const CHECKSUM_BYTES: usize = 4;

/// A position in the feed of one generation of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct FeedCursor {
    cluster: u64,
    generation: u32,
    /// Ordered by slot and process.
    places: Vec<Place>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Place {
    slot: u8,
    /// The lower bits of the incarnation. They distinguish the few processes that a slot has while changes are kept.
    life: u64,
    version: Version,
}

/// The text is no cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("this is not a cursor of the feed; copy one exactly from an event")]
pub struct BadCursor;

impl FeedCursor {
    /// A cursor at the beginning.
    #[must_use]
    pub const fn new(cluster: ClusterId, generation: Generation) -> Self {
        Self { cluster: cluster.0 as u64, generation: generation.0, places: Vec::new() }
    }

    /// Whether the cursor belongs to this cluster and generation. Otherwise its versions and processes mean nothing
    /// here.
    #[must_use]
    pub const fn is_of(&self, cluster: ClusterId, generation: Generation) -> bool {
        self.cluster == cluster.0 as u64 && self.generation == generation.0
    }

    /// Marks everything that `node` committed up to `version` as received. Returns whether that is new.
    pub fn advance(&mut self, node: NodeId, version: Version) -> bool {
        let (slot, life) = key_of(node);
        match self.places.binary_search_by_key(&(slot, life), |place| (place.slot, place.life)) {
            Ok(index) => {
                let is_news = version > self.places[index].version;
                self.places[index].version = self.places[index].version.max(version);
                is_news
            }
            Err(index) => {
                self.places.insert(index, Place { slot, life, version });
                if self.places.len() > PLACES_MAX
                    && let Some(oldest) = (0..self.places.len()).min_by_key(|index| self.places[*index].version)
                {
                    self.places.remove(oldest);
                }
                true
            }
        }
    }

    /// Removes `node`. Its changes are sent again, or cause a gap.
    pub fn forget(&mut self, node: NodeId) {
        let key = key_of(node);
        self.places.retain(|place| (place.slot, place.life) != key);
    }

    /// Whether everything that `node` committed up to `version` was received.
    #[must_use]
    pub fn covers(&self, node: NodeId, version: Version) -> bool {
        let key = key_of(node);
        self.places.iter().any(|place| (place.slot, place.life) == key && version <= place.version)
    }

    /// The text form.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut bytes = Vec::new();
        codec::encode_into(self, &mut bytes).expect("a bounded list of numbers fits a frame");
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Parses the text form.
    ///
    /// # Errors
    /// If the text is invalid.
    pub fn from_text(text: &str) -> Result<Self, BadCursor> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(BadCursor);
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| BadCursor)?;
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(BadCursor)?;
        if crc32fast::hash(body).to_le_bytes() != *checksum {
            return Err(BadCursor);
        }
        let cursor: Self = codec::decode(body).map_err(|_| BadCursor)?;
        let is_sorted = cursor.places.is_sorted_by(|left, right| (left.slot, left.life) < (right.slot, right.life));
        if is_sorted && cursor.places.len() <= PLACES_MAX { Ok(cursor) } else { Err(BadCursor) }
    }
}

const fn key_of(node: NodeId) -> (u8, u64) {
    (node.slot.0, node.incarnation.0 as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Incarnation, Slot};

    fn node(slot: u8, life: u128) -> NodeId {
        NodeId::new(Slot(slot), Incarnation(life))
    }

    #[test]
    fn cursor_covers_its_versions_and_no_other_incarnation() {
        let mut cursor = FeedCursor::new(ClusterId(7), Generation(1));
        assert!(!cursor.covers(node(1, 5), Version(0)));
        assert!(cursor.advance(node(1, 5), Version(100)) && !cursor.advance(node(1, 5), Version(99)));
        assert!(cursor.covers(node(1, 5), Version(100)) && !cursor.covers(node(1, 5), Version(101)));
        assert!(!cursor.covers(node(1, 6), Version(1)) && !cursor.covers(node(2, 5), Version(1)));
        assert!(cursor.is_of(ClusterId(7), Generation(1)) && !cursor.is_of(ClusterId(7), Generation(2)));
        cursor.forget(node(1, 5));
        assert!(!cursor.covers(node(1, 5), Version(1)));
    }

    #[test]
    fn a_text_is_read_back_and_any_other_is_refused() {
        let mut cursor = FeedCursor::new(ClusterId(u128::MAX), Generation(3));
        for slot in 0..5 {
            cursor.advance(node(slot, u128::MAX - 9), Version(1_700_000_000_000_000));
        }
        let text = cursor.to_text();
        assert!(text.len() < 250, "{} characters", text.len());
        assert_eq!(FeedCursor::from_text(&text), Ok(cursor));
        for index in 0..text.len() {
            let mut other = text.clone().into_bytes();
            other[index] = if other[index] == b'A' { b'B' } else { b'A' };
            let other = String::from_utf8(other).expect("ASCII");
            assert_eq!(FeedCursor::from_text(&other), Err(BadCursor), "at {index}");
        }
        for bad in ["", "3.17", "live", &text[1..], &text.repeat(100)] {
            assert_eq!(FeedCursor::from_text(bad), Err(BadCursor));
        }
    }

    #[test]
    fn places_are_bounded_and_the_oldest_goes() {
        let mut cursor = FeedCursor::default();
        for life in 1..=300 {
            cursor.advance(node(1, life), Version(life as u64));
        }
        assert_eq!(cursor.places.len(), PLACES_MAX);
        assert!(cursor.covers(node(1, 300), Version(300)) && !cursor.covers(node(1, 1), Version(1)));
    }
}
