//! This node's own journal, as its reports show it: how far it is, and whether it is in trouble.

use std::fmt;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Feature, Instant};

use crate::control::JournalProgress;
use crate::journal::DiskReport;
use crate::placement::PartitionSet;
use crate::recovery::action::{Action, Event};
use crate::recovery::facts::Facts;
use crate::recovery::journal_event::JournalEvent;
use crate::recovery::message::DiskNote;

/// A disk that confirms no sync for this long is in trouble.
pub(super) const SLOW_AFTER: Duration = Duration::from_secs(5);
/// After this time already, the log names its journal as behind. That limits what its copies can lack and still be
/// current.
const BEHIND_AFTER: Duration = Duration::from_secs(3);
/// A core that gets no input for this long was paused, together with the thread of its journal.
const PAUSED_AFTER: Duration = Duration::from_secs(2);
/// With slower syncs, a power cut loses more than the two seconds that operators expect.
const SYNC_TIME_MAX: Duration = Duration::from_secs(1);
/// How often a lasting trouble is logged.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// What a node knows about its own journal.
#[derive(Debug, Default)]
pub(in crate::recovery) struct OwnDisk {
    /// The id of the present journal. Reports of an earlier one are ignored.
    pub(in crate::recovery) journal: u64,
    pub(in crate::recovery) report: DiskReport,
    /// Stands in for [`DiskReport::on_disk`] until the first checkpoint: when this process founded its cluster, and the
    /// copies that were on its disk then.
    pub(in crate::recovery) at_founding: Option<(Instant, PartitionSet)>,
    /// When this node last logged its journal's trouble; `None` once the journal has caught up.
    logged_at: Option<Instant>,
    /// The first and the last input since this process was last paused.
    awake_since: Instant,
    awake_until: Instant,
}

/// Why a journal falls behind.
enum Trouble<'a> {
    /// The cluster's level has no journals.
    NotUpgraded,
    /// The journal can't write, for this reason.
    Failed(&'a str),
    /// No sync has ended for this long.
    Silent(Duration),
    /// Each sync takes this long.
    Slow(Duration),
}

impl OwnDisk {
    /// Notes that this process runs, and logs when trouble begins, lasts and ends.
    pub(in crate::recovery) fn advance(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        let now = facts.now;
        self.awake_since = self.awake_since(now);
        self.awake_until = now;
        if !facts.has_journal() || facts.view.has_ended {
            return;
        }
        if let Some(trouble) = self.trouble(facts) {
            if self.logged_at.is_none_or(|at| now.since(at) >= LOG_EVERY) {
                out.push(Action::Log(Event::Journal(JournalEvent::Trouble(trouble.to_string()))));
                self.logged_at = Some(now);
            }
        } else if self.logged_at.is_some() {
            out.push(Action::Log(Event::Journal(JournalEvent::CaughtUp)));
            self.logged_at = None;
        }
    }

    /// How far the journal is, for the control log; `None` before its first checkpoint. Below level 7 that also stands
    /// for no journal.
    pub(in crate::recovery) fn progress(&self, facts: &Facts<'_>) -> Option<JournalProgress> {
        if !facts.has_journal() {
            let is_reported =
                forbids(Rule::AbsentJournalsAreReported, facts.view.level.has(Feature::StandInsAwaitDisks));
            if is_reported { Some(JournalProgress::Off) } else { None }
        } else if self.report.trouble.is_some() || self.silent_for(facts.now) >= BEHIND_AFTER {
            Some(JournalProgress::Behind)
        } else {
            self.report.all_synced.map(JournalProgress::Synced)
        }
    }

    /// The state of the journal, for other nodes and for operators.
    pub(in crate::recovery) fn note(&self, facts: &Facts<'_>, lost_partitions: u32) -> DiskNote {
        let on_disk = self.report.on_disk.as_ref().or(self.at_founding.as_ref());
        DiskNote {
            age_ms: on_disk.map(|(at, _)| facts.now.since(*at).as_millis() as u64 + 1),
            partitions: on_disk.map(|(_, partitions)| partitions.clone()).unwrap_or_default(),
            bytes: self.report.bytes,
            is_rewriting: self.report.is_rewriting,
            trouble: self.trouble(facts).map(|trouble| trouble.to_string()),
            lost_partitions,
        }
    }

    fn trouble(&self, facts: &Facts<'_>) -> Option<Trouble<'_>> {
        let silent_for = self.silent_for(facts.now);
        if facts.view.is_founded() && !facts.view.level.has(Feature::Journals) {
            Some(Trouble::NotUpgraded)
        } else if let Some(why) = &self.report.trouble {
            Some(Trouble::Failed(why))
        } else if silent_for >= SLOW_AFTER && self.report.journal == self.journal {
            Some(Trouble::Silent(silent_for))
        } else if self.report.syncs_take > SYNC_TIME_MAX {
            Some(Trouble::Slow(self.report.syncs_take))
        } else {
            None
        }
    }

    /// How long the disk has confirmed nothing. A pause of the process doesn't count: two nodes that wake up together
    /// would otherwise record each other as late, and be no witnesses after a power cut.
    fn silent_for(&self, now: Instant) -> Duration {
        now.since(self.report.synced_at.max(self.awake_since(now)))
    }

    fn awake_since(&self, now: Instant) -> Instant {
        let was_paused = now.since(self.awake_until) >= PAUSED_AFTER;
        if forbids(Rule::PausesAreNoDiskTrouble, was_paused) { now } else { self.awake_since }
    }
}

impl fmt::Display for Trouble<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NotUpgraded => f.write_str("it begins when the upgrade is finished: jumpgate upgrade --finish"),
            Self::Failed(why) => f.write_str(why),
            Self::Silent(time) => write!(f, "the disk has confirmed nothing for {} s", time.as_secs()),
            Self::Slow(time) => write!(
                f,
                "a sync of its disk takes {:.1} s, so a power cut would lose up to {} s",
                time.as_secs_f64(),
                (2 * time).as_secs() + 1
            ),
        }
    }
}
