//! The declaration of a setting, and of a table of them.

use super::read::{Raw, Table};
use super::{Config, ConfigError};

/// Checks a value and stores it, or says what is wrong and what is allowed.
type Read<T> = fn(&mut T, &Raw<'_>) -> Result<(), String>;
/// A value as TOML; `None` if it isn't set.
type Show<T> = fn(&T) -> Option<String>;

/// A setting outside of `[[node]]`.
pub(super) type Setting = Row<Config>;

/// The declaration of a setting that is stored in a `T`.
pub(super) struct Row<T> {
    /// The setting's name in the file. The name of its variable follows from this.
    pub(super) key: &'static str,
    /// The comment beside the setting in a printed file.
    pub(super) comment: &'static str,
    pub(super) read: Read<T>,
    pub(super) show: Show<T>,
    pub(super) when_default: DefaultSetting,
    pub(super) is_printed_last: bool,
}

/// How a printed file shows a setting that has its default value.
#[derive(Clone, Copy)]
pub(super) enum DefaultSetting {
    /// The setting is left out. New settings need this, because earlier releases refuse a file with an unknown setting.
    Omitted,
    Printed,
    /// The setting is commented out, so that its value still follows other settings.
    Commented,
}

impl<T> Row<T> {
    /// A setting that is printed only if it differs from its default.
    pub(super) const fn new(key: &'static str, comment: &'static str, read: Read<T>, show: Show<T>) -> Self {
        Self { key, comment, read, show, when_default: DefaultSetting::Omitted, is_printed_last: false }
    }

    pub(super) const fn always_printed(self) -> Self {
        Self { when_default: DefaultSetting::Printed, ..self }
    }

    pub(super) const fn commented_if_default(self) -> Self {
        Self { when_default: DefaultSetting::Commented, ..self }
    }

    /// Makes the setting appear after the ordinary settings of its table in a printed file.
    pub(super) const fn printed_last(self) -> Self {
        Self { is_printed_last: true, ..self }
    }

    /// Stores this setting's value from `table` in `target`, if it is set.
    pub(super) fn apply(&self, target: &mut T, table: &Table<'_>) -> Result<(), ConfigError> {
        table.optional(self.key, |raw| (self.read)(target, raw)).map(drop)
    }

    pub(super) fn is_default(&self, actual: &T, defaults: &T) -> bool {
        (self.show)(actual) == (self.show)(defaults)
    }
}

/// Stores a value that has passed its check. An optional field becomes `Some`.
pub(super) fn set<T>(field: &mut impl From<T>, value: Result<T, String>) -> Result<(), String> {
    *field = value?.into();
    Ok(())
}

/// A table that a file has at most once.
pub(super) struct Section {
    pub(super) name: &'static str,
    /// In the order in which they are read, and named in messages.
    pub(super) settings: &'static [Setting],
    /// Checks the settings together, after each was read.
    pub(super) check: fn(&Config, &Table<'_>) -> Result<(), ConfigError>,
    pub(super) when_default: DefaultSection,
}

/// How a printed file shows a table in which all settings have their defaults.
#[derive(Clone, Copy)]
pub(super) enum DefaultSection {
    Omitted,
    Printed,
    /// The table is replaced by this comment.
    Noted(&'static str),
}
