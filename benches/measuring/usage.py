"""What servers use, by Linux's accounts."""

import os
import pathlib
import re
import subprocess
import time
from collections.abc import Sequence
from typing import Self

from tests.harness.checks import Failure

Processes = Sequence[subprocess.Popen[bytes]]


def processor_seconds(servers: Processes) -> float:
    if any(server.poll() is not None for server in servers):
        raise Failure("a server has ended")
    # The clock of a whole process, as clock_getcpuclockid(3) names it.
    return sum(time.clock_gettime(~server.pid << 3 | 2) for server in servers)


def children_seconds(servers: Processes) -> float:
    """The processor time of their child processes that have ended."""
    fields = (pathlib.Path(f"/proc/{it.pid}/stat").read_text().rpartition(")")[2].split() for it in servers)
    return sum(int(it[13]) + int(it[14]) for it in fields) / os.sysconf("SC_CLK_TCK")


class Meter:
    """Measures a `with` block: its `seconds`, and the servers' `processor_seconds`."""

    def __init__(self, servers: Processes) -> None:
        self.servers = servers

    def __enter__(self) -> Self:
        self.began = time.monotonic(), processor_seconds(self.servers)
        return self

    def __exit__(self, error: object, *_: object) -> None:
        if not error:
            self.seconds = time.monotonic() - self.began[0]
            self.processor_seconds = processor_seconds(self.servers) - self.began[1]

    def cost(self, operations: float) -> float:
        """Microseconds for each."""
        return self.processor_seconds / operations * 1e6

    def percent_of_core(self) -> float:
        """For each server."""
        return self.processor_seconds / self.seconds / len(self.servers) * 100


def resident_bytes(servers: Processes) -> int:
    return sum_of("VmRSS", servers, "status") << 10


def sleeps(servers: Processes) -> int:
    """How often their threads have gone to sleep."""
    return sum_of("voluntary_ctxt_switches", servers, "task/*/status")


def sum_of(field: str, servers: Processes, files: str) -> int:
    texts = (file.read_text() for it in servers for file in pathlib.Path(f"/proc/{it.pid}").glob(files))
    return sum(int(it) for text in texts for it in re.findall(rf"^{field}:\s*(\d+)", text, re.MULTILINE))
