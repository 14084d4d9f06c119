//! The replies of recent runs, so that a repeat gets the first answer from whichever copy is primary then.
//!
//! A gateway numbers its runs, and each run says below which number the gateway has all answers. Those runs are
//! *settled*: their replies are freed at once, and a late attempt of one is refused. So a partition holds little more
//! than the replies that are still on their way.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_requests::lane::{PATIENCE_MAX, is_patient};
use jumpgate_types::api::{Idempotency, Key};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, Version, shrink_if_sparse};
use jumpgate_types::codec;
use jumpgate_types::redis::{ErrorCode, Failure, Reply};

use super::{Record, Stored};

/// How long replies and gateways are remembered: twice as long as a gateway repeats a run.
const KEPT_FOR: Duration = Duration::from_secs(3);
/// The accounted size of a gateway, and of a run besides its replies.
const OVERHEAD_BYTES: usize = 128;
/// A partition with fewer bytes of stored replies sets no timer for forgetting them.
const TIMED_BYTES_MIN: usize = 4 << 10;
/// The number under which a gateway's `settled` travels to another copy.
const SETTLED: u64 = u64::MAX;

/// What copies remember of a run. It is replicated with the run's changes, so no copy has the changes without the
/// replies.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredRun {
    /// The gateway's process.
    pub gateway: u64,
    /// The run's number at that gateway.
    pub number: u64,
    /// The gateway has the answers of all lower numbers than this.
    pub settled: u64,
    /// The replies.
    pub replies: Arc<Vec<Reply>>,
    /// Their size in memory.
    pub bytes: u32,
}

/// What a partition knows of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recalled {
    /// The run was executed, with these replies.
    Replies(Arc<Vec<Reply>>),
    /// The run's gateway doesn't wait for its replies any more.
    Settled,
}

/// The stored replies of one partition.
///
/// Invariants: the numbers of a gateway rise, none is below its `settled`, and `bytes` is the sum over all.
#[derive(Clone, Debug, Default)]
pub(super) struct StoredReplies {
    /// Sorted by id.
    gateways: Vec<Gateway>,
    bytes: usize,
}

#[derive(Clone, Debug)]
struct Gateway {
    id: u64,
    settled: u64,
    /// The arrival and the version of its last run.
    heard: Instant,
    version: Version,
    runs: VecDeque<ReplyEntry>,
}

#[derive(Clone, Debug)]
struct ReplyEntry {
    number: u64,
    arrived: Instant,
    version: Version,
    replies: Arc<Vec<Reply>>,
    bytes: usize,
}

impl StoredRun {
    /// The run with this idempotency key; `None` if the key wasn't made by a gateway.
    #[must_use]
    pub fn new(idempotency: Idempotency, settled: u64, replies: Arc<Vec<Reply>>) -> Option<Self> {
        let (gateway, number) = idempotency.gateway_and_number()?;
        let bytes = replies.iter().map(Reply::bytes).sum::<usize>().try_into().unwrap_or(u32::MAX);
        Some(Self { gateway, number, settled, replies, bytes })
    }

    /// This run with "outcome unknown" as the reply of each step; `None` unless its client has a long patience.
    #[must_use]
    pub(crate) fn in_doubt(&self) -> Option<Self> {
        let failure = Failure::new(ErrorCode::Unknown, "the copies that knew whether it was done are gone");
        let replies = Arc::new(vec![failure.into(); self.replies.len()]);
        Self::new(self.once(), self.settled, replies).filter(|_| is_patient(self.gateway))
    }

    /// Its idempotency key.
    #[must_use]
    pub fn once(&self) -> Idempotency {
        Idempotency::of_gateway(self.gateway, self.number)
    }
}

impl Gateway {
    /// Where the run with this number is, or would be. Most runs arrive in order.
    #[inline]
    fn place_of(&self, number: u64) -> Result<usize, usize> {
        match self.runs.back() {
            Some(last) if last.number >= number => self.runs.binary_search_by_key(&number, |run| run.number),
            _ => Err(self.runs.len()),
        }
    }
}

impl StoredReplies {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn find(&self, gateway: u64, number: u64) -> Option<Recalled> {
        let gateway = self.gateways.iter().find(|it| it.id == gateway)?;
        if number < gateway.settled {
            return Some(Recalled::Settled);
        }
        let place = gateway.place_of(number).ok()?;
        Some(Recalled::Replies(Arc::clone(&gateway.runs[place].replies)))
    }

    /// Remembers a run, and forgets those that it settles.
    pub(super) fn remember(&mut self, arrived: Instant, version: Version, run: &StoredRun) {
        let place = self.settle(arrived, version, run.gateway, run.settled);
        let (gateway, bytes) = (&mut self.gateways[place], run.bytes as usize + OVERHEAD_BYTES);
        if let Err(place) = gateway.place_of(run.number)
            && (gateway.settled..SETTLED).contains(&run.number)
        {
            let replies = Arc::clone(&run.replies);
            let entry = ReplyEntry { number: run.number, arrived, version, replies, bytes };
            if place == gateway.runs.len() {
                gateway.runs.push_back(entry)
            } else {
                gateway.runs.insert(place, entry)
            }
            self.bytes += bytes;
        }
    }

    /// Forgets the runs of `gateway` below `settled`. Returns the gateway's place.
    #[inline]
    pub(super) fn settle(&mut self, heard: Instant, version: Version, id: u64, settled: u64) -> usize {
        let place = self.gateways.binary_search_by_key(&id, |it| it.id).unwrap_or_else(|place| {
            self.gateways.insert(place, Gateway { id, settled, heard, version, runs: VecDeque::new() });
            self.bytes += OVERHEAD_BYTES;
            place
        });
        let gateway = &mut self.gateways[place];
        gateway.settled = gateway.settled.max(settled);
        (gateway.heard, gateway.version) = (gateway.heard.max(heard), gateway.version.max(version));
        while let Some(run) = gateway.runs.front().filter(|run| run.number < gateway.settled) {
            self.bytes -= run.bytes;
            gateway.runs.pop_front();
        }
        place
    }

    /// Whether [`Self::forget_old`] would forget anything.
    pub(super) fn has_old(&self, now: Instant) -> bool {
        self.gateways.iter().any(|gateway| gateway.heard < now - kept_for(gateway.id))
    }

    /// When replies that are worth a timer can be forgotten. Small ones wait for the next walk over all partitions.
    pub(super) fn old_at(&self) -> Instant {
        let gateways = self.gateways.iter().filter(|_| self.bytes >= TIMED_BYTES_MIN);
        gateways.map(|it| it.heard + kept_for(it.id) + Duration::from_millis(1)).min().unwrap_or(Instant::FAR)
    }

    /// Forgets gateways that have been silent for too long. A gateway that keeps sending runs settles its earlier runs
    /// by itself.
    pub(super) fn forget_old(&mut self, now: Instant) {
        self.gateways.retain_mut(|gateway| {
            let is_old = gateway.heard < now - kept_for(gateway.id);
            if is_old {
                self.bytes -= OVERHEAD_BYTES + gateway.runs.iter().map(|run| run.bytes).sum::<usize>();
            }
            shrink_if_sparse(&mut gateway.runs);
            !is_old
        });
    }

    /// The stored replies and `settled` numbers after the key `after`, in the form of records for another copy. Each
    /// record expires when this copy would forget it.
    pub(super) fn records(&self, after: Option<&Key>) -> impl Iterator<Item = Stored> {
        let is_passed = after.is_some_and(|after| *after > Key::of_reply(u64::MAX, SETTLED));
        let after = after.and_then(Key::reply);
        self.gateways.iter().filter(move |_| !is_passed).flat_map(move |gateway| {
            let is_wanted = move |number: u64| Some((gateway.id, number)) > after;
            let runs = gateway.runs.iter().filter(move |run| is_wanted(run.number));
            let runs = runs.map(|run| record(gateway.id, run.number, run.arrived, run.version, &run.replies));
            let settled = move || record(gateway.id, SETTLED, gateway.heard, gateway.version, &gateway.settled);
            runs.chain(std::iter::once_with(settled).filter(move |_| is_wanted(SETTLED)))
        })
    }

    /// Stores a record that [`Self::records`] has made on another copy.
    pub(super) fn insert(&mut self, gateway: u64, number: u64, record: &Record) {
        let arrived = record.expires_at.map_or(Instant::ZERO, |at| at - kept_for(gateway));
        if number == SETTLED {
            if let Ok(settled) = codec::decode(&record.value) {
                self.settle(arrived, record.version, gateway, settled);
            }
        } else if let Ok(replies) = codec::decode(&record.value)
            && let Some(run) = StoredRun::new(Idempotency::of_gateway(gateway, number), 0, replies)
        {
            self.remember(arrived, record.version, &run);
        }
    }

    /// Panics if the state contradicts itself.
    pub(super) fn check_invariants(&self) {
        for Gateway { id, settled, runs, .. } in &self.gateways {
            let rises = runs.iter().is_sorted_by(|one, next| one.number < next.number);
            assert!(
                rises && runs.iter().all(|run| run.number >= *settled),
                "the runs of gateway {id} are out of order"
            );
        }
        let of_runs: usize = self.gateways.iter().flat_map(|gateway| &gateway.runs).map(|run| run.bytes).sum();
        assert_eq!(self.bytes, of_runs + self.gateways.len() * OVERHEAD_BYTES, "stored replies were miscounted");
    }
}

fn kept_for(gateway: u64) -> Duration {
    if forbids(Rule::PatientRepliesStay, is_patient(gateway)) { 2 * PATIENCE_MAX } else { KEPT_FOR }
}

fn record(gateway: u64, number: u64, arrived: Instant, version: Version, content: &impl Encode) -> Stored {
    let mut value = Vec::new();
    codec::encode_into(content, &mut value).expect("the replies of a run fit into a frame");
    let record =
        Record { value: value.into(), content_type: None, version, expires_at: Some(arrived + kept_for(gateway)) };
    Stored::new(&Key::of_reply(gateway, number), record)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(gateway: u64, number: u64, settled: u64) -> StoredRun {
        let replies = Arc::new(vec![Reply::number(number)]);
        StoredRun::new(Idempotency::of_gateway(gateway, number), settled, replies).expect("a gateway's key")
    }

    #[test]
    fn a_reply_stays_until_it_is_settled_or_old_and_reaches_another_copy() {
        let (mut replies, now) = (StoredReplies::default(), Instant::ZERO + KEPT_FOR);
        for run in [run(7, 3, 0), run(7, 1, 0), run(5, 1, 1), run(7, 4, 2), run(7, 0, 0)] {
            replies.remember(now, Version(1), &run);
        }
        let mut other = StoredReplies::default();
        let mut after = None;
        while let Some(stored) = { replies.records(after.as_ref()).next() } {
            let (gateway, number) = stored.key().reply().expect("the key of a reply");
            other.insert(gateway, number, &stored.to_record());
            after = Some(stored.key());
        }
        for copy in [&mut replies, &mut other] {
            copy.check_invariants();
            let found = |number| Some(Recalled::Replies(run(0, number, 0).replies));
            let known = [1, 2, 3, 4].map(|number| copy.find(7, number));
            assert_eq!((known, copy.find(5, 1)), ([Some(Recalled::Settled), None, found(3), found(4)], found(1)));
            assert!(!copy.has_old(now + KEPT_FOR) && copy.has_old(now + 2 * KEPT_FOR));
            copy.forget_old(now + 2 * KEPT_FOR);
            assert_eq!((copy.bytes(), copy.find(7, 3)), (0, None));
        }
    }
}
