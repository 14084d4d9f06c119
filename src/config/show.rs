//! Formats the values of settings as TOML. Each function returns an `Option`, so that it can serve as the `show` of a
//! setting's row.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use super::values::show_size;

pub(super) fn text(text: impl Display) -> Option<String> {
    Some(toml::Value::String(text.to_string()).to_string())
}

pub(super) fn number(number: impl Display) -> Option<String> {
    Some(number.to_string())
}

pub(super) fn duration(duration: Duration) -> Option<String> {
    text(humantime::format_duration(duration))
}

pub(super) fn size(bytes: u64) -> Option<String> {
    text(show_size(bytes))
}

pub(super) fn path(path: &Path) -> Option<String> {
    text(path.display())
}

pub(super) fn ports(ports: &RangeInclusive<u16>) -> Option<String> {
    text(format_args!("{}-{}", ports.start(), ports.end()))
}

pub(super) fn list(items: &[String]) -> Option<String> {
    let items: Vec<String> = items.iter().filter_map(text).collect();
    Some(format!("[{}]", items.join(", ")))
}

/// The word for `meaning`.
pub(super) fn choice<T: PartialEq>(meaning: T, choices: &[(&str, T)]) -> Option<String> {
    let (word, _) = choices.iter().find(|(_, known)| *known == meaning).expect("every choice has its word");
    text(word)
}
