//! Floating-point numbers as C and Redis write, read and round them.

use jumpgate_types::redis::Reply;

/// Drops the fraction as C does on x86-64: what doesn't fit becomes the lowest integer.
pub fn truncate(number: f64) -> i64 {
    if number < -(i64::MIN as f64) { number as i64 } else { i64::MIN }
}

/// The text of a number in a command or a reply, as in Redis 7.2: the fewest digits that give the same number again.
pub fn shortest(number: f64) -> String {
    if !number.is_finite() {
        return not_finite(number).to_owned();
    }
    if number.abs() <= (1_u64 << 62) as f64 && number == (number as i64) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = split(&scientific);
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let decimals = digits - 1 - exponent;
    let is_plain = if decimals <= 0 { exponent < digits + 7 } else { decimals < 7 || exponent.abs() < 4 };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// A score or another number as a reply.
pub fn reply(number: f64) -> Reply {
    let text = if number == 0.0 && number.is_sign_negative() { "-0".to_owned() } else { shortest(number) };
    Reply::Double(text.into_bytes().into())
}

/// C's `%.*g`, for a precision of 1 to 17.
pub fn general(number: f64, precision: i32) -> String {
    if !number.is_finite() {
        return not_finite(number).to_owned();
    }
    if number != 0.0 && number == (number as i64) as f64 && number.abs() < 10_f64.powi(precision) {
        return (number as i64).to_string();
    }
    let trimmed = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.to_owned()
    };
    let scientific = format!("{number:.*e}", precision as usize - 1);
    let (mantissa, exponent) = split(&scientific);
    if (-4..precision).contains(&exponent) {
        trimmed(&format!("{number:.*}", (precision - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", trimmed(mantissa))
    }
}

fn not_finite(number: f64) -> &'static str {
    match number {
        f64::INFINITY => "inf",
        f64::NEG_INFINITY => "-inf",
        _ => "nan",
    }
}

fn split(scientific: &str) -> (&str, i32) {
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((scientific, "0"));
    (mantissa, exponent.parse().unwrap_or(0))
}

/// Whether `text` begins with `word`, in upper or lower case.
pub fn begins_with(text: &[u8], word: &str) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
}

/// Parses a score or a weight. It is no NaN, and nothing stands around it.
pub fn parse(text: &[u8]) -> Option<f64> {
    // Most scores are counts or times, and so many digits are exact.
    if (1..=15).contains(&text.len()) && text.iter().all(u8::is_ascii_digit) {
        return Some(text.iter().fold(0, |number, digit| 10 * number + i64::from(digit - b'0')) as f64);
    }
    parse_whole(text).filter(|number| !is_out_of_range(text, *number))
}

/// Parses a bound of scores. As in C, blanks may come first, a NUL ends it, and an empty text is 0.
pub fn parse_leniently(text: &[u8]) -> Option<f64> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    if text.is_empty() { Some(0.0) } else { parse_whole(text.trim_ascii_start()) }
}

/// Whether `text` has become `number` only because it is too large or too small.
pub(crate) fn is_out_of_range(text: &[u8], number: f64) -> bool {
    let exponent = if text.iter().any(|byte| byte.eq_ignore_ascii_case(&b'x')) { b'p' } else { b'e' };
    let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&exponent));
    number.is_infinite() && text.iter().any(u8::is_ascii_digit)
        || number == 0.0 && mantissa.any(|byte| byte.is_ascii_hexdigit() && *byte != b'0')
}

fn parse_whole(text: &[u8]) -> Option<f64> {
    parse_start(text).filter(|(number, length)| *length == text.len() && !number.is_nan()).map(|(number, _)| number)
}

/// The number at the start of `text`, and its length, like C's `strtod`.
pub fn parse_start(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let rest = &text[sign..];
    let words = [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)];
    let word = words.into_iter().find(|(word, _)| begins_with(rest, word)).map(|(word, number)| (number, word.len()));
    let (number, length) = word.or_else(|| hexadecimal(rest)).or_else(|| decimal(rest))?;
    Some((if text[0] == b'-' { -number } else { number }, sign + length))
}

fn decimal(text: &[u8]) -> Option<(f64, usize)> {
    let mantissa = mantissa_length(text, u8::is_ascii_digit)?;
    let length = mantissa + exponent_length(&text[mantissa..], "e");
    Some((str::from_utf8(&text[..length]).ok()?.parse().ok()?, length))
}

fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let text = text.get(2..).filter(|_| begins_with(text, "0x"))?;
    let (mantissa, rest) = text.split_at(mantissa_length(text, u8::is_ascii_hexdigit)?);
    let exponent = &rest[..exponent_length(rest, "p")];
    let power: f64 = exponent.get(1..).and_then(|digits| str::from_utf8(digits).ok()?.parse().ok()).unwrap_or(0.0);
    let digits = mantissa.iter().filter_map(|digit| char::from(*digit).to_digit(16));
    let whole = digits.fold(0.0, |sum, digit| sum * 16.0 + f64::from(digit));
    let decimals = mantissa.iter().rev().position(|byte| *byte == b'.').unwrap_or(0);
    let number = if whole == 0.0 { 0.0 } else { whole * (power - 4.0 * decimals as f64).exp2() };
    Some((number, 2 + mantissa.len() + exponent.len()))
}

/// The length of at least one digit with at most one point.
fn mantissa_length(text: &[u8], is_digit: fn(&u8) -> bool) -> Option<usize> {
    let digits = |from: usize| text[from..].iter().take_while(|byte| is_digit(byte)).count();
    let whole = digits(0);
    let decimals = (text.get(whole) == Some(&b'.')).then(|| digits(whole + 1));
    (whole + decimals.unwrap_or(0) > 0).then(|| whole + decimals.map_or(0, |decimals| 1 + decimals))
}

fn exponent_length(text: &[u8], letter: &str) -> usize {
    if !begins_with(text, letter) {
        return 0;
    }
    let start = 1 + usize::from(matches!(text.get(1), Some(b'+' | b'-')));
    match text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count() {
        0 => 0,
        digits => start + digits,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_score_is_read_and_written_as_redis_does() {
        let again = |text: &str| parse(text.as_bytes()).map(shortest);
        for text in ["0.1", "-inf", "1700000000.123456", "4503599627370496", "1e+25", "1e-7", "1.23456e-4", "5e-324"] {
            assert_eq!(again(text).as_deref(), Some(text));
        }
        for text in ["0", "007", "999999999999999", "9007199254740993", "99999999999999999999"] {
            assert_eq!(parse(text.as_bytes()), text.parse().ok(), "{text}");
        }
        assert_eq!((again("0x1p4").as_deref(), again("0e999").as_deref()), (Some("16"), Some("0")));
        for text in ["", " 1", "1 ", "nan", "1e999", "1e-999", "1e", "(1"] {
            assert_eq!(again(text), None, "{text}");
        }
        let bounds = ["", " 1", "1e999", "1 "].map(|text| parse_leniently(text.as_bytes()));
        assert_eq!(bounds, [Some(0.0), Some(1.0), Some(f64::INFINITY), None]);
    }
}
