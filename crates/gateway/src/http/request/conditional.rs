//! Entity tags, preconditions and ranges (RFC 9110, sections 8.8.3, 13 and 14).
//!
//! A value's entity tag is its version in quotes. It is always strong: the same version has the same bytes. An
//! unknown tag is valid and matches nothing. Text that is no tag is an error, because a client with a misspelled
//! condition must not believe that it holds.
//!
//! Files also have dates, which count if the request has no tags. Values have no dates.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use jumpgate_types::api::{Match, Precondition};
use jumpgate_types::base::Version;
use warp::http::HeaderMap;
use warp::http::header::{
    CONTENT_RANGE, HeaderName, HeaderValue, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE,
    RANGE,
};

use crate::files::{Conditions, Tags};
use crate::http::problem::Problem;
use crate::shared::clock::millis_now;

/// The most tags in one header.
const TAGS_MAX: usize = 100;

/// How weak tags compare.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Weak {
    /// Like strong ones (If-None-Match).
    Matches,
    /// Never (If-Match, If-Range).
    Never,
}

/// The preconditions in a request's headers.
pub(crate) fn preconditions(headers: &HeaderMap) -> Result<Precondition, Problem> {
    Ok(Precondition {
        if_match: condition(headers, &IF_MATCH, Weak::Never)?,
        if_none_match: condition(headers, &IF_NONE_MATCH, Weak::Matches)?,
    })
}

/// Like [`preconditions`], for files, whose tags are hashes.
pub(crate) fn file_conditions(headers: &HeaderMap) -> Result<Conditions, Problem> {
    let tags = |name, weak| -> Result<Option<Tags>, Problem> {
        let listed = listed(headers, name, |tag| tag.text(weak))?;
        Ok(listed.map(|listed| listed.map_or(Tags::Any, Tags::These)))
    };
    let if_match = tags(&IF_MATCH, Weak::Never)?;
    // Tags take precedence over dates (RFC 9110, section 13.2.2).
    let unmodified_since = if if_match.is_none() { date(headers, &IF_UNMODIFIED_SINCE) } else { None };
    Ok(Conditions { if_match, if_none_match: tags(&IF_NONE_MATCH, Weak::Matches)?, unmodified_since })
}

/// Whether the client has the current version of a file, by its date. Only if the request has no tags.
pub(crate) fn is_not_modified_since(headers: &HeaderMap, modified_ms: u64) -> bool {
    !headers.contains_key(IF_NONE_MATCH)
        && date(headers, &IF_MODIFIED_SINCE).is_some_and(|since| modified_ms / 1000 <= since)
}

/// The date in one header, in seconds since 1970. An invalid date is ignored (RFC 9110, sections 13.1.3 and 13.1.4).
fn date(headers: &HeaderMap, name: &HeaderName) -> Option<u64> {
    let date = httpdate::parse_http_date(headers.get(name)?.to_str().ok()?).ok()?;
    date.duration_since(UNIX_EPOCH).ok().map(|since| since.as_secs())
}

/// A file's date for `Last-Modified`. It is never in the future, even if the writer's clock was.
pub(crate) fn date_value(modified_ms: u64) -> HeaderValue {
    let modified = UNIX_EPOCH + Duration::from_millis(modified_ms.min(millis_now()));
    HeaderValue::try_from(httpdate::fmt_http_date(modified)).expect("a date is a header value")
}

/// The condition in one header, `None` without the header.
fn condition(headers: &HeaderMap, name: &HeaderName, weak: Weak) -> Result<Option<Match>, Problem> {
    let listed = listed(headers, name, |tag| tag.version(weak))?;
    Ok(listed.map(|listed| listed.map_or(Match::Any, Match::Versions)))
}

/// The results of `read` for the tags in one header; the inner `None` stands for `*`.
fn listed<T>(
    headers: &HeaderMap,
    name: &HeaderName,
    read: impl Fn(&Tag<'_>) -> Option<T>,
) -> Result<Option<Option<Vec<T>>>, Problem> {
    let mut lines = headers.get_all(name).iter().peekable();
    if lines.peek().is_none() {
        return Ok(None);
    }
    let malformed = || {
        Problem::bad_request(format!(
            "{name} is neither * nor a list of at most {TAGS_MAX} entity tags in quotes, as ETag gives them"
        ))
    };
    let mut found = Vec::new();
    let mut any = false;
    let mut tags = 0;
    for line in lines {
        let mut rest = line.as_bytes().trim_ascii();
        if rest == b"*" {
            any = true;
            tags += 1;
            continue;
        }
        while !rest.is_empty() {
            let (tag, after) = next_tag(rest).ok_or_else(malformed)?;
            tags += 1;
            found.extend(read(&tag));
            rest = after;
        }
    }
    // `*` together with tags would make them meaningless, so it is an error.
    if tags == 0 || tags > TAGS_MAX || (any && tags > 1) {
        return Err(malformed());
    }
    Ok(Some(if any { None } else { Some(found) }))
}

/// One entity tag in a header.
struct Tag<'a> {
    is_weak: bool,
    opaque: &'a [u8],
}

impl Tag<'_> {
    /// The version in the tag, if it has the form of ours: digits without a leading zero.
    fn version(&self, weak: Weak) -> Option<Version> {
        if self.is_weak && weak == Weak::Never {
            return None;
        }
        let is_ours =
            self.opaque.iter().all(u8::is_ascii_digit) && (self.opaque.len() == 1 || !self.opaque.starts_with(b"0"));
        let text = std::str::from_utf8(self.opaque).ok().filter(|_| is_ours)?;
        text.parse().ok().map(Version)
    }

    /// The text of the tag.
    fn text(&self, weak: Weak) -> Option<String> {
        let counts = !self.is_weak || weak == Weak::Matches;
        std::str::from_utf8(self.opaque).ok().filter(|_| counts).map(str::to_owned)
    }
}

/// Splits the first tag and its comma from a list.
fn next_tag(list: &[u8]) -> Option<(Tag<'_>, &[u8])> {
    let (is_weak, quoted) = match list.strip_prefix(b"W/") {
        Some(quoted) => (true, quoted),
        None => (false, list),
    };
    let (opaque, after) = match quoted.strip_prefix(b"\"") {
        Some(inside) => {
            let end = inside.iter().position(|&byte| byte == b'"')?;
            (&inside[..end], &inside[end + 1..])
        }
        // A bare version, as in JSON, is unambiguous.
        None => {
            let end = list.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(list.len());
            if end == 0 {
                return None;
            }
            list.split_at(end)
        }
    };
    let after = after.trim_ascii_start();
    let after = match after.strip_prefix(b",") {
        // Empty elements are legal in lists (RFC 9110, section 5.6.1).
        Some(after) => {
            let start = after.iter().position(|byte| !matches!(byte, b',' | b' ' | b'\t'));
            &after[start.unwrap_or(after.len())..]
        }
        None if after.is_empty() => after,
        None => return None,
    };
    Some((Tag { is_weak, opaque }, after))
}

/// Refuses a partial write. A client that resumes an upload sends one (RFC 9110, section 14.5); treated as complete,
/// it would replace a file by its tail.
pub(crate) fn refuse_content_range(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(CONTENT_RANGE) {
        let why = "Content-Range: a part can't be written by itself; send all of the content, without this header";
        return Err(Problem::bad_request(why));
    }
    Ok(())
}

/// The part of a value to send.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    Whole,
    Part(Range<usize>),
    /// The range lies outside of the value.
    Outside,
}

/// The range that `Range` and `If-Range` select. Unsupported ranges (other units, several ranges, bad syntax) select
/// the whole value, as the RFC requires. So does every range of an empty value, because some clients always send
/// `bytes=0-`.
pub(crate) fn selection(headers: &HeaderMap, version: Version, length: usize) -> Selection {
    select(headers, |tag| tag.version(Weak::Never) == Some(version), length)
}

/// Like [`selection`], for a file.
pub(crate) fn file_selection(headers: &HeaderMap, etag: &str, length: u64) -> Selection {
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    select(headers, |tag| tag.text(Weak::Never).as_deref() == Some(etag), length)
}

fn select(headers: &HeaderMap, is_current: impl Fn(&Tag<'_>) -> bool, length: usize) -> Selection {
    let Some(range) = headers.get(RANGE) else {
        return Selection::Whole;
    };
    if let Some(if_range) = headers.get(IF_RANGE) {
        let tag = next_tag(if_range.as_bytes().trim_ascii()).filter(|(_, rest)| rest.is_empty());
        if !tag.is_some_and(|(tag, _)| is_current(&tag)) {
            return Selection::Whole;
        }
    }
    range.to_str().ok().and_then(|range| byte_range(range, length)).unwrap_or(Selection::Whole)
}

fn byte_range(range: &str, length: usize) -> Option<Selection> {
    let (unit, range) = range.split_once('=')?;
    let (first, last) = range.trim().split_once('-')?;
    if !unit.trim().eq_ignore_ascii_case("bytes") || length == 0 {
        return None;
    }
    let number = |digits: &str| -> Option<usize> {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        // A number that doesn't fit into `usize` is past the end.
        is_number.then(|| digits.parse().unwrap_or(usize::MAX))
    };
    if first.is_empty() {
        let count = number(last)?;
        return Some(if count == 0 {
            Selection::Outside
        } else {
            Selection::Part(length.saturating_sub(count)..length)
        });
    }
    let first = number(first)?;
    let last = if last.is_empty() { usize::MAX } else { number(last)? };
    if last < first {
        return None;
    }
    Some(if first >= length { Selection::Outside } else { Selection::Part(first..last.saturating_add(1).min(length)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(name: HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_static(value))])
    }

    #[test]
    fn tags_are_read_from_lists_and_foreign_ones_match_nothing() {
        let versions = |numbers: &[u64]| Some(Match::Versions(numbers.iter().copied().map(Version).collect()));
        let cases = [
            ("*", Some(Match::Any), Some(Match::Any)),
            ("\"5\"", versions(&[5]), versions(&[5])),
            ("5, \"6\",7", versions(&[5, 6, 7]), versions(&[5, 6, 7])),
            ("\"5\" , W/\"6\",,\"7\"", versions(&[5, 7]), versions(&[5, 6, 7])),
            ("\"abc\",\"a,b\", \"+5\", \"05\", \"\", \"99999999999999999999\"", versions(&[]), versions(&[])),
        ];
        for (text, strong, weak) in cases {
            let conditions = |name| preconditions(&header(name, text)).expect("a list of tags");
            assert_eq!(conditions(IF_MATCH).if_match, strong, "{text}");
            assert_eq!(conditions(IF_NONE_MATCH).if_none_match, weak, "{text}");
        }
        for bad in ["5 6", "5a", "W/5", "\"5", "5\"", "\"5\" \"6\"", "*, \"5\"", "w/\"5\"", "", "nonsense"] {
            assert!(preconditions(&header(IF_MATCH, bad)).is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn one_range_of_bytes_is_understood_and_everything_else_is_the_whole() {
        let cases = [
            ("bytes=0-3", Selection::Part(0..4)),
            ("bytes=4-", Selection::Part(4..10)),
            ("bytes=-3", Selection::Part(7..10)),
            ("bytes=-30", Selection::Part(0..10)),
            ("bytes=9-99999999999999999999999", Selection::Part(9..10)),
            ("bytes=10-", Selection::Outside),
            ("bytes=-0", Selection::Outside),
            ("bytes=3-2", Selection::Whole),
            ("bytes=0-1,3-4", Selection::Whole),
            ("lines=0-3", Selection::Whole),
            ("bytes=+1-3", Selection::Whole),
            ("bytes=-", Selection::Whole),
        ];
        for (text, expected) in cases {
            assert_eq!(selection(&header(RANGE, text), Version(1), 10), expected, "{text}");
        }
        assert_eq!(selection(&header(RANGE, "bytes=0-"), Version(1), 0), Selection::Whole);
        let mut headers = header(RANGE, "bytes=0-3");
        headers.insert(IF_RANGE, HeaderValue::from_static("\"1\""));
        assert_eq!(selection(&headers, Version(1), 10), Selection::Part(0..4));
        assert_eq!(selection(&headers, Version(2), 10), Selection::Whole, "another version was cut");
    }
}
