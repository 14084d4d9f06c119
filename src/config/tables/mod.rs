//! The tables of cluster.toml. Each file has a table's struct, its defaults, and a row for each of its settings.
//!
//! A new setting is a field with its default, and a row. Its variable, its check, the hints for typos and its line in a
//! printed file follow from the row. A test compares the rows with the manual.

pub(super) mod cluster;
pub(super) mod database;
pub(super) mod gateway;
pub(super) mod limits;
pub(super) mod node;
pub(super) mod security;
pub(super) mod stream;
pub(super) mod timing;

use super::read::{Keys, NODE};
use super::setting::{Row, Section};

/// All tables except `[[node]]` and those of databases, in the order in which messages and printed files list them.
pub(super) const SECTIONS: [&Section; 7] = [
    &cluster::SECTION,
    &timing::SECTION,
    &gateway::SECTION,
    &gateway::REDIS_SECTION,
    &stream::SECTION,
    &limits::SECTION,
    &security::SECTION,
];

/// The names of all tables, each with its keys.
pub(super) fn keys() -> Vec<Keys> {
    fn of<T>(table: &'static str, settings: &[Row<T>]) -> Keys {
        (table, settings.iter().map(|setting| setting.key).collect())
    }
    let sections = SECTIONS.iter().map(|section| of(section.name, section.settings));
    let databases = database::TABLES.map(|table| of(table, database::SETTINGS));
    sections.chain([of(NODE, node::SETTINGS)]).chain(databases).collect()
}
