//! Turns the file's text and the environment into tables of raw settings, each with its place for errors.
//!
//! This layer is given the known names of tables and keys, and refuses others. It doesn't know what they mean.

use std::collections::BTreeMap;
use std::fmt;

use toml::de::{DeTable, DeValue};

use super::error::nearest;
use super::{ConfigError, Place, Warning};

/// The name of a table and its keys, in the order of messages.
pub(super) type Keys = (&'static str, Vec<&'static str>);

/// The table that may occur several times.
pub(super) const NODE: &str = "node";

/// The table whose entries are the tables of databases: `[database.0]` and so on.
const DATABASE: &str = "database";

/// Variables that aren't settings of the file.
const OTHER_VARIABLES: [&str; 10] = [
    "JUMPGATE_NODE",
    "JUMPGATE_URL",
    "JUMPGATE_CACERT",
    "JUMPGATE_CLIENT_CERT",
    "JUMPGATE_CLIENT_KEY",
    "JUMPGATE_TOKEN",
    "JUMPGATE_TOKEN_FILE",
    "JUMPGATE_CONFIG",
    "JUMPGATE_LOG_FORMAT",
    "JUMPGATE_PROTECTED_MODE",
];

/// The settings outside of `[security]` without which data is lost.
const PROTECTING_KEYS: [&str; 4] = ["journal", "keep", "keep_on_disk", "sync"];

/// The prefix of the program's variables.
const PREFIX: &str = "JUMPGATE_";

/// Up to here a floating-point number holds every whole number exactly.
const FLOAT_EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// A value as it was written.
#[derive(Clone, Debug)]
pub(super) enum Raw<'a> {
    /// In quotes, or from the environment.
    Text(&'a str),
    /// A whole number that isn't negative.
    Number(u64),
    /// `["a", "b"]`
    List(Vec<&'a str>),
    /// A kind of value that no setting has.
    Other(&'static str),
}

impl<'a> Raw<'a> {
    fn of(value: &'a DeValue<'a>) -> Self {
        match value {
            DeValue::String(text) => Self::Text(text),
            DeValue::Integer(integer) => u64::from_str_radix(integer.as_str(), integer.radix())
                .map_or(Self::Other("a number below zero or too large"), Self::Number),
            DeValue::Array(items) => items
                .iter()
                .map(|item| item.get_ref().as_str())
                .collect::<Option<_>>()
                .map_or(Self::Other("a list of other things than text"), Self::List),
            DeValue::Float(number) => {
                let whole = number.as_str().parse().ok().filter(|number: &f64| number.fract() == 0.0);
                let whole = whole.filter(|number| (0.0..=FLOAT_EXACT_MAX).contains(number));
                whole.map_or(Self::Other("a number with a fraction"), |number| Self::Number(number as u64))
            }
            DeValue::Boolean(_) => Self::Other("true or false"),
            DeValue::Datetime(_) => Self::Other("a date"),
            DeValue::Table(_) => Self::Other("a table"),
        }
    }

    /// The text without space around it.
    pub(super) fn as_text(&self) -> Option<&'a str> {
        match self {
            Self::Text(text) => Some(text.trim()),
            _ => None,
        }
    }

    /// The number, in quotes or not, because everything in the environment is text.
    pub(super) fn as_number(&self) -> Option<u64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => text.trim().parse().ok().filter(|_| !text.contains('+')),
            _ => None,
        }
    }

    /// The list. A text with commas is a list, too, with or without brackets and quotes.
    pub(super) fn as_list(&self) -> Option<Vec<&'a str>> {
        match self {
            Self::List(items) => Some(items.clone()),
            Self::Text(text) => {
                let text = text.trim();
                let inner = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
                let quotes: &[char] = if inner.is_some() { &['"', '\''] } else { &[] };
                Some(inner.unwrap_or(text).split(',').map(|item| item.trim().trim_matches(quotes)).collect())
            }
            _ => None,
        }
    }
}

impl fmt::Display for Raw<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Number(number) => write!(f, "{number}"),
            Self::List(items) => write!(f, "{items:?}"),
            Self::Other(kind) => f.write_str(kind),
        }
    }
}

struct Entry<'a> {
    raw: Raw<'a>,
    place: Place,
}

/// One table: the file's settings, overridden by the environment's.
pub(super) struct Table<'a> {
    /// Its name in messages: `[limits]`, `[[node]] 2`.
    title: String,
    /// Where the table begins; the whole file if the table is missing.
    place: Place,
    settings: BTreeMap<&'a str, Entry<'a>>,
}

impl<'a> Table<'a> {
    /// The value of `key`, if it is set.
    pub(super) fn optional<T>(
        &self,
        key: &str,
        read: impl FnOnce(&Raw<'a>) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let setting = self.settings.get(key);
        setting.map(|setting| read(&setting.raw)).transpose().map_err(|problem| self.error(key, problem))
    }

    /// The value of `key`, which is required.
    pub(super) fn required<T>(
        &self,
        key: &str,
        read: impl FnOnce(&Raw<'a>) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        self.optional(key, read)?.ok_or_else(|| self.error(key, "is missing"))
    }

    /// An error about `key`. Its place is that of the key, or of the table if the key is missing.
    pub(super) fn error(&self, key: &str, problem: impl Into<String>) -> ConfigError {
        let place = self.settings.get(key).map_or(&self.place, |setting| &setting.place);
        ConfigError::new(place.clone(), Some(format!("{} {key}", self.title)), problem)
    }
}

/// All settings.
pub(super) struct Settings<'a> {
    file_name: &'a str,
    tables: BTreeMap<&'static str, Table<'a>>,
    nodes: Vec<Table<'a>>,
}

impl<'a> Settings<'a> {
    /// The settings of a parsed file and of the environment. An unknown variable is only a warning, because Kubernetes
    /// adds some, and it may be for another release. But it is refused if it looks like a setting that protects data.
    pub(super) fn read(
        known: &[Keys],
        file_name: &'a str,
        text: &'a str,
        file: &'a DeTable<'a>,
        environment: &'a [(String, String)],
    ) -> Result<(Self, Vec<Warning>), ConfigError> {
        let source = ConfigText { file_name, text };
        let mut settings = Self {
            file_name,
            tables: known.iter().map(|(name, _)| (*name, source.table(format!("[{name}]")))).collect(),
            nodes: Vec::new(),
        };
        let mut entries: Vec<_> = file.iter().collect();
        entries.sort_by_key(|(name, _)| name.span().start);
        for (name, value) in entries {
            let (at, name) = (name.span().start, name.get_ref().as_ref());
            if name == DATABASE {
                settings.read_databases(known, &source, at, value.get_ref())?;
                continue;
            }
            let Some((name, keys)) = known.iter().find(|(table, _)| *table == name) else {
                let tables = known.iter().map(|(table, _)| *table).filter(|table| !table.starts_with(DATABASE));
                let tables: Vec<&str> = tables.chain(["database.N"]).collect();
                return Err(source.unknown(at, format!("[{name}]"), "table", name, &tables));
            };
            match value.get_ref() {
                DeValue::Array(nodes) if *name == NODE => {
                    for (nth, node) in nodes.iter().enumerate() {
                        let title = format!("[[node]] {}", nth + 1);
                        let Some(entries) = node.get_ref().as_table() else {
                            return Err(source.error(at, title, "has to be a table"));
                        };
                        settings.nodes.push(source.filled(title, node.span().start, keys, entries)?);
                    }
                }
                DeValue::Table(entries) if *name != NODE => {
                    settings.tables.insert(name, source.filled(format!("[{name}]"), at, keys, entries)?);
                }
                _ if *name == NODE => {
                    return Err(source.error(at, "[node]".to_owned(), "write [[node]], once for each node"));
                }
                _ => return Err(source.error(at, format!("[{name}]"), "has to be a table")),
            }
        }
        let mut warnings = Vec::new();
        for (name, value) in environment {
            warnings.extend(settings.override_with(known, name, value)?);
        }
        Ok((settings, warnings))
    }

    /// Takes the tables below `database`, which begins at the byte `at`.
    fn read_databases(
        &mut self,
        known: &[Keys],
        source: &ConfigText<'a>,
        at: usize,
        value: &'a DeValue<'a>,
    ) -> Result<(), ConfigError> {
        let wrong = |at| {
            source.error(
                at,
                format!("[{DATABASE}]"),
                "write its number in the title, from [database.0] to [database.15]",
            )
        };
        for (number, table) in value.as_table().ok_or_else(|| wrong(at))? {
            let (at, name) = (number.span().start, format!("{DATABASE}.{}", number.get_ref()));
            let found = known.iter().find(|(table, _)| *table == name).zip(table.get_ref().as_table());
            let ((name, keys), entries) = found.ok_or_else(|| wrong(at))?;
            self.tables.insert(name, source.filled(format!("[{name}]"), at, keys, entries)?);
        }
        Ok(())
    }

    pub(super) fn table(&self, name: &str) -> &Table<'a> {
        self.tables.get(name).expect("every known table was put in, empty at least")
    }

    pub(super) fn nodes(&self) -> &[Table<'a>] {
        &self.nodes
    }

    /// An error about the file as a whole.
    pub(super) fn error(&self, problem: impl Into<String>) -> ConfigError {
        ConfigError::new(Place::File { file: self.file_name.to_owned() }, None, problem)
    }

    /// Overrides a setting with a variable. An empty variable counts as not set, because Compose files pass on
    /// variables like that.
    fn override_with(
        &mut self,
        known: &[Keys],
        variable: &'a str,
        value: &'a str,
    ) -> Result<Option<Warning>, ConfigError> {
        if OTHER_VARIABLES.contains(&variable) {
            return Ok(None);
        }
        let Some((_, table, key)) = variables(known).find(|(name, ..)| name == variable) else {
            let meant = misspelled_protection(known, variable).or_else(|| security_variables(known, variable));
            if let Some(meant) = meant.filter(|_| !value.is_empty()) {
                let problem = format!("is not known, and would protect nothing; write {meant}, or remove it");
                return Err(ConfigError::new(Place::Variable { name: variable.to_owned() }, None, problem));
            }
            return Ok(Some(unknown_variable(known, variable)));
        };
        if !value.is_empty() {
            let place = Place::Variable { name: variable.to_owned() };
            let table = self.tables.get_mut(table).expect("every known table was put in");
            table.settings.insert(key, Entry { raw: Raw::Text(value), place });
        }
        Ok(None)
    }
}

/// Whether a variable is meant for this program, in upper or lower case.
pub(super) fn is_ours(variable: &str) -> bool {
    variable.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
}

/// The name of each setting's variable, with its table and key.
fn variables(known: &[Keys]) -> impl Iterator<Item = (String, &'static str, &'static str)> {
    known.iter().filter(|(table, _)| *table != NODE).flat_map(|(table, keys)| {
        keys.iter().map(move |key| (format!("{PREFIX}{table}_{key}").replace('.', "_").to_uppercase(), *table, *key))
    })
}

/// The variable of a setting that keeps data safe or clients out, if the unknown `variable` resembles it: with a typo, with another
/// table or none, or with another word for its path.
fn misspelled_protection(known: &[Keys], variable: &str) -> Option<String> {
    let without_path = |key: &str| {
        let stem = ["_FILE", "_DIR", "_FOLDER", "_PATH"].into_iter().find_map(|ending| key.strip_suffix(ending));
        stem.unwrap_or(key).to_owned()
    };
    let upper = variable.to_uppercase();
    let names: Vec<String> = variables(known).map(|(name, ..)| name).collect();
    let typo_of = nearest(&upper, &names.iter().map(String::as_str).collect::<Vec<_>>());
    let written = upper.strip_prefix(PREFIX)?;
    let tables: Vec<&str> = known.iter().map(|(table, _)| *table).collect();
    let in_table = written.split_once('_').filter(|(table, _)| nearest(&table.to_lowercase(), &tables).is_some());
    let written = without_path(in_table.map_or(written, |(_, key)| key));
    let protections =
        || variables(known).filter(|(_, table, key)| *table == "security" || PROTECTING_KEYS.contains(key));
    let distance = |key: &str| strsim::osa_distance(&written, &without_path(&key.to_uppercase()));
    let by_typo = protections().find(|(name, ..)| typo_of == Some(name));
    if typo_of.is_some() && by_typo.is_none() {
        return None;
    }
    let meant = protections().find(|(_, _, key)| distance(key) <= 1).or(by_typo);
    meant.map(|(name, ..)| name)
}

/// All variables of `[security]`, if the unknown `variable` is meant for that table.
fn security_variables(known: &[Keys], variable: &str) -> Option<String> {
    let names = variables(known).filter(|(_, table, _)| *table == "security").map(|(name, ..)| name);
    let is_meant = variable.to_uppercase().starts_with(&format!("{PREFIX}SECURITY_"));
    is_meant.then(|| format!("one of {}", Vec::from_iter(names).join(", ")))
}

fn unknown_variable(known: &[Keys], variable: &str) -> Warning {
    let upper = variable.to_uppercase();
    if upper == "JUMPGATE_LOG" {
        return Warning(format!(
            "environment variable {variable} is not known and changes nothing; RUST_LOG chooses what is logged, and \
             JUMPGATE_LOG_FORMAT how"
        ));
    }
    let settings = variables(known).map(|(name, ..)| name);
    let known: Vec<String> = settings.chain(OTHER_VARIABLES.map(str::to_owned)).collect();
    let known: Vec<&str> = known.iter().map(String::as_str).collect();
    let hint = nearest(&upper, &known).map_or_else(
        || "settings are named JUMPGATE_<TABLE>_<KEY>, such as JUMPGATE_LIMITS_MEMORY".to_owned(),
        |known| format!("did you mean {known}?"),
    );
    Warning(format!("environment variable {variable} is not known and changes nothing; {hint}"))
}

/// The name and text of a configuration file, to find the line of an error.
pub(super) struct ConfigText<'a> {
    pub(super) file_name: &'a str,
    pub(super) text: &'a str,
}

impl<'a> ConfigText<'a> {
    /// The line of a byte.
    pub(super) fn place(&self, at: usize) -> Place {
        let before = &self.text.as_bytes()[..at.min(self.text.len())];
        Place::Line { file: self.file_name.to_owned(), line: before.iter().filter(|byte| **byte == b'\n').count() + 1 }
    }

    fn error(&self, at: usize, field: String, problem: impl Into<String>) -> ConfigError {
        ConfigError::new(self.place(at), Some(field), problem)
    }

    fn unknown(&self, at: usize, field: String, kind: &str, name: &str, known: &[&str]) -> ConfigError {
        let hint = nearest(name, known).map_or_else(String::new, |known| format!("did you mean {known}? "));
        self.error(at, field, format!("there is no such {kind}; {hint}allowed are {}", known.join(", ")))
    }

    fn table(&self, title: String) -> Table<'a> {
        Table { title, place: Place::File { file: self.file_name.to_owned() }, settings: BTreeMap::new() }
    }

    fn filled(
        &self,
        title: String,
        at: usize,
        keys: &[&str],
        entries: &'a DeTable<'a>,
    ) -> Result<Table<'a>, ConfigError> {
        let mut table = Table { place: self.place(at), ..self.table(title) };
        let mut entries: Vec<_> = entries.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        for (key, value) in entries {
            let (at, key) = (key.span().start, key.get_ref().as_ref());
            if !keys.contains(&key) {
                return Err(self.unknown(at, format!("{} {key}", table.title), "setting", key, keys));
            }
            table.settings.insert(key, Entry { raw: Raw::of(value.get_ref()), place: self.place(at) });
        }
        Ok(table)
    }
}
