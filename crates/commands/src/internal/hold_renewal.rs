//! Tells the primary of a partition that a gateway will still settle some holds. Since level 5.
//!
//! The shard answers without a draft, so a renewal waits for no write.

use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::redis::{Access, Protocol, Run, Step};

const COMMAND: &[u8] = b"jumpgate.renew";
const HOLDS: KeySpace = KeySpace::Database(Database::HOLDS);

/// The run that renews `holds` at the primary of `route`.
#[must_use]
pub fn run(route: Key, holds: &[Key]) -> Run {
    let words: Vec<&[u8]> = [COMMAND].into_iter().chain(holds.iter().map(Key::name)).collect();
    Run { key: route, steps: vec![super::step(&words)], access: Access::ALL, protocol: Protocol::default(), settled: 0 }
}

/// The holds that `run` renews, if it was made by [`run`].
#[must_use]
#[inline]
pub fn holds_in(run: &Run) -> Option<impl Iterator<Item = Key>> {
    let [Step::Call(call)] = &run.steps[..] else { return None };
    let mut words = call.words.iter();
    (words.next()? == COMMAND).then(|| words.filter_map(|name| Key::in_space(HOLDS, name).ok()))
}
