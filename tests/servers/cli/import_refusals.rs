//! An import says what it doesn't store, and why.

use super::mock_gateway::MockGateway;
use super::{Scratch, program, run, run_command, succeed};

/// An RDB file with these keys in database 0. From format 5 on, eight zeros stand for "no checksum".
fn rdb(format: u32, keys: &[u8]) -> Vec<u8> {
    [format!("REDIS{format:04}").as_bytes(), b"\xfe\x00", keys, b"\xff", if format < 5 { &[] } else { &[0; 8] }]
        .concat()
}

/// Imports `text` from a file and from a pipe. Both must say `words` and store nothing, even if they may skip bad lines.
#[track_caller]
fn assert_refused(options: &[&str], text: &str, words: &[&str]) {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    let file = scratch.file_name("input");
    std::fs::write(&file, text).expect("a file");
    for source in [&file, "-"] {
        let import = run(&gateway, &[&["import", source, "--continue-on-error"], options].concat(), text.as_bytes());
        let is_told = words.iter().all(|words| import.stderr.contains(words));
        assert!(import.code == 1 && is_told && gateway.contents().is_empty(), "{text:.200}: {import:?}");
    }
}

const BOTH_FORMS: [&str; 3] = ["--values text", "--values base64", "Nothing was stored"];

#[test]
fn value_needs_an_option_outside_of_an_export() {
    for text in [
        r#"[{"key":"/buy","value":"/pricing"}]"#,
        r#"{"key":"id","value":"550e8400-e29b-41d4-a716-446655440000"}"#,
        r#"{"key":"api","value":"key_4eC39HqLyjWDarjtT1zdp7dc"}"#,
        r#"{"key": "pin", "value": "1234"}"#,
        r#"{"key":"tags","type":"set","members":[{"value":"blue"}]}"#,
    ] {
        assert_refused(&[], text, &BOTH_FORMS);
    }
    let import = run(&MockGateway::start(), &["import"], br#"{"key": "pin", "value": "secret12"}"#);
    assert!(!import.stderr.contains("secret12"), "{import:?}");
}

#[test]
fn the_last_line_may_show_that_a_file_is_no_export() {
    let lines: String = (0..5000).map(|nth| format!("{{\"key\":\"k{nth}\",\"value\":\"blue\"}}\n")).collect();
    for last in [r#"{"key":"z","value":"light blue"}"#, r#"{"key":"z","value":7}"#] {
        assert_refused(&[], &format!("{lines}{last}"), &[&[":5001: "], &BOTH_FORMS[..]].concat());
    }
}

#[test]
fn a_long_export_is_piped_in_without_a_temporary_folder() {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    // Empty lines make it long, and cost the mock nothing.
    let line = |key: &str| format!("{{\"key\":\"{key}\",\"value\":\"b25l\"}}\n");
    let export = [line("a"), "\n".repeat(17 << 20), line("b")].concat();
    let mut command = program(&["import", "--url", &gateway.url]);
    command.env("TMPDIR", scratch.file_name("missing"));
    let import = run_command(command, export.as_bytes());
    assert!(import.code == 0 && gateway.contents().len() == 2, "{import:?}");
}

#[test]
fn other_json_is_shown_a_record() {
    let etcd = r#"{"header":{"revision":4},"kvs":[{"key":"YQ==","mod_revision":4,"value":"MQ=="}],"count":1}"#;
    for text in [etcd, r#"{"tea":"3.20","milk":"1.10"}"#, r#"[{"name":"tea","value":"3.20"}]"#, r#"[["tea","3.20"]]"#] {
        for options in [&[][..], &["--values", "text"]] {
            assert_refused(options, text, &[r#"such as {"key":"shop/tea","text":"3.20"}"#]);
        }
    }
}

#[test]
fn a_table_needs_a_known_header_or_an_option() {
    for text in [
        "HSET city:1 name \"Porto, Portugal\"\nHSET city:2 name \"Graz, Austria\"\n",
        "\"iso2\",\"English\"\n\"de\",\"German\"\n",
        "curl: (7) Failed to connect, giving up\n",
        "a,1\nb,2\n",
    ] {
        for options in [&[][..], &["--delimiter", ","], &["--columns", "key,value"]] {
            assert_refused(options, text, &["--header or --no-header", "Nothing was stored"]);
        }
    }
}

#[test]
fn an_old_encoding_is_called_too_old() {
    let gateway = MockGateway::start();
    let (zipmap, sorted_set) = (&b"\x09\x01h\x07\x01\x01a\x01\x00b\xff"[..], &b"\x03\x01z\x01\x01a\x031.5"[..]);
    for (format, key) in [(2, zipmap), (3, zipmap), (2, sorted_set), (4, sorted_set), (7, sorted_set)] {
        let import = run(&gateway, &["import", "--main"], &rdb(format, key));
        let is_told = import.stderr.contains(&format!("its format, {format}, is too old"));
        assert!(import.code == 1 && is_told && !import.stderr.contains("damaged"), "{import:?}");
    }
    assert!(run(&gateway, &["import", "--main"], &rdb(11, zipmap)).stderr.contains("damaged"));
    succeed(&gateway, &["import", "--main"], &rdb(2, b"\x00\x01s\x01v"));
    assert_eq!(gateway.entry("s").expect("a string has no old encoding").value, b"v");
}

#[test]
fn expired_records_are_counted_and_with_relative_ttl_revived_or_named() {
    let gateway = MockGateway::start();
    let hash = rdb(12, b"\x18\x01h\x05\0\0\0\0\0\0\0\x01\x03\x01a\x01x");
    let import = succeed(&gateway, &["import", "--main"], &hash);
    assert!(import.text().ends_with("; 1 had expired and were left out\n"), "{import:?}");
    let import = succeed(&gateway, &["import", "--relative-ttl"], br#"{"key":"code","text":"","expires_at_ms":1}"#);
    assert!(import.stderr.contains("code in the main key space is left out: it has expired"), "{import:?}");
    assert!(gateway.contents().is_empty());
}
