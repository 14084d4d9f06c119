"""What the cases do to their clusters."""

from tests.harness.checks import ensure
from tests.harness.cluster import Cluster
from tests.harness.waiting import eventually, until


def leader_first(cluster: Cluster) -> list[int]:
    """All nodes, beginning with the leader."""
    leader = int(until("a leader", lambda: cluster.wait_for_json("/v1/cluster")["leader"])[1:])
    return [leader, *(node for node in cluster.nodes if node != leader)]


def write(cluster: Cluster, node: int, key: str, value: str | None) -> None:
    """Stores a value, or deletes it for `None`. It tries until that is done."""

    def attempt() -> None:
        if value is None:
            status = cluster.request(node, "DELETE", f"/v1/kv/{key}").status
        else:
            status = cluster.request(node, "PUT", f"/v1/kv/{key}", value.encode()).status
        ensure(status in (201, 204, 404), f"the write of {key} gets {status}")

    eventually(attempt)
