//! Keeps the changes of a run's transactions apart.
//!
//! A draft has one state for each key, and the feed shows each transaction. So a state from before the beginning or the end
//! of a transaction stays a change of its own when the key changes again. No reader sees such a *superseded* state, because
//! a run is committed whole.

use jumpgate_collections::{Collection, LongString};
use jumpgate_types::api::Key;
use jumpgate_types::base::Feature;
use jumpgate_types::base::rule::{Rule, forbids};

use super::{Draft, Entry, RECORD_BYTES};
use crate::edit::{Record, State};
use crate::source::Halt;

impl Draft<'_> {
    /// Keeps the changes so far apart from later ones.
    pub(crate) fn seal_changes(&mut self) {
        if forbids(Rule::TransactionsStayApart, self.environment.level.has(Feature::PipelinedTransactions)) {
            self.sealed_at = self.totals.changes;
        }
    }

    /// Keeps the `record` that `key` had until now. A large string ends the run before this step instead.
    #[cold]
    pub(super) fn keep_superseded(&mut self, key: &Key, mut record: Option<Record>, changed_at: u32) {
        if let Some(record) = &mut record {
            let bytes_max = LongString::whole_bytes_max().min(self.environment.value_bytes_max);
            match record.kind() {
                // The feed shows no members, and the rows of this state are never written.
                Some(kind) => record.value = Collection::new(kind).head(),
                None if record.is_long_string() || record.value.len() > bytes_max => _ = self.halt(Halt::TooLong),
                None => {}
            }
        }
        let state = State { record, is_changed: true, has_new_value: true, ..State::default() };
        let entry = Entry { state, changed_at, ..Entry::of(None, None) };
        self.totals.superseded += 1;
        self.totals.changed_keys += 1;
        self.totals.changed_bytes += entry.sent_bytes() + key.as_bytes().len() + RECORD_BYTES;
        self.superseded.push((key.clone(), entry));
    }
}
