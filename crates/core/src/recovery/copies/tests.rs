//! The planner's decisions, for what three nodes load from [the recorded files](crate::journal::tests).
//! States that no recorded file has are made by changing the reports.

use std::collections::BTreeMap;

use jumpgate_types::base::{ClusterId, Generation, Incarnation, LogIndex, NodeId, Slot, SlotSet};

use super::{Outcome, Witnesses, choose};
use crate::journal::tests::{NodeFiles, both_journals, check, empty, killed, list, run_name, stopped};
use crate::journal::{Holdings, JournalReport, LoadedCopy, VERSION_LEAP_MICROS};
use crate::keep::{Holders, Report};

/// The clock of the newest checkpoint in the run `killed`.
const KILLED_AT_MS: u64 = 22_478;

/// What the first leader has been told.
#[derive(Default)]
struct Founders {
    reports: BTreeMap<NodeId, Report>,
    journals: BTreeMap<NodeId, JournalReport>,
    given_up: SlotSet,
}

fn founder(node: u8) -> NodeId {
    NodeId::new(Slot(node - 1), Incarnation(1))
}

fn of(files: [NodeFiles; 3]) -> Founders {
    let mut founders = Founders::default();
    for (node, mut files) in (1..).zip(files) {
        let loaded = files.load().files;
        founders.reports.insert(founder(node), loaded.folder.report);
        founders.journals.insert(founder(node), loaded.report);
    }
    founders
}

fn all(files: impl Fn(u8) -> NodeFiles) -> Founders {
    of([1, 2, 3].map(files))
}

impl Founders {
    /// The operator gives up the files of these nodes.
    fn without(self, nodes: &[u8]) -> Self {
        Self { given_up: nodes.iter().map(|node| founder(*node).slot).collect(), ..self }
    }

    fn journals_off(self) -> Self {
        Self { journals: BTreeMap::new(), ..self }
    }

    fn change(mut self, nodes: &[u8], change: impl Fn(&mut Holdings)) -> Self {
        for node in nodes {
            let journal = self.journals.get_mut(&founder(*node)).expect("a founder");
            change(journal.holdings.as_mut().expect("the node has files"));
        }
        self
    }

    /// Both copies of p2 have their last checkpoint so long before the end of the run `killed`.
    fn p2_lags(self, lag_ms: u64) -> Self {
        self.change(&[1, 2], |holdings| {
            copy_of(holdings, 2).checkpoint.as_mut().expect("a checkpoint").clock_ms = KILLED_AT_MS - lag_ms;
        })
    }

    /// The journal of node 3 is from an unrelated cluster whose end has no witnesses, and is this much newer.
    fn with_unrelated_third(self, newer_by_ms: i64) -> Self {
        self.change(&[3], |holdings| {
            holdings.state.offer.cluster = ClusterId(1);
            holdings.state.offer.members.voters = [1, 2, 3].map(founder).into();
            holdings.state.origin.ancestors.clear();
            holdings.copies.iter_mut().flatten().for_each(|copy| copy.cluster = ClusterId(1));
            holdings.unix_ms = holdings.unix_ms.saturating_add_signed(newer_by_ms);
        })
    }

    fn choose(&self) -> Option<Outcome> {
        choose(&self.reports, &self.journals, &Witnesses::default(), self.given_up)
    }
}

fn copy_of(holdings: &mut Holdings, partition: usize) -> &mut LoadedCopy {
    holdings.copies[partition].as_mut().expect("the node has that partition")
}

/// Which files count, whether an operator must agree, and whatever is wrong. Nodes are named by slot: `s1` is node 1.
fn verdict(founders: Founders) -> String {
    let Some(outcome) = founders.choose() else { return "empty cluster".to_owned() };
    let Outcome { choice, cost, .. } = &outcome;
    let files = if cost.is_some() { "journals" } else { "kept files" };
    let who = if outcome.needs_operator() { "operator" } else { "by itself" };
    let mut parts = vec![format!("{files} of {}, {who}", run_name(choice.cluster))];
    parts.extend((!choice.plan.is_certain).then(|| "uncertain".to_owned()));
    parts.extend((!choice.plan.missing.is_empty()).then(|| format!("missing {:?}", choice.plan.missing)));
    parts.extend((!choice.others.is_empty()).then(|| format!("other run {:?}", choice.others)));
    let stale = cost.as_ref().map(|cost| &cost.stale).filter(|stale| !stale.is_empty());
    parts.extend(stale.map(|stale| format!("stale {}", list(stale, " "))));
    parts.extend((!choice.plan.lost.is_empty()).then(|| format!("lost {}", list(&choice.plan.lost, " "))));
    parts.join("; ")
}

#[test]
fn kept_files_count_if_they_are_complete_and_no_journal_knows_more() {
    let from_journals = "journals of stopped, by itself";
    #[rustfmt::skip]
    let cases = [
        ("no files", all(|_| empty()), "empty cluster"),
        ("a planned stop", all(stopped), "kept files of stopped, by itself"),
        ("a planned stop, and the journal is turned off", all(stopped).journals_off(),
            "kept files of stopped, by itself"),
        ("a majority of the kept files", of([stopped(1), stopped(2), empty()]),
            "kept files of stopped, by itself; missing {s3}"),
        ("a minority of the kept files", of([stopped(1), stopped(2).kept_cut(), stopped(3).without_kept()]),
            from_journals),
        ("no kept files", all(|node| stopped(node).without_kept()), from_journals),
        ("a killed process has loaded one kept file", of([stopped(1).restarted(), stopped(2), stopped(3)]),
            from_journals),
        ("a journal knows a later generation",
            all(stopped).change(&[3], |holdings| holdings.state.offer.generation = Generation(1)), from_journals),
        ("a journal knows a cluster that was founded from the kept files",
            all(stopped).change(&[3], |holdings| {
                holdings.state.origin.ancestors.push(holdings.cluster());
                holdings.state.offer.cluster = ClusterId(1);
            }),
            "journals of other, by itself"),
        ("an unrelated journal is older", all(stopped).with_unrelated_third(-60_000),
            "kept files of stopped, by itself"),
        ("an unrelated journal is newer", all(stopped).with_unrelated_third(60_000),
            "journals of stopped, operator; uncertain; missing {s3}; other run {s3}"),
        ("a node has run in a later cluster without a journal", of([stopped(1).kept_used(), stopped(2), stopped(3)]),
            "journals of stopped, operator; uncertain"),
    ];
    check(cases, verdict);
}

#[test]
fn journals_found_a_cluster_by_themselves_if_a_majority_saw_the_end_and_no_partition_is_stale() {
    let by_itself = "journals of killed, by itself";
    let uncertain = "journals of killed, operator; uncertain";
    #[rustfmt::skip]
    let cases = [
        ("all journals", all(killed), by_itself),
        ("torn ends", of([killed(1).cut(2, 19400), killed(2).cut(2, 18900), killed(3).cut(2, 24700)]), by_itself),
        ("one journal is missing", of([killed(1), killed(2), empty()]), "journals of killed, by itself; missing {s3}"),
        ("two journals are missing", of([killed(1), empty(), empty()]),
            "journals of killed, operator; uncertain; missing {s2 s3}; lost p0"),
        ("one journal was behind", of([killed(1).behind(), killed(2), killed(3)]), by_itself),
        ("two journals were behind", of([killed(1).behind(), killed(2).behind(), killed(3)]), uncertain),
        ("one was behind, and one is damaged inside a block",
            of([killed(1).behind(), killed(2), killed(3).damaged(2, 24400)]), uncertain),
        ("one copy of each partition is old", of([killed(1).cut(2, 9572), killed(2), killed(3)]), by_itself),
        ("both copies of two partitions are old", of([killed(1).cut(2, 18708), killed(2).cut(2, 18034), killed(3)]),
            "journals of killed, operator; stale p2 p3"),
        ("a partition lags by 3000 ms", all(killed).p2_lags(3000), by_itself),
        ("a partition lags by 3001 ms", all(killed).p2_lags(3001), "journals of killed, operator; stale p2"),
        ("a partition has no checkpoint",
            all(killed).change(&[1, 2], |holdings| copy_of(holdings, 2).checkpoint = None),
            "journals of killed, operator; stale p2"),
        ("a partition has no copy", all(killed).change(&[1, 2], |holdings| holdings.copies[2] = None),
            "journals of killed, operator; lost p2"),
        ("a partition had no copy before the end either",
            all(killed).change(&[1, 2, 3], |holdings| {
                holdings.copies[2] = None;
                holdings.state.offer.holders[2] = Holders::default();
            }),
            by_itself),
    ];
    check(cases, verdict);
}

#[test]
fn the_last_cluster_of_the_best_lineage_counts() {
    let one_later = || of([both_journals(1), killed(2), killed(3)]);
    #[rustfmt::skip]
    let cases = [
        ("a majority has the later run", of([both_journals(1), both_journals(2), killed(3)]),
            "journals of stopped, by itself"),
        ("one journal of the later run beats a majority of the earlier run", one_later(),
            "journals of stopped, operator; uncertain; stale p0"),
        ("the operator gives up the later run", one_later().without(&[1]),
            "journals of killed, by itself; missing {s1}"),
        ("the operator gives up all files", all(killed).without(&[1, 2, 3]), "empty cluster"),
        ("an unrelated journal is older", all(killed).with_unrelated_third(-60_000),
            "journals of killed, by itself; missing {s3}; other run {s3}"),
        ("an unrelated journal is newer", all(killed).with_unrelated_third(60_000),
            "journals of killed, operator; uncertain; missing {s3}; other run {s3}"),
        ("an unrelated journal is older, but has witnesses too",
            all(killed).with_unrelated_third(-60_000).change(&[3], |holdings| {
                holdings.state.offer.members.voters = [holdings.state.offer.life].into();
            }),
            "journals of killed, operator; uncertain; missing {s3}; other run {s3}"),
    ];
    check(cases, verdict);
}

#[test]
fn each_partition_continues_on_the_nodes_with_its_best_copy() {
    // The nodes for p0, p1, p2 and p3.
    #[rustfmt::skip]
    let cases = [
        ("equal copies all continue", all(killed), "{s2 s3} {s1 s3} {s1 s2} {s1 s2}"),
        ("the higher position wins", of([killed(1).cut(2, 16017), killed(2), killed(3)]), "{s2 s3} {s3} {s2} {s2}"),
        ("a later cluster beats a higher position",
            of([both_journals(1), killed(2), killed(3)]).change(&[2], |holdings| copy_of(holdings, 2).last.seq.0 = 999),
            "{s2 s3} {s1} {s1} {s1}"),
        ("a whole copy beats an incomplete one at a higher position",
            all(killed).change(&[1], |holdings| {
                copy_of(holdings, 2).is_whole = false;
                copy_of(holdings, 2).last.seq.0 = 999;
            }),
            "{s2 s3} {s1 s3} {s2} {s1 s2}"),
        ("of two incomplete copies at one position only one continues",
            all(killed).change(&[1, 2], |holdings| copy_of(holdings, 2).is_whole = false),
            "{s2 s3} {s1 s3} {s2} {s1 s2}"),
        ("files that are given up don't count", all(killed).without(&[2, 3]), "{} {s1} {s1} {s1}"),
    ];
    check(cases, |founders| {
        let in_sync = founders.choose().expect("there are files").choice.plan.in_sync;
        list(in_sync.iter().map(|slots| format!("{slots:?}")), " ")
    });
}

#[test]
fn files_are_suspect_if_a_loss_may_have_been_accepted_after_they_were_written() {
    let first_is_old = || of([killed(1).cut(2, 9572), killed(2), killed(3)]);
    let later_run = || of([both_journals(1), both_journals(2), killed(3)]);
    // The three journals of `killed` end with the log entries 103, 103 and 105.
    #[rustfmt::skip]
    let cases = [
        ("no loss", first_is_old(), "{}"),
        ("a certain loss after two journals' last entries",
            all(killed).change(&[3], |holdings| holdings.state.certain_loss.1 = LogIndex(104)), "{s1 s2}"),
        ("a possible loss after the last entries of recent journals",
            all(killed).change(&[3], |holdings| holdings.state.lossless_after = LogIndex(104)), "{}"),
        ("a possible loss after the last entry of an old journal",
            first_is_old().change(&[3], |holdings| holdings.state.lossless_after = LogIndex(104)), "{s1}"),
        ("a later cluster without a loss", later_run(), "{}"),
        ("a later cluster whose founding needed an operator",
            later_run().change(&[1], |holdings| holdings.state.origin.is_agreed = true), "{s3}"),
        ("a planned stop without witnesses, and a journal without a kept file that ends before it",
            of([stopped(1).behind(), stopped(2).behind(), stopped(3).without_kept().cut(3, 11595)]), "{s3}"),
        ("the same, but that journal has the last state, and is in the highest slot",
            of([stopped(1).behind(), stopped(2).behind(), stopped(3).without_kept()]), "{}"),
        ("the same in a lower slot: of equal states, that of the highest slot counts as the last",
            of([stopped(1).without_kept(), stopped(2).behind(), stopped(3).behind()]), "{s1}"),
        ("a generation that no journal records",
            all(killed).change(&[3], |holdings| holdings.state.offer.generation = Generation(1)), "{s1 s2 s3}"),
    ];
    check(cases, |founders| {
        format!("{:?}", founders.choose().and_then(|found| found.origin).expect("an origin").suspect)
    });
}

#[test]
fn the_origin_says_until_when_the_data_is_complete_and_where_the_clock_begins() {
    #[rustfmt::skip]
    let cases = [
        ("the partition with the earliest last checkpoint sets the time", all(killed),
            "complete until 1798656678718; clock 22478"),
        ("a lost partition leaves no time", all(killed).change(&[1, 2], |holdings| holdings.copies[2] = None),
            "complete until an unknown time; clock 22478"),
        ("the clock leaps if the end isn't witnessed", of([killed(1).behind(), killed(2).behind(), killed(3)]),
            "complete until 1798656678718; clock 25479"),
        ("a checkpoint from before the last founding proves no more than that founding",
            of([both_journals(1).cut(3, 10423), both_journals(2).cut(3, 5053), both_journals(3).cut(3, 564)]),
            "complete until 1798656678718; clock 22478"),
        ("complete kept files lose nothing", all(stopped), "complete; clock 32732"),
    ];
    check(cases, |founders| {
        let origin = founders.choose().and_then(|found| found.origin).expect("an origin");
        let until = origin.complete_until_ms.map_or("an unknown time".to_owned(), |unix_ms| unix_ms.to_string());
        let until = if origin.may_lack_writes { format!(" until {until}") } else { String::new() };
        format!("complete{until}; clock {}", origin.clock_ms)
    });
}

#[test]
fn versions_leap_above_those_in_the_journals() {
    let highest_recorded = 1_798_656_717_558_546;
    let origin = all(killed).choose().and_then(|found| found.origin).expect("an origin");
    assert_eq!(origin.version_floor.0, highest_recorded + VERSION_LEAP_MICROS);
}
