//! tests/README.md names every test, and the pages for contributors name only paths that exist.

use std::collections::BTreeSet;
use std::fs;

use super::links::{files, root};

/// The folders of `tests` in which each entry is a test of its own.
const SUBJECTS: [&str; 4] = ["deployment", "drills", "http", "redis"];

/// The pages whose paths are checked, by the start of their own paths.
const PAGES: [&str; 4] = ["CONTRIBUTING.md", "tests/README.md", "docs/internals/", "docs/reference/performance.md"];

/// A word that starts with one of these is a path from the repository's root.
const TOP_FOLDERS: [&str; 10] =
    [".ci/", ".fuzz/", ".github/", "benches/", "clients/", "crates/", "deploy/", "examples/", "src/", "tests/"];

fn file_names() -> Vec<String> {
    files().iter().map(|path| path.strip_prefix(root()).expect("below the root").display().to_string()).collect()
}

fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).expect(name)
}

/// The words of a text that may be paths or modules of Python, without the full stop of a sentence.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"/._-*".contains(letter);
    text.split(is_separator).map(|word| word.trim_end_matches(['.', '/']))
}

/// The entry of `tests`, or of one of its subjects, that a file belongs to; `None` if it needs no mention.
fn entry_of(file: &str) -> Option<String> {
    let parts: Vec<&str> = file.strip_prefix("tests/")?.split('/').collect();
    let depth = if SUBJECTS.contains(&parts[0]) { 2 } else { 1 };
    if ["README.md", "__init__.py", "__pycache__"].contains(&parts[depth - 1]) {
        return None;
    }
    Some(format!("tests/{}", parts[..depth].join("/")))
}

fn unnamed_entries(files: &[String], page: &str) -> BTreeSet<String> {
    let named: BTreeSet<&str> = words(page).collect();
    files.iter().filter_map(|file| entry_of(file)).filter(|entry| !named.contains(entry.as_str())).collect()
}

/// The paths and the modules of Python that a page names, and that don't exist. Patterns with `*` aren't checked.
fn missing_paths(page: &str) -> Vec<&str> {
    let is_missing = |word: &&str| {
        if word.starts_with("tests.") && *word != "tests.rs" {
            let path = root().join(word.replace('.', "/"));
            return !path.is_dir() && !path.with_extension("py").exists();
        }
        let is_path = TOP_FOLDERS.iter().any(|folder| word.starts_with(folder)) && !word.contains('*');
        is_path && !root().join(word).exists()
    };
    words(page).filter(is_missing).collect()
}

#[test]
fn the_readme_of_the_tests_names_each_of_them() {
    let files = file_names();
    for subject in SUBJECTS {
        assert!(files.iter().any(|file| file.starts_with(&format!("tests/{subject}/"))), "there is no tests/{subject}");
    }
    let unnamed = unnamed_entries(&files, &read("tests/README.md"));
    assert!(unnamed.is_empty(), "tests/README.md doesn't name {unnamed:?}");
}

#[test]
fn the_pages_for_contributors_name_paths_that_exist() {
    let files = file_names();
    let mut complaints = Vec::new();
    for start in PAGES {
        let pages: Vec<_> = files.iter().filter(|file| file.starts_with(start) && file.ends_with(".md")).collect();
        assert!(!pages.is_empty(), "there is no {start}");
        for page in pages {
            complaints.extend(missing_paths(&read(page)).iter().map(|path| format!("{page}: there is no {path}")));
        }
    }
    assert!(complaints.is_empty(), "\n  {}\n", complaints.join("\n  "));
}

#[test]
fn a_test_without_a_mention_is_found() {
    let files = ["tests/tidy/main.rs", "tests/new/main.rs", "tests/http/a.sh", "tests/http/a/b.py", "src/lib.rs"];
    let unnamed = unnamed_entries(&files.map(str::to_owned), "`tests/tidy`, `tests/http` and tests/http/a.sh.");
    assert_eq!(Vec::from_iter(unnamed), ["tests/http/a", "tests/new"]);
}

#[test]
fn a_missing_path_is_found() {
    assert_eq!(missing_paths("`bash tests/gone.sh 1`, `python3 -m tests.gone`"), ["tests/gone.sh", "tests.gone"]);
    assert!(missing_paths("See src/lib.rs. `crates/*/src`, `tests/tidy/`, `-m tests.harness.cluster`").is_empty());
}
