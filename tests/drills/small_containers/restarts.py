"""Loads after which nodes start from their journals. What a node has held, it has to load in the same container."""

import itertools
import re
from typing import NamedTuple

from tests.drills.small_containers.callers import Redis
from tests.drills.small_containers.containers import Containers
from tests.drills.small_containers.course import Course
from tests.drills.small_containers.data_loads import elements
from tests.drills.small_containers.load import MIB, content
from tests.drills.small_containers.trial import Aborted, Threads
from tests.harness.cgroups import Usage

# The data takes this share of a node's limit for data.
FILLED_SHARE = 0.95
# One of so many short values stays, which keeps nearly all of their pages in use.
KEPT_EVERY = 8


class Restart(NamedTuple):
    description: str
    short_bytes: int
    long_bytes: int
    has_survivor: bool = False


RESTARTS = {
    "journal": Restart(
        "seven of eight values of 4 KB give way to values of 16 KB; all nodes are killed, and start again", 4096, 16_384
    ),
    "journal-small": Restart("the same with values of 300 bytes and 1 KB", 300, 1000),
    "journal-survivor": Restart(
        "like `journal`, but the primary lives on, and reads its journal beside its data", 4096, 16_384, True
    ),
}


class RestartCourse(Course):
    def __init__(self, cluster: Containers, name: str, program: str) -> None:
        """The killed nodes start again as `program`."""
        super().__init__(cluster, name, None)
        self.program = program
        self.plan = RESTARTS[name]
        self.peak = Usage()
        self.numbers = itertools.count()

    def run(self) -> None:
        gauge = Threads(self.trial)
        try:
            self.trial.wait_until(self.cluster.is_primary_in_place, "the primary to take its place")
            self.redis = Redis(self.trial, self.name, self.cluster.primary() - 1)
            with self.phase("load"):
                batches = self.fragment()
            with self.phase("restart"):
                survivor = self.cluster.primary() if self.plan.has_survivor else None
                self.cluster.restart([node for node in self.cluster.nodes if node != survivor], self.program)
                gauge.repeat(self.measure)
                for node in self.cluster.nodes:
                    self.cluster.wait(node, "/readyz/copies")
                if survivor and "takes its copies" not in (self.cluster.work / f"n{survivor}.log").read_text():
                    self.trial.fail("the survivor hasn't read its journal")
            with self.phase("proofs"):
                for keys, value in batches:
                    if elements(self.redis.insist("MGET", *keys)) != [value] * len(keys):
                        self.trial.fail("acknowledged writes are missing or changed")
        except Aborted:
            pass
        except OSError as error:
            self.trial.abort(f"a node doesn't answer: {error!r}")
        finally:
            gauge.stop()

    def fragment(self) -> list[tuple[list[str], bytes]]:
        """Returns the batches of keys that stay, each with the value of its keys."""
        short = self.fill(self.plan.short_bytes)
        long = []
        # Step by step: a node whose data shrinks would rewrite its journal, and forget the deleted values.
        for keys, _ in short:
            self.redis.insist("DEL", *(key for nth, key in enumerate(keys) if nth % KEPT_EVERY))
            long += self.fill(self.plan.long_bytes)
        self.data_bytes = self.memory("used_memory")
        self.wait_for_disks()
        self.redis.close()
        return [(keys[::KEPT_EVERY], value) for keys, value in short] + long

    def fill(self, size: int) -> list[tuple[list[str], bytes]]:
        batches: list[tuple[list[str], bytes]] = []
        while self.memory("used_memory") < FILLED_SHARE * self.memory("maxmemory"):
            number = next(self.numbers)
            keys = [f"{number}-{nth}" for nth in range(MIB // 2 // size)]
            value = content(number, size)
            self.redis.insist("MSET", *itertools.chain(*((key, value) for key in keys)))
            # A journal that falls behind would begin a new file, without the deleted values.
            self.wait_for_disks()
            batches.append((keys, value))
        return batches

    def wait_for_disks(self) -> None:
        self.redis.insist("WAITAOF", 1, len(self.cluster.owners()) - 1, 0)

    def memory(self, field: str) -> int:
        return int(re.findall(rf"\b{field}:(\d+)", self.redis.insist("INFO", "memory").value.decode())[0])

    def measure(self) -> float:
        """Often, because a replay takes only a second."""
        usages = [group.take_usage() for group in self.cluster.groups.values()]
        self.peak = Usage(*map(max, self.peak, *usages))
        for death in self.cluster.deaths():
            self.trial.abort(death)
        return 0.005
