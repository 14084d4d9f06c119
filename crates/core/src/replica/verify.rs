//! Anti-entropy: comparing copies and repairing damage.
//!
//! There are two kinds of damage. If bits of a record flip, it doesn't match its hash any more. Hashing the record
//! again shows this, and any other copy with the same version has the right data. If an effect was lost or a wrong one
//! applied, the record matches its hash. Only a comparison of two copies shows this second kind.
//!
//! ```text
//!  primary                                     backup
//!    │ Check(s, digest) ─────────────────────▶ │ when it has applied exactly s: nearly always equal, and that is all
//!    │ ◀───────────────────── Finding(differs) │
//!    │ Check(s', sums of 64 buckets) ────────▶ │
//!    │ ◀────────────────────── Finding(buckets)│
//!    │ Check(s'', keys, versions, hashes) ───▶ │
//!    │ ◀───────────────────────── Finding(keys)│
//!    │ Check(s''', records of these keys) ───▶ │ repaired, logged, counted
//! ```
//!
//! Each `Check` has the number of the last effect in the primary's table. The backup compares when its own table has
//! exactly the same effects. If the backup has applied fewer effects, the check waits; if it has applied more, the
//! check is dropped. So effects under way never look like differences, and a repair never undoes a later effect. Every
//! answer says how far the comparison is, so the primary remembers nothing. A comparison ends if a message gets lost or
//! the primary changes, and the next comparison starts over.
//!
//! No step reads a whole table. Each list of keys covers some thousand records, even if none of them is in a bucket that
//! differs. Both copies also sum up their hashes again, step by step, because the digest itself may be wrong.
//!
//! A *rotten* record doesn't match its hash. Reads don't return it, and it isn't sent as undamaged. A backup asks its
//! primary for the record, and a primary asks an in-sync copy. Records with the same version come from the same write,
//! so no effect number is needed.

mod state;

use std::borrow::Cow;
use std::cmp::Ordering;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Epoch, Instant, NodeId, Seq, Version};

pub(super) use self::state::Verifying;
use super::message::{Check, Finding, Fingerprint, Message, ScannedRecord};
use super::peer_copies::Stream;
use super::{COUNTER_SANE_MAX, Output, Replica, ReplicaRole};
use crate::store::{BucketSet, Digest, Record, RecordHash, Step, Stored, Table};

/// Keys in one message of the primary.
const KEYS_MAX: usize = 512;
/// The size of the keys in one message, except for the last one. Only keys of databases reach it.
const KEYS_BYTES_MAX: usize = 1 << 20;
/// Keys that a backup asks for in one message.
const DIFFERENCES_MAX: usize = 256;

/// The kinds of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The record doesn't match its hash.
    Rotten,
    /// The primary has the record, and this copy doesn't.
    Missing,
    /// This copy has the record, and the primary doesn't.
    Surplus,
    /// The primary has a different record.
    Different,
    /// All records are right, but the digest was wrong.
    Sums,
    /// The record is the head of a collection that has lost rows together with other writes. No copy has them.
    Partial,
}

/// Damage in this copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The kind of damage.
    pub fault: Fault,
    /// The key of the record; `None` for the digest.
    pub key: Option<Key>,
    /// The node whose copy has replaced it; `None` if it isn't repaired yet.
    pub repaired_from: Option<NodeId>,
}

// ---- the primary ---------------------------------------------------------------------------------------------------

impl Replica {
    /// The digest for the comparison with in-sync backups, and these backups. `None` if this replica isn't a primary
    /// that serves.
    #[must_use]
    pub fn to_compare(&self) -> Option<(Epoch, Seq, Digest, Vec<NodeId>)> {
        let primary = self.primary.as_ref().filter(|_| self.is_serving())?;
        let in_sync = primary.members().iter().filter(|(slot, member)| {
            self.record.in_sync.contains(*slot) && !member.is_learner() && member.stream != Stream::Greeting
        });
        let backups = in_sync.map(|(_, member)| member.node).collect();
        Some((self.epoch, self.log.applied().seq, self.table.digest(), backups))
    }

    /// Handles a backup's finding.
    pub(super) fn on_finding(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        finding: Finding,
        out: &mut Vec<Output>,
    ) {
        if epoch != self.epoch || !self.to_compare().is_some_and(|(_, _, _, backups)| backups.contains(&from)) {
            return;
        }
        let step_records = self.options.step_records;
        match finding {
            Finding::Differs => {
                self.recount(now, out);
                let buckets = self.table.buckets();
                self.check_at(from, Check::Buckets(Box::new(buckets)), out);
            }
            Finding::Buckets(buckets) => self.check_at(from, list_keys(&self.table, step_records, buckets, None), out),
            Finding::Keys { buckets, keys, reached } => self.tell_records(now, from, buckets, keys, reached, out),
            Finding::Done { buckets, reached: Some(reached) } => {
                self.check_at(from, list_keys(&self.table, step_records, buckets, Some(&reached)), out)
            }
            Finding::Done { reached: None, .. } => {}
        }
    }

    fn check_at(&self, to: NodeId, check: Check, out: &mut Vec<Output>) {
        let message = Message::Check { epoch: self.epoch, seq: self.log.applied().seq, check: Box::new(check) };
        out.push(Output::Send { to, message });
    }

    /// Sends a backup the records that differ. A record that is rotten here isn't sent but asked for, because the
    /// backup may have it undamaged.
    fn tell_records(
        &mut self,
        now: Instant,
        to: NodeId,
        buckets: BucketSet,
        keys: Vec<Key>,
        mut reached: Option<Key>,
        out: &mut Vec<Output>,
    ) {
        let (mut records, mut bytes, mut rotten) = (Vec::new(), 0, Vec::new());
        for key in keys {
            if bytes >= self.options.scan_chunk_bytes {
                break;
            }
            let is_sound = requires(Rule::RepairsAreVerified, self.table.is_sound(&key));
            let record = self.table.find(&key);
            let record = record.as_deref();
            bytes +=
                key.as_bytes().len() + record.map_or(0, |record| record.value().len()) + size_of::<ScannedRecord>();
            match record {
                Some(record) if !is_sound => rotten.push((key.clone(), record.version())),
                Some(record) => records.push((key.clone(), Some(scanned(now, record)))),
                None => records.push((key.clone(), None)),
            }
            if bytes >= self.options.scan_chunk_bytes {
                // The records after this key come with the next message.
                reached = Some(key);
            }
        }
        self.handle_rotten(rotten, out);
        self.check_at(to, Check::Records { buckets, reached, records }, out);
    }
}

// ---- the backup ----------------------------------------------------------------------------------------------------

impl Replica {
    /// Handles a check. The backup compares when it has applied `seq`.
    pub(super) fn on_check(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        seq: Seq,
        check: Check,
        out: &mut Vec<Output>,
    ) {
        let follows = epoch == self.epoch && self.following.primary() == Some(from);
        if !follows || !self.may_be_compared() {
            return;
        }
        let is_repair = matches!(check, Check::Records { .. });
        let is_in_order = requires(Rule::CompareEqualHistories, seq == self.log.applied().seq);
        let is_due = if is_repair { requires(Rule::RepairsKeepOrder, is_in_order) } else { is_in_order };
        if is_due {
            self.look(now, from, check, out);
        } else if seq > self.log.applied().seq && seq.0 < COUNTER_SANE_MAX {
            self.verifying.queue_check(seq, check);
        }
    }

    /// Handles a digest. These are sent for many partitions together.
    pub fn handle_digest(
        &mut self,
        now: Instant,
        from: NodeId,
        (epoch, seq): (Epoch, Seq),
        digest: Digest,
        out: &mut Vec<Output>,
    ) {
        self.on_check(now, from, epoch, seq, Check::Digest(digest), out);
    }

    /// Whether this copy is a complete backup, whose table should equal the primary's at the same effect.
    fn may_be_compared(&self) -> bool {
        self.role == ReplicaRole::Backup && !self.following.is_scanning()
    }

    /// Does the checks that wait for the last applied effect.
    pub(super) fn look_here(&mut self, now: Instant, out: &mut Vec<Output>) {
        let from = self.following.primary().filter(|_| self.may_be_compared());
        let Some(from) = from else { return self.verifying.end_round() };
        while let Some(check) = self.verifying.poll_check(self.log.applied().seq) {
            self.look(now, from, check, out);
        }
        self.verifying.rest();
    }

    /// Compares the primary's data with this copy, at the same effect.
    fn look(&mut self, now: Instant, from: NodeId, check: Check, out: &mut Vec<Output>) {
        let finding = match check {
            Check::Digest(theirs) => {
                let is_equal =
                    self.table.digest() == theirs || (self.recount(now, out) && self.table.digest() == theirs);
                if is_equal {
                    out.push(Output::Verified);
                    return self.verifying.note_round(None);
                }
                if self.verifying.is_in_round(now) {
                    return;
                }
                Finding::Differs
            }
            Check::Buckets(theirs) => Finding::Buckets(BucketSet::differing(&self.table.buckets(), &theirs)),
            Check::Keys { buckets, after, through, entries } => {
                let (keys, reached) =
                    differing(&self.table, self.options.step_records, buckets, after.as_ref(), through, &entries);
                if keys.is_empty() {
                    Finding::Done { buckets, reached }
                } else {
                    Finding::Keys { buckets, keys, reached }
                }
            }
            Check::Records { buckets, reached, records } => {
                records.into_iter().for_each(|(key, theirs)| self.put_right(now, from, key, theirs, out));
                Finding::Done { buckets, reached }
            }
        };
        if finding.is_end() {
            return self.verifying.note_round(None);
        }
        self.verifying.note_round(Some(now));
        out.push(Output::Send {
            to: from,
            message: Message::Finding { epoch: self.epoch, finding: Box::new(finding) },
        });
    }

    /// Makes the record of `key` equal to the primary's.
    fn put_right(
        &mut self,
        now: Instant,
        from: NodeId,
        key: Key,
        theirs: Option<ScannedRecord>,
        out: &mut Vec<Output>,
    ) {
        let theirs_known = theirs.as_ref().map(|record| (record.version, record.hash));
        let mine = self.table.find(&key).map(|stored| (stored.version(), stored.hash()));
        let fault = match (mine, theirs_known) {
            (mine, theirs) if mine == theirs => return,
            (None, _) => Fault::Missing,
            (_, None) => Fault::Surplus,
            _ => Fault::Different,
        };
        let record = match theirs {
            None => None,
            Some(theirs) => match received(now, &theirs) {
                Some(record) => Some(record),
                None => return,
            },
        };
        self.version_max = self.version_max.max(record.as_ref().map_or(Version::ZERO, |record| record.version));
        self.table.repair(&key, record);
        self.tap.break_off();
        self.verifying.forget_rotten(&key);
        out.push(Output::Damage(Damage { fault, key: Some(key), repaired_from: Some(from) }));
    }

    /// Begins to compute the digest again from the records' hashes, unless a recount is under way. Returns whether the
    /// first step has already corrected the digest.
    fn recount(&mut self, now: Instant, out: &mut Vec<Output>) -> bool {
        if self.verifying.recount_at() != Instant::FAR {
            return false;
        }
        self.table.begin_recount();
        // The journal may have stored the wrong digest with its last scan of this copy, so it must scan the copy anew.
        self.tap.break_off();
        self.verifying.go_on_recounting(now, &mut self.table, &self.options, out)
    }
}

// ---- damaged records, on any copy ----------------------------------------------------------------------------------

impl Replica {
    /// The table, for hashing its records again.
    #[must_use]
    pub const fn table(&self) -> &Table {
        &self.table
    }

    /// Notes that these records don't match their hashes.
    pub fn handle_rotten(&mut self, rotten: Vec<(Key, Version)>, out: &mut Vec<Output>) {
        for (key, version) in rotten {
            if !self.verifying.note_rotten(&key, version) {
                continue;
            }
            out.push(Output::Damage(Damage { fault: Fault::Rotten, key: Some(key.clone()), repaired_from: None }));
            self.ask_for(&key, out);
        }
        self.verifying.rest();
    }

    /// Asks again for rotten records.
    pub fn chase_rotten(&mut self, out: &mut Vec<Output>) {
        self.verifying.rotten_to_chase(&self.table).iter().for_each(|key| self.ask_for(key, out));
        self.verifying.rest();
    }

    /// The number of known rotten records.
    #[must_use]
    pub fn rotten(&self) -> usize {
        self.verifying.rotten()
    }

    fn ask_for(&mut self, key: &Key, out: &mut Vec<Output>) {
        let members = self.primary.as_ref().map(|primary| primary.members());
        let in_sync = members.map(|members| {
            let in_sync = members.iter().filter(|(slot, _)| self.record.in_sync.contains(*slot));
            in_sync.map(|(_, member)| member.node).collect::<Vec<_>>()
        });
        let others = in_sync.unwrap_or_else(|| self.following.primary().into_iter().collect());
        let Some((version, nth)) = self.verifying.count_request(key) else { return };
        if !others.is_empty() {
            let message = Message::Fetch { epoch: self.epoch, key: key.clone(), version };
            out.push(Output::Send { to: others[nth % others.len()], message });
        }
    }

    /// Answers another copy that asks for a record which is rotten there.
    pub(super) fn on_fetch(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        key: Key,
        version: Version,
        out: &mut Vec<Output>,
    ) {
        if epoch != self.epoch || !self.is_partner(from) {
            return;
        }
        let Some(stored) = self.table.find(&key).filter(|stored| stored.version() == version) else { return };
        if stored.is_sound() {
            let record = scanned(now, &stored);
            out.push(Output::Send { to: from, message: Message::Fetched { epoch, record: Box::new(record) } });
        } else {
            self.handle_rotten(vec![(key, version)], out);
        }
    }

    /// Replaces a rotten record by the one that another copy has sent. The same version is always the same write, so
    /// this is safe at any time, unless a later write has replaced the record.
    pub(super) fn on_fetched(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        theirs: ScannedRecord,
        out: &mut Vec<Output>,
    ) {
        let is_asked_for =
            epoch == self.epoch && self.is_partner(from) && self.verifying.has(&theirs.key, theirs.version);
        let mine = self.table.find(&theirs.key).map(|stored| stored.version());
        let is_same = requires(Rule::RepairsKeepOrder, mine == Some(theirs.version));
        let Some(record) = received(now, &theirs).filter(|_| is_asked_for && is_same) else { return };
        self.table.repair(&theirs.key, Some(record));
        self.tap.break_off();
        self.verifying.forget_rotten(&theirs.key);
        self.verifying.rest();
        let damage = Damage { fault: Fault::Rotten, key: Some(theirs.key), repaired_from: Some(from) };
        out.push(Output::Damage(damage));
    }

    /// Asks for rotten records that stop a scan.
    pub(super) fn note_rotten_scans(&mut self, out: &mut Vec<Output>) {
        let Some(primary) = &mut self.primary else { return };
        let met = primary.take_rotten_of_scans();
        if !met.is_empty() {
            self.handle_rotten(met, out);
        }
    }

    /// Whether `node` is this backup's primary, or one of this primary's other copies.
    fn is_partner(&self, node: NodeId) -> bool {
        match &self.primary {
            Some(primary) => primary.members().iter().any(|(_, member)| member.node == node),
            None => self.following.primary() == Some(node),
        }
    }
}

/// The check that lists the next keys after `after` in `buckets`, with their versions and hashes.
fn list_keys(table: &Table, step_records: usize, buckets: BucketSet, after: Option<&Key>) -> Check {
    let (mut step, mut entries, mut bytes) = (table.step(after, step_records), Vec::new(), 0);
    while entries.len() < KEYS_MAX
        && bytes < KEYS_BYTES_MAX
        && let Some(stored) = step.find(|stored| buckets.contains(stored.key_bytes()))
    {
        bytes += stored.key_bytes().len();
        entries.push(Fingerprint { key: stored.key(), version: stored.version(), hash: stored.hash() });
    }
    let through = step.reached();
    Check::Keys { buckets, after: after.cloned(), through, entries }
}

/// The keys with different records, and the last key that was compared if there are more.
fn differing(
    table: &Table,
    step_records: usize,
    buckets: BucketSet,
    after: Option<&Key>,
    through: Option<Key>,
    theirs: &[Fingerprint],
) -> (Vec<Key>, Option<Key>) {
    let is_within =
        |stored: &Cow<'_, Stored>| through.as_ref().is_none_or(|through| stored.key_bytes() <= through.as_bytes());
    // This copy may have far more records in that range than the primary.
    let mut step = Step::of(table.walk(after).take_while(is_within), 2 * step_records);
    let mine: Vec<Cow<'_, Stored>> = step.by_ref().filter(|stored| buckets.contains(stored.key_bytes())).collect();
    let through = step.reached().or(through);
    let is_within = |their: &&Fingerprint| through.as_ref().is_none_or(|through| their.key <= *through);
    let (mut mine, mut theirs) = (mine.into_iter().peekable(), theirs.iter().take_while(is_within).peekable());
    let (mut keys, mut bytes): (Vec<Key>, _) = (Vec::new(), 0);
    while keys.len() < DIFFERENCES_MAX && bytes < KEYS_BYTES_MAX {
        let order = match (mine.peek(), theirs.peek()) {
            (None, None) => break,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(my), Some(their)) => my.key_bytes().cmp(their.key.as_bytes()),
        };
        let my = if order.is_le() { mine.next() } else { None };
        let my = my.as_deref();
        let their = if order.is_ge() { theirs.next() } else { None };
        let is_same = my.map(|my| (my.version(), my.hash())) == their.map(|their| (their.version, their.hash));
        if let Some(key) = my.map(Stored::key).or_else(|| Some(their?.key.clone())).filter(|_| !is_same) {
            bytes += key.as_bytes().len();
            keys.push(key);
        }
    }
    let is_cut = mine.peek().is_some() || theirs.peek().is_some();
    let reached = if is_cut { keys.last().cloned() } else { through.clone() };
    (keys, reached)
}

/// A record for another copy, with a new hash of its present content.
fn scanned(now: Instant, stored: &Stored) -> ScannedRecord {
    ScannedRecord { hash: stored.rehash(), ..ScannedRecord::of(now, stored) }
}

/// A record from another copy, if it arrived undamaged.
fn received(now: Instant, theirs: &ScannedRecord) -> Option<Record> {
    let record = theirs.to_record(now);
    let is_sound = RecordHash::of(&theirs.key, &record) == theirs.hash && theirs.version.0 < COUNTER_SANE_MAX;
    is_sound.then_some(record)
}

/// Faults for tests.
#[cfg(any(test, feature = "sim"))]
impl Replica {
    /// Flips a bit in the record of `key`. Returns false if there is none.
    pub fn rot(&mut self, key: &Key) -> bool {
        self.table.rot(key)
    }

    /// Replaces the record of `key` by one that no effect has made, with a matching hash.
    pub fn forge(&mut self, key: &Key, record: Option<Record>) {
        self.table.repair(key, record);
    }
}
