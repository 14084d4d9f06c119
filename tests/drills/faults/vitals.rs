//! Samples the resident memory and open descriptors of the nodes' processes, and judges whether they rise.
//!
//! A node's *life* is one process; a restarted one begins again with an empty memory. Each life has its own samples and
//! its own line through them (least squares). The warm-up doesn't count: tables and the feed's history fill up to their
//! limits, and idempotency keys are kept for ten minutes. Of memory, the median of every five minutes counts. A node
//! that is declared down is emptied and filled again, which is temporary, while a leak stays.

use std::fs;
use std::time::{Duration, Instant};

use jumpgate_testing::processes::resident_bytes;

const HOUR_S: f64 = 3600.0;
/// Much longer than a fault and its consequences.
const MIDDLE_OF: Duration = Duration::from_secs(300);

/// A sample of a process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Sample {
    /// Time since the first sample of its life.
    pub at: Duration,
    pub resident_bytes: u64,
    pub descriptors: u64,
}

/// One process.
#[derive(Clone, Debug)]
pub(crate) struct ProcessHistory {
    pub node: usize,
    process: u32,
    began: Instant,
    pub samples: Vec<Sample>,
}

/// The trend after the warm-up.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Trend {
    pub mean: f64,
    /// The slope of the line through the samples, in their unit per hour.
    pub per_hour: f64,
    /// One standard error of the slope, if the samples were independent.
    pub error_per_hour: f64,
}

impl Trend {
    pub(crate) fn percent_per_hour(&self) -> f64 {
        100.0 * self.per_hour / self.mean.max(1.0)
    }
}

/// The line of least squares through points of (seconds, value); none for fewer than three points in time.
fn trend(points: &[(f64, f64)]) -> Option<Trend> {
    let count = points.len() as f64;
    let (mean_x, mean) =
        (points.iter().map(|(x, _)| x).sum::<f64>() / count, points.iter().map(|(_, y)| y).sum::<f64>() / count);
    let spread: f64 = points.iter().map(|(x, _)| (x - mean_x).powi(2)).sum();
    if points.len() < 3 || spread == 0.0 {
        return None;
    }
    let slope = points.iter().map(|(x, y)| (x - mean_x) * (y - mean)).sum::<f64>() / spread;
    let rest: f64 = points.iter().map(|(x, y)| (y - mean - slope * (x - mean_x)).powi(2)).sum();
    let error = (rest / (count - 2.0) / spread).sqrt();
    Some(Trend { mean, per_hour: slope * HOUR_S, error_per_hour: error * HOUR_S })
}

impl ProcessHistory {
    /// The samples after the warm-up.
    fn after_warm_up(&self, warm_up: Duration) -> &[Sample] {
        &self.samples[self.samples.partition_point(|sample| sample.at < warm_up)..]
    }

    /// How long it was watched after the warm-up.
    pub(crate) fn watched(&self, warm_up: Duration) -> Duration {
        let after_warm_up = self.after_warm_up(warm_up);
        after_warm_up.last().zip(after_warm_up.first()).map_or(Duration::ZERO, |(last, first)| last.at - first.at)
    }

    fn trend_of(&self, warm_up: Duration, of: impl Fn(&Sample) -> u64) -> Option<Trend> {
        let points = self.after_warm_up(warm_up).iter().map(|sample| (sample.at.as_secs_f64(), of(sample) as f64));
        trend(&points.collect::<Vec<_>>())
    }

    pub(crate) fn memory(&self, warm_up: Duration) -> Option<Trend> {
        let middles: Vec<_> =
            self.middles(warm_up).into_iter().map(|(at, bytes)| (at.as_secs_f64(), bytes as f64)).collect();
        trend(&middles)
    }

    /// The median of the resident memory in each [`MIDDLE_OF`] after the warm-up, and its time. The incomplete rest is
    /// left out.
    pub(crate) fn middles(&self, warm_up: Duration) -> Vec<(Duration, u64)> {
        let window = |sample: &Sample| sample.at.as_secs() / MIDDLE_OF.as_secs();
        let windows = self.after_warm_up(warm_up).chunk_by(|one, next| window(one) == window(next));
        let mut middles: Vec<_> = windows
            .map(|samples| {
                let mut bytes: Vec<u64> = samples.iter().map(|sample| sample.resident_bytes).collect();
                bytes.sort_unstable();
                (MIDDLE_OF * u32::try_from(window(&samples[0])).unwrap_or(u32::MAX), bytes[bytes.len() / 2])
            })
            .collect();
        middles.pop();
        middles
    }

    pub(crate) fn descriptors(&self, warm_up: Duration) -> Option<Trend> {
        self.trend_of(warm_up, |sample| sample.descriptors)
    }
}

/// The number of a process's open descriptors; none if it has ended.
pub(crate) fn descriptors(process: u32) -> Option<u64> {
    Some(fs::read_dir(format!("/proc/{process}/fd")).ok()?.count() as u64)
}

/// Samples processes on request.
pub(crate) struct Vitals {
    /// The process of each running node.
    processes: Vec<Option<u32>>,
    lives: Vec<ProcessHistory>,
}

impl Vitals {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { processes: vec![None; nodes], lives: Vec::new() }
    }

    /// Sets the process of `node`.
    pub(crate) fn set_process(&mut self, node: usize, process: Option<u32>) {
        self.processes[node] = process;
    }

    /// The latest sample of each running process.
    pub(crate) fn newest(&self) -> Vec<(usize, Sample)> {
        let is_current = |life: &&ProcessHistory| self.processes[life.node] == Some(life.process);
        let lives = self.lives.iter().filter(is_current);
        let mut newest: Vec<_> = lives.filter_map(|life| Some((life.node, *life.samples.last()?))).collect();
        newest.sort_by_key(|(node, _)| *node);
        newest
    }

    /// All lives, in the order of their start.
    pub(crate) fn lives(&self) -> &[ProcessHistory] {
        &self.lives
    }

    /// Takes a sample of each process.
    pub(crate) fn look(&mut self) {
        for (node, process) in self.processes.iter().enumerate() {
            let Some((process, resident_bytes, descriptors)) =
                process.and_then(|process| Some((process, resident_bytes(process)?, descriptors(process)?)))
            else {
                continue;
            };
            let known = self.lives.iter().rposition(|life| life.process == process);
            let place = known.unwrap_or_else(|| {
                self.lives.push(ProcessHistory { node, process, began: Instant::now(), samples: Vec::new() });
                self.lives.len() - 1
            });
            let life = &mut self.lives[place];
            life.samples.push(Sample { at: life.began.elapsed(), resident_bytes, descriptors });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn life(samples: impl IntoIterator<Item = (u64, u64, u64)>) -> ProcessHistory {
        let sample =
            |(at, resident_bytes, descriptors)| Sample { at: Duration::from_secs(at), resident_bytes, descriptors };
        ProcessHistory {
            node: 0,
            process: 1,
            began: Instant::now(),
            samples: samples.into_iter().map(sample).collect(),
        }
    }

    #[test]
    fn a_leak_shows_as_a_slope_and_noise_does_not() {
        let leaking = life((0..360).map(|nth| (nth * 10, 50_000_000 + nth * 2_000, 40 + nth / 60)));
        let memory = leaking.memory(Duration::ZERO).expect("a line");
        assert!((memory.per_hour - 720_000.0).abs() < 1.0 && memory.error_per_hour < 1.0, "{memory:?}");
        assert!((1.4..1.5).contains(&memory.percent_per_hour()), "{memory:?}");
        assert!(leaking.descriptors(Duration::ZERO).expect("a line").per_hour > 5.0);
        let noisy = life((0..360).map(|nth| (nth * 10, 50_000_000 + nth * 7_919 % 1_000 * 100, 40 + nth * 31 % 7)));
        let memory = noisy.memory(Duration::ZERO).expect("a line");
        assert!(memory.percent_per_hour().abs() < 0.1 && memory.error_per_hour > 0.0, "{memory:?}");
    }

    #[test]
    fn what_comes_and_goes_is_no_leak_and_what_stays_beneath_it_is() {
        // Every fourth sample is half as much again, and rising.
        let spike = |nth: u64| if nth.is_multiple_of(4) { 25_000_000 + nth * 50_000 } else { 0 };
        let busy = life((0..360).map(|nth| (nth * 10, 50_000_000 + spike(nth), 40)));
        let memory = busy.memory(Duration::ZERO).expect("a line");
        assert!(memory.per_hour.abs() < 1.0, "{memory:?}");
        let leaking = life((0..360).map(|nth| (nth * 10, 50_000_000 + spike(nth) + nth * 2_000, 40)));
        let memory = leaking.memory(Duration::ZERO).expect("a line");
        assert!((700_000.0..740_000.0).contains(&memory.per_hour), "{memory:?}");
    }

    #[test]
    fn what_fills_up_during_the_warm_up_is_no_leak() {
        let filling = life((0..200).map(|nth| (nth * 10, 1_000_000 * nth.min(50), 40)));
        let warm_up = Duration::from_secs(500);
        assert!(filling.memory(Duration::ZERO).expect("a line").per_hour > 1_000_000.0);
        let memory = filling.memory(warm_up).expect("a line");
        assert!(memory.per_hour.abs() < 1e-3, "{memory:?}");
        assert_eq!(filling.watched(warm_up), Duration::from_secs(1490));
        assert_eq!(filling.memory(Duration::from_secs(1700)), None, "one makes no line");
        assert_eq!(filling.watched(Duration::from_secs(5000)), Duration::ZERO);
    }

    #[test]
    fn this_process_has_memory_and_descriptors_and_one_that_is_gone_has_none() {
        let own = std::process::id();
        assert!(resident_bytes(own) > Some(1 << 20));
        let before = descriptors(own).expect("it runs");
        let files: Vec<_> = (0..50).map(|_| fs::File::open("/dev/null").expect("a file")).collect();
        assert!(descriptors(own).expect("it runs") + 20 > before + 50, "other tests close a few meanwhile");
        drop(files);
        assert_eq!((resident_bytes(u32::MAX), descriptors(u32::MAX)), (None, None));
    }
}
