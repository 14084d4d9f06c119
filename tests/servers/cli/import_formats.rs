//! `import` reads tables as spreadsheets save them, and indented JSON. `inputs/` has such files.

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
    assert_imports(&[], table.trim_start_matches("key,value\r\n").as_bytes(), &SPREADSHEET);
    let tabs: Vec<String> = table.split("\r\n").map(|row| row.replacen(',', "\t", 1)).collect();
    let utf16: Vec<u8> = format!("\u{feff}{}", tabs.join("\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_imports(&[], &utf16, &SPREADSHEET);
}

#[test]
fn options_set_the_delimiter_header_and_columns_of_a_table() {
    let table = b"sku|colour|price\nA1|red|3.20\n";
    assert_imports(&["--delimiter", "|", "--header", "--columns", "key,-,value"], table, &[("A1", "3.20")]);
    assert_imports(&["--no-header", "--delimiter", "tab"], b"key\tvalue\n", &[("key", "value")]);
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
