//! The loader's decisions, for the recorded files of one node.

use jumpgate_types::base::PartitionId;

use super::{DiskFault, NodeFiles, both_journals, check, empty, killed, list, recorded, run_name, stopped};
use crate::journal::VERSION_LEAP_MICROS;
use crate::journal::{Flaw, Loaded};
use crate::keep::KeptData;

/// Each loaded copy: its partition, `kept` or the run of its journal, its last effect, and its checkpoint's clock.
fn copies(mut files: NodeFiles) -> String {
    let loaded = files.load().files;
    let mut parts = Vec::new();
    for (number, copy) in (0..).zip(loaded.report.holdings.iter().flat_map(|holdings| &holdings.copies)) {
        let partition = PartitionId(number);
        let given = files.kept.given.remove(&partition);
        assert_eq!(
            given.map(|given| given.last),
            copy.map(|copy| copy.last),
            "the shard gets the reported {partition}"
        );
        let Some(copy) = copy else { continue };
        let is_kept = loaded.folder.report.offer().is_some_and(|offer| offer.copies[partition.index()].is_some());
        let source = if is_kept { "kept" } else { run_name(copy.cluster) };
        let checkpoint = copy.checkpoint.map(|moment| format!(" @{}", moment.clock_ms)).unwrap_or_default();
        parts.push(format!("{partition} {source} {}.{}{checkpoint}", copy.last.epoch.0, copy.last.seq.0));
    }
    list(parts, ", ")
}

#[test]
fn a_file_gives_the_copies_in_its_sound_beginning() {
    let up_to_16017 = "p1 killed 4.30 @18033, p2 killed 4.7 @18033, p3 killed 4.27 @18033";
    #[rustfmt::skip]
    let cases = [
        ("an empty folder", empty(), "none"),
        ("a whole file", killed(1), "p1 killed 4.42 @22056, p2 killed 4.8 @22056, p3 killed 4.33 @22056"),
        ("commits after the last checkpoint count", killed(1).cut(2, 16017), up_to_16017),
        ("a cut inside a block drops that block", killed(1).cut(2, 16100), up_to_16017),
        ("damage inside a block drops all later blocks", killed(1).damaged(2, 16100), up_to_16017),
        ("what only the cache has doesn't count", killed(1).cached_beyond(2, 16100), up_to_16017),
        ("a read error in the replay drops only what follows it", killed(1).decaying(2, 16100), up_to_16017),
        ("a snapshot counts before its first checkpoint", killed(1).cut(2, 9280),
            "p1 killed 4.27, p2 killed 4.5, p3 killed 4.27"),
        ("a partition that has moved away counts until it is released, with its own last checkpoint",
            killed(1).cut(2, 14386),
            "p0 killed 4.26 @14012, p1 killed 4.27 @15018, p2 killed 4.5 @15018, p3 killed 4.27 @15018"),
        ("released partitions don't count", killed(3).cut(2, 11567), "none"),
        ("a partition that returns has no checkpoint from before its release", killed(3).cut(2, 19619),
            "p0 killed 4.26, p1 killed 4.27"),
        ("a file with nothing but its head", killed(1).cut(2, 103), "none"),
    ];
    check(cases, copies);
}

#[test]
fn of_several_files_the_best_copy_of_each_partition_is_loaded() {
    let from_journal = "p0 stopped 52.42 @32732, p1 stopped 53.44 @32732";
    #[rustfmt::skip]
    let cases = [
        ("the later cluster's journal wins", both_journals(3), from_journal),
        ("the earlier journal serves if the later one has no state", both_journals(3).cut(3, 103),
            "p0 killed 4.40 @22478, p1 killed 4.42 @22478"),
        ("a continued copy is the earlier file's copy with the later changes", both_journals(3).cut(3, 564),
            "p0 stopped 4.41 @22478, p1 stopped 4.43 @22478"),
        ("a continued copy is dropped if the earlier file is missing", stopped(3).without_kept().cut(3, 564), "none"),
        ("a continued copy is dropped if the earlier file ends before its base",
            both_journals(3).cut(2, 23839).cut(3, 564), "p0 killed 4.39 @19258, p1 stopped 4.43 @22478"),
        ("the earlier journal serves if the replay can't read the later one", both_journals(3).decaying(3, 103),
            "p0 killed 4.40 @22478, p1 killed 4.42 @22478"),
        ("a copy is still continued if the replay can't read its next snapshot", both_journals(3).decaying(3, 564),
            "p0 stopped 4.41 @22478, p1 stopped 4.43 @22478"),
        ("a kept file alone has no checkpoints", stopped(3).without_journal(), "p0 kept 52.42, p1 kept 53.44"),
        ("the kept file wins a tie, and gets the journal's checkpoint", stopped(3),
            "p0 kept 52.42 @32732, p1 kept 53.44 @32732"),
        ("the kept file beats a journal that ends early", stopped(3).cut(3, 8814),
            "p0 kept 52.42 @22601, p1 kept 53.44 @22601"),
        ("the journal serves if the kept file is cut off", stopped(3).kept_cut(), from_journal),
        ("a kept file names no ancestors, so an older journal doesn't count beside it",
            killed(3).and(stopped(3).without_journal()), "p0 kept 52.42, p1 kept 53.44"),
    ];
    check(cases, copies);
}

#[test]
fn a_replayed_journal_has_the_same_records_as_the_kept_file() {
    let digests = |mut files: NodeFiles| {
        files.load();
        let digests: Vec<_> = files.kept.given.values().map(|copy| copy.table.digest()).collect();
        assert!(digests.len() >= 2 && digests.iter().all(|digest| digest.records > 0), "{digests:?}");
        digests
    };
    for node in 1..=3 {
        assert_eq!(digests(stopped(node).without_kept()), digests(stopped(node).without_journal()), "node {node}");
    }
}

/// The flaws by file, how many earlier processes are witnesses, and the report about the kept file.
fn report(Loaded { files, flaws, .. }: Loaded) -> String {
    let flaws = flaws.iter().map(|(number, flaw)| match flaw {
        Flaw::Io(_) => format!("{number} Io"),
        Flaw::Unsynced(_) => format!("{number} Unsynced"),
        flaw => format!("{number} {flaw:?}"),
    });
    let kept = match files.folder.report.data {
        KeptData::Nothing => "nothing",
        KeptData::Unusable => "unusable",
        KeptData::Offer(_) if files.folder.report.is_outdated() => "outdated",
        KeptData::Offer(_) => "offered",
    };
    format!("flaws {}; witnesses {}; kept {kept}", list(flaws, ", "), files.report.lives.len())
}

#[test]
fn only_sound_journals_are_witnesses_and_any_sign_of_data_is_reported() {
    #[rustfmt::skip]
    let cases = [
        ("an empty folder", empty().load(), "flaws none; witnesses 0; kept nothing"),
        ("a journal without a cluster shows no data", empty().restarted().load(),
            "flaws none; witnesses 1; kept nothing"),
        ("a journal with a cluster shows data", killed(1).load(), "flaws none; witnesses 1; kept unusable"),
        ("each file's process is a witness", both_journals(1).load(), "flaws none; witnesses 2; kept unusable"),
        ("a cut inside a block is a torn end", killed(1).cut(2, 16100).load(),
            "flaws 2 Torn(16017); witnesses 1; kept unusable"),
        ("a changed bit inside the last block is a torn end", killed(1).damaged(2, 19400).load(),
            "flaws 2 Torn(19292); witnesses 1; kept unusable"),
        ("a changed bit inside a synced block is damage", killed(1).damaged(2, 16100).load(),
            "flaws 2 Damaged(16017); witnesses 0; kept unusable"),
        ("damage in an earlier file silences all witnesses", both_journals(1).damaged(2, 16100).load(),
            "flaws 2 Damaged(16017); witnesses 0; kept unusable"),
        ("a read error in the replay is damage", killed(1).decaying(2, 16100).load(),
            "flaws 2 Io; witnesses 0; kept unusable"),
        ("a failed sync is reported, and is no damage", killed(1).with_fault(DiskFault::SyncsFail).load(),
            "flaws 2 Unsynced; witnesses 1; kept unusable"),
        ("a journal that was behind", killed(1).behind().load(), "flaws none; witnesses 0; kept unusable"),
        ("a file of another program", killed(1).damaged(2, 0).load(), "flaws 2 Foreign; witnesses 0; kept unusable"),
        ("a file of another format", killed(1).damaged(2, 8).load(),
            "flaws 2 OtherFormat(17); witnesses 0; kept unusable"),
        ("a file of a cluster with another name", killed(1).load_as("other"),
            "flaws 2 OtherCluster(\"released\"); witnesses 0; kept unusable"),
        ("a folder that can't be listed", empty().with_fault(DiskFault::Unreadable).load(), "flaws 0 Io; witnesses 0; kept unusable"),
        ("a kept file beside its journal", stopped(1).load(), "flaws none; witnesses 1; kept offered"),
        ("a kept file that is cut off", stopped(1).kept_cut().load(), "flaws none; witnesses 1; kept unusable"),
        ("a kept file that is marked as used", stopped(1).kept_used().load(), "flaws none; witnesses 1; kept outdated"),
        ("a kept file that a killed process has loaded", stopped(1).restarted().load(),
            "flaws none; witnesses 2; kept outdated"),
    ];
    check(cases, report);
}

#[test]
fn a_start_deletes_only_files_that_the_next_start_would_not_miss() {
    let with_older = |files: NodeFiles, node: u8| files.with_journal(1, recorded(&format!("killed/n{node}.journal.2")));
    #[rustfmt::skip]
    let cases = [
        ("the only file stays, and the next one begins", killed(3), "2 3"),
        ("whole snapshots under a checkpoint replace the earlier file", with_older(killed(3), 3), "2 3"),
        ("a file whose sync fails replaces nothing", with_older(killed(3), 3).with_fault(DiskFault::SyncsFail),
            "1 2 behind"),
        ("the last file from before a founding stays", with_older(both_journals(3), 3), "2 3 4"),
        ("continued copies need the earlier file", both_journals(3).cut(3, 564), "2 3 4"),
        ("an empty file goes", killed(1).with_journal(1, Vec::new()), "2 3"),
        ("snapshots without a checkpoint replace nothing", killed(1).cut(2, 9280).with_journal(1, Vec::new()), "1 2 3"),
        ("a kept file replaces nothing", with_older(killed(3).and(stopped(3)), 3), "1 2 3 4"),
        ("nothing goes while a file is damaged", with_older(both_journals(1), 1).damaged(2, 16100), "1 2 3 4"),
        ("files without a cluster stay after the last used one", killed(3).restarted().restarted(), "2 3 4 5"),
    ];
    check(cases, |mut files| {
        files.load();
        files.disk.describe()
    });
}

#[test]
fn only_copies_whose_files_could_be_synced_count_as_being_on_the_disk() {
    let cases = [
        ("a sound disk", killed(1), "p1 p2 p3"),
        ("a failed sync", killed(1).with_fault(DiskFault::SyncsFail), "none"),
        ("a sound disk with the same copies as the kept file", stopped(3), "p0 p1"),
        ("a failed sync beside the kept file", stopped(3).with_fault(DiskFault::SyncsFail), "none"),
    ];
    check(cases, |mut files| list(files.load().files.journaled.iter(), " "));
}

#[test]
fn versions_leap_once_for_each_process_that_recorded_no_cluster() {
    let version_max = |mut files: NodeFiles| files.load().files.report.holdings.expect("a cluster").version_max.0;
    let recorded = version_max(killed(1));
    let cases = [
        ("one such process", killed(1).restarted(), "1 leaps"),
        ("two such processes", killed(1).restarted().restarted(), "2 leaps"),
        ("one that was followed by a process with a cluster", killed(1).with_journal(1, Vec::new()), "0 leaps"),
    ];
    check(cases, |files| format!("{} leaps", (version_max(files) - recorded) as f64 / VERSION_LEAP_MICROS as f64));
}
