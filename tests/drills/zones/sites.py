"""Six nodes with journals and two copies of each partition. Each node has a file of its own."""

import dataclasses
import pathlib
import re
import subprocess
from collections.abc import Mapping
from typing import Any, NamedTuple

from tests.harness.checks import ensure
from tests.harness.journals import DATABASES, JournaledCluster
from tests.harness.waiting import PATIENCE, eventually

NODES = range(1, 7)
# Without zones, the nodes of each of these pairs share both copies of some partitions.
ZONES = {"eu-west-1a": (1, 4), "eu-west-1b": (2, 5), "eu-west-1c": (3, 6)}
ZONE_OF = {node: zone for zone, nodes in ZONES.items() for node in nodes}


@dataclasses.dataclass(frozen=True)
class File:
    """What a node's file says beyond the common settings. Nodes are numbers."""

    zones: Mapping[int, str] = dataclasses.field(default_factory=dict)
    primaries: Mapping[int, int] = dataclasses.field(default_factory=dict)
    primary_of_all: int | None = None
    memory: str | None = None

    def added_to(self, text: str) -> str:
        for node, zone in self.zones.items():
            text = text.replace(f'id = "n{node}"\n', f'id = "n{node}"\nzone = "{zone}"\n')
        if self.memory:
            text = text.replace("[limits]\n", f'[limits]\nmemory = "{self.memory}"\n')
        if self.primary_of_all:
            text += f'\n[redis]\nprimary = "n{self.primary_of_all}"\n'
        return text + "".join(f'\n[database.{db}]\nprimary = "n{node}"\n' for db, node in self.primaries.items())


class Place(NamedTuple):
    """Where a partition is."""

    primary: int | None
    in_sync: frozenset[int]
    learners: frozenset[int]

    def zones(self) -> set[str]:
        return {ZONE_OF[node] for node in self.in_sync}


class Sites(JournaledCluster):
    """All nodes start with `file`. One that is silent for `down` is declared down."""

    def __init__(self, program: str, work: pathlib.Path, file: File, down: str) -> None:
        self.first_file = file
        self.timing = f'\n[timing]\nheartbeat = "100ms"\nelection = "1500ms"\nlease = "1300ms"\ndown = "{down}"\n'
        super().__init__(program, work, len(NODES), "replicas = 2")

    def settings(self, *options: str) -> str:
        return re.sub(r'(?m)^replicas = "auto".*\n', "", super().settings(*options)) + self.timing

    def start_all(self) -> None:
        self.edit(self.first_file)
        super().start_all()

    def settings_file(self, node: int) -> pathlib.Path:
        return self.work / f"n{node}.toml"

    def edit(self, file: File, *nodes: int) -> None:
        """Writes the files of these nodes, or of all."""
        self.note(f"the files of {list(nodes or NODES)} get {file}")
        for node in nodes or NODES:
            self.settings_file(node).write_text(file.added_to((self.work / "cluster.toml").read_text()))

    def reload(self) -> None:
        self.tool(self.any_node(), "reload")

    def output(self, *words: str, exit_code: int) -> str:
        """What a command of the program prints. It must end with `exit_code`."""
        command = [self.program, *words, "--url", self.url(self.any_node())]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
        output = ended.stdout + ended.stderr
        self.note(f"{' '.join(words)}\n{output}")
        ensure(ended.returncode == exit_code, f"`{words[0]}` ends with {ended.returncode}, not {exit_code}:\n{output}")
        return output

    def logs(self) -> list[str]:
        return [self.log(node) for node in NODES]

    def layout(self, node: int) -> Any:
        return self.status(node).get("layout", {})

    def places(self) -> list[Place]:
        """Those of all partitions."""
        table = self.get_json(self.any_node(), "/v1/cluster/map")
        numbers = {slot: int(name[1:]) for slot, name in enumerate(table["nodes"])}

        def place(state: Any) -> Place:
            in_sync, learners = (frozenset(numbers[slot] for slot in state[kind]) for kind in ("in_sync", "learners"))
            return Place(numbers.get(state["primary"]), in_sync, learners)

        return [place(table["states"][index]) for index in table["partitions"]]

    def primaries(self, node: int) -> dict[int, int | None]:
        """For each database the node that leads it, as far as `node` knows."""
        names = {db: self.get_json(node, f"/v1/db/{db}/locate/any")["primary"] for db in DATABASES}
        return {db: int(name[1:]) if name else None for db, name in names.items()}

    def wait_until_settled(self) -> None:
        """Until all nodes have taken the layout of the files, and each partition has exactly its two copies."""

        def check_layout() -> None:
            for node in self.nodes:
                layout = self.layout(node)
                ensure(not layout.get("refusals") and not layout.get("is_changing"), f"n{node} has the layout {layout}")

        def check_copies() -> None:
            moving = [place for place in self.places() if len(place.in_sync) != 2 or place.learners]
            ensure(not moving, f"{len(moving)} partitions are still moving, such as {moving[:1]}")

        eventually(check_layout)
        self.wait_until_whole()
        eventually(check_copies)
