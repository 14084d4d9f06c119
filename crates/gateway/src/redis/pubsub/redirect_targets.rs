//! The connections that clients of other nodes have named in `CLIENT TRACKING ON REDIRECT`.
//!
//! This node doesn't know which keys those clients read, or when they leave. So it tells such a connection of every
//! changed key, as with `BCAST`, until the connection closes. No invalidation travels between nodes, so none is lost there.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jumpgate_commands::tracking::Options;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::Failure;

use super::hub::Hub;
use super::trackers::{Tracker, Tracking};
use crate::access::Grant;
use crate::redis::Port;
use crate::redis::inspection::Listed;
use crate::redis::other_nodes::{ANSWERED_WITHIN, ITEMS_MAX};
use crate::shared::Shared;

/// How long a new tracker may take to get all key events. The rest of the time is for the answer's way back.
const LIVE_WITHIN: Duration = ANSWERED_WITHIN.saturating_sub(Duration::from_millis(200));

/// The trackers of each connection, by its id. All clients with one token share a tracker.
#[derive(Default)]
pub(crate) struct RedirectTargets(Mutex<BTreeMap<u64, Vec<(Grant, Tracker)>>>);

impl RedirectTargets {
    /// Tells `target` of the keys with these `prefixes` that `grant` reaches. Returns once this node hears of them all.
    pub(crate) async fn add(
        &self,
        shared: Arc<Shared>,
        hub: &Arc<Hub>,
        target: Arc<Listed>,
        grant: Grant,
        prefixes: Vec<Blob>,
    ) -> Result<(), Failure> {
        let new = Tracker::begin(shared, Arc::clone(hub), LIVE_WITHIN).await?;
        let mut targets = self.lock();
        // A connection counts as killed before it calls `remove`, so no tracker outlives it.
        if target.is_killed() {
            return Err(no_such_target());
        }
        let trackers = targets.entry(target.number).or_default();
        let position = trackers.iter().position(|(known, _)| known.is_same_as(&grant)).unwrap_or(trackers.len());
        if position == trackers.len() {
            trackers.push((grant.clone(), new));
        }
        let (_, tracker) = &mut trackers[position];
        let prefixes = union(tracker.options.prefixes.clone().unwrap_or_default(), prefixes);
        let tracking = Tracking { owner: None, target: Some(target), port: Port::Standalone, grant, author: None };
        tracker.set(Options { prefixes: Some(prefixes), ..Options::default() }, tracking)
    }

    /// Ends the trackers of a connection that has closed.
    pub(crate) fn remove(&self, target: &Listed) {
        let trackers = self.lock().remove(&target.number);
        drop(trackers);
    }

    /// Closes a connection that gets invalidations if its new token, with this `grant`, has other databases.
    pub(crate) fn on_login(&self, target: &Listed, grant: &Grant) {
        let has_other_reach = |(known, _): &(Grant, Tracker)| known.reach() != grant.reach();
        if self.lock().get(&target.number).is_some_and(|trackers| trackers.iter().any(has_other_reach)) {
            target.kill();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<(Grant, Tracker)>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Libraries compare this text.
pub(crate) fn no_such_target() -> Failure {
    Failure::generic("The client ID you want redirect to does not exist")
}

/// Prefixes that cover both lists, and don't overlap. In the place of too many, that is the empty prefix.
fn union(mut prefixes: Vec<Blob>, more: Vec<Blob>) -> Vec<Blob> {
    prefixes.extend(more);
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    if prefixes.len() > ITEMS_MAX { vec![Blob::default()] } else { prefixes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefixes_of_several_clients_are_covered_once_and_bounded() {
        let blobs = |words: &[&str]| Vec::from_iter(words.iter().map(|word| Blob::from(word.as_bytes())));
        assert_eq!(union(blobs(&["ab", "ac", "c"]), blobs(&["c", "a", "b"])), blobs(&["a", "b", "c"]));
        let many = Vec::from_iter((0..ITEMS_MAX).map(|nth| Blob::from(format!("{nth}:").into_bytes())));
        assert_eq!(union(many, blobs(&["x"])), blobs(&[""]));
    }
}
