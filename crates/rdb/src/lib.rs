//! Redis' format for data: the RDB files of Redis 6 to 8 and of Valkey, the payloads of `DUMP` and `RESTORE`, and the commands
//! in an append-only file or on their way to a replica.
//!
//! ```text
//! a file      REDIS0012 │ fields about the server │ database │ [expiry] type key value │ … │ FF │ CRC-64
//! a payload   type │ value │ version, 2 bytes │ CRC-64
//! ```
//!
//! The crate `rdb` skips streams, writes nothing, and reads neither Redis 8.8's files nor Valkey 9's.
//!
//! | file | contents |
//! |---|---|
//! | `file` | [`read`]: a whole file; [`read_start`]: one that commands may follow |
//! | [`commands`], [`manifest`] | those commands; the list of the parts of an append-only file |
//! | `author` | [`Author`]: whether a file is an export of jumpgate, and of which cluster |
//! | [`payload`] | one value with its checksum, in both directions |
//! | `scanner` | reads numbers and strings, and keeps the checksum |
//! | `packed` | listpacks, ziplists and sets of integers |
//! | `values` | the types of values |
//! | `templates` | hashes that share the names of their fields |
//! | `streams` | entries, groups and pending entries |
//! | `writer` | [`FileWriter`], and values in the forms that all servers since Redis 7 read |

mod author;
pub mod commands;
mod file;
pub mod manifest;
mod packed;
pub mod payload;
mod scanner;
mod streams;
mod templates;
mod values;
mod writer;

#[cfg(test)]
mod tests;

pub use author::Author;
pub use file::{Summary, begins, read, read_start};
use jumpgate_types::api::CollectionKind;
use jumpgate_types::api::members::Member;
pub use scanner::{Flaw, Receiver};
pub use writer::{FileWriter, Value};

/// The remark on a pending entry without an owner.
pub const RELEASED: &str = "entries that XNACK has released now belong to a consumer with an empty name";
/// The remark on a stream that remembers its producers.
pub const PRODUCERS: &str = "the IDs by which XADD IDMP knows repetitions are left out";

/// What a reader has found.
#[derive(Debug, PartialEq)]
pub enum Found {
    /// A key of this database begins. What follows belongs to it, up to `End`, `Gone` or `LeftOut`.
    Key(u64, Vec<u8>),
    /// Its value.
    String(Vec<u8>),
    /// One of its members.
    Member(CollectionKind, Member),
    /// A field of a hash that ends.
    ExpiringField(Member, Expiry),
    /// The code of a library of functions. It belongs to no key.
    Library(Vec<u8>),
    /// The key is complete.
    End(Option<Expiry>),
    /// The key was deleted while it was read.
    Gone,
    /// Why the key can't be stored.
    LeftOut(String),
    /// Data that is missing afterwards: of the key, or else of the source.
    Lost(String),
    /// A difference that loses no data.
    Remark(String),
}

/// When a key or a field ends, and when that was read, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// Its end.
    pub at_ms: u64,
    /// `None` if a file doesn't say when it was saved.
    pub read_at_ms: Option<u64>,
}
