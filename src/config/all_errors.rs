//! Finds all errors of a configuration.
//!
//! The checks stop at their first error, because later checks rely on earlier values. So this module removes the
//! setting that the error names, and runs the checks again. The setting gets its default, or a made-up value if a node
//! requires it.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{Config, ConfigError, Place, Warning, check};

/// The most errors that are reported. Each costs another run of the checks, and a file with more is hardly a
/// configuration.
const ERRORS_MAX: usize = 50;

/// What [`Config::examine`] has found.
#[derive(Debug, Default)]
pub(crate) struct Examined {
    pub(crate) errors: Vec<ConfigError>,
    pub(crate) warnings: Vec<Warning>,
    /// The configuration without its wrong settings; `None` if too little of it is left.
    pub(crate) rest: Option<Config>,
}

impl Config {
    /// Like [`Self::parse`], but goes on after an error.
    pub(crate) fn examine(
        file_name: &str,
        text: &str,
        environment: impl Iterator<Item = (String, String)>,
    ) -> Examined {
        let mut file = match check::read_toml(file_name, text) {
            Ok(file) => file,
            Err(error) => return Examined { errors: vec![error], ..Examined::default() },
        };
        let (mut environment, mut found, mut has_ids) = (environment.collect::<Vec<_>>(), Examined::default(), true);
        while found.errors.len() < ERRORS_MAX {
            let error = match check::config_of(file_name, text, &file, environment.iter().cloned()) {
                // A node's file names follow from its id, so the rest is useless if an id was made up.
                Ok((config, warnings)) => return Examined { warnings, rest: has_ids.then_some(config), ..found },
                Err(error) => error,
            };
            if found.errors.contains(&error) {
                break;
            }
            match (&error.place, &error.field) {
                (Place::Variable { name }, _) => environment.retain(|(known, _)| known != name),
                (_, Some(field)) => {
                    has_ids &= !(field.starts_with("[[node]]") && field.ends_with(" id"));
                    take_out(&mut file, field, found.errors.len() + 1);
                }
                _ => {}
            }
            found.errors.push(error);
        }
        found
    }
}

/// Removes the setting or table that an error calls `field`. If the error is about a missing setting, its table is
/// removed. `unique` makes a made-up value differ from the others.
fn take_out(file: &mut DeTable<'_>, field: &str, unique: usize) {
    let nodes = match file.get_mut("node").map(Spanned::get_mut) {
        Some(DeValue::Array(nodes)) => &mut **nodes,
        _ => &mut [],
    };
    // Zones go together, or the next error would be that one node has none.
    if field.starts_with("[[node]]") && field.ends_with(" zone") {
        for node in nodes {
            if let DeValue::Table(node) = node.get_mut() {
                node.remove("zone");
            }
        }
        return;
    }
    for (nth, node) in (1..).zip(nodes) {
        let (Some(key), DeValue::Table(node)) = (field.strip_prefix(&format!("[[node]] {nth} ")), node.get_mut())
        else {
            continue;
        };
        let made_up = match key {
            "id" => format!("node-{nth}"),
            "pulse" | "stream" | "gateway" => format!("127.0.0.1:{unique}"),
            _ => return drop(node.remove(key)),
        };
        let place = 0..0;
        node.insert(
            Spanned::new(place.clone(), key.to_owned().into()),
            Spanned::new(place, DeValue::String(made_up.into())),
        );
        return;
    }
    let Some((name, key)) = field.strip_prefix('[').and_then(|field| field.split_once(']')) else { return };
    let removed = match file.get_mut(name).map(Spanned::get_mut) {
        Some(DeValue::Table(table)) => key.strip_prefix(' ').and_then(|key| table.remove(key)),
        _ => None,
    };
    // The nodes stay, or the next error would be that there are none.
    if removed.is_none() && name != "node" {
        file.remove(name.split('.').next().unwrap_or(name));
    }
}
