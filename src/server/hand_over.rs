//! What a node does before it stops: it hands over what it leads, so that the others needn't detect a failure. If it
//! has the last copy of some data, it waits until other nodes have copies.
//!
//! ```text
//! signal ─▶ asks to be let go ─┬─ let go ─────────────────────────────────────────────▶ ends
//!                ▲             ├─ has last copies, and others are getting them ─▶ logs that ─┐
//!                └─────────────│─────────────────────────────────────────────────────────────┘
//!                              └─ neither for a while, or every node stops ──▶ ends, and logs what is lost
//! ```

use std::fmt;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanCount};
use tracing::{info, warn};

use crate::api::{LastCopies, Prospect};
use crate::service::Core;

/// How long a node waits while waiting saves no data. Handing over takes two seconds. The rest is for a cluster that
/// needs this node's vote, because another one has just restarted.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node stays after it was let go, so that it still acknowledges messages until the others know.
const LINGERS_FOR: Duration = Duration::from_millis(100);
/// How often it checks for last copies.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often it logs them.
const SAY_EVERY: Duration = Duration::from_secs(10);

/// Hands over what the node `name` leads, and waits until others have copies of its data. Returns whether they have.
pub(super) async fn hand_over(core: &dyn Core, name: &str) -> bool {
    hand_over_within(core, name, HAND_OVER_TIMEOUT, LOOK_EVERY).await
}

async fn hand_over_within(core: &dyn Core, name: &str, limit: Duration, look_every: Duration) -> bool {
    let begun = (Instant::now(), core.last_copies());
    let (mut useful_at, mut said_at) = (begun.0, None);
    let mut asked = core.prepare_stop();
    loop {
        let refusal = match tokio::time::timeout(look_every, &mut asked).await {
            Ok(Ok(report)) => {
                report.steps.iter().for_each(|step| info!("before the stop: {step}"));
                tokio::time::sleep(LINGERS_FOR).await;
                return true;
            }
            Ok(Err(error)) => Some(error),
            Err(_) => None,
        };
        let (now, last) = (Instant::now(), core.last_copies());
        if saves_copies(&last) {
            useful_at = now;
        }
        if !stays(&last, refusal.is_some(), now - useful_at, limit) {
            match refusal {
                Some(error) => info!("this node's partitions were not handed over: {error}"),
                None => info!("this node's partitions were not handed over within {:.1?}", now - begun.0),
            }
            return false;
        }
        if saves_copies(&last) && said_at.is_none_or(|said| now - said >= SAY_EVERY) {
            said_at = Some(now);
            let left = time_left(begun.1.bytes, last.bytes, now - begun.0);
            let left = left.map_or("the remaining time isn't known yet".to_owned(), |left| {
                format!("about {} s left", left.as_secs().max(1))
            });
            warn!(
                "{name} keeps running: it has {}. Other nodes are getting copies; {left}. A second \
                 SIGTERM or SIGINT ends it at once",
                Stake(&last)
            );
        }
        if refusal.is_some() {
            tokio::time::sleep(look_every).await;
            asked = core.prepare_stop();
        }
    }
}

/// Logs that the node `name` ends and loses these last copies.
pub(super) fn tell_lost(last: &LastCopies, name: &str) {
    if last.partitions > 0 {
        warn!("{name} ends and loses {}: {}", Stake(last), why_no_copy(last.prospect));
    }
}

/// Logs what is lost if the node `name` ends now.
pub(super) fn tell_cost(core: &dyn Core, name: &str) {
    let last = core.last_copies();
    if last.partitions == 0 {
        info!("{name} got a second signal and ends at once: other nodes have all its data");
    } else {
        warn!("{name} got a second signal and ends at once: it loses {}", Stake(&last));
    }
}

/// Whether waiting saves data: other nodes are getting copies.
fn saves_copies(last: &LastCopies) -> bool {
    last.partitions > 0 && last.prospect == Prospect::Copied
}

/// Whether a node that got a signal keeps running. `in_vain` is how long waiting has saved no data.
fn stays(last: &LastCopies, is_refused: bool, in_vain: Duration, limit: Duration) -> bool {
    match last.prospect {
        _ if saves_copies(last) => true,
        Prospect::AllStop => false,
        // Another node may return or become the leader.
        _ if last.partitions > 0 => in_vain < limit,
        _ => !is_refused && in_vain < limit,
    }
}

/// Estimates the time for the remaining `left` of `before` bytes, after `elapsed`. `None` without progress.
fn time_left(before: u64, left: u64, elapsed: Duration) -> Option<Duration> {
    let done = before.checked_sub(left).filter(|done| *done > 0)?;
    Some(elapsed.mul_f64(left as f64 / done as f64))
}

const fn why_no_copy(prospect: Prospect) -> &'static str {
    match prospect {
        Prospect::AllStop => "every node is stopping",
        Prospect::Copied | Prospect::NoTarget => "no other node can take a copy",
    }
}

/// Describes the last copies.
struct Stake<'a>(&'a LastCopies);

impl fmt::Display for Stake<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LastCopies { partitions, keys, bytes, .. } = *self.0;
        write!(f, "the last copies of {partitions} partitions ({} keys, {})", HumanCount(keys), HumanBytes(bytes))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::api::{AdminReport, AdminRequest, ClusterStatus, Error, FeedCursor, FeedPart, Request, Response};
    use crate::service::{Answer, BoxFuture, FeedSubscription, Health, Leadership};

    /// How the core reacts to the request to hand over.
    enum Reaction {
        Complies,
        Refuses,
        Hangs,
    }

    struct Stopping {
        reaction: Reaction,
        asked: AtomicUsize,
        /// How many more checks report last copies.
        last_for: AtomicUsize,
    }

    const LIMIT: Duration = Duration::from_secs(5);

    fn last(partitions: u32, prospect: Prospect) -> LastCopies {
        LastCopies { partitions, keys: 1200, bytes: 3 << 20, prospect }
    }

    impl Core for Stopping {
        fn submit(&self, _: Request) -> Answer {
            Answer::Now(Ok(Response::NotFound))
        }

        fn status(&self) -> BoxFuture<'_, ClusterStatus> {
            Box::pin(async { ClusterStatus::default() })
        }

        fn admin(&self, _: AdminRequest) -> BoxFuture<'_, Result<AdminReport, Error>> {
            Box::pin(async { Err(Error::Busy("it stops".to_owned())) })
        }

        fn prepare_stop(&self) -> BoxFuture<'_, Result<AdminReport, Error>> {
            self.asked.fetch_add(1, Ordering::Relaxed);
            Box::pin(async {
                match self.reaction {
                    Reaction::Complies => Ok(AdminReport::default()),
                    Reaction::Refuses => Err(Error::Conflict("no other node is there".to_owned())),
                    Reaction::Hangs => std::future::pending().await,
                }
            })
        }

        fn last_copies(&self) -> LastCopies {
            let left = self.last_for.load(Ordering::Relaxed);
            self.last_for.store(left.saturating_sub(1), Ordering::Relaxed);
            last(left as u32, Prospect::Copied)
        }

        fn health(&self) -> Health {
            Health::default()
        }

        fn leadership(&self) -> Leadership {
            Leadership::default()
        }

        fn subscribe(&self) -> BoxFuture<'_, Result<FeedSubscription, Error>> {
            Box::pin(async { Err(Error::Busy("it stops".to_owned())) })
        }

        fn feed_since(&self, _: &FeedCursor, _: Vec<u64>) -> BoxFuture<'_, Result<FeedPart, Error>> {
            Box::pin(async { Err(Error::Busy("it stops".to_owned())) })
        }
    }

    #[tokio::test]
    async fn a_node_hands_over_before_it_stops_and_never_waits_for_ever() {
        for reaction in [Reaction::Complies, Reaction::Refuses, Reaction::Hangs] {
            let core = Stopping { reaction, asked: AtomicUsize::new(0), last_for: AtomicUsize::new(0) };
            hand_over_within(&core, "n1", Duration::from_millis(1), Duration::from_millis(1)).await;
            assert_eq!(core.asked.into_inner(), 1);
        }
    }

    #[tokio::test]
    async fn a_node_with_last_copies_asks_again_until_others_have_them() {
        for (reaction, asked) in [(Reaction::Refuses, 9), (Reaction::Hangs, 1)] {
            let core = Stopping { reaction, asked: AtomicUsize::new(0), last_for: AtomicUsize::new(9) };
            hand_over_within(&core, "n1", Duration::from_millis(1), Duration::from_millis(1)).await;
            assert_eq!((core.asked.into_inner(), core.last_for.into_inner()), (asked, 0));
        }
    }

    #[test]
    fn a_node_stays_as_long_as_that_saves_copies_and_no_longer() {
        let (none, soon, late) = (Duration::ZERO, LIMIT / 2, LIMIT);
        for (last, is_refused, in_vain, expected) in [
            (last(1, Prospect::Copied), true, late, true),
            (last(0, Prospect::Copied), false, soon, true),
            (last(0, Prospect::Copied), false, late, false),
            (last(0, Prospect::Copied), true, none, false),
            (last(1, Prospect::NoTarget), true, soon, true),
            (last(1, Prospect::NoTarget), true, late, false),
            (last(1, Prospect::AllStop), false, none, false),
        ] {
            assert_eq!(stays(&last, is_refused, in_vain, LIMIT), expected, "{last:?}, {is_refused}, {in_vain:?}");
        }
    }

    #[test]
    fn what_is_at_stake_and_how_long_it_takes_is_said_in_words() {
        assert_eq!(
            Stake(&last(7, Prospect::Copied)).to_string(),
            "the last copies of 7 partitions (1,200 keys, 3.00 MiB)"
        );
        assert_eq!(time_left(100, 75, Duration::from_secs(2)), Some(Duration::from_secs(6)));
        assert_eq!([time_left(100, 100, LIMIT), time_left(100, 120, LIMIT)], [None, None]);
    }
}
