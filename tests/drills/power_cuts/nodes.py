"""A cluster with journals, most of whose nodes die together."""

import contextlib
import math
import pathlib
import subprocess
import time
from typing import Any

from tests.drills.power_cuts.disks import Disk, build_library
from tests.harness.checks import Failure
from tests.harness.journals import JournaledCluster
from tests.harness.waiting import NOT_SERVED, until


class Nodes(JournaledCluster):
    """Each node has a `Disk`, which records its syncs."""

    def __init__(self, program: str, work: pathlib.Path, size: int, syncs_always: bool = False) -> None:
        self.syncs_always = syncs_always
        self.disks = {node: Disk(work / f"n{node}") for node in range(1, size + 1)}
        setting = 'sync = "always"' if syncs_always else ""
        super().__init__(program, work, size, setting, variables={"LD_PRELOAD": str(build_library(work))})

    def wait_for_status(self) -> Any:
        return self.wait_for_json("/v1/cluster")

    def start_dead(self, but: int | None = None) -> None:
        for node in self.disks.keys() - self.nodes.keys() - {but}:
            self.start(node)

    def wait_until_all_full(self) -> None:
        """A rolling restart begins with this, as the manual has it."""
        until("`all full`", lambda: "all full" in self.tool(self.any_node(), "status"), pause=0.2, despite=NOT_SERVED)

    def restart(self, node: int) -> None:
        """One step of a rolling restart, as the manual has it."""
        self.add_to_log(node, "stopped, to be restarted")
        self.nodes[node].terminate()
        until(f"n{node} to end", lambda: self.nodes[node].poll() is not None, pause=0.02)
        self.start(node)
        self.wait_until_ready("/readyz/copies")

    def crash_all_during_restart(self, node: int, seconds: float) -> float:
        """Begins to restart a node, and kills all nodes after `seconds`. Returns the time of the kill."""
        self.add_to_log(node, "stopped, to be restarted")
        stopping = self.nodes.pop(node)
        kill_at = time.monotonic() + seconds
        try:
            stopping.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                stopping.wait(seconds)
                self.start(node)
                time.sleep(max(0, kill_at - time.monotonic()))
        finally:
            stopping.kill()
        killed_at = self.crash(*self.nodes)
        stopping.wait()
        return killed_at

    def wait_until_copied(self) -> None:
        """Until the nodes have noticed a death, and have replaced the copies that they can."""

        def is_done() -> bool:
            status = self.wait_for_status()
            is_noticed = sum(node["role"] == "dead" for node in status["nodes"]) == self.size - len(self.nodes)
            return is_noticed and status["partitions"]["full"] == status["partitions"]["total"]

        until("the copies of a dead node to be replaced", is_done, pause=0.1, despite=NOT_SERVED)

    def damage(self, has_power: bool, synced_until: float = math.inf) -> list[str]:
        """Of the dead nodes. Returns the kind of each change to a file."""
        kinds = []
        for node in self.disks.keys() - self.nodes.keys():
            disk = self.disks[node]
            disk.read_record(synced_until)
            self.add_to_log(node, f"killed, with the files {disk.sizes()}")
            if not disk.syncs:
                raise Failure(f"no sync of n{node} was recorded: is the program linked statically?")
            for kind, details in [] if has_power else disk.lose_power():
                self.add_to_log(node, f"{kind} {details}")
                kinds.append(kind)
        return kinds

    def wait_until_ready(self, path: str = "/readyz") -> None:
        for node in self.nodes:
            try:
                self.wait(node, path)
            except OSError as error:
                reason = error.read().decode() if hasattr(error, "read") else error
                raise Failure(f"the cluster doesn't start by itself: n{node}: {reason}") from error
