"""One cut after the other: load, kill, damage, start, and judge what is missing."""

import collections
import itertools
import math
import random
import time
from typing import Any, NamedTuple

from tests.drills.power_cuts.loads import all_loads
from tests.drills.power_cuts.nodes import Nodes
from tests.drills.power_cuts.traffic import Traffic
from tests.harness.checks import Failure
from tests.harness.client import MAIN, Client, insist
from tests.harness.waiting import NOT_SERVED, stretched, until

MIB = 1 << 20
# The oldest write that may be missing, in seconds. Killed processes lose milliseconds, unless the journal's thread is
# starved.
POWER_BOUND, PROCESS_BOUND = 2.0, 1.0
# A machine that holds clients up for longer holds the journal up, too. Such a wait is added to the bound.
USUAL_WAIT = 0.3
# It exceeds `Expiring.TOLERANCE`, so that times to live show whether they count the outage.
LONG_OUTAGE = 2.5
# A file is rewritten at twice the data and 16 MiB.
DATA_FACTOR_MAX, SLACK_MAX = 6, 32 * MIB
# Each start or rewrite that a kill interrupts leaves one more file, and on a busy machine that may be all of them. With
# more files than these, the nodes get the time to delete them.
FILES_MAX = 6
# How soon a majority must serve without the other nodes.
MAJORITY_SERVES_WITHIN = 10


class Kind(NamedTuple):
    name: str
    has_power: bool = False
    rewrites: bool = False
    has_long_outage: bool = False
    # The power goes, right after the start.
    strikes_again: bool = False
    # One node stays away until the loss is judged.
    has_absentee: bool = False
    # That node has died earlier, and another one lives on.
    has_survivor: bool = False
    # A node has died and returned, and is being filled.
    fills: bool = False
    # The nodes are being restarted one by one.
    restarts: bool = False


# In turn, so that a short run has each.
KINDS = [
    Kind("power"),
    Kind("power, in a rewrite", rewrites=True),
    Kind("power, twice", strikes_again=True),
    Kind("processes", has_power=True),
    Kind("power, for long", has_long_outage=True),
    Kind("processes, in a rewrite, then power", has_power=True, rewrites=True, strikes_again=True),
    Kind("power, and one stays away", has_absentee=True),
    Kind("one, later all but one", has_absentee=True, has_survivor=True),
]
# With `sync = "always"`. Without it, a cut in a fill may lose more than the bound, while a new copy is on no disk.
SYNCED_KINDS = [
    KINDS[0],
    Kind("power, in a fill", fills=True),
    Kind("power, in a rolling restart", restarts=True),
    *KINDS[1:],
]


class Outcome(NamedTuple):
    kind: Kind
    missing: int
    # In seconds before the kill: the oldest missing write, the time that the cluster names, and what was allowed.
    loss: float
    named: float | None
    bound: float
    # The requests that were acknowledged in the last second before the kill.
    last_replies: int
    start_seconds: float
    files: int
    folder_bytes: int
    data_bytes: int

    @property
    def has_large_folder(self) -> bool:
        return self.folder_bytes > DATA_FACTOR_MAX * self.data_bytes + SLACK_MAX

    @property
    def kept_power(self) -> bool:
        return self.kind.has_power and not self.kind.strikes_again


class Drill:
    def __init__(self, nodes: Nodes, lie_seconds: float, kinds: list[Kind]) -> None:
        self.nodes, self.lie_seconds, self.loads = nodes, lie_seconds, all_loads()
        self.kinds, self.damages = itertools.cycle(kinds), collections.Counter()
        for load in self.loads:
            insist(nodes, load.space, load.prepare)
        insist(nodes, 0, Client.ask, "WAITAOF", 1, 0, 0)

    def cut(self) -> Outcome:
        if self.measure_folders()[0] > FILES_MAX:
            self.leave_alone()
        kind = next(self.kinds)
        absentee, survivor = random.sample(list(self.nodes.disks), 2)
        absentee, survivor = kind.has_absentee and absentee, kind.has_survivor and survivor
        if absentee or kind.restarts:
            self.leave_alone()
        killed_at, waited, last_replies = self.load_and_kill(kind, absentee, survivor)
        files, folder_bytes = self.measure_folders()
        self.damage(kind.has_power, killed_at)
        time.sleep(LONG_OUTAGE if kind.has_long_outage else 0)
        interim_at = self.strike_again() if kind.strikes_again else math.inf
        began = time.monotonic()
        self.nodes.start_dead(but=absentee)
        self.nodes.wait_until_ready()
        start_seconds = time.monotonic() - began
        if absentee and start_seconds > stretched(MAJORITY_SERVES_WITHIN) + waited:
            raise Failure(f"{kind.name}: the majority has served only after {start_seconds:.1f} s")

        complete_until = (
            -math.inf
            if survivor and self.nodes.wait_for_status()["journal"]["has_lost_nothing"]
            else self.complete_until()
        )
        # The cluster that lived between two cuts may have got far enough that the time is about its own writes.
        if not 0 < complete_until < interim_at:
            complete_until = None
        bound = PROCESS_BOUND if kind.has_power and not kind.strikes_again else POWER_BOUND
        bound += waited if waited > USUAL_WAIT else 0
        due = max(killed_at - bound, complete_until or 0)
        if self.nodes.syncs_always:
            bound, due = 0, math.inf
        must_keep_all = survivor and self.nodes.size == 3
        # A job that was popped at the kill is held for seconds. The loads wait for those that must come back.
        awaited_before = math.inf if must_keep_all else due
        checks = [insist(self.nodes, load.space, load.check, awaited_before) for load in self.loads]
        missing = sorted(itertools.chain(*checks))
        loss = max(0, killed_at - missing[0].acknowledged_at) if missing else 0
        named = complete_until and killed_at - complete_until
        if late := [write for write in missing if write.acknowledged_at < due]:
            claim = (
                ""
                if named is None
                else f", and the cluster calls its data complete up to {named:.3f} s before the kill"
            )
            lines = [f"  {killed_at - at:.3f} s before the kill: {what}" for at, what in late[:10]]
            heading = (
                f"{kind.name}: {len(late)} acknowledged writes are missing. The last {bound:.3f} s may be lost{claim}"
            )
            raise Failure("\n".join([heading, *lines]))
        if must_keep_all and missing:
            raise Failure(
                f"{kind.name}: the survivor had {len(missing)} writes that are missing now, such as {missing[0].what}"
            )
        if absentee and not survivor:
            # Its disk may have synced later than those with which the cluster has gone on.
            self.nodes.disks[absentee].allow_setting_aside()
        self.nodes.start_dead()
        self.nodes.wait_until_ready()
        self.measure_folders()
        data_bytes = max(node["memory_bytes"] or 0 for node in self.nodes.wait_for_status()["nodes"])
        return Outcome(
            kind, len(missing), loss, named, bound, last_replies, start_seconds, files, folder_bytes, data_bytes
        )

    def load_and_kill(self, kind: Kind, absentee: int, survivor: int) -> tuple[float, float, int]:
        """Returns the time of the kill, and of the clients shortly before it the longest wait and the replies."""
        traffic = Traffic(self.nodes, self.loads)
        try:
            # Mostly for longer than the bound. A short life ends while the copies are still written anew.
            time.sleep(random.uniform(0.1, 2) if random.random() < 0.25 else random.uniform(2.2, 3.5))
            if kind.rewrites:
                for node in random.sample(list(self.nodes.nodes), random.randint(1, self.nodes.size)):
                    insist(self.nodes, MAIN, rewrite, node)
                # While the copies are written, or around the deletion of the old file.
                time.sleep(random.uniform(0, random.choice((0.15, 1.3))))
            if absentee:
                # On a busy machine a node may have been declared down. Its partitions would wait for their last holder.
                self.nodes.wait_until_all_full()
            if survivor:
                self.nodes.crash(absentee)
                self.nodes.wait_until_copied()
            if kind.fills:
                self.begin_fill()
            if kind.restarts:
                killed_at = self.crash_in_rolling_restart()
            else:
                killed_at = self.nodes.crash(*(node for node in self.nodes.nodes if node != survivor))
        except BaseException:
            self.nodes.stop()
            raise
        finally:
            traffic.stop()
        return (
            killed_at,
            traffic.longest_wait(killed_at - POWER_BOUND - 1, killed_at),
            traffic.replies_since(killed_at - 1),
        )

    def begin_fill(self) -> None:
        """Returns while the others copy the partitions of a dead node, or fill it after its return."""
        node = random.choice(list(self.nodes.nodes))
        self.nodes.crash(node)
        time.sleep(random.uniform(0, 1))
        if random.random() < 0.75:
            self.nodes.boot(node)
            time.sleep(random.uniform(0, random.choice((0.5, 2))))

    def crash_in_rolling_restart(self) -> float:
        """Kills all nodes while one of them stops, starts or is filled. Returns the time of the kill."""
        *restarted, current = random.sample(list(self.nodes.nodes), random.randint(1, self.nodes.size))
        self.nodes.wait_until_all_full()
        for node in restarted:
            self.nodes.restart(node)
        # A stop takes about two seconds.
        return self.nodes.crash_all_during_restart(current, random.uniform(0, 4))

    def damage(self, has_power: bool, killed_at: float) -> None:
        self.damages.update(
            self.nodes.damage(has_power, killed_at - self.lie_seconds if self.lie_seconds else math.inf)
        )

    def strike_again(self) -> float:
        """While the nodes read their files, found the cluster, or write their copies anew.

        Returns when they started.
        """
        started_at = time.time()
        self.nodes.start_dead()
        if random.random() < 0.5:
            self.nodes.wait_until_ready()
        time.sleep(random.uniform(0, random.choice((0.3, 1.2))))
        self.damage(False, self.nodes.crash(*self.nodes.nodes))
        return started_at

    def complete_until(self) -> float:
        def loss_at_start() -> Any:
            return self.nodes.wait_for_status().get("journal", {}).get("loss_at_start")

        until("`journal.loss_at_start` in /v1/cluster", loss_at_start, pause=0.1, despite=NOT_SERVED)
        if (until_ms := loss_at_start().get("complete_until_ms")) is None:
            raise Failure("the cluster has started by itself, but names no time up to which its data is complete")
        return until_ms / 1000

    def measure_folders(self) -> tuple[int, int]:
        """The most files and the most bytes of a node."""
        folders = [disk.sizes() for disk in self.nodes.disks.values()]
        if aside := [name for sizes in folders for name in sizes if name.endswith(".aside")]:
            raise Failure(f"files are set aside: {', '.join(aside)}")
        return max(map(len, folders)), max(sum(sizes.values()) for sizes in folders)

    def leave_alone(self) -> None:
        """A cluster that is left alone gets all its copies, and deletes its old files."""
        self.nodes.wait_until_ready("/readyz/copies")
        until("each folder to have one file", lambda: self.measure_folders()[0] == 1, pause=0.1, despite=NOT_SERVED)


def rewrite(client: Client, node: int) -> None:
    client.node = node
    client.ask("BGREWRITEAOF")
