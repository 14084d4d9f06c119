"""A cluster with journals, whose nodes crash and start again."""

import contextlib
import pathlib
import time
from collections.abc import Iterator, Mapping
from typing import Any

from tests.harness.checks import Failure, ensure
from tests.harness.cluster import Cluster
from tests.harness.processes import execute
from tests.harness.waiting import PATIENCE, eventually

DATABASES = range(16)


class JournaledCluster(Cluster):
    """Each node has a journal in its `folder`. `setting` is a line for `[cluster]`.

    `nodes` has only the nodes that should run: `crash` takes them out. What the drill does is noted in drill.log.
    """

    def __init__(
        self, program: str, work: pathlib.Path, size: int, setting: str = "", variables: Mapping[str, str] | None = None
    ) -> None:
        self.work = work
        self.setting = setting
        variables = {"JUMPGATE_CLUSTER_JOURNAL": str(work / "{node}"), **(variables or {})}
        for node in range(1, size + 1):
            self.folder(node).mkdir(mode=0o700, exist_ok=True)
        try:
            super().__init__(program, work, variables=variables, size=size)
        except OSError as error:
            last_lines = self.log(1).splitlines()[-6:]
            raise Failure("\n".join([f"the cluster doesn't start: {error}", *last_lines])) from error

    def settings(self, *options: str) -> str:
        return super().settings(*options).replace("[cluster]\n", f"[cluster]\n{self.setting}\n")

    def folder(self, node: int) -> pathlib.Path:
        """The folder of a node's journal."""
        return self.work / f"n{node}"

    def note(self, text: str) -> None:
        """Adds a line to drill.log."""
        with open(self.work / "drill.log", "a") as log:
            print(f"== {time.time():.3f} {text}", file=log)

    def expect_running(self) -> None:
        """Fails if a node has ended that the drill hasn't crashed."""
        for node, process in self.nodes.items():
            ensure(process.poll() is None, f"n{node} has ended by itself, with status {process.returncode}")

    def crash(self, *nodes: int) -> float:
        """Kills these nodes at the same moment. Returns the Unix time at which they were still alive."""
        self.expect_running()
        alive_at = time.time()
        for node in nodes:
            self.nodes[node].kill()
        self.note(f"killed {list(nodes)}")
        for node in nodes:
            self.nodes.pop(node).wait()
        return alive_at

    def boot(self, *nodes: int) -> None:
        """Starts these nodes, and waits until they have read their journals."""
        self.note(f"starting {list(nodes)}")
        for node in nodes:
            self.start(node)
        for node in nodes:
            self.wait(node, "/healthz")

    @contextlib.contextmanager
    def paused(self, node: int) -> Iterator[None]:
        try:
            with super().paused(node):
                self.note(f"paused {node}")
                yield
        finally:
            self.note(f"resumed {node}")

    def status(self, node: int) -> Any:
        """What a node answers at /v1/cluster. It asks once."""
        return self.get_json(node, "/v1/cluster")

    def holders(self, node: int) -> dict[int, set[int]]:
        """For each database the nodes that are in sync, as far as `node` knows."""
        locations = {db: self.get_json(node, f"/v1/db/{db}/locate/any") for db in DATABASES}
        return {db: {int(name[1:]) for name in location["in_sync"]} for db, location in locations.items()}

    def held_only_by(self, holder: int, seen_by: int) -> list[int]:
        """The databases whose only copy in sync is that of `holder`."""
        return [db for db, holders in self.holders(seen_by).items() if holders == {holder}]

    def tool(self, node: int, *words: str) -> str:
        """Runs a command of the program against `node`, and returns its output. It must succeed."""
        ended = execute(self.program, *words, "--url", self.url(node), timeout=4 * PATIENCE)
        output = ended.stdout + ended.stderr
        self.note(f"{' '.join(words)}, at n{node}\n{output}")
        return output

    def note_statuses(self) -> None:
        """Notes what `jumpgate status` says at each node, to explain a failure."""
        for node in self.nodes:
            try:
                self.tool(node, "status")
            except Failure as error:
                self.note(str(error))

    def wait_until_whole(self) -> None:
        """Waits until all copies are where they belong, and a majority could recover from the journals."""

        def check() -> None:
            for node in self.nodes:
                status = self.status(node)
                counts = status["partitions"]
                is_placed = 0 < counts["total"] == counts["full"] and not counts["misplaced"]
                ensure(is_placed and not status["healing"], f"n{node} misses copies: {counts}")
                ensure(status.get("journal", {}).get("majority_suffices"), "a start would need all nodes")

        eventually(check)

    def wait_until_all_serve(self, node: int) -> None:
        """Waits until no partition is lost or unavailable, as far as `node` knows."""

        def check() -> None:
            status = self.status(node)
            counts = status["partitions"]
            advice = status.get("advice", [])
            ensure(status["quorum"] and counts["total"], f"n{node} serves nothing: {advice}")
            complaint = f"{counts['lost']} partitions are lost, and {counts['unavailable']} unavailable: {advice}"
            ensure(counts["lost"] + counts["unavailable"] == 0, complaint)

        eventually(check)

    def allow_recovery(self, node: int) -> None:
        """Gives a majority the time to recover without the other nodes. It may also choose to wait for them."""
        deadline = time.monotonic() + 10
        while self.request(node, "GET", "/readyz").status != 200 and time.monotonic() < deadline:
            time.sleep(0.1)
