//! Decides whether a job that has reached its worker is confirmed, or put back into its list.
//!
//! Some workers note a job in the store before they begin it, on another connection, and drop the job if that write fails. A
//! gateway can't tell which write is such a note. It can tell whether the worker goes on, and whether anything has failed:
//!
//! 1. The connection's next blocking command confirms the job.
//! 2. Otherwise the [grace period](Faults::grace) confirms it, also after a close, unless there is doubt. Any write that has
//!    begun by the end of that period may be the note, so the period lasts until all of them are answered.
//! 3. In doubt, the job goes back when the connection closes, or when the primary's time is over.
//!
//! There is *doubt* after a fault or a refusal within the grace period, or within its usual length before the pop.

use std::collections::VecDeque;
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::Instant;
use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::redis::{ErrorCode, Settlement};

/// If a refusal is the only doubt, a connection that stays open for so long confirms. The producers of a full queue are refused
/// all the time, and long jobs must leave it all the same.
const CONFIRMED_DESPITE_REFUSAL: Duration = Duration::from_secs(5);
/// How often a job that waits for writes is judged.
pub(super) const WRITES_CHECKED_EVERY: Duration = Duration::from_millis(100);

/// What a node knows of recent faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Faults {
    /// The time since a node was last declared down or began to stop, or since this one stood still or lacked a lease.
    /// The planned stop of a node without Redis clients doesn't count.
    pub last_ago: Option<Duration>,
    /// The time in which a worker notes its job, and in which the cluster notices a fault.
    pub grace: Duration,
}

impl Faults {
    /// The shortest grace period.
    pub const GRACE_MIN: Duration = Duration::from_secs(1);
    /// The longest grace period. Below level 5 a confirmation must come before the primary puts the job back.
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
    /// When the oldest write began that a client of the node still waits for.
    pub writing_since: Option<Instant>,
}

impl Doubts {
    /// Whether there was a fault within the last `time`, or within a grace period before that.
    pub(super) fn has_fault(&self, time: Duration) -> bool {
        self.faults.last_ago.is_some_and(|ago| ago <= time + self.faults.grace) && is_enforced(Rule::FaultsCastDoubt)
    }

    /// The same for a refusal.
    pub(super) fn has_refusal(&self, now: Instant, time: Duration) -> bool {
        let is_near = |at: Instant| now.since(at) <= time + self.faults.grace;
        self.refused_at.is_some_and(is_near) && is_enforced(Rule::RefusalsCastDoubt)
    }

    /// Whether a write that began before `time` isn't answered yet.
    pub(super) fn has_write_before(&self, time: Instant) -> bool {
        self.writing_since.is_some_and(|since| since < time) && is_enforced(Rule::ConfirmationsAwaitWrites)
    }
}

/// What is to become of a hold.
#[derive(Debug)]
pub enum Verdict {
    /// Its jobs are confirmed, or put back.
    Settle(Settlement),
    /// The hold with this key isn't renewed any more. The primary puts its jobs back, unless a settlement comes before.
    Abandon(Key),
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
    /// When the note was last seen to be possibly under way.
    noting_at: Instant,
    has_seen_fault: bool,
}

impl Unconfirmed {
    /// Adds a job whose reply is acknowledged.
    pub fn push(&mut self, now: Instant, popped_at: Instant, settlement: Settlement) {
        self.jobs.push_back(Job {
            settlement,
            popped_at,
            acknowledged_at: now,
            due_at: now + Faults::GRACE_MIN,
            noting_at: now,
            has_seen_fault: false,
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

    /// Passes the verdicts that are due to `take`.
    pub fn poll(&mut self, now: Instant, doubts: Doubts, mut take: impl FnMut(Verdict)) {
        self.jobs.retain_mut(|job| {
            let verdict = if now < job.due_at { None } else { job.judge(now, doubts, self.is_closed) };
            let stays = !matches!(verdict, Some(Verdict::Settle(_)));
            verdict.into_iter().for_each(&mut take);
            stays
        });
    }
}

impl Job {
    /// `None` if it is too early to say.
    fn judge(&mut self, now: Instant, doubts: Doubts, is_closed: bool) -> Option<Verdict> {
        let (age, grace_ends) = (now.since(self.popped_at), self.acknowledged_at + doubts.faults.grace);
        self.has_seen_fault |= doubts.has_fault(age);
        let is_refused = doubts.has_refusal(now, age);
        if is_closed && (self.has_seen_fault || is_refused) {
            return Some(Verdict::Settle(Settlement { hold: self.settlement.hold.clone(), delivered: None }));
        } else if self.has_seen_fault {
            self.due_at = Instant::FAR;
            return Some(Verdict::Abandon(self.settlement.hold.clone()));
        }
        self.due_at = if now >= grace_ends && doubts.has_write_before(grace_ends) {
            self.noting_at = now;
            now + WRITES_CHECKED_EVERY
        } else if is_refused {
            grace_ends.max(self.noting_at + CONFIRMED_DESPITE_REFUSAL)
        } else {
            grace_ends
        };
        let is_due = now >= self.due_at;
        let is_confirmed = is_due || is_closed && requires(Rule::ClosesConfirmNothing, is_due);
        is_confirmed.then(|| Verdict::Settle(self.settlement.clone()))
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::redis::TicketId;

    use super::*;

    /// Something that happens so many milliseconds after the start. The job is popped and acknowledged at 5000.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Event {
        Fault(u64),
        Refusal(u64),
        /// When a write begins, and when it is answered.
        Write(u64, u64),
        Close(u64),
        NextPop(u64),
    }
    use Event::{Close, Fault, NextPop, Refusal, Write};

    /// When the job is settled, and whether it is confirmed.
    fn fate(failover_ms: u64, events: &[Event]) -> Option<(u64, bool)> {
        let at = |ms| Instant::ZERO + Duration::from_millis(ms);
        let hold = Key::of_hold(&"jobs".parse().expect("a key"), TicketId { gateway: 1, number: 1 });
        let mut jobs = Unconfirmed::default();
        let mut fault = None;
        let mut refusal = None;
        for ms in 0..20_000 {
            let (mut settled, mut writing_since) = (None, None);
            if ms == 5000 {
                jobs.push(at(ms), at(ms), Settlement { hold: hold.clone(), delivered: Some(0) });
            }
            for event in events {
                match *event {
                    Fault(when) if when == ms => fault = Some(at(ms)),
                    Refusal(when) if when == ms => refusal = Some(at(ms)),
                    Write(begins, ends) if (begins..ends).contains(&ms) => writing_since = Some(at(begins)),
                    Close(when) if when == ms => jobs.on_close(at(ms)),
                    NextPop(when) if when == ms => settled = jobs.on_blocking_command().next(),
                    _ => {}
                }
            }
            let faults = Faults::new(fault.map(|fault| at(ms).since(fault)), Duration::from_millis(failover_ms));
            let doubts = Doubts { faults, refused_at: refusal, writing_since };
            jobs.poll(at(ms), doubts, |verdict| {
                if let Verdict::Settle(settlement) = verdict {
                    settled = Some(settlement);
                }
            });
            if let Some(settlement) = settled {
                return Some((ms, settlement.delivered.is_some()));
            }
        }
        None
    }

    #[test]
    fn the_next_pop_or_a_second_without_doubt_confirms_a_job() {
        let cases: [(&[Event], _); 18] = [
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
            (&[Write(5250, 6750), Close(5300)], Some((6800, true))),
            (&[Write(5250, 6750), Refusal(6750), Close(6751)], Some((6751, false))),
            (&[Write(5999, 17_950)], Some((18_000, true))),
            (&[Write(5999, 17_950), Refusal(17_950), Close(18_500)], Some((18_500, false))),
            (&[Write(6000, 17_950)], Some((6000, true))),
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
