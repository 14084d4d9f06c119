//! What a member sends to nodes of earlier releases.

use jumpgate_types::base::{Feature, Level};

use crate::journal::JournalReport;
use crate::keep::Report;
use crate::node::message::ControlMessage;

/// A founder's report about its files, in the newest message that both it and the leader know. Their programs know the
/// levels `own` and `of_leader`. `None` for a leader that takes no reports.
pub(super) fn older_report(
    kept: &Report,
    journal: Option<&JournalReport>,
    own: Level,
    of_leader: Level,
) -> Option<ControlMessage> {
    let common = own.min(of_leader);
    match journal {
        Some(journal) if common.has(Feature::Journals) => {
            Some(ControlMessage::JournalReport(Box::new((kept.clone(), journal.clone()))))
        }
        _ if common.has(Feature::KeptReports) => Some(ControlMessage::KeptReport(kept.clone())),
        _ if of_leader.has(Feature::KeptFiles) => Some(ControlMessage::Kept(kept.for_second_level())),
        _ => None,
    }
}
