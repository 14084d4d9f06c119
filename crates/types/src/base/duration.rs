//! Durations as people write them: `250ms`, `30s`, `1h 30min`.

use std::time::Duration;

/// Parses a duration.
///
/// # Errors
/// If `text` is no duration, or uses the unit `M`. That would mean months, where people mean minutes.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // Programs write this form. humantime takes only 584 years in it, and a key may live longer.
    if let Some(Ok(ms)) = text.strip_suffix("ms").map(str::parse) {
        return Ok(Duration::from_millis(ms));
    }
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    match with_minutes(text) {
        Some(minutes) => Err(format!("M stands for months; write {minutes:?} for minutes")),
        None => Ok(duration),
    }
}

/// The same text with `m` for each unit `M`; `None` if there is no such unit.
fn with_minutes(text: &str) -> Option<String> {
    if !text.contains('M') {
        return None;
    }
    let is_unit = |at: usize| {
        let is_letter = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphabetic);
        let bytes = text.as_bytes();
        bytes[at] == b'M' && !is_letter(bytes.get(at + 1)) && !is_letter(at.checked_sub(1).and_then(|at| bytes.get(at)))
    };
    let minutes = text.char_indices().map(|(at, character)| if is_unit(at) { 'm' } else { character });
    Some(minutes.collect::<String>()).filter(|minutes| minutes != text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn months_are_never_taken_for_minutes() {
        for (written, minutes) in [("5M", "5m"), ("1h30M", "1h30m"), ("1M 5s", "1m 5s")] {
            let error = parse_duration(written).expect_err(written);
            assert!(error.contains(&format!("{minutes:?}")), "{error}");
        }
        assert_eq!(parse_duration("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(parse_duration("33197904000000ms"), Ok(Duration::from_secs(33_197_904_000)));
        assert_eq!(parse_duration("1h 30min 250ms"), Ok(Duration::from_millis(5_400_250)));
        assert_eq!(parse_duration("2months"), humantime::parse_duration("2M").map_err(|error| error.to_string()));
        assert!(parse_duration("soon").is_err() && parse_duration("5").is_err());
    }
}
