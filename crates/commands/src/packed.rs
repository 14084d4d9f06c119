//! The changes of a *packed* run: a run with too many changes to replicate each as an effect of its own. Since level 4.
//!
//! The thread that executes the run encodes the changes in packs, outside of the shard's lock. The primary then orders a pack
//! as one effect, and
//! copies apply a few packs at a time. So a run of a million keys holds the lock no longer at a time than one of a few thousand.

use bincode::{Decode, Encode};
use jumpgate_collections::RowChanges;
use jumpgate_types::api::{CollectionId, ContentType, Key};
use jumpgate_types::base::Blob;
use jumpgate_types::codec;
use jumpgate_types::redis::Publication;

/// A pack ends after so many bytes.
const BYTES_ENOUGH: usize = 64 << 10;
/// A larger change travels alone, so that it isn't copied.
const ALONE_BYTES_MIN: usize = 16 << 10;

/// When a run is packed, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packing {
    /// A run that changes more keys is packed.
    pub unpacked_keys_max: usize,
    /// The keys and rows in one pack.
    pub changes_max: usize,
}

/// One change, still without its version.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    /// The key gets this value.
    Put {
        /// The key.
        key: Key,
        /// The value.
        value: Blob,
        /// Its content type.
        content_type: Option<ContentType>,
        /// From the time of the run.
        ttl_ms: Option<u64>,
    },
    /// The key has no value any more. It may stand for all rows of a collection.
    Delete(Key),
    /// Rows are written and deleted.
    Rows(CollectionId, RowChanges),
}

/// Some changes, or some publications, in one allocation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Pack {
    /// The number of its changes.
    count: u32,
    /// The number of their keys and rows, or of its publications.
    work: u32,
    /// The lowest and the highest of these keys; `None` if it has publications.
    bounds: Option<Box<[Key; 2]>>,
    bytes: Blob,
}

/// The part of a packed run that becomes one effect.
#[derive(Clone, Debug)]
pub enum Piece {
    /// Small changes, or publications.
    Packed(Pack),
    /// A large change.
    Alone(Change),
}

/// Makes the pieces of a run.
pub(crate) struct Packer {
    changes_max: usize,
    pieces: Vec<Piece>,
    /// One open pack for records, and one for rows. Separating them keeps each pack's range of keys narrow.
    open: [Open; 2],
}

#[derive(Default)]
struct Open {
    changes: Vec<Change>,
    work: usize,
    bytes: usize,
}

impl Packing {
    /// The sizes that a real node uses.
    pub const USUAL: Self = Self { unpacked_keys_max: jumpgate_types::base::limits::RUN_KEYS_MAX, changes_max: 512 };
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.as_bytes().len() + value.len(),
            Self::Delete(key) => key.as_bytes().len(),
            Self::Rows(_, changes) => changes.bytes(),
        }
    }

    /// The lowest and the highest key that it changes.
    fn bounds(&self) -> Vec<Key> {
        match self {
            Self::Put { key, .. } | Self::Delete(key) => vec![key.clone()],
            Self::Rows(id, changes) => {
                let ends = changes.iter().take(1).chain(changes.iter().last());
                ends.map(|(address, _)| Key::of_row(*id, address)).collect()
            }
        }
    }
}

impl Pack {
    /// Its changes, in their order.
    #[must_use]
    pub fn changes(&self) -> Vec<Change> {
        self.bounds.as_ref().and_then(|_| codec::decode(&self.bytes).ok()).unwrap_or_default()
    }

    /// Its messages and key events, in their order.
    #[must_use]
    pub fn publications(&self) -> Vec<Publication> {
        if self.has_changes() { Vec::new() } else { codec::decode(&self.bytes).unwrap_or_default() }
    }

    /// Whether it has changes, and no publications.
    #[must_use]
    pub const fn has_changes(&self) -> bool {
        self.bounds.is_some()
    }

    /// How many versions it takes: one for each change, and one at least.
    #[must_use]
    pub fn versions(&self) -> u64 {
        u64::from(self.count.max(1))
    }

    /// The number of its keys and rows, or of its publications.
    #[must_use]
    pub const fn work(&self) -> usize {
        self.work as usize
    }

    /// Its size in memory and on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len() + self.bounds.iter().flat_map(|it| it.iter()).map(|key| key.as_bytes().len()).sum::<usize>()
    }

    /// The lowest and the highest key that it changes.
    #[must_use]
    pub fn bounds(&self) -> Option<&[Key; 2]> {
        self.bounds.as_deref()
    }
}

impl Packer {
    pub(crate) fn new(packing: Packing) -> Self {
        Self { changes_max: packing.changes_max, pieces: Vec::new(), open: Default::default() }
    }

    pub(crate) fn publish(&mut self, publications: Vec<Publication>) {
        let (mut some, mut bytes, mut left) = (Vec::new(), 0, publications.len());
        for publication in publications {
            (bytes, left) = (bytes + publication.bytes(), left - 1);
            some.push(publication);
            if left == 0 || bytes >= BYTES_ENOUGH || some.len() >= self.changes_max {
                let pack = Pack { count: 0, work: some.len() as u32, bounds: None, bytes: encode(&some) };
                self.pieces.push(Piece::Packed(pack));
                (some, bytes) = (Vec::new(), 0);
            }
        }
    }

    pub(crate) fn add(&mut self, change: Change) {
        let bytes = change.bytes();
        let (place, work) = match &change {
            Change::Put { .. } | Change::Rows(..) if bytes >= ALONE_BYTES_MIN => {
                return self.pieces.push(Piece::Alone(change));
            }
            Change::Rows(_, changes) => (1, changes.count()),
            Change::Put { key, .. } | Change::Delete(key) => (usize::from(!key.is_storable()), 1),
        };
        let open = &mut self.open[place];
        (open.work, open.bytes) = (open.work + work, open.bytes + bytes);
        open.changes.push(change);
        if open.work >= self.changes_max || open.bytes >= BYTES_ENOUGH {
            self.pieces.extend(std::mem::take(open).close());
        }
    }

    pub(crate) fn finish(mut self) -> Vec<Piece> {
        self.pieces.extend(self.open.into_iter().filter_map(Open::close));
        self.pieces
    }
}

impl Open {
    fn close(self) -> Option<Piece> {
        let keys: Vec<Key> = self.changes.iter().flat_map(Change::bounds).collect();
        let bounds = Some(Box::new([keys.iter().min()?.clone(), keys.iter().max()?.clone()]));
        let (count, work) = (self.changes.len() as u32, self.work as u32);
        Some(Piece::Packed(Pack { count, work, bounds, bytes: encode(&self.changes) }))
    }
}

fn encode<T: Encode>(items: &Vec<T>) -> Blob {
    let mut bytes = Vec::new();
    codec::encode_into(items, &mut bytes).expect("a pack has one message or key beyond its size at most");
    bytes.shrink_to_fit();
    bytes.into()
}
