//! Errors of the configuration: what is wrong, where, and what is allowed.

use std::fmt;

/// The place of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A line of a file, counted from 1.
    Line {
        /// The file's name as it was given.
        file: String,
        /// The line.
        line: usize,
    },
    /// A file as a whole, because the setting is missing.
    File {
        /// The file's name as it was given.
        file: String,
    },
    /// An environment variable.
    Variable {
        /// Its name.
        name: String,
    },
    /// An argument of the caller.
    Argument,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line { file, line } => write!(f, "{file}:{line}: "),
            Self::File { file } => write!(f, "{file}: "),
            Self::Variable { name } => write!(f, "environment variable {name}: "),
            Self::Argument => Ok(()),
        }
    }
}

/// An invalid configuration. It is printed like `cluster.toml:12: [limits] value: "8MiX" is not a size; write …`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The place of the error.
    pub place: Place,
    /// The table and the key, such as `[limits] value`, if it is about one setting.
    pub field: Option<String>,
    /// What is wrong, and what is allowed.
    pub problem: String,
}

impl ConfigError {
    pub(super) fn new(place: Place, field: Option<String>, problem: impl Into<String>) -> Self {
        Self { place, field, problem: problem.into() }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.place)?;
        if let Some(field) = &self.field {
            write!(f, "{field}: ")?;
        }
        f.write_str(&self.problem)
    }
}

impl std::error::Error for ConfigError {}

/// A setting that works but is probably a mistake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning(pub String);

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The known word that `word` is probably a typo of.
pub(super) fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    // A word of quite another length isn't compared, so that a hostile file costs nothing.
    let alike = known.iter().filter(|name| name.len().abs_diff(word.len()) <= 2);
    let (distance, nearest) = alike.map(|name| (strsim::osa_distance(word, name), *name)).min()?;
    // Two typos are allowed, but no more than half of the word.
    (distance <= 2 && distance * 2 <= nearest.len()).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slips_are_recognised_and_strangers_are_not() {
        let known = ["replicas", "min_copies", "name", "key"];
        let table = [
            ("replica", Some("replicas")),
            ("mincopies", Some("min_copies")),
            ("nmae", Some("name")),
            ("quorum", None),
            ("kex", Some("key")),
            ("", None),
        ];
        for (word, expected) in table {
            assert_eq!(nearest(word, &known), expected, "{word}");
        }
        assert_eq!(nearest(&"x".repeat(1000), &known), None);
    }
}
