//! Steal time: processor time that a virtual machine's host gave to others (`steal` in proc(5), /proc/stat).
//!
//! Six processes on two cores notice it at once: when the host took a quarter, writes took ten times as long. So two
//! measurements can only be compared if the host took almost nothing during both.

use std::fs;

/// The highest share, in per cent, with which times can be compared.
pub(crate) const STEAL_MAX: f64 = 3.0;

/// The time of all processors since the machine started, in ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ticks {
    all: u64,
    stolen: u64,
}

impl Ticks {
    /// The present value; zero if this system doesn't report it.
    pub(crate) fn now() -> Self {
        fs::read_to_string("/proc/stat").ok().and_then(|text| Self::parse(&text)).unwrap_or_default()
    }

    /// Parses the first line: user, nice, system, idle, iowait, irq, softirq, steal, and then parts of the first two.
    fn parse(text: &str) -> Option<Self> {
        let ticks = text.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8);
        let ticks = ticks.map(|count| count.parse().ok()).collect::<Option<Vec<u64>>>()?;
        Some(Self { all: ticks.iter().sum(), stolen: *ticks.get(7)? })
    }

    /// The share that was stolen since then, in per cent.
    pub(crate) fn stolen_since(self, before: Self) -> f64 {
        let (all, stolen) = (self.all.saturating_sub(before.all), self.stolen.saturating_sub(before.stolen));
        100.0 * stolen as f64 / all.max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_of_the_host_is_that_of_all_time_between_two_looks() {
        let before = Ticks::parse("cpu  10 0 10 60 5 1 4 10 3 3\ncpu0 1 2 3").expect("a line of ten counts");
        assert_eq!(before, Ticks { all: 100, stolen: 10 });
        let after = Ticks::parse("cpu  40 0 20 80 5 1 4 50 9 9").expect("a line of ten counts");
        assert_eq!(after.stolen_since(before), 40.0);
        assert_eq!(before.stolen_since(before), 0.0);
        assert_eq!(Ticks::parse("cpu  10 0 10 60"), None, "an old kernel");
    }
}
