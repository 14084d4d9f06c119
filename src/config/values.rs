//! Parses durations, sizes, addresses and other values of settings. Each function returns the value, or a sentence that
//! says what is wrong and what is allowed.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use jumpgate_gateway::RedisPatience;
use jumpgate_types::base::{limits, parse_duration};

use super::read::Raw;

/// The highest port for the first node of a machine. It leaves a port for each further node.
const FIRST_PORT_MAX: u16 = u16::MAX - limits::NODES_MAX as u16;
/// The most names for Sentinel clients. `SENTINEL MASTERS` describes each of them, even to clients without a token.
const MASTER_NAMES_MAX: usize = 64;

/// A host and a port. The host is a name, an IPv4 address, or an IPv6 address without brackets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// A name or an address.
    pub host: String,
    /// 1 to 65535.
    pub port: u16,
}

impl Address {
    /// Whether the address can be reached only from its own machine.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let in_127 = || {
            let octets: Vec<_> = self.host.split('.').collect();
            octets.len() == 4 && octets[0] == "127" && octets.iter().all(|octet| octet.parse::<u8>().is_ok())
        };
        self.host.eq_ignore_ascii_case("localhost") || self.host == "::1" || in_127()
    }

    /// Whether two sockets on these addresses could conflict on the same machine.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.port == other.port && (self.host == other.host || self.is_any() || other.is_any())
    }

    /// Whether this is a wildcard address: `0.0.0.0` or `::`.
    pub(super) fn is_any(&self) -> bool {
        matches!(self.host.as_str(), "0.0.0.0" | "::")
    }

    fn read(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let host = match host.strip_prefix('[') {
            Some(inner) => inner.strip_suffix(']').filter(|inner| is_ipv6(inner))?,
            None => Some(host).filter(|host| is_host(host))?,
        };
        // `parse` alone would accept "+80".
        let port = Some(port).filter(|port| port.bytes().all(|byte| byte.is_ascii_digit()))?;
        let port = port.parse().ok().filter(|port| *port > 0)?;
        Some(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// The host of a URL, without its port and without the brackets of IPv6.
pub(super) fn host_of(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    match address.strip_prefix('[').and_then(|address| address.split_once(']')) {
        Some((host, _)) => host,
        None => address.split([':', '/']).next().unwrap_or(address),
    }
}

/// A rough check, enough to tell an IPv6 address from a typo. The rest is checked when the address is resolved.
fn is_ipv6(text: &str) -> bool {
    text.contains(':') && text.bytes().all(|byte| byte.is_ascii_hexdigit() || matches!(byte, b':' | b'.'))
}

pub(super) fn is_host(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

pub(super) fn address(raw: &Raw<'_>) -> Result<Address, String> {
    raw.as_text()
        .and_then(Address::read)
        .ok_or_else(|| format!(r#"{raw} is not an address; write host:port, such as "127.0.0.1:8501" or "n1:8501""#))
}

/// The FTP address of the first node of a machine. The other nodes use the next ports, so there must be enough of them.
pub(super) fn ftp_address(raw: &Raw<'_>) -> Result<Address, String> {
    let address = address(raw)?;
    if address.port <= FIRST_PORT_MAX {
        return Ok(address);
    }
    Err(format!("{raw} leaves no ports for further nodes of one machine; write one of at most {FIRST_PORT_MAX}"))
}

/// A port of the first node of a machine.
pub(super) fn first_port(raw: &Raw<'_>) -> Result<u16, String> {
    count(raw, FIRST_PORT_MAX)
        .map_err(|_| format!("{raw} is not a port; write a number from 1 to {FIRST_PORT_MAX}, without a host"))
}

/// A range of ports, including both ends.
pub(super) fn ports(raw: &Raw<'_>) -> Result<RangeInclusive<u16>, String> {
    let read = |text: &str| {
        let (first, last) = text.split_once('-')?;
        let number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?;
        let (first, last) = (number(first)?, number(last)?);
        (0 < first && first <= last).then_some(first..=last)
    };
    let refused =
        || format!("{raw} is not a range of ports; write the first and the last one, such as \"30000-30099\"");
    raw.as_text().and_then(read).ok_or_else(refused)
}

/// A name of a node or cluster. It appears in logs, file names and URLs.
pub(super) fn name(raw: &Raw<'_>) -> Result<String, String> {
    let is_name = |text: &&str| {
        (1..=64).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
    };
    raw.as_text()
        .filter(is_name)
        .map(str::to_owned)
        .ok_or_else(|| format!("{raw} is not a name; write 1 to 64 letters, digits, dots, hyphens or underscores"))
}

/// The id of one of the nodes, which have the `known` ids.
pub(super) fn node_id<'a>(raw: &Raw<'_>, known: impl Iterator<Item = &'a String>) -> Result<String, String> {
    let known: Vec<&str> = known.map(String::as_str).collect();
    let id = raw.as_text().filter(|id| known.contains(id));
    id.map(str::to_owned).ok_or_else(|| format!("{raw} is no node; the nodes are {}", known.join(", ")))
}

/// A URL without a slash at its end, because paths are appended to it.
pub(super) fn base_url(raw: &Raw<'_>) -> Result<String, String> {
    let read = |text: &str| {
        let text = text.strip_suffix('/').unwrap_or(text);
        let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"))?;
        (is_host(rest) || Address::read(rest).is_some()).then(|| text.to_owned())
    };
    raw.as_text().and_then(read).ok_or_else(|| {
        format!(r#"{raw} is not a base URL; write http://host:port or https://host:port, without a path"#)
    })
}

/// Prefixes of keys. The empty one must be written out, so that an empty variable or `[]` doesn't mean all keys.
pub(super) fn prefixes(raw: &Raw<'_>) -> Result<Vec<String>, String> {
    let is_none = matches!(raw, Raw::Text(text) if ["", "[]"].contains(&text.trim()));
    let prefixes = raw.as_list().ok_or_else(|| format!("{raw} is not a list of prefixes, such as [\"semaphore:\"]"))?;
    Ok(prefixes.into_iter().filter(|_| !is_none).map(str::to_owned).collect())
}

/// Names for Sentinel clients. Spaces and commas separate them in messages and in `INFO`.
pub(super) fn master_names(raw: &Raw<'_>) -> Result<Vec<String>, String> {
    let is_name = |name: &&str| {
        (1..=256).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
    };
    let names =
        raw.as_list().filter(|names| (1..=MASTER_NAMES_MAX).contains(&names.len()) && names.iter().all(is_name));
    names.map(|names| names.into_iter().map(str::to_owned).collect()).ok_or_else(|| {
        format!(r#"{raw} is not a list of names; write 1 to {MASTER_NAMES_MAX} without spaces, such as ["mymaster"]"#)
    })
}

pub(super) fn hosts(raw: &Raw<'_>) -> Result<Vec<String>, String> {
    let hosts = raw.as_list().filter(|hosts| hosts.iter().all(|host| is_host(host)));
    hosts.map(|hosts| hosts.into_iter().map(str::to_owned).collect()).ok_or_else(|| {
        let example = match raw {
            Raw::Text(_) => r#""store.example.org, store""#,
            _ => r#"["store.example.org"]"#,
        };
        format!("{raw} is not a list of host names; write them without ports, such as {example}")
    })
}

/// The origins of web pages, as browsers write them.
pub(super) fn origins(raw: &Raw<'_>) -> Result<Vec<String>, String> {
    let example = r#"such as "https://app.example.org" or "http://localhost:3000""#;
    if matches!(raw, Raw::Text(text) if ["", "[]"].contains(&text.trim())) {
        return Ok(Vec::new());
    }
    let texts = raw.as_list().ok_or_else(|| format!("{raw} is not a list of origins, {example}"))?;
    let refusal =
        |text: &str| format!("{text:?} is not an origin; name each one, without a path or wildcards, {example}");
    texts.into_iter().map(|text| origin(text).ok_or_else(|| refusal(text))).collect()
}

/// `scheme://host[:port]` in lower case, without a default port. Apps have schemes of their own, such as `capacitor`.
fn origin(text: &str) -> Option<String> {
    let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
    let (scheme, authority) = text.split_once("://")?;
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => (host, Some(port.parse::<u16>().ok()?)),
        _ => (authority, None),
    };
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if !is_host(scheme) || scheme == "file" || !bracketed.map_or_else(|| is_host(host), is_ipv6) {
        return None;
    }
    Some(match (scheme, port) {
        ("http", Some(80)) | ("https", Some(443)) | (_, None) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    })
}

pub(super) fn path(raw: &Raw<'_>) -> Result<PathBuf, String> {
    match raw {
        Raw::Text(text) if text.contains("-----BEGIN ") => {
            Err("this is what a file in PEM holds; write the name of that file instead".to_owned())
        }
        Raw::Text(text) if !text.is_empty() => Ok(PathBuf::from(text)),
        _ => Err(format!("{raw} is not a file name; write a path in quotes")),
    }
}

/// A whole number from 1 to `most`.
pub(super) fn count<T: TryFrom<u64> + PartialOrd + fmt::Display>(raw: &Raw<'_>, most: T) -> Result<T, String> {
    let number = raw.as_number().filter(|number| *number > 0).and_then(|number| T::try_from(number).ok());
    number
        .filter(|number| *number <= most)
        .ok_or_else(|| format!("{raw} is not allowed; write a whole number from 1 to {most}"))
}

/// A duration from 1 ms to a day.
pub(super) fn duration(raw: &Raw<'_>) -> Result<Duration, String> {
    const SHORTEST: Duration = Duration::from_millis(1);
    const LONGEST: Duration = Duration::from_secs(24 * 60 * 60);
    let written = raw.as_text().and_then(|text| humantime::parse_duration(text).ok());
    let duration = written.ok_or_else(|| {
        format!(r#"{raw} is not a duration; write a number with ms, s, m or h, such as "250ms" or "10s""#)
    })?;
    if (SHORTEST..=LONGEST).contains(&duration) {
        Ok(duration)
    } else {
        let months = raw.as_text().and_then(|text| parse_duration(text).err());
        let months = months.map_or_else(String::new, |reason| format!(": {reason}"));
        Err(format!("{raw} is out of range{months}; write a duration from 1ms to 24h"))
    }
}

/// How long a Redis command may wait.
pub(super) fn patience(raw: &Raw<'_>) -> Result<Duration, String> {
    let time = Some(duration(raw)?).filter(|time| RedisPatience::RANGE.contains(time));
    time.ok_or_else(|| format!("{raw} is out of range; write a duration from 1500ms to 60s"))
}

/// The time limit of a script. It is bounded because other commands wait for a script, and no command waits longer than
/// a minute.
pub(super) fn script_time(raw: &Raw<'_>) -> Result<Duration, String> {
    let range = Duration::from_millis(50)..=Duration::from_secs(30);
    Some(duration(raw)?)
        .filter(|time| range.contains(time))
        .ok_or_else(|| format!("{raw} is out of range; write a duration from 50ms to 30s"))
}

/// Like [`patience`], for a list of `NAME=TIME` with the names of tokens.
pub(super) fn token_patience(raw: &Raw<'_>) -> Result<BTreeMap<String, Duration>, String> {
    // The error doesn't quote the value, because someone may have written a token instead of its name.
    let wrong = || r#"write the names of tokens with times from 1500ms to 60s, such as ["workers=30s"]"#.to_owned();
    let read = |item: &str| {
        let (name, time) = item.rsplit_once('=').filter(|(name, _)| !name.trim().is_empty())?;
        Some((name.trim().to_owned(), patience(&Raw::Text(time.trim())).ok()?))
    };
    let items = raw.as_list().ok_or_else(wrong)?;
    items.into_iter().filter(|item| !item.is_empty()).map(|item| read(item).ok_or_else(wrong)).collect()
}

const UNITS: [(&str, u32); 3] = [("GiB", 30), ("MiB", 20), ("KiB", 10)];

/// A size in bytes, in `range`.
pub(super) fn size(raw: &Raw<'_>, range: RangeInclusive<u64>) -> Result<u64, String> {
    let written = raw.as_number().or_else(|| {
        let text = raw.as_text()?.to_ascii_lowercase();
        let text = text.strip_suffix('b').unwrap_or(&text);
        let is_unit = |unit: &str| text.strip_suffix(&unit[..2].to_ascii_lowercase());
        let (digits, shift) = UNITS.iter().find_map(|(unit, shift)| Some((is_unit(unit)?, *shift)))?;
        scaled(digits.trim_end(), shift)
    });
    let size = written.ok_or_else(|| {
        format!(r#"{raw} is not a size; write a number of bytes or one with KiB, MiB or GiB, such as "8MiB""#)
    })?;
    if range.contains(&size) {
        Ok(size)
    } else {
        Err(format!(
            "{raw} is out of range; write a size from {} to {}",
            show_size(*range.start()),
            show_size(*range.end())
        ))
    }
}

/// `digits`, possibly with a fraction, times 2^`shift`.
fn scaled(digits: &str, shift: u32) -> Option<u64> {
    let Some((whole, fraction)) = digits.split_once('.') else {
        return digits.parse::<u64>().ok()?.checked_mul(1 << shift);
    };
    let is_number = |text: &str| (1..=9).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number(whole) || !is_number(fraction) {
        return None;
    }
    let tenths = 10_u128.pow(fraction.len() as u32);
    let scaled = (whole.parse::<u128>().ok()? * tenths + fraction.parse::<u128>().ok()?) << shift;
    u64::try_from(scaled / tenths).ok()
}

/// A size in the largest unit that divides it.
pub(super) fn show_size(bytes: u64) -> String {
    let unit = UNITS.iter().find(|(_, shift)| bytes > 0 && bytes.is_multiple_of(1 << shift));
    unit.map_or_else(|| bytes.to_string(), |(unit, shift)| format!("{}{unit}", bytes >> shift))
}

/// The meaning of one of a few words, in upper or lower case.
pub(super) fn choice<T: Copy>(raw: &Raw<'_>, choices: &[(&str, T)]) -> Result<T, String> {
    let chosen = choices.iter().find(|(word, _)| raw.as_text().is_some_and(|text| text.eq_ignore_ascii_case(word)));
    chosen.map(|(_, meaning)| *meaning).ok_or_else(|| {
        let words: Vec<String> = choices.iter().map(|(word, _)| format!("{word:?}")).collect();
        format!("{raw} is not allowed; write {}", words.join(" or "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_and_shown() {
        for text in ["127.0.0.1:8501", "n1:1", "a_b.example.org:65535", "[::1]:80", "[fe80::1]:7501"] {
            let address = address(&Raw::Text(text)).expect(text);
            assert_eq!(address.to_string(), text);
        }
        let bad = [
            "",
            "n1",
            ":80",
            "n1:",
            "n1:0",
            "n1:65536",
            "n1:+80",
            "n1:http",
            "::1:80",
            "[n1]:80",
            "a b:80",
            "http://n1:80",
        ];
        for text in bad {
            assert!(address(&Raw::Text(text)).is_err(), "{text:?} was read as an address");
        }
        assert!(address(&Raw::Number(80)).is_err());
    }

    #[test]
    fn loopback_is_what_no_other_machine_reaches() {
        let table = [
            ("127.0.0.1:1", true),
            ("127.9.9.9:1", true),
            ("localhost:1", true),
            ("[::1]:1", true),
            ("0.0.0.0:1", false),
            ("127.example.org:1", false),
            ("127.0.0.evil:1", false),
            ("n1:1", false),
        ];
        for (text, expected) in table {
            assert_eq!(address(&Raw::Text(text)).expect(text).is_loopback(), expected, "{text}");
        }
    }

    #[test]
    fn sizes_are_read_and_shown() {
        let table = [
            ("1KiB", 1024),
            ("8MiB", 8 << 20),
            ("2 GiB", 2 << 30),
            ("1000", 1000),
            ("1536KiB", 3 << 19),
            ("1.5GiB", 3 << 29),
            ("2gib", 2 << 30),
            ("256Mi", 256 << 20),
            (" 500 ", 500),
        ];
        for (text, bytes) in table {
            assert_eq!(size(&Raw::Text(text), 1..=u64::MAX), Ok(bytes), "{text}");
            assert_eq!(size(&Raw::Text(&show_size(bytes)), 1..=u64::MAX), Ok(bytes), "{text}");
        }
        assert_eq!(show_size(3 << 19), "1536KiB");
        for text in
            ["", "KiB", "8MB", "8M", "-1KiB", "1.GiB", ".5GiB", "1.5", "1,5GiB", "+5", "99999999999999GiB", "8MiB8"]
        {
            assert!(size(&Raw::Text(text), 0..=u64::MAX).is_err(), "{text:?} was read as a size");
        }
    }
}
