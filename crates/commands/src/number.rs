//! Integers and decimal numbers in values.
//!
//! Decimal numbers are added in units of 10⁻¹⁷, so `0.1 + 0.2` is `0.3`. Too large ones are added as `f64`.

use jumpgate_types::api::Decimal;
use jumpgate_types::redis::Failure;

/// Digits after the point.
const DIGITS: u32 = 17;
const ONE: i128 = 10_i128.pow(DIGITS);
/// Smaller numbers are exact.
const EXACT_BELOW: i128 = 10_i128.pow(20) * ONE;
/// Longer texts are no numbers, as in Redis. So no command reads a large value to find that out.
pub const TEXT_BYTES_MAX: usize = (5 << 10) - 1;

/// Parses an integer in its shortest form, as nodes do when they count.
pub fn integer(text: &[u8]) -> Option<i64> {
    if text.len() > TEXT_BYTES_MAX { None } else { Decimal::parse_whole(text) }
}

/// The error for an argument or a value that [`integer`] refuses.
pub fn no_integer() -> Failure {
    Failure::generic("value is not an integer or out of range")
}

/// The sum of two decimal numbers. `None` if one of them or the sum isn't finite.
pub fn add(left: &str, right: &str) -> Option<String> {
    if let (Some(left), Some(right)) = (exact(left), exact(right)) {
        return Some(show(left + right));
    }
    let sum = float(left)? + float(right)?;
    sum.is_finite().then(|| sum.to_string())
}

/// The difference of two decimal numbers, as [`add`] gives a sum.
pub(crate) fn subtract(left: &str, right: &str) -> Option<String> {
    match right.strip_prefix('-') {
        Some(unsigned) => add(left, unsigned),
        None => add(left, &format!("-{}", right.trim_start_matches('+'))),
    }
}

/// Compares two texts that [`is_float`] accepts.
pub(crate) fn is_less(left: &str, right: &str) -> bool {
    match exact(left).zip(exact(right)) {
        Some((left, right)) => left < right,
        None => left.parse::<f64>().ok() < right.parse().ok(),
    }
}

/// The error for an argument or a value that is no floating-point number.
pub fn no_float() -> Failure {
    Failure::generic("value is not a valid float")
}

/// `text`, if [`is_float`] accepts it.
pub fn float_text(text: &[u8]) -> Option<&str> {
    str::from_utf8(Some(text).filter(|text| text.len() <= TEXT_BYTES_MAX)?).ok().filter(|text| is_float(text))
}

/// Whether `text` is a decimal number or an infinity. Redis has another error for adding the latter.
pub fn is_float(text: &str) -> bool {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    float(text).is_some() || ["inf", "infinity"].iter().any(|word| unsigned.eq_ignore_ascii_case(word))
}

/// Parses a decimal number such as `3`, `-0.5` or `5.0e3`.
pub fn float(text: &str) -> Option<f64> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b'-' | b'+' | b'e' | b'E'));
    text.parse().ok().filter(|number: &f64| is_number && number.is_finite())
}

/// The number in units of 10⁻¹⁷. `None` if it is too large or has more digits.
fn exact(text: &str) -> Option<i128> {
    float(text)?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let exponent: i32 = exponent.parse().ok()?;
    let (sign, digits) = match mantissa.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, mantissa.strip_prefix('+').unwrap_or(mantissa)),
    };
    let (before, after) = digits.split_once('.').unwrap_or((digits, ""));
    let after = after.trim_end_matches('0');
    let all = [before, after].concat();
    let all = all.trim_start_matches('0');
    let units: i128 = if all.is_empty() { 0 } else { all.parse().ok()? };
    let shift = i32::try_from(DIGITS).ok()?.checked_add(exponent)?.checked_sub(i32::try_from(after.len()).ok()?)?;
    let scale = 10_i128.checked_pow(u32::try_from(shift).ok()?);
    let units = if units == 0 { 0 } else { units.checked_mul(scale?)? };
    (units < EXACT_BELOW).then_some(sign * units)
}

fn show(units: i128) -> String {
    let (whole, part) = (units.unsigned_abs() / ONE.unsigned_abs(), units.unsigned_abs() % ONE.unsigned_abs());
    let sign = if units < 0 { "-" } else { "" };
    let text = format!("{sign}{whole}.{part:017}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The units in which Redis takes sizes.
const UNITS: [(&str, u64); 8] = [
    ("", 1),
    ("b", 1),
    ("k", 1000),
    ("kb", 1 << 10),
    ("m", 1_000_000),
    ("mb", 1 << 20),
    ("g", 1_000_000_000),
    ("gb", 1 << 30),
];

/// A size in Redis' units, as in redis.conf and `CONFIG SET`: `1k` is 1000, and `1kb` 1024.
#[must_use]
pub fn size_in_bytes(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len()));
    let (_, size) = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    digits.parse::<u64>().ok()?.checked_mul(*size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shortest_form_of_an_integer_is_accepted() {
        let numbers = ["0", "-1", "9223372036854775807", "-9223372036854775808"];
        assert_eq!(
            numbers.map(|text| integer(text.as_bytes()).map(|number| number.to_string())),
            numbers.map(|text| Some(text.to_owned()))
        );
        for text in ["", " 1", "1 ", "+1", "01", "-0", "1.0", "9223372036854775808", "a", "-"] {
            assert_eq!(integer(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn decimal_numbers_are_added_without_binary_rounding() {
        for (left, right, sum) in [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("1", "-1", "0"),
            ("-0.5", "0.25", "-0.25"),
            ("3", "1e-17", "3.00000000000000001"),
            ("+.5", "1.", "1.5"),
            ("99999999999999999999", "-0.5", "99999999999999999998.5"),
            ("1e300", "1", &1e300_f64.to_string()),
            ("0e999999999", "1", "1"),
        ] {
            assert_eq!(add(left, right).as_deref(), Some(sum), "{left} + {right}");
        }
        for text in ["", "a", "inf", "nan", "infinity", "1e999", "1 ", "0x10", "1e"] {
            assert_eq!(add(text, "1"), None, "{text}");
        }
        assert_eq!(add("1.7e308", "1.7e308"), None);
    }
}
