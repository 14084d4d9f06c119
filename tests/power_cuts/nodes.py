"""A cluster with journals, most of whose nodes die together."""

import json
import math
import time

from disks import Disk, build_library
from harness import Failure, wait_until
from servers import Cluster


class Nodes(Cluster):
    def __init__(self, program, work, size):
        self.disks = {node: Disk(work / f"n{node}") for node in range(1, size + 1)}
        variables = {"JUMPGATE_CLUSTER_JOURNAL": str(work / "{node}"), "LD_PRELOAD": str(build_library(work))}
        super().__init__(program, work, variables=variables, size=size)

    def note(self, node, text):
        """Puts what the drill does between the lines of the node's log."""
        with open(self.work / f"n{node}.log", "a") as log:
            print(f"== {time.time():.3f} the drill: {text}", file=log)

    def status(self):
        return json.loads(self.wait(min(self.nodes), "/v1/cluster"))

    def kill(self, nodes):
        """Returns the Unix time at which they were still alive. `self.nodes` has only those that run."""
        for node, process in self.nodes.items():
            if process.poll() is not None:
                raise Failure(f"n{node} has ended by itself, with status {process.returncode}")
        killed_at, processes = time.time(), [self.nodes.pop(node) for node in nodes]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()
        return killed_at

    def start_dead(self, but=None):
        for node in self.disks.keys() - self.nodes.keys() - {but}:
            self.start(node)

    def wait_until_copied(self):
        """Until the nodes have noticed a death, and have replaced the copies that they can."""

        def is_done():
            status = self.status()
            is_noticed = sum(node["role"] == "dead" for node in status["nodes"]) == self.size - len(self.nodes)
            return is_noticed and status["partitions"]["full"] == status["partitions"]["total"]

        wait_until(is_done, "the copies of a dead node to be replaced")

    def damage(self, has_power, synced_until=math.inf):
        """Of the dead nodes. Returns the kind of each change to a file."""
        kinds = []
        for node in self.disks.keys() - self.nodes.keys():
            disk = self.disks[node]
            disk.read_record(synced_until)
            self.note(node, f"killed, with the files {disk.sizes()}")
            if not disk.syncs:
                raise Failure(f"no sync of n{node} was recorded: is the program linked statically?")
            for kind, details in [] if has_power else disk.lose_power():
                self.note(node, f"{kind} {details}")
                kinds.append(kind)
        return kinds

    def wait_until_ready(self, path="/readyz"):
        for node in self.nodes:
            try:
                self.wait(node, path)
            except OSError as error:
                reason = error.read().decode() if hasattr(error, "read") else error
                raise Failure(f"the cluster doesn't start by itself: n{node}: {reason}") from error
