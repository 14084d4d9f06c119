"""The course of one load, from an empty cluster to an empty one."""

import contextlib
import time
from collections.abc import Iterator, Sequence

from tests.drills.small_containers.callers import Http, Redis
from tests.drills.small_containers.client_loads import (
    BlockedClients,
    IdleConnections,
    Scripts,
    SlowBodies,
    SlowReaders,
    Subscribers,
)
from tests.drills.small_containers.containers import Containers
from tests.drills.small_containers.data_loads import (
    Collections,
    Database,
    LargeJobs,
    LargeValues,
    Reader,
    SmallKeys,
    Uploads,
)
from tests.drills.small_containers.fragmenting_loads import FRAGMENTING
from tests.drills.small_containers.load import MIB, Load, content
from tests.drills.small_containers.served_loads import SERVED
from tests.drills.small_containers.trial import PATIENCE, Aborted, Trial
from tests.drills.small_containers.unfinished_loads import UNFINISHED
from tests.drills.small_containers.watchers import Application, Gauge

DATA = [SmallKeys, Database, LargeValues, LargeJobs, Collections, Uploads]
CLIENTS = [SlowReaders, BlockedClients, Subscribers, Scripts, SlowBodies]
# A load has stages, each of which begins at the peak of the one before. Together, the clients meet full nodes, and the
# idle connections come last because they might keep the others out.
LOADS = {load.name: [[load]] for load in [*DATA, *FRAGMENTING, *CLIENTS, IdleConnections, *UNFINISHED, *SERVED]}
LOADS["together"] = [DATA, CLIENTS, [IdleConnections]]
LOADS["reversed"] = [[IdleConnections], CLIENTS, DATA]
# These have journals, and end with a restart: what a node has held, it has to load in the same container.
RESTARTED = {load.name for load in [*DATA, *FRAGMENTING]}
# `[cluster] replace_after`. With more than two copies, the survivors take those of a dead node only then.
REPLACE_SECONDS = 10
# Copies that make no progress for so many seconds are stuck.
COPY_SECONDS = 60
# The tables of a flushed node still take a little.
EMPTY_BYTES = 4 * MIB


class Course:
    def __init__(self, cluster: Containers, name: str, victim_role: str | None) -> None:
        """`victim_role` says which of the database's nodes is killed: "primary", "backup" or None."""
        self.cluster, self.name, self.trial = cluster, name, Trial(cluster)
        self.victim_role, self.has_kill = victim_role, victim_role is not None
        self.data_bytes = self.left_bytes = self.downs = None
        # The seconds of each phase that has begun. The last one is where a failure ended the load.
        self.phases = {}

    @contextlib.contextmanager
    def phase(self, name: str) -> Iterator[None]:
        start = time.monotonic()
        try:
            yield
            self.trial.check()
        finally:
            self.phases[name] = time.monotonic() - start

    def run(self) -> None:
        trial, self.gauge, self.application = self.trial, Gauge(self.trial), Application(self.trial)
        stages = [[load(trial) for load in stage] for stage in LOADS[self.name]]
        loads = [load for stage in stages for load in stage]
        try:
            downs_before = self.cluster.declared_down()
            self.press(stages, loads)
            downs = self.cluster.declared_down()
            if self.name in RESTARTED:
                with self.phase("restart"):
                    self.restart()
            with self.phase("proofs"):
                self.check_proofs()
            with self.phase("flush"):
                self.flush()
            self.left_bytes = self.gauge.now().anonymous
            downs = downs if self.name in RESTARTED else self.cluster.declared_down()
            counts = [downs[node] - downs_before[node] for node in downs.keys() & downs_before.keys() - {trial.victim}]
            self.downs = max(0, max(counts, default=0) - self.has_kill)
        except Aborted:
            pass
        except OSError as error:
            trial.abort(f"a node doesn't answer: {error!r}")
        except BaseException:
            trial.is_aborted = True
            raise
        finally:
            self.gauge.stop()
            self.peak = self.gauge.peak
            if trial.is_aborted:
                # This wakes the clients that still wait.
                self.cluster.stop()
            for each in [*loads, self.application]:
                each.close()

    def press(self, stages: Sequence[Sequence[Load]], loads: list[Load]) -> None:
        with self.phase("setup"):
            self.application.start()
            # This connects the gauge while there is room for it.
            self.gauge.data_bytes()
            self.trial.wait_until(self.cluster.is_primary_in_place, "the primary to take its place")
            victim = self.cluster.owners()[1] if self.victim_role == "backup" else self.cluster.primary()
            for load in loads:
                load.prepare()
        with self.phase("load"):
            for stage in stages:
                for load in stage:
                    load.start()
                for load in stage:
                    load.wait_for_peak()
                self.data_bytes = max(self.data_bytes or 0, self.gauge.data_bytes())
        if self.has_kill:
            with self.phase("kill"):
                self.kill(victim)
        with self.phase("queue"):
            self.application.finish()
            for node in self.cluster.present():
                self.cluster.wait(node, "/metrics")
        with self.phase("release"):
            for load in loads:
                load.threads.stopping.set()
            for load in reversed(loads):
                load.release()
                load.close()
        if self.has_kill:
            with self.phase("return"):
                self.cluster.bring_back()

    def kill(self, node: int) -> None:
        """Goes on until the survivors have taken the copies that they will take."""
        # A busy machine makes copies late. If their primary died meanwhile, its keys would wait for its return.
        self.trial.wait_until(lambda: not self.cluster.reduced(), "all copies to be in sync", self.cluster.reduced)
        self.trial.victim = node
        self.cluster.kill(node)
        self.trial.hold(2 + (REPLACE_SECONDS if self.cluster.size > 3 else 0))
        before = 0
        while (now := self.gauge.data_bytes()) > before + MIB:
            before = now
            self.trial.hold(1)

    def restart(self) -> None:
        """Kills all nodes once they have their copies, and their journals have everything."""
        # A killed node is ready before it has its copies again. Its journal would have nothing to load.
        self.wait_for_copies("before the restart")
        # A worker's last job is confirmed some seconds after its pop. Until then a restart puts it back, also into a
        # flushed node.
        self.trial.wait_until(lambda: not self.cluster.holds_jobs(), "the last jobs to be confirmed")
        cluster, idle_since = self.cluster, time.monotonic()
        self.trial.wait_until(lambda: cluster.journals_behind() < time.monotonic() - idle_since, "the journals' syncs")
        for caller in [*self.gauge.askers, *self.application.workers]:
            caller.close()
        cluster.restart(list(cluster.nodes), cluster.program)
        for node in cluster.nodes:
            cluster.wait(node, "/readyz")
        self.wait_for_copies("after the restart")

    def wait_for_copies(self, when: str) -> None:
        """Waits until each partition has all its copies, and each node its own share of them."""
        cluster, copied_max = self.cluster, 0

        def progress() -> tuple[int, int]:
            # Only the peak counts, because a copy that is dropped and begun again makes no progress.
            nonlocal copied_max
            copied_max = max(copied_max, cluster.copied_bytes())
            return cluster.reduced(), copied_max

        self.trial.wait_until(lambda: not cluster.reduced(), f"all copies {when}", progress, COPY_SECONDS)
        cluster.wait_for_copies()

    def check_proofs(self) -> None:
        readers = [Reader(self.trial, nth) for nth in range(self.cluster.size)]
        wrong = [it for nth, proof in enumerate(self.trial.proofs) if (it := proof(readers[nth % len(readers)]))]
        for reader in readers:
            reader.close()
        if wrong:
            self.trial.fail(
                f"{len(wrong)} acknowledged writes or batches are missing or changed: {', '.join(wrong[:5])}"
            )

    def flush(self) -> None:
        """Memory has to come back: the nodes hold little, and take large writes again."""
        trial, bytes_max = self.trial, EMPTY_BYTES
        # The main key space is flushed key by key. That takes about as long as writing them, on any machine.
        patience = PATIENCE + 2 * self.phases["load"]
        ports, http = [Redis(trial, "flush", 0, is_main, patience) for is_main in (False, True)], Http(trial, "flush")
        for redis in ports:
            redis.insist("FLUSHALL")

        def is_empty() -> bool:
            # The chunks of files would stay for a minute.
            http.ask("DELETE", "/v1/kv?prefix=%F4%8F%BF%BF")
            return self.gauge.data_bytes() < bytes_max

        trial.wait_until(is_empty, f"`used_memory` to fall below {bytes_max // MIB} MiB after FLUSHALL")
        for node in self.cluster.nodes:
            self.cluster.wait(node, "/readyz/copies")
        for redis in ports:
            redis.insist("SET", "room", content(0, 4 * MIB))
            redis.insist("DEL", "room")
            redis.close()
