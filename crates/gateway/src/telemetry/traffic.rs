//! Counts the requests of one gateway by route, method, status and latency.
//!
//! This happens for every request, so it takes no lock and allocates nothing. Each thread mostly has its own set of
//! counters, and readers add them up. The labels are constants, so the number of counters is fixed.
//!
//! [`LogBudget`] limits the log lines of a failing cluster.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use jumpgate_types::api::Scope;

pub use super::counters::Gauge;
use super::counters::{SHARDS, shard_of_thread};
use super::redis::RedisTraffic;

/// The upper limits of the latency buckets in microseconds. The last bucket has none.
pub const LATENCY_BOUNDS_US: [u32; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000,
];
const BUCKETS: usize = LATENCY_BOUNDS_US.len() + 1;

/// Statuses with their own counters; all others share one.
const STATUSES: [u16; 28] = [
    101, 200, 201, 204, 206, 304, 307, 400, 401, 403, 404, 405, 408, 409, 412, 413, 415, 416, 421, 422, 426, 429, 431,
    500, 501, 503, 504, 507,
];
/// The counters for statuses: those above, all others, and requests whose client disconnected first.
const STATUS_PLACES: usize = STATUSES.len() + 2;

macro_rules! labels {
    ($(#[doc = $doc:literal])* $name:ident { $($(#[doc = $item_doc:literal])* $item:ident => $label:literal,)* }) => {
        $(#[doc = $doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[doc = $item_doc])* $item,)*
        }

        impl $name {
            /// All values.
            pub const ALL: &'static [Self] = &[$(Self::$item,)*];

            /// The label in metrics and logs.
            #[must_use]
            pub const fn label(self) -> &'static str {
                match self { $(Self::$item => $label,)* }
            }
        }
    };
}

labels! {
    /// The route of a request.
    Route {
        /// `/v1/kv/{key}`
        Kv => "kv",
        /// `/v1/kv`, `/v1/members/{key}`, `/v1/backup/…`
        List => "list",
        /// `/v1/batch`, `/v1/restore`, `/v1/merge`
        Batch => "batch",
        /// `/v1/feed`, `/v1/feed/sse`
        Feed => "feed",
        /// `/v1/files/…`
        Files => "files",
        /// `/v1/admin/…`
        Admin => "admin",
        /// `/v1/cluster`, `/v1/locate/…`
        Cluster => "cluster",
        /// `/healthz`, `/readyz`, `/readyz/copies`, `/leaderz`, `/servez`
        Health => "health",
        /// `/metrics`
        Metrics => "metrics",
        /// `/`
        Dashboard => "dashboard",
        /// A Redis client's command on keys.
        Redis => "redis",
        /// Any other command of a Redis client.
        RedisOther => "redis_other",
        /// Any other path.
        Other => "other",
    }
}

labels! {
    /// The method of a request.
    Verb {
        /// GET
        Get => "GET",
        /// HEAD
        Head => "HEAD",
        /// PUT
        Put => "PUT",
        /// POST
        Post => "POST",
        /// PATCH
        Patch => "PATCH",
        /// DELETE
        Delete => "DELETE",
        /// Any other.
        Other => "other",
    }
}

labels! {
    /// Why the node ended a client's feed.
    CutOff {
        /// The client read too slowly.
        TooSlow => "too_slow",
        /// The node missed changes.
        Interrupted => "interrupted",
        /// The node stops.
        ShuttingDown => "shutting_down",
        /// The missed changes could not be collected in time.
        CatchUp => "catch_up",
        /// The token was removed.
        Revoked => "revoked",
    }
}

impl Route {
    /// The route of a raw path.
    #[must_use]
    pub fn of(path: &str) -> Self {
        let Some((scope, rest)) = Scope::split(path) else {
            return match path {
                "/healthz" | "/readyz" | "/readyz/copies" | "/leaderz" | "/servez" => Self::Health,
                "/metrics" => Self::Metrics,
                "/" => Self::Dashboard,
                _ => Self::Other,
            };
        };
        let rest = &rest[1..];
        let first = rest.split_once('/').map_or(rest, |(first, _)| first);
        match first {
            "kv" if rest.len() == first.len() => Self::List,
            "kv" => Self::Kv,
            "members" | "held" | "search" | "backup" => Self::List,
            "batch" | "restore" | "merge" | "strings" => Self::Batch,
            "feed" => Self::Feed,
            "locate" => Self::Cluster,
            "list" if scope != Scope::Text => Self::List,
            _ if scope != Scope::Text => Self::Other,
            "files" => Self::Files,
            "admin" => Self::Admin,
            "cluster" | "limits" => Self::Cluster,
            _ => Self::Other,
        }
    }

    /// Whether the route reads or writes stored data.
    #[must_use]
    pub const fn is_data(self) -> bool {
        matches!(self, Self::Kv | Self::List | Self::Batch | Self::Files | Self::Redis)
    }

    /// Whether the request is a Redis client's.
    #[must_use]
    pub const fn is_redis(self) -> bool {
        matches!(self, Self::Redis | Self::RedisOther)
    }
}

impl Verb {
    /// The verb of a method.
    #[must_use]
    pub fn of(method: &str) -> Self {
        match method {
            "GET" => Self::Get,
            "HEAD" => Self::Head,
            "PUT" => Self::Put,
            "POST" => Self::Post,
            "PATCH" => Self::Patch,
            "DELETE" => Self::Delete,
            _ => Self::Other,
        }
    }

    /// Whether the method changes something.
    #[must_use]
    pub const fn is_write(self) -> bool {
        matches!(self, Self::Put | Self::Post | Self::Patch | Self::Delete)
    }
}

/// A distribution of latencies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    /// The count of each bucket, not cumulative.
    pub counts: [u64; BUCKETS],
    /// The sum in nanoseconds.
    pub sum_ns: u64,
}

impl Latencies {
    /// The number of requests.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(count, more)| *count += more);
        self.sum_ns += other.sum_ns;
    }
}

/// One set of counters. Aligned so that two sets never share a cache line.
#[repr(align(128))]
#[derive(Debug)]
struct Shard {
    /// By route, verb and status.
    requests: Box<[AtomicU64]>,
    /// By route, reads before writes: the buckets, then the sum in nanoseconds.
    latencies: Box<[AtomicU64]>,
    in_flight: AtomicI64,
}

impl Default for Shard {
    fn default() -> Self {
        let zeros = |count| (0..count).map(|_| AtomicU64::new(0)).collect();
        Self {
            requests: zeros(Route::ALL.len() * Verb::ALL.len() * STATUS_PLACES),
            latencies: zeros(Route::ALL.len() * 2 * (BUCKETS + 1)),
            in_flight: AtomicI64::new(0),
        }
    }
}

/// The requests of one gateway.
#[derive(Debug, Default)]
pub struct Traffic {
    shards: [Shard; SHARDS],
    /// Open connections.
    pub connections: Gauge,
    /// Connections refused at the limit.
    pub connections_refused: Gauge,
    /// Accepted connections.
    pub connections_accepted: Gauge,
    /// Clients of the feed.
    pub viewers: Gauge,
    /// All clients of the feed so far.
    pub viewers_begun: Gauge,
    /// Requests slower than the log's threshold.
    pub slow_requests: Gauge,
    /// What Redis clients do.
    pub redis: RedisTraffic,
    cut_off: [Gauge; CutOff::ALL.len()],
}

thread_local! {
    static LAST_ID: Cell<u64> = Cell::new(rand::random());
}

/// An id for a request without one. Each thread counts from a random start, so ids differ.
#[must_use]
pub fn next_request_id() -> u64 {
    LAST_ID.with(|last| {
        last.set(last.get().wrapping_add(1));
        last.get()
    })
}

impl Traffic {
    fn shard(&self) -> &Shard {
        &self.shards[shard_of_thread()]
    }

    /// Counts a new request.
    pub fn on_request(&self) {
        self.shard().in_flight.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an answer, or a client that disconnected before it (`None`).
    pub fn on_answer(&self, route: Route, verb: Verb, status: Option<u16>, took: Duration) {
        self.shard().in_flight.fetch_sub(1, Ordering::Relaxed);
        self.on_answers(route, verb, status, took, 1);
    }

    /// Counts `count` answers that are alike, for requests that [`Traffic::on_request`] hasn't counted.
    pub fn on_answers(&self, route: Route, verb: Verb, status: Option<u16>, took: Duration, count: u64) {
        let shard = self.shard();
        let place =
            status.map_or(STATUS_PLACES - 1, |status| STATUSES.binary_search(&status).unwrap_or(STATUSES.len()));
        let row = route as usize * Verb::ALL.len() + verb as usize;
        shard.requests[row * STATUS_PLACES + place].fetch_add(count, Ordering::Relaxed);
        let took_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        // Most answers are in the first buckets.
        let bucket = LATENCY_BOUNDS_US.iter().take_while(|bound| u64::from(**bound) < took_ns / 1000).count();
        let row = (route as usize * 2 + usize::from(verb.is_write())) * (BUCKETS + 1);
        shard.latencies[row + bucket].fetch_add(count, Ordering::Relaxed);
        shard.latencies[row + BUCKETS].fetch_add(took_ns.saturating_mul(count), Ordering::Relaxed);
    }

    /// Counts a feed that the node ended.
    pub fn on_cut_off(&self, why: CutOff) {
        self.cut_off[why as usize].add();
    }

    /// The feeds that the node ended, by reason.
    pub fn cut_off(&self) -> impl Iterator<Item = (CutOff, u64)> {
        CutOff::ALL.iter().zip(&self.cut_off).map(|(why, count)| (*why, count.value()))
    }

    /// Requests under way.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        let sum: i64 = self.shards.iter().map(|shard| shard.in_flight.load(Ordering::Relaxed)).sum();
        // A request may end on another thread than it began on, so the sum may be negative for a moment.
        u64::try_from(sum).unwrap_or(0)
    }

    /// The number of requests for each combination of labels that occurred.
    #[must_use]
    pub fn requests(&self) -> Vec<(Route, Verb, &'static str, u64)> {
        let mut all = Vec::new();
        for route in Route::ALL {
            for verb in Verb::ALL {
                let row = (*route as usize * Verb::ALL.len() + *verb as usize) * STATUS_PLACES;
                for place in 0..STATUS_PLACES {
                    let counts = self.shards.iter().map(|shard| shard.requests[row + place].load(Ordering::Relaxed));
                    match counts.sum() {
                        0 => {}
                        count => all.push((*route, *verb, status_label(place), count)),
                    }
                }
            }
        }
        all
    }

    /// Answers with a status of 500 and above.
    #[must_use]
    pub fn failed(&self) -> u64 {
        let failures =
            self.requests().into_iter().filter(|(route, _, status, _)| route.is_data() && status.starts_with('5'));
        failures.map(|(_, _, _, count)| count).sum()
    }

    /// The latencies of a route's reads or writes.
    #[must_use]
    pub fn latencies(&self, route: Route, writes: bool) -> Latencies {
        let row = (route as usize * 2 + usize::from(writes)) * (BUCKETS + 1);
        let mut sum = Latencies::default();
        for shard in &self.shards {
            let numbers = &shard.latencies[row..row + BUCKETS + 1];
            let mut part = Latencies { sum_ns: numbers[BUCKETS].load(Ordering::Relaxed), ..Latencies::default() };
            part.counts.iter_mut().zip(numbers).for_each(|(count, number)| *count = number.load(Ordering::Relaxed));
            sum.add(&part);
        }
        sum
    }

    /// The latencies of all routes with stored data.
    #[must_use]
    pub fn data_latencies(&self, writes: bool) -> Latencies {
        let mut sum = Latencies::default();
        Route::ALL.iter().filter(|route| route.is_data()).for_each(|route| sum.add(&self.latencies(*route, writes)));
        sum
    }
}

/// The label of a status.
fn status_label(place: usize) -> &'static str {
    const LABELS: [&str; STATUS_PLACES] = [
        "101", "200", "201", "204", "206", "304", "307", "400", "401", "403", "404", "405", "408", "409", "412", "413",
        "415", "416", "421", "422", "426", "429", "431", "500", "501", "503", "504", "507", "other", "gone",
    ];
    LABELS[place]
}

/// Limits the log lines about repeated problems.
#[derive(Debug, Default)]
pub struct LogBudget {
    second: AtomicU64,
    used: AtomicU64,
    withheld: AtomicU64,
}

impl LogBudget {
    /// Lines per second.
    const LINES_PER_SECOND: u64 = 5;

    /// Whether a line may be written in second `now_s` of any clock. Returns how many were suppressed before it.
    pub fn allow(&self, now_s: u64) -> Option<u64> {
        if self.second.swap(now_s, Ordering::Relaxed) != now_s {
            self.used.store(0, Ordering::Relaxed);
        }
        if self.used.fetch_add(1, Ordering::Relaxed) < Self::LINES_PER_SECOND {
            return Some(self.withheld.swap(0, Ordering::Relaxed));
        }
        self.withheld.fetch_add(1, Ordering::Relaxed);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_have_routes() {
        let cases = [
            ("/v1/kv/a", Route::Kv),
            ("/v1/kv/", Route::Kv),
            ("/v1/kv", Route::List),
            ("/v1/kvx", Route::Other),
            ("/v1/db/3/kv/a", Route::Kv),
            ("/v1/binary/feed", Route::Feed),
            ("/v1/db/3/admin", Route::Other),
            ("/v1/feed/sse", Route::Feed),
            ("/v1/cluster", Route::Cluster),
            ("/v1/cluster/map", Route::Cluster),
            ("/v1/admin/nodes/n1/add", Route::Admin),
            ("/v1/files/a/b", Route::Files),
            ("/readyz", Route::Health),
            ("/readyz/copies", Route::Health),
            ("/", Route::Dashboard),
            ("/wp-login.php", Route::Other),
        ];
        for (path, route) in cases {
            assert_eq!(Route::of(path), route, "{path}");
        }
    }

    #[test]
    fn request_counts_of_many_threads_are_summed() {
        let traffic = Traffic::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * SHARDS {
                scope.spawn(|| {
                    traffic.on_request();
                    traffic.on_answer(Route::Kv, Verb::Put, Some(201), Duration::from_micros(100));
                    traffic.on_request();
                    traffic.on_answer(Route::Kv, Verb::Get, Some(299), Duration::from_millis(11));
                    traffic.on_request();
                });
            }
        });
        let threads = 2 * SHARDS as u64;
        assert_eq!(traffic.in_flight(), threads);
        let rows = [(Route::Kv, Verb::Get, "other", threads), (Route::Kv, Verb::Put, "201", threads)];
        assert_eq!(traffic.requests(), rows);
        let writes = traffic.latencies(Route::Kv, true);
        assert_eq!((writes.counts[0], writes.count(), writes.sum_ns), (threads, threads, threads * 100_000));
        assert_eq!(traffic.data_latencies(false).counts[7], threads, "above 10 ms, up to 25 ms");
        traffic.on_answer(Route::List, Verb::Get, None, Duration::from_secs(60));
        assert_eq!(traffic.requests().last(), Some(&(Route::List, Verb::Get, "gone", 1)));
        assert_eq!(traffic.latencies(Route::List, false).counts[BUCKETS - 1], 1);
    }

    #[test]
    fn every_status_has_its_own_label() {
        assert!(STATUSES.is_sorted(), "they are searched");
        for (place, status) in STATUSES.iter().enumerate() {
            assert_eq!(status_label(place), status.to_string());
        }
    }

    #[test]
    fn a_flood_of_failures_is_a_few_lines_a_second_that_count_the_rest() {
        let budget = LogBudget::default();
        let allowed: Vec<_> = (0..20).filter_map(|_| budget.allow(7)).collect();
        assert_eq!(allowed, [0; LogBudget::LINES_PER_SECOND as usize]);
        assert_eq!((budget.allow(8), budget.allow(8)), (Some(15), Some(0)));
    }

    #[test]
    fn request_ids_differ() {
        let ids: std::collections::BTreeSet<u64> = (0..100).map(|_| next_request_id()).collect();
        assert_eq!(ids.len(), 100);
    }
}
