//! Strings in pieces answer like whole ones.

use jumpgate_collections::with_tiny_trees;
use jumpgate_types::base::{Level, Rng};

use crate::testing::{Store, show};

/// `K` stands for a key, `N` for an index, and `B` for the offset of a bit.
const COMMANDS: [&str; 25] = [
    "set K 12345678901234567890",
    "set K v get",
    "set K w keepttl",
    "set K x ifeq 12345678901234567890",
    "append K 7",
    "append K tail",
    "setrange K N middle",
    "setbit K B 1",
    "setbit K B 0",
    "bitfield K incrby u13 B 5 get i9 B",
    "get K",
    "getrange K N N",
    "strlen K",
    "getbit K B",
    "bitcount K B B bit",
    "bitpos K 1 N",
    "bitpos K 0 B B bit",
    "bitop xor K K K",
    "getex K px 5000",
    "pttl K",
    "copy K K replace",
    "rename K K",
    "getdel K",
    "incr K",
    "dump K",
];

#[test]
fn every_command_answers_alike_whether_a_string_is_whole_or_in_pieces() {
    let mut long_ones = 0;
    for mut rng in (0..100).map(Rng::new) {
        let (mut whole, mut cut) = (Store::new(), Store::new());
        (whole.environment.level, cut.environment.value_bytes_max) = (Level::THIRD, 10);
        for _ in 0..100 {
            let pattern = COMMANDS[rng.below(COMMANDS.len() as u64) as usize];
            let fill = |word: &str| match word {
                "K" => rng.below(2).to_string(),
                "N" => (rng.below(50) as i64 - 10).to_string(),
                "B" => rng.below(300).to_string(),
                word => word.to_owned(),
            };
            let line = pattern.split(' ').map(fill).collect::<Vec<_>>().join(" ");
            let found = show(&with_tiny_trees(|| cut.reply(&line)));
            assert!(found == show(&whole.reply(&line)) || found.contains("at most 10"), "{line}: {found}");
            if found.contains("at most 10") {
                break;
            }
            long_ones += cut.records.values().filter(|record| record.is_long_string()).count();
        }
    }
    assert!(long_ones > 3000, "{long_ones}");
}
