//! `RESTORE` of any value with a correct checksum, and then commands on what it has stored. Payloads without their last ten bytes
//! are its seeds.

#![no_main]

use crc::{CRC_64_REDIS, Crc};
use jumpgate_commands::run::{self, Outcome};
use jumpgate_commands::source::{DraftSource, Environment, Found, Halt, MemoryQuota, Query};
use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::Level;
use jumpgate_types::redis::{Access, Failure, Protocol, Reply, Run, Step, Words};
use libfuzzer_sys::fuzz_target;

/// An empty database, and the memory that is left for a run.
struct Empty(usize);

impl DraftSource for Empty {
    fn check(&mut self, _: &Key) -> Result<(), Failure> {
        Ok(())
    }
    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        Ok(if let Query::Size(_) = query { Found::Size(None) } else { Found::Record(None) })
    }
    fn spend(&mut self, work: usize, bytes: usize) -> Result<(), Halt> {
        self.0 = self.0.checked_sub(work.saturating_mul(16).saturating_add(bytes)).ok_or(Halt::TooLarge)?;
        Ok(())
    }
    fn should_yield(&mut self) -> bool {
        false
    }
}

fn restored(payload: &[u8], then: &[&str]) -> Option<Outcome> {
    let restore: Words = [&b"restore"[..], b"k", b"0", payload].into_iter().collect();
    let calls = [restore].into_iter().chain(then.iter().map(|line| line.split(' ').collect()));
    let steps = vec![Step::Exec { watches: Vec::new(), calls: calls.map(Into::into).collect() }];
    let key = Key::in_space(KeySpace::Database(Database::FIRST), b"k").ok()?;
    let environment = Environment {
        level: Level::NEWEST,
        unix_micros: 1 << 50,
        random: 0,
        value_bytes_max: 1 << 20,
        string_bytes_max: 1 << 20,
        packing: None,
        key_bytes_max: 1024,
        run_bytes_max: 8 << 20,
        reply_bytes_max: 8 << 20,
        script_bytes_max: 0,
        collection_number: Some(1),
        room: MemoryQuota::ANY,
        is_followed: false,
    };
    let run = Run { key, steps, access: Access::ALL, protocol: Protocol::Resp2, settled: 0 };
    run::execute(&run, environment, &mut Empty(16 << 20), None).ok()
}

fuzz_target!(|body: &[u8]| {
    for version in [14_u16, 15, 80] {
        let checked = [body, &version.to_le_bytes()].concat();
        let payload = [&checked[..], &Crc::<u64>::new(&CRC_64_REDIS).checksum(&checked).to_le_bytes()].concat();
        let Some(outcome) = restored(&payload, &["dump k"]) else { continue };
        let Reply::List(replies) = &outcome.replies[0] else { continue };
        let Reply::Text(dumped) = &replies[1] else {
            assert!(outcome.changes.is_empty(), "a refused payload has changed something");
            continue;
        };
        let again = restored(dumped, &["dump k"]).map(|mut it| it.replies.remove(0));
        assert!(again.is_none_or(|again| matches!(again, Reply::Error(_)) || again == outcome.replies[0]));
        let uses = ["xinfo stream k full", "xadd k * a b", "xreadgroup group g c streams k >", "xautoclaim k g c 0 0", "zpopmin k"];
        restored(&payload, &uses);
    }
});
