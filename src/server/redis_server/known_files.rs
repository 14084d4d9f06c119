//! The list of Redis' files that the journal has begun with, or that the server has saved.
//!
//! ```text
//! dump.rdb
//!     saved 9f86…
//! appendonlydir
//!     found 2c26…
//! ```
//!
//! During a save a name is there twice, with the old and the new hash. Release 0.5.0 writes and reads only the names.

use std::fmt;

use blake3::Hash;

/// How a file came into the folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Found,
    Saved,
}

/// Names of files, each with its origin and the hash of its content, unless release 0.5.0 has listed it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KnownFiles(Vec<(String, Option<(Origin, Hash)>)>);

impl KnownFiles {
    /// Reads a list. A file whose hash is damaged is unknown.
    pub(super) fn parse(text: &str) -> Self {
        let mut files = Vec::new();
        for line in text.lines() {
            let Some(content) = line.strip_prefix('\t') else {
                files.push((line.to_owned(), None));
                continue;
            };
            let origin = if content.starts_with("saved ") { Origin::Saved } else { Origin::Found };
            let hash = content.split_once(' ').and_then(|(_, digits)| Hash::from_hex(digits).ok());
            if let Some(((name, _), hash)) = files.pop().zip(hash) {
                files.push((name, Some((origin, hash))));
            }
        }
        Self(files)
    }

    /// `None` if no file with this name and content is known.
    pub(super) fn origin(&self, name: &str, hash: Hash) -> Option<Origin> {
        let mut contents = self.0.iter().filter(|(known, _)| known == name).filter_map(|(_, content)| *content);
        contents.find_map(|(origin, known)| (known == hash).then_some(origin))
    }

    /// Whether release 0.5.0 has listed `name`.
    pub(super) fn has_only_name(&self, name: &str) -> bool {
        self.0.iter().any(|(known, content)| known == name && content.is_none())
    }

    pub(super) fn has_hashes(&self) -> bool {
        self.0.iter().any(|(_, content)| content.is_some())
    }

    /// The latest content of `name`.
    pub(super) fn last_hash(&self, name: &str) -> Option<Hash> {
        self.0.iter().rev().filter(|(known, _)| known == name).find_map(|(_, content)| Some(content.as_ref()?.1))
    }

    /// Whether any name is listed with this content.
    pub(super) fn has(&self, hash: Hash) -> bool {
        self.0.iter().any(|(_, content)| content.is_some_and(|(_, known)| known == hash))
    }

    /// Forgets the contents that aren't `wanted`.
    pub(super) fn retain(&mut self, wanted: impl Fn(Hash) -> bool) {
        self.0.retain(|(_, content)| content.is_none_or(|(_, hash)| wanted(hash)));
    }

    /// Adds a content of `name`, beside those that are known.
    pub(super) fn add(&mut self, name: &str, origin: Origin, hash: Hash) {
        self.0.push((name.to_owned(), Some((origin, hash))));
    }

    /// Makes this the only content of `name`.
    pub(super) fn replace(&mut self, name: &str, origin: Origin, hash: Hash) {
        self.0.retain(|(known, _)| known != name);
        self.add(name, origin, hash);
    }
}

impl fmt::Display for KnownFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, content)| match content {
            Some((Origin::Found, hash)) => writeln!(f, "{name}\n\tfound {hash}"),
            Some((Origin::Saved, hash)) => writeln!(f, "{name}\n\tsaved {hash}"),
            None => writeln!(f, "{name}"),
        })
    }
}
