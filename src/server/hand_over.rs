//! The log lines of a stopping node about partitions of which it has the last copy. The control core decides when the
//! node ends.

use std::fmt;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanCount};
use jumpgate_gateway::service::Core;
use jumpgate_types::api::{LastCopies, Prospect};
use tracing::{info, warn};

/// Logs that the node `name` keeps running because of these `last` copies. `first` records when other nodes began to
/// copy them, and their size then, to estimate the remaining time.
pub(super) fn tell_stay(last: &LastCopies, name: &str, is_copying: bool, first: &mut Option<(Instant, u64)>) {
    let outlook = if is_copying {
        let (since, bytes) = *first.get_or_insert((Instant::now(), last.bytes));
        match time_left(bytes, last.bytes, since.elapsed()) {
            Some(left) => format!("Other nodes are getting copies; about {} s left", left.as_secs().max(1)),
            None => "Other nodes are getting copies; the remaining time isn't known yet".to_owned(),
        }
    } else {
        *first = None;
        "No node is getting copies at the moment: start the stopped nodes, or make room on the others".to_owned()
    };
    warn!(
        "{name} keeps running: it has {}. {outlook}. A second SIGTERM or SIGINT ends it at once",
        LastCopiesText(last)
    );
}

/// Logs that the node `name` ends and loses these last copies.
pub(super) fn tell_lost(last: &LastCopies, name: &str) {
    if last.partitions > 0 {
        warn!("{name} ends and loses {}: {}", LastCopiesText(last), why_no_copy(last.prospect));
    }
}

/// Warns that these last copies are only in the kept file of the node `name`, so a cluster that keeps running has lost
/// them.
pub(super) fn tell_only_kept(last: &LastCopies, name: &str) {
    warn!(
        "the file of {name} has {}. Only a start of all nodes reads them: a cluster that goes on has lost them",
        LastCopiesText(last)
    );
}

/// Logs which data is lost if the node `name` ends now.
pub(super) fn tell_cost(core: &dyn Core, name: &str) {
    let last = core.last_copies();
    if last.partitions == 0 {
        info!("{name} got a second signal and ends at once: other nodes have all its data");
    } else {
        warn!("{name} got a second signal and ends at once: it loses {}", LastCopiesText(&last));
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
struct LastCopiesText<'a>(&'a LastCopies);

impl fmt::Display for LastCopiesText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LastCopies { partitions, keys, bytes, .. } = *self.0;
        write!(f, "the last copies of {partitions} partitions ({} keys, {})", HumanCount(keys), HumanBytes(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    fn last(partitions: u32, prospect: Prospect) -> LastCopies {
        LastCopies { partitions, keys: 1200, bytes: 3 << 20, prospect }
    }

    #[test]
    fn last_copies_are_described_and_the_remaining_time_estimated() {
        assert_eq!(
            LastCopiesText(&last(7, Prospect::Copied)).to_string(),
            "the last copies of 7 partitions (1,200 keys, 3.00 MiB)"
        );
        assert_eq!(time_left(100, 75, Duration::from_secs(2)), Some(Duration::from_secs(6)));
        assert_eq!([time_left(100, 100, LIMIT), time_left(100, 120, LIMIT)], [None, None]);
    }
}
