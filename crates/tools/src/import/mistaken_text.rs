//! Notices text in `"value"` that happens to be base64, such as a UUID, an MD5 sum or a PIN. It is stored garbled.
//!
//! Exports must raise no doubt, and have no header that identifies them. But they write every line in one way. In such
//! a line, only a value that random bytes would hardly give is doubtful. A short word or number does come about by
//! chance, so it counts only if most values are like it.

use std::collections::BTreeSet;

use jumpgate_types::api::Key;
use jumpgate_types::api::json::{from_base64, is_doubtful, to_base64};
use serde_json::Value;

/// The longest value that is examined: a SHA-512 sum.
const TEXT_BYTES_MAX: usize = 128;
/// Random bytes give so many hexadecimal digits in base64 less than once in 10^11 values.
const SUM_DIGITS_MIN: usize = 24;
/// They give a number of this length about once in 10^9 values.
const NUMBER_DIGITS_MIN: usize = 12;
/// A sum has more different digits than this, and a bitmap of mostly zeros has fewer.
const SUM_VARIETY_MIN: usize = 6;

/// How a value was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    Text,
    Base64,
    /// Base64 of letters in mixed case, as random bytes often give. It counts only if all values are doubtful.
    OnlyLetters,
    /// A word or a number that an export could have written, or other base64 without padding outside of an export.
    PerhapsText,
    /// Base64 that was probably meant as text.
    ProbablyText,
}

impl Written {
    /// Judges the base64 `text` of `bytes`, which stands in the JSON `object`.
    pub(super) fn of_base64(text: &str, bytes: &[u8], object: &[u8]) -> Self {
        if text.is_empty() || text.len() > TEXT_BYTES_MAX || text.ends_with('=') {
            return Self::Base64;
        }
        let is_number = text.strip_prefix('+').unwrap_or(text).bytes().all(|byte| byte.is_ascii_digit());
        if !is_number && std::str::from_utf8(bytes).is_ok() {
            return Self::Base64;
        }
        let is_hexadecimal = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_sum = is_hexadecimal
            && text.len() >= SUM_DIGITS_MIN
            && text.bytes().collect::<BTreeSet<u8>>().len() >= SUM_VARIETY_MIN;
        if is_sum || is_number && text.len() >= NUMBER_DIGITS_MIN || to_base64(bytes) != text {
            return Self::ProbablyText;
        }
        let is_short_sum = is_hexadecimal && !text.bytes().any(|byte| byte.is_ascii_uppercase());
        let is_like_text = is_number || is_short_sum || is_word(text);
        match (is_like_text, has_form_of_export(object)) {
            (true, false) => Self::ProbablyText,
            (true, true) | (false, false) => Self::PerhapsText,
            (false, true) if is_doubtful(text, bytes) => Self::OnlyLetters,
            (false, true) => Self::Base64,
        }
    }

    /// Judges the members of the collection in `object`, which has no `offset`, and so is no line of an export.
    pub(super) fn of_members(object: &[u8]) -> Self {
        let line: Value = serde_json::from_slice(object).unwrap_or_default();
        let is_of_listing = line.get("version").is_some();
        let mut texts = line["members"].as_array().into_iter().flatten().filter_map(|member| member["value"].as_str());
        let is_text =
            |text: &str| from_base64(text).is_ok_and(|bytes| Self::of_base64(text, &bytes, b"") == Self::ProbablyText);
        if !is_of_listing && texts.any(is_text) { Self::ProbablyText } else { Self::Text }
    }
}

/// Whether `text` is like `blue`, `Anna`, `INFO` or `user1234`.
fn is_word(text: &str) -> bool {
    let letters = text.trim_end_matches(|letter: char| letter.is_ascii_digit()).as_bytes();
    let [first, rest @ ..] = letters else { return false };
    first.is_ascii_alphabetic() && rest.iter().all(u8::is_ascii_lowercase) || letters.iter().all(u8::is_ascii_uppercase)
}

/// Whether the key comes first, and no space stands around the value's name. So `export` and `list --json` write it.
fn has_form_of_export(object: &[u8]) -> bool {
    const VALUE: &[u8] = b",\"value\":\"";
    object.starts_with(b"{\"key") && object.windows(VALUE.len()).any(|window| window == VALUE)
}

/// The doubts about the values of one import.
#[derive(Default)]
pub(super) struct Doubts {
    in_base64: u64,
    doubtful: u64,
    /// Those of the doubtful values that are [`Written::OnlyLetters`].
    only_letters: u64,
    is_probable: bool,
    /// The line and the key of the first value with the strongest doubt.
    example: Option<(u64, Key)>,
}

impl Doubts {
    /// Counts the value of `key` in line `number`.
    pub(super) fn add(&mut self, number: u64, key: &Key, written: Written) {
        self.in_base64 += u64::from(written != Written::Text);
        if matches!(written, Written::Text | Written::Base64) {
            return;
        }
        self.doubtful += 1;
        self.only_letters += u64::from(written == Written::OnlyLetters);
        let is_probable = written == Written::ProbablyText;
        if self.example.is_none() || is_probable && !self.is_probable {
            self.example = Some((number, key.clone()));
        }
        self.is_probable |= is_probable;
    }

    /// The line and the text of a warning, if one is due. It shows no value, which may be a secret.
    pub(super) fn warning(&self) -> Option<(u64, String)> {
        let (number, key) = self.example.as_ref()?;
        let is_usual = self.doubtful == self.in_base64 || self.doubtful - self.only_letters > self.in_base64 / 2;
        if !self.is_probable && !is_usual {
            return None;
        }
        let what = match self.doubtful {
            1 => format!("the value of {key} was read as base64, but looks like text"),
            count => format!("{count} values, such as that of {key}, were read as base64, but look like text"),
        };
        Some((*number, format!("{what}; \"text\" instead of \"value\" stores text as it is")))
    }
}
