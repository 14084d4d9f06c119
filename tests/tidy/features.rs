//! The product asks for a `Feature` by name, never for a numbered level. A level brings many features, so its number
//! doesn't tell a reader what the code depends on.

use super::source::Source;

/// The constants of `Level` that stand for a release. `FIRST` and `NEWEST` also mean "any" and "all", so they are free.
const NUMBERED: [&str; 9] = ["SECOND", "THIRD", "FOURTH", "FIFTH", "SIXTH", "SEVENTH", "EIGHTH", "NINTH", "TENTH"];

/// The files and folders that may name them.
const ALLOWED: [&str; 4] = [
    // The levels, and the table of their features.
    "crates/types/src/base/level.rs",
    "crates/types/src/base/feature.rs",
    // Their short names for the rows of Redis commands, such as `L4`. A command is its own feature.
    "crates/commands/src/spec.rs",
    // The simulator chooses the releases that its nodes run.
    "crates/sim/",
];

/// Complains about each numbered level, and about each comparison that gets around one: with `Level::FIRST`, or with a
/// short name.
fn check_levels(source: &Source) -> Vec<String> {
    if ALLOWED.iter().any(|allowed| source.path.starts_with(allowed)) {
        return Vec::new();
    }
    let mut found = Vec::new();
    for name in NUMBERED {
        found.extend(source.lines_that_name(&format!("Level::{name}")));
    }
    let lines: Vec<&str> = source.text.lines().collect();
    for name in (1..=NUMBERED.len() + 1).map(|number| format!("L{number}")).chain(["Level::FIRST".to_owned()]) {
        found.extend(source.lines_that_name(&name).filter(|line| compares(lines[line - 1], &name)));
    }
    found.iter().map(|line| format!("{}:{line}: ask for a Feature instead of a level", source.path)).collect()
}

fn compares(line: &str, name: &str) -> bool {
    ["<", "<=", ">", ">=", "==", "!="]
        .iter()
        .any(|sign| line.contains(&format!(" {sign} {name}")) || line.contains(&format!("{name} {sign} ")))
}

#[test]
fn the_product_asks_for_features_instead_of_levels() {
    super::tidy(|sources| sources.iter().flat_map(check_levels).collect());
}

#[test]
fn a_numbered_level_is_found() {
    let complaints = |path, text| check_levels(&Source::new(path, text)).len();
    let path = "crates/core/src/node/mod.rs";
    for text in ["level >= Level::FOURTH", "require(Level::SIXTH)", "level > Level::FIRST", "L4 <= level"] {
        assert_eq!(complaints(path, text), 1, "{text}");
    }
    for text in ["level.has(Feature::Journals)", "Self::Put => Level::FIRST,", "row(name, L4)", "Release::THIRD"] {
        assert_eq!(complaints(path, text), 0, "{text}");
    }
    assert_eq!(complaints("crates/types/src/base/feature.rs", "Self::Journals => Level::FOURTH,"), 0);
}
