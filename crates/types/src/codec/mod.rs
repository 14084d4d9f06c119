//! The wire formats: datagrams, frames, and the limits under which bincode runs.
//!
//! Messages and stored types derive or implement bincode's traits where they are defined, in this crate and in
//! `jumpgate_core`. So the order of their fields and variants is part of the format. Outside of tests, only this module
//! starts bincode's encoder or decoder. An encoding has at most the length of a frame, 32 MiB. [`decode`] may claim
//! 16 KiB and 64 bytes for each byte of its input, 256 MiB at most. Only long messages may have 513 MiB, and claim twice
//! that. Tighter limits, such as a key's, are the types' own.
//!
//! Three layers, each of which refuses invalid input with a reason ([`CodecError`]):
//!
//! | file | what it holds |
//! |---|---|
//! | `bounded` | [`encode_into`], [`decode`]: values as bincode, with a limit on the decoder's memory |
//! | `by_hand` | [`PartWriter`], [`PartReader`]: a faster way to the same bytes, for frequent messages |
//! | [`datagram`] | the pulse plane: one header, one payload, one checksum in at most 1200 bytes |
//! | [`frame`] | the stream plane: a header of fixed size, then a payload of many messages |
//! | [`fragments`] | long messages, which travel in several frames |
//! | `header` | [`HeaderWriter`]: the headers of a connection's frames |
//! | `payload` | [`Payload`]: a frame's payload while it is built, without copies of large values |
//! | [`handshake`] | the beginning of a stream connection, if there are secrets |
//! | `keyring` | [`Keyring`]: the nodes' shared secrets and the keys derived from them |
//! | `envelope` | [`Envelope`], [`NameHash`]: sender, receiver and cluster |
//! | `fields` | integers of fixed width, for the headers |
//! | `error` | [`CodecError`] |
//!
//! Headers have fixed widths and are little-endian, so they can be checked first, and read in a packet dump. Payloads
//! use bincode's standard configuration: little-endian variable-length integers, and numbers for an enum's variants.
//!
//! Invariants:
//! - nothing is decoded before its checksum was verified, and its keyed code if there are secrets;
//! - a length is checked against its limit before memory is allocated, and the decoder's memory grows with the
//!   received bytes ([`decode`]);
//! - left-over bytes are an error, so two different byte strings never mean the same header;
//! - no input causes a panic.
//!
//! The CRC-32 checksum finds every single flipped bit and every burst of up to 32 bits. It protects against accidents,
//! not attackers. Against attackers, nodes with a shared secret add a *keyed code* (a message authentication code) to
//! every datagram and, after a [`handshake`], to every frame. Without a secret the bytes are the same except for that
//! code.
//!
//! The cores interpret the envelope: only they know which process and which cluster they belong to.

mod bounded;
mod by_hand;
pub mod datagram;
mod envelope;
mod error;
mod fields;
pub mod fragments;
pub mod frame;
pub mod handshake;
mod header;
mod keyring;
mod payload;

pub use bounded::{decode, encode_into, encoded_bytes};
pub use bounded::{decode_metered, decode_start};
pub use by_hand::{PartReader, PartWriter};
pub use envelope::{Envelope, NameHash};
pub use error::CodecError;
pub use frame::{Frame, FrameDecoder};
pub use header::HeaderWriter;
pub use keyring::{CODE_BYTES, Keyring, KeyringError, SECRET_BYTES_MIN, SECRETS_MAX, StreamKey};
pub use payload::Payload;
