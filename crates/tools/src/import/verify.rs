//! `import --verify`: compares a source with the cluster, and names the keys that differ.
//!
//! Each key of the source is remembered with a checksum of its value. Then the cluster's snapshots are read, as for a backup.

use std::collections::{BTreeSet, HashMap};

use jumpgate_backup::snapshot::{Contents, Entry};
use jumpgate_client::client::Client;
use jumpgate_types::api::members::take_page;
use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::limits;
use tokio::sync::mpsc;

use super::lines::Line;
use super::record::Record;
use super::report::Report;
use super::strings;
use super::summary::Summary;
use crate::Failure;
use crate::backup::spool::Spool;
use crate::backup::survey::Selection;
use crate::clock::unix_ms;
use crate::key_options::space_name;
use crate::members::PAGE_MEMBERS;
use crate::output::{Output, one_line};

struct Comparison {
    /// The keys of the source that the cluster hasn't shown yet.
    expected: HashMap<Key, Summary>,
    equal: u64,
    different: u64,
    output: Output,
    /// The first error of `output`.
    printed: Result<(), Failure>,
}

/// Compares the key spaces in which the source has keys, and the `chosen` ones.
pub(super) async fn run(
    client: &Client,
    mut report: Report,
    mut chunks: mpsc::Receiver<Vec<Line>>,
    chosen: &[KeySpace],
) -> Result<(), Failure> {
    let (expected, output) = (HashMap::new(), Output::new());
    let mut comparison = Comparison { expected, equal: 0, different: 0, output, printed: Ok(()) };
    while let Some(chunk) = chunks.recv().await {
        for line in chunk {
            let number = line.number;
            match report.take(line) {
                Some(Ok(record)) => comparison.expect(record),
                Some(Err(reason)) => return Err(Failure::Failed(format!("{}:{number}: {reason}", report.name))),
                None => {}
            }
        }
        report.bar.set_message(format!("{} keys read", comparison.expected.len()));
    }
    report.bar.finish_and_clear();
    report.ended_early()?;
    let spaces: BTreeSet<KeySpace> = comparison.expected.keys().map(Key::space).chain(chosen.iter().copied()).collect();
    let mut compare = |entry| {
        comparison.compare(entry);
        Ok(())
    };
    Spool::new(std::env::temp_dir())?.read_keys(client, &spaces, b"", &mut compare).await?;
    let mut missing: Vec<Key> =
        comparison.expected.drain().filter(|(_, it)| !it.may_be_gone()).map(|(key, _)| key).collect();
    missing.sort_unstable();
    missing.iter().for_each(|key| comparison.name(key, "is missing in the cluster"));
    let Comparison { equal, different, mut output, printed, .. } = comparison;
    let (name, lost) = (&report.name, report.lost());
    if spaces.is_empty() && lost == 0 {
        return output.line("the source has no keys, so nothing was compared").and_then(|()| output.flush());
    }
    if different + lost == 0 {
        let compared: Vec<String> = spaces.into_iter().map(space_name).collect();
        let text = format!("all {equal} keys are equal in {}", compared.join(" and "));
        return output.line(text).and_then(|()| output.flush());
    }
    _ = printed.and_then(|()| output.flush());
    let unread = if lost > 0 { format!(", and {lost} could not be compared") } else { String::new() };
    Err(Failure::Failed(format!("{different} keys differ between {name} and the cluster{unread}; {equal} are equal")))
}

impl Comparison {
    fn expect(&mut self, record: Record) {
        if record.is_library() || !Selection::default().has(&record.key) {
            return;
        }
        let expires_at_ms = record.expires_at_ms.or(record.options.ttl.map(|ttl| unix_ms() + ttl.as_millis() as u64));
        let summary = self.expected.entry(record.key).or_default();
        match record.chunk {
            None if record.pieces.is_empty() => *summary = Summary::of_string(&record.value),
            None => *summary = Summary::of_string(&strings::joined(&record.pieces)),
            Some(chunk) => {
                if chunk.offset == 0 {
                    *summary = Summary::default();
                }
                summary.add_members(chunk.kind, &chunk.members, &chunk.deadlines);
            }
        }
        summary.expires_at_ms = expires_at_ms;
    }

    fn compare(&mut self, Entry { key, contents, ttl_ms, read_at_ms }: Entry) {
        let expected = self.expected.remove(&key);
        let mut found = match contents {
            Contents::String(value, _) => Summary::of_string(&value),
            Contents::LongString(long) => Summary::of_string(&long.part(0..long.len())),
            Contents::Collection(collection) => {
                let (mut summary, mut left) = (Summary::default(), collection.members().peekable());
                while left.peek().is_some() {
                    let members = take_page(&mut left, PAGE_MEMBERS as usize);
                    summary.add_members(collection.kind(), &members, &collection.deadlines_of(&members));
                }
                summary
            }
            Contents::Lost(why) => return self.name(&key, &format!("is damaged in the cluster: {why}")),
        };
        found.expires_at_ms = ttl_ms.map(|ttl_ms| limits::expires_at_ms(read_at_ms, ttl_ms));
        match expected.map(|expected| (expected.difference(&found), expected.may_be_gone())) {
            Some((None, _)) => self.equal += 1,
            None | Some((_, true)) if found.may_be_gone() => {}
            Some((Some(difference), _)) => self.name(&key, difference),
            None => self.name(&key, "is only in the cluster"),
        }
    }

    fn name(&mut self, key: &Key, difference: &str) {
        self.different += 1;
        if self.printed.is_ok() {
            self.printed = self.output.line(one_line(&format!("{key} in {} {difference}", space_name(key.space()))));
        }
    }
}
