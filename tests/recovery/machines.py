"""A cluster with journals, as its operator sees it."""

import contextlib
import http.client
import json
import pathlib
import signal
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

from harness.tools import Failure, execute
from servers import PATIENCE, Cluster

from waiting import eventually, expect

DATABASES = range(16)


class Response(NamedTuple):
    status: int
    body: bytes
    is_degraded: bool


class Machines(Cluster):
    """`self.nodes` has only the nodes that should run. `setting` is a line for `[cluster]`."""

    def __init__(self, program: str, work: pathlib.Path, size: int, setting: str) -> None:
        self.setting = setting
        variables = {"JUMPGATE_CLUSTER_JOURNAL": str(work / "{node}")}
        for node in range(1, size + 1):
            (work / f"n{node}").mkdir(mode=0o700)
        try:
            super().__init__(program, work, variables=variables, size=size)
        except OSError as error:
            last_lines = (work / "n1.log").read_text().splitlines()[-6:]
            raise Failure("\n".join([f"the cluster doesn't start: {error}", *last_lines])) from error

    def settings(self, *options: str) -> str:
        return str(super().settings(*options)).replace("[cluster]\n", f"[cluster]\n{self.setting}\n")

    def folder(self, node: int) -> pathlib.Path:
        return pathlib.Path(self.work, f"n{node}")

    def peer_ports(self, node: int) -> list[int]:
        """Its `pulse` and its `stream`."""
        return [self.first + 1000 + node, self.first + 2000 + node]

    def note(self, text: str) -> None:
        with open(self.work / "drill.log", "a") as log:
            print(f"== {time.time():.3f} {text}", file=log)

    def expect_running(self) -> None:
        for node, process in self.nodes.items():
            expect(process.poll() is None, f"n{node} has ended by itself, with status {process.returncode}")

    def crash(self, *nodes: int) -> None:
        """Kills these nodes at the same moment."""
        self.expect_running()
        for node in nodes:
            self.nodes[node].kill()
        self.note(f"killed {list(nodes)}")
        for node in nodes:
            self.nodes.pop(node).wait()

    def boot(self, *nodes: int) -> None:
        """Starts these nodes, and waits until they have read their journals."""
        self.note(f"starting {list(nodes)}")
        for node in nodes:
            self.start(node)
        for node in nodes:
            self.wait(node, "/healthz")

    @contextlib.contextmanager
    def paused(self, node: int) -> Iterator[None]:
        self.nodes[node].send_signal(signal.SIGSTOP)
        self.note(f"paused {node}")
        try:
            yield
        finally:
            self.nodes[node].send_signal(signal.SIGCONT)
            self.note(f"resumed {node}")

    def request(self, node: int, method: str, path: str, body: bytes | None = None) -> Response:
        connection = http.client.HTTPConnection("127.0.0.1", self.http_port(node), timeout=PATIENCE)
        with contextlib.closing(connection):
            connection.request(method, path, body)
            response = connection.getresponse()
            return Response(response.status, response.read(), response.getheader("Jumpgate-Degraded") == "true")

    def get_json(self, node: int, path: str) -> Any:
        response = self.request(node, "GET", path)
        expect(response.status == 200, f"n{node} answers {path} with {response.status}: {response.body!r}")
        return json.loads(response.body)

    def status(self, node: int) -> Any:
        return self.get_json(node, "/v1/cluster")

    def holders(self, node: int) -> dict[int, set[int]]:
        """For each database the nodes that are in sync, as far as `node` knows."""
        locations = {db: self.get_json(node, f"/v1/db/{db}/locate/any") for db in DATABASES}
        return {db: {int(name[1:]) for name in location["in_sync"]} for db, location in locations.items()}

    def held_only_by(self, holder: int, seen_by: int) -> list[int]:
        return [db for db, holders in self.holders(seen_by).items() if holders == {holder}]

    def tool(self, node: int, *words: str) -> str:
        """The output of a command of the program, which must succeed."""
        ended = execute(self.program, *words, "--url", self.url(node), timeout=4 * PATIENCE)
        output = ended.stdout + ended.stderr
        self.note(f"{' '.join(words)}, at n{node}\n{output}")
        return output

    def note_statuses(self) -> None:
        for node in self.nodes:
            try:
                self.tool(node, "status")
            except Failure as error:
                self.note(str(error))

    def wait_until_whole(self) -> None:
        """Until all copies are where they belong, and a majority could go on with the journals."""

        def check() -> None:
            for node in self.nodes:
                status = self.status(node)
                counts = status["partitions"]
                is_placed = 0 < counts["total"] == counts["full"] and not counts["misplaced"]
                expect(is_placed and not status["healing"], f"n{node} misses copies: {counts}")
                expect(status.get("journal", {}).get("majority_suffices"), "a start would need all nodes")

        eventually(check)

    def wait_until_all_serve(self, node: int) -> None:
        def check() -> None:
            status = self.status(node)
            counts = status["partitions"]
            advice = status.get("advice", [])
            expect(status["quorum"] and counts["total"], f"n{node} serves nothing: {advice}")
            complaint = f"{counts['lost']} partitions are lost, and {counts['unavailable']} unavailable: {advice}"
            expect(counts["lost"] + counts["unavailable"] == 0, complaint)

        eventually(check)

    def let_go_on(self, node: int) -> None:
        """Gives a majority the time to go on without the other nodes. It may also choose to wait."""
        deadline = time.monotonic() + 10
        while self.request(node, "GET", "/readyz").status != 200 and time.monotonic() < deadline:
            time.sleep(0.1)
