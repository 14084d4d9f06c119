//! Tells an export of jumpgate from other RDB files, by the fields at their start.

use crate::file::FIELD;

/// The field with the id of the exported cluster. Redis skips the fields that it doesn't know.
pub(crate) const CLUSTER_FIELD: &[u8] = b"jumpgate-cluster";

/// The program that has written an RDB file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Author {
    /// The file is an export of the cluster with this id.
    Cluster(String),
    /// `jumpgate export`, which hasn't named its cluster. Releases up to 0.6.0 never do.
    UnknownCluster,
    /// Redis, or jumpgate for a save.
    Other,
}

impl Author {
    /// So many of a file's first bytes show its author.
    pub const START_BYTES: u64 = 128;

    /// The author of the file that begins with `start`.
    #[must_use]
    pub fn of(start: &[u8]) -> Self {
        let Some((header, mut fields)) = start.split_first_chunk::<9>() else { return Self::Other };
        // Redis begins with its version.
        if take_field(&mut fields, b"ctime").is_none() {
            return Self::Other;
        }
        match take_field(&mut fields, CLUSTER_FIELD) {
            Some(id) => Self::Cluster(String::from_utf8_lossy(id).into_owned()),
            None if header == b"REDIS0010" => Self::UnknownCluster,
            None => Self::Other,
        }
    }

    /// When jumpgate began to write the file that begins with `start`, in Unix seconds. `None` for a file of Redis.
    #[must_use]
    pub fn began_unix_s(start: &[u8]) -> Option<u64> {
        let (_, mut fields) = start.split_first_chunk::<9>()?;
        str::from_utf8(take_field(&mut fields, b"ctime")?).ok()?.parse().ok()
    }
}

/// Takes the next field if it has this `name`, and returns its value. Both are so short that one byte has their length.
fn take_field<'a>(fields: &mut &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let (length, rest) = fields.strip_prefix(&[FIELD, name.len() as u8])?.strip_prefix(name)?.split_first()?;
    let (value, rest) = rest.split_at_checked(usize::from(*length))?;
    *fields = rest;
    Some(value)
}
