//! `jumpgate init --force --without n3`: an operator lets a founding go on without nodes that are gone for good.
//!
//! The command has two stages. If both are needed, the operator runs it twice:
//!
//! 1. At a process without a cluster, it leaves the named slots out of the agreement ([`found_without`]). That gives up
//!    no data: only the first leader sees all files, and so knows what would be lost.
//! 2. At a first leader that waits because data is missing, it names the loss and accepts it ([`plan_loss`]).
//!    `jumpgate accept-loss` does the same without naming a node.

use std::time::Duration;

use jumpgate_types::api::{AdminReport, Error, Recovered};
use jumpgate_types::base::{Instant, Options, SlotSet};

use super::bootstrap::{Announcement, Bootstrap};
use super::first_leader::{Consent, FirstLeader, Founders, recovery_of};
use crate::recovery::journal_event::describe_cost;

/// What a process without a cluster knows about its own files, and those of its peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownFiles {
    /// Whether its own files have any data, usable or not.
    pub(crate) has_data: bool,
    /// The slots that these files, or those of another process, name as no members.
    pub(crate) outsiders: SlotSet,
}

/// Lets `bootstrap` found a cluster without the slots `missing`, unless this is a `dry_run`. Returns the plan for the
/// operator.
///
/// # Errors
/// If `missing` is empty, names a node that answers, or lacks a node that is silent.
pub(crate) fn found_without(
    now: Instant,
    options: &Options,
    files: KnownFiles,
    bootstrap: &mut Bootstrap,
    missing: SlotSet,
    dry_run: bool,
) -> Result<AdminReport, Error> {
    let names = |slots| names(options, slots);
    let silent = bootstrap.silent(now);
    let there = missing.difference(silent);
    let left_out = match bootstrap.announcement() {
        Announcement::Blank { without } | Announcement::Accepted { without, .. } => without.intersection(silent),
        Announcement::Member { .. } => SlotSet::EMPTY,
    };
    // A node that was removed may still stand in cluster.toml.
    let removed = bootstrap.electorate().map_or(silent.intersection(files.outsiders), |slots| silent.difference(slots));
    let left_out = left_out.union(removed);
    let unnamed = silent.difference(missing).difference(left_out);
    if missing.is_empty() {
        return Err(Error::BadRequest("name the nodes that are gone for good".to_owned()));
    } else if !there.is_empty() {
        return Err(Error::Conflict(format!("{} can't be missing: this node has just heard it", names(there))));
    } else if !unnamed.is_empty() {
        return Err(Error::Conflict(format!("{} doesn't answer either: start it, or name it too", names(unnamed))));
    }
    if !dry_run {
        bootstrap.force(now, missing.union(left_out));
    }
    let founders = names(SlotSet::first(options.slots).difference(missing).difference(left_out));
    let missing = names(missing);
    let mut steps = vec![match (files.has_data, options.keeps) {
        (true, _) => format!("{founders} continue without {missing}, with the data that they have kept"),
        _ if options.journal_queue_bytes.is_some() => {
            format!("{founders} found a cluster without {missing}, with all that they have in memory and in journals")
        }
        (_, true) => {
            format!("{founders} found a cluster without {missing}; it is empty unless one of them has kept data")
        }
        _ => format!("{founders} found a new and empty cluster without {missing}"),
    }];
    if options.keeps {
        steps.push("if kept data is incomplete, they wait; run this again to see the cost and to accept it".to_owned());
    }
    steps.push(format!("if a cluster with data lives on {missing}, there are two clusters from then on"));
    if options.journal_queue_bytes.is_some() {
        steps.push("a missing node joins empty when it is started without its files".to_owned());
        steps.push(format!(
            "move the files out of the journal folders of {missing} before these nodes start again. Otherwise they may bring \
             their old data back, or found a second cluster"
        ));
    } else {
        steps.push("a missing node joins empty when it is started".to_owned());
    }
    Ok(AdminReport { steps, recovered: None })
}

/// Plans a founding that ignores the files of the slots `given_up`, which the operator has named as `without`. Returns
/// the plan for the operator, and the consent that `leader` needs to carry it out.
///
/// # Errors
/// If the report or the file of another node is missing, too.
pub(crate) fn plan_loss(
    now: Instant,
    options: &Options,
    leader: &FirstLeader,
    founders: &Founders,
    given_up: SlotSet,
    without: &[String],
) -> Result<(AdminReport, Consent), Error> {
    let names = |slots| names(options, slots);
    let unheard = leader.unheard(founders, options).difference(given_up);
    if !unheard.is_empty() {
        let why = format!("it is unknown what {} has kept: wait for it, or name it in --without", names(unheard));
        return Err(Error::Conflict(why));
    }
    let outcome = leader.outcome_without(founders, given_up);
    let (choice, cost) = outcome.map(|outcome| (outcome.choice, outcome.cost)).unzip();
    let unnamed = choice.as_ref().map_or(SlotSet::EMPTY, |choice| choice.plan.missing.difference(given_up));
    let unnamed = unnamed.intersection(SlotSet::first(options.slots));
    if !unnamed.is_empty() {
        let why = format!(
            "the kept data of {} is missing too: start it with its file, or name it in `jumpgate init --force --without`",
            names(unnamed)
        );
        return Err(Error::Conflict(why));
    }
    let mut steps = Vec::new();
    let mut unused = given_up.intersection(leader.with_files(founders));
    if let Some(choice) = &choice {
        let except = if without.is_empty() { String::new() } else { format!(" other than {}", without.join(", ")) };
        steps.push(format!("the cluster goes on with what the nodes{except} have kept"));
        if choice.unix_ms > 0 {
            let unix_ms = options.unix_micros_at_zero / 1000 + now.0 / 1_000_000;
            let age = Duration::from_secs(unix_ms.saturating_sub(choice.unix_ms) / 1000);
            steps.push(format!("that data is {} old", humantime::format_duration(age)));
        }
        steps.extend(cost.flatten().map(|cost| describe_cost(&cost, &recovery_of(&choice.plan))));
        if choice.is_superseded {
            steps.push("the cluster has run since: what was written then is lost".to_owned());
        }
        unused = unused.union(choice.others);
    } else {
        steps.push("a new and empty cluster is founded".to_owned());
    }
    if !unused.is_empty() {
        steps.push(format!("the files of {} are not used, and are set aside", names(unused)));
    }
    let left = choice.map(|choice| recovery_of(&choice.plan));
    Ok((AdminReport { steps, recovered: left.as_ref().map(Recovered::from) }, Consent { given_up, left }))
}

fn names(options: &Options, slots: SlotSet) -> String {
    slots.iter().map(|slot| options.name(slot)).collect::<Vec<_>>().join(", ")
}
