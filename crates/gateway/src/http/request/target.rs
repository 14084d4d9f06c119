//! Parses request targets: paths, percent-encoded keys and query parameters.
//!
//! Decoding happens once and is strict: a `%` without two hexadecimal digits is an error. Guessing would give one key
//! two spellings, or two keys one spelling.

use std::borrow::Cow;
use std::time::Duration;

use jumpgate_types::api::json::from_base64;
use jumpgate_types::base::{limits, parse_duration};

use crate::http::problem::Problem;

/// The default size of a page.
const LIMIT_DEFAULT: u32 = 1000;
const OF_EVERY_WRITE: [&str; 2] = ["timeout", "sync"];

/// Whether a `+` is itself (in a path) or a space (in a query, as in HTML forms).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plus {
    Itself,
    Space,
}

/// Whether `path` is `root` or below it.
pub(crate) fn is_below(root: &str, path: &str) -> bool {
    path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The text before and after the first ASCII `separator`; without one, all of it and nothing. For short texts this is
/// cheaper than `split_once`.
pub(crate) fn split_at_byte(text: &str, separator: u8) -> (&str, &str) {
    text.bytes().position(|byte| byte == separator).map_or((text, ""), |at| (&text[..at], &text[at + 1..]))
}

/// Decodes `raw`.
///
/// # Errors
/// The offset of the first `%` without two hexadecimal digits.
pub(crate) fn percent_decode(raw: &str, plus: Plus) -> Result<Cow<'_, [u8]>, usize> {
    let raw = raw.as_bytes();
    let is_special = |byte: u8| byte == b'%' || (plus == Plus::Space && byte == b'+');
    let Some(first) = raw.iter().position(|&byte| is_special(byte)) else {
        return Ok(Cow::Borrowed(raw));
    };
    let mut decoded = Vec::with_capacity(raw.len());
    decoded.extend_from_slice(&raw[..first]);
    let mut at = first;
    while let Some(&byte) = raw.get(at) {
        match byte {
            b'%' => {
                let digits = (raw.get(at + 1).and_then(hexadecimal), raw.get(at + 2).and_then(hexadecimal));
                let (Some(high), Some(low)) = digits else {
                    return Err(at);
                };
                decoded.push(high << 4 | low);
                at += 3;
            }
            b'+' if plus == Plus::Space => {
                decoded.push(b' ');
                at += 1;
            }
            _ => {
                decoded.push(byte);
                at += 1;
            }
        }
    }
    Ok(Cow::Owned(decoded))
}

fn hexadecimal(digit: &u8) -> Option<u8> {
    char::from(*digit).to_digit(16).map(|value| value as u8)
}

/// The parameters of a query. Reads ignore unknown ones. A repeated one is an error, because it is ambiguous.
#[derive(Clone, Copy)]
pub(crate) struct Query<'a>(pub(crate) &'a str);

impl<'a> Query<'a> {
    /// The names and values, still encoded.
    fn pairs(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let mut pair = "";
            while pair.is_empty() && !rest.is_empty() {
                (pair, rest) = split_at_byte(rest, b'&');
            }
            (!pair.is_empty()).then(|| split_at_byte(pair, b'='))
        })
    }

    /// Refuses parameters that aren't `allowed`, for requests where a typo would be dangerous.
    pub(crate) fn only(self, allowed: &[&str]) -> Result<(), Problem> {
        for (raw, _) in self.pairs() {
            let name = decode(raw, raw)?;
            if !allowed.iter().any(|allowed| *allowed.as_bytes() == *name) {
                let name = String::from_utf8_lossy(&name);
                return Err(Problem::bad_request(format!(
                    "unknown parameter {name:?}; allowed are {}",
                    allowed.join(", ")
                )));
            }
        }
        Ok(())
    }

    /// Refuses the parameters that a write wouldn't obey. It has its `own`, and those of every write. Names that begin with `_`
    /// pass, because libraries add them to defeat caches.
    pub(crate) fn only_of_write(self, own: &[&str]) -> Result<(), Problem> {
        let allowed = || own.iter().chain(&OF_EVERY_WRITE).copied();
        for (raw, _) in self.pairs() {
            let name = decode(raw, raw)?;
            if !name.starts_with(b"_") && !allowed().any(|allowed| *allowed.as_bytes() == *name) {
                let name = String::from_utf8_lossy(&name);
                let advice = advice_for(&name.to_lowercase(), &allowed().collect::<Vec<_>>());
                return Err(Problem::bad_request(format!(
                    "unknown parameter {name:?}, so nothing was written; {advice}"
                )));
            }
        }
        match self.text("sync")?.as_deref() {
            None | Some("always") => Ok(()),
            Some(other) => Err(Problem::bad_request(format!("sync={other} is unknown; did you mean sync=always?"))),
        }
    }

    /// Whether the parameter `name` has this `value`, whatever is wrong with the rest of the query.
    pub(crate) fn has(self, name: &str, value: &str) -> bool {
        let is = |encoded, text: &str| decode(encoded, name).is_ok_and(|decoded| *decoded == *text.as_bytes());
        self.pairs().any(|(key, found)| is(key, name) && is(found, value))
    }

    /// The decoded bytes of the parameter `name`.
    pub(crate) fn bytes(self, name: &str) -> Result<Option<Cow<'a, [u8]>>, Problem> {
        let mut found = None;
        for (key, value) in self.pairs() {
            if *decode(key, key)? != *name.as_bytes() {
                continue;
            }
            if found.is_some() {
                return Err(Problem::bad_request(format!("the parameter {name} is given twice")));
            }
            found = Some(decode(value, name)?);
        }
        Ok(found)
    }

    /// The text of the parameter `name`.
    pub(crate) fn text(self, name: &str) -> Result<Option<Cow<'a, str>>, Problem> {
        let not_text = || Problem::bad_request(format!("the parameter {name} is not UTF-8"));
        match self.bytes(name)? {
            None => Ok(None),
            Some(Cow::Borrowed(bytes)) => {
                std::str::from_utf8(bytes).map(|text| Some(Cow::Borrowed(text))).map_err(|_| not_text())
            }
            Some(Cow::Owned(bytes)) => {
                String::from_utf8(bytes).map(|text| Some(Cow::Owned(text))).map_err(|_| not_text())
            }
        }
    }

    /// The parameter `limit`, from 1 to [`limits::PAGE_ITEMS_MAX`]. An empty one counts as missing.
    pub(crate) fn limit(self) -> Result<u32, Problem> {
        let Some(text) = self.text("limit")?.filter(|text| !text.is_empty()) else { return Ok(LIMIT_DEFAULT) };
        let limit = text.parse().ok().filter(|limit| (1..=limits::PAGE_ITEMS_MAX as u32).contains(limit));
        limit.ok_or_else(|| {
            let limit_max = limits::PAGE_ITEMS_MAX;
            Problem::bad_request(format!("limit={text} is not a number from 1 to {limit_max}"))
        })
    }

    /// The parameter `cursor`, decoded by `read`. It is base64, so a space in it is a `+` that wasn't encoded.
    pub(crate) fn cursor<T>(self, read: impl Fn(Vec<u8>) -> Option<T>) -> Result<Option<T>, Problem> {
        let Some(text) = self.text("cursor")?.filter(|text| !text.is_empty()) else { return Ok(None) };
        let end = from_base64(&text.replace(' ', "+")).ok().and_then(read);
        let none =
            || Problem::bad_request("the cursor doesn't come from a listing; leave it out to start at the beginning");
        end.map(Some).ok_or_else(none)
    }

    /// The parameter `name` as a switch; false by default.
    pub(crate) fn switch(self, name: &str) -> Result<bool, Problem> {
        // Python writes True.
        match self.text(name)?.map(|text| text.to_ascii_lowercase()).as_deref() {
            None | Some("false" | "0") => Ok(false),
            Some("true" | "1") => Ok(true),
            Some(other) => Err(Problem::bad_request(format!("{name}={other} is neither true nor false"))),
        }
    }

    /// The parameter `name` as a duration of at least one millisecond ("30s", "1h 30min").
    pub(crate) fn duration(self, name: &str) -> Result<Option<Duration>, Problem> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };
        match parse_duration(&text) {
            Ok(duration) if duration.is_zero() => {
                Err(Problem::bad_request(format!("{name}={text} is zero; it must be at least 1ms")))
            }
            Ok(duration) => Ok(Some(duration.max(Duration::from_millis(1)))),
            Err(error) => Err(Problem::bad_request(format!(
                "{name}={text} is not a duration ({error}); write it like 250ms, 30s or 2h"
            ))),
        }
    }
}

/// What a write's sender has probably meant by the unknown parameter `name`.
fn advice_for(name: &str, allowed: &[&str]) -> String {
    let means_expiry = matches!(name, "ex" | "px" | "exat" | "pxat") || name.contains("expir") || name.contains("ttl");
    let similar = allowed.iter().find(|allowed| strsim::damerau_levenshtein(name, allowed) <= allowed.len() / 3);
    match (name, similar) {
        _ if means_expiry && allowed.contains(&"ttl") => "did you mean ttl, as in ttl=30s?".to_owned(),
        ("db" | "database", _) => "the path names the database, as in /v1/db/1/kv/KEY".to_owned(),
        ("dry_run" | "dry-run" | "dryrun", _) => "only the operations below /v1/admin have a dry_run".to_owned(),
        ("nx" | "xx" | "cas", _) => "conditions are the headers If-None-Match and If-Match".to_owned(),
        (_, Some(similar)) => format!("did you mean {similar}?"),
        (_, None) => format!("this request takes {}", allowed.join(", ")),
    }
}

fn decode<'a>(raw: &'a str, name: &str) -> Result<Cow<'a, [u8]>, Problem> {
    percent_decode(raw, Plus::Space).map_err(|at| {
        Problem::bad_request(format!(
            "in the query, at {name}: the % at {at} is not followed by two hexadecimal digits"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_is_decoded_once_and_strictly() {
        let decode = |raw| percent_decode(raw, Plus::Itself).map(Cow::into_owned);
        assert_eq!(decode("a//b/../c+d"), Ok(b"a//b/../c+d".to_vec()));
        assert_eq!(decode("a%2Fb%2fc%25%32%46"), Ok(b"a/b/c%2F".to_vec()), "decoded more or less than once");
        assert_eq!(decode("ab%"), Err(2));
        assert_eq!(decode("ab%4"), Err(2));
        assert_eq!(decode("%41%4g"), Err(3));
        assert_eq!(decode("%+1"), Err(0), "a sign is not a digit");
        assert_eq!(percent_decode("a+b%2B", Plus::Space).map(Cow::into_owned), Ok(b"a b+".to_vec()));
    }

    #[test]
    fn parameters_are_found_by_their_decoded_names() {
        let query = Query("&limit=5&pre%66ix=a%26b&values=true&empty");
        assert_eq!(query.text("prefix").ok().flatten().as_deref(), Some("a&b"));
        assert_eq!(query.text("empty").ok().flatten().as_deref(), Some(""));
        assert!(matches!(query.switch("values"), Ok(true)));
        assert!(matches!(Query("values=True").switch("values"), Ok(true)));
        assert!(matches!(Query("values=FALSE").switch("values"), Ok(false)));
        assert!(matches!(query.text("absent"), Ok(None)));
        assert!(Query("a=1&a=2").text("a").is_err(), "a parameter given twice was taken");
        assert!(Query("a=%zz").text("a").is_err() && Query("a=%ff").text("a").is_err());
    }

    #[test]
    fn where_it_matters_a_misspelt_parameter_is_refused() {
        let allowed = ["dry_run", "timeout"];
        for good in ["", "&", "dry_run=true", "timeout=1s&dry%5Frun=1"] {
            assert!(Query(good).only(&allowed).is_ok(), "{good} was refused");
        }
        for bad in ["dryrun=true", "dry_run=true&x", "=", "dry_run%20=1", "%zz"] {
            assert!(Query(bad).only(&allowed).is_err(), "{bad} was accepted");
        }
    }

    #[test]
    fn durations_are_written_with_units_and_never_zero() {
        assert_eq!(Query("ttl=30s").duration("ttl").ok().flatten(), Some(Duration::from_secs(30)));
        assert_eq!(Query("ttl=5us").duration("ttl").ok().flatten(), Some(Duration::from_millis(1)));
        for bad in ["ttl=0s", "ttl=", "ttl=30", "ttl=-5s", "ttl=soon", "ttl=5M", "ttl=99999999999999999999s"] {
            assert!(Query(bad).duration("ttl").is_err(), "{bad} was accepted");
        }
    }
}
