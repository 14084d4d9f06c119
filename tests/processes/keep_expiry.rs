//! Kept values end when they would have ended, however long their file takes to write.

use std::fs::File;
use std::io::BufReader;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jumpgate_core::keep::Reader;
use jumpgate_testing::processes::{Cluster, Scratch, until};
use jumpgate_types::base::Instant;

const HOUR_MS: u64 = 3_600_000;
/// The clocks are read in whole milliseconds, several times.
const ROUNDING_MS: u64 = 3;

#[test]
fn writing_the_file_shortens_no_time_to_live() {
    let scratch = Scratch::new();
    let folder = scratch.file("{node}");
    let mut cluster = Cluster::start_with(1, |config| config.cluster.keep = Some(folder));
    // These make writing take a while.
    (0..64).for_each(|nth| _ = cluster.put(0, &format!("large/{nth}"), &vec![0; 512 << 10]));
    let mut client = cluster.http(0);
    let mut put = |nth: usize| {
        let sent_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_millis() as u64;
        let answer = client.ask(&format!("PUT /v1/kv/{nth}?ttl=1h"), b"v").ok()?;
        (answer.status < 300).then_some(sent_ms + HOUR_MS)
    };
    let earliest_ends: Vec<u64> = (0..50).map(|nth| until("a write", || put(nth))).collect();
    assert!(cluster.stop(0).success());

    let file = BufReader::new(File::open(scratch.file("n1/n1.kept")).expect("it was written"));
    let mut reader = Reader::begin(file, &cluster.config.cluster.name).expect("it is sound");
    let mut checked = 0;
    while let Some((_, copy)) = reader.next_copy(Instant::ZERO, Duration::ZERO).expect("it is sound") {
        for stored in copy.table.scan(&[], None) {
            let Some(ttl_ms) = stored.ttl_ms(Instant::ZERO) else { continue };
            let nth: usize = stored.key().as_str().parse().expect("a number");
            let early_ms = earliest_ends[nth].saturating_sub(reader.unix_ms() + ttl_ms);
            assert!(early_ms <= ROUNDING_MS, "key {nth} ends {early_ms} ms early");
            checked += 1;
        }
    }
    assert_eq!(checked, earliest_ends.len());
}
