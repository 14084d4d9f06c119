//! The files and subfolders of a folder must not import each other in a circle. Then each can be read after those that it names.
//!
//! The rule holds in every folder of the product. It doesn't look at imports between a module and its own children, and so doesn't
//! follow a name that the parent re-exports.

use std::collections::{BTreeMap, BTreeSet};

use super::source::Source;

/// A folder, the members of a circle in it in alphabetical order, and why they need each other.
pub(crate) type KnownCircle = (&'static str, &'static str, &'static str);

/// The circles that exist. This list may only get shorter: a module that joins a circle fails, and so does an outdated entry.
#[rustfmt::skip]
pub(crate) const KNOWN_CIRCLES: &[KnownCircle] = &[
    ("crates/collections/src", "collection expiring_fields hash long_string members stream",
        "`Collection` is the one form of all types, and each type's file adds its encoding to it"),
    ("crates/core/src/replica", "peer_copies verify",
        "a peer's state includes its comparison, which reads the state of the peer's stream"),
    ("crates/gateway/src/redis", "connection execution inspection pubsub sentinel",
        "the executor owns the other parts' state, and they use its time slices and the connections' listener"),
    ("crates/gateway/src/redis/execution", "blocking executor functions gateway_execution local_draft pipeline scripts settlements \
        single_lane",
        "`Executor` has a field from most of these files, and each of them executes through it"),
    ("crates/gateway/src/redis/pubsub", "dispatcher hub subscriber trackers",
        "the hub starts its dispatcher and owns the trackers, and both call the hub"),
    ("crates/sim/src", "backups bandwidth checks faults jobs journal_checks journals kept_checks planned_stop probes \
        process recovery_checks redis releases requests resident scenario viewers world",
        "`World` owns the state of every workload and check, and each of them acts on the whole world"),
    ("crates/sim/src/jobs", "actors note",
        "a worker has a note, which is sent through the worker's gateway"),
    ("crates/sim/src/redis", "caches ledger subscribers",
        "the ledger records messages for subscribers, and their caches are checked against the ledger"),
    ("crates/sim/src/redis", "members model",
        "the model of collections is a part of the model of Redis, and uses its replies"),
    ("crates/tools/src/import", "backup collections dry_run json lines rdb record redis_keys report strings table",
        "`lines` chooses the reader of a format, and each reader feeds `lines`; a record sends its own parts"),
    ("crates/types/src/api", "batch json members stream_members",
        "a listed item has members, and the answer to restoring members has the result of a batch"),
];

/// For each file or subfolder of one folder, the siblings that it imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Complains about each circle that isn't `known`, and about each known one that isn't there.
pub(crate) fn check_circles(sources: &[Source], known: &[KnownCircle]) -> Vec<String> {
    let mut found = BTreeSet::new();
    for (folder, imports) in imports_by_folder(sources) {
        found.extend(circles(&imports).into_iter().map(|members| (folder.clone(), members)));
    }
    let mut complaints = Vec::new();
    for (folder, members, _) in known {
        if !found.remove(&((*folder).to_owned(), (*members).to_owned())) {
            complaints.push(format!("{folder}: there is no circle of exactly {members}; correct the list"));
        }
    }
    complaints.extend(found.iter().map(|(folder, members)| format!("{folder}: a circle of imports: {members}")));
    complaints
}

fn imports_by_folder(sources: &[Source]) -> BTreeMap<String, Imports> {
    let mut folders = BTreeMap::<String, Imports>::new();
    // A file with this name has helpers that are compiled only for tests.
    for source in sources.iter().filter(|source| !source.path.ends_with("/testing.rs")) {
        let (package, file) = source.path.split_once("src/").expect("a file of a package");
        let module: Vec<&str> =
            file.trim_end_matches(".rs").split('/').filter(|part| !matches!(*part, "mod" | "lib")).collect();
        for path in source.paths_in_crate() {
            let target = resolve(&module, &path);
            // The import counts in the folder where the two paths part.
            let Some(depth) = module.iter().zip(&target).position(|(own, other)| own != other) else { continue };
            let folder = format!("{package}{}", [&["src"], &module[..depth]].concat().join("/"));
            let imports = folders.entry(folder).or_default();
            imports.entry(module[depth].to_owned()).or_default().insert(target[depth].to_owned());
        }
    }
    folders
}

/// Turns a `path` that is written in `module` into a path from the root of the crate.
fn resolve<'a>(module: &[&'a str], path: &'a [String]) -> Vec<&'a str> {
    let mut resolved = module.to_vec();
    for part in path {
        match part.as_str() {
            "crate" => resolved.clear(),
            "super" => _ = resolved.pop(),
            name => resolved.push(name),
        }
    }
    resolved
}

/// The largest groups of modules in which each one reaches all others, as names with spaces between them.
fn circles(imports: &Imports) -> BTreeSet<String> {
    let reached: BTreeMap<&str, BTreeSet<&str>> =
        imports.keys().map(|name| (name.as_str(), reached_from(name, imports))).collect();
    let circle_of = |name: &str| {
        let leads_back = |other: &&str| reached.get(other).is_some_and(|names| names.contains(name));
        reached[name].iter().copied().filter(leads_back).collect::<Vec<_>>().join(" ")
    };
    imports.keys().map(|name| circle_of(name)).filter(|members| !members.is_empty()).collect()
}

/// The modules that `start` imports, directly or through others.
fn reached_from<'a>(start: &'a str, imports: &'a Imports) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut unvisited = vec![start];
    while let Some(name) = unvisited.pop() {
        let imported = imports.get(name).into_iter().flatten().map(String::as_str);
        unvisited.extend(imported.filter(|other| reached.insert(*other)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    const A_AND_B: KnownCircle = ("src/net", "a b", "a reason");

    /// The complaints if `a` imports `b`, `d` imports `a`, and a file of `b` has this text.
    fn check(text_in_b: &str, known: &[KnownCircle]) -> Vec<String> {
        let sources = [
            Source::new("src/net/a.rs", "use super::b::C;"),
            Source::new("src/net/b/mod.rs", "use super::Options;"),
            Source::new("src/net/b/c.rs", text_in_b),
            Source::new("src/net/d.rs", "use crate::net::a::A;"),
        ];
        check_circles(&sources, known)
    }

    #[test]
    fn a_circle_is_found_however_its_import_is_written() {
        for text in ["fn f() { super::super::a::f() }", "use crate::net::a::A;", "use crate::{cli, net::{a::A, e}};"] {
            assert_eq!(check(text, &[]), ["src/net: a circle of imports: a b"], "{text}");
        }
    }

    #[test]
    fn comments_tests_and_namesakes_make_no_circle() {
        for text in ["// crate::net::a", "#[cfg(test)]\nuse crate::net::a::A;", "use super::a;", "use crate::a;"] {
            assert_eq!(check(text, &[]), [""; 0], "{text}");
        }
    }

    #[test]
    fn a_known_circle_may_neither_grow_nor_stay_listed_when_it_is_gone() {
        let outdated = "src/net: there is no circle of exactly a b; correct the list";
        assert_eq!(check("use crate::net::a;", &[A_AND_B]), [""; 0]);
        assert_eq!(check("use crate::net::d;", &[A_AND_B]), [outdated, "src/net: a circle of imports: a b d"]);
        assert_eq!(check("", &[A_AND_B]), [outdated]);
    }
}
