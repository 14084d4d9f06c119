//! How other projects build this repository: the package that `cargo install --git` finds, and the content of `cargo
//! package`.
//!
//! `cargo install --git` reads every Cargo.toml outside of hidden folders and `target`, and fails if several packages
//! have programs. `cargo package` leaves out the package's dependency on itself, which gives tests, benches and
//! examples the simulator.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The folders below `folder` whose packages have programs. Like cargo, this doesn't follow links.
fn packages_with_programs(folder: &Path) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = has_programs(folder).then(|| folder.to_owned()).into_iter().collect();
    for entry in fs::read_dir(folder).expect("a folder that can be read") {
        let entry = entry.expect("an entry that can be read");
        let name = entry.file_name();
        let is_skipped = name.to_string_lossy().starts_with('.') || name == "target";
        if !is_skipped && entry.file_type().expect("a kind of file").is_dir() {
            found.extend(packages_with_programs(&entry.path()));
        }
    }
    found
}

fn has_programs(folder: &Path) -> bool {
    let Ok(manifest) = fs::read_to_string(folder.join("Cargo.toml")) else { return false };
    let manifest: toml::Table = manifest.parse().expect("a manifest that can be read");
    manifest.contains_key("bin") || folder.join("src/main.rs").exists() || folder.join("src/bin").exists()
}

fn manifest() -> toml::Table {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml")).expect("a manifest");
    text.parse().expect("a manifest that can be read")
}

#[test]
fn nothing_is_packed_that_needs_the_simulator() {
    let manifest = manifest();
    let excluded = manifest["package"]["exclude"].as_array().expect("a list");
    for folder in ["benches", "examples", "tests"] {
        assert!(excluded.iter().any(|name| name.as_str() == Some(folder)), "{folder} is packed and can't be built");
    }
}

#[test]
fn cargo_finds_one_package_to_install() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    assert_eq!(packages_with_programs(root), [root]);
    // It must still be where cargo-fuzz expects it.
    assert!(has_programs(&root.join("fuzz")), "fuzz/ has no targets");
}

/// The image is built in a folder that has only src/. Cargo refuses a manifest that names other sources.
#[test]
fn the_image_needs_only_the_sources_of_the_program() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let dockerfile = fs::read_to_string(root.join("Dockerfile")).expect("it is there");
    let program = dockerfile.split_once("awk '").and_then(|(_, rest)| rest.split_once("' Cargo.toml"));
    let (program, _) = program.expect("it changes the manifest");
    let changed = Command::new("awk").arg(program).arg(root.join("Cargo.toml")).output().expect("awk runs");
    let manifest: toml::Table = String::from_utf8_lossy(&changed.stdout).parse().expect("a manifest that can be read");
    assert!(manifest.contains_key("package"), "nothing is left");
    for kind in ["bench", "example", "test"] {
        assert!(!manifest.contains_key(kind), "there is still a [[{kind}]]");
    }
}

/// Cargo doesn't find the tests in this folder by itself, because each file would become a program that is linked with
/// everything.
#[test]
fn every_file_of_tests_belongs_to_a_program() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let programs: Vec<String> = manifest()["test"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|test| format!("{}.rs", test["name"].as_str().expect("a name")))
        .collect();
    let texts: String = programs
        .iter()
        .map(|program| fs::read_to_string(folder.join(program)).expect("a program that can be read"))
        .collect();
    for entry in fs::read_dir(&folder).expect("a folder that can be read") {
        let name = entry.expect("an entry that can be read").file_name().to_string_lossy().into_owned();
        let belongs = programs.contains(&name) || texts.contains(&format!("#[path = \"{name}\"]"));
        assert!(!name.ends_with(".rs") || belongs, "tests/{name} is never run: name it in one of {programs:?}");
    }
}

/// Both crates compile the same files.
#[test]
fn the_client_alone_has_the_same_versions_and_no_server() {
    let client: toml::Table = include_str!("../../clients/rust/Cargo.toml").parse().expect("a manifest");
    let whole = manifest();
    for field in ["version", "edition", "rust-version", "license"] {
        assert_eq!(client["package"][field], whole["package"][field], "{field}");
    }
    let version = |dependency: &toml::Value| dependency.get("version").unwrap_or(dependency).clone();
    for (name, dependency) in client["dependencies"].as_table().expect("a table") {
        assert!(!["warp", "quinn", "mlua", "clap"].contains(&name.as_str()), "a client needs no {name}");
        assert_eq!(version(dependency), version(&whole["dependencies"][name]), "{name}");
    }
}
