//! Reads the files of secrets, tokens and certificates: once at the start, then regularly, so that they can be replaced
//! at runtime.

use std::fs::Metadata;
use std::io::{self, Read as _};
use std::path::Path;

use tokio::io::AsyncReadExt as _;

/// Forbidden permissions of a secret file: any for others, and writing for the group.
const SECRET: u32 = 0o027;
/// Forbidden permissions of a public file: writing for others.
const PUBLIC: u32 = 0o002;
/// The largest file, except for tokens files.
pub(super) const FILE_BYTES_MAX: u64 = 64 << 10;

/// Which users may read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Privacy {
    /// The owner and perhaps the group.
    Secret,
    /// Every user.
    Public,
}

/// Why a file can't be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error("{0}")]
    System(#[from] io::Error),
    #[error("it is not a file")]
    NoFile,
    #[error("it is larger than {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    #[error(
        "its mode is {mode:03o}: other users of this machine could read or replace it, and act as a node; make it 600, or 640 \
         if a group has to read it"
    )]
    TooOpen {
        /// The permission bits.
        mode: u32,
    },
    #[error("its mode is {mode:03o}: every user of this machine could replace it; make it 644")]
    Replaceable {
        /// The permission bits.
        mode: u32,
    },
}

/// Reads a file of at most `bytes_max` at the start of the process. Blocks.
pub(super) fn load(path: &Path, privacy: Privacy, bytes_max: u64) -> Result<Vec<u8>, FileError> {
    // Check before opening: opening a pipe would block.
    check(&std::fs::metadata(path)?, privacy, bytes_max)?;
    let mut text = Vec::new();
    std::fs::File::open(path)?.take(bytes_max).read_to_end(&mut text)?;
    Ok(text)
}

/// Like [`load`], without blocking.
pub(super) async fn read(path: &Path, privacy: Privacy, bytes_max: u64) -> Result<Vec<u8>, FileError> {
    check(&tokio::fs::metadata(path).await?, privacy, bytes_max)?;
    let mut text = Vec::new();
    tokio::fs::File::open(path).await?.take(bytes_max).read_to_end(&mut text).await?;
    Ok(text)
}

fn check(metadata: &Metadata, privacy: Privacy, bytes_max: u64) -> Result<(), FileError> {
    if !metadata.is_file() {
        return Err(FileError::NoFile);
    }
    if metadata.len() > bytes_max {
        return Err(FileError::TooLarge { bytes_max });
    }
    let mode = mode(metadata);
    match privacy {
        Privacy::Secret if mode & SECRET != 0 => Err(FileError::TooOpen { mode }),
        Privacy::Public if mode & PUBLIC != 0 => Err(FileError::Replaceable { mode }),
        _ => Ok(()),
    }
}

#[cfg(unix)]
fn mode(metadata: &Metadata) -> u32 {
    use std::os::unix::fs::PermissionsExt as _;
    metadata.permissions().mode() & 0o777
}

/// Other systems have no such bits; the operator is responsible for the permissions.
#[cfg(not(unix))]
const fn mode(_: &Metadata) -> u32 {
    0
}

/// Accepts a value after two equal reads, so that a half-written file never takes effect.
#[derive(Debug)]
pub(super) struct Debounce<T>(Option<T>);

impl<T: PartialEq> Debounce<T> {
    pub(super) const fn new() -> Self {
        Self(None)
    }

    /// Returns `found` if the previous read found the same value.
    pub(super) fn confirm(&mut self, found: T) -> Option<T> {
        if self.0.as_ref() == Some(&found) {
            self.0 = None;
            return Some(found);
        }
        self.0 = Some(found);
        None
    }

    /// Forgets the previous read.
    pub(super) fn forget(&mut self) {
        self.0 = None;
    }
}

/// Reports a problem once, and again only if it changes.
#[derive(Debug, Default)]
pub(super) struct LastWarning(Option<String>);

impl LastWarning {
    /// Whether this message is new.
    pub(super) fn is_new(&mut self, message: &str) -> bool {
        let is_new = self.0.as_deref() != Some(message);
        if is_new {
            self.0 = Some(message.to_owned());
        }
        is_new
    }

    /// Notes that the problem is solved, so that it is reported if it returns.
    pub(super) fn settle(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_accepted_after_two_equal_reads() {
        let mut twice = Debounce::new();
        let found = [1, 2, 1, 1].map(|found| twice.confirm(found));
        assert_eq!(found, [None, None, None, Some(1)]);
        assert_eq!(twice.confirm(2), None);
        twice.forget();
        assert_eq!(twice.confirm(2), None);
    }

    #[test]
    fn the_same_complaint_is_made_once() {
        let mut last_warning = LastWarning::default();
        assert_eq!(["a", "a", "b", "a"].map(|message| last_warning.is_new(message)), [true, false, true, true]);
        last_warning.settle();
        assert!(last_warning.is_new("a"));
    }
}
