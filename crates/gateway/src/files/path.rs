//! Paths of files and folders: their validation, and their keys.
//!
//! A path is what a person types: names between slashes. It is checked and never corrected, because two spellings of
//! one file could have two different permissions. If a protocol has its own rules, such as `CWD ..` in FTP, its adapter
//! resolves them first.

use std::fmt;

use jumpgate_types::api::{FILES, Key, KeyError, RESERVED};
use thiserror::Error;

/// The prefix of manifests.
pub(super) const PREFIX: &str = FILES;

/// Why a path is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PathError {
    /// It is empty, or names a folder instead of a file.
    #[error("the path names a folder; a file's name doesn't end with a slash and isn't empty")]
    NoFile,
    /// Two slashes in a row, or one at the beginning.
    #[error("the path has an empty part; write one slash between two parts and none at the beginning")]
    EmptyPart,
    /// `.` or `..`.
    #[error("the path has the part {0:?}, which is not allowed")]
    Dots(String),
    /// A control character, or one that is reserved.
    #[error("the path has the character {0:?}, which is not allowed")]
    Character(char),
    /// Not UTF-8.
    #[error("the path is not UTF-8 (first bad byte at {0})")]
    NotUtf8(usize),
    /// It is too long: the path and its prefix must fit into a key.
    #[error(transparent)]
    Key(#[from] KeyError),
}

/// The path of a file: names with `/` between them. No name is empty, `.` or `..`, or has a control character.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FilePath(String);

/// The path of a folder. The root's is empty. All others follow the rules for files and end with a slash.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FolderPath(String);

/// The path of a file or a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TreePath {
    /// A path without a slash at its end.
    File(FilePath),
    /// A path with a slash at its end, or the empty path.
    Folder(FolderPath),
}

impl TreePath {
    /// Parses a path. With its prefix it may have `key_bytes_max` bytes.
    ///
    /// # Errors
    /// If it is invalid.
    pub fn new(bytes: &[u8], key_bytes_max: usize) -> Result<Self, PathError> {
        let text = std::str::from_utf8(bytes).map_err(|error| PathError::NotUtf8(error.valid_up_to()))?;
        let name = text.strip_suffix('/').unwrap_or(text);
        if name.is_empty() {
            return if text.is_empty() { Ok(Self::Folder(FolderPath::root())) } else { Err(PathError::EmptyPart) };
        }
        // Leave room for the slash that makes it a folder, and for the key after everything in that folder.
        let bytes = PREFIX.len() + name.len() + 1 + RESERVED.len();
        if bytes > key_bytes_max {
            return Err(KeyError::TooLong { bytes, bytes_max: key_bytes_max }.into());
        }
        for part in name.split('/') {
            match part {
                "" => return Err(PathError::EmptyPart),
                "." | ".." => return Err(PathError::Dots(part.to_owned())),
                _ => {}
            }
        }
        // A line break in a name would make two lines in a listing. Reserved characters sort after every name: see
        // `list`.
        if let Some(bad) = name.chars().find(|&it| it.is_control() || RESERVED.starts_with(it)) {
            return Err(PathError::Character(bad));
        }
        Ok(if name.len() < text.len() {
            Self::Folder(FolderPath(text.to_owned()))
        } else {
            Self::File(FilePath(text.to_owned()))
        })
    }

    /// Converts to a file's path.
    ///
    /// # Errors
    /// If this is a folder's path.
    pub fn file(self) -> Result<FilePath, PathError> {
        match self {
            Self::File(path) => Ok(path),
            Self::Folder(_) => Err(PathError::NoFile),
        }
    }

    /// Converts to a folder's path, whether or not this path ends with a slash.
    #[must_use]
    pub fn folder(self) -> FolderPath {
        match self {
            Self::File(path) => path.as_folder(),
            Self::Folder(path) => path,
        }
    }
}

impl FilePath {
    /// The path as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The folder with the same name.
    #[must_use]
    pub fn as_folder(&self) -> FolderPath {
        FolderPath(format!("{}/", self.0))
    }

    /// The key of its manifest.
    pub(super) fn key(&self) -> Key {
        key(&self.0)
    }

    /// The paths above it, which must not be files: `a/b` and `a` for `a/b/c`.
    pub(super) fn ancestors(&self) -> impl Iterator<Item = Self> + '_ {
        self.0.rmatch_indices('/').map(|(at, _)| Self(self.0[..at].to_owned()))
    }
}

impl FolderPath {
    /// The root, which contains everything.
    #[must_use]
    pub const fn root() -> Self {
        Self(String::new())
    }

    /// Whether it is the root.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// The path as text, with the slash.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The file with the same name; none for the root.
    #[must_use]
    pub fn as_file(&self) -> Option<FilePath> {
        self.0.strip_suffix('/').map(|name| FilePath(name.to_owned()))
    }

    /// The key of its marker. The root has no marker, only the prefix.
    pub(super) fn key(&self) -> Key {
        key(&self.0)
    }
}

/// The key of a valid path.
fn key(path: &str) -> Key {
    format!("{PREFIX}{path}").parse().expect("a path was checked to fit when it was made, and its prefix isn't empty")
}

impl fmt::Debug for FilePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl fmt::Debug for FolderPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::limits::KEY_BYTES_MAX;

    use super::*;

    fn path(text: &str) -> Result<TreePath, PathError> {
        TreePath::new(text.as_bytes(), KEY_BYTES_MAX)
    }

    #[test]
    fn names_are_taken_as_they_are_or_refused() {
        for good in ["a", "a.b", "...", "a/..b/c", "über/ß", "a b", "-", "a\\b", "a%2Fb", "~"] {
            assert!(matches!(path(good), Ok(TreePath::File(file)) if file.as_str() == good), "{good:?}");
            let folder = format!("{good}/");
            assert!(matches!(path(&folder), Ok(TreePath::Folder(it)) if it.as_str() == folder), "{folder:?}");
        }
        assert!(matches!(path(""), Ok(TreePath::Folder(root)) if root.is_root()));
        for (bad, error) in [
            ("/", PathError::EmptyPart),
            ("/a", PathError::EmptyPart),
            ("a//b", PathError::EmptyPart),
            ("a//", PathError::EmptyPart),
            ("//", PathError::EmptyPart),
            (".", PathError::Dots(".".into())),
            ("a/./b", PathError::Dots(".".into())),
            ("../a", PathError::Dots("..".into())),
            ("a/..", PathError::Dots("..".into())),
            ("a/../", PathError::Dots("..".into())),
            ("a\nb", PathError::Character('\n')),
            ("a\0", PathError::Character('\0')),
            ("\u{7f}", PathError::Character('\u{7f}')),
            ("a/\u{85}/b", PathError::Character('\u{85}')),
            ("a\u{10FFFF}", PathError::Character('\u{10FFFF}')),
        ] {
            assert_eq!(path(bad), Err(error), "{bad:?}");
        }
        assert_eq!(TreePath::new(b"a\xff", KEY_BYTES_MAX), Err(PathError::NotUtf8(1)));
    }

    #[test]
    fn the_longest_path_is_a_key_as_a_file_and_as_a_folder() {
        let longest = "k".repeat(KEY_BYTES_MAX - PREFIX.len() - 1 - RESERVED.len());
        let file = path(&longest).expect("it fits").file().expect("a file");
        assert_eq!(file.as_folder().key().as_bytes().len() + RESERVED.len(), KEY_BYTES_MAX);
        assert!(matches!(path(&format!("{longest}k")), Err(PathError::Key(KeyError::TooLong { .. }))));
        let short = TreePath::new(b"abc", 13);
        assert!(matches!(short, Err(PathError::Key(KeyError::TooLong { bytes: 14, bytes_max: 13 }))), "{short:?}");
    }

    #[test]
    fn ancestors_of_a_file_are_listed_innermost_first() {
        let file = path("a/b/c").expect("a path").file().expect("a file");
        let above: Vec<String> = file.ancestors().map(|it| it.as_str().to_owned()).collect();
        assert_eq!(above, ["a/b", "a"]);
    }
}
