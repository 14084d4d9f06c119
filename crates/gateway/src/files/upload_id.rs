//! The id of an upload, and the keys of its record and its chunks.

use std::fmt;
use std::str::FromStr;

use jumpgate_types::api::{Key, RESERVED, UPLOADS};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The id of an upload: 128 random bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UploadId(pub u128);

impl UploadId {
    /// The key of its record.
    pub(super) fn key(self) -> Key {
        format!("{UPLOADS}{self}").parse().expect("a short text")
    }

    /// The key of one of its chunks.
    pub(super) fn chunk_key(self, index: u64) -> Key {
        format!("{}{index:08x}", self.chunks()).parse().expect("a short text")
    }

    /// The prefix of all its chunks.
    pub(super) fn chunks(self) -> String {
        format!("{RESERVED}files/{self}/")
    }

    /// The upload whose record has this key.
    pub(super) fn of_record(key: &str) -> Option<Self> {
        key.strip_prefix(UPLOADS)?.parse().ok()
    }

    /// The upload that a chunk with this key belongs to.
    pub(super) fn of_chunk(key: &str) -> Option<Self> {
        key.strip_prefix(RESERVED)?.strip_prefix("files/")?.split_once('/')?.0.parse().ok()
    }
}

impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for UploadId {
    type Err = ();

    /// Parses 32 hexadecimal digits.
    fn from_str(text: &str) -> Result<Self, ()> {
        let id = u128::from_str_radix(text, 16).map(Self).map_err(|_| ())?;
        if id.to_string() == text { Ok(id) } else { Err(()) }
    }
}

impl Serialize for UploadId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for UploadId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(|()| serde::de::Error::custom("not the id of an upload: 32 hexadecimal digits"))
    }
}
