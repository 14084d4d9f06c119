//! A key's value with its version and expiry: owned as a [`Record`], or borrowed as `Parts`.

use jumpgate_types::api::ContentType;
use jumpgate_types::base::{Blob, Instant, Version};

use super::effect::Effect;

/// The value stored under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its bytes.
    pub value: Blob,
    /// Its content type.
    pub content_type: Option<ContentType>,
    /// Its version.
    pub version: Version,
    /// When it expires, on this replica's own clock.
    pub expires_at: Option<Instant>,
}

impl Record {
    /// The record that `effect` creates, if it is a put. Its time to live counts from `received`.
    #[must_use]
    pub fn of(received: Instant, effect: &Effect) -> Option<Self> {
        let Effect::Put { value, content_type, version, ttl_ms, .. } = effect else { return None };
        Some(Self {
            value: value.clone(),
            content_type: content_type.clone(),
            version: *version,
            expires_at: ttl_ms.map(|left| received.expiry_after(left)),
        })
    }

    pub(super) const fn as_parts(&self) -> Parts<'_> {
        let Self { value, content_type, version, expires_at } = self;
        Parts { value, content_type: content_type.as_ref(), version: *version, expires_at: *expires_at }
    }
}

/// A record's parts, borrowed from where they arrived.
#[derive(Clone, Copy)]
pub(super) struct Parts<'a> {
    pub value: &'a Blob,
    pub content_type: Option<&'a ContentType>,
    pub version: Version,
    pub expires_at: Option<Instant>,
}

impl Parts<'_> {
    pub(super) fn to_record(self) -> Record {
        let Self { value, content_type, version, expires_at } = self;
        Record { value: value.clone(), content_type: content_type.cloned(), version, expires_at }
    }
}
