//! The manual has a row for each setting and for no other, with the default that a node uses.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::read::NODE;
use super::{Config, Ports, tables};

/// The page with the settings, from the repository's root.
const PAGE: &str = "docs/reference/configuration.md";

fn page() -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE)).expect(PAGE)
}

/// Each setting under the heading of `table`, with its second cell.
fn rows<'a>(page: &'a str, table: &str) -> Vec<(&'a str, &'a str)> {
    let table = if table.starts_with("database.") { "database.N" } else { table };
    let title = if table == NODE { format!("`[[{table}]]`") } else { format!("`[{table}]`") };
    let is_heading = |line: &str| line.starts_with("##");
    let section = page.lines().skip_while(|line| !(is_heading(line) && line.contains(&title))).skip(1);
    let lines = section.take_while(|line| !is_heading(line)).skip_while(|line| !line.starts_with("| setting |"));
    let mut rows = Vec::new();
    for line in lines.take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        rows.extend(cells[1].split('`').skip(1).step_by(2).map(|key| (key, cells[2])));
    }
    rows
}

/// The value in a cell that has nothing but TOML: a number, or a text or list in backticks.
fn literal(cell: &str) -> Option<&str> {
    let quoted = cell.strip_prefix('`').and_then(|cell| cell.strip_suffix('`'));
    let value = quoted.filter(|value| value.starts_with(['"', '[']) && !value.contains('`'));
    value.or(cell.parse::<u64>().is_ok().then_some(cell))
}

#[test]
fn the_manual_has_the_settings_of_each_table() {
    let page = page();
    for (table, keys) in tables::keys() {
        let documented: BTreeSet<&str> = rows(&page, table).into_iter().map(|(key, _)| key).collect();
        assert_eq!(documented, BTreeSet::from_iter(keys), "[{table}] in {PAGE}");
    }
}

#[test]
fn the_defaults_in_the_manual_change_nothing() {
    let ports = [1, 2, 3].map(|nth| Ports { pulse: 8500 + nth, stream: 9500 + nth, gateway: 7400 + nth });
    let (page, defaults, mut compared) = (page(), Config::loopback("store", &ports), 0);
    let text = defaults.to_toml();
    let nodes = &text[text.find("[[node]]").expect("it has nodes")..];
    for table in tables::SECTIONS.map(|section| section.name) {
        for (key, value) in rows(&page, table).into_iter().filter_map(|(key, cell)| Some((key, literal(cell)?))) {
            let setting = format!("[{table}]\n{key} = {value}\n");
            let (config, _) = Config::parse(PAGE, &format!("{setting}{nodes}"), std::iter::empty()).expect(&setting);
            // A time that is set differs from its default in that it doesn't adapt.
            assert_eq!(config.timing.timing(), defaults.timing.timing(), "{setting}");
            assert_eq!(Config { timing: defaults.timing, ..config }, defaults, "{setting}");
            compared += 1;
        }
    }
    assert!(compared >= 20, "only {compared} defaults were found in {PAGE}");
}
