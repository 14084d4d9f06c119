//! The parts in which an import restores a string. Long sequences of zero bytes are sent as counts. Since level 5.
//!
//! Clients send these types as JSON. Between a gateway and a primary they travel encoded, as the argument of a run.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::HeadersJson;
use super::json::{from_base64, to_base64};
use crate::base::Blob;

/// Some bytes of a string, and the zeros between the previous piece and them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(try_from = "PieceJson", into = "PieceJson")]
pub struct Piece {
    /// The number of zeros. They take no memory in a node.
    pub zeros: u32,
    /// The bytes after the zeros.
    pub value: Blob,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PieceJson {
    #[serde(default)]
    zeros: u32,
    value: String,
}

/// Pieces of a string that is being restored. The fields mean the same as those of a collection's [part](super::members::Part).
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StringPart {
    /// The name of the key.
    pub key_base64: String,
    /// The length of the string in earlier parts, with their zeros.
    #[serde(default)]
    pub offset: u64,
    /// The pieces of this part. A part without pieces and with the offset 0 discards its `upload`.
    pub pieces: Vec<Piece>,
    /// Whether another part follows.
    #[serde(default)]
    pub more: bool,
    /// The upload that the first part's result has named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload: Option<String>,
    /// Milliseconds until the string expires. Only the last part's value counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Whether a key that exists stays as it is.
    #[serde(default)]
    pub create: bool,
    /// Only a string that is [one piece](Self::whole) can have a content type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The headers that are stored with the content type.
    #[serde(default, skip_serializing_if = "HeadersJson::is_empty")]
    pub headers: HeadersJson,
}

impl Piece {
    /// Its share of the string's length.
    #[must_use]
    pub fn length(&self) -> u64 {
        u64::from(self.zeros) + self.value.len() as u64
    }
}

impl StringPart {
    /// The whole string, if this is its only part, with one piece and no zeros left out.
    #[must_use]
    pub fn whole(&self) -> Option<&Blob> {
        match &self.pieces[..] {
            [Piece { zeros: 0, value }] if self.offset == 0 && !self.more => Some(value),
            _ => None,
        }
    }

    /// The length of the string up to the end of this part.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.pieces.iter().map(Piece::length).fold(self.offset, u64::saturating_add)
    }
}

impl From<Piece> for PieceJson {
    fn from(Piece { zeros, value }: Piece) -> Self {
        Self { zeros, value: to_base64(&value) }
    }
}

impl TryFrom<PieceJson> for Piece {
    type Error = String;

    fn try_from(PieceJson { zeros, value }: PieceJson) -> Result<Self, String> {
        let value = from_base64(&value).map_err(|reason| format!("the value of a piece is {reason}"))?;
        Ok(Self { zeros, value: value.into() })
    }
}
