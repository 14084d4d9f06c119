//! The writer's decisions, for a node that is the only holder of partition p0. A case is a list of [`Event`]s.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{Operation, Precondition, PutMode};
use jumpgate_types::base::{
    Blob, ChangeNumber, ClusterId, Epoch, Incarnation, Instant, Level, NodeId, PartitionId, PartitionRecord, RequestId,
    ShardId, Slot,
};

use self::Event::*;
use super::DiskFault::{Full, SyncsFail, SyncsHang};
use super::{DiskFault, NAME, NOW, NodeFiles, UNIX_MS, check, empty, killed, list, stopped};
use crate::journal::file::{self, Entry};
use crate::journal::writer::Sizes;
use crate::journal::{Briefing, Copies, Fate, Journal, Loaded, RecordedState, Shards, Survivor, load_survivor};
use crate::placement::PartitionSet;
use crate::replica::{Change, Replica, ReplicaOptions};

const P0: PartitionId = PartitionId(0);
const ME: NodeId = NodeId::new(Slot(0), Incarnation(1));

#[derive(Clone, Copy)]
enum Event {
    /// The journal's thread runs for so many milliseconds.
    Run(u64),
    /// The node joins a founded cluster, as the primary of p0.
    Join,
    /// A client writes a key.
    Put,
    /// An operator asks for a rewrite.
    Rewrite,
    /// The disk begins to misbehave.
    Break(DiskFault),
    /// The disk works again.
    Mend,
    /// The shard's queue of changes overflows.
    Overflow,
    /// No leader confirms the node's view any more.
    LoseLeader,
    /// p0 gets a new epoch, and a backup that never confirms it.
    AwaitBackup,
    /// p0 moves to other nodes.
    MoveAway,
    /// Other nodes report that all partitions are on their disks.
    SyncedElsewhere,
    /// The control core changes the briefing.
    Brief(fn(&mut Briefing)),
}

/// A shard with one copy.
struct Shard {
    replica: Replica,
    is_in_sync: bool,
    has_overflowed: bool,
    /// The changes of other partitions than p0.
    other_changes: Vec<(PartitionId, Change)>,
}

impl Shards for Shard {
    fn with(&mut self, _: ShardId, act: &mut dyn FnMut(&mut dyn Copies)) {
        act(self);
    }
}

impl Copies for Shard {
    fn give_spare(&mut self, _: PartitionId, _: jumpgate_types::base::Epoch, _: crate::replica::KeptCopy) -> bool {
        false
    }

    fn take_changes(&mut self, _: ClusterId, changes: &mut Vec<(PartitionId, Change)>) -> bool {
        self.replica.take_changes(|change| changes.push((P0, change)));
        changes.append(&mut self.other_changes);
        std::mem::take(&mut self.has_overflowed)
    }

    fn in_sync(&mut self, _: ClusterId, _: PartitionId) -> Option<&mut Replica> {
        self.is_in_sync.then_some(&mut self.replica)
    }

    fn hasten_commit_notices(&mut self, _: Instant, _: bool) {}

    fn table_bytes(&self) -> u64 {
        0
    }

    fn remove_taps(&mut self) {
        self.replica.remove_tap();
    }
}

/// A process with a journal.
struct Process {
    files: NodeFiles,
    journal: Journal,
    shard: Shard,
    briefing: Briefing,
    has_leader: bool,
    now: Instant,
}

impl Process {
    fn start(mut files: NodeFiles) -> Self {
        let loaded = files.load();
        Self::of(files, loaded)
    }

    fn of(files: NodeFiles, loaded: Loaded) -> Self {
        let replica = Replica::new(P0, &Arc::new(ReplicaOptions::new(ME)));
        Self {
            files,
            journal: loaded.journal,
            shard: Shard { replica, is_in_sync: false, has_overflowed: false, other_changes: Vec::new() },
            briefing: Briefing { journal: loaded.files.journal, me: ME, ..Briefing::default() },
            has_leader: true,
            now: NOW,
        }
    }

    /// A process whose file 1 has a snapshot of p0 under a synced checkpoint. The next checkpoint is due in 0.9 s.
    fn settled() -> Self {
        Self::start(empty()).after(&[Join, Run(200)])
    }

    fn after(mut self, events: &[Event]) -> Self {
        for event in events {
            match *event {
                Run(milliseconds) => self.run(Duration::from_millis(milliseconds)),
                Join => self.join(),
                Put => self.put("key", Blob::from_static(b"value")),
                Rewrite => self.journal.handle_rewrite(),
                Break(fault) => self.files.disk.fault = Some(fault),
                Mend => self.files.disk.fault = None,
                Overflow => self.shard.has_overflowed = true,
                LoseLeader => self.has_leader = false,
                AwaitBackup => self.tell_record(2, &[0, 1]),
                MoveAway => {
                    self.tell_record(2, &[1]);
                    self.shard.is_in_sync = false;
                    self.briefing.held = PartitionSet::default();
                }
                SyncedElsewhere => self.briefing.elsewhere = vec![Instant::FAR; 4],
                Brief(change) => change(&mut self.briefing),
            }
        }
        self
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            if self.has_leader {
                self.briefing.current_at = Some((self.now, 0));
            }
            self.journal.step(self.now, UNIX_MS, &self.briefing, &mut self.shard, &mut self.files.disk);
            self.now = self.now + Duration::from_millis(10);
        }
    }

    fn join(&mut self) {
        if let Some(copy) = self.files.kept.given.remove(&P0) {
            let last = copy.last;
            self.shard.replica.restore(copy);
            self.shard.replica.tap_restored(last);
        }
        self.tell_record(1, &[0]);
        self.shard.is_in_sync = true;
        self.briefing.is_founded = true;
        self.briefing.state = Some(Arc::default());
        self.briefing.held = PartitionSet::first(1);
    }

    /// Begins an epoch of p0, whose primary is the first of `in_sync`.
    fn tell_record(&mut self, epoch: u8, in_sync: &[u8]) {
        let record = PartitionRecord {
            epoch: Epoch(epoch.into()),
            change: ChangeNumber(epoch.into()),
            primary: Some(Slot(in_sync[0])),
            in_sync: in_sync.iter().copied().map(Slot).collect(),
            ..PartitionRecord::default()
        };
        let nodes = [Some(ME), Some(NodeId::new(Slot(1), Incarnation(2)))];
        self.shard.replica.handle_record(self.now, &record, &nodes, &mut Vec::new());
        self.shard.replica.flush(self.now, &mut Vec::new());
        self.shard.replica.handle_timeout(self.now, UNIX_MS * 1000, &mut Vec::new());
    }

    fn put(&mut self, key: &str, value: Blob) {
        let put = Operation::Put {
            key: key.parse().expect("a key"),
            value,
            content_type: None,
            ttl_ms: None,
            mode: PutMode::Upsert,
            precondition: Precondition::NONE,
        };
        self.shard.replica.handle_write(self.now, UNIX_MS * 1000, RequestId(1), put, &mut Vec::new());
        self.shard.replica.flush(self.now, &mut Vec::new());
    }

    /// The entries that `events` add to each file that is still there afterwards.
    fn written_by(self, events: &[Event]) -> String {
        let sizes: BTreeMap<u64, u64> =
            self.files.disk.files.iter().map(|(number, bytes)| (*number, bytes.len() as u64)).collect();
        let files = self.after(events).files.disk.files;
        let added =
            files.iter().map(|(number, bytes)| (number, entries(bytes, sizes.get(number).copied().unwrap_or(0))));
        list(added.filter(|(_, names)| !names.is_empty()).map(|(number, names)| format!("{number}: {names}")), " | ")
    }

    /// The partitions whose snapshots are whole in the newest file, in their order.
    fn whole_snapshots(&self) -> Vec<PartitionId> {
        let mut whole = Vec::new();
        let newest = self.files.disk.files.values().last().expect("it has a file");
        let read = file::read(newest.as_slice(), &mut |raw| {
            whole.extend(matches!(raw.decode()?, Entry::Whole { .. }).then_some(raw.partition));
            Ok(true)
        });
        read.expect("the file is sound");
        whole
    }

    /// The files, and what the journal reports about them.
    fn describe(&self) -> String {
        let report = self.journal.report();
        let on_disk = report.on_disk.iter().flat_map(|(_, partitions)| partitions.iter());
        let trouble = report.trouble.as_ref().map(|why| format!("; trouble: {why}")).unwrap_or_default();
        format!("files {}; on disk {}{trouble}", self.files.disk.describe(), list(on_disk, " "))
    }
}

/// The names of the entries from `offset` on.
fn entries(bytes: &[u8], offset: u64) -> String {
    let mut names = Vec::new();
    let read = file::read(bytes, &mut |raw| {
        let name = match raw.decode()? {
            Entry::Checkpoint { partitions, .. } => format!("Checkpoint({})", list(partitions.iter(), " ")),
            entry => format!("{entry:?}").chars().take_while(char::is_ascii_alphabetic).collect(),
        };
        names.extend((raw.at >= offset).then_some(name));
        Ok(true)
    });
    read.expect("the file is sound");
    names.join(" ")
}

fn new_state(briefing: &mut Briefing) {
    briefing.state = Some(Arc::default());
}

fn ask_for_checkpoint(briefing: &mut Briefing) {
    briefing.checkpoint_after = NOW;
}

fn suspect_state(briefing: &mut Briefing) {
    briefing.state = Some(Arc::new(RecordedState { has_suspect_files: true, ..RecordedState::default() }));
}

#[test]
fn a_first_file_gets_the_state_and_a_snapshot_once_there_is_a_cluster() {
    #[rustfmt::skip]
    let cases: [(_, (_, &[Event]), _); _] = [
        ("no cluster", (empty(), &[Run(2000)]), "none"),
        ("a new cluster; the end of the snapshots brings a checkpoint at once", (empty(), &[Join, Run(200)]),
            "1: State Begin Whole Checkpoint(p0) Checkpoint(p0)"),
        ("a loaded copy is continued until its snapshot is whole", (killed(3), &[Join, Run(10)]),
            "3: State Continue Commit Begin Records Whole Checkpoint(p0)"),
        ("a briefing for another journal is ignored",
            (empty(), &[Join, Brief(|briefing| briefing.journal += 1), Run(200)]),
            "none"),
    ];
    check(cases, |(files, events)| Process::start(files).written_by(events));
}

#[test]
fn changes_are_written_at_once_and_checkpoints_every_second() {
    #[rustfmt::skip]
    let cases: [(_, &[Event], _); _] = [
        ("half a second passes", &[Run(500)], "none"),
        ("two seconds pass", &[Run(2000)], "1: Checkpoint(p0) Checkpoint(p0)"),
        ("clients ask for a checkpoint, and get one", &[Brief(ask_for_checkpoint), Run(10)], "1: Checkpoint(p0)"),
        ("they get no second one", &[Brief(ask_for_checkpoint), Run(900)], "1: Checkpoint(p0)"),
        ("a write", &[Put, Run(10)], "1: Effect Commit"),
        ("the writes of one step share a commit", &[Put, Put, Run(10)], "1: Effect Effect Commit"),
        ("a new identity is written at once", &[Brief(|briefing| briefing.me.incarnation.0 += 1), Run(10)], "1: Life"),
        ("a new state waits", &[Brief(new_state), Run(500)], "none"),
        ("a new state comes with the next checkpoint", &[Brief(new_state), Run(1000)], "1: State Checkpoint(p0)"),
        ("a state with suspect files is written at once", &[Brief(suspect_state), Run(10)], "1: State"),
        ("checkpoints end a second after the leader's last answer", &[LoseLeader, Run(5000)], "1: Checkpoint(p0)"),
        ("a checkpoint waits for a copy that may lack acknowledged writes", &[AwaitBackup, Run(1000)], "none"),
        ("after 250 ms the checkpoint leaves that copy out", &[AwaitBackup, Run(1200)], "1: Checkpoint(none)"),
        ("a moved partition stays until other disks have it", &[MoveAway, Run(1000)], "1: Checkpoint(none)"),
        ("a moved partition is released when other disks have it", &[MoveAway, SyncedElsewhere, Run(100)],
            "1: Released"),
        ("a held partition is never released", &[SyncedElsewhere, Run(100)], "none"),
    ];
    check(cases, |events| Process::settled().written_by(events));
}

#[test]
fn scans_leave_little_to_sync_while_clients_wait() {
    for (has_waiters, scanned_mib) in [(false, 4), (true, 1)] {
        let mut process = Process::settled();
        (0..64).for_each(|number| process.put(&format!("key-{number}"), vec![7; 64 << 10].into()));
        process.briefing.has_waiters = has_waiters;
        let process = process.after(&[Run(100), Break(SyncsHang), Rewrite, Run(1000)]);
        let newest = process.files.disk.files.values().last().expect("it has a file");
        assert_eq!(newest.len() >> 20, scanned_mib, "with waiters: {has_waiters}");
    }
}

#[test]
fn a_rewrite_feeds_both_files_until_the_new_snapshot_is_under_a_synced_checkpoint() {
    #[rustfmt::skip]
    let cases: [(_, &[Event], _); _] = [
        ("the old file goes after the sync", &[Rewrite, Run(200)], "2: Head Life State Begin Whole Checkpoint(p0)"),
        ("both files get changes until then", &[Break(SyncsHang), Rewrite, Run(200), Put, Run(10)],
            "1: Checkpoint(p0) Effect Commit | 2: Head Life State Begin Whole Checkpoint(p0) Effect Commit"),
        ("a second rewrite waits until then", &[Break(SyncsHang), Rewrite, Run(200), Rewrite, Run(200)],
            "1: Checkpoint(p0) | 2: Head Life State Begin Whole Checkpoint(p0)"),
    ];
    check(cases, |events| Process::settled().written_by(events));
}

#[test]
fn a_new_copy_does_not_wait_for_the_rest_of_a_rewrite() {
    // The shard's one copy stands for each partition. By its pace, a rewrite of twenty takes 0.6 s.
    let mut process = Process::settled();
    process.put("key", vec![0; 1 << 20].into());
    let process =
        process.after(&[Brief(|briefing| briefing.held = PartitionSet::first(20)), Run(3000), Rewrite, Run(50)]);
    let process = process.after(&[Brief(|briefing| briefing.held = PartitionSet::first(21)), Run(150)]);
    let whole = process.whole_snapshots();
    assert!(whole.len() < 20 && whole.contains(&PartitionId(20)), "{whole:?}");
}

#[test]
fn a_new_copy_does_not_wait_for_the_paced_scan_of_a_large_one() {
    let mut process = Process::settled();
    (0..20).for_each(|number| process.put(&format!("key-{number}"), vec![0; 1 << 20].into()));
    let process = process.after(&[Run(3000), Rewrite, Run(50)]);
    let written = process.written_by(&[Brief(|briefing| briefing.held = PartitionSet::first(2)), Run(350)]);
    assert!(written.contains("Whole Begin"), "{written}");
}

#[test]
fn copies_that_no_file_has_are_scanned_before_those_that_continue_a_file() {
    let mut files = stopped(3);
    let mut offer = files.load_kept().report.offer().expect("the kept file is sound").clone();
    let mut copies = std::mem::take(&mut files.kept.given);
    // The survivor has a write that wasn't committed yet, and so is in no file.
    let ahead = copies.get_mut(&P0).expect("the node holds it");
    ahead.last.seq = ahead.last.seq.next();
    offer.copies[P0.index()] = Some(ahead.last);
    let other = (PartitionId(1), Change::Restored(copies[&PartitionId(1)].last));

    let survivor = Survivor { offer, level: Level::FOURTH, copies };
    let options = files.options(NAME);
    let loaded = load_survivor(survivor, &mut files.kept, &mut files.disk, options, NOW, UNIX_MS);
    let mut process = Process::of(files, loaded);
    process.shard.other_changes.push(other);
    let process = process.after(&[Join, Brief(|briefing| briefing.held = PartitionSet::first(3)), Run(10)]);
    assert_eq!(process.whole_snapshots(), [2, 0, 1].map(PartitionId), "p2 is a new copy");
}

#[test]
fn the_empty_snapshots_of_a_new_cluster_outlast_a_rewrite_in_its_first_moment() {
    let begin_empty = |briefing: &mut Briefing| {
        let mut state = RecordedState::default();
        state.offer.holders = vec![Default::default(); 2];
        (briefing.state, briefing.began_empty) = (Some(Arc::new(state)), true);
    };
    let events = [
        Join,
        LoseLeader,
        Brief(begin_empty),
        Brief(|it| it.held = PartitionSet::default()),
        Run(100),
        Rewrite,
        Run(200),
    ];
    let process = Process::start(empty()).after(&events);
    assert_eq!(process.files.disk.files.keys().copied().collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn a_file_is_rewritten_when_it_is_large_and_a_rewrite_would_shrink_it() {
    // The sizes of file and tables now, and after the last rewrite. The slack is 100 bytes.
    let cases = [
        ("twice the tables and the slack", [(2100, 1000), (1000, 1000)], "stays"),
        ("one byte more", [(2101, 1000), (1000, 1000)], "is rewritten"),
        ("large snapshots, and the file has grown by half", [(6000, 1000), (4000, 1000)], "stays"),
        ("large snapshots, and the file has grown by more", [(6001, 1000), (4000, 1000)], "is rewritten"),
        ("the tables have shrunk to half", [(4000, 1000), (4000, 2000)], "stays"),
        ("the tables have shrunk to less", [(4000, 999), (4000, 2000)], "is rewritten"),
    ];
    check(cases, |sizes| {
        let [now, rewritten] = sizes.map(|(file_bytes, table_bytes)| Sizes { file_bytes, table_bytes });
        if now.call_for_rewrite(rewritten, 100) { "is rewritten" } else { "stays" }.to_owned()
    });
}

#[test]
fn after_a_failure_the_old_file_stays_until_a_new_one_has_replaced_it() {
    #[rustfmt::skip]
    let cases: [(_, &[Event], _); _] = [
        ("no failure", &[Put, Run(2000)], "files 1; on disk p0"),
        ("an append fails", &[Break(Full), Put, Run(10)], "files 1 behind; on disk p0; trouble: Full"),
        ("a sync fails", &[Break(SyncsFail), Run(1000)], "files 1 behind; on disk p0; trouble: SyncsFail"),
        ("the queue overflows", &[Overflow, Run(10)],
            "files 1 behind; on disk p0; trouble: the disk takes less than clients write"),
        ("the new file of a failed rewrite is deleted", &[Break(SyncsFail), Rewrite, Run(100)],
            "files 1 behind; on disk p0; trouble: SyncsFail"),
        ("a mended disk is left alone during the pause", &[Break(Full), Put, Run(10), Mend, Run(400)],
            "files 1 behind; on disk p0; trouble: Full"),
        ("the trouble lasts until the new file is synced", &[Overflow, Run(10), Break(SyncsHang), Run(2000)],
            "files 1 2 behind; on disk p0; trouble: the disk takes less than clients write"),
        ("a new file ends the trouble", &[Break(Full), Put, Run(10), Mend, Run(1000)], "files 2; on disk p0"),
    ];
    check(cases, |events| Process::settled().after(events).describe());
}

#[test]
fn the_pause_after_a_failure_doubles_from_half_a_second_to_eight() {
    let mut process = Process::settled().after(&[Break(Full), Put]);
    let mut pauses_ms = Vec::new();
    let mut failed_at = process.now;
    while pauses_ms.len() < 6 && process.now.since(NOW) < Duration::from_secs(60) {
        let creations = process.files.disk.creations;
        let stepped_at = process.now;
        process = process.after(&[Run(10)]);
        if process.files.disk.creations > creations {
            pauses_ms.push(stepped_at.since(failed_at).as_millis());
            failed_at = stepped_at;
        }
    }
    assert_eq!(pauses_ms, [500, 1000, 2000, 4000, 8000, 8000]);
}

#[test]
fn loaded_copies_are_replaced_only_by_synced_snapshots() {
    // Node 3 has loaded p0 and p1, and goes on with p0.
    #[rustfmt::skip]
    let cases: [(_, (_, &[Event]), _); _] = [
        ("p0 is synced here, and p1 elsewhere", (killed(3), &[Join, SyncedElsewhere, Run(200)]), "replaced"),
        ("p1 is on no other disk", (killed(3), &[Join, Run(200)]), "needed"),
        ("p0 isn't synced", (killed(3), &[Break(SyncsHang), Join, SyncedElsewhere, Run(200)]), "needed"),
        ("p0 is synced, but only as a continued copy",
            (NodeFiles { never_scans: true, ..killed(3) }, &[Join, SyncedElsewhere, Run(200)]), "needed"),
    ];
    check(cases, |(files, events)| {
        let process = Process::start(files).after(events);
        if process.journal.report().has_replaced_inherited { "replaced" } else { "needed" }.to_owned()
    });
}

#[test]
fn loaded_files_are_deleted_on_the_keepers_word_unless_they_have_unread_data() {
    let kept_of_later_run = killed(1).and(stopped(1).without_journal());
    let cases = [
        ("told to stay", (killed(1), Fate::Stay), "2 3"),
        ("told to go", (killed(1), Fate::Delete), "3"),
        ("told to be set aside", (killed(1), Fate::SetAside), "2.aside 3"),
        ("a file that is torn inside a block, told to go", (killed(1).cut(2, 16100), Fate::Delete), "3"),
        ("a file that is damaged inside a block, told to go", (killed(1).damaged(2, 16100), Fate::Delete), "2.aside 3"),
        ("a file of another lineage, told to go", (kept_of_later_run, Fate::Delete), "2.aside 3"),
    ];
    check(cases, |(files, fate)| {
        let mut process = Process::start(files);
        process.briefing.inherited = fate;
        process.after(&[Run(10)]).files.disk.describe()
    });
}

#[test]
fn closing_deletes_the_file_of_a_process_that_never_had_a_cluster() {
    let cases: [(_, &[Event], _); _] = [
        ("no cluster", &[], "written; files none"),
        ("a cluster below level 4", &[Brief(|briefing| briefing.is_founded = true)], "written; files 1"),
        ("a cluster", &[Join, Run(200), Put], "written; files 1"),
        ("a full disk", &[Join, Run(200), Break(Full), Put], "not written; files 1 behind"),
    ];
    check(cases, |events| {
        let Process { mut files, journal, mut shard, briefing, now, .. } = Process::start(empty()).after(events);
        let is_written = journal.close(now, UNIX_MS, &briefing, &mut shard, &mut files.disk);
        format!("{}; files {}", if is_written { "written" } else { "not written" }, files.disk.describe())
    });
}
