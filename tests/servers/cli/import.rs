//! Exports and imports: their data, their requests, and their errors.

use super::mock_gateway::{Canned, MockGateway};
use super::{ODD_KEYS, Scratch, binary, program, run, succeed};

/// The lines of an export without `expires_at_ms`. The mock's times to live stand still, so that field moves.
fn without_end(export: &[u8]) -> Vec<String> {
    let cut = |line: &str| line.split(",\"expires_at_ms\":").next().unwrap_or(line).to_owned();
    String::from_utf8_lossy(export).lines().map(cut).collect()
}

#[test]
fn an_export_and_an_import_carry_everything_over() {
    let (old, new) = (MockGateway::start(), MockGateway::start());
    for (nth, key) in ODD_KEYS.iter().enumerate() {
        old.store(key, &binary(nth as u8));
    }
    succeed(&old, &["put", "typed", "v", "--ttl", "1h", "--content-type", "image/png"], b"");
    let scratch = Scratch::new();
    let file = scratch.file_name("store.ndjson");
    let export = succeed(&old, &["export"], b"");
    assert!(export.stderr.contains("exported 15 keys"), "{}", export.stderr);
    succeed(&old, &["export", "--output", &file], b"");
    let written = std::fs::read(&file).expect("the export");
    assert_eq!(without_end(&written), without_end(&export.stdout), "two exports are the same bytes");
    assert_eq!(std::fs::read_dir(scratch.folder()).expect("the directory").count(), 1, "no partial file is left");

    let import = succeed(&new, &["import", &file, "--relative-ttl"], b"");
    assert!(import.text().starts_with("imported 15 keys in "), "{import:?}");
    assert_eq!(new.contents(), old.contents());
    assert_eq!(without_end(&succeed(&new, &["export"], b"").stdout), without_end(&export.stdout));

    let from_stdin = MockGateway::start();
    succeed(&from_stdin, &["import", "--concurrency", "1", "--relative-ttl"], &export.stdout);
    assert_eq!(from_stdin.contents(), old.contents());
    let some = succeed(&old, &["export", "--prefix", "a/"], b"");
    assert_eq!(some.text().lines().count(), 3);
}

#[test]
fn an_export_of_text_can_be_read_and_imported() {
    let (old, new) = (MockGateway::start(), MockGateway::start());
    old.store("name", "Anna\nБорис".as_bytes());
    old.store("picture", &[0, 255]);
    let export = succeed(&old, &["export", "--text"], b"");
    let expected = "{\"key\":\"name\",\"text\":\"Anna\\nБорис\"}\n{\"key\":\"picture\",\"value\":\"AP8=\"}\n";
    assert_eq!(export.text(), expected);
    succeed(&new, &["import"], &export.stdout);
    assert_eq!(new.contents(), old.contents());
    // Without the option, the file can be read by every version.
    assert!(!succeed(&old, &["export"], b"").text().contains("text"));
}

#[test]
fn an_import_reads_files_as_people_save_them() {
    let record = "{\"key\":\"caf\u{e9}\",\"value\":\"Mi44MA==\"}";
    let utf16 = format!("\u{feff}{record}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let listed = MockGateway::start();
    listed.store("café", b"2.80");
    for input in [format!("\u{feff}{record}\r\n\r\n").into_bytes(), utf16] {
        let gateway = MockGateway::start();
        succeed(&gateway, &["import"], &input);
        assert_eq!(gateway.entry("café").expect("it is stored").value, b"2.80");
    }
    for input in [
        format!("[\n  {record}\n]\n").into_bytes(),
        format!("{record},\n").into_bytes(),
        succeed(&listed, &["list", "--values", "--json"], b"").stdout,
        succeed(&listed, &["get", "café", "--json"], b"").stdout,
    ] {
        let gateway = MockGateway::start();
        let import = succeed(&gateway, &["import", "--values", "base64"], &input);
        assert!(import.text().starts_with("imported 1 keys in "), "{import:?}");
        assert_eq!(gateway.entry("café").expect("it is stored").value, b"2.80");
    }
}

#[test]
fn a_failed_export_leaves_no_file_that_looks_whole() {
    let gateway = MockGateway::start();
    (0..5).for_each(|nth| gateway.store(&format!("k{nth}"), b"v"));
    let scratch = Scratch::new();
    let file = scratch.file_name("store.ndjson");
    gateway.answer_next(Canned::problem(500, None));
    let export = run(&gateway, &["export", "--output", &file], b"");
    assert_eq!(export.code, 1);
    assert!(!std::path::Path::new(&file).exists());
}

#[test]
fn an_import_stops_at_the_first_bad_line_and_names_it() {
    let gateway = MockGateway::start();
    let scratch = Scratch::new();
    let file = scratch.file_name("bad.ndjson");
    let lines = "{\"key\":\"one\",\"value\":\"MQ==\"}\n\n{\"key\":\"two\",\"value\":\"?\"}\n\
                 {\"key\":\"three\",\"value\":\"Mw==\"}\nnonsense\n";
    std::fs::write(&file, lines).expect("a file");

    let stopped = run(&gateway, &["import", &file, "--values", "base64"], b"");
    assert_eq!(stopped.code, 1);
    assert!(stopped.text().starts_with("imported 1 keys in "), "{stopped:?}");
    assert!(stopped.stderr.contains(&format!("{file}:3: the value of two is not base64")), "{}", stopped.stderr);
    assert!(stopped.stderr.contains("after 1 stored keys"), "{}", stopped.stderr);
    assert!(gateway.entry("one").is_some() && gateway.entry("three").is_none());

    let went_on = run(&gateway, &["import", &file, "--values", "base64", "--continue-on-error"], b"");
    assert_eq!(went_on.code, 1);
    assert!(
        went_on.text().starts_with("imported 1 keys in ") && went_on.text().contains("1 were there already"),
        "{went_on:?}"
    );
    assert!(went_on.stderr.contains(":3: ") && went_on.stderr.contains(":5: not a record"), "{}", went_on.stderr);
    assert!(went_on.stderr.contains("2 lines of"), "{}", went_on.stderr);
    assert!(gateway.entry("three").is_some());

    let piped = run(&gateway, &["import"], b"nonsense\n");
    assert!(piped.stderr.contains("jumpgate: stdin:1: not a record"), "{}", piped.stderr);
    assert_eq!(run(&gateway, &["import", &scratch.file_name("missing")], b"").code, 1);
}

#[test]
fn of_two_lines_with_one_key_the_first_stays_unless_the_import_replaces() {
    let gateway = MockGateway::start();
    let lines: String = (0..200).map(|nth| format!("{{\"key\":\"k\",\"value\":\"{:04}\"}}\n", nth)).collect();
    let import = run(&gateway, &["import"], lines.as_bytes());
    assert!(import.code == 1 && import.stderr.contains("199 keys of stdin are left out"), "{import:?}");
    assert_eq!(succeed(&gateway, &["export"], b"").text(), "{\"key\":\"k\",\"value\":\"0000\"}\n");
    let import = succeed(&gateway, &["import", "--replace"], lines.as_bytes());
    assert!(import.text().starts_with("imported 200 keys"), "{import:?}");
    let exported = succeed(&gateway, &["export"], b"");
    assert_eq!(exported.text(), "{\"key\":\"k\",\"value\":\"0199\"}\n");
}

/// A file of `count` records whose keys are numbers.
fn numbered(scratch: &Scratch, count: usize) -> String {
    let file = scratch.file_name("numbered.ndjson");
    let lines: String = (0..count).map(|nth| format!("{{\"key\":\"{nth:05}\",\"value\":\"dg==\"}}\n")).collect();
    std::fs::write(&file, lines).expect("a file");
    file
}

#[test]
fn an_import_sends_batches_and_large_records_alone() {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    let import = succeed(&gateway, &["import", &numbered(&scratch, 5_000)], b"");
    assert!(import.text().starts_with("imported 5000 keys in "), "{import:?}");
    assert_eq!(gateway.contents().len(), 5_000);
    let asked = gateway.asked();
    assert!(asked.len() < 50 && asked.iter().all(|asked| asked.starts_with("POST /v1/batch?")), "{asked:?}");

    let gateway = MockGateway::start();
    let large = |key: &str, bytes: usize| format!("{{\"key\":\"{key}\",\"value\":\"{}\"}}\n", "AAAA".repeat(bytes / 3));
    // Three values of a third of a batch don't fit into one batch. The last line replaces the first value by one that
    // fits into no batch.
    let lines = [large("a", 300 << 10), large("b", 300 << 10), large("c", 300 << 10), large("a", 1 << 20)].concat();
    let import = succeed(&gateway, &["import", "--replace"], lines.as_bytes());
    assert!(import.text().starts_with("imported 4 keys in "), "{import:?}");
    assert_eq!(gateway.entry("a").expect("it is stored").value.len(), (1 << 20) / 3 * 3);
    let asked = gateway.asked();
    // The new value must come after the one that it replaces. Other keys may come in any order.
    assert!(asked.iter().any(|asked| asked.starts_with("PUT /v1/kv/a?")), "{asked:?}");
}

#[test]
fn only_records_that_replace_a_value_need_an_idempotency_key() {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    ["00007", "00042"].into_iter().for_each(|key| gateway.store(key, b"old"));
    let import = succeed(&gateway, &["import", "--replace", &numbered(&scratch, 100)], b"");
    assert!(import.text().starts_with("imported 100 keys in "), "{import:?}");
    assert_eq!((gateway.idempotency_keys(), gateway.entry("00042").expect("it is there").value), (2, b"v".to_vec()));

    let file = numbered(&scratch, 10_000);
    succeed(&gateway, &["import", "--replace", &file], b"");
    let before = gateway.asked().len();
    succeed(&gateway, &["import", "--replace", &file, "--concurrency", "1"], b"");
    let requests = gateway.asked().len() - before;
    assert!(requests < 20, "{requests} requests: records whose keys are taken were all sent twice");
}

#[test]
fn a_batch_that_is_refused_as_a_whole_is_put_record_by_record() {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    gateway.answer_next(Canned::problem(413, Some("definite")));
    succeed(&gateway, &["import", "--replace", &numbered(&scratch, 100)], b"");
    assert_eq!(gateway.contents().len(), 100);
    let puts = gateway.asked().iter().filter(|asked| asked.starts_with("PUT /v1/kv/")).count();
    assert_eq!(puts, 100);
    // An unknown outcome is no refusal, so nothing else is sent instead.
    let gateway = MockGateway::start();
    (0..200).for_each(|_| gateway.answer_next(Canned::problem(504, Some("unknown"))));
    let import = run(&gateway, &["import", "--replace", &numbered(&scratch, 100), "--timeout", "300ms"], b"");
    assert!(import.text().starts_with("imported 0 keys in "), "{import:?}");
    let words = ["numbered.ndjson:1: it is not known whether", "99 more lines of its batch failed so", "(100 lines of"];
    assert!(words.iter().all(|word| import.stderr.contains(word)), "{}", import.stderr);
    assert!(gateway.asked().iter().all(|asked| asked.starts_with("POST /v1/batch?")), "{:?}", gateway.asked());
}

#[test]
fn each_record_of_a_batch_has_an_outcome_of_its_own() {
    let (scratch, results) = (
        Scratch::new(),
        r#"{"results":[{"status":201,"version":1},
        {"status":504,"outcome":"unknown","detail":"it is not known whether it happened"},
        {"status":507,"outcome":"definite","detail":"the memory is full"}]}"#,
    );
    let first = Canned { status: 200, headers: Vec::new(), body: results.to_owned() };
    let file = numbered(&scratch, 3);
    let gateway = MockGateway::start();
    gateway.answer_next(first.clone());
    let import = run(&gateway, &["import", "--replace", &file], b"");
    assert!(import.text().starts_with("imported 2 keys in "), "the second one was asked for again: {import:?}");
    assert!(import.stderr.contains(".ndjson:3: the memory is full (HTTP 507)"), "{}", import.stderr);
    assert_eq!(gateway.contents().len(), 1, "only what was unknown was sent again");

    let gateway = MockGateway::start();
    gateway.answer_next(first);
    (0..200).for_each(|_| gateway.answer_next(Canned::problem(503, Some("definite"))));
    let import = run(&gateway, &["import", "--replace", &file, "--timeout", "300ms"], b"");
    assert!(import.text().starts_with("imported 1 keys in "), "{import:?}");
    let words = [".ndjson:2: it is not known whether it happened", "(2 lines of"];
    assert!(words.iter().all(|word| import.stderr.contains(word)), "{}", import.stderr);
}

#[test]
fn import_retries_idempotent_writes() {
    let gateway = MockGateway::start();
    gateway.answer_next(Canned::problem(504, Some("unknown")));
    succeed(&gateway, &["import"], b"{\"key\":\"k\",\"value\":\"dg==\"}\n");
    assert_eq!(gateway.entry("k").map(|entry| entry.value), Some(b"v".to_vec()));
}

#[test]
fn an_import_that_creates_leaves_newer_values_as_they_are() {
    let gateway = MockGateway::start();
    gateway.store("a", b"newer");
    let large = format!("{{\"key\":\"large\",\"value\":\"{}\"}}\n", "AAAA".repeat(500_000));
    let lines = ["{\"key\":\"a\",\"value\":\"MQ==\"}\n", "{\"key\":\"b\",\"value\":\"MQ==\"}\n", &large].concat();
    for (now, before) in [(2, 1), (0, 3)] {
        let import = succeed(&gateway, &["import", "--create"], lines.as_bytes());
        assert!(import.text().starts_with(&format!("imported {now} keys in ")), "{import:?}");
        assert!(import.text().ends_with(&format!("; {before} had values, which stay\n")), "{import:?}");
    }
    assert_eq!(gateway.entry("a").expect("it is there").value, b"newer");
    assert_eq!(gateway.entry("b").expect("it is there").value, b"1");
}

/// After ten wrong tokens the client's address is throttled, which would affect other clients there, too.
#[test]
fn a_batch_that_is_refused_for_its_token_is_not_sent_line_by_line() {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    gateway.answer_next(Canned::problem(401, Some("definite")));
    let import = run(&gateway, &["import", &numbered(&scratch, 100)], b"");
    assert_eq!((import.code, gateway.asked().len()), (1, 1), "{}", import.stderr);
}

#[test]
fn a_failed_import_has_an_exit_code_even_if_its_output_is_not_read() {
    let gateway = MockGateway::start();
    let mut command = program(&["import"]);
    let mut child = command.env("JUMPGATE_URL", &gateway.url).spawn().expect("the program starts");
    drop(child.stdout.take());
    std::io::Write::write_all(&mut child.stdin.take().expect("a pipe"), b"nonsense\n").expect("it is read");
    assert_eq!(child.wait().expect("it ends").code(), Some(1));
}

#[test]
fn an_export_keeps_the_mode_of_its_file_and_leaves_no_draft() {
    use std::os::unix::fs::PermissionsExt as _;
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    gateway.store("a", b"1");
    let file = scratch.file_name("store.ndjson");
    std::fs::write(&file, "an earlier one").expect("a file");
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).expect("a mode");
    succeed(&gateway, &["export", "--output", &file], b"");
    assert_eq!(std::fs::metadata(&file).expect("it is there").permissions().mode() & 0o777, 0o640);
    gateway.answer_next(Canned::problem(500, None));
    assert_eq!(run(&gateway, &["export", "--output", &file], b"").code, 1);
    assert_eq!(std::fs::read_dir(scratch.folder()).expect("the directory").count(), 1, "a draft is left");
    assert_eq!(std::fs::read(&file).expect("it is there"), b"{\"key\":\"a\",\"value\":\"MQ==\"}\n");
}
