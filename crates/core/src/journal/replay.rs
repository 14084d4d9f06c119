//! The second pass over the journal's files, which builds tables from the chosen snapshots and their later writes.
//!
//! A replay repeats every write and delete, so it leaves the same sparse pages as those did when clients sent them. The
//! node that wrote the file has defragmented meanwhile. A replay must do so too, or it needs more memory than that node
//! had. No shard has the tables yet, so the replay itself [offers them](Disk::maybe_defragment) to its process.

use std::collections::BTreeMap;
use std::sync::Arc;

use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{Instant, Mover, PartitionId};

use super::disk::Disk;
use super::file::{self, Entry, Flaw, RawEntry};
use super::survey::{Snapshot, Survey};
use crate::replica::KeptCopy;
use crate::store::{Aged, Bookmark, Effect};

/// The tables are offered for a defragmentation after this many bytes of a file. Small records take a few times as much
/// memory, which the smallest container can still spare. A timer wouldn't do: a replay fills a node within a second.
const OFFERED_EVERY_BYTES: u64 = 1 << 20;

/// The snapshots that make up a copy, the earliest first. Each comes with the index of its file's survey.
pub(super) type Chain = Vec<(usize, Snapshot)>;

/// Replays `chains` into `copies`, from the files of a node in the cluster `name`.
///
/// Returns false if the files have less than `surveys` have promised. Then some copies are missing, and `surveys` no
/// longer have the unusable parts. So the caller chooses again, and each copy falls back to the last state that can be read.
#[must_use]
pub(super) fn replay_all(
    disk: &mut dyn Disk,
    name: &str,
    surveys: &mut [Survey],
    chains: &BTreeMap<PartitionId, Chain>,
    copies: &mut BTreeMap<PartitionId, KeptCopy>,
    now: Instant,
    unix_ms: u64,
) -> bool {
    let mut is_as_surveyed = true;
    for (place, survey) in surveys.iter_mut().enumerate() {
        let mut replays = BTreeMap::new();
        for (partition, chain) in chains {
            let Some((_, snapshot)) = chain.iter().find(|(of, _)| *of == place) else { continue };
            let copy = if snapshot.base.is_some() { copies.remove(partition) } else { Some(KeptCopy::default()) };
            let replay = |copy| Replay { snapshot: *snapshot, copy, effects: Vec::new(), has_ended: false };
            replays.extend(copy.map(|copy| (*partition, replay(copy))));
        }
        let Some(ends_at) = replays.values().map(|replay| replay.snapshot.ends_at).max() else { continue };
        let mut mismatches = Vec::new();
        let mut offered_at = 0;
        let mut unread_from = 0;
        let source = disk.open(survey.number).map_err(Flaw::Io);
        let mut visit = |raw: RawEntry<'_>| {
            if let Some(replay) = replays.get_mut(&raw.partition)
                && (replay.snapshot.begins_at..=replay.snapshot.ends_at).contains(&raw.at)
            {
                if replay.apply(raw.decode()?, now, unix_ms.saturating_sub(raw.unix_ms)) {
                    replay.has_ended = raw.at == replay.snapshot.ends_at;
                } else {
                    replays.remove(&raw.partition);
                    mismatches.push(raw.partition);
                }
            }
            unread_from = raw.at + 1;
            if raw.at >= offered_at + OFFERED_EVERY_BYTES {
                offered_at = raw.at;
                offer_tables(disk, &mut replays, chains, copies);
            }
            Ok(raw.at < ends_at)
        };
        let read = source.and_then(|source| file::read(source, &mut visit));
        let missed_ends = replays.values().filter(|replay| !replay.has_ended).map(|replay| replay.snapshot.ends_at);
        if let Some(missed_end) = missed_ends.min() {
            // Each try leaves out at least one more entry, so the tries come to an end.
            let end = unread_from.min(missed_end);
            survey.cut(disk, name, end, read.err().unwrap_or(Flaw::Torn(end)));
            is_as_surveyed = false;
        }
        for partition in mismatches {
            survey.snapshots.remove(&partition);
            survey.flaw = Some(Flaw::Mismatch(partition));
            is_as_surveyed = false;
        }
        for (partition, Replay { snapshot, mut copy, .. }) in replays.into_iter().filter(|(_, replay)| replay.has_ended)
        {
            copy.table.note_loaded(copy.version_max, now, unix_ms);
            copies.insert(partition, KeptCopy { last: snapshot.last, ..copy });
        }
    }
    requires(Rule::UnreadableCopiesFallBack, is_as_surveyed)
}

/// Lets the process defragment the copies that are being replayed, and those from earlier files.
///
/// The other `copies` only count. Those of a kept file have no gaps, and those of a survivor lie in the heaps of other
/// threads, where a move would take new pages before it frees any.
fn offer_tables(
    disk: &mut dyn Disk,
    replays: &mut BTreeMap<PartitionId, Replay>,
    chains: &BTreeMap<PartitionId, Chain>,
    copies: &mut BTreeMap<PartitionId, KeptCopy>,
) {
    let all = replays.values().map(|replay| &replay.copy).chain(copies.values());
    let data_bytes = all.map(|copy| copy.table.bytes() as u64).sum();
    disk.maybe_defragment(data_bytes, &mut |is_stray| {
        let mut mover = Mover::new(is_stray, usize::MAX);
        let earlier = copies.iter_mut().filter(|(partition, _)| chains.contains_key(partition)).map(|(_, copy)| copy);
        for copy in replays.values_mut().map(|replay| &mut replay.copy).chain(earlier) {
            let rest = copy.table.defragment(Bookmark::default(), &mut mover);
            debug_assert!(rest.is_none(), "a mover without a limit has stopped at {rest:?}");
        }
        mover.moved_bytes() as u64
    });
}

/// A snapshot that is being read.
struct Replay {
    snapshot: Snapshot,
    copy: KeptCopy,
    /// The effects since its last commit.
    effects: Vec<Effect>,
    has_ended: bool,
}

impl Replay {
    /// Applies an entry that was written `age_ms` before `now`. Returns false if the table doesn't match the snapshot's
    /// digest.
    fn apply(&mut self, entry: Entry, now: Instant, age_ms: u64) -> bool {
        let age_ms = if is_enforced(Rule::OutagesCountForExpiry) { age_ms } else { 0 };
        let KeptCopy { table, version_max, .. } = &mut self.copy;
        match entry {
            Entry::Effect { age_ms: waited_ms, effect } => {
                let mut effect = Arc::unwrap_or_clone(effect);
                effect.age_by(age_ms.saturating_add(waited_ms));
                if let Effect::Put { marked, .. } | Effect::Delete { marked, .. } = &mut effect {
                    // Only the gateway that named a write would repeat it, and all gateways have ended since.
                    marked.take_if(|marked| marked.once.gateway_and_number().is_some());
                }
                self.effects.push(effect);
            }
            Entry::Commit { version_max: newest, .. } => {
                self.effects.drain(..).for_each(|effect| table.apply(now, &effect));
                *version_max = newest.max(*version_max);
            }
            // A continued copy takes no scan: those entries belong to the new snapshot that overlaps it.
            _ if self.snapshot.base.is_some() => {}
            Entry::Begin { recent, .. } => {
                let older = |aged: Aged| Aged { age_ms: aged.age_ms.saturating_add(age_ms), ..aged };
                recent.into_iter().for_each(|aged| table.remember_aged(now, older(aged)));
            }
            Entry::Records(records) => {
                let records = records.into_iter().map(|mut scanned| {
                    scanned.ttl_ms = scanned.ttl_ms.map(|left| left.saturating_sub(age_ms));
                    let record = scanned.to_record(now);
                    (scanned.key, record, scanned.hash)
                });
                table.insert_chunk(None, None, records.collect());
            }
            Entry::Whole { digest, version_max: newest } => {
                *version_max = newest.max(*version_max);
                return table.digest() == digest;
            }
            _ => {}
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Cursor, Read};

    use jumpgate_types::api::Key;
    use jumpgate_types::base::{Position, Version};

    use super::*;
    use crate::journal::disk::{DefragmentingPass, Listing};
    use crate::journal::file::BlockWriter;

    const VALUE_BYTES: usize = 16 << 10;
    /// Two and a half MiB.
    const VALUES: u64 = 160;

    /// Files to read, in a process that moves every block whenever it may.
    #[derive(Default)]
    struct Files {
        files: Vec<Vec<u8>>,
        /// For each offer: how many MiB were loaded, and how many have moved.
        offers: Vec<(u64, u64)>,
    }

    impl Disk for Files {
        fn open(&mut self, number: u64) -> io::Result<Box<dyn Read>> {
            Ok(Box::new(Cursor::new(self.files[number as usize].clone())))
        }
        fn maybe_defragment(&mut self, data_bytes: u64, pass: &mut DefragmentingPass<'_>) {
            self.offers.push((data_bytes >> 20, pass(&|_| true) >> 20));
        }
        fn list(&self) -> io::Result<Listing> {
            unreachable!()
        }
        fn sync_file(&mut self, _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn drop_cache(&mut self, _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn create(&mut self, _: u64) -> io::Result<()> {
            unreachable!()
        }
        fn append(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
            unreachable!()
        }
        fn write_promise(&mut self, _: &[u8]) -> io::Result<()> {
            unreachable!()
        }
        fn poll_sync(&mut self, _: bool) -> Option<io::Result<()>> {
            unreachable!()
        }
        fn close(&mut self, _: u64) {}
        fn begin_sync(&mut self) {}
        fn remove(&mut self, _: u64) {}
        fn set_aside(&mut self, _: u64) {}
        fn remove_promise(&mut self) {}
        fn set_behind(&mut self, _: bool) {}
    }

    fn puts() -> impl Iterator<Item = Effect> {
        (1..=VALUES).map(|number| Effect::Put {
            key: number.to_string().parse::<Key>().expect("a key"),
            value: vec![number as u8; VALUE_BYTES].into(),
            content_type: None,
            version: Version(number),
            ttl_ms: None,
            marked: None,
        })
    }

    /// Adds a file with [`puts`] in `partition`.
    fn write(disk: &mut Files, partition: PartitionId) -> Chain {
        let mut writer = BlockWriter::new(0);
        for effect in puts() {
            writer.add(0, partition, &Entry::Effect { age_ms: 0, effect: Arc::new(effect) });
            writer.add(0, partition, &Entry::Commit { last: Position::default(), version_max: Version(VALUES) });
        }
        let mut bytes = Vec::new();
        writer.write(|block| io::Write::write_all(&mut bytes, block)).expect("it is in memory");
        let mut snapshot = Snapshot::default();
        let mut note_end = |raw: RawEntry<'_>| {
            snapshot.ends_at = raw.at;
            Ok(true)
        };
        file::read(&bytes[..], &mut note_end).expect("it is sound");
        disk.files.push(bytes);
        vec![(disk.files.len() - 1, snapshot)]
    }

    #[test]
    fn the_copies_of_all_files_are_offered_after_each_mebibyte_and_a_survivors_copy_stays() {
        let mut disk = Files::default();
        let chains = [0, 1].map(PartitionId).map(|partition| (partition, write(&mut disk, partition)));
        let mut surveys = [0, 1].map(|number| Survey { number, ..Survey::default() });
        let mut surviving = KeptCopy::default();
        puts().for_each(|effect| surviving.table.apply(Instant::ZERO, &effect));
        let digest = surviving.table.digest();
        let mut copies = BTreeMap::from([(PartitionId(2), surviving)]);
        assert!(replay_all(&mut disk, "", &mut surveys, &chains.into(), &mut copies, Instant::ZERO, 0));
        assert_eq!(disk.offers, [(3, 1), (4, 2), (6, 3), (7, 4)]);
        assert_eq!(copies.values().map(|copy| copy.table.digest()).collect::<Vec<_>>(), [digest; 3]);
    }
}
