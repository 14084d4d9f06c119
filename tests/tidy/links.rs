//! Links in Markdown must lead to files and headings that exist, and so must pages of the manual that other files name.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The files that git tracks. In a copy of the sources without git, all files but those of builds.
pub(crate) fn files() -> Vec<PathBuf> {
    let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(root()).output();
    match listed {
        Ok(output) if output.status.success() && !output.stdout.is_empty() => {
            String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(|name| root().join(name)).collect()
        }
        _ => files_below(root()),
    }
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry")) {
        if !entry.file_type().expect("its type").is_dir() {
            found.push(entry.path());
        } else if entry.file_name() != "target" && entry.file_name() != ".git" {
            found.extend(files_below(&entry.path()));
        }
    }
    found
}

/// The lines of a page outside of its blocks of code, with their numbers.
fn prose(page: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(page.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The anchors that GitHub gives the headings of a page. A repeated heading gets a number.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(page).filter(|(_, line)| line.starts_with('#')) {
        let mut heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        let (mut anchor, mut repeats) = (heading.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{heading}-{repeats}");
        }
    }
    anchors
}

/// The relative targets of the links and pictures in a line of Markdown.
fn links(line: &str) -> Vec<&str> {
    let outside_of_code = line.split('`').step_by(2);
    let rests = outside_of_code
        .flat_map(|text| ["](", "src=\"", "srcset=\""].into_iter().flat_map(move |start| text.split(start).skip(1)));
    let targets = rests.filter_map(|rest| rest.split([')', '"', ' ']).next());
    targets.filter(|target| !target.contains(':')).collect()
}

/// The pages of the manual that a line names by their path from the root, each with its anchor if it has one.
fn named_pages(line: &str) -> Vec<&str> {
    let words = line.split(|letter: char| !letter.is_ascii_alphanumeric() && !"/._-#".contains(letter));
    let paths = words.filter_map(|word| Some(word[word.find("docs/")?..].trim_end_matches('.')));
    paths.filter(|path| path.ends_with(".md") || path.contains(".md#")).collect()
}

/// Whether `target` exists, as seen from `folder`. An anchor alone belongs to `page`.
fn exists(folder: &Path, page: &str, target: &str) -> bool {
    match target.split_once('#') {
        None => folder.join(target).exists(),
        Some(("", anchor)) => anchors(page).contains(anchor),
        Some((path, anchor)) => fs::read_to_string(folder.join(path)).is_ok_and(|page| anchors(&page).contains(anchor)),
    }
}

fn check(path: &Path, text: &str) -> Vec<String> {
    let mut targets = Vec::new();
    if path.extension().is_some_and(|extension| extension == "md") {
        let folder = path.parent().expect("a file is in a folder");
        for (number, line) in prose(text) {
            targets.extend(links(line).into_iter().map(|target| (number, folder, target)));
        }
    }
    for (number, line) in (1..).zip(text.lines()) {
        targets.extend(named_pages(line).into_iter().map(|target| (number, root(), target)));
    }
    let name = path.strip_prefix(root()).expect("below the root").display();
    let broken = targets.into_iter().filter(|(_, folder, target)| !exists(folder, text, target));
    broken.map(|(number, _, target)| format!("{name}:{number}: there is no {target}")).collect()
}

#[test]
fn every_link_leads_somewhere() {
    let texts = files().into_iter().filter_map(|path| Some((fs::read_to_string(&path).ok()?, path)));
    let complaints: Vec<String> = texts.flat_map(|(text, path)| check(&path, &text)).collect();
    assert!(complaints.is_empty(), "\n  {}\n", complaints.join("\n  "));
}

#[test]
fn a_broken_link_is_found() {
    let page = root().join("page.md");
    for target in ["gone.md", "README.md#gone", "#gone"] {
        assert_eq!(check(&page, &format!("# Here\n[a]({target})")), [format!("page.md:2: there is no {target}")]);
    }
    assert_eq!(check(&page, "<img src=\"gone.png\">"), ["page.md:1: there is no gone.png"]);
    assert_eq!(check(&page, "```sh\n# Code\n```\n[a](#code)"), ["page.md:4: there is no #code"]);
    let whole =
        "# It's `here`\n# It's here\n[a](#its-here) [b](#its-here-1) [`c`](src) [d](https://a.example) `[e](f)`";
    assert_eq!(check(&page, whole), Vec::<String>::new());
}

#[test]
fn a_missing_page_in_a_comment_is_found() {
    // In two parts, or this file would name the page itself.
    let (script, gone) = (root().join("script.sh"), ["docs", "gone.md"].join("/"));
    assert_eq!(check(&script, &format!("# See {gone}.")), [format!("script.sh:1: there is no {gone}")]);
    assert_eq!(check(&script, "# See docs/README.md, not files/docs/a.txt."), Vec::<String>::new());
}
