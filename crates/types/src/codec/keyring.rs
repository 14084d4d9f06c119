//! The nodes' shared secrets and the keys derived from them.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thiserror::Error;

use super::CodecError;
use crate::base::text;

/// The length of keyed codes in datagrams and frames: 128 bits.
pub const CODE_BYTES: usize = 16;
/// The shortest secret: 128 random bits, or 64 in hexadecimal.
pub const SECRET_BYTES_MIN: usize = 16;
/// The most secrets at once. Replacing a secret needs two. The number is limited because a foreign datagram is checked
/// against each.
pub const SECRETS_MAX: usize = 8;

/// The contexts for deriving keys, which are part of the formats. Each plane has its own keys, so no message of one
/// plane can be replayed on the other.
const PULSE_CONTEXT: &str = "jumpgate 2026 pulse plane: codes of datagrams";
const STREAM_CONTEXT: &str = "jumpgate 2026 stream plane: handshakes and codes of frames";

/// The valid secrets, as the keys derived from them (BLAKE3: O'Connor et al., 2020). The first one signs, all verify.
/// So a secret can be replaced at runtime: append the new one on every node, then swap them, then remove the old one.
///
/// With an empty keyring nothing is signed, and signed messages are refused.
///
/// Version 0.1.0 treats a byte-order mark before a secret, and a comment after it, as part of the secret. So that a
/// cluster can be upgraded node by node, this older reading of a line is also valid. A node signs with the reading of
/// the last message that it verified.
///
/// The secrets themselves aren't kept, and no key is ever printed.
#[derive(Clone, Default)]
pub struct Keyring {
    secrets: Vec<Secret>,
    /// Whether the last verified message was signed with the older reading.
    hears_older: Arc<AtomicBool>,
}

impl PartialEq for Keyring {
    fn eq(&self, other: &Self) -> bool {
        self.secrets == other.secrets
    }
}

impl Eq for Keyring {}

/// One line of the file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Secret {
    keys: Keys,
    /// The reading of version 0.1.0, if it differs.
    older: Option<Keys>,
}

/// The keys of one secret.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Keys {
    pulse: [u8; 32],
    stream: StreamKey,
}

/// The key of one secret for the stream plane. A connection keeps it to identify its secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct StreamKey([u8; 32]);

/// Why a secret file is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum KeyringError {
    /// The file has no secret.
    #[error("it holds no secret; write one a line, made by `openssl rand -hex 32` for example")]
    Empty,
    /// A secret is too short.
    #[error(
        "line {line} holds a secret of {bytes} bytes; at least {SECRET_BYTES_MIN} are needed, made by \
         `openssl rand -hex 32` for example"
    )]
    TooShort {
        /// The line, counted from 1.
        line: usize,
        /// The secret's length.
        bytes: usize,
    },
    /// The file has too many secrets.
    #[error("it holds more than {SECRETS_MAX} secrets; two are enough to replace one")]
    TooMany,
}

impl Keyring {
    /// Parses one secret a line; the first one signs. White space around a line, blank lines, comments, a byte-order
    /// mark and repetitions have no effect.
    ///
    /// # Errors
    /// If there is no secret, one is too short, or there are too many.
    pub fn parse(text: &[u8]) -> Result<Self, KeyringError> {
        let mut keyring = Self::default();
        let unmarked = text::unmarked(text);
        let lines = |text| <[u8]>::split(text, |byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        for (nth, (line, older)) in lines(&unmarked).zip(lines(text)).enumerate() {
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            let secret = without_comment(line);
            if secret.len() < SECRET_BYTES_MIN {
                return Err(KeyringError::TooShort { line: nth + 1, bytes: secret.len() });
            }
            let keys = Keys::of(secret);
            if keyring.secrets.iter().any(|known| known.keys == keys) {
                continue;
            }
            if keyring.secrets.len() == SECRETS_MAX {
                return Err(KeyringError::TooMany);
            }
            keyring.secrets.push(Secret { keys, older: (older != secret).then(|| Keys::of(older)) });
        }
        if keyring.is_empty() { Err(KeyringError::Empty) } else { Ok(keyring) }
    }

    /// Whether there is no secret.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.secrets.is_empty()
    }

    /// The number of secrets.
    #[must_use]
    pub fn len(&self) -> usize {
        self.secrets.len()
    }

    /// Whether the secret of `key` is still valid.
    #[must_use]
    pub fn holds(&self, key: &StreamKey) -> bool {
        self.readings().any(|(keys, _)| keys.stream == *key)
    }

    /// Whether the secret of `key` is the one that signs.
    #[must_use]
    pub fn signs_with(&self, key: &StreamKey) -> bool {
        self.signing_key() == Some(*key)
    }

    pub(super) fn signing_key(&self) -> Option<StreamKey> {
        self.signing().map(|keys| keys.stream)
    }

    /// The valid key with which `parts` have this code.
    pub(super) fn find_signer(&self, parts: &[&[u8]], code: &[u8; 32]) -> Result<StreamKey, CodecError> {
        let signer = self.find(|keys| keys.stream.verifies(parts, code));
        signer.map(|keys| keys.stream).ok_or(CodecError::BadCode)
    }

    /// The code of a datagram; `None` without a secret.
    pub(super) fn pulse_code(&self, bytes: &[u8]) -> Option<[u8; CODE_BYTES]> {
        self.signing().map(|keys| truncated(&blake3::keyed_hash(&keys.pulse, bytes)))
    }

    /// Whether `code` is the code of `bytes` with any of the secrets.
    pub(super) fn verifies_pulse(&self, bytes: &[u8], code: [u8; CODE_BYTES]) -> bool {
        self.find(|keys| is_code(&blake3::keyed_hash(&keys.pulse, bytes), code)).is_some()
    }

    /// The keys of all secrets, then those of their older readings.
    fn readings(&self) -> impl Iterator<Item = (&Keys, bool)> {
        let older = self.secrets.iter().filter_map(|secret| secret.older.as_ref());
        self.secrets.iter().map(|secret| (&secret.keys, false)).chain(older.map(|keys| (keys, true)))
    }

    fn signing(&self) -> Option<&Keys> {
        let first = self.secrets.first()?;
        let older = first.older.as_ref().filter(|_| self.hears_older.load(Ordering::Relaxed));
        Some(older.unwrap_or(&first.keys))
    }

    /// The keys that signed a message. The answer uses the same reading.
    fn find(&self, is_signer: impl Fn(&Keys) -> bool) -> Option<&Keys> {
        let (keys, is_older) = self.readings().find(|(keys, _)| is_signer(keys))?;
        self.hears_older.store(is_older, Ordering::Relaxed);
        Some(keys)
    }
}

/// A line without its comment. If too little would remain, `#` is part of the secret.
fn without_comment(line: &[u8]) -> &[u8] {
    let comment = line.windows(2).position(|pair| pair[0].is_ascii_whitespace() && pair[1] == b'#');
    let secret = comment.map_or(line, |at| line[..at].trim_ascii_end());
    if secret.len() < SECRET_BYTES_MIN { line } else { secret }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} secrets)", self.len())
    }
}

impl fmt::Debug for StreamKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StreamKey(…)")
    }
}

impl Keys {
    fn of(secret: &[u8]) -> Self {
        let stream = StreamKey(blake3::derive_key(STREAM_CONTEXT, secret));
        Self { pulse: blake3::derive_key(PULSE_CONTEXT, secret), stream }
    }
}

impl StreamKey {
    /// The keyed hash of all `parts`.
    pub(super) fn hash<'a>(&self, parts: impl IntoIterator<Item = &'a [u8]>) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        for part in parts {
            hasher.update(part);
        }
        hasher.finalize()
    }

    /// A key derived from this one and `parts`.
    pub(super) fn derive(&self, parts: &[&[u8]]) -> Self {
        Self(*self.hash(parts.iter().copied()).as_bytes())
    }

    /// Whether `code` is the keyed hash of `parts`, in constant time.
    pub(super) fn verifies(&self, parts: &[&[u8]], code: &[u8; 32]) -> bool {
        // Comparing hashes, unlike comparing arrays, takes constant time.
        self.hash(parts.iter().copied()) == blake3::Hash::from_bytes(*code)
    }
}

/// The part of a hash that is used as a code.
pub(super) fn truncated(hash: &blake3::Hash) -> [u8; CODE_BYTES] {
    let mut code = [0; CODE_BYTES];
    code.copy_from_slice(&hash.as_bytes()[..CODE_BYTES]);
    code
}

/// Whether `code` is the code of `hash`, in constant time.
pub(super) fn is_code(hash: &blake3::Hash, code: [u8; CODE_BYTES]) -> bool {
    let padded = |code: [u8; CODE_BYTES]| {
        let mut bytes = [0; 32];
        bytes[..CODE_BYTES].copy_from_slice(&code);
        blake3::Hash::from_bytes(bytes)
    };
    padded(truncated(hash)) == padded(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_lines_and_the_first_one_signs() {
        let text = b"# ours\n\n  correct horse battery staple \r\n0123456789abcdef\ncorrect horse battery staple\n";
        let keyring = Keyring::parse(text).expect("two secrets");
        assert_eq!(keyring.len(), 2, "one that comes twice counts once");
        let [first, second] =
            [&b"correct horse battery staple"[..], b"0123456789abcdef"].map(|line| Keyring::parse(line).expect("one"));
        let code = keyring.pulse_code(b"x").expect("there are secrets");
        assert!(first.verifies_pulse(b"x", code) && !second.verifies_pulse(b"x", code));
        let code = second.pulse_code(b"x").expect("there is a secret");
        assert!(keyring.verifies_pulse(b"x", code), "all verify");
        assert!(!keyring.verifies_pulse(b"y", code) && !Keyring::default().verifies_pulse(b"x", code));
        let keys = |keyring: &Keyring| keyring.signing_key().expect("there is a secret");
        assert!(keyring.signs_with(&keys(&first)) && keyring.holds(&keys(&second)));
        assert!(!keyring.signs_with(&keys(&second)) && !second.holds(&keys(&first)));
        assert!(Keyring::default().is_empty() && Keyring::default().pulse_code(b"x").is_none());
    }

    #[test]
    fn a_mark_and_comments_are_no_part_of_a_secret() {
        let parse = |text: &str| Keyring::parse(text.as_bytes()).map(|keyring| keyring.signing_key().expect("one"));
        let secret = parse("0123456789abcdef").expect("one secret");
        for text in [
            "\u{feff}0123456789abcdef\r\n",
            "\u{feff}# ours, since March\r\n0123456789abcdef",
            "0123456789abcdef  # ours",
        ] {
            assert!(parse(text) == Ok(secret), "{text:?}");
        }
        let utf16: Vec<u8> = "\u{feff}0123456789abcdef\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(Keyring::parse(&utf16).expect("one secret").signs_with(&secret));
        assert!(parse("\u{feff}# ours, since March\r\n") == Err(KeyringError::Empty), "a comment lets nodes in");
        assert!(parse("hunter2 # since March").is_ok_and(|key| key != secret), "too short without what is behind it");
    }

    /// Version 0.1.0 signs and verifies with the whole line only.
    #[test]
    fn a_node_answers_an_older_one_with_the_older_reading() {
        let older = Keys::of(b"0123456789abcdef  # ours");
        let code = |keys: &Keys| truncated(&blake3::keyed_hash(&keys.pulse, b"x"));
        let keyring = Keyring::parse(b"0123456789abcdef  # ours\n").expect("one secret");
        let plain = Keys::of(b"0123456789abcdef");
        assert!(keyring.pulse_code(b"x") == Some(code(&plain)));
        assert!(keyring.verifies_pulse(b"x", code(&older)) && keyring.holds(&older.stream));
        assert!(keyring.pulse_code(b"x") == Some(code(&older)) && keyring.signs_with(&older.stream));
        assert!(!keyring.verifies_pulse(b"y", code(&plain)) && keyring.signs_with(&older.stream));
        assert!(keyring.verifies_pulse(b"x", code(&plain)) && keyring.signs_with(&plain.stream));
    }

    #[test]
    fn short_missing_or_too_many_secrets_are_refused() {
        assert_eq!(Keyring::parse(b"\n# nothing\n  \n"), Err(KeyringError::Empty));
        let error = Keyring::parse(b"# ours\n0123456789abcdef\nfifteen letters\n").expect_err("the third is short");
        assert_eq!(error, KeyringError::TooShort { line: 3, bytes: 15 });
        assert!(error.to_string().starts_with("line 3 holds a secret of 15 bytes; at least 16 are needed"), "{error}");
        let many = |count: u8| (0..count).map(|nth| format!("a secret, number {nth}\n")).collect::<String>();
        assert_eq!(Keyring::parse(many(8).as_bytes()).map(|keyring| keyring.len()), Ok(8));
        assert_eq!(Keyring::parse(many(9).as_bytes()), Err(KeyringError::TooMany));
    }

    #[test]
    fn nothing_of_a_secret_is_printed() {
        let keyring = Keyring::parse(b"correct horse battery staple").expect("one secret");
        let key = keyring.signing_key().expect("one secret");
        assert_eq!(format!("{keyring:?} {key:?}"), "Keyring(1 secrets) StreamKey(…)");
    }

    #[test]
    fn the_keys_of_the_two_planes_differ() {
        let keys = Keys::of(b"correct horse battery staple");
        assert_ne!(keys.pulse, keys.stream.0);
    }
}
