//! The numbers of counters, which are added without rounding.

use std::fmt;

use bincode::{Decode, Encode};

/// The largest number of digits after the point.
const SCALE_MAX: u8 = 17;

/// A decimal number of up to 18 digits: `units` divided by ten to the power of `scale`. The fraction never ends with 0, so
/// equal numbers have equal fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Decimal {
    units: i64,
    scale: u8,
}

impl Decimal {
    /// Parses a number such as `42`, `-0.5` or `+3`, with white space around it. `None` if `text` is no such number or has
    /// too many digits.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text.trim_ascii()).ok()?;
        let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let digits = whole.strip_prefix(['-', '+']).unwrap_or(whole);
        let are_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        if !are_digits(digits) || !are_digits(fraction) {
            return None;
        }
        let fraction = fraction.trim_end_matches('0');
        let scale = u8::try_from(fraction.len()).ok().filter(|scale| *scale <= SCALE_MAX)?;
        Some(Self { units: format!("{whole}{fraction}").parse().ok()?, scale })
    }

    /// Parses a whole number in its shortest form: without a plus sign, spaces or leading zeros.
    #[must_use]
    pub fn parse_whole(text: &[u8]) -> Option<i64> {
        let text = std::str::from_utf8(text).ok()?;
        let digits = text.strip_prefix('-').unwrap_or(text);
        let is_plain = text == "0" || digits.starts_with(|first: char| ('1'..='9').contains(&first));
        text.parse().ok().filter(|_| is_plain)
    }

    /// The number, if it is a whole one.
    #[must_use]
    pub const fn to_whole(self) -> Option<i64> {
        if self.scale == 0 { Some(self.units) } else { None }
    }

    /// The whole number `units`.
    #[must_use]
    pub const fn whole(units: i64) -> Self {
        Self { units, scale: 0 }
    }

    /// The sum; `None` if it has too many digits.
    #[must_use]
    pub fn plus(self, other: Self) -> Option<Self> {
        let scale = self.scale.max(other.scale);
        let at = |number: Self| number.units.checked_mul(10_i64.checked_pow(u32::from(scale - number.scale))?);
        let mut sum = Self { units: at(self)?.checked_add(at(other)?)?, scale };
        while sum.scale > 0 && sum.units % 10 == 0 {
            sum = Self { units: sum.units / 10, scale: sum.scale - 1 };
        }
        Some(sum)
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, digits) = (if self.units < 0 { "-" } else { "" }, self.units.unsigned_abs().to_string());
        let scale = usize::from(self.scale);
        let digits = format!("{digits:0>width$}", width = scale + 1);
        let (whole, fraction) = digits.split_at(digits.len() - scale);
        let point = if scale > 0 { "." } else { "" };
        write!(f, "{sign}{whole}{point}{fraction}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<String> {
        Decimal::parse(text.as_bytes()).map(|number| number.to_string())
    }

    #[test]
    fn decimal_parses_plain_numbers_and_refuses_other_forms() {
        for (text, number) in
            [("5", "5"), ("+5", "5"), ("-0.50", "-0.5"), ("007", "7"), (" 3.0\r\n", "3"), ("0.05", "0.05"), ("-0", "0")]
        {
            assert_eq!(parse(text).as_deref(), Some(number), "{text:?}");
        }
        for text in
            ["", "-", ".5", "5.", "1e3", "1,5", "0x1", "--1", "1 2", "9223372036854775808", "0.123456789012345678"]
        {
            assert_eq!(parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn sums_are_exact_or_none() {
        let number = |text: &str| Decimal::parse(text.as_bytes()).expect("a number");
        let sum = |one, other| number(one).plus(number(other)).map(|sum| sum.to_string());
        assert_eq!(sum("0.1", "0.2").as_deref(), Some("0.3"));
        assert_eq!(sum("1.5", "0.5").as_deref(), Some("2"));
        assert_eq!(sum("-0.25", "0.2").as_deref(), Some("-0.05"));
        assert_eq!(sum("9223372036854775807", "1"), None);
        assert_eq!(sum("9223372036854775807", "0.1"), None);
        assert_eq!(number("1.5").plus(number("0.5")), Some(Decimal::whole(2)));
    }
}
