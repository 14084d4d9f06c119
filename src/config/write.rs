//! Prints a [`Config`] as commented TOML that [`Config::parse`] can read.

use std::fmt::{self, Write};

use super::setting::{DefaultSection, DefaultSetting, Row, Section};
use super::tables::{SECTIONS, database, node};
use super::{ClusterConfig, Config, DatabaseConfig};

/// The column of comments.
const COMMENT_COLUMN: usize = 28;

pub(super) fn to_toml(config: &Config) -> String {
    let mut text = String::new();
    write_to(&mut text, config).expect("writing into a String never fails");
    text
}

fn write_to(out: &mut String, config: &Config) -> fmt::Result {
    writeln!(out, "# A jumpgate cluster. Every node reads the same file:  jumpgate serve --config FILE --node ID")?;
    let mut defaults = Config::of_nodes(config.nodes.clone());
    defaults.cluster.min_copies = ClusterConfig::min_copies_default(config.replicas());
    SECTIONS.iter().try_for_each(|section| write_section(out, section, config, &defaults))?;
    let blank = DatabaseConfig::default();
    for (table, settings) in database::TABLES.iter().zip(&config.cluster.databases).filter(|it| *it.1 != blank) {
        writeln!(out, "\n[{table}]")?;
        write_settings(out, database::SETTINGS, settings, &blank)?;
    }
    writeln!(out, "\n# The nodes. Their order counts: add new ones at the end.")?;
    config.nodes.iter().try_for_each(|node| {
        writeln!(out, "\n[[node]]")?;
        write_settings(out, node::SETTINGS, node, &node.defaults(config.scheme()))
    })
}

fn write_section(out: &mut String, section: &Section, config: &Config, defaults: &Config) -> fmt::Result {
    let is_default = section.settings.iter().all(|setting| setting.is_default(config, defaults));
    match section.when_default {
        DefaultSection::Omitted if is_default => Ok(()),
        DefaultSection::Noted(note) if is_default => writeln!(out, "\n# {note}"),
        _ => {
            writeln!(out, "\n[{}]", section.name)?;
            write_settings(out, section.settings, config, defaults)
        }
    }
}

fn write_settings<T>(out: &mut String, settings: &[Row<T>], actual: &T, defaults: &T) -> fmt::Result {
    let (last, first): (Vec<_>, Vec<_>) = settings.iter().partition(|setting| setting.is_printed_last);
    for setting in first.into_iter().chain(last) {
        let Some(value) = (setting.show)(actual) else { continue };
        let (key, comment, is_default) = (setting.key, setting.comment, setting.is_default(actual, defaults));
        let line = match setting.when_default {
            DefaultSetting::Omitted if is_default => continue,
            DefaultSetting::Commented if is_default => format!("# {key} = {value}"),
            _ => format!("{key} = {value}"),
        };
        // A long value still has a space before its comment.
        let column = COMMENT_COLUMN - 1;
        if comment.is_empty() { writeln!(out, "{line}") } else { writeln!(out, "{line:<column$} # {comment}") }?;
    }
    Ok(())
}
