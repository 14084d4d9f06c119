//! Text files as people and programs save them: UTF-8, with or without a byte-order mark, or UTF-16 from Windows.

use std::borrow::Cow;
use std::path::Path;

use thiserror::Error;

/// The byte-order mark of UTF-8.
pub const MARK: [u8; 3] = [0xef, 0xbb, 0xbf];

/// Why bytes can't be read as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NotText {
    /// Another encoding, such as Windows-1252.
    #[error("it is not UTF-8; save the file as UTF-8")]
    OtherEncoding {
        /// The line, counted from 1.
        line: usize,
    },
    /// UTF-16 without a byte-order mark, or cut off.
    #[error("it is UTF-16, without its byte-order mark or damaged; save the file as UTF-8")]
    Utf16,
}

impl NotText {
    /// The line of the error, counted from 1.
    #[must_use]
    pub const fn line(self) -> usize {
        match self {
            Self::OtherEncoding { line } => line,
            Self::Utf16 => 1,
        }
    }
}

/// The bytes without a byte-order mark, and converted to UTF-8 if the mark says UTF-16. Other encodings stay as they
/// are.
#[must_use]
pub fn unmarked(bytes: &[u8]) -> Cow<'_, [u8]> {
    let utf16 = match bytes {
        [0xff, 0xfe, rest @ ..] => from_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => from_utf16(rest, u16::from_be_bytes),
        _ => None,
    };
    match utf16 {
        Some(text) => Cow::Owned(text.into_bytes()),
        None => Cow::Borrowed(bytes.strip_prefix(&MARK).unwrap_or(bytes)),
    }
}

/// The text of a file.
///
/// # Errors
/// If it is neither UTF-8 nor UTF-16 with a byte-order mark.
pub fn read(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let line = |valid: &[u8]| 1 + valid.iter().filter(|byte| **byte == b'\n').count();
    let other = |bytes: &[u8], error: std::str::Utf8Error| match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => NotText::Utf16,
        _ => NotText::OtherEncoding { line: line(&bytes[..error.valid_up_to()]) },
    };
    // In UTF-16, one byte of a Latin letter is zero.
    if matches!(bytes, [first, second, ..] if (*first == 0) != (*second == 0)) {
        return Err(NotText::Utf16);
    }
    match unmarked(bytes) {
        Cow::Borrowed(text) => std::str::from_utf8(text).map(Cow::Borrowed).map_err(|error| other(text, error)),
        Cow::Owned(text) => {
            String::from_utf8(text).map(Cow::Owned).map_err(|error| other(error.as_bytes(), error.utf8_error()))
        }
    }
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>();
    text.ok().filter(|_| rest.is_empty())
}

/// The first `chars_max` characters of a text that a client has chosen.
#[must_use]
pub fn shortened(text: &str, chars_max: usize) -> String {
    text.char_indices().nth(chars_max).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// The start of a client's text in quotes, for an error.
#[must_use]
pub fn quoted(text: &str) -> String {
    format!("{:?}", shortened(text, 100))
}

/// A file name for messages. If the user has given a secret instead of the name of its file, none of it is shown.
#[must_use]
pub fn file_name(path: &Path) -> String {
    let name = path.display().to_string();
    let is_word = |part: &str| part.len() >= 32 && part.bytes().all(|byte| byte.is_ascii_alphanumeric());
    if name.contains("-----BEGIN") || name.contains('\n') || name.starts_with("jgt_") || is_word(&name) {
        return "(this looks like the secret itself; give the name of a file that contains it)".to_owned();
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, mark: bool, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let mark = mark.then_some(0xfeff);
        mark.into_iter().chain(text.encode_utf16()).flat_map(bytes).collect()
    }

    #[test]
    fn marks_are_no_part_of_a_text() {
        let text = "Köln\r\n𝄞";
        let marked = [&MARK[..], text.as_bytes()].concat();
        for bytes in
            [text.as_bytes(), &marked, &utf16(text, true, u16::to_le_bytes), &utf16(text, true, u16::to_be_bytes)]
        {
            assert_eq!(read(bytes).as_deref(), Ok(text), "{bytes:?}");
            assert_eq!(*unmarked(bytes), *text.as_bytes(), "{bytes:?}");
        }
        assert_eq!(read(b"").as_deref(), Ok(""));
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        assert_eq!(read(b"a\nb\nK\xf6ln"), Err(NotText::OtherEncoding { line: 3 }));
        assert_eq!(*unmarked(b"K\xf6ln"), *b"K\xf6ln");
        let mut cut = utf16("ab", true, u16::to_le_bytes);
        cut.pop();
        for bytes in [cut, utf16("ab", false, u16::to_le_bytes), utf16("ab", false, u16::to_be_bytes)] {
            assert_eq!(read(&bytes), Err(NotText::Utf16), "{bytes:?}");
        }
    }

    #[test]
    fn a_secret_in_the_place_of_a_name_is_not_shown() {
        let key = "-----BEGIN PRIVATE KEY-----\\nMIGHAgEAMBMG\\n-----END PRIVATE KEY-----";
        for secret in [key, "jgt_8372f90e", "7c0e0e31c87112e33549e16f137cc321a62f6be5f11be0ed80bc05b721c53b91"] {
            assert!(file_name(Path::new(secret)).contains("the secret itself"), "{secret}");
        }
        for name in ["/run/jumpgate/secret", "keys/7c0e0e31c87112e33549e16f137cc321.key", "tokens"] {
            assert_eq!(file_name(Path::new(name)), name);
        }
    }
}
