//! The values under a path: a file's manifest, or a folder's marker.
//!
//! Both are JSON, because people and programs see them in the feed. A viewer of `files/` gets each upload's name, size,
//! tag and type. Readers trust nothing in a manifest, because any client may write under `files/`.

use jumpgate_types::api::{ContentType, FILES, HeadersJson, Item, Key, Value};
use jumpgate_types::base::{Blob, Version, limits};
use serde::{Deserialize, Serialize};

use super::path::FilePath;
use super::upload_id::UploadId;
use super::{CHUNK_BYTES, FILE_BYTES_MAX, FileError, SEGMENTS_MAX};

/// The content type of a manifest.
const FILE_TYPE: &str = "application/vnd.jumpgate.file+json";
/// The content type of a folder's marker.
const FOLDER_TYPE: &str = "application/vnd.jumpgate.folder+json";

/// A file. Its content is that of its segments, one after the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The size in bytes.
    pub size: u64,
    /// The hash that identifies the content: BLAKE3 of a file with one segment. If the file was appended to, it is a
    /// hash of its segments' hashes. With headers it depends on them too, because they say how to read the content.
    pub etag: String,
    /// The type that the client gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The other headers that the client gave.
    #[serde(default, skip_serializing_if = "HeadersJson::is_empty")]
    pub headers: HeadersJson,
    /// When the file was written, in milliseconds since 1970, by the clock of the writing node.
    pub modified_ms: u64,
    /// The uploads that make up the file. None if it is empty.
    pub segments: Vec<Segment>,
}

/// The part of a file that one upload wrote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// The upload's id, which names its chunks and its record.
    pub upload: UploadId,
    /// The size in bytes, never zero.
    pub size: u64,
    /// The size of each chunk but the last.
    pub chunk: u64,
    /// The BLAKE3 hash of its bytes, in hexadecimal digits.
    pub hash: String,
}

/// The value of a folder's marker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    /// When it was made.
    pub(super) modified_ms: u64,
}

/// An existing file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its size, tag and segments.
    pub manifest: Manifest,
    /// The version of the manifest.
    pub version: Version,
    /// The manifest was read without a quorum: it is the newest version that the surviving copies know.
    pub degraded: bool,
}

impl Manifest {
    /// A file with these segments.
    pub(super) fn new(segments: Vec<Segment>, content_type: Option<&ContentType>, modified_ms: u64) -> Self {
        let size = segments.iter().map(|segment| segment.size).sum();
        let etag = match segments.as_slice() {
            [] => hex(&blake3::hash(b"")),
            [segment] => segment.hash.clone(),
            segments => {
                let mut hasher = blake3::Hasher::new_derive_key("jumpgate 2026 hash of an appended file");
                for segment in segments {
                    hasher.update(segment.hash.as_bytes());
                    hasher.update(&segment.size.to_le_bytes());
                }
                hex(&hasher.finalize())
            }
        };
        let (content_type, headers) = ContentType::to_json(content_type);
        let etag = if headers.is_empty() { etag } else { with_headers(&etag, &headers) };
        Self { size, etag, content_type, headers, modified_ms, segments }
    }

    /// Its content type and headers, if the client gave any.
    #[must_use]
    pub fn content_type(&self) -> Option<ContentType> {
        let kind = self.content_type.as_deref();
        // Ignore invalid headers. They come from a client that wrote the manifest itself.
        let both = ContentType::from_json(kind, &self.headers);
        both.unwrap_or_else(|_| kind.and_then(ContentType::new))
    }

    /// Whether `upload` is one of its segments.
    pub(super) fn names(&self, upload: UploadId) -> bool {
        self.segments.iter().any(|segment| segment.upload == upload)
    }

    /// The value as it is stored.
    pub(super) fn to_value(&self) -> (Blob, ContentType) {
        (json(self), content_type(FILE_TYPE))
    }

    /// Whether `kind` is the content type of manifests.
    pub(crate) fn has_type(kind: Option<&ContentType>) -> bool {
        kind.map(ContentType::as_str) == Some(FILE_TYPE)
    }

    /// The manifest in a stored value; `None` if the value is something else, or inconsistent.
    pub(crate) fn read(bytes: &[u8], kind: Option<&ContentType>) -> Option<Self> {
        if !Self::has_type(kind) {
            return None;
        }
        let manifest: Self = serde_json::from_slice(bytes).ok()?;
        manifest.is_sound().then_some(manifest)
    }

    /// Whether the manifest is consistent. Any client may have written it.
    fn is_sound(&self) -> bool {
        let is_hash = |text: &String| text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_segment = |it: &Segment| {
            is_hash(&it.hash)
                && (1..=FILE_BYTES_MAX).contains(&it.size)
                && (1..=limits::VALUE_BYTES_MAX as u64).contains(&it.chunk)
                && it.size.div_ceil(it.chunk) <= u64::from(u32::MAX)
        };
        let size = self.segments.iter().map(|segment| segment.size).fold(0, u64::saturating_add);
        self.segments.len() <= SEGMENTS_MAX
            && is_hash(&self.etag)
            && self.segments.iter().all(is_segment)
            && size == self.size
            && size <= FILE_BYTES_MAX
    }
}

/// Whether this value, under this key below `files/`, is a file's manifest or a folder's marker.
pub(crate) fn is_file_or_folder(key: &Key, bytes: &[u8], kind: Option<&ContentType>) -> bool {
    if key.as_bytes().ends_with(b"/") {
        Marker::date(bytes, kind).is_some()
    } else {
        Manifest::read(bytes, kind).is_some()
    }
}

/// Whether a listed key is a file's manifest or a folder's marker, by its type. It needs no value.
pub(crate) fn is_listed_file_or_folder(item: &Item) -> bool {
    let kind = item.content_type.as_ref().map(ContentType::as_str);
    item.key.as_bytes().starts_with(FILES.as_bytes()) && matches!(kind, Some(FILE_TYPE | FOLDER_TYPE))
}

/// Mixes the headers into the tag. Otherwise a cache would keep the headers of an earlier upload of the same content.
fn with_headers(etag: &str, headers: &HeadersJson) -> String {
    let mut hasher = blake3::Hasher::new_derive_key("jumpgate 2026 hash of a file with headers");
    hasher.update(etag.as_bytes());
    for part in headers.iter().flat_map(|(name, value)| [name, value]) {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part.as_bytes());
    }
    hex(&hasher.finalize())
}

impl Marker {
    pub(super) fn to_value(&self) -> (Blob, ContentType) {
        (json(self), content_type(FOLDER_TYPE))
    }

    /// When the folder with this marker was made; none if the value is something else.
    pub(super) fn date(bytes: &[u8], kind: Option<&ContentType>) -> Option<u64> {
        let is_marker = kind.map(ContentType::as_str) == Some(FOLDER_TYPE);
        serde_json::from_slice::<Self>(bytes).ok().filter(|_| is_marker).map(|marker| marker.modified_ms)
    }
}

impl Entry {
    /// The file in the value that was read under the key of `path`.
    pub(super) fn read(path: &FilePath, value: &Value) -> Result<Self, FileError> {
        let manifest = Manifest::read(&value.bytes, value.content_type.as_ref());
        let manifest = manifest.ok_or_else(|| FileError::Foreign(path.key().to_string()))?;
        Ok(Self { manifest, version: value.version, degraded: value.degraded })
    }
}

/// Conditions on the existing file, as in HTTP. They compare tags, or its date.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The tag must match.
    pub if_match: Option<Tags>,
    /// The tag must not match.
    pub if_none_match: Option<Tags>,
    /// The file must not be newer than this, in seconds since 1970. Without a file this condition is ignored.
    pub unmodified_since: Option<u64>,
}

/// The tags of a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tags {
    /// Any file.
    Any,
    /// One of these.
    These(Vec<String>),
}

impl Tags {
    /// Whether a file with this tag matches. Without a file nothing matches.
    #[must_use]
    pub fn matches(&self, etag: Option<&str>) -> bool {
        match (self, etag) {
            (_, None) => false,
            (Self::Any, Some(_)) => true,
            (Self::These(tags), Some(etag)) => tags.iter().any(|tag| tag == etag),
        }
    }
}

impl Conditions {
    /// Whether a file is old enough. HTTP dates are in whole seconds.
    #[must_use]
    pub fn is_old_enough(&self, manifest: &Manifest) -> bool {
        self.unmodified_since.is_none_or(|since| manifest.modified_ms / 1000 <= since)
    }

    /// Fails if the conditions don't hold for this file.
    pub(super) fn check(&self, entry: Option<&Entry>) -> Result<(), FileError> {
        let etag = entry.map(|entry| entry.manifest.etag.as_str());
        let matched = self.if_match.as_ref().is_none_or(|tags| tags.matches(etag));
        let unmatched = self.if_none_match.as_ref().is_none_or(|tags| !tags.matches(etag));
        if matched && unmatched && entry.is_none_or(|entry| self.is_old_enough(&entry.manifest)) {
            return Ok(());
        }
        Err(FileError::PreconditionFailed { etag: etag.map(str::to_owned) })
    }
}

pub(super) fn hex(hash: &blake3::Hash) -> String {
    hash.to_hex().to_string()
}

pub(super) fn json(value: &impl Serialize) -> Blob {
    Blob::from(serde_json::to_vec(value).expect("strings, numbers and lists of them are always JSON"))
}

fn content_type(text: &str) -> ContentType {
    ContentType::new(text).expect("it is visible ASCII")
}

const _: () = assert!(CHUNK_BYTES <= limits::VALUE_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(size: u64, chunk: u64) -> Segment {
        Segment { upload: UploadId(7), size, chunk, hash: "0".repeat(64) }
    }

    #[test]
    fn manifest_round_trips_and_inconsistent_manifests_are_refused() {
        let kind = ContentType::new("text/plain");
        let manifest = Manifest::new(vec![segment(10, 4), segment(1, 4)], kind.as_ref(), 5);
        let (bytes, stored) = manifest.to_value();
        assert_eq!(Manifest::read(&bytes, Some(&stored)), Some(manifest.clone()));
        assert_eq!(Manifest::read(&bytes, kind.as_ref()), None, "of another type");
        assert_eq!(Manifest::read(b"{}", Some(&stored)), None);
        type Break = (&'static str, fn(&mut Manifest));
        let broken: [Break; 7] = [
            ("size", |it| it.size += 1),
            ("chunk of no bytes", |it| it.segments[0].chunk = 0),
            ("empty segment", |it| it.segments[1].size = 0),
            ("chunk too large", |it| it.segments[0].chunk = u64::MAX),
            ("too many chunks", |it| {
                it.segments = vec![segment(FILE_BYTES_MAX, 1)];
                it.size = FILE_BYTES_MAX;
            }),
            ("sum past the end", |it| it.segments[0].size = u64::MAX),
            ("tag", |it| it.etag = "\"\r\n".to_owned()),
        ];
        for (what, damage) in broken {
            let mut damaged = manifest.clone();
            damage(&mut damaged);
            assert_eq!(Manifest::read(&damaged.to_value().0, Some(&stored)), None, "{what}");
        }
    }

    #[test]
    fn other_headers_are_another_tag() {
        let of = |headers: &[(&str, &str)]| {
            let headers = headers.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
            let kind = ContentType::from_json(Some("text/plain"), &headers).expect("valid headers");
            Manifest::new(vec![segment(1, 4)], kind.as_ref(), 0).etag
        };
        let (gzip, german) = (("content-encoding", "gzip"), ("content-language", "de"));
        let tags = [of(&[]), of(&[gzip]), of(&[german]), of(&[gzip, german])];
        assert_eq!(tags[0], segment(1, 4).hash);
        assert_eq!(std::collections::BTreeSet::from(tags.clone()).len(), tags.len(), "{tags:?}");
    }

    #[test]
    fn another_cut_or_order_is_another_tag() {
        let of = |segments: &[Segment]| Manifest::new(segments.to_vec(), None, 0).etag;
        let (one, two) = (segment(1, 4), Segment { hash: "1".repeat(64), ..segment(2, 4) });
        assert_ne!(of(&[one.clone(), two.clone()]), of(&[two.clone(), one.clone()]));
        assert_eq!(of(std::slice::from_ref(&one)), one.hash);
        assert_eq!(of(&[]), blake3::hash(b"").to_hex().as_str());
    }
}
