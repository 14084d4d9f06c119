//! Idempotency keys: writes that happen once, however often they are sent.

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_128;

use super::redis::Step;
use super::{BatchPart, Change, Decimal, Match, Operation, PutMode, Returns};

/// An idempotency key: 128 bits of the BLAKE3 hash of its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct IdempotencyKey(pub [u8; 16]);

/// Identifies the request behind an idempotency key: 64 bits of the BLAKE3 hash of the operation, with an XXH3 hash
/// of the value.
///
/// A differing fingerprint tells a client that it reused a key for another request. A client that constructs a
/// collision deceives only itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// The fingerprint for keys that a gateway makes for its own retries. A gateway never uses a key for two requests.
    pub const OF_GATEWAY: Self = Self(0);
}

/// What makes a write happen only once: an idempotency key, and the request that it is for.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Idempotency {
    /// The same for all attempts of the write.
    pub key: IdempotencyKey,
    /// Tells a repetition from another request with the same key.
    pub request: Fingerprint,
}

crate::debug_as!(Idempotency { key, request }, "Once");

/// What a write did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Done {
    /// It created the key.
    Created,
    /// It replaced a value.
    Replaced,
    /// It removed a value.
    Deleted,
    /// It added to a counter. This is the new number. Since level 2.
    Added(Decimal),
}

/// The longest text of an idempotency key, in bytes.
const TEXT_BYTES_MAX: usize = 255;

impl Idempotency {
    /// A key that a gateway makes for its own retries, which last for seconds. `gateway` is a random number of its process,
    /// and `number` rises with each write.
    #[must_use]
    pub fn of_gateway(gateway: u64, number: u64) -> Self {
        let key = u128::from(gateway) << 64 | u128::from(number);
        Self { key: IdempotencyKey(key.to_le_bytes()), request: Fingerprint::OF_GATEWAY }
    }

    /// The arguments of [`Idempotency::of_gateway`]; `None` for the key of a client.
    #[must_use]
    pub fn gateway_and_number(&self) -> Option<(u64, u64)> {
        let key = u128::from_le_bytes(self.key.0);
        (self.request == Fingerprint::OF_GATEWAY).then_some(((key >> 64) as u64, key as u64))
    }

    /// The idempotency key `text` for `operation`; `None` unless it has 1 to 255 visible ASCII characters.
    #[must_use]
    pub fn new(text: &str, operation: &Operation) -> Option<Self> {
        let is_key = (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        is_key.then(|| {
            let mut key = [0; 16];
            key.copy_from_slice(&blake3::hash(text.as_bytes()).as_bytes()[..16]);
            Self { key: IdempotencyKey(key), request: Fingerprint::of(operation) }
        })
    }
}

impl Fingerprint {
    /// The fingerprint of a write.
    #[must_use]
    pub fn of(operation: &Operation) -> Self {
        // An update of a hasher for each short field would cost more than the hashing.
        let mut fields = Vec::with_capacity(256);
        let mut field = |bytes: &[u8]| {
            fields.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
            fields.extend_from_slice(bytes);
        };
        let precondition = match operation {
            Operation::Put { key, value, content_type, ttl_ms, mode, precondition } => {
                field(if *mode == PutMode::Create { b"create" } else { b"put" });
                field(key.as_bytes());
                field(&xxh3_128(value).to_le_bytes());
                field(content_type.as_ref().map_or(&[][..], |kind| kind.as_stored().as_bytes()));
                field(&ttl_ms.unwrap_or(0).to_le_bytes());
                Some(precondition)
            }
            Operation::Delete { key, precondition } => {
                field(b"delete");
                field(key.as_bytes());
                Some(precondition)
            }
            Operation::Change { key, change, precondition, returns } => {
                field(match returns {
                    Returns::Nothing => b"change",
                    Returns::Before => b"change, and tell before",
                    Returns::After => b"change, and tell after",
                });
                field(key.as_bytes());
                add_change(change, &mut field);
                Some(precondition)
            }
            Operation::Batch(parts) => {
                field(b"batch");
                for BatchPart { key, change, precondition } in parts.iter().cloned() {
                    field(if change.is_some() { b"change" } else { b"check" });
                    let change = change.unwrap_or(Change::Delete);
                    let part = Operation::Change { key, change, precondition, returns: Returns::Nothing };
                    field(&Self::of(&part).0.to_le_bytes());
                }
                None
            }
            Operation::Get { key, .. } => {
                field(b"get");
                field(key.as_bytes());
                None
            }
            Operation::Run(_, run) => {
                run.steps.iter().flat_map(Step::calls).flat_map(|call| call.words.iter()).for_each(&mut field);
                None
            }
            Operation::List { prefix, .. } => {
                field(b"list");
                field(prefix);
                None
            }
        };
        let conditions = precondition.map(|precondition| [&precondition.if_match, &precondition.if_none_match]);
        for condition in conditions.into_iter().flatten() {
            match condition {
                None => field(b"none"),
                Some(Match::Any) => field(b"any"),
                Some(Match::Versions(versions)) => {
                    field(&versions.iter().flat_map(|version| version.0.to_le_bytes()).collect::<Vec<u8>>());
                }
            }
        }
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&blake3::hash(&fields).as_bytes()[..8]);
        Self(u64::from_le_bytes(bytes))
    }
}

/// Adds `change` to the fields of a fingerprint.
fn add_change(change: &Change, mut field: impl FnMut(&[u8])) {
    match change {
        Change::Ttl(ttl_ms) => field(format!("ttl {ttl_ms:?}").as_bytes()),
        Change::Add(number) => field(format!("add {number}").as_bytes()),
        Change::Append(value) => {
            field(b"append");
            field(&xxh3_128(value).to_le_bytes());
        }
        Change::Put { value, content_type, ttl_ms, mode } => {
            field(format!("{mode:?} {ttl_ms:?} {content_type:?}").as_bytes());
            field(&xxh3_128(value).to_le_bytes());
        }
        Change::Rewrite { value, content_type, expiry_of } => {
            field(format!("rewrite {expiry_of:?} {content_type:?}").as_bytes());
            field(&xxh3_128(value).to_le_bytes());
        }
        Change::Delete => field(b"delete"),
        Change::AddWhole(number) => field(format!("add whole {number}").as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Key, Precondition};
    use crate::base::{Blob, Version};

    fn key(text: &str) -> Key {
        text.parse().expect("a key")
    }

    fn put(name: &str, value: &'static str) -> Operation {
        let (value, mode) = (Blob::from_static(value.as_bytes()), PutMode::Upsert);
        let (content_type, precondition) = (None, Precondition::NONE);
        Operation::Put { key: key(name), value, content_type, ttl_ms: None, mode, precondition }
    }

    #[test]
    fn a_key_is_visible_ascii() {
        let long = "k".repeat(255);
        for text in ["a", "!~", "4f9e-11", &long] {
            assert!(Idempotency::new(text, &put("a", "")).is_some(), "{text}");
        }
        let too_long = "k".repeat(256);
        for text in ["", "a b", "\t", "ä", &too_long] {
            assert!(Idempotency::new(text, &put("a", "")).is_none(), "{text}");
        }
    }

    #[test]
    fn different_requests_have_different_fingerprints() {
        let delete = |precondition| Operation::Delete { key: key("a"), precondition };
        let if_match =
            |version| Precondition { if_match: Some(Match::Versions(vec![Version(version)])), if_none_match: None };
        let Operation::Put { key: name, value, content_type, .. } = put("a", "v") else { unreachable!() };
        let (mode, precondition) = (PutMode::Create, Precondition::NONE);
        let create = Operation::Put { key: name, value, content_type, ttl_ms: Some(1), mode, precondition };
        let requests = [
            put("a", "v"),
            put("a", "w"),
            put("av", ""),
            put("b", "v"),
            create,
            delete(Precondition::NONE),
            delete(if_match(1)),
            delete(if_match(2)),
        ];
        let seen: std::collections::BTreeSet<_> = requests.iter().map(Fingerprint::of).collect();
        assert_eq!(seen.len(), requests.len());
        assert_eq!(Fingerprint::of(&put("a", "v")), Fingerprint::of(&put("a", "v")));
    }
}
