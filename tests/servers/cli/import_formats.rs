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

#[test]
fn milliseconds_in_a_table_may_have_a_fraction_of_zero() {
    for cell in ["86400000.0", "86400000,00", "86400000.000"] {
        assert_imports(&[], format!("key;value;ttl_ms\na;1;{cell}\n").as_bytes(), &[("a", "1")]);
    }
    for cell in ["1.5", "60.000", "60,000", "1.000.000", ".0", "-1.0"] {
        let import = run(&MockGateway::start(), &["import"], format!("key;value;ttl_ms\na;1;{cell}\n").as_bytes());
        assert!(import.code == 1 && import.stderr.contains("no whole number"), "{cell}: {import:?}");
    }
}

#[test]
fn identifiers_that_happen_to_be_base64_get_a_warning() {
    let gateway = MockGateway::start();
    let warning = |lines: &str| succeed(&gateway, &["import", "--replace"], lines.as_bytes()).stderr;
    let (uuid, md5) = ("550e8400-e29b-41d4-a716-446655440000", "9e107d9d372bb6826bd81d3542a419d6");
    let compact = |value: &str| format!("{{\"key\":\"id\",\"value\":\"{value}\"}}\n");
    let spaced = |value: &str| compact(value).replace("\":", "\": ");
    let others = "{\"key\":\"other\",\"value\":\"b25l\"}\n".repeat(3);
    let among_others =
        [compact(uuid), compact(md5), compact(&md5.to_uppercase()), spaced("1234"), compact("+49301234567")];
    for line in among_others {
        let warning = warning(&format!("{others}{line}"));
        assert!(warning.contains("stdin:4: the value of id ") && warning.contains("\"text\""), "{line}: {warning}");
    }
    let config = ["Test", "INFO", "8080", "user1234"].map(compact).concat();
    for lines in [compact("JOHN"), compact("AbCd"), spaced("aB3xK9zQ"), config] {
        assert!(warning(&lines).contains("\"text\""), "{lines}");
    }
    assert_eq!(warning(&format!("{others}{}", spaced("gAAA"))), "", "an export that was indented");
    let pins = warning(&["1234", "0800", "9999"].map(compact).concat());
    assert!(pins.contains("3 values") && !pins.contains("1234"), "{pins}");
    let set = format!(r#"{{"key":"ids","type":"set","members":[{{"value":"b25l"}},{{"value":"{md5}"}}]}}"#);
    let dry_run = |line: &str| run(&gateway, &["import", "--dry-run"], line.as_bytes()).stderr;
    assert!(dry_run(&set).contains("the value of ids was read as base64"), "{}", dry_run(&set));
    assert!(!dry_run(&set.replace(r#""members""#, r#""offset":0,"members""#)).contains("base64"), "as in an export");
}

#[test]
fn an_export_of_short_binary_values_gets_no_warning() {
    let gateway = MockGateway::start();
    // In base64 these are `1234`, `Anna`, and 32 hexadecimal digits.
    let mut values = vec![vec![0xd7, 0x6d, 0xf8], vec![0x02, 0x79, 0xda], [&[0xd0][..], &[0; 23]].concat()];
    values.extend((0..200_u32).map(|nth| nth.wrapping_mul(0x9e37_79b9).to_be_bytes()[..3].to_vec()));
    for (nth, value) in values.iter().enumerate() {
        gateway.store(&format!("k{nth}"), value);
    }
    for command in [&["export"][..], &["export", "--text"], &["list", "--values", "--json"]] {
        let export = succeed(&gateway, command, b"");
        assert!(export.text().contains("\"1234\""), "{export:?}");
        assert_eq!(succeed(&MockGateway::start(), &["import"], &export.stdout).stderr, "", "{command:?}");
    }
}
