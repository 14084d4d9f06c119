//! The metrics of a node, grouped by plane.
//!
//! Most metrics are read directly. The control core's metrics are requested from its thread. If that doesn't answer in
//! time, the others are shown without them, because metrics matter most while something hangs.

mod journal;
mod layout;
mod reasons;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jumpgate_core::node::ControlEvent;
use jumpgate_gateway::service::Core as _;
use jumpgate_gateway::telemetry::metrics::{Family, Labels, MetricsSource, exposition};
use jumpgate_gateway::telemetry::process;
use jumpgate_gateway::telemetry::traffic::{LATENCY_BOUNDS_US, Route, Traffic};
use jumpgate_gateway::{Guard, Tls};
use jumpgate_types::api::{ClusterStatus, NodeStatus, Role};
use jumpgate_types::base::{Options, pem};
use reasons::{PULSE_REASONS, STREAM_REASONS};

use super::steering::NodeSteering;
use super::streams::{PeerStreams, Trust};
use crate::logging::lines_dropped;
use crate::net::Counters;
use crate::runtime::{ControlCounts, Engine, EventSink};

/// How long the control core may take to answer.
const CONTROL_TIMEOUT: Duration = Duration::from_millis(500);

/// Every role, in order.
const ROLES: [Role; 5] = [Role::Starting, Role::Learner, Role::Follower, Role::Candidate, Role::Leader];

/// Counts the cluster's events.
#[derive(Debug, Default)]
pub(super) struct Tally {
    leaders: AtomicU64,
    downs: AtomicU64,
    ups: AtomicU64,
}

impl Tally {
    /// Counts events and passes them on to `events`.
    pub(super) fn counting(self: &Arc<Self>, events: EventSink) -> EventSink {
        let tally = Arc::clone(self);
        Arc::new(move |event, options: &Options| {
            let counted = match event {
                ControlEvent::Leader { .. } => Some(&tally.leaders),
                ControlEvent::NodeDown { .. } => Some(&tally.downs),
                ControlEvent::NodeUp { .. } => Some(&tally.ups),
                _ => None,
            };
            if let Some(counted) = counted {
                counted.fetch_add(1, Ordering::Relaxed);
            }
            events(event, options);
        })
    }
}

/// The sources of the metrics.
pub(super) struct Numbers {
    pub engine: Arc<Engine>,
    pub counters: Arc<Counters>,
    pub traffic: Arc<Traffic>,
    pub guard: Arc<Guard>,
    pub tally: Arc<Tally>,
    pub links: Arc<PeerStreams>,
    /// The nodes' names by slot.
    pub names: Vec<String>,
    pub steering: Arc<NodeSteering>,
    pub tls: Option<Arc<Tls>>,
    pub trust: Trust,
}

impl Numbers {
    /// Collects the metrics for each request.
    pub(super) fn source(self) -> MetricsSource {
        let numbers = Arc::new(self);
        MetricsSource::new(move || {
            let numbers = Arc::clone(&numbers);
            async move { exposition(&numbers.families().await) }
        })
    }

    async fn families(&self) -> Vec<Family> {
        let asked = async { (self.engine.counts().await, (self.engine.status().await, self.engine.layout().await)) };
        let (counts, statuses) = tokio::time::timeout(CONTROL_TIMEOUT, asked).await.ok().unzip();
        let (status, zones) = statuses.unzip();
        let mut families = self.about(status.as_ref());
        families.push(self.rivals());
        families.extend(self.gateway());
        families.extend(self.redis());
        families.extend(self.feed());
        families.extend(self.sockets());
        families.extend(self.consensus(status.as_ref(), counts.as_ref()));
        families.extend(pulse(status.as_ref()));
        families.extend(self.data(status.as_ref()));
        families.extend(self.dropped_keys(status.as_ref()));
        families.extend(self.copies());
        families.extend(layout::families(zones.flatten().as_ref()));
        families.extend(journal::families(&self.engine.journal(), &self.names[self.engine.node().slot.index()]));
        // Omitted if the core didn't answer: zeros would look like a restart.
        families.extend(counts.map(|counts| self.refusals(counts)));
        families.push(self.certificates());
        families.extend(process::families());
        families
    }

    fn rivals(&self) -> Family {
        let mut family = Family::gauge(
            "jumpgate_rival_cluster",
            "Another cluster on the same nodes, with data of its own; always 1.",
        );
        let clusters = self.engine.rivals();
        let Some((own, rivals)) = clusters.split_first() else { return family };
        for rival in rivals {
            let labels = vec![
                ("own", own.cluster_id.clone().into()),
                ("own_nodes", own.nodes.join(",").into()),
                ("rival", rival.cluster_id.clone().into()),
                ("rival_nodes", rival.nodes.join(",").into()),
            ];
            family = family.with(labels, 1);
        }
        family
    }

    fn about(&self, status: Option<&ClusterStatus>) -> Vec<Family> {
        let health = self.engine.health();
        let text = |value: &str| value.to_owned().into();
        let labels = |status: &ClusterStatus| {
            let version = env!("CARGO_PKG_VERSION").into();
            vec![("version", version), ("cluster", text(&status.name)), ("node", text(&status.node))]
        };
        let info = Family::gauge("jumpgate_info", "Which program this is, of which node of which cluster; always 1.");
        let cluster = Family::gauge("jumpgate_cluster", "Which cluster the node belongs to; always 1.");
        let known = status.map(|status| status.cluster_id.as_str()).filter(|id| !id.is_empty());
        vec![
            status.map_or(info.clone(), |status| info.with(labels(status), 1)),
            known.map_or(cluster.clone(), |id| cluster.with(vec![("id", text(id))], 1)),
            Family::gauge("jumpgate_alive", "Whether the control thread of the node makes progress.")
                .of(Some(health.alive)),
            Family::gauge("jumpgate_ready", "Whether the node can serve.").of(Some(health.ready)),
            Family::counter(
                "jumpgate_log_lines_dropped_total",
                "Log lines that were dropped because the reader was too slow.",
            )
            .of(Some(lines_dropped())),
        ]
    }

    /// A chain ends with its first certificate that expires. A file of authorities is good until its last one does.
    fn certificates(&self) -> Family {
        let ends =
            |(chain, authorities): (&[u8], &[u8])| [pem::expiries(chain).min(), pem::expiries(authorities).max()];
        let of_gateway = self.tls.as_ref().map(|tls| ends(tls.identity().public_pems()));
        let of_streams = match &self.trust {
            Trust::Certificates(identities) => Some(ends(identities.borrow().public_pems())),
            Trust::Secrets(_) => None,
        };
        let family = Family::gauge(
            "jumpgate_certificate_expiry_timestamp_seconds",
            "When a certificate in use expires, by the setting that names its file.",
        );
        let settings = ["security.tls_cert", "security.tls_authority", "stream.certificate", "stream.authority"];
        let known = [of_gateway, of_streams].into_iter().flat_map(Option::unwrap_or_default).zip(settings);
        let of_clients = self.tls.as_ref().and_then(|tls| pem::expiries(&tls.identity().client_authority()?.pem).max());
        known
            .chain([(of_clients, "security.tls_client_authority")])
            .filter_map(|(end, setting)| Some((end?, setting)))
            .fold(family, |family, (end, setting)| family.with(vec![("setting", setting.into())], end))
    }

    fn gateway(&self) -> Vec<Family> {
        let traffic = &self.traffic;
        let mut requests = Family::counter(
            "jumpgate_http_requests_total",
            "Requests by route, method and status; gone: the connection ended before the answer.",
        );
        for (route, verb, status, count) in traffic.requests().into_iter().filter(|(route, ..)| !route.is_redis()) {
            let labels =
                vec![("route", route.label().into()), ("method", verb.label().into()), ("status", status.into())];
            requests = requests.with(labels, count);
        }
        let mut latencies = Family::histogram(
            "jumpgate_http_request_duration_seconds",
            "Time from the headers of a request to the headers of its answer, by route.",
        );
        let bounds = LATENCY_BOUNDS_US.map(|bound| f64::from(bound) / 1e6);
        for route in Route::ALL.iter().filter(|route| !route.is_redis()) {
            for (writes, word) in [(false, "read"), (true, "write")] {
                let taken = traffic.latencies(*route, writes);
                // The most important series exist from the start.
                if taken.count() > 0 || *route == Route::Kv {
                    let labels = vec![("route", route.label().into()), ("kind", word.into())];
                    latencies = latencies.with_buckets(&labels, &bounds, &taken.counts, taken.sum_ns as f64 / 1e9);
                }
            }
        }
        vec![
            requests,
            latencies,
            Family::gauge("jumpgate_http_requests_in_flight", "Requests that are under way.")
                .of(Some(traffic.in_flight())),
            Family::counter(
                "jumpgate_http_slow_requests_total",
                "Requests that took longer than [gateway] slow_request.",
            )
            .of(Some(traffic.slow_requests.value())),
            Family::gauge("jumpgate_client_connections", "Connections of clients that are open.")
                .of(Some(traffic.connections.value())),
            Family::counter("jumpgate_client_connections_accepted_total", "Connections of clients that were accepted.")
                .of(Some(traffic.connections_accepted.value())),
            Family::counter(
                "jumpgate_client_connections_refused_total",
                "Connections of clients that were refused at the connection limit.",
            )
            .of(Some(traffic.connections_refused.value())),
            self.clients_refused(),
        ]
    }

    /// Commands of Redis clients.
    fn redis(&self) -> Vec<Family> {
        let traffic = &self.traffic;
        let mut counts: BTreeMap<(&'static str, &'static str), u64> = BTreeMap::new();
        for (route, verb, status, count) in traffic.requests().into_iter().filter(|(route, ..)| route.is_redis()) {
            let kind = match route {
                Route::Redis if verb.is_write() => "write",
                Route::Redis => "read",
                _ => "other",
            };
            let result = match status.as_bytes() {
                [b'2', ..] => "done",
                [b'5', ..] => "failed",
                _ => "refused",
            };
            *counts.entry((kind, result)).or_default() += count;
        }
        let commands = Family::counter(
            "jumpgate_redis_commands_total",
            "Commands of Redis clients by kind and result: done, refused (a mistake of the client) or failed.",
        );
        let commands = counts.into_iter().fold(commands, |family, ((kind, result), count)| {
            family.with(vec![("kind", kind.into()), ("result", result.into())], count)
        });
        let latencies = Family::histogram(
            "jumpgate_redis_command_duration_seconds",
            "Time from a Redis client's command to its answer, for commands on keys.",
        );
        let bounds = LATENCY_BOUNDS_US.map(|bound| f64::from(bound) / 1e6);
        let latencies = [(false, "read"), (true, "write")].into_iter().fold(latencies, |family, (writes, kind)| {
            let taken = traffic.latencies(Route::Redis, writes);
            family.with_buckets(&vec![("kind", kind.into())], &bounds, &taken.counts, taken.sum_ns as f64 / 1e9)
        });
        let (lookups, pubsub) = (traffic.redis.lookups(), &traffic.redis.pubsub);
        vec![
            commands,
            latencies,
            Family::counter("jumpgate_redis_keyspace_hits_total", "Keys that Redis clients have read and found.")
                .of(Some(lookups.hits)),
            Family::counter("jumpgate_redis_keyspace_misses_total", "Keys that Redis clients have read and not found.")
                .of(Some(lookups.misses)),
            Family::counter(
                "jumpgate_redis_split_transactions_total",
                "Transactions over several hash tags that ran command by command, and so were not atomic.",
            )
            .of(Some(traffic.redis.split_transactions.value())),
            Family::gauge("jumpgate_redis_subscribers", "Redis clients that subscribe to a channel or pattern.")
                .of(Some(pubsub.subscribers.value())),
            Family::gauge("jumpgate_redis_subscriptions", "Their channels and patterns.")
                .of(Some(pubsub.subscriptions.value())),
            Family::counter("jumpgate_redis_messages_total", "Messages that were queued for a subscriber.")
                .of(Some(pubsub.messages.value())),
            Family::counter("jumpgate_redis_subscribers_cut_total", "Subscribers that were disconnected.")
                .with(vec![("reason", "too_slow".into())], pubsub.cut_too_slow.value())
                .with(vec![("reason", "gap".into())], pubsub.cut_at_gap.value()),
        ]
    }

    /// Requests refused for their token, by reason.
    fn clients_refused(&self) -> Family {
        let refused =
            Family::counter("jumpgate_clients_refused_total", "Requests of clients that were refused for their token.");
        self.guard
            .refused()
            .fold(refused, |family, (reason, count)| family.with(vec![("reason", reason.into())], count))
    }

    fn feed(&self) -> Vec<Family> {
        let traffic = &self.traffic;
        let cut_off = Family::counter("jumpgate_feed_cut_off_total", "Feeds that the node ended, by reason.");
        let cut_off = traffic
            .cut_off()
            .fold(cut_off, |family, (why, count)| family.with(vec![("reason", why.label().into())], count));
        vec![
            Family::gauge("jumpgate_feed_viewers", "Clients of the feed.").of(Some(traffic.viewers.value())),
            Family::counter("jumpgate_feed_viewers_total", "Clients of the feed since the start.")
                .of(Some(traffic.viewers_begun.value())),
            cut_off,
        ]
    }

    fn sockets(&self) -> Vec<Family> {
        let rows = self.counters.rows().zip(Counters::descriptions());
        let mut families: Vec<Family> = rows
            .map(|((name, count), help)| Family::counter(format!("jumpgate_{name}_total"), help.trim()).of(Some(count)))
            .collect();
        let dropped = "Messages that were dropped because a queue was full.";
        families.push(Family::counter("jumpgate_messages_dropped_total", dropped).of(Some(self.engine.dropped())));
        let queue =
            Family::gauge("jumpgate_stream_queue_bytes", "Bytes that wait for a peer, or are being written to it.");
        families.push(self.links.queued().fold(queue, |family, (slot, bytes)| {
            let peer = self.names.get(slot.index()).cloned().unwrap_or_default();
            family.with(vec![("peer", peer.into())], bytes as u64)
        }));
        families
    }

    fn consensus(&self, status: Option<&ClusterStatus>, counts: Option<&ControlCounts>) -> Vec<Family> {
        let me = status.and_then(myself);
        let count = |counted: &AtomicU64| Some(counted.load(Ordering::Relaxed));
        let role = me.into_iter().flat_map(|me| ROLES.map(|role| (role, me.role == role)));
        let role = role.fold(
            Family::gauge("jumpgate_raft_role", "1 for the role that the node has, 0 for the others."),
            |family, (role, is_it)| family.with(vec![("role", role.to_string().into())], is_it),
        );
        let nodes = Family::gauge("jumpgate_nodes", "Nodes of the cluster, alive and dead.");
        let nodes = status.map(alive).into_iter().fold(nodes, |family, (alive, dead)| {
            family.with(vec![("state", "alive".into())], alive).with(vec![("state", "dead".into())], dead)
        });
        vec![
            role,
            Family::gauge("jumpgate_raft_term", "The term that the node is in.").of(status.map(|status| status.term)),
            Family::gauge("jumpgate_raft_commit_index", "The last entry of the control log that is committed.")
                .of(me.and_then(|me| me.commit_index)),
            Family::gauge("jumpgate_raft_last_index", "The last entry of the control log.")
                .of(me.and_then(|me| me.last_index)),
            Family::gauge("jumpgate_quorum", "Whether a majority is in contact, as far as the node knows.")
                .of(status.map(|status| status.quorum)),
            nodes,
            Family::counter("jumpgate_elections_total", "Elections in which the node asked for votes.")
                .of(counts.map(|counts| counts.elections)),
            Family::counter("jumpgate_leader_changes_total", "Leaders that the node heard of.")
                .of(count(&self.tally.leaders)),
            Family::counter("jumpgate_nodes_down_total", "How often a node was declared down.")
                .of(count(&self.tally.downs)),
            Family::counter("jumpgate_nodes_up_total", "How often a node was declared up.").of(count(&self.tally.ups)),
        ]
    }

    fn data(&self, status: Option<&ClusterStatus>) -> Vec<Family> {
        let load = self.engine.load();
        let me = status.and_then(myself);
        let partitions =
            Family::gauge("jumpgate_partitions", "Partitions of the cluster by state, as this node sees them.");
        let partitions = status.into_iter().fold(partitions, |family, status| {
            let counts = status.partitions;
            let states = [
                ("full", counts.full),
                ("reduced", counts.reduced),
                ("unavailable", counts.unavailable),
                ("lost", counts.lost),
            ];
            let with = |family: Family, (state, count): (&'static str, u32)| {
                family.with(vec![("state", state.into())], u64::from(count))
            };
            states.into_iter().fold(family, with)
        });
        let held =
            Family::gauge("jumpgate_partitions_held", "Partitions of which this node is primary, in sync, or learner.");
        let held = me.into_iter().fold(held, |family, me| {
            let with = |family: Family, (role, count): (&'static str, u32)| {
                family.with(vec![("as", role.into())], u64::from(count))
            };
            [("primary", me.primaries), ("in_sync", me.in_sync), ("learner", me.learning)]
                .into_iter()
                .fold(family, with)
        });
        vec![
            partitions,
            Family::gauge("jumpgate_partitions_misplaced", "Partitions with another primary than their target.")
                .of(status.map(|status| u64::from(status.partitions.misplaced))),
            held,
            Family::gauge("jumpgate_keys", "Keys that this node holds, copies included.").of(Some(load.keys)),
            Family::gauge(
                "jumpgate_memory_bytes",
                "Bytes that this node holds: keys, values and overhead, copies included; idempotency keys.",
            )
            .of(Some(load.memory_bytes)),
            Family::gauge("jumpgate_memory_limit_bytes", "The limit in force for jumpgate_memory_bytes.")
                .of(Some(self.engine.memory_bytes_max())),
            Family::gauge(
                "jumpgate_process_memory_limit_bytes",
                "The lowest memory limit of the machine and the cgroups.",
            )
            .of(self.steering.process_bytes_max()),
            Family::gauge("jumpgate_pool_bytes", "Memory that clients' requests, replies and connections take now.")
                .of(Some(self.engine.pool().used_bytes() as u64)),
            Family::gauge("jumpgate_pool_peak_bytes", "The highest jumpgate_pool_bytes since the node's start.")
                .of(Some(self.engine.pool().peak_bytes() as u64)),
            Family::gauge("jumpgate_pool_limit_bytes", "The limit for jumpgate_pool_bytes.")
                .of(Some(self.engine.pool().size() as u64)),
            Family::counter(
                "jumpgate_pool_refusals_total",
                "Times that the pool had no room. Many then wait and ask again.",
            )
            .of(Some(self.engine.pool().refusals() as u64)),
            Family::counter(
                "jumpgate_in_sync_changes_total",
                "Changes of in-sync sets that this node's primaries asked for.",
            )
            .of(Some(self.engine.in_sync_changes())),
            Family::gauge("jumpgate_filling_learners", "Copies that this node is making on other nodes.")
                .of(Some(u64::from(load.filling.learners))),
            Family::gauge("jumpgate_filling_left_bytes", "Bytes that these copies still lack.")
                .of(Some(load.filling.left_bytes)),
            Family::gauge(
                "jumpgate_filling_shut_out",
                "Those of these copies that wait, because their nodes are short of memory.",
            )
            .of(Some(u64::from(load.filling.shut_out))),
            Family::counter("jumpgate_filling_sent_bytes_total", "Bytes that were sent to make copies on other nodes.")
                .of(Some(load.filling.sent_bytes)),
        ]
    }

    /// Keys that were dropped without a client's delete.
    fn dropped_keys(&self, status: Option<&ClusterStatus>) -> Vec<Family> {
        let load = self.engine.load();
        vec![
            Family::gauge("jumpgate_evicts", "Whether values are evicted for new ones when memory runs short.")
                .of(status.and_then(myself).map(|me| me.evicted_keys.is_some())),
            Family::counter("jumpgate_evicted_keys_total", "Values that this node's primaries have evicted.")
                .of(Some(load.evicted_keys)),
            Family::counter("jumpgate_evicted_bytes_total", "The memory of these values.").of(Some(load.evicted_bytes)),
            Family::counter("jumpgate_expired_keys_total", "Expired keys that this node's primaries have deleted.")
                .of(Some(load.expired_keys)),
        ]
    }

    /// The integrity of this node's copies.
    fn copies(&self) -> Vec<Family> {
        let load = self.engine.load();
        let counter = |name, help, count: u64| Family::counter(name, help).of(Some(count));
        vec![
            counter(
                "jumpgate_records_scrubbed_total",
                "Records that were checked against their hashes.",
                load.scrubbed_records,
            ),
            counter("jumpgate_bytes_scrubbed_total", "The memory of these records.", load.scrubbed_bytes),
            counter(
                "jumpgate_differences_total",
                "Records that were damaged, or differed from the primary's.",
                load.differences,
            ),
            counter("jumpgate_repairs_total", "Records that were repaired from another copy.", load.repairs),
            Family::gauge(
                "jumpgate_verified_age_seconds",
                "Seconds within which every record was checked, and every copy compared with its primary's.",
            )
            .of(load.verified_at.map(|at| self.engine.now().since(at).as_secs())),
        ]
    }

    fn refusals(&self, counts: ControlCounts) -> Family {
        let (pulse, mut stream) = (counts.pulse, counts.stream);
        for (reason, count) in self.counters.rejections() {
            *stream.entry(reason).or_default() += count;
        }
        let of_plane = |plane: &'static str, reasons: &[&'static str], counts: BTreeMap<&'static str, u64>| {
            let mut all: BTreeMap<&'static str, u64> = reasons.iter().map(|reason| (*reason, 0)).collect();
            all.extend(counts);
            all.into_iter()
                .map(move |(reason, count)| (vec![("plane", plane.into()), ("reason", reason.into())], count))
        };
        let rejected = Family::counter(
            "jumpgate_rejected_total",
            "Datagrams, connections and messages between nodes that were refused.",
        );
        let all = of_plane("pulse", &PULSE_REASONS, pulse).chain(of_plane("stream", &STREAM_REASONS, stream));
        all.fold(rejected, |family, (labels, count)| family.with(labels, count))
    }
}

fn myself(status: &ClusterStatus) -> Option<&NodeStatus> {
    status.nodes.iter().find(|node| node.name == status.node)
}

/// The numbers of alive and dead nodes of the cluster.
fn alive(status: &ClusterStatus) -> (u64, u64) {
    let members = || status.nodes.iter().filter(|node| !node.outside && node.role != Role::Starting);
    let dead = members().filter(|node| node.role == Role::Dead).count();
    ((members().count() - dead) as u64, dead as u64)
}

/// The links to the other nodes on the pulse plane.
fn pulse(status: Option<&ClusterStatus>) -> Vec<Family> {
    let peers = || status.and_then(myself).into_iter().flat_map(|me| &me.peers);
    let seconds = |ms: u64| ms as f64 / 1e3;
    let mut trips = Family::gauge("jumpgate_pulse_round_trip_seconds", "The round trip to a peer, smoothed.");
    let mut losses =
        Family::gauge("jumpgate_pulse_loss_ratio", "The share of a peer's datagrams that did not arrive lately.");
    let mut silences = Family::gauge("jumpgate_pulse_silence_seconds", "Time since the last datagram of a peer.");
    for peer in peers() {
        let labels: Labels = vec![("peer", peer.name.clone().into())];
        let with = |family: Family, number: Option<f64>| match number {
            Some(number) => family.with(labels.clone(), number),
            None => family,
        };
        trips = with(trips, peer.round_trip_us.map(|us| us as f64 / 1e6));
        losses = with(losses, peer.loss);
        silences = with(silences, peer.last_heard_ms.map(seconds));
    }
    let lateness = status.and_then(|status| status.timing.as_ref()?.lateness_us).map(|us| us as f64 / 1e6);
    let election = status.and_then(|status| Some(status.timing.as_ref()?.election_ms / 1e3));
    vec![
        trips,
        losses,
        silences,
        Family::gauge("jumpgate_pulse_lateness_seconds", "How late the pulse's thread wakes up.").of(lateness),
        Family::gauge("jumpgate_election_timeout_seconds", "The current election timeout.").of(election),
    ]
}
