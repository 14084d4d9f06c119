//! `jumpgate bench`: puts load on a running cluster and measures its answers.
//!
//! The command stores the keys first, so that reads find values. Then several connections send requests, one at a time
//! each, in a closed or an open loop (`load` explains both). A closed loop shows how many requests a cluster can
//! answer. An open loop shows how long answers take under a load that doesn't wait for them, like that of real users.
//!
//! It uses the client that programs use ([`jumpgate_client::client`]). So writes have idempotency keys, and retries count within
//! the time of their request. HTTP/1.1 requests are not pipelined; `--batch` sends many operations at once.
//!
//! | file | what it holds |
//! |---|---|
//! | `mod` | the command: preparing, running, the progress line, the viewers |
//! | `load` | the connections, their schedule, and the results of each |
//! | `redis_client` | the same load for any server that speaks Redis' protocol |
//! | `report` | the table and the JSON |

mod load;
mod redis_client;
mod report;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use jumpgate_client::client::Client;
use jumpgate_types::base::limits;
use load::{Pace, Results, Run, Store, Work};
use redis_client::RedisOptions;
use report::{Report, Settings, Viewers, time};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::output::{Output, note, one_line};
use super::signals::Signals;
use super::target::duration;
use super::{Failure, Target};

/// How often the progress line is updated.
const TICK: Duration = Duration::from_millis(250);
/// How long viewers may take to receive what the run wrote.
const VIEWERS_CATCH_UP: Duration = Duration::from_secs(5);
/// How often that is checked.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The arguments of `bench`.
#[derive(Debug, Args)]
#[command(after_help = "\
By default a connection sends its next request after the last answer (closed loop). That finds the highest throughput, but its
times are those of a cluster that is never overloaded. With --rate requests are sent when they are due (open loop), and their
time counts from then, however late they were sent. That is the time that users wait. Compare clusters at the same rate, well
below the throughput of the closed loop.

The keys below the prefix are written and stay there. Reads and writes choose among them evenly. The exit code is 1 if an
operation failed. Ctrl-C ends the run early, with its report.

Examples:
  jumpgate bench                                        ten seconds, half reads, 32 connections
  jumpgate bench --read 0.95 --size 4096 --duration 1m
  jumpgate bench --rate 2000 --read 0.9                 the times at 2000 operations a second
  jumpgate bench --batch 64 --read 0                    64 writes in each request
  jumpgate bench --viewers 100 --read 0                 what the feed costs
  jumpgate bench --redis redis://127.0.0.1:7461         GET and SET at the standalone port
  jumpgate bench --redis redis://127.0.0.1:6379 --wait  the same load for a Redis with a replica
  jumpgate bench --redis redis://127.0.0.1:7461 --command 'HSET users __key__ __value__'
  jumpgate bench --count 100000 --json | jq .all.p99_us")]
pub struct Bench {
    /// Share of reads, 0 to 1; the rest are writes
    #[arg(long, value_name = "SHARE", default_value = "0.5", value_parser = share)]
    pub read: f64,
    /// Bytes of each value
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u32).range(0..=8_388_608))]
    pub size: u32,
    /// Number of keys
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub keys: u64,
    /// The start of all keys
    #[arg(long, value_name = "TEXT", default_value = "bench/", value_parser = prefix)]
    pub prefix: String,
    /// Don't store the keys first; reads may find nothing
    #[arg(long)]
    pub unprepared: bool,
    /// Connections, each with one request at a time
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub connections: u16,
    /// Spread the connections over all gateways; otherwise all use the first
    #[arg(long)]
    pub spread: bool,
    /// How long to run; 10s by default, unless --count is given
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub duration: Option<Duration>,
    /// Stop after this many operations
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// Open loop: send this many operations a second, whether or not earlier ones are answered
    #[arg(long, value_name = "N", value_parser = rate)]
    pub rate: Option<f64>,
    /// Operations in one request
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=limits::BATCH_OPS_MAX as u64))]
    pub batch: u64,
    /// Clients that watch all changes of these keys during the run
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=4096))]
    pub viewers: u16,
    /// Seed for random choices; the same seed asks for the same keys
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
    /// Another protocol, and perhaps another store.
    #[command(flatten)]
    redis: RedisOptions,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

fn share(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        _ => Err("it must be from 0 (writes only) to 1 (reads only)".to_owned()),
    }
}

fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate.is_finite() && rate >= 0.001 => Ok(rate),
        _ => Err("it must be a number of operations a second".to_owned()),
    }
}

fn prefix(text: &str) -> Result<String, String> {
    load::check_prefix(text).map(|()| text.to_owned())
}

impl Bench {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let work = self.work();
        let mut stores = self.stores().await?;
        if !self.unprepared && !self.redis.has_command() {
            self.prepare(&mut stores[0], &work).await?;
        }
        let viewers = match &stores[0] {
            Store::Http(client) => Watching::start(client, &work.prefix, usize::from(self.viewers)).await?,
            Store::Redis(_) => None,
        };
        let stop = CancellationToken::new();
        let mut run = Run::start(stores, &work, self.pace(), stop.clone());
        self.follow(&mut run, &stop).await?;
        let (results, elapsed) = (run.results(), run.elapsed());
        let viewers = match viewers {
            Some(viewers) => Some(viewers.finish(results.writes.done).await),
            None => None,
        };
        self.report(&results, elapsed, stop.is_cancelled(), viewers)
    }

    fn work(&self) -> Work {
        Work {
            prefix: self.prefix.clone(),
            keys: self.keys,
            size: self.size as usize,
            reads_per_million: (self.read * 1e6).round() as u32,
            batch: self.batch,
            seed: self.seed,
        }
    }

    /// The pace in requests. The arguments count operations.
    fn pace(&self) -> Pace {
        let default = self.count.is_none().then_some(Duration::from_secs(10));
        Pace {
            requests: self.count.map_or(u64::MAX, |count| count.div_ceil(self.batch)),
            duration: self.duration.or(default),
            rate: self.rate.map(|rate| rate / self.batch as f64),
        }
    }

    /// One client for each connection.
    async fn stores(&self) -> Result<Vec<Store>, Failure> {
        if let Some(clients) = self.redis.clients(self.connections, self.target.timeout).await? {
            return Ok(clients.into_iter().map(Store::Redis).collect());
        }
        let (mut gateways, credentials) = (self.target.gateways(), self.target.credentials()?);
        let mut clients = Vec::new();
        for _ in 0..self.connections {
            clients.push(Store::Http(self.target.client_of(gateways.clone(), &credentials)?));
            if self.spread {
                gateways.rotate_left(1);
            }
        }
        Ok(clients)
    }

    async fn prepare(&self, store: &mut Store, work: &Work) -> Result<(), Failure> {
        if let Store::Http(client) = store {
            // If no gateway answers, this gives the same error as every command.
            client.status().await?;
        }
        let bar = ProgressBar::new(work.keys);
        bar.set_style(style("storing keys {bar:30} {pos} of {len}"));
        let stored = load::prepare(store, work, |more| bar.inc(more)).await;
        bar.finish_and_clear();
        stored.map_err(|reason| Failure::Failed(format!("the keys could not be stored: {reason}")))
    }

    /// Shows the progress until the run ends or is stopped.
    async fn follow(&self, run: &mut Run, stop: &CancellationToken) -> Result<(), Failure> {
        let mut signals = Signals::new()?;
        let bar = ProgressBar::new_spinner();
        bar.set_style(style("{spinner} {elapsed} {msg}"));
        let mut before = Results::default();
        let mut since = Instant::now();
        loop {
            tokio::select! {
                () = run.ended() => break,
                () = signals.next() => stop.cancel(),
                () = tokio::time::sleep(TICK) => {
                    let now = run.results();
                    bar.set_message(progress(&before, &now, since.elapsed()));
                    bar.tick();
                    (before, since) = (now, Instant::now());
                }
            }
        }
        bar.finish_and_clear();
        Ok(())
    }

    fn report(
        &self,
        results: &Results,
        elapsed: Duration,
        ended: bool,
        viewers: Option<Viewers>,
    ) -> Result<(), Failure> {
        let settings = Settings {
            rate: self.rate,
            connections: usize::from(self.connections),
            batch: self.batch,
            value_bytes: self.size as usize,
        };
        let report = Report::new(settings, results, elapsed, self.not_sent(results, elapsed, ended), viewers);
        let text = match self.json {
            true => serde_json::to_string_pretty(&report).map_err(|error| Failure::Failed(error.to_string()))? + "\n",
            false => report.text(),
        };
        let mut output = Output::new();
        let told = output.bytes(text.as_bytes()).and_then(|()| output.flush());
        results.reasons.iter().for_each(|reason| note(&one_line(reason)));
        match results.failed() {
            0 => told,
            failed => Err(Failure::Failed(format!("{failed} of {} operations failed", failed + results.done()))),
        }
    }

    /// Requests of an open loop that were due and not sent.
    fn not_sent(&self, results: &Results, elapsed: Duration, ended: bool) -> Option<u64> {
        let Pace { requests, duration, rate } = self.pace();
        let rate = rate?;
        let lasted = if ended { elapsed } else { duration.unwrap_or(elapsed) };
        let due = ((lasted.as_secs_f64() * rate).ceil() as u64).min(requests);
        Some(due.saturating_sub((results.done() + results.failed()) / self.batch))
    }
}

/// The progress since the line was last updated.
fn progress(before: &Results, now: &Results, since: Duration) -> String {
    let rate = (now.done() - before.done()) as f64 / since.as_secs_f64().max(0.001);
    let p99 = time(now.times().value_at_quantile(0.99));
    let failed = match now.failed() {
        0 => String::new(),
        failed => format!(", {failed} failed"),
    };
    format!("{} operations, {rate:.0}/s, p99 {p99}{failed}", now.done())
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is a constant")
}

/// Viewers of the feed that count the events they receive.
struct Watching {
    counts: Vec<Arc<AtomicU64>>,
    tasks: JoinSet<()>,
}

impl Watching {
    /// Opens this many feeds; none for 0.
    async fn start(client: &Client, prefix: &str, viewers: usize) -> Result<Option<Self>, Failure> {
        let mut watching = Self { counts: Vec::new(), tasks: JoinSet::new() };
        for _ in 0..viewers {
            let mut feed = client.watch(prefix, false, None).await?;
            // After `live`, a feed delivers every change.
            while feed.next().await?.kind != "live" {}
            let count = Arc::new(AtomicU64::new(0));
            watching.counts.push(Arc::clone(&count));
            watching.tasks.spawn(async move {
                while let Ok(event) = feed.next().await {
                    count.fetch_add(u64::from(event.key.is_some()), Ordering::Relaxed);
                }
            });
        }
        Ok((viewers > 0).then_some(watching))
    }

    /// Waits until each viewer has received `written` changes, for a while. Returns what they received.
    async fn finish(mut self, written: u64) -> Viewers {
        let begin = Instant::now();
        let fewest = |counts: &[Arc<AtomicU64>]| counts.iter().map(|count| count.load(Ordering::Relaxed)).min();
        while fewest(&self.counts) < Some(written) && begin.elapsed() < VIEWERS_CATCH_UP {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let mut ended = 0;
        while self.tasks.try_join_next().is_some() {
            ended += 1;
        }
        Viewers {
            viewers: self.counts.len(),
            events: self.counts.iter().map(|count| count.load(Ordering::Relaxed)).sum(),
            fewest: fewest(&self.counts).unwrap_or(0),
            ended,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        bench: Bench,
    }

    fn bench(arguments: &[&str]) -> Bench {
        Line::parse_from([&["bench"], arguments].concat()).bench
    }

    #[test]
    fn operations_are_asked_for_and_requests_are_sent() {
        let pace = bench(&["--batch", "64", "--count", "100", "--rate", "640"]).pace();
        assert_eq!((pace.requests, pace.duration, pace.rate), (2, None, Some(10.0)));
        let pace = bench(&[]).pace();
        assert_eq!((pace.requests, pace.duration, pace.rate), (u64::MAX, Some(Duration::from_secs(10)), None));
        assert_eq!(bench(&["--read", "0.95"]).work().reads_per_million, 950_000);
    }

    #[test]
    fn open_loop_counts_requests_that_were_due_and_not_sent() {
        let mut results = Results::default();
        (results.reads.done, results.writes.failed) = (6, 1);
        let owed = |arguments: &[&str], ended| bench(arguments).not_sent(&results, Duration::from_secs(3), ended);
        assert_eq!(owed(&["--rate", "5", "--duration", "2s"], false), Some(3));
        assert_eq!(owed(&["--rate", "5", "--duration", "10s"], true), Some(8), "it was ended after 3 s");
        assert_eq!(owed(&["--rate", "5", "--count", "7"], false), Some(0));
        assert_eq!(owed(&[], false), None);
    }

    #[test]
    fn invalid_bench_arguments_are_refused() {
        for arguments in [["--read", "1.5"], ["--rate", "0"], ["--rate", "inf"], ["--batch", "0"], ["--batch", "1001"]]
        {
            assert!(Line::try_parse_from([&["bench"], &arguments[..]].concat()).is_err(), "{arguments:?}");
        }
        let long = "x".repeat(limits::KEY_BYTES_MAX - 5);
        assert!(Line::try_parse_from(["bench", "--prefix", &long]).is_err());
    }
}
