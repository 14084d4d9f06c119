"""A cluster whose nodes each run in a memory cgroup."""

import contextlib
import os
import pathlib
import re
import urllib.parse
from collections.abc import Iterator, Sequence

from tests.harness.cgroups import Group
from tests.harness.cluster import Cluster, with_memory
from tests.harness.resp import Connection


class Containers(Cluster):
    def __init__(
        self,
        program: str,
        work: pathlib.Path,
        groups: dict[int, Group],
        limit: int,
        memory: str | None,
        has_journals: bool = False,
    ) -> None:
        """`memory` is the text of `[limits] memory`, or None."""
        self.has_journals = has_journals
        self.groups, self.limit, self.memory = groups, limit, memory
        self.kills_before = {node: group.kills() for node, group in groups.items()}
        # The node that the drill has killed and not yet started again.
        self.absent: int | None = None
        self.restarting: set[int] = set()
        os.environ.pop("JUMPGATE_LIMITS_MEMORY", None)
        work.mkdir(parents=True)
        super().__init__(program, work, size=len(groups))

    def settings(self, *options: str) -> str:
        settings = with_memory(super().settings("--ftp", *options), self.memory)
        if self.has_journals:
            settings = settings.replace("[cluster]\n", f'[cluster]\njournal = "{self.work / "journals"}"\n')
        return settings

    def command(self, node: int) -> list[str]:
        return self.groups[node].wrap(super().command(node))

    def present(self) -> list[int]:
        return [node for node in self.nodes if node != self.absent]

    def any_node(self) -> int:
        return self.present()[0]

    def kill(self, node: int) -> None:
        self.absent = node
        super().kill(node)

    def bring_back(self) -> None:
        self.start(self.absent)
        node, self.absent = self.absent, None
        self.wait(node, "/readyz")

    def restart(self, nodes: Sequence[int], program: str) -> None:
        """Kills `nodes` at once, and starts them as `program` in the same groups."""
        self.restarting = set(nodes)
        for node in nodes:
            self.nodes[node].kill()
        for node in nodes:
            self.nodes[node].wait()
        self.program = program
        for node in nodes:
            self.start(node)
        self.restarting = set()

    def journals_behind(self) -> float:
        """Every write that is older than so many seconds is on a disk."""
        texts = (self.wait(node, "/metrics") for node in self.nodes)
        return max(float(re.search(rb"(?m)^jumpgate_journal_behind_seconds (\S+)", text)[1]) for text in texts)

    def holds_jobs(self) -> bool:
        """Whether a popped job isn't confirmed yet."""
        query = {"limit": 1}
        while True:
            page = self.wait_for_json(f"/v1/held?{urllib.parse.urlencode(query)}")
            if page["items"] or not page["cursor"]:
                return bool(page["items"])
            query["cursor"] = page["cursor"]

    def deaths(self) -> Iterator[str]:
        """A sentence for each node that has ended without the drill's doing."""
        for node in self.present():
            if self.groups[node].kills() > self.kills_before[node]:
                yield f"the kernel has killed n{node} for lack of memory"
            elif (status := self.nodes[node].poll()) is not None and self.has_ended_by_itself(node):
                yield f"n{node} has ended with status {status}"

    def has_ended_by_itself(self, node: int) -> bool:
        """The drill may have killed or replaced it since it was polled."""
        return node != self.absent and node not in self.restarting and self.nodes[node].poll() is not None

    def owners(self, database: int = 0) -> list[int]:
        """The first is the primary, while that is in place."""
        return [int(name[1:]) for name in self.locate(database)["owners"]]

    def primary(self, db: int = 0) -> int:
        """During a failover, the node that is meant to lead the database."""
        located = self.locate(db)
        return int((located["primary"] or located["owners"][0])[1:])

    def is_primary_in_place(self) -> bool:
        """A node that has returned becomes the primary again a moment after it has its copies."""
        located = self.locate()
        return located["primary"] == located["owners"][0]

    def lengths(self, queues: Sequence[str], is_main: bool = False) -> list[int | str]:
        """Tells jobs that wait from jobs that are lost."""
        port = (self.redis_port if is_main else self.standalone_port)(self.present()[0])
        with contextlib.closing(Connection(port)) as connection:
            return [
                reply.error or int(reply.value) for reply in connection.pipeline([("LLEN", queue) for queue in queues])
            ]

    def reduced(self) -> int:
        """How many partitions lack a copy."""
        return self.wait_for_json("/v1/cluster")["partitions"]["reduced"]

    def copied_bytes(self) -> int:
        """How much the unfinished copies have received."""
        healing = self.wait_for_json("/v1/cluster").get("healing")
        return int(healing["done_bytes"]) if healing else 0

    def declared_down(self) -> dict[int, int]:
        """How often each node has seen one declared down."""
        pattern = re.compile(rb"(?m)^jumpgate_nodes_down_total (\d+)")
        return {node: int(it[1]) for node in self.present() if (it := pattern.search(self.wait(node, "/metrics")))}
