//! `import` reads tables as spreadsheets save them, indented JSON, and the files of Cloudflare and Consul. `inputs/` has such files.

use super::mock_gateway::MockGateway;
use super::{run, succeed};

const SPREADSHEET: [(&str, &str); 4] =
    [("user/1", "Smith, Jr."), ("user/2", "says \"hi\""), ("user/3", "two\nlines"), ("user/4", "Zoë")];

fn input(name: &str) -> String {
    format!("{}/tests/servers/cli/inputs/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn assert_imports(arguments: &[&str], stdin: &[u8], expected: &[(&str, &str)]) {
    let gateway = MockGateway::start();
    succeed(&gateway, &[&["import"], arguments].concat(), stdin);
    assert_eq!(gateway.contents().len(), expected.len(), "{:?}", gateway.contents());
    for (key, value) in expected {
        assert_eq!(gateway.entry(key).map(|entry| entry.value).as_deref(), Some(value.as_bytes()), "{key}");
    }
}

#[test]
fn files_of_spreadsheets_and_indented_json_are_read() {
    assert_imports(&[&input("import-spreadsheet.csv")], b"", &SPREADSHEET);
    let prices = [("price/tea", "3,20"), ("price/milk", "1,10; organic")];
    assert_imports(&[&input("import-semicolons.csv")], b"", &prices);
    assert_imports(&[&input("import-indented.json")], b"", &[("shop/tea", "3.20"), ("shop/milk", "1.10")]);
}

#[test]
fn a_table_is_read_without_its_header_and_as_utf_16_with_tabs() {
    let table = std::fs::read_to_string(input("import-spreadsheet.csv")).expect("it is in the repository");
    assert_imports(&["--no-header"], table.trim_start_matches("key,value\r\n").as_bytes(), &SPREADSHEET);
    let tabs: Vec<String> = table.split("\r\n").map(|row| row.replacen(',', "\t", 1)).collect();
    let utf16: Vec<u8> = format!("\u{feff}{}", tabs.join("\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_imports(&[], &utf16, &SPREADSHEET);
}

#[test]
fn options_set_the_delimiter_header_and_columns_of_a_table() {
    let table = b"sku|colour|price\nA1|red|3.20\n";
    assert_imports(&["--delimiter", "|", "--header", "--columns", "key,-,value"], table, &[("A1", "3.20")]);
    assert_imports(&["--no-header", "--delimiter", "tab"], b"key\tvalue\n", &[("key", "value")]);
    assert_imports(&["--header"], b"\"iso2\",\"English\"\n\"de\",\"German\"\n", &[("de", "German")]);
    assert_imports(&["--values", "base64"], b"key,value\na,b25l\n", &[("a", "one")]);
    let gateway = MockGateway::start();
    for wrong in [["--columns", "key,price"], ["--columns", "key"], ["--delimiter", "ab"], ["--header", "--no-header"]]
    {
        assert_eq!(run(&gateway, &[&["import"], &wrong[..]].concat(), b"").code, 2, "{wrong:?}");
    }
}

#[test]
fn a_bad_row_is_named_by_its_line_and_no_value_is_cut() {
    let gateway = MockGateway::start();
    let table = b"key,value\r\na,\"two\r\nlines\"\r\n\r\nb,Smith, Jr.\r\nc,3\r\n";
    let import = run(&gateway, &["import", "--continue-on-error"], table);
    assert!(import.code == 1 && import.stderr.contains("stdin:5: the row has 3 cells"), "{import:?}");
    assert_eq!(["a", "b", "c"].map(|key| gateway.entry(key).is_some()), [true, false, true]);
}

#[test]
fn milliseconds_in_a_table_are_read_as_spreadsheets_save_them() {
    let table = |cell: &str| format!("key;value;ttl_ms\na;1;{cell}\n");
    for cell in ["86400000.0", "86400000,00", "86,400,000", "86.400.000", "86\u{a0}400\u{a0}000", "8.64E+07"] {
        let gateway = MockGateway::start();
        succeed(&gateway, &["import"], table(cell).as_bytes());
        assert_eq!(gateway.entry("a").and_then(|entry| entry.ttl_ms), Some(86_400_000), "{cell}");
    }
    for (cell, words) in [("1.5", "no whole number"), ("60.000", "thousands or decimals"), ("1.79876E+12", "rounded")] {
        let import = run(&MockGateway::start(), &["import"], table(cell).as_bytes());
        assert!(import.code == 1 && import.stderr.contains(words), "{cell}: {import:?}");
    }
}

#[test]
fn a_bulk_file_of_cloudflare_is_read_as_text() {
    let gateway = MockGateway::start();
    let import = succeed(&gateway, &["import", &input("import-cloudflare.json"), "--values", "text"], b"");
    assert!(import.text().contains("1 had expired"), "{import:?}");
    assert_eq!(import.stderr.matches("\"metadata\" is left out").count(), 1, "{import:?}");
    let entry = |key| gateway.entry(key).expect(key);
    assert_eq!((entry("/buy").value, entry("/buy").ttl_ms), (b"/pricing".to_vec(), None));
    assert_eq!((entry("pixel").value, entry("colour").value), (vec![0, 255], b"blue".to_vec()));
    assert_eq!(entry("session").ttl_ms, Some(600_000));
    assert!(entry("offer").ttl_ms.is_some() && gateway.entry("over").is_none());
}

#[test]
fn an_export_of_consul_is_read_as_base64() {
    let arguments = [&input("import-consul.json"), "--values", "base64"];
    assert_imports(&arguments, b"", &[("shop/", ""), ("shop/tea", "3.20"), ("shop/milk", "1.10")]);
    let import = succeed(&MockGateway::start(), &[&["import"], &arguments[..]].concat(), b"");
    assert!(import.stderr.contains(".json:12: \"flags\" is left out"), "{import:?}");
}

#[test]
fn an_export_of_values_that_look_like_text_needs_no_option() {
    let gateway = MockGateway::start();
    // In base64 these are `1234` and `Anna`.
    gateway.store("pin", &[0xd7, 0x6d, 0xf8]);
    gateway.store("name", &[0x02, 0x79, 0xda]);
    for command in [&["export"][..], &["export", "--text"]] {
        let (export, other) = (succeed(&gateway, command, b""), MockGateway::start());
        assert!(export.text().contains("\"1234\""), "{export:?}");
        assert_eq!(succeed(&other, &["import"], &export.stdout).stderr, "", "{command:?}");
        assert_eq!(other.contents(), gateway.contents());
    }
}
