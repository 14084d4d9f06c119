"""Counts the user instructions of running servers, with valgrind's callgrind."""

import collections
import pathlib
import re
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from .tools import Failure, execute, require
from .usage import Processes


class Counts(NamedTuple):
    by_function: collections.Counter[str]  # without the functions that each calls
    seconds: float


def under_callgrind(folder: pathlib.Path) -> list[str]:
    """The words before a server's command. The server runs uncounted, and so faster, until it has a `Counter`."""
    options = ["--instr-atstart=no", "--compress-strings=no", f"--callgrind-out-file={folder}/callgrind.%p"]
    return [require("valgrind"), "--quiet", "--tool=callgrind", "--fair-sched=try", *options]


class Counter:
    """Counts for servers that run `under_callgrind` with this folder."""

    def __init__(self, servers: Processes, folder: pathlib.Path) -> None:
        self.servers, self.folder, self.dumps = servers, folder, 0
        self.tell("instrumentation", "on")
        self.begin()

    def tell(self, *words: str) -> None:
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda server: execute("vgdb", f"--pid={server.pid}", *words), self.servers))

    def begin(self) -> None:
        self.tell("zero")
        self.began = time.monotonic()

    def take(self) -> Counts:
        """The sums of all servers since `begin`."""
        seconds = time.monotonic() - self.began
        self.tell("dump")
        self.dumps += 1
        return Counts(sum(map(read_dump, self.last_dumps()), collections.Counter()), seconds)

    def last_dumps(self) -> list[pathlib.Path]:
        return [self.folder / f"callgrind.{server.pid}.{self.dumps}" for server in self.servers]


def read_dump(path: pathlib.Path) -> collections.Counter[str]:
    """A line of numbers is a cost of the last function, unless it follows `calls=`: then it is that of the call."""
    by_function, function, is_call = collections.Counter[str](), "", False
    for line in path.read_text(errors="replace").splitlines():
        if line.startswith("fn="):
            function = re.sub(r"'\d+$", "", line[3:])
        elif line[:1] in set("0123456789+-*") and not is_call:
            by_function[function] += int(line.split()[1]) if " " in line else 0
        is_call = line.startswith("calls=")
    if not by_function:
        raise Failure(f"callgrind has counted nothing in {path.name}")
    return by_function
