//! Commands and files that users copy from the manual and from `deploy` must not lose stored data.

use std::fs;
use std::path::Path;

/// The number of lines around a command that are read with it.
const BESIDE: usize = 8;

fn document(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).expect("a document")
}

/// The word after `before` in the first line of `name` that has it.
fn value(name: &str, before: &str) -> String {
    let text = document(name);
    let line = text.lines().find_map(|line| line.trim().strip_prefix(before));
    line.unwrap_or_else(|| panic!("{name} has no line with {before}")).trim().to_owned()
}

#[test]
fn nodes_of_the_compose_file_keep_their_data_when_all_are_recreated() {
    let text = document("docker-compose.yml");
    assert!(
        text.contains("- ${JUMPGATE_KEPT:-/dev/shm}:/kept\n") && text.contains("JUMPGATE_CLUSTER_KEEP: /kept/"),
        "{text}"
    );
    let nodes = text.lines().filter(|line| line.contains("JUMPGATE_NODE: n"));
    assert!(nodes.clone().count() == 5 && nodes.into_iter().all(|line| line.contains("<<: [*kept,")), "{text}");
}

#[test]
fn all_that_is_shipped_leaves_its_data_on_a_disk() {
    assert_eq!(value("docker-compose.yml", "JUMPGATE_CLUSTER_KEEP_ON_DISK:"), "/var/lib/jumpgate");
    assert!(value("docker-compose.yml", "- journal:").starts_with("/var/lib/jumpgate "));
    assert_eq!(value("deploy/jumpgate.service", "Environment=JUMPGATE_CLUSTER_KEEP_ON_DISK="), "/var/lib/jumpgate");
    assert_eq!(value("deploy/jumpgate.service", "StateDirectory="), "jumpgate");
    assert!(value("deploy/kubernetes.yaml", "- {name: JUMPGATE_CLUSTER_KEEP, value:").contains("/var/lib/jumpgate/"));
    assert_eq!(value("deploy/kubernetes.yaml", "- {name: journal, mountPath:"), "/var/lib/jumpgate}");
    assert_eq!(value("deploy/kubernetes.yaml", "kind: PersistentVolumeClaim"), "");
}

/// The first `docker compose up` in the document `name`, with the lines around it.
fn beside_compose_up(name: &str) -> String {
    let text = document(name);
    let lines: Vec<&str> = text.lines().collect();
    let at = lines.iter().position(|line| line.contains("docker compose up")).expect("how a cluster is started");
    lines[at.saturating_sub(1)..lines.len().min(at + BESIDE)].join(" ")
}

#[test]
fn the_command_that_empties_a_cluster_of_the_first_release_says_so() {
    for name in ["docs/reference/earlier-releases.md", "docker-compose.yml"] {
        let beside = beside_compose_up(name);
        assert!(beside.contains("empty") && beside.contains("deploy/rolling-restart.sh"), "{name}: {beside}");
    }
    // Links lead from README's command to that warning.
    let beside = beside_compose_up("README.md");
    assert!(beside.contains("deploy/rolling-restart.sh") && beside.contains("docs/operating/upgrades.md"), "{beside}");
    let steps = document("docs/operating/upgrades.md");
    assert!(steps.contains("deploy/rolling-restart.sh") && steps.contains("earlier-releases.md"), "{steps}");
}

#[test]
fn whatever_stops_a_node_waits_until_others_have_its_last_copies() {
    assert_eq!(value("docker-compose.yml", "stop_grace_period:"), "10m");
    assert_eq!(value("deploy/jumpgate.service", "TimeoutStopSec="), "10min");
    assert_eq!(value("deploy/kubernetes.yaml", "terminationGracePeriodSeconds:"), "600");
}

#[test]
fn a_rollout_of_kubernetes_waits_for_copies_and_services_find_the_gateway_by_each_name() {
    let text = document("deploy/kubernetes.yaml");
    let (_, probe) = text.split_once("readinessProbe:").expect("a probe");
    let probe = probe.lines().nth(1).expect("what it asks");
    assert!(probe.contains("path: /readyz/copies,"), "{probe}");
    let (_, hosts) = text.split_once("hosts = [").expect("the names of the gateway");
    let (hosts, _) = hosts.split_once(']').expect("the end of the list");
    for service in ["jumpgate", "jumpgate-reads"] {
        assert!(text.contains(&format!("\nkind: Service\nmetadata:\n  name: {service}\n")), "{service}");
        for domain in ["", ".default", ".default.svc", ".default.svc.cluster.local"] {
            let host = format!("\"{service}{domain}\"");
            assert!(hosts.contains(&host), "{host} isn't among {hosts}");
        }
    }
}
