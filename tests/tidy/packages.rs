//! The packages of the workspace: which may depend on which, and what cargo's plain commands do with them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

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

/// `cargo install --git` reads every Cargo.toml outside of hidden folders and `target`, and fails if several packages
/// have programs.
#[test]
fn cargo_finds_one_package_to_install() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    assert_eq!(packages_with_programs(root), [root]);
    // It must still be where cargo-fuzz expects it.
    assert!(has_programs(&root.join("fuzz")), "fuzz/ has no targets");
}

fn dependencies(package: &str) -> toml::Table {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(package).join("Cargo.toml");
    let manifest: toml::Table = fs::read_to_string(path).expect("a manifest").parse().expect("TOML");
    manifest["dependencies"].as_table().expect("a table").clone()
}

/// The table of layers has a row for each crate: its folder, its name, the crates that it may use, and whether it is
/// pure.
#[test]
fn the_table_of_layers_is_what_the_crates_and_the_rules_follow() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("CONTRIBUTING.md")).expect("a page");
    let crates = fs::read_dir(root.join("crates")).expect("a folder").map(|entry| entry.expect("an entry").file_name());
    for folder in crates.map(|name| format!("crates/{}", name.display())).chain(["clients/rust".to_owned()]) {
        let row = page.lines().find_map(|line| line.strip_prefix(&format!("| `{folder}` |")));
        let row = row.unwrap_or_else(|| panic!("CONTRIBUTING.md has no layer {folder}"));
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let allowed: BTreeSet<&str> = cells[1].split(", ").collect();
        for name in dependencies(&folder).keys().filter_map(|name| name.strip_prefix("jumpgate-")) {
            assert!(allowed.contains(name), "{folder} depends on jumpgate-{name}");
        }
        assert!(super::FOLDERS.contains(&format!("{folder}/src").as_str()), "no rule reads {folder}");
        assert_eq!(super::PURE.contains(&format!("{folder}/").as_str()), cells[2] == "yes", "whether {folder} is pure");
    }
}

#[test]
fn crates_depend_only_on_the_layers_below_them() {
    let layers: [(&str, &[&str]); 12] = [
        ("crates/types", &["tokio"]),
        ("crates/collections", &["tokio", "jumpgate-commands", "jumpgate-core", "jumpgate-gateway"]),
        ("crates/rdb", &["tokio", "jumpgate-commands", "jumpgate-core", "jumpgate-gateway"]),
        ("crates/backup", &["tokio", "jumpgate-commands", "jumpgate-core", "jumpgate-gateway"]),
        ("crates/commands", &["tokio", "jumpgate-backup", "jumpgate-requests", "jumpgate-core", "jumpgate-gateway"]),
        ("crates/requests", &["tokio", "jumpgate-core", "jumpgate-gateway"]),
        ("crates/core", &["tokio", "jumpgate-gateway"]),
        ("crates/lua", &["tokio", "jumpgate-core", "jumpgate-gateway"]),
        ("crates/sim", &["tokio", "jumpgate-gateway"]),
        ("crates/gateway", &["jumpgate-core", "jumpgate-sim"]),
        ("crates/tools", &["jumpgate", "jumpgate-core", "jumpgate-sim", "jumpgate-gateway", "warp", "quinn"]),
        ("clients/rust", &["jumpgate-core", "jumpgate-sim", "jumpgate-gateway", "warp", "quinn", "mlua-sys", "clap"]),
    ];
    for (package, forbidden) in layers {
        let dependencies = dependencies(package);
        for name in forbidden {
            assert!(!dependencies.contains_key(*name), "{package} depends on {name}");
        }
    }
}

fn cargo(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    command.args(arguments).arg("--locked").current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = command.output().expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo prints text")
}

#[test]
fn plain_cargo_test_covers_every_package_with_tests() {
    let metadata = cargo(&["metadata", "--no-deps", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&metadata).expect("JSON");
    let list = |value: &Value| value.as_array().expect("a list").clone();
    let covered = list(&metadata["workspace_default_members"]);
    for package in list(&metadata["packages"]) {
        let has_tests = list(&package["targets"]).iter().any(|target| target["test"] == true);
        assert!(!has_tests || covered.contains(&package["id"]), "{} is no default member", package["name"]);
    }
}

/// Cargo gives a library the features that any package of the same build asks for.
#[test]
fn only_tests_turn_on_the_switches_of_the_simulator() {
    let with_switches = |edges| {
        let tree = cargo(&["tree", "--workspace", "--exclude", "jumpgate-benches", "-e", edges, "-f", "{p} ,{f},"]);
        tree.lines().find(|line| line.contains(",sim,")).map(str::to_owned)
    };
    assert_eq!(with_switches("normal,build"), None);
    assert!(with_switches("normal,build,dev").is_some());
}
