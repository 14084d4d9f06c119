//! The headers that are kept with a value beside its content type.
//!
//! A record stores both in one text. So code that copies, hashes or counts the content type covers the headers too:
//!
//! ```text
//! text/html                                     a content type alone, as release 0.1.0 writes it
//! text/html\negzip\ncmax-age=60                 with Content-Encoding: gzip and Cache-Control: max-age=60
//! \negzip                                       headers without a content type
//! ```
//!
//! No content type has a line break, so a text without one is a plain content type. Nodes of release 0.1.0 refuse a
//! text with a line break, so gateways store headers only from [`ContentType::HEADERS_SINCE`] on.

use std::collections::BTreeMap;

use super::ContentType;
use crate::base::{Blob, Feature, Level, limits};

/// The headers by name, in JSON.
pub type HeadersJson = BTreeMap<String, String>;

/// The stored headers in the order in which records have them, and the letter that stands for each. A new header needs
/// a new level.
const KEPT: [(&str, char); 4] =
    [("cache-control", 'c'), ("content-disposition", 'd'), ("content-encoding", 'e'), ("content-language", 'l')];

impl ContentType {
    /// The first level whose nodes keep headers.
    pub const HEADERS_SINCE: Level = Feature::StoredHeaders.level();

    /// The names of the headers that are kept, in lower case.
    pub fn header_names() -> impl Iterator<Item = &'static str> {
        KEPT.into_iter().map(|(name, _)| name)
    }

    /// Combines `kind` with the headers that `value_of` returns for their names. Skips empty headers, and the defaults
    /// `Cache-Control: no-cache` and `Content-Encoding: identity`.
    ///
    /// # Errors
    /// If a header has control characters, or all are too long together. The text says so to the client.
    pub fn with_headers(
        kind: Option<&Self>,
        mut value_of: impl FnMut(&'static str) -> Option<String>,
    ) -> Result<Option<Self>, String> {
        let mut headers = String::new();
        for (name, letter) in KEPT {
            let Some(value) = value_of(name) else { continue };
            let value = value.trim_matches([' ', '\t']);
            if value.chars().any(char::is_control) {
                return Err(format!("{name} can't be kept: it has control characters"));
            }
            let is_default = matches!((name, value), ("cache-control", "no-cache") | ("content-encoding", "identity"));
            if !value.is_empty() && !is_default {
                headers.extend(['\n', letter]);
                headers.push_str(value);
            }
        }
        if headers.len() > limits::CONTENT_HEADERS_BYTES_MAX {
            let (bytes, bytes_max) = (headers.len(), limits::CONTENT_HEADERS_BYTES_MAX);
            let names = Self::header_names().collect::<Vec<_>>().join(", ");
            return Err(format!("{names} have {bytes} bytes together; at most {bytes_max} can be kept"));
        }
        if headers.is_empty() {
            return Ok(kind.cloned());
        }
        let text = [kind.map_or("", Self::as_str), &headers].concat();
        Ok(Some(Self(Blob::from(text.as_bytes()))))
    }

    /// The headers that were kept, by name.
    pub fn headers(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let lines = self.as_stored().split('\n').skip(1);
        lines.filter_map(|line| KEPT.iter().find_map(|(name, letter)| Some((*name, line.strip_prefix(*letter)?))))
    }

    /// The media type; none if only headers were kept.
    #[must_use]
    pub fn media_type(&self) -> Option<&str> {
        Some(self.as_str()).filter(|text| !text.is_empty())
    }

    /// The JSON form of what was kept with a value: its content type, and its headers. A collection has none.
    #[must_use]
    pub fn to_json(kept: Option<&Self>) -> (Option<String>, HeadersJson) {
        let kept = kept.filter(|kept| !kept.is_head());
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let headers = kept.into_iter().flat_map(Self::headers).map(owned).collect();
        (kept.and_then(Self::media_type).map(str::to_owned), headers)
    }

    /// The inverse of [`ContentType::to_json`].
    ///
    /// # Errors
    /// If the content type or a header can't be kept. The text says so to the client.
    pub fn from_json(kind: Option<&str>, headers: &HeadersJson) -> Result<Option<Self>, String> {
        let kind = kind.filter(|text| !text.is_empty()).map(|text| {
            Self::new(text).ok_or_else(|| "content_type must be 1 to 255 visible ASCII characters".to_owned())
        });
        let kind = kind.transpose()?;
        if headers.is_empty() {
            return Ok(kind);
        }
        let is_kept = |given: &str| Self::header_names().any(|name| given.eq_ignore_ascii_case(name));
        if let Some(other) = headers.keys().find(|given| !is_kept(given)) {
            let names = Self::header_names().collect::<Vec<_>>().join(", ");
            return Err(format!("headers has {}; it can have {names}", crate::base::text::quoted(other)));
        }
        Self::with_headers(kind.as_ref(), |name| {
            headers.iter().find(|(given, _)| given.eq_ignore_ascii_case(name)).map(|(_, value)| value.clone())
        })
    }

    /// Whether `text` is a valid stored form with headers.
    pub(super) fn is_with_headers(text: &str) -> bool {
        let Some((kind, headers)) = text.split_once('\n') else { return false };
        let is_header = |line: &str| {
            let mut characters = line.chars();
            characters.next().is_some_and(|first| KEPT.iter().any(|(_, letter)| *letter == first))
                && !characters.as_str().is_empty()
                && !characters.as_str().chars().any(char::is_control)
        };
        (kind.is_empty() || Self::new(kind).is_some())
            && headers.len() < limits::CONTENT_HEADERS_BYTES_MAX
            && headers.split('\n').all(is_header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(kind: Option<&str>, headers: &[(&str, &str)]) -> Result<Option<ContentType>, String> {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        ContentType::from_json(kind, &headers)
    }

    #[test]
    fn headers_are_kept_beside_the_type_and_told_apart_again() {
        let given = [("Content-Encoding", "gzip"), ("content-disposition", "attachment; filename=\"\u{e4}.txt\"")];
        for kind in [None, Some("text/html; charset=utf-8")] {
            let both = kept(kind, &given).expect("they can be kept").expect("something is kept");
            assert_eq!((both.media_type(), both.as_str()), (kind, kind.unwrap_or_default()));
            let headers: Vec<_> = both.headers().collect();
            assert_eq!(headers, [("content-disposition", given[1].1), ("content-encoding", "gzip")]);
            assert_eq!(ContentType::from_stored(both.as_stored()), Some(both.clone()));
            let (kind, headers) = ContentType::to_json(Some(&both));
            assert_eq!(ContentType::from_json(kind.as_deref(), &headers), Ok(Some(both)));
        }
    }

    #[test]
    fn content_type_without_headers_keeps_its_released_form() {
        let plain = ContentType::new("text/plain");
        let told_anyway = [("cache-control", "no-cache"), ("content-encoding", "identity"), ("content-language", " ")];
        assert_eq!(kept(Some("text/plain"), &told_anyway), Ok(plain.clone()));
        assert_eq!(plain.as_ref().map(ContentType::as_stored), Some("text/plain"));
        assert_eq!(kept(None, &told_anyway), Ok(None));
        assert_eq!(plain.iter().flat_map(ContentType::headers).count(), 0);
    }

    #[test]
    fn invalid_headers_are_refused_with_the_reason() {
        let long = "x".repeat(limits::CONTENT_HEADERS_BYTES_MAX - 1);
        for (name, value, words) in [
            ("content-language", "de\r\nset-cookie: a", "content-language can't be kept"),
            ("cache-control", long.as_str(), "at most 1024"),
            ("set-cookie", "a", "\"set-cookie\""),
        ] {
            let reason = kept(None, &[(name, value)]).expect_err(name);
            assert!(reason.contains(words), "{reason}");
        }
        assert!(kept(None, &[("cache-control", &long[1..])]).is_ok_and(|kept| kept.is_some()), "as long as can be");
        for text in ["a\n", "a\nx1", "a\nc", "a\ncb\n", "a\ncb\rd", "\t\ncb", &format!("\nc{long}")] {
            assert_eq!(ContentType::from_stored(text), None, "{text:?}");
        }
        assert_eq!(ContentType::new("a\ncb"), None, "a client can't write headers into a type");
    }
}
