//! `import --verify`: compares a source with the cluster, and names the keys that differ.
//!
//! Each key of the source is remembered with a checksum of its value. Then the cluster's snapshots are read, as for a backup.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use jumpgate_backup::snapshot::{Contents, Entry};
use jumpgate_client::client::Client;
use jumpgate_types::api::follow::mark_key;
use jumpgate_types::api::members::{Member, take_page};
use jumpgate_types::api::stream_members::StreamMember;
use jumpgate_types::api::{CollectionKind, Key, KeySpace};
use tokio::sync::mpsc;

use super::lines::Line;
use super::record::Record;
use super::report::Report;
use super::strings;
use crate::Failure;
use crate::atomic_file::unnamed_file;
use crate::backup::fetch::{Fetcher, unreadable};
use crate::backup::file::{BackupFile, Head};
use crate::backup::survey::Selection;
use crate::clock::unix_ms;
use crate::key_options::space_name;
use crate::members::PAGE_MEMBERS;
use crate::output::{Output, one_line};
use crate::sink::cannot_write;

/// Expiry times may differ by this much: a time to live is sent as a duration, and a failover delays it.
const EXPIRY_SLACK_MS: u64 = 5000;
/// Fields that expire this soon after the start aren't compared. They may be gone before the second side is read.
const FIELD_SLACK_MS: u64 = 600_000;

/// What is compared of a key.
#[derive(Clone, Copy, Default)]
struct Summary {
    kind: Option<CollectionKind>,
    /// The sum of the checksums of the members, so that their order doesn't matter; and the number of those.
    sum: u64,
    count: u64,
    expires_at_ms: Option<u64>,
}

impl Summary {
    fn of_string(value: &[u8]) -> Self {
        // Redis caches the count of a HyperLogLog in these bytes.
        let parts = if value.len() >= 16 && value.starts_with(b"HYLL") {
            (&value[..8], &value[16..])
        } else {
            (value, &[][..])
        };
        let mut summary = Self::default();
        summary.add(parts);
        summary
    }

    fn add(&mut self, part: impl Hash) {
        let mut hasher = DefaultHasher::new();
        part.hash(&mut hasher);
        (self.sum, self.count) = (self.sum.wrapping_add(hasher.finish()), self.count + 1);
    }

    /// Adds the next members. `deadlines` is empty if none expires.
    fn add_members(&mut self, kind: CollectionKind, members: &[Member], deadlines: &[Option<u64>], began_at_ms: u64) {
        self.kind = Some(kind);
        for (nth, member) in members.iter().enumerate() {
            let (strings, deadline) =
                (member.strings().map(|it| &it[..]).collect::<Vec<_>>(), deadlines.get(nth).copied().flatten());
            match member {
                _ if deadline.is_some_and(|at_ms| at_ms < began_at_ms + FIELD_SLACK_MS) => {}
                Member::Plain(_) => self.add((strings, (kind == CollectionKind::List).then_some(self.count))),
                Member::Field(..) => self.add((strings, deadline)),
                // Adding 0 makes -0 the same as 0.
                Member::Scored(_, score) => self.add((strings, (score + 0.0).to_bits())),
                // Redis doesn't replicate the times of consumers, and its releases count entries differently.
                Member::Stream(member) => match &**member {
                    StreamMember::State(state) => self.add((0, state.last_id.0)),
                    StreamMember::Entry(id, _) => self.add((1, strings, id.0)),
                    StreamMember::Group(group) => self.add((2, strings, group.last_id.0)),
                    StreamMember::Pending(pending) => self.add((3, strings, pending.id.0)),
                    StreamMember::Consumer(_) => {}
                },
            }
        }
    }

    /// Whether the key may be missing on the other side, because it has expired or is about to.
    fn may_be_gone(&self) -> bool {
        self.count == 0 || self.expires_at_ms.is_some_and(|at_ms| at_ms <= unix_ms() + EXPIRY_SLACK_MS)
    }

    fn difference(&self, other: &Self) -> Option<&'static str> {
        let has_same_expiry = match (self.expires_at_ms, other.expires_at_ms) {
            (Some(one), Some(other)) => {
                one.abs_diff(other) <= EXPIRY_SLACK_MS || one.max(other) <= unix_ms() + EXPIRY_SLACK_MS
            }
            (one, other) => one == other,
        };
        if self.kind != other.kind {
            Some("has another type in the cluster")
        } else if (self.sum, self.count) != (other.sum, other.count) {
            Some("has another value in the cluster")
        } else {
            (!has_same_expiry).then_some("has another expiry in the cluster")
        }
    }
}

struct Comparison {
    began_at_ms: u64,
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
    let (began_at_ms, expected, output) = (unix_ms(), HashMap::new(), Output::new());
    let mut comparison = Comparison { began_at_ms, expected, equal: 0, different: 0, output, printed: Ok(()) };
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
    read_cluster(client, &spaces, &mut |entry| comparison.compare(entry)).await?;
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
        return output.line(format!("all {equal} keys are equal")).and_then(|()| output.flush());
    }
    _ = printed.and_then(|()| output.flush());
    let unread = if lost > 0 { format!(", and {lost} could not be compared") } else { String::new() };
    Err(Failure::Failed(format!("{different} keys differ between {name} and the cluster{unread}; {equal} are equal")))
}

/// Passes on each key that the cluster has in `spaces`.
async fn read_cluster(
    client: &Client,
    spaces: &BTreeSet<KeySpace>,
    take: &mut dyn FnMut(Entry),
) -> Result<(), Failure> {
    let folder = std::env::temp_dir();
    let file = unnamed_file(&folder).map_err(|error| cannot_write(&folder, &error))?;
    let head = Head { cluster: String::new(), began_at_ms: unix_ms() };
    let mut file = BackupFile::create(&file, head).map_err(|error| cannot_write(&folder, &error))?;
    let mut partitions = BTreeSet::new();
    for database in spaces.iter().filter_map(|space| space.database()) {
        partitions.insert(client.locate(&mark_key(database)).await?.partition);
    }
    let (mut fetcher, all) = (Fetcher::new(client, &folder), Selection::default());
    let mut wanted: Box<dyn Iterator<Item = u16>> =
        if spaces.contains(&KeySpace::Main) { Box::new(0..=u16::MAX) } else { Box::new(partitions.into_iter()) };
    while let Some(partition) = wanted.next().filter(|it| !spaces.contains(&KeySpace::Main) || fetcher.has(*it)) {
        let whole = fetcher
            .fetch(partition, &mut file, |file, snapshot| file.records(snapshot, &mut |_| {}).map(|()| snapshot));
        if let Some(snapshot) = whole.await? {
            let read = file.entries(snapshot, &|key| all.has(key) && spaces.contains(&key.space()), take);
            read.map_err(|flaw| unreadable(&folder, &flaw))?;
            file.discard(snapshot);
        }
    }
    Ok(())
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
                summary.add_members(chunk.kind, &chunk.members, &chunk.deadlines, self.began_at_ms);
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
                    summary.add_members(
                        collection.kind(),
                        &members,
                        &collection.deadlines_of(&members),
                        self.began_at_ms,
                    );
                }
                summary
            }
            Contents::Lost(why) => return self.name(&key, &format!("is damaged in the cluster: {why}")),
        };
        found.expires_at_ms = ttl_ms.map(|ttl_ms| read_at_ms.saturating_add(ttl_ms));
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
