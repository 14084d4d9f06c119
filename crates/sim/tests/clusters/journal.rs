//! Journals: power cuts at any instant, and the rules that keep their losses small.

use jumpgate_sim::{FailedSyncs, Majorities, Outcome, Overlaps, PowerCuts, Scenario};
use jumpgate_types::base::rule::Rule;

use crate::killing_seeds::killing_seed;

fn cut_power(seed: u64) -> Outcome {
    PowerCuts::of(3 + seed as usize % 3).run(seed)
}

fn fail_syncs(seed: u64) -> Outcome {
    FailedSyncs::of(3 + seed as usize % 3).run(seed)
}

/// Every operation and every fault of the main scenario, with journals that are checked whenever a node dies.
fn write_journals(seed: u64) -> Outcome {
    let mut scenario = Scenario::of(3 + seed as usize % 3);
    scenario.world.journals = true;
    scenario.run(seed)
}

fn count(outcomes: &[Outcome], what: &str) -> u64 {
    outcomes.iter().filter_map(|outcome| outcome.counts.get(what)).sum()
}

#[test]
fn one_seed_of_each_scenario_with_journals_goes_well() {
    for outcome in [cut_power(0), fail_syncs(0), Majorities::of(3).run(0), Overlaps::of(3).run(0), write_journals(0)] {
        assert_eq!(outcome.complaints, [""; 0]);
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn power_cuts_lose_seconds_and_tear_nothing() {
    let outcomes: Vec<Outcome> = (0..40).map(cut_power).collect();
    outcomes.iter().zip(0..).for_each(|(outcome, seed)| assert_eq!(outcome.complaints, [""; 0], "seed {seed}"));
    for what in [
        "power cut",
        "cut again",
        "majority lost",
        "disk full",
        "disk lost",
        "restored copy checked",
        "releases mixed with journals",
        "upgrade finished with journals",
    ] {
        assert!(count(&outcomes, what) > 0, "no seed has had this: {what}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_majority_goes_on_while_the_other_nodes_are_absent() {
    let outcomes: Vec<Outcome> = (0..30).map(|seed| Majorities::of(3 + seed as usize % 3).run(seed)).collect();
    outcomes.iter().zip(0..).for_each(|(outcome, seed)| assert_eq!(outcome.complaints, [""; 0], "seed {seed}"));
    for what in
        ["served by a majority", "memory offered", "minority cut off", "member added", "cut again without a minority"]
    {
        assert!(count(&outcomes, what) > 0, "no seed has had this: {what}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn overlapping_faults_lose_no_promised_write() {
    let outcomes: Vec<Outcome> = (0..30).map(|seed| Overlaps::of(3 + seed as usize % 3).run(seed)).collect();
    outcomes.iter().zip(0..).for_each(|(outcome, seed)| assert_eq!(outcome.complaints, [""; 0], "seed {seed}"));
    for what in ["paused", "one-way link", "disk lost", "partitions wait", "writes lost", "trace of lost writes"] {
        assert!(count(&outcomes, what) > 0, "no seed has had this: {what}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn journal_snapshots_of_all_operations_are_points_of_their_history() {
    let outcomes: Vec<Outcome> = (0..12).map(write_journals).collect();
    outcomes.iter().zip(0..).for_each(|(outcome, seed)| assert_eq!(outcome.complaints, [""; 0], "seed {seed}"));
    assert!(count(&outcomes, "journal snapshot checked") > 100);
}

#[test]
fn the_rules_that_every_cut_needs_are_noticed_when_broken() {
    let rare = [Rule::UnrecordedRunsCount, Rule::EarlierLossesCount, Rule::LoadedCopiesAreContinued];
    for rule in Rule::OF_JOURNALS.into_iter().filter(|rule| !rare.contains(rule)) {
        killing_seed(rule, 150, |seed| !cut_power(seed).complaints.is_empty());
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn failed_syncs_cost_nothing_that_was_synced() {
    let outcomes: Vec<Outcome> = (0..30).map(fail_syncs).collect();
    for (outcome, seed) in outcomes.iter().zip(0..) {
        assert_eq!(outcome.complaints, [""; 0], "seed {seed}");
    }
    for what in [
        "failed pages are zeros",
        "failed pages are unreadable",
        "failed pages stay dirty",
        "failed pages are evicted",
        "start checked against the disk",
        "synced write read from the disks",
    ] {
        assert!(count(&outcomes, what) > 0, "no seed has had this: {what}");
    }
}

#[test]
fn the_rules_for_failed_syncs_are_noticed_when_broken() {
    for rule in Rule::OF_FAILED_SYNCS {
        let seed = killing_seed(rule, 150, |seed| !fail_syncs(seed).complaints.is_empty());
        assert_eq!(fail_syncs(seed).complaints, [""; 0], "{rule:?}, seed {seed}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn synced_writes_outlast_power_cuts_outages_and_overlapping_faults() {
    let run = |seed: u64| {
        let nodes = 3 + seed as usize / 3 % 3;
        let mut power_cuts = PowerCuts::of(nodes);
        let mut majorities = Majorities::of(nodes);
        let mut overlaps = Overlaps::of(nodes);
        for world in [&mut power_cuts.world, &mut majorities.world, &mut overlaps.world] {
            world.syncs_writes = true;
        }
        match seed % 3 {
            0 => power_cuts.run(seed),
            1 => majorities.run(seed),
            _ => overlaps.run(seed),
        }
    };
    let outcomes: Vec<Outcome> = (0..18).map(run).collect();
    outcomes.iter().zip(0..).for_each(|(outcome, seed)| assert_eq!(outcome.complaints, [""; 0], "seed {seed}"));
    for what in ["synced write acknowledged", "synced write read from the disks", "writes lost"] {
        assert!(count(&outcomes, what) > 0, "no seed has had this: {what}");
    }
}
