//! Decides whether a job that has reached its worker is confirmed, or put back into its list.
//!
//! Some workers note a job in the store before they begin it, on another connection, and drop the job if that write fails. A
//! gateway can't tell which write is such a note. It can tell whether the worker goes on, and whether anything has failed:
//!
//! 1. The connection's next blocking command confirms the job.
//! 2. Otherwise the [grace period](Faults::grace) confirms it, also after a close, unless there is doubt.
//! 3. In doubt, the job goes back when the connection closes, or when the primary's time is over.
//!
//! There is *doubt* after a fault or a refusal within the grace period, or within one such period before the pop.

use std::collections::VecDeque;
use std::time::Duration;

use jumpgate_types::base::Instant;
use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::redis::{ErrorCode, Settlement};

/// If a refusal is the only doubt, a connection that stays open for so long confirms. The producers of a full queue are refused
/// all the time, and long jobs must leave it all the same.
const CONFIRMED_DESPITE_REFUSAL: Duration = Duration::from_secs(5);
/// A write that is slow at the end of the grace period may be the note. It is answered within this time.
const SLOW_WRITE_ANSWERED_WITHIN: Duration = Duration::from_secs(2);

/// What a node knows of recent faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Faults {
    /// The time since a node was last declared down or began to stop, or since this one stood still or lacked a lease.
    pub last_ago: Option<Duration>,
    /// The time in which a worker notes its job, and in which the cluster notices a fault.
    pub grace: Duration,
}

impl Faults {
    /// The shortest grace period.
    pub const GRACE_MIN: Duration = Duration::from_secs(1);
    /// The longest grace period, which leaves time for a confirmation before the primary puts the job back.
    const GRACE_MAX: Duration = Duration::from_secs(5);

    /// For a cluster in which a failover takes up to `failover`.
    #[must_use]
    pub fn new(last_ago: Option<Duration>, failover: Duration) -> Self {
        Self { last_ago, grace: (4 * failover).clamp(Self::GRACE_MIN, Self::GRACE_MAX) }
    }
}

/// The reasons that a node may have not to confirm a job.
#[derive(Clone, Copy, Debug)]
pub struct Doubts {
    /// The node's recent faults.
    pub faults: Faults,
    /// When the node last gave the worker's address a [refusal](is_refusal).
    pub refused_at: Option<Instant>,
    /// Whether the node has a [slow write](crate::lane::OpenRuns::has_slow_run).
    pub has_slow_write: bool,
}

/// Whether this error is temporary. The worker's note may have failed with it, which is a reason to deliver the job again.
#[must_use]
pub const fn is_refusal(code: ErrorCode) -> bool {
    use ErrorCode::{ClusterDown, Loading, OutOfMemory, Unavailable, Unknown};
    matches!(code, Unavailable | Unknown | OutOfMemory | Loading | ClusterDown)
}

/// The jobs of one connection that the client's side has acknowledged.
#[derive(Debug, Default)]
pub struct Unconfirmed {
    jobs: VecDeque<Job>,
    is_closed: bool,
}

#[derive(Debug)]
struct Job {
    settlement: Settlement,
    popped_at: Instant,
    acknowledged_at: Instant,
    /// When the job is judged next. After a fault, that is only when its connection closes.
    due_at: Instant,
    has_seen_fault: bool,
    has_seen_slow_write: bool,
}

impl Unconfirmed {
    /// Adds a job whose reply is acknowledged.
    pub fn push(&mut self, now: Instant, popped_at: Instant, settlement: Settlement) {
        self.jobs.push_back(Job {
            settlement,
            popped_at,
            acknowledged_at: now,
            due_at: now + Faults::GRACE_MIN,
            has_seen_fault: false,
            has_seen_slow_write: false,
        });
    }

    /// The connection begins another blocking command. Returns the confirmations.
    pub fn on_blocking_command(&mut self) -> impl Iterator<Item = Settlement> {
        self.jobs.drain(..).map(|job| job.settlement)
    }

    /// The connection has closed.
    pub fn on_close(&mut self, now: Instant) {
        self.is_closed = true;
        self.jobs.iter_mut().for_each(|job| job.due_at = now);
    }

    /// Gives up all jobs. Returns their put-backs.
    pub fn put_back(&mut self) -> impl Iterator<Item = Settlement> {
        self.jobs.drain(..).map(|job| Settlement { delivered: None, ..job.settlement })
    }

    /// When to [poll](Self::poll); [`Instant::FAR`] if never.
    #[must_use]
    pub fn due_at(&self) -> Instant {
        self.jobs.iter().map(|job| job.due_at).min().unwrap_or(Instant::FAR)
    }

    /// Passes the confirmations and put-backs that are due to `settle`.
    pub fn poll(&mut self, now: Instant, doubts: Doubts, mut settle: impl FnMut(Settlement)) {
        self.jobs.retain_mut(|job| {
            let verdict = if now < job.due_at { None } else { job.judge(now, doubts, self.is_closed) };
            let Some(is_confirmed) = verdict else { return true };
            let delivered = job.settlement.delivered.filter(|_| is_confirmed);
            settle(Settlement { hold: job.settlement.hold.clone(), delivered });
            false
        });
    }
}

impl Job {
    /// Whether the job is confirmed (`true`) or put back. `None` if it is too early to say.
    fn judge(&mut self, now: Instant, doubts: Doubts, is_closed: bool) -> Option<bool> {
        let Doubts { faults: Faults { last_ago, grace }, refused_at, has_slow_write } = doubts;
        let is_recent = |ago: Duration| ago <= now.since(self.popped_at) + grace;
        self.has_seen_fault |= last_ago.is_some_and(is_recent) && is_enforced(Rule::FaultsCastDoubt);
        let is_refused = refused_at.is_some_and(|at| is_recent(now.since(at))) && is_enforced(Rule::RefusalsCastDoubt);
        if is_closed && (self.has_seen_fault || is_refused) {
            return Some(false);
        }
        self.has_seen_slow_write |= has_slow_write && now >= self.acknowledged_at + grace;
        let wait = if self.has_seen_slow_write { grace + SLOW_WRITE_ANSWERED_WITHIN } else { grace };
        let wait = if is_refused { wait.max(CONFIRMED_DESPITE_REFUSAL) } else { wait };
        self.due_at = if self.has_seen_fault { Instant::FAR } else { self.acknowledged_at + wait };
        let is_due = now >= self.due_at;
        (is_due || is_closed && requires(Rule::ClosesConfirmNothing, is_due)).then_some(true)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::Key;
    use jumpgate_types::redis::TicketId;

    use super::*;

    /// Something that happens so many milliseconds after the start. The job is popped and acknowledged at 5000.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Event {
        Fault(u64),
        Refusal(u64),
        /// It lasts for 1.5 s.
        SlowWrite(u64),
        Close(u64),
        NextPop(u64),
    }
    use Event::{Close, Fault, NextPop, Refusal, SlowWrite};

    /// When the job is settled, and whether it is confirmed.
    fn fate(failover_ms: u64, events: &[Event]) -> Option<(u64, bool)> {
        let at = |ms| Instant::ZERO + Duration::from_millis(ms);
        let hold = Key::of_hold(&"jobs".parse().expect("a key"), TicketId { gateway: 1, number: 1 });
        let mut jobs = Unconfirmed::default();
        let mut fault = None;
        let mut refusal = None;
        let mut slow_until = 0;
        for ms in 0..20_000 {
            let mut settled = None;
            if ms == 5000 {
                jobs.push(at(ms), at(ms), Settlement { hold: hold.clone(), delivered: Some(0) });
            }
            for event in events {
                match *event {
                    Fault(when) if when == ms => fault = Some(at(ms)),
                    Refusal(when) if when == ms => refusal = Some(at(ms)),
                    SlowWrite(when) if when == ms => slow_until = ms + 1500,
                    Close(when) if when == ms => jobs.on_close(at(ms)),
                    NextPop(when) if when == ms => settled = jobs.on_blocking_command().next(),
                    _ => {}
                }
            }
            let faults = Faults::new(fault.map(|fault| at(ms).since(fault)), Duration::from_millis(failover_ms));
            let doubts = Doubts { faults, refused_at: refusal, has_slow_write: ms < slow_until };
            jobs.poll(at(ms), doubts, |settlement| settled = Some(settlement));
            if let Some(settlement) = settled {
                return Some((ms, settlement.delivered.is_some()));
            }
        }
        None
    }

    #[test]
    fn the_next_pop_or_a_second_without_doubt_confirms_a_job() {
        let cases: [(&[Event], _); 15] = [
            (&[], Some((6000, true))),
            (&[NextPop(5001)], Some((5001, true))),
            (&[Close(5001)], Some((6000, true))),
            (&[Fault(3999), Refusal(3999), Close(5001)], Some((6000, true))),
            (&[Fault(6001), Close(6002)], Some((6000, true))),
            (&[Fault(4000), Close(5001)], Some((5001, false))),
            (&[Close(5001), Fault(5999)], Some((6000, false))),
            (&[Fault(5500)], None),
            (&[Fault(5500), Close(19_000)], Some((19_000, false))),
            (&[Fault(5500), NextPop(7000)], Some((7000, true))),
            (&[Refusal(5001), Close(5002)], Some((5002, false))),
            (&[Refusal(5001)], Some((10_000, true))),
            (&[Refusal(5001), Fault(9000)], None),
            (&[SlowWrite(5250), Close(5300)], Some((8000, true))),
            (&[SlowWrite(5250), Refusal(6500), Close(6501)], Some((6501, false))),
        ];
        for (events, expected) in cases {
            assert_eq!(fate(230, events), expected, "{events:?}");
        }
    }

    #[test]
    fn the_grace_period_grows_with_the_time_of_a_failover() {
        assert_eq!([fate(690, &[]), fate(2760, &[])], [Some((7760, true)), Some((10_000, true))]);
        assert_eq!(fate(690, &[Fault(2300), Close(5001)]), Some((5001, false)));
    }
}
