//! Rules of this project that no compiler checks: what pure code must not use, and how files look.
//!
//! The rules read the sources as text, without comments, quoted text and everything under `#[cfg(test)]`, unless a rule
//! is about whole files. Each rule is a function that returns complaints. Each has a test here that breaks it on
//! purpose, because a rule that can't fail protects nothing.

use std::fs;
use std::io::{Write as _, stderr};
use std::path::Path;

use source::Source;

mod circles;
mod core_defaults;
mod deployment;
mod features;
mod links;
mod packages;
mod rolling_restart;
mod source;
mod test_index;

/// The sources of the product.
const FOLDERS: [&str; 13] = [
    "src",
    "clients/rust/src",
    "crates/backup/src",
    "crates/collections/src",
    "crates/commands/src",
    "crates/core/src",
    "crates/gateway/src",
    "crates/lua/src",
    "crates/rdb/src",
    "crates/requests/src",
    "crates/sim/src",
    "crates/tools/src",
    "crates/types/src",
];

/// The folders whose code decides the same for the same input.
const PURE: [&str; 10] = [
    "crates/backup/",
    "crates/collections/",
    "crates/commands/",
    "crates/core/",
    "crates/gateway/src/access/grant.rs",
    "crates/rdb/",
    "crates/requests/",
    "crates/sim/",
    "crates/types/",
    "src/config/",
];

/// The gateway's folders that know nothing of HTTP.
const WITHOUT_HTTP: [&str; 5] = ["access", "files", "ftp", "redis", "shared"];
const HTTP: [&str; 5] = ["crate::http", "http_body_util", "hyper", "hyper_util", "warp"];

/// What a pure module must not use: sockets, clocks, threads, locks.
const IMPURE: [&str; 11] = [
    "tokio",
    "tokio_util",
    "std::net",
    "std::thread",
    "std::fs",
    "std::env",
    "std::time::Instant",
    "SystemTime",
    "Mutex",
    "RwLock",
    "Condvar",
];

/// File, word, and why nothing depends on the time or machine because of it. An entry that isn't needed any more fails.
const IMPURE_ALLOWED: &[(&str, &str, &str)] = &[(
    "crates/types/src/base/zero_copy.rs",
    "std::thread",
    "a word of the thread that one call sets and takes back; without it bytes are copied",
)];

/// Collections whose order differs between runs. Pure modules may use them only with a reason.
const UNORDERED: [&str; 5] = ["HashMap", "HashSet", "RandomState", "DefaultHasher", "hashbrown"];

/// File, word, and why its order doesn't show. An entry that isn't needed any more fails.
const UNORDERED_ALLOWED: &[(&str, &str, &str)] = &[];

/// The parts of bincode that may be used outside of `codec`: those for deriving and implementing its traits. Its
/// functions need a configuration, and only that of `codec` has a limit of bytes.
const BINCODE_ANYWHERE: [&str; 7] = ["Encode", "Decode", "BorrowDecode", "impl_borrow_decode", "de", "enc", "error"];

/// The lists of internal items that were released: the file, the text at which its list begins, and the number of its names.
/// These numbers never change. An item that is renamed stays in its list once, under its old name.
const RELEASED_INTERNALS: [(&str, &str, usize); 2] =
    [("src/released.rs", "//!", 330), ("clients/rust/src/released.rs", "pub mod base {", 127)];

/// A longer function often has a step that deserves a name.
const FUNCTION_LINES_ADVISED: usize = 70;

/// Macros that mark unfinished work.
const UNFINISHED: [&str; 3] = ["todo!", "unimplemented!", "dbg!"];

#[test]
fn modules_import_each_other_in_one_direction() {
    tidy(|sources| circles::check_circles(sources, circles::KNOWN_CIRCLES));
}

#[test]
fn only_the_gateway_of_http_knows_http() {
    tidy(|sources| each(sources, check_without_http));
}

#[test]
fn our_own_code_uses_no_released_path() {
    tidy(|sources| each(sources, check_released_paths));
}

#[test]
fn released_paths_are_exported_by_name() {
    tidy(|sources| each(sources, check_released_globs));
}

#[test]
fn no_internal_item_joins_the_released_ones() {
    tidy(|sources| each(sources, |source| check_released_internals(source, &RELEASED_INTERNALS)));
}

#[test]
fn pure_modules_touch_no_socket_clock_thread_or_lock() {
    tidy(|sources| check_purity(sources, &IMPURE, IMPURE_ALLOWED));
}

#[test]
fn pure_modules_have_no_order_that_differs_from_run_to_run() {
    tidy(|sources| check_purity(sources, &UNORDERED, UNORDERED_ALLOWED));
}

#[test]
fn bincode_stays_behind_its_door() {
    tidy(|sources| each(sources, check_bincode));
}

#[test]
fn every_file_opens_with_a_page() {
    tidy(|sources| each(sources, check_opening));
}

#[test]
fn tables_of_files_name_files_that_exist() {
    tidy(|sources| each(sources, check_tables));
}

#[test]
fn nothing_is_left_unfinished() {
    tidy(|sources| each(sources, check_finished));
}

#[test]
fn no_broken_rule_stands_inside_a_condition() {
    tidy(|sources| each(sources, check_rules_are_positive));
}

#[test]
fn no_line_ends_in_space_or_holds_a_tab() {
    tidy(|sources| each(sources, check_white_space));
}

#[test]
fn every_claim_of_the_raft_paper_has_the_tests_that_its_table_names() {
    tidy(check_claims);
}

/// After a move, a rule for an old path would find nothing to complain about.
#[test]
fn each_path_of_a_rule_has_sources() {
    let mut paths: Vec<String> = PURE.map(str::to_owned).into();
    paths.extend(WITHOUT_HTTP.map(gateway_folder));
    paths.extend(RELEASED_INTERNALS.map(|(path, ..)| path.to_owned()));
    let sources = all_sources();
    paths.retain(|path| !sources.iter().any(|source| source.path.starts_with(path)));
    assert!(paths.is_empty(), "there are no sources in {paths:?}");
}

/// Applies a rule to all sources, and fails with all its complaints.
fn tidy(rule: impl Fn(&[Source]) -> Vec<String>) {
    let complaints = rule(&all_sources());
    assert!(complaints.is_empty(), "\n  {}\n", complaints.join("\n  "));
}

fn all_sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut sources = Vec::new();
    FOLDERS.iter().for_each(|folder| collect(root, &root.join(folder), &mut sources));
    sources
}

fn collect(root: &Path, folder: &Path, sources: &mut Vec<Source>) {
    let mut entries: Vec<_> =
        fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()).collect();
    entries.sort();
    for path in entries {
        if path.is_dir() {
            collect(root, &path, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let name = path.strip_prefix(root).expect("below the root").to_str().expect("a name in UTF-8");
            sources.push(Source::new(name, &fs::read_to_string(&path).expect("a file in UTF-8")));
        }
    }
}

fn each(sources: &[Source], rule: impl Fn(&Source) -> Vec<String>) -> Vec<String> {
    sources.iter().flat_map(rule).collect()
}

// ---------------------------------------------------------------------------------------------------------- the rules

fn is_pure(source: &Source) -> bool {
    PURE.iter().any(|folder| source.path.starts_with(folder))
}

fn gateway_folder(name: &str) -> String {
    format!("crates/gateway/src/{name}/")
}

fn check_without_http(source: &Source) -> Vec<String> {
    if !WITHOUT_HTTP.iter().any(|name| source.path.starts_with(&gateway_folder(name))) {
        return Vec::new();
    }
    let found = HTTP.iter().flat_map(|word| source.lines_that_name(word).map(move |line| (line, word)));
    found.map(|(line, word)| format!("{}:{line}: {word} outside of http", source.path)).collect()
}

/// The program names its own modules through `crate`, and everything else through the crate that has it.
fn check_released_paths(source: &Source) -> Vec<String> {
    const OWN: [&str; 7] = ["allocator", "cli", "config", "logging", "net", "runtime", "server"];
    if !source.path.starts_with("src/") || source.path.starts_with("src/released") {
        return Vec::new();
    }
    let named = ["crate", "jumpgate"].into_iter().flat_map(|root| source.paths_below(root));
    let foreign = named.filter(|(_, module)| !OWN.contains(&module.as_str()));
    foreign.map(|(line, module)| format!("{}:{line}: name {module} through its own crate", source.path)).collect()
}

/// With a glob, whatever one of our crates offers to another would become a promise to users.
fn check_released_globs(source: &Source) -> Vec<String> {
    if !source.path.ends_with("src/released.rs") {
        return Vec::new();
    }
    source.lines_with_globs().map(|line| format!("{}:{line}: name each item, without a glob", source.path)).collect()
}

/// A name that joins these lists would be a promise for ever.
fn check_released_internals(source: &Source, lists: &[(&str, &str, usize)]) -> Vec<String> {
    let Some((_, start, released)) = lists.iter().find(|(path, ..)| *path == source.path) else { return Vec::new() };
    let list = source.text.split_once(start).map_or("", |(_, list)| list);
    let exports = list.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next());
    let names = exports.flat_map(|export| export.split(',')).filter(|name| name.contains(char::is_alphabetic)).count();
    if names == *released {
        return Vec::new();
    }
    vec![format!("{}: {names} internal names, but {released} were released", source.path)]
}

/// Pure modules must not use any of `words` without an entry in `allowed`.
fn check_purity(sources: &[Source], words: &[&'static str], allowed: &[(&str, &str, &str)]) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut needed = Vec::new();
    for source in sources.iter().filter(|source| is_pure(source)) {
        for &word in words {
            for line in source.lines_that_name(word) {
                if allowed.iter().any(|(path, with, _)| *path == source.path && *with == word) {
                    needed.push((source.path.as_str(), word));
                } else {
                    complaints.push(format!("{}:{line}: {word} in a pure module, without a reason", source.path));
                }
            }
        }
    }
    for (path, word, _) in allowed.iter().filter(|(path, word, _)| !needed.contains(&(path, word))) {
        complaints.push(format!("{path}: {word} is allowed but not there; take it off the list"));
    }
    complaints
}

fn check_bincode(source: &Source) -> Vec<String> {
    if source.path.starts_with("crates/types/src/codec/") {
        return Vec::new();
    }
    let named = source.paths_below("bincode").into_iter();
    let behind = named.filter(|(_, part)| !BINCODE_ANYWHERE.contains(&part.as_str()));
    behind.map(|(line, part)| format!("{}:{line}: bincode::{part} outside of codec", source.path)).collect()
}

fn check_opening(source: &Source) -> Vec<String> {
    let opens = source.text.lines().next().is_some_and(|line| line.starts_with("//! "));
    if opens { Vec::new() } else { vec![format!("{}:1: doesn't open with a //! page", source.path)] }
}

/// In a table that begins with `| file |`, the first column names modules that the file declares.
fn check_tables(source: &Source) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut is_of_files = false;
    for (index, line) in source.text.lines().enumerate() {
        let Some(row) = line.strip_prefix("//! |") else {
            is_of_files = false;
            continue;
        };
        let first = row.split('|').next().unwrap_or(row).trim();
        is_of_files |= first == "file";
        let names = first
            .split('`')
            .skip(1)
            .step_by(2)
            .filter(|name| name.chars().all(|letter| letter.is_alphanumeric() || letter == '_'));
        for name in names.filter(|name| is_of_files && *name != "mod" && !source.text.contains(&format!("mod {name};")))
        {
            complaints.push(format!("{}:{}: there is no module {name}", source.path, index + 1));
        }
    }
    complaints
}

fn long_functions(source: &Source) -> Vec<String> {
    let long = source.functions().into_iter().filter(|(_, lines)| *lines > FUNCTION_LINES_ADVISED);
    long.map(|(name, lines)| format!("{}: {name} has {lines} lines", source.path)).collect()
}

fn check_finished(source: &Source) -> Vec<String> {
    let found = UNFINISHED.iter().flat_map(|word| source.lines_that_name(word).map(move |line| (line, word)));
    found.map(|(line, word)| format!("{}:{line}: {word}", source.path)).collect()
}

/// `!is_enforced(Rule::…)` may only open a block of its own.
fn check_rules_are_positive(source: &Source) -> Vec<String> {
    let opens_a_block = |line: &str| {
        let rule = line.strip_prefix("if !is_enforced(Rule::").and_then(|rest| rest.strip_suffix(") {"));
        rule.is_some_and(|rule| rule.chars().all(char::is_alphanumeric))
    };
    let is_bad = |line: &str| line.contains("!is_enforced(Rule::") && !line.starts_with("//") && !opens_a_block(line);
    let bad_lines = source.text.lines().enumerate().filter(|(_, line)| is_bad(line.trim()));
    bad_lines.map(|(nth, _)| format!("{}:{}: name the rule with requires or forbids", source.path, nth + 1)).collect()
}

fn check_white_space(source: &Source) -> Vec<String> {
    let bad = |line: &&str| line.ends_with(char::is_whitespace) || line.contains('\t');
    // `split` instead of `lines`, which would hide carriage returns.
    let bad_lines = source.text.split('\n').enumerate().filter(|(_, line)| bad(line));
    bad_lines.map(|(nth, _)| format!("{}:{}: a tab, or space at the end", source.path, nth + 1)).collect()
}

/// The file with the table of claims: `| section | claim | tests |`.
const CLAIMS: &str = "crates/core/src/raft/tests/mod.rs";

/// Complains about claims without a test, and about tests in the table that don't exist.
fn check_claims(sources: &[Source]) -> Vec<String> {
    let Some(page) = sources.iter().find(|source| source.path == CLAIMS) else {
        return vec![format!("{CLAIMS}: the table of claims is missing")];
    };
    let mut complaints = Vec::new();
    let rows =
        page.text.lines().enumerate().filter_map(|(nth, line)| line.strip_prefix("//! | ").map(|row| (nth, row)));
    for (nth, row) in rows.skip(1) {
        let cell = row.trim_end_matches([' ', '|']).rsplit(" | ").next().unwrap_or_default();
        let names: Vec<&str> = cell.split('`').skip(1).step_by(2).collect();
        if names.is_empty() {
            complaints.push(format!("{CLAIMS}:{}: a claim without a test", nth + 1));
        }
        let missing = names.iter().filter(|name| !sources.iter().any(|source| has_test(source, name)));
        complaints.extend(missing.map(|name| format!("{CLAIMS}:{}: there is no test {name}", nth + 1)));
    }
    complaints
}

/// Whether `source` has the test `file::function` from beside the table, or `module::function`.
fn has_test(source: &Source, name: &str) -> bool {
    let Some((module, function)) = name.rsplit_once("::") else { return false };
    let module = module.replace("::", "/");
    let paths = [format!("crates/core/src/raft/tests/{module}.rs"), format!("crates/core/src/{module}.rs")];
    let Some((before, _)) = source.text.split_once(&format!("fn {function}()")) else { return false };
    let mut attributes = before.trim_end().lines().rev().map(str::trim).take_while(|line| line.starts_with("#["));
    paths.contains(&source.path) && attributes.any(|line| line == "#[test]")
}

// ------------------------------------------------------------------------------------ proof that each rule can fail

/// The rule must complain about `text` in this file with its line, and not about the file without it.
fn breach(rule: impl Fn(&Source) -> Vec<String>, path: &str, text: &str, complaint: &str) {
    assert_eq!(rule(&Source::new(path, text)), [format!("{path}:{complaint}")], "in {text}");
}

fn fine(rule: impl Fn(&Source) -> Vec<String>, path: &str, text: &str) {
    assert_eq!(rule(&Source::new(path, text)), Vec::<String>::new(), "in {text}");
}

#[test]
fn http_outside_of_its_folder_is_found() {
    let path = "crates/gateway/src/shared/mod.rs";
    breach(check_without_http, path, "use hyper::StatusCode;", "1: hyper outside of http");
    breach(check_without_http, path, "use crate::{files, http::Problem};", "1: crate::http outside of http");
    fine(check_without_http, "crates/gateway/src/http/mod.rs", "use hyper::StatusCode;");
}

#[test]
fn a_released_path_is_found() {
    let (rule, complaint) = (check_released_paths, "1: name base through its own crate");
    breach(rule, "src/net/mod.rs", "use crate::{base::Term, net::Peer};", complaint);
    breach(rule, "src/main.rs", "fn main() { jumpgate::base::start() }", complaint);
    fine(rule, "src/net/mod.rs", "// crate::base\nuse jumpgate_types::base::Term;\nuse crate::config::Config;");
}

#[test]
fn a_glob_among_released_paths_is_found() {
    let (rule, complaint) = (check_released_globs, "1: name each item, without a glob");
    breach(rule, "src/released.rs", "pub use jumpgate_core::keep::*;", complaint);
    breach(rule, "clients/rust/src/released.rs", "pub use jumpgate_types::{Key as Name, *};", complaint);
    breach(rule, "src/released.rs", "pub use jumpgate_core::keep::{*, Plan};", complaint);
    fine(rule, "src/released.rs", "// keep::*;\npub use keep::Plan;\nfn free(block: *mut u8) -> u8 { 2 * 3 }");
    fine(rule, "src/lib.rs", "pub use self::released::*;");
}

#[test]
fn a_new_internal_name_among_the_released_ones_is_found() {
    let rule = |source: &Source| check_released_internals(source, &[("released.rs", "mod base", 2)]);
    let complaint = " 3 internal names, but 2 were released";
    breach(rule, "released.rs", "mod base { pub use base::{Level, New, Term}; }", complaint);
    breach(rule, "released.rs", "mod base { pub use base::{Level, Term}; pub use base::New; }", complaint);
    fine(rule, "released.rs", "pub use api::New; mod base { pub use base::{Level, Round as Term,\n}; }");
}

#[test]
fn an_impurity_is_found() {
    let rule = |source: &Source| check_purity(std::slice::from_ref(source), &IMPURE, &[]);
    breach(
        rule,
        "crates/core/src/raft/log.rs",
        "use tokio::sync::mpsc;",
        "1: tokio in a pure module, without a reason",
    );
    breach(
        rule,
        "crates/core/src/raft/log.rs",
        "use std::time::{Duration, Instant};",
        "1: std::time::Instant in a pure module, without a reason",
    );
    breach(
        rule,
        "crates/core/src/raft/log.rs",
        "use std::{fmt, time::Instant};",
        "1: std::time::Instant in a pure module, without a reason",
    );
    breach(
        rule,
        "crates/core/src/raft/log.rs",
        "\nlet now = std::time::Instant::now();",
        "2: std::time::Instant in a pure module, without a reason",
    );
    breach(
        rule,
        "crates/core/src/raft/log.rs",
        "use std::{net::IpAddr, fmt};",
        "1: std::net in a pure module, without a reason",
    );
    breach(rule, "src/config/mod.rs", "let lock = Mutex::new(());", "1: Mutex in a pure module, without a reason");
    breach(
        rule,
        "crates/core/src/node/mod.rs",
        "fn f(at: SystemTime) {}",
        "1: SystemTime in a pure module, without a reason",
    );

    fine(
        rule,
        "crates/core/src/raft/log.rs",
        "use std::time::Duration;\nuse crate::base::Instant; // not tokio's\nstruct MutexLike;",
    );
    fine(rule, "src/net/tcp.rs", "use tokio::net::TcpStream;");
    fine(
        rule,
        "crates/core/src/raft/log.rs",
        "const S: &str = r#\"tokio \"std::net\" \"#;\nconst Q: char = '\"'; // tokio\nfn f<'a>() {}",
    );
}

#[test]
fn an_order_without_a_reason_and_a_reason_without_an_order_are_found() {
    let sources = [Source::new("crates/core/src/store/table.rs", "use std::collections::HashMap;")];
    let complaints = ["crates/core/src/store/table.rs:1: HashMap in a pure module, without a reason"];
    assert_eq!(check_purity(&sources, &UNORDERED, &[]), complaints);
    assert_eq!(
        check_purity(&sources, &UNORDERED, &[("crates/core/src/store/table.rs", "HashMap", "looked up only")]),
        Vec::<String>::new()
    );
    let stale = [
        ("crates/core/src/store/table.rs", "HashMap", "looked up only"),
        ("crates/core/src/store/old.rs", "HashSet", "gone"),
    ];
    assert_eq!(
        check_purity(&sources, &UNORDERED, &stale),
        ["crates/core/src/store/old.rs: HashSet is allowed but not there; take it off the list"]
    );
    assert_eq!(
        check_purity(&[Source::new("src/net/tcp.rs", "use std::collections::HashMap;")], &UNORDERED, &[]),
        Vec::<String>::new()
    );
}

#[test]
fn bincode_outside_of_its_door_is_found() {
    let rule = check_bincode;
    let outside = "1: bincode::decode_from_slice outside of codec";
    breach(rule, "crates/core/src/raft/log.rs", "let x = bincode::decode_from_slice(bytes, c);", outside);
    breach(
        rule,
        "crates/core/src/raft/log.rs",
        "use bincode::{Encode, config::standard};",
        "1: bincode::config outside of codec",
    );
    fine(rule, "crates/core/src/raft/log.rs", "use bincode::{Decode, Encode};\nuse bincode::de::Decoder;");
    fine(rule, "crates/types/src/codec/bounded.rs", "let x = bincode::decode_from_slice(bytes, c);");
}

#[test]
fn a_missing_page_is_found() {
    breach(check_opening, "src/net/tcp.rs", "use std::fmt;\n//! x", "1: doesn't open with a //! page");
    breach(check_opening, "src/net/tcp.rs", "", "1: doesn't open with a //! page");
    fine(check_opening, "src/net/tcp.rs", "//! Frames over TCP.\n");
    let table =
        |file| format!("//! Frames.\n//!\n//! | file | contents |\n//! |---|---|\n//! | `{file}` | x |\n\nmod tcp;\n");
    breach(check_tables, "src/net/mod.rs", &table("udp"), "5: there is no module udp");
    fine(check_tables, "src/net/mod.rs", &table("tcp"));
}

/// Long functions of the product fail no test, because a limit would reward packed lines.
#[test]
fn long_functions_get_advice() {
    let function = |lines: usize| {
        format!(
            "//! x\nimpl X {{\n    pub fn long(&self) -> [u8; 4] {{\n{}    }}\n}}\n",
            "        ();\n".repeat(lines - 2)
        )
    };
    breach(long_functions, "src/net/tcp.rs", &function(71), " long has 71 lines");
    fine(long_functions, "src/net/tcp.rs", &function(70));
    fine(long_functions, "src/net/tcp.rs", &format!("#[cfg(test)]\nmod tests {{ {} }}", function(200)));
    for found in each(&all_sources(), long_functions) {
        // The test harness would hide what `eprintln!` prints.
        writeln!(stderr(), "advice: {found}; consider extracting a step").expect("stderr is open");
    }
}

#[test]
fn unfinished_work_is_found() {
    breach(check_finished, "src/net/tcp.rs", "fn f() {\n    todo!()\n}", "2: todo!");
    breach(check_finished, "src/net/tcp.rs", "let x = dbg!(y);", "1: dbg!");
    fine(check_finished, "src/net/tcp.rs", "// todo!() is refused\nmy_todo!();");
}

#[test]
fn a_broken_rule_inside_a_condition_is_found() {
    let path = "crates/core/src/raft/mod.rs";
    for text in [
        "if is_due || !is_enforced(Rule::A) {",
        "if !is_enforced(Rule::A) && (is_due) {",
        "let due = !is_enforced(Rule::A);",
    ] {
        breach(check_rules_are_positive, path, text, "1: name the rule with requires or forbids");
    }
    fine(check_rules_are_positive, path, "    if !is_enforced(Rule::A) {\nif requires(Rule::A, is_due) {");
}

#[test]
fn untidy_white_space_is_found() {
    for text in ["a\nb \nc", "a\n\tb\n", "a\nb\r\n"] {
        breach(check_white_space, "src/net/tcp.rs", text, "2: a tab, or space at the end");
    }
    fine(check_white_space, "src/net/tcp.rs", "a\n    b\n");
}

#[test]
fn a_claim_without_its_test_is_found() {
    let table =
        "//! | section | claim | test |\n//! |---|---|---|\n//! | 5.1 | so | `paper::so` |\n//! | 6 | not | |\n";
    let complaints = |tests: &str| {
        let mut sources = vec![Source::new(CLAIMS, table)];
        sources.push(Source::new("crates/core/src/raft/tests/paper.rs", tests));
        check_claims(&sources)
    };
    let untested = "crates/core/src/raft/tests/mod.rs:4: a claim without a test";
    assert_eq!(complaints("#[test]\nfn so() {}\n"), [untested]);
    for tests in ["#[test]\nfn so_not() {}\n", "fn so() {}\n"] {
        assert_eq!(
            complaints(tests),
            ["crates/core/src/raft/tests/mod.rs:3: there is no test paper::so", untested],
            "{tests}"
        );
    }
    assert_eq!(check_claims(&[]), ["crates/core/src/raft/tests/mod.rs: the table of claims is missing"]);
}
