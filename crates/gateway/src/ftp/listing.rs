//! Folder entries in the formats of `LIST` and `MLSD`, their dates, and name patterns.

use std::time::{Duration, UNIX_EPOCH};

use crate::files::{DATE_MS_MAX, FolderEntry};

/// The supported facts of `MLSD` and `MLST` (RFC 3659, section 7.5).
pub(super) const FACTS: [&str; 4] = ["type", "size", "modify", "perm"];
/// The facts until a client chooses others.
pub(super) const USUAL_FACTS: &[&str] = &["type", "size", "modify"];

const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
/// `LIST` shows the time of younger entries and the year of older ones.
const HALF_A_YEAR_MS: u64 = 182 * 24 * 3600 * 1000;

/// A line of `LIST`, in the format of `ls -l`.
pub(super) fn line(found: &FolderEntry, may_write: bool, now_ms: u64) -> String {
    let (modified_ms, file) = (date(found).unwrap_or_default(), found.file.as_ref());
    let date = digits(modified_ms);
    let month = date[4..6].parse().ok().and_then(|month: usize| MONTHS.get(month - 1)).unwrap_or(&MONTHS[0]);
    let is_new = modified_ms.abs_diff(now_ms) < HALF_A_YEAR_MS;
    let when = if is_new { format!("{}:{}", &date[8..10], &date[10..12]) } else { format!(" {}", &date[..4]) };
    let rights = match (file, may_write) {
        (Some(_), true) => "-rw-r--r--",
        (Some(_), false) => "-r--r--r--",
        (None, true) => "drwxr-xr-x",
        (None, false) => "dr-xr-xr-x",
    };
    let (size, day) = (file.map_or(0, |file| file.size), date[6..8].trim_start_matches('0'));
    format!("{rights} 1 ftp ftp {size:>12} {month} {day:>2} {when} {}", found.name)
}

/// A line of `MLSD` with these facts.
pub(super) fn facts(found: &FolderEntry, facts: &[&str], may_write: bool) -> String {
    let is_file = found.file.is_some();
    let value = |fact: &str| match fact {
        "type" => if is_file { "file" } else { "dir" }.to_owned(),
        "size" => found.file.as_ref().map_or(0, |file| file.size).to_string(),
        "modify" => digits(date(found).unwrap_or_default()),
        _ if is_file => if may_write { "adfrw" } else { "r" }.to_owned(),
        _ => if may_write { "cdeflmp" } else { "el" }.to_owned(),
    };
    // Not every folder has a date.
    let known = facts.iter().filter(|fact| **fact != "modify" || date(found).is_some());
    format!("{} {}", known.map(|fact| format!("{fact}={};", value(fact))).collect::<String>(), found.name)
}

/// The date of the last change, if it is known.
pub(super) fn date(found: &FolderEntry) -> Option<u64> {
    found.file.as_ref().map(|file| file.modified_ms).or(found.folder_ms)
}

/// A date in the format of `MDTM`, in UTC: `20020717210715`.
pub(super) fn digits(ms: u64) -> String {
    let date = UNIX_EPOCH + Duration::from_millis(ms.min(DATE_MS_MAX));
    humantime::format_rfc3339_seconds(date).to_string().replace(|it: char| !it.is_ascii_digit(), "")
}

/// Parses such a date, without fractions of a second.
pub(super) fn from_digits(text: &str) -> Option<u64> {
    let part = |from, to| text.get(from..to);
    let (year, month, day) = (part(0, 4)?, part(4, 6)?, part(6, 8)?);
    let date = format!("{year}-{month}-{day}T{}:{}:{}Z", part(8, 10)?, part(10, 12)?, part(12, 14)?);
    let since = humantime::parse_rfc3339(&date).ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since.as_millis()).ok()
}

/// Splits off an option that clients send as if to `ls`: `-la docs`. Returns its letters and the rest.
pub(super) fn first_option(argument: &str) -> Option<(&str, &str)> {
    let (word, rest) = argument.split_once(' ').unwrap_or((argument, ""));
    let letters = word.strip_prefix('-').filter(|letters| !letters.contains(['/', '*', '?']))?;
    Some((letters, rest))
}

/// Whether `name` matches `pattern`, with `*` for any characters and `?` for one.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    // For each prefix of the name, whether the pattern so far matches it.
    let mut fits = vec![false; name.chars().count() + 1];
    fits[0] = true;
    for it in pattern.chars() {
        if it == '*' {
            let first = fits.iter().position(|fits| *fits).unwrap_or(fits.len());
            fits[first..].fill(true);
            continue;
        }
        let mut before = std::mem::take(&mut fits[0]);
        for (fits, character) in fits[1..].iter_mut().zip(name.chars()) {
            before = std::mem::replace(fits, before && (it == '?' || it == character));
        }
    }
    fits.ends_with(&[true])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Manifest;

    #[test]
    fn patterns_match_whole_names() {
        for (pattern, name) in [("*.txt", ".txt"), ("a?c", "aßc"), ("*a*b*", "xxaxaxbx"), ("*ab", "aab"), ("*", "")] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("*.txt", "a.txt.gz"), ("a?c", "ac"), ("", "a"), ("a", ""), ("?", ""), ("a*b", "ba")] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
        // This is slow in algorithms that backtrack.
        assert!(!matches(&"a*".repeat(500), &"a".repeat(499)));
    }

    #[test]
    fn dates_are_read_as_they_are_written() {
        let date = from_digits("20020717210715").expect("a date");
        assert_eq!((date, digits(date)), (1_026_940_035_000, "20020717210715".to_owned()));
        assert_eq!(from_digits("20020717210715.123"), Some(date));
        assert_eq!(digits(0), "19700101000000");
        assert_eq!(digits(u64::MAX), "99991231235959");
        for bad in ["", "2002", "20021317210715", "2002071721071x", "19600101000000", "２０02071721"] {
            assert_eq!(from_digits(bad), None, "{bad}");
        }
    }

    #[test]
    fn entries_are_lines() {
        let date = from_digits("20020707210715").expect("a date");
        let (etag, headers) = (String::new(), Default::default());
        let manifest = Manifest { size: 5, etag, content_type: None, headers, modified_ms: date, segments: vec![] };
        let file = FolderEntry { name: "a b".to_owned(), file: Some(manifest), folder_ms: None };
        assert_eq!(line(&file, true, date + 1), "-rw-r--r-- 1 ftp ftp            5 Jul  7 21:07 a b");
        assert_eq!(line(&file, false, 1 << 41), "-r--r--r-- 1 ftp ftp            5 Jul  7  2002 a b");
        assert_eq!(facts(&file, &FACTS, false), "type=file;size=5;modify=20020707210715;perm=r; a b");
        let folder = FolderEntry { name: "d".to_owned(), file: None, folder_ms: None };
        assert_eq!(line(&folder, true, 1 << 41), "drwxr-xr-x 1 ftp ftp            0 Jan  1  1970 d");
        assert_eq!(facts(&folder, USUAL_FACTS, true), "type=dir;size=0; d", "what isn't known isn't told");
        assert_eq!(facts(&folder, &[], true), " d");
    }
}
