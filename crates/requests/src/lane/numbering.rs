//! The idempotency keys of a gateway's writes, and which of its runs it may still repeat.
//!
//! A run is *settled* once its gateway will never repeat it. Each run carries the number below which all runs are
//! settled, so the partition can drop their stored replies. The runs of patient clients use a second gateway id, and
//! are numbered and settled for each partition separately. So a run that waits for one partition doesn't make the
//! others keep replies.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jumpgate_types::api::Idempotency;
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, PartitionId};

/// An overdue patient run stays open for this long after a later run has noticed it. So a run whose connection has
/// vanished is settled in the end, but a pause of the whole process settles no run that is still wanted.
const RENEWED_WITHIN: Duration = Duration::from_secs(1);
/// These bits are set in the id under which a gateway sends patient runs. Earlier releases sometimes draw such an id by
/// chance. Partitions then merely keep that gateway's last replies longer.
const PATIENT: u64 = 0xff << 56;
/// The number of a patient run has its partition above this bit.
const PARTITION_SHIFT: u32 = 48;

/// Whether the runs of this `gateway` may be repeated for [`PATIENCE_MAX`](super::PATIENCE_MAX).
#[must_use]
pub const fn is_patient(gateway: u64) -> bool {
    gateway & PATIENT == PATIENT
}

/// The id under which `gateway` sends patient runs.
pub(crate) const fn patient_gateway(gateway: u64) -> u64 {
    gateway | PATIENT
}

/// Numbers the writes of a gateway's process.
pub trait Numbering {
    /// The idempotency key of a write whose reply needn't be stored.
    fn next_blind(&mut self) -> Idempotency;

    /// The idempotency key of a run that is repeated until `deadline` at most, and the value of its `settled`.
    fn open(&mut self, now: Instant, deadline: Instant) -> (Idempotency, u64);

    /// Like [`Self::open`], for a run that can be [renewed](Self::renew).
    fn open_patient(&mut self, now: Instant, deadline: Instant, partition: PartitionId) -> (Idempotency, u64);

    /// Moves the deadline of a patient run. Returns false if the run is settled already.
    fn renew(&mut self, idempotency: Idempotency, deadline: Instant) -> bool;

    /// Notes that the run won't be sent again.
    fn close(&mut self, idempotency: Idempotency);
}

/// The runs that one gateway process may still repeat.
#[derive(Debug)]
pub struct OpenRuns {
    gateway: u64,
    /// The number of the oldest run in `deadlines`.
    first: u64,
    /// Until when each run may be repeated, in the order of their numbers. So a run whose connection has vanished is
    /// settled by its deadline.
    deadlines: VecDeque<Instant>,
    blind: u64,
    /// The open patient runs, by their numbers.
    patient: BTreeMap<u64, PatientRun>,
    patient_count: u64,
}

#[derive(Clone, Copy, Debug)]
struct PatientRun {
    /// The deadline of the run's last attempt.
    deadline: Instant,
    found_overdue_at: Option<Instant>,
}

impl PatientRun {
    fn has_lapsed(&mut self, now: Instant) -> bool {
        self.deadline <= now && now.since(*self.found_overdue_at.get_or_insert(now)) >= RENEWED_WITHIN
    }
}

impl OpenRuns {
    /// `gateway` is a random number, which no other process may have.
    #[must_use]
    pub const fn new(gateway: u64) -> Self {
        let gateway = if is_patient(gateway) { gateway >> 1 } else { gateway };
        Self { gateway, first: 0, deadlines: VecDeque::new(), blind: 0, patient: BTreeMap::new(), patient_count: 0 }
    }
}

impl Numbering for OpenRuns {
    fn next_blind(&mut self) -> Idempotency {
        self.blind += 1;
        Idempotency::of_gateway(!self.gateway, self.blind)
    }

    fn open(&mut self, now: Instant, deadline: Instant) -> (Idempotency, u64) {
        while self.deadlines.front().is_some_and(|deadline| *deadline <= now) {
            self.deadlines.pop_front();
            self.first += 1;
        }
        let number = self.first + self.deadlines.len() as u64;
        self.deadlines.push_back(deadline);
        let settled = if is_enforced(Rule::OnlyAnsweredRunsAreSettled) { self.first } else { number };
        (Idempotency::of_gateway(self.gateway, number), settled)
    }

    fn open_patient(&mut self, now: Instant, deadline: Instant, partition: PartitionId) -> (Idempotency, u64) {
        let lowest = u64::from(partition.0) << PARTITION_SHIFT;
        let number = lowest + self.patient_count;
        self.patient_count += 1;
        let settled = loop {
            match self.patient.range_mut(lowest..number).next().map(|(oldest, run)| (*oldest, run.has_lapsed(now))) {
                Some((lapsed, true)) => _ = self.patient.remove(&lapsed),
                oldest => break oldest.map_or(number, |(oldest, _)| oldest),
            }
        };
        self.patient.insert(number, PatientRun { deadline, found_overdue_at: None });
        (Idempotency::of_gateway(patient_gateway(self.gateway), number), settled)
    }

    fn renew(&mut self, idempotency: Idempotency, deadline: Instant) -> bool {
        let open = idempotency.gateway_and_number().and_then(|(_, number)| self.patient.get_mut(&number));
        open.map(|run| (run.deadline, run.found_overdue_at) = (deadline, None)).is_some()
    }

    fn close(&mut self, idempotency: Idempotency) {
        let Some((gateway, number)) = idempotency.gateway_and_number() else { return };
        if is_patient(gateway) {
            self.patient.remove(&number);
        } else if let Some(deadline) = number.checked_sub(self.first).and_then(|it| self.deadlines.get_mut(it as usize))
        {
            *deadline = Instant::ZERO;
        }
    }
}
