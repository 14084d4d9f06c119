//! The libraries of `FUNCTION LOAD`. Since level 4.
//!
//! All of them are one record of the [hidden database](crate::loaded_scripts). Before a call, a gateway asks whether that has a
//! new version. The call then carries its library as a script, so the primary of its keys needs to know nothing.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};
use jumpgate_rdb::payload;
use jumpgate_types::api::cause;
use jumpgate_types::base::{Blob, limits};
use jumpgate_types::codec;
use jumpgate_types::redis::{Failure, Reply};

/// The size of all libraries together.
pub const LIBRARIES_BYTES_MAX: usize = limits::VALUE_BYTES_MAX;
/// The flags of functions, in the order in which Redis lists them.
pub const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Lua code that registers functions.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Library {
    /// The name in its first line.
    pub name: String,
    /// All of it.
    pub code: Blob,
    /// What it registers.
    pub functions: Vec<Function>,
}

/// What a library says of a function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Function {
    /// Its name. Calls may write it in any case.
    pub name: String,
    /// For people.
    pub description: Option<Blob>,
    /// A bit for each of [`FLAGS`].
    pub flags: u8,
}

/// A change of the libraries. It is made whole or not at all.
#[derive(Clone, Debug, Encode, Decode)]
pub enum Change {
    /// Adds libraries whose names are new.
    Append(Vec<Library>),
    /// Adds libraries in place of those with their names.
    Replace(Vec<Library>),
    /// Leaves only these.
    Flush(Vec<Library>),
    /// Removes the library with this name.
    Delete(String),
}

impl Library {
    /// The name in the first line of `code`.
    ///
    /// # Errors
    /// If that line is invalid.
    pub fn name_in(code: &[u8]) -> Result<String, Failure> {
        let rest = code.strip_prefix(b"#!").ok_or_else(|| Failure::generic("Missing library metadata"))?;
        let end =
            rest.iter().position(|byte| *byte == b'\n').ok_or_else(|| Failure::generic("Invalid library metadata"))?;
        let line = String::from_utf8_lossy(&rest[..end]);
        let (engine, options) = line.split_once(|it: char| it.is_ascii_whitespace()).unwrap_or((&line, ""));
        let mut name = None;
        for option in options.split_ascii_whitespace() {
            let Some((_, value)) = option.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name")) else {
                return Err(Failure::generic(format!("Invalid metadata value given: {option:.128}")));
            };
            if name.replace(value.trim_matches(['"', '\''])).is_some() {
                return Err(Failure::generic("Invalid metadata value, name argument was given multiple times"));
            }
        }
        match name.ok_or_else(|| Failure::generic("Library name was not given"))? {
            name if !is_name(name.as_bytes()) => Err(Failure::generic(NO_NAME)),
            _ if !engine.eq_ignore_ascii_case("lua") => {
                Err(Failure::generic(format!("Engine '{engine:.128}' not found")))
            }
            name => Ok(name.to_owned()),
        }
    }

    /// `code` as a script for the functions with these `flags`. Its lines keep their numbers.
    #[must_use]
    pub fn script(code: &[u8], flags: u8) -> Blob {
        let body = &code[code.iter().position(|byte| *byte == b'\n').unwrap_or(code.len())..];
        let first = format!("#!lua flags={}", flag_names(flags).collect::<Vec<_>>().join(","));
        [first.as_bytes(), body].concat().into()
    }

    /// Its entry in `FUNCTION LIST`.
    #[must_use]
    pub fn describe(&self, with_code: bool) -> Reply {
        let named = |name, value| (Reply::fixed(name), value);
        let function = |function: &Function| {
            Reply::Map(vec![
                named("name", Reply::text(function.name.clone())),
                named("description", function.description.clone().map_or(Reply::Null, Reply::Text)),
                named("flags", Reply::Set(flag_names(function.flags).map(Reply::status).collect())),
            ])
        };
        let mut facts = vec![
            named("library_name", Reply::text(self.name.clone())),
            named("engine", Reply::fixed("LUA")),
            named("functions", Reply::List(self.functions.iter().map(function).collect())),
        ];
        facts.extend(with_code.then(|| named("library_code", Reply::Text(self.code.clone()))));
        Reply::Map(facts)
    }
}

/// What is wrong with the name of a library or a function.
pub const NO_NAME: &str =
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// Whether a library or a function may have this name.
#[must_use]
pub fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

fn flag_names(flags: u8) -> impl Iterator<Item = &'static str> {
    FLAGS.into_iter().enumerate().filter_map(move |(bit, name)| (flags & (1 << bit) != 0).then_some(name))
}

/// The libraries in the value of their record.
///
/// # Errors
/// If it is damaged.
pub fn libraries_in(record: &[u8]) -> Result<Vec<Library>, Failure> {
    let unreadable = |_| Failure::generic("the libraries can't be read; FUNCTION FLUSH removes them");
    if record.is_empty() { Ok(Vec::new()) } else { codec::decode(record).map_err(unreadable) }
}

/// The reply to `FUNCTION DUMP`.
#[must_use]
pub fn dump(libraries: &[Library]) -> Blob {
    payload::write_libraries(libraries.iter().map(|library| &library.code[..])).into()
}

/// The codes in the payload of `FUNCTION RESTORE`.
///
/// # Errors
/// If it is damaged.
pub fn codes_in(payload: &[u8]) -> Result<Vec<Blob>, Failure> {
    Ok(payload::read_libraries(payload, LIBRARIES_BYTES_MAX)?.into_iter().map(Blob::from).collect())
}

impl Change {
    /// Its form in a step.
    ///
    /// # Errors
    /// If it is too large.
    pub fn encode(&self) -> Result<Vec<u8>, Failure> {
        within_limit(self)
    }

    /// Whether it would fail only because the libraries' `record` already has its result.
    pub(crate) fn is_made_in(&self, record: &[u8]) -> Result<bool, Failure> {
        Ok(match self {
            Self::Append(new) => {
                let all = libraries_in(record)?;
                new.iter().all(|library| all.contains(library))
            }
            Self::Delete(name) => libraries_in(record)?.iter().all(|library| library.name != *name),
            Self::Replace(_) | Self::Flush(_) => false,
        })
    }

    /// The value of the libraries' `record` after the change. It is empty if none is left.
    pub(crate) fn apply(self, record: &[u8]) -> Result<Vec<u8>, Failure> {
        let mut all = if let Self::Flush(_) = self { Vec::new() } else { libraries_in(record)? };
        match self {
            Self::Append(new) | Self::Flush(new) => all.extend(new),
            Self::Replace(new) => {
                all.retain(|library| new.iter().all(|it| it.name != library.name));
                all.extend(new);
            }
            Self::Delete(name) => {
                all.remove(
                    all.iter().position(|it| it.name == name).ok_or_else(|| Failure::generic("Library not found"))?,
                );
            }
        }
        let (mut libraries, mut functions) = (BTreeSet::new(), BTreeSet::new());
        if let Some(Library { name, .. }) = all.iter().find(|it| !libraries.insert(&it.name)) {
            return Err(Failure::generic(cause::library_exists(name)));
        }
        let mut names = all.iter().flat_map(|library| &library.functions).map(|function| &function.name);
        if let Some(name) = names.find(|name| !functions.insert(name.to_ascii_lowercase())) {
            return Err(Failure::generic(format!("Function {name:.128} already exists")));
        }
        if all.is_empty() { Ok(Vec::new()) } else { within_limit(&all) }
    }
}

fn within_limit(value: &impl Encode) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::with_capacity(codec::encoded_bytes(value).unwrap_or(0));
    let fits = codec::encode_into(value, &mut bytes).is_ok() && bytes.len() <= LIBRARIES_BYTES_MAX;
    if fits {
        Ok(bytes)
    } else {
        Err(Failure::generic(format!("all libraries may have {} MiB together", LIBRARIES_BYTES_MAX >> 20)))
    }
}
