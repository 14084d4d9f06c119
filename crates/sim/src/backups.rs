//! Simulates a backup that reads the snapshot of one partition after the other, through any node, while faults happen.
//!
//! | rule | check of each snapshot |
//! |---|---|
//! | the snapshot has its whole partition | its records add up to its digest |
//! | the snapshot is of one moment, and has every write that was acknowledged before its last part | the partition's history has that digest, late enough |
//! | a restore brings back the clients' data, with held jobs | the snapshot's keys equal those of a copy with the same digest |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_backup::snapshot::{self, Answer, Changes, Contents, Cursor, Damaged, Entries, Entry, Part, Progress};
use jumpgate_core::node::Submitted;
use jumpgate_core::store::{Digest, Table};
use jumpgate_types::api::members::Member;
use jumpgate_types::api::{CollectionKind, Database, Key, KeySpace, Operation, Request, Response};
use jumpgate_types::base::{Feature, RequestId, Rng, ShardId, Slot};
use jumpgate_types::codec;
use jumpgate_types::redis::{Attempt, Hold};

use super::checks::{collection, long_string, replica};
use super::world::{Event, World};

const TICK: Duration = Duration::from_millis(1);

/// The members of each key. A string is one.
type Keys = BTreeMap<Key, Vec<Member>>;

/// The reader.
#[derive(Debug)]
pub(super) struct Backup {
    /// A key of the partition that is being read.
    route: Key,
    parts: Vec<Part>,
    cursor: Option<Cursor>,
    /// The request that is under way, and the life of its node.
    asked: Option<(Slot, ShardId, RequestId, u64)>,
    asked_at_ms: u64,
    rng: Rng,
}

impl World {
    /// Lets a backup run from now on.
    pub(super) fn add_backup(&mut self, mut rng: Rng) {
        let route = draw_route(&mut rng);
        self.backup =
            Some(Box::new(Backup { route, parts: Vec::new(), cursor: None, asked: None, asked_at_ms: 0, rng }));
        self.push(self.now, Event::Backup);
    }

    pub(super) fn step_backup(&mut self) {
        let Some(mut backup) = self.backup.take() else { return };
        let answer = match backup.asked {
            Some((slot, _, _, life)) if self.node(slot).is_none() || self.nodes[slot.index()].lives != life => {
                backup.asked = None;
                None
            }
            Some((slot, shard, id, _)) => self.poll_answer(slot, shard, id).inspect(|_| backup.asked = None),
            None => self.ask_for_part(&mut backup),
        };
        if let Some(Ok(Response::Run(replies))) = answer
            && let Some(answer) = snapshot::answer_in(&replies)
        {
            self.take_part(&mut backup, codec::decode::<Answer>(answer).expect("a primary's answer is sound").progress);
        }
        let pause = if backup.rng.below(8) == 0 { backup.rng.duration(40 * TICK) } else { Duration::ZERO };
        self.backup = Some(backup);
        self.push(self.now + TICK + pause, Event::Backup);
    }

    fn ask_for_part(&mut self, backup: &mut Backup) -> Option<super::world::Answer> {
        let slot = Slot(backup.rng.below(self.nodes.len() as u64) as u8);
        let process = &self.nodes[slot.index()];
        let (life, is_paused) = (process.lives, process.paused_until > self.now);
        self.node(slot).filter(|node| node.view().level.has(Feature::Backups) && !is_paused)?;
        backup.asked_at_ms = self.unix_ms();
        let run = Arc::new(snapshot::run(backup.route.clone(), backup.cursor.as_ref()));
        match self.submit(slot, Request::new(Operation::Run(Attempt::Read, run), 300))? {
            (_, Submitted::Now(answer)) => return Some(answer),
            (shard, Submitted::Later(id)) => backup.asked = Some((slot, shard, id, life)),
        }
        None
    }

    fn take_part(&mut self, backup: &mut Backup, progress: Progress) {
        match progress {
            // One in ten answers is lost, and the same cursor comes again.
            Progress::More(..) if backup.rng.below(10) == 0 => return,
            Progress::More(part, cursor) => {
                backup.parts.push(part);
                return backup.cursor = Some(cursor);
            }
            Progress::Whole(part, digest) => {
                backup.parts.push(part);
                self.check_snapshot(backup, digest);
                backup.route = draw_route(&mut backup.rng);
            }
            Progress::OtherPrimary => self.count("snapshot begun again at another primary"),
            Progress::Overrun => self.count("snapshot overrun"),
        }
        (backup.parts, backup.cursor) = (Vec::new(), None);
    }

    fn check_snapshot(&mut self, backup: &Backup, digest: snapshot::Digest) {
        let partition = self.partition_of(&backup.route);
        // Repairs and losses change a table without effects. A real backup begins again then.
        if self.decayed.contains(&partition) || self.may_have_lost(partition) {
            return;
        }
        let keys = match restored(&backup.parts, digest) {
            Ok(keys) => keys,
            Err(damaged) => return self.complain(format!("backup: in a snapshot of {partition}, {damaged}")),
        };
        self.count(if backup.parts.iter().any(|part| !part.changes.is_empty()) {
            "changing snapshot"
        } else {
            "still snapshot"
        });
        let digest = Digest { sum: digest.sum, records: digest.records };
        self.check_digest(partition, digest, Some(backup.asked_at_ms));
        let mut copies = self.running().into_iter().filter_map(|slot| replica(self.node(slot)?, partition));
        let Some(expected) = copies.find(|it| it.table().digest() == digest).map(|it| keys_of(it.table())) else {
            return;
        };
        self.count("snapshot compared with a copy");
        if let Some(key) = keys.keys().chain(expected.keys()).find(|key| keys.get(*key) != expected.get(*key)) {
            self.complain(format!(
                "backup: {key:?} is restored as {:?}, not as {:?}",
                keys.get(key),
                expected.get(key)
            ));
        }
    }
}

/// A key of a database that clients use, or of any partition.
fn draw_route(rng: &mut Rng) -> Key {
    let space = Database::new(rng.below(8)).filter(|it| it.number() < 4).map_or(KeySpace::Main, KeySpace::Database);
    let name = if rng.below(2) == 0 { "{r}".to_owned() } else { rng.below(1000).to_string() };
    Key::in_space(space, name.as_bytes()).expect("it is short")
}

/// What a restore makes of a snapshot.
fn restored(parts: &[Part], digest: snapshot::Digest) -> Result<Keys, Damaged> {
    let (mut changes, mut keys) = (Changes::default(), Keys::new());
    parts.iter().try_for_each(|part| changes.add(part, 0))?;
    let mut take = |Entry { key, contents, .. }| match contents {
        Contents::String(value, _) => _ = keys.insert(key, vec![Member::Plain(value)]),
        Contents::LongString(long) => _ = keys.insert(key, vec![Member::Plain(long.part(0..long.len()).into())]),
        Contents::Collection(collection) => _ = keys.insert(key, collection.members().collect()),
        Contents::Lost(_) => {}
    };
    let (mut replay, mut entries) = (changes.replay(), Entries::new(&changes, &|_| true));
    let mut visit = |record: snapshot::Record<'_>, _| entries.add(record, 0, &mut take);
    parts.iter().try_for_each(|part| replay.add(part, 0, &mut visit))?;
    replay.finish(digest, &mut visit)?;
    entries.finish(0, &mut take);
    Ok(keys)
}

/// The keys that clients would see in `table` if all held jobs went back.
fn keys_of(table: &Table) -> Keys {
    let (mut keys, mut holds) = (Keys::new(), Vec::new());
    for stored in table.scan(&[], None) {
        let key = stored.key();
        if key.is_hold() {
            holds.extend(codec::decode::<Hold>(stored.value()));
        } else if !key.space().database().is_some_and(Database::is_hidden) {
            let members = collection(table, stored).map(|it| it.members().collect());
            let string =
                || long_string(table, stored).map_or_else(|| stored.to_blob(), |it| it.part(0..it.len()).into());
            keys.insert(key, members.unwrap_or_else(|| vec![Member::Plain(string())]));
        }
    }
    holds.sort_by_key(|hold| hold.popped_at);
    for Hold { list, is_left, jobs, .. } in holds.into_iter().rev() {
        let kind = table.read(&list).map(|stored| stored.content_type().and_then(|it| it.collection()));
        if kind.is_none_or(|kind| kind == Some(CollectionKind::List)) {
            let members = keys.entry(list).or_default();
            for job in jobs.into_iter().rev() {
                members.insert(if is_left { 0 } else { members.len() }, Member::Plain(job));
            }
        }
    }
    keys
}
