//! `jumpgate status` and `jumpgate health`.

mod databases;
mod journals;
mod layout;

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use comfy_table::{CellAlignment, Table, presets};
use indicatif::BinaryBytes;
use jumpgate_client::client::Client;
use jumpgate_types::api::{
    AwaitedDisk, ClusterStatus, HealingStatus, LastBackup, NodeStatus, PartitionCounts, UpgradeStatus,
    VerificationStatus, advice,
};
use jumpgate_types::base::{Feature, Level};

use super::backup::folder::{age_text, time_text};
use super::operation::ranges;
use super::output::{Output, note, one_line, printable};
use super::pairs::{self, milliseconds};
use super::reload::difference_lines;
use super::signals::Signals;
use super::watch::may_pass;
use super::{Failure, Target};

const OVERRIDES_END: &str = "WARNING: a node that restarts returns to its file's values, and may then evict keys or lack \
    room for its copies. Write the new values into cluster.toml and run `jumpgate reload`; with redis-server, write them \
    into redis.conf";
/// The same with `[redis] one_server`.
const SHARED_OVERRIDES_END: &str = "WARNING: after a restart of all nodes, their files' values hold again. Write the new \
    values into cluster.toml and run `jumpgate reload`";
/// How often `--watch` updates.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// How long the answering node may take to ask the others for their settings.
const SETTINGS_WITHIN: Duration = Duration::from_secs(1);

/// The most ranges of lost partitions that are named.
const RANGES_SHOWN: usize = 8;

const HEADER: [&str; 11] = [
    "NODE",
    "ROLE",
    "TERM",
    "LOG/COMMIT",
    "HEARD",
    "ROUND TRIP",
    "PRIMARY/IN SYNC/LEARNING",
    "KEYS",
    "MEMORY",
    "VERIFIED",
    "URL",
];

/// The arguments of `status`.
#[derive(Debug, Args)]
#[command(after_help = "\
The table is what the answering node knows. A role in brackets means that the node has no vote. LOG/COMMIT are the last entry
of its control log and the last committed one. HEARD is the time since the answering node heard from it. Then come the
partitions that it leads, holds in sync, and is being filled with. A node that is \"short of memory\" is near its limit for data.

In the second table each row shows how one node hears the others: round trip, share of lost datagrams, and the time since the
last one.

The third table has the databases with keys. SIZE is the memory of one copy, and COPIES are the nodes that are in sync. The
last lines say whether each zone can be lost, and name settings that differ from a node's file.

Examples:
  jumpgate status
  jumpgate status --watch
  jumpgate status --json | jq -r .leader
  jumpgate status --url http://127.0.0.1:7402     as the second node sees it")]
pub struct Status {
    /// Print the node's answer as JSON
    #[arg(long)]
    pub json: bool,
    /// Update every second until Ctrl-C
    #[arg(long, short)]
    pub watch: bool,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Status {
    pub(super) async fn run(self) -> Result<(), Failure> {
        if !self.watch {
            return self.show().await;
        }
        // A signal also ends the wait for an answer.
        let mut signals = Signals::new()?;
        tokio::select! {
            result = self.show() => result,
            () = signals.next() => Ok(()),
        }
    }

    async fn show(&self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let mut output = Output::new();
        let for_people = io::stdout().is_terminal();
        let mut has_answered = false;
        // Below level 6 each node is asked for its limits. `--watch` does that again only after a restart.
        let (mut asked_of, mut warnings) = (Vec::new(), Vec::new());
        loop {
            let answer = match client.full_status().await {
                Ok(answer) => answer,
                // The watched node may just be restarting.
                Err(error) if has_answered && may_pass(&error) => {
                    note(&one_line(&format!("{error}; trying again")));
                    tokio::time::sleep(WATCH_INTERVAL).await;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            has_answered = true;
            if self.watch && for_people {
                // Move to the top and clear the screen below, so the table stays in place.
                output.bytes(b"\x1b[H\x1b[J")?;
            }
            if self.json {
                output.line(as_json(&answer, self.watch))?;
            } else {
                output.line(as_table(
                    &answer.status,
                    &answer.journal.awaited_disks,
                    &advice::lines(&answer),
                    for_people,
                ))?;
                if let Some(databases) = databases::table(&answer, for_people) {
                    output.line(format!("\n{databases}"))?;
                }
                [
                    layout::lines(&answer),
                    databases::port_lines(&answer, client.last_url().starts_with("https:")),
                    journals::lines(&answer),
                    Vec::from_iter(answer.backup.map(last_backup)),
                    super::kept::lines(&answer),
                ]
                .concat()
                .iter()
                .try_for_each(|line| output.line(line))?;
                let processes: Vec<String> = answer.status.nodes.iter().map(|node| node.incarnation.clone()).collect();
                output.flush()?;
                if let Some(lines) = settings_lines(&client, &answer.status).await {
                    warnings = lines;
                } else if processes != asked_of {
                    (asked_of, warnings) = (processes, super::memory_limits::warnings(&client, &answer.status).await);
                }
                warnings.iter().try_for_each(|line| output.line(line))?;
            }
            output.flush()?;
            if !self.watch {
                return Ok(());
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }
}

/// How the nodes' settings differ from their files, and which limits don't fit. `None` if the cluster can't tell, or
/// won't.
async fn settings_lines(client: &Client, status: &ClusterStatus) -> Option<Vec<String>> {
    if !Level(status.level).has(Feature::NodeQuestions) {
        return None;
    }
    let settings = client.of_last().with_timeout(SETTINGS_WITHIN).settings().await.ok()?;
    let is_overridden = settings.nodes.iter().any(|node| !node.overridden.is_empty());
    let end = if settings.is_one_server { SHARED_OVERRIDES_END } else { OVERRIDES_END };
    let warning = is_overridden.then(|| end.to_owned());
    let lines = settings.nodes.iter().flat_map(|node| difference_lines(node, settings.is_one_server));
    Some(lines.chain(warning).collect())
}

fn last_backup(LastBackup { began_at_ms, age_ms, keys, bytes, .. }: LastBackup) -> String {
    format!("last backup: {} ago, at {}; {keys} keys, {}", age_text(age_ms), time_text(began_at_ms), BinaryBytes(bytes))
}

/// As JSON; on one line if several follow each other.
fn as_json(status: &impl serde::Serialize, one_line: bool) -> String {
    let text = if one_line { serde_json::to_string(status) } else { serde_json::to_string_pretty(status) };
    text.expect("a status has a JSON form")
}

fn as_table(status: &ClusterStatus, awaited_disks: &[AwaitedDisk], advice: &[String], for_people: bool) -> String {
    let mut table = Table::new();
    table.load_style(if for_people { presets::UTF8_FULL_CONDENSED } else { presets::NOTHING });
    table.set_header(HEADER);
    for node in &status.nodes {
        table.add_row(row(node, status));
    }
    for column in 2..10 {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let rows: Vec<String> = table.lines().map(|line| line.trim_end().to_owned()).collect();
    let mut text = summary(status, awaited_disks);
    text.extend(advice.iter().map(|line| format!("\n{}", printable(line))));
    if let Some(healing) = &status.healing {
        text += &format!("\n{}", filling(healing));
    }
    if let Some(upgrade) = &status.upgrade {
        text += &format!("\n{}", upgrading(upgrade));
    }
    if let Some(timing) = &status.timing {
        text += &format!("\n{}", pairs::timing(timing));
    }
    text += &format!("\n{}", rows.join("\n"));
    if let Some(pairs) = pairs::table(status, for_people) {
        text += &format!("\n\n{pairs}");
    }
    text
}

fn row(node: &NodeStatus, status: &ClusterStatus) -> [String; 11] {
    let evicts = status.nodes.iter().any(|node| node.evicted_keys.is_some());
    let has_restarted = advice::has_restarted(node);
    let mut role = if node.voter && !has_restarted { node.role.to_string() } else { format!("({})", node.role) };
    if has_restarted {
        role += ", restarted and empty";
    }
    if node.outside {
        role += ", not in the cluster";
    }
    if node.draining {
        role += ", draining";
    }
    if let Some(release) = node.release.as_deref().filter(|_| status.upgrade.is_some()) {
        role += &format!(", release {}", printable(release));
    }
    if let Some(release) = &node.too_old {
        // Release 0.1.0 names no release, and neither does a process that hears nothing.
        let or_deaf = if release == "0.1.0" { "can't hear the leader (check its firewall), or " } else { "" };
        role += &format!(", {or_deaf}a process of release {} is too old to join", printable(release));
    }
    // A cache is always nearly full.
    if node.short_of_memory && !evicts {
        role += ", short of memory";
    }
    if let Some(stalled_ms) = node.workers_stalled_ms {
        role += &format!(", stalled for {}", milliseconds(stalled_ms));
    }
    if let Some(held) = &node.held_back {
        role += &match held.late_percent {
            Some(percent) => format!(", kept out: it wakes up {percent} % late"),
            None => format!(", kept out for {}: it fell out {} times", milliseconds(held.left_ms), held.falls),
        };
    }
    let partitions = format!("{}/{}/{}", node.primaries, node.in_sync, node.learning);
    [
        printable(&node.name).into_owned(),
        role,
        or_dash(node.term),
        format!("{}/{}", or_dash(node.last_index), or_dash(node.commit_index)),
        or_dash(node.last_heard_ms.map(milliseconds)),
        or_dash(node.round_trip_us.map(|microseconds| format!("{:.2} ms", microseconds as f64 / 1000.0))),
        partitions,
        or_dash(node.keys),
        or_dash(node.memory_bytes.map(|bytes| memory(bytes, node.evicted_keys))),
        or_dash(node.verification.map(verified)),
        printable(&node.url).into_owned(),
    ]
}

/// The line about an unfinished upgrade.
fn upgrading(upgrade: &UpgradeStatus) -> String {
    let UpgradeStatus { to, behind } = upgrade;
    if behind.is_empty() {
        return format!("every node speaks level {to}: `jumpgate upgrade --finish` ends the upgrade");
    }
    let names: Vec<_> = behind.iter().map(|name| printable(name)).collect();
    format!("an upgrade to level {to} is under way; not there yet: {}", names.join(", "))
}

/// When all copies of a node were last verified, and what was found bad.
fn verified(verification: VerificationStatus) -> String {
    let VerificationStatus { verified_ms, differences, repairs } = verification;
    let ago = or_dash(verified_ms.map(milliseconds));
    if differences == 0 { ago } else { format!("{ago}, {differences} bad, {repairs} repaired") }
}

/// What a node's data takes, and how many values it has evicted to make room.
fn memory(bytes: u64, evicted: Option<u64>) -> String {
    let bytes = BinaryBytes(bytes);
    evicted
        .filter(|evicted| *evicted > 0)
        .map_or_else(|| bytes.to_string(), |evicted| format!("{bytes}, {evicted} evicted"))
}

fn or_dash(value: Option<impl std::fmt::Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// The line above the table: the leader, and the state of the partitions.
fn summary(status: &ClusterStatus, awaited_disks: &[AwaitedDisk]) -> String {
    let leader = match (&status.leader, status.quorum) {
        (Some(leader), true) => format!("{} leads (term {})", printable(leader), status.term),
        (Some(leader), false) => format!("{} led last (term {}), no quorum", printable(leader), status.term),
        (None, true) => format!("no leader yet (term {})", status.term),
        (None, false) => format!("no leader and no quorum (term {})", status.term),
    };
    let PartitionCounts { total, full, reduced, unavailable, lost, misplaced } = status.partitions;
    // Without a quorum no node has decided anything newer.
    let mut partitions = format!("{total} partitions{}", if status.quorum { "" } else { " as last known" });
    if total == 0 {
        // There is no cluster yet, or this node doesn't know of it.
        partitions = "no partitions yet".to_owned();
    } else if full == total && !status.quorum {
        // Operators and their scripts wait for the words of the next case.
        partitions = format!("the state of the {total} partitions is unknown");
    } else if full == total && awaited_disks.is_empty() {
        partitions.push_str(", all full");
    } else if full == total {
        let names: Vec<_> = awaited_disks.iter().map(|disk| printable(&disk.node)).collect();
        partitions.push_str(&format!(", full in memory, waiting for the journal of {}", names.join(", ")));
    } else {
        partitions.push_str(&format!(": {full} full"));
        for (count, state) in [(reduced, "reduced"), (unavailable, "unavailable"), (lost, "LOST")] {
            if count > 0 {
                partitions.push_str(&format!(", {count} {state}"));
            }
        }
        if !status.lost.is_empty() {
            partitions.push_str(&format!(" ({})", first_ranges(&status.lost)));
        }
    }
    if misplaced > 0 {
        partitions.push_str(&format!(", {misplaced} not led by their targets yet"));
    }
    let copies = format!("{} copies, at least {}", status.replicas, status.min_copies);
    let copies = if status.quorum { copies } else { format!("wants {copies}") };
    format!("{}: {leader}; {partitions}; {copies}; seen by {}", printable(&status.name), printable(&status.node))
}

/// Partitions as ranges, as many as fit on a line.
fn first_ranges(partitions: &[u16]) -> String {
    let all = ranges(partitions);
    match all.match_indices(", ").nth(RANGES_SHOWN - 1) {
        Some((end, _)) => format!("{} and others; --json names all", &all[..end]),
        None => all,
    }
}

/// The line about copies that are being made.
fn filling(healing: &HealingStatus) -> String {
    let HealingStatus { partitions, done_bytes, left_bytes, bytes_per_second, seconds_left } = *healing;
    let [done, left, rate] = [done_bytes, left_bytes, bytes_per_second].map(BinaryBytes);
    let end = seconds_left.map_or_else(String::new, |seconds| format!(", about {seconds} s"));
    format!("filling {partitions} partitions: {done} copied, {left} left, {rate}/s{end}")
}

/// The arguments of `health`.
#[derive(Debug, Args)]
#[command(after_help = "\
Asks the node of the first URL. The exit code is 0 if it is ready to serve.

Examples:
  jumpgate health --url http://127.0.0.1:7501
  HEALTHCHECK CMD [\"jumpgate\", \"health\", \"--url\", \"local\"]     in a Dockerfile")]
pub struct Health {
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Health {
    pub(super) async fn run(self) -> Result<(), Failure> {
        self.target.client()?.ready().await?;
        let mut output = Output::new();
        output.line("ready")?;
        output.flush()
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::{PeerStatus, Role, TimingStatus};

    use super::*;

    fn cluster() -> ClusterStatus {
        let leader = NodeStatus {
            name: "n1".to_owned(),
            role: Role::Leader,
            voter: true,
            url: "http://127.0.0.1:7401".to_owned(),
            term: Some(3),
            last_index: Some(17),
            commit_index: Some(16),
            round_trip_us: Some(150),
            primaries: 2048,
            in_sync: 4096,
            keys: Some(12),
            memory_bytes: Some(3 << 20),
            ..NodeStatus::default()
        };
        let dead = NodeStatus {
            name: "n2".to_owned(),
            role: Role::Dead,
            last_heard_ms: Some(12_345),
            ..NodeStatus::default()
        };
        ClusterStatus {
            name: "store".to_owned(),
            node: "n1".to_owned(),
            leader: Some("n1".to_owned()),
            term: 3,
            quorum: true,
            partitions: PartitionCounts { total: 4096, full: 4000, reduced: 96, ..PartitionCounts::default() },
            replicas: 2,
            min_copies: 2,
            nodes: vec![leader, dead],
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn in_a_pipe_each_node_is_one_plain_line() {
        let text = as_table(&cluster(), &[], &[], false);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 4, "{text}");
        assert_eq!(
            lines[0],
            "store: n1 leads (term 3); 4096 partitions: 4000 full, 96 reduced; 2 copies, at least 2; seen by n1"
        );
        let leader: Vec<&str> = lines[2].split_whitespace().collect();
        let expected = [
            "n1",
            "leader",
            "3",
            "17/16",
            "-",
            "0.15",
            "ms",
            "2048/4096/0",
            "12",
            "3.00",
            "MiB",
            "-",
            "http://127.0.0.1:7401",
        ];
        assert_eq!(leader, expected);
        assert!(lines[3].contains("(dead)") && lines[3].contains("12.3 s"), "{text}");
    }

    #[test]
    fn lost_partitions_are_ranges_and_many_of_them_no_longer_line() {
        let mut status = cluster();
        status.partitions = PartitionCounts { total: 4096, lost: 3, full: 4093, ..PartitionCounts::default() };
        status.lost = vec![1, 2, 9];
        assert!(
            as_table(&status, &[], &[], false).contains("4093 full, 3 LOST (p1-p2, p9); "),
            "{}",
            as_table(&status, &[], &[], false)
        );
        status.lost = (0..4096).filter(|number| number % 3 > 0).collect();
        let text = as_table(&status, &[], &[], false);
        assert!(
            text.contains("(p1-p2, p4-p5, p7-p8, p10-p11, p13-p14, p16-p17, p19-p20, p22-p23 and others; "),
            "{text}"
        );
        assert!(text.lines().next().is_some_and(|line| line.len() < 300), "{text}");
    }

    #[test]
    fn status_shows_details_beside_the_roles_and_below_the_table() {
        let mut status = cluster();
        status.nodes[1].draining = true;
        status.healing = Some(HealingStatus {
            partitions: 96,
            done_bytes: 3 << 20,
            left_bytes: 10 << 20,
            bytes_per_second: 4 << 20,
            seconds_left: Some(3),
        });
        status.nodes[1].workers_stalled_ms = Some(1_500);
        let verification = VerificationStatus { verified_ms: Some(12_300), differences: 3, repairs: 2 };
        status.nodes[0].verification = Some(verification);
        status.timing = Some(TimingStatus { heartbeat_ms: 20.0, ..TimingStatus::default() });
        let hears = PeerStatus { name: "n2".to_owned(), last_heard_ms: Some(7), ..PeerStatus::default() };
        status.nodes[0].peers = vec![hears];
        let text = as_table(&status, &[], &[], false);
        assert!(text.contains("(dead), draining, stalled for 1.5 s"), "{text}");
        let filling = "filling 96 partitions: 3.00 MiB copied, 10.00 MiB left, 4.00 MiB/s, about 3 s";
        assert_eq!(text.lines().nth(1), Some(filling));
        assert!(text.contains("12.3 s, 3 bad, 2 repaired"), "{text}");
        assert!(text.lines().nth(2).is_some_and(|line| line.starts_with("timing (fixed): heartbeat 20 ms")), "{text}");
        let (_, pairs) = text.split_once("\n\n").expect("an empty line before the second table");
        assert!(pairs.contains("HEARS") && pairs.contains("-, -, 7 ms ago"), "{text}");
    }

    #[test]
    fn the_summary_is_all_full_only_if_no_disk_is_awaited() {
        let mut status = cluster();
        status.partitions = PartitionCounts { total: 8, full: 8, ..PartitionCounts::default() };
        assert!(summary(&status, &[]).contains("all full"));
        let line = summary(&status, &[AwaitedDisk::new("n2".to_owned(), 3)]);
        assert!(line.contains("waiting for the journal of n2;") && !line.contains("all full"), "{line}");
    }

    #[test]
    fn the_summary_says_what_is_wrong() {
        let mut status = cluster();
        status.quorum = false;
        status.partitions = PartitionCounts { total: 8, full: 4, reduced: 1, unavailable: 2, lost: 1, misplaced: 3 };
        status.lost = vec![5];
        let line = summary(&status, &[]);
        assert!(
            line.contains("no quorum") && line.contains("2 unavailable, 1 LOST (p5), 3 not led by their targets yet"),
            "{line}"
        );
        status.partitions = PartitionCounts { total: 8, full: 8, ..PartitionCounts::default() };
        assert!(summary(&status, &[]).contains("no quorum; the state of the 8 partitions is unknown;"));
        status.partitions = PartitionCounts::default();
        assert!(summary(&status, &[]).contains("no partitions yet"), "an unfounded cluster looks whole");
    }
}
