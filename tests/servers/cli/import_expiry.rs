//! A restore revives no value that has expired since its export.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::mock_gateway::MockGateway;
use super::succeed;

const HOUR_MS: u64 = 3_600_000;

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_millis() as u64
}

/// A line of an export that had two hours left.
fn line(key: &str, expires_at_ms: u64) -> String {
    format!("{{\"key\":\"{key}\",\"text\":\"x\",\"ttl_ms\":{},\"expires_at_ms\":{expires_at_ms}}}\n", 2 * HOUR_MS)
}

fn ttl_ms(gateway: &MockGateway, key: &str) -> u64 {
    gateway.entry(key).and_then(|entry| entry.ttl_ms).expect("a value that expires")
}

#[test]
fn a_value_that_ends_between_export_and_import_is_left_out_and_counted() {
    for arguments in [&["export"][..], &["export", "--text"]] {
        let (old, new) = (MockGateway::start(), MockGateway::start());
        succeed(&old, &["put", "code", "1234", "--ttl", "5ms"], b"");
        succeed(&old, &["put", "name", "Anna"], b"");
        let export = succeed(&old, arguments, b"");
        std::thread::sleep(Duration::from_millis(10));
        let import = succeed(&new, &["import"], &export.stdout);
        assert!(new.entry("code").is_none() && new.entry("name").is_some(), "{}", export.text());
        assert!(import.text().starts_with("imported 1 keys in "), "{import:?}");
        assert!(import.text().ends_with("; 1 had expired and were left out\n"), "{import:?}");
    }
}

#[test]
fn an_export_has_the_end_beside_the_time_to_live() {
    let gateway = MockGateway::start();
    succeed(&gateway, &["put", "session", "s", "--ttl", "1h"], b"");
    let (before, export, after) = (now_ms(), succeed(&gateway, &["export"], b""), now_ms());
    let record: serde_json::Value = serde_json::from_slice(&export.stdout).expect("a record");
    assert_eq!(record["ttl_ms"], HOUR_MS);
    let end = record["expires_at_ms"].as_u64().expect("its end");
    assert!((before + HOUR_MS..=after + HOUR_MS).contains(&end), "{record}");
}

#[test]
fn a_value_lives_until_its_end_and_never_longer_than_it_had_left() {
    let (gateway, before) = (MockGateway::start(), now_ms());
    let import = succeed(&gateway, &["import"], line("half", before + HOUR_MS).as_bytes());
    assert!((HOUR_MS - (now_ms() - before)..=HOUR_MS).contains(&ttl_ms(&gateway, "half")));
    assert_eq!(import.stderr, "");
    // This machine's clock is a day behind that of the export.
    let import = succeed(&gateway, &["import"], line("ahead", before + 26 * HOUR_MS).as_bytes());
    assert_eq!(ttl_ms(&gateway, "ahead"), 2 * HOUR_MS);
    assert!(import.stderr.contains("clock"), "{}", import.stderr);
    // The exports of 0.1.0 and 0.2.0 don't say when they were made.
    succeed(&gateway, &["import"], b"{\"key\":\"released\",\"value\":\"\",\"ttl_ms\":5000}\n");
    assert_eq!(ttl_ms(&gateway, "released"), 5000);
}

#[test]
fn an_expired_record_leaves_a_newer_value_alone() {
    for (arguments, told) in [
        (&["import"][..], "; 2 had expired and were left out\n"),
        (&["import", "--create"], "; 0 had values, which stay; 2 had expired and were left out\n"),
    ] {
        let gateway = MockGateway::start();
        gateway.store("renewed", b"newer");
        let import = succeed(&gateway, arguments, (line("renewed", 1) + &line("ended", 1)).as_bytes());
        assert!(import.text().ends_with(told), "{import:?}");
        assert_eq!(gateway.entry("renewed").expect("it stays").value, b"newer");
        assert!(gateway.asked().is_empty(), "{:?}", gateway.asked());
    }
}

#[test]
fn relative_ttl_counts_from_the_import() {
    let gateway = MockGateway::start();
    succeed(&gateway, &["import", "--relative-ttl"], line("ended", 1).as_bytes());
    assert_eq!(ttl_ms(&gateway, "ended"), 2 * HOUR_MS);
}
