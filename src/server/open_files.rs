//! The limit on open files. Each client's connection needs one.
//!
//! Shells and recent versions of Docker set the limit to 1,024 for the sake of old programs. A process may raise its
//! soft limit to the hard one.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// Files besides those of clients: connections between nodes, files, listeners.
const OTHERS: u64 = 256;

/// Raises the limit as far as possible and returns it; `None` if there is none.
pub(super) fn raise() -> Option<u64> {
    let before = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: before.maximum, maximum: before.maximum };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        // Some systems have an undeclared lower limit.
        Err(_) => before.current,
    }
}

/// Warns if the limit is too low for `connections`. A Sentinel port doubles the need, because it has a limit of its
/// own.
pub(super) fn warn_where_short(limit: Option<u64>, connections: usize, has_sentinel: bool) {
    let needed = connections as u64 * (1 + u64::from(has_sentinel)) + OTHERS;
    if let Some(limit) = limit.filter(|&limit| limit < needed) {
        warn!(
            "this process may open {limit} files, too few for [limits] connections = {connections}: allow it {needed} \
             (ulimit -Hn, LimitNOFILE, or ulimits: {{nofile}}), or lower `connections`"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_raised_to_the_hard_one() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        assert_eq!(raise(), maximum);
        assert_eq!(getrlimit(Resource::Nofile).current, maximum);
    }
}
