//! What operators are told about a founding: with which data the cluster begins, or what it waits for and what they can
//! do.

use std::fmt;
use std::time::Duration;

use jumpgate_types::base::{Options, SlotSet};

use crate::control::Recovery;
use crate::recovery::copies::Cost;
use crate::recovery::journal_event::{describe_cost, describe_shortfall};

/// The command for every wait of a cluster with journals.
const RECOVER: &str = "jumpgate recover";

/// An event about a founding, or about the files that a node has loaded for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeptEvent {
    /// No founder has a file, so the cluster is new and empty.
    Nothing,
    /// The cluster continues with the data in its founders' files.
    Resumed(Recovery),
    /// Acknowledged writes may be missing. The cluster isn't founded until the missing files come, or an operator gives
    /// them up.
    Incomplete {
        /// The nodes whose data is missing.
        missing: SlotSet,
        /// Whether a majority of the previous cluster's voters has files. Only then is it known which copies were in
        /// sync.
        is_certain: bool,
        /// Which partitions would be clean, lossy and lost without the missing files.
        found: Recovery,
    },
    /// These founders haven't reported their files, are silent, or are stopping. The founding waits for them.
    Unheard(SlotSet),
    /// These nodes run a release that can't continue with kept data, so the cluster isn't founded.
    TooOld(SlotSet),
    /// The cluster has been founded, with this node's kept file or without it. No later founding may use the file as
    /// current data.
    OutOfUse,
    /// The best files may be outdated: another cluster has run beside or after theirs. An operator has to agree to use
    /// them.
    Superseded {
        /// The nodes whose data is missing.
        missing: SlotSet,
        /// The nodes with files of other clusters.
        others: SlotSet,
        /// Which partitions would be clean, lossy and lost.
        found: Recovery,
    },
    /// This node has kept data, and these nodes don't answer. The cluster isn't founded until they do.
    Absent(SlotSet),
    /// This node has kept data, and these nodes still belong to a running cluster that doesn't let this node in.
    StillRunning(SlotSet),
    /// This founder has no leader, because these other founders are silent.
    FoundersSilent(SlotSet),
    /// This node's cluster has lost its majority, and these nodes have restarted with the files of another cluster.
    FilesOutside(SlotSet),
    /// This node continues with a file that was written this long before its start.
    Continued(Duration),
    /// The journals may lack more than the last seconds. The cluster isn't founded until an operator agrees.
    JournalsIncomplete {
        /// The nodes whose files are missing.
        missing: SlotSet,
        /// The nodes with files of other clusters.
        others: SlotSet,
        /// Whether the journals show when the cluster ended.
        is_certain: bool,
        /// Which partitions would be clean, lossy and lost.
        found: Recovery,
        /// Up to which time the partitions would be complete.
        cost: Cost,
    },
    /// This node's cluster has lost its majority, and no process answers in these slots.
    MajoritySilent(SlotSet),
    /// This node hears these nodes, and they don't answer it.
    Deaf(SlotSet),
}

impl KeptEvent {
    /// Whether the event should be logged as a warning.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        match self {
            Self::Resumed(found) => !(found.lossy.is_empty() && found.lost.is_empty()),
            Self::Incomplete { .. } | Self::Superseded { .. } | Self::FoundersSilent(_) | Self::FilesOutside(_) => true,
            Self::TooOld(_) | Self::Unheard(_) | Self::Absent(_) | Self::StillRunning(_) => true,
            Self::JournalsIncomplete { .. } | Self::MajoritySilent(_) | Self::Deaf(_) => true,
            Self::Nothing | Self::OutOfUse | Self::Continued(_) => false,
        }
    }

    /// The nodes that the founding waits for.
    #[must_use]
    pub const fn awaited(&self) -> SlotSet {
        match self {
            Self::Incomplete { missing, .. } | Self::Superseded { missing, .. } => *missing,
            Self::TooOld(slots) | Self::Unheard(slots) | Self::Absent(slots) | Self::StillRunning(slots) => *slots,
            Self::FoundersSilent(slots) | Self::FilesOutside(slots) | Self::MajoritySilent(slots) => *slots,
            Self::JournalsIncomplete { missing, .. } => *missing,
            Self::Deaf(slots) => *slots,
            Self::Nothing | Self::Resumed(_) | Self::OutOfUse | Self::Continued(_) => SlotSet::EMPTY,
        }
    }

    /// The event as text.
    #[must_use]
    pub fn describe(&self, options: &Options) -> String {
        let names = |slots: &SlotSet| configured_names(*slots, options);
        if let Some(advice) = self.advice_with_journal(options) {
            return advice.to_string();
        }
        match self {
            Self::Nothing => "the cluster is new and empty".to_owned(),
            Self::Resumed(found) => {
                format!("the cluster continues with the data that its nodes have kept: {}", Counts(found))
            }
            Self::Incomplete { missing, is_certain, found } => {
                describe_incomplete(*missing, *is_certain, found, options)
            }
            Self::Superseded { missing, others, found } => describe_superseded(*missing, *others, found, options),
            Self::Absent(slots) => format!(
                "this node has kept data, and waits for {names}. Start them, or go on without them: jumpgate init --force \
                 --without {names}",
                names = names(slots)
            ),
            Self::StillRunning(slots) => format!(
                "this node has kept data, and {} still belongs to a cluster that doesn't let it in. If that cluster has lost \
                 its majority, stop these nodes too, and start them again",
                names(slots)
            ),
            Self::Continued(age) => format!(
                "this node continues with data that is {} old. If the cluster has run without its kept files since, the \
                 writes of that time are missing",
                humantime::format_duration(Duration::from_secs(age.as_secs()))
            ),
            Self::FilesOutside(slots) => format!(
                "{} restarted with kept files, which unsafe-recover would set aside. To be able to go on with them, stop \
                 the other nodes too, and start them again",
                names(slots)
            ),
            Self::FoundersSilent(slots) => format!(
                "the cluster isn't founded yet, and has no leader. Start {}, or restart this node to be able to go on \
                 without them",
                names(slots)
            ),
            Self::Unheard(slots) => format!(
                "the cluster isn't founded yet: its nodes may have kept data, and it waits for {names}. Start them, let their \
                 streams through, or give their data up: jumpgate init --force --without {names}",
                names = names(slots)
            ),
            Self::TooOld(slots) => format!(
                "nodes have kept data, and {} runs a release that can't continue with it: start it with the release of the others",
                names(slots)
            ),
            Self::Deaf(slots) => format!(
                "missing nodes: this node hears {}, but gets no answer. Open their pulse and stream ports for the other nodes: \
                 the cluster then goes on by itself. To go on without them, stop them and run: {RECOVER}",
                names(slots)
            ),
            Self::OutOfUse => "this node's kept file won't be used again".to_owned(),
            // These always have advice.
            Self::JournalsIncomplete { .. } | Self::MajoritySilent(_) => String::new(),
        }
    }

    /// Why a cluster with journals waits, and what to do. `None` for other events.
    fn advice_with_journal(&self, options: &Options) -> Option<Advice> {
        let is_about_journals = matches!(self, Self::JournalsIncomplete { .. } | Self::MajoritySilent(_));
        if options.journal_queue_bytes.is_none() && !is_about_journals {
            return None;
        }
        let names = |slots: SlotSet| configured_names(slots, options);
        let old_or_foreign = |is_old: bool| if is_old { Problem::OldPartitions } else { Problem::ForeignFiles };
        Some(match self {
            Self::Absent(slots) | Self::Unheard(slots) | Self::FoundersSilent(slots) | Self::MajoritySilent(slots) => {
                Problem::MissingNodes.with(format!(
                    "the cluster waits for {}. Only nodes with a sound journal count towards a majority. Start the \
                     others, or mend the disk of a running node: the cluster then goes on by itself. If they are gone \
                     for good: {RECOVER}",
                    names(*slots)
                ))
            }
            Self::StillRunning(slots) => Problem::MissingNodes.with(format!(
                "{} still belongs to a cluster that doesn't let this node in. If this node was removed, stop it, or \
                 let a member add it with `jumpgate node add`. If that cluster has lost its majority, start the other \
                 nodes. If they are gone for good: {RECOVER}",
                names(*slots)
            )),
            Self::JournalsIncomplete { missing, others, is_certain, found, cost } => old_or_foreign(others.is_empty())
                .with(format!(
                    "{}. If some nodes don't run, start them: they may have better files. With what there is, {}. To \
                     go on with that: {RECOVER}",
                    describe_shortfall(*missing, *others, *is_certain, options.slots, names),
                    describe_cost(cost, found),
                )),
            Self::Incomplete { missing, is_certain, found } => old_or_foreign(*found != Recovery::default())
                .with(describe_incomplete(*missing, *is_certain, found, options)),
            Self::Superseded { missing, others, found } => {
                old_or_foreign(others.is_empty()).with(describe_superseded(*missing, *others, found, options))
            }
            _ => return None,
        })
    }
}

/// The three reasons for which a cluster with journals waits. Its message begins with one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Problem {
    MissingNodes,
    OldPartitions,
    ForeignFiles,
}

/// A problem, its details, and what to do about it.
struct Advice {
    problem: Problem,
    text: String,
}

impl Problem {
    const fn heading(self) -> &'static str {
        match self {
            Self::MissingNodes => "missing nodes: ",
            Self::OldPartitions => "old partitions: ",
            Self::ForeignFiles => "foreign files: ",
        }
    }

    const fn with(self, text: String) -> Advice {
        Advice { problem: self, text }
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.problem.heading(), self.text)
    }
}

/// Why a process has no founded cluster with a leader.
#[derive(Clone, Debug)]
pub(crate) enum WaitReason {
    /// This process has found it out itself.
    Event(KeptEvent),
    /// This process has no files, and these nodes are silent. If they are overdue, they may never start.
    Unstarted { slots: SlotSet, is_overdue: bool },
    /// The first leader has said so. Its message has the reason in words, because its release may know other reasons.
    Told { slots: SlotSet, why: String },
}

impl WaitReason {
    /// The nodes that the process waits for.
    pub(crate) const fn awaited(&self) -> SlotSet {
        match self {
            Self::Event(event) => event.awaited(),
            Self::Unstarted { slots, .. } | Self::Told { slots, .. } => *slots,
        }
    }

    pub(crate) fn describe(&self, options: &Options) -> String {
        match self {
            Self::Event(event) => event.describe(options),
            Self::Told { why, .. } => why.clone(),
            Self::Unstarted { slots, is_overdue } => {
                let names = configured_names(*slots, options);
                let waits = format!("the cluster isn't founded yet: it waits for {names} to start");
                if !is_overdue {
                    return waits;
                }
                format!(
                    "{waits}. If they run, check their ports, secret and cluster.toml. If they were removed or are gone \
                     for good, go on without them and any data of theirs: jumpgate init --force --without {names}"
                )
            }
        }
    }

    /// Like [`Self::describe`], but if this node has found only the `foreign` files of other nodes, it names them
    /// first.
    pub(crate) fn describe_with_foreign_files(&self, foreign: &[String], options: &Options) -> String {
        if foreign.is_empty() {
            return self.describe(options);
        }
        let text = format!(
            "{} has found only files of other nodes: {}. If nodes were renamed or their folders swapped, stop all nodes \
             and undo that. Otherwise: {}",
            options.name(options.me.slot),
            foreign.join(", "),
            self.text_under(Problem::ForeignFiles, options).unwrap_or_else(|| self.describe(options)),
        );
        Problem::ForeignFiles.with(text).to_string()
    }

    /// The description without its heading; `None` unless this reason is a case of `problem`.
    fn text_under(&self, problem: Problem, options: &Options) -> Option<String> {
        match self {
            Self::Event(event) => {
                event.advice_with_journal(options).filter(|advice| advice.problem == problem).map(|advice| advice.text)
            }
            Self::Told { why, .. } => why.strip_prefix(problem.heading()).map(str::to_owned),
            Self::Unstarted { .. } => None,
        }
    }
}

fn describe_superseded(missing: SlotSet, others: SlotSet, found: &Recovery, options: &Options) -> String {
    let why = if others.is_empty() {
        "the cluster has run since it was written, so newer writes may be missing".to_owned()
    } else {
        format!("that of {} is from another run of the cluster", configured_names(others, options))
    };
    let command = command_without(missing, options);
    format!("nodes have kept data, and {why}. With the best of it: {}. To go on with that: {command}", Counts(found))
}

/// The names of the `slots` that cluster.toml has. Kept files may name further slots, which have no name.
fn configured_names(slots: SlotSet, options: &Options) -> String {
    let configured = slots.intersection(SlotSet::first(options.slots));
    configured.iter().map(|slot| options.name(slot)).collect::<Vec<_>>().join(",")
}

/// The command that founds the cluster without the files of `missing`.
fn command_without(missing: SlotSet, options: &Options) -> String {
    match configured_names(missing, options).as_str() {
        _ if options.journal_queue_bytes.is_some() => RECOVER.to_owned(),
        "" => "jumpgate accept-loss".to_owned(),
        names => format!("jumpgate init --force --without {names}"),
    }
}

fn describe_incomplete(missing: SlotSet, is_certain: bool, found: &Recovery, options: &Options) -> String {
    let names = configured_names(missing, options);
    let command = command_without(missing, options);
    let cost = Counts(found);
    let unknown = missing.difference(SlotSet::first(options.slots)).len();
    if *found == Recovery::default() {
        format!(
            "nodes have kept data, and the files of {names} can't be used: their logs say why. Restart them if that \
             can be mended, or set the files aside and begin empty: {command}"
        )
    } else if unknown > 0 {
        format!(
            "nodes have kept data, and their cluster had {unknown} more node(s) than cluster.toml has now. Without their \
             files: {cost}. Put them back into cluster.toml and restart all nodes, or give up what only they have: {command}"
        )
    } else if missing.is_empty() {
        format!(
            "nodes have kept data, and some partitions had no complete copy in it: {cost}. To go on with that: {command}"
        )
    } else {
        let why = if is_certain { "" } else { ", and without a majority it is unknown which copies are the newest" };
        format!(
            "nodes have kept data, and that of {names} is missing or can't be used{why}. Without it: {cost}. Start them with \
             their files, or give up what only they have: {command}"
        )
    }
}

/// Shows how many partitions are clean, lossy and lost.
struct Counts<'a>(&'a Recovery);

impl fmt::Display for Counts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Recovery { clean, lossy, lost } = self.0;
        write!(f, "{clean} partitions are CLEAN, {} LOSSY, {} LOST", lossy.len(), lost.len())
    }
}
