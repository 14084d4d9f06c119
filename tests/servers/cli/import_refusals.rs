//! An import says what it doesn't store, and why.

use super::mock_gateway::MockGateway;
use super::{run, succeed};

/// An RDB file with these keys in database 0. From format 5 on, eight zeros stand for "no checksum".
fn rdb(format: u32, keys: &[u8]) -> Vec<u8> {
    [format!("REDIS{format:04}").as_bytes(), b"\xfe\x00", keys, b"\xff", if format < 5 { &[] } else { &[0; 8] }]
        .concat()
}

#[test]
fn a_lone_row_whose_key_has_a_space_is_no_table() {
    let (gateway, message) = (MockGateway::start(), "curl: (7) Failed to connect, giving up");
    for options in [&["import"][..], &["import", "--continue-on-error"], &["import", "--delimiter", ","]] {
        let repeated = format!("{message}\n").repeat(3);
        for input in [message.to_owned(), format!("\n{message}\r\n\n"), repeated, "Not Found, sorry\n".to_owned()] {
            let import = run(&gateway, options, input.as_bytes());
            assert!(import.code == 1 && import.stderr.contains("--no-header"), "{import:?}");
        }
    }
    assert!(gateway.contents().is_empty());
    succeed(&gateway, &["import", "--no-header"], message.as_bytes());
    for table in ["New York,1\nParis,2\n", "key,value\nSan Jose,3\n", "Rome,4 or 5\n"] {
        succeed(&gateway, &["import"], table.as_bytes());
    }
    assert_eq!(gateway.contents().len(), 5);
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
