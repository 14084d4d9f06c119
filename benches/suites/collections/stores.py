"""The two stores, and their data."""

import contextlib
import itertools
import re
import socket
import time
from argparse import Namespace
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from benches.measuring.jumpgate import NODES, Jumpgate
from benches.measuring.launcher import Launcher
from benches.measuring.polling import wait_for
from benches.measuring.usage import Meter, Processes
from tests.harness.checks import Failure
from tests.harness.resp import ask, command

MEMBERS_PER_COMMAND = 1000


def member(nth: int) -> bytes:
    return b"member:%09d" % nth


def job(nth: int) -> bytes:
    return member(nth).ljust(200, b"j")  # Redis doesn't compress lists by default, so the filler doesn't matter.


def score(nth: int) -> bytes:
    return b"%d" % (nth * 7919 % 10_000_019)


def filling(name: bytes, key: bytes, members: int, *words: Callable[[int], bytes]) -> Iterator[bytes]:
    """The commands that add `members`. `words` give the arguments for one."""
    for first in range(0, members, MEMBERS_PER_COMMAND):
        numbers = range(first, min(members, first + MEMBERS_PER_COMMAND))
        yield command(name, key, *(word(nth) for nth in numbers for word in words))


class Store(NamedTuple):
    name: str
    servers: Processes
    port: int
    jumpgate: Jumpgate | None = None

    def connect(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.port))

    def send(self, commands: Iterable[bytes], connections: int = 1, depth: int = 1) -> None:
        """Each connection has `depth` commands in flight.

        A reply must be a number, a status or a string of one line.
        """
        with contextlib.ExitStack() as stack:
            sockets = [stack.enter_context(self.connect()) for _ in range(connections)]
            clients, rest = [(it, stack.enter_context(it.makefile("rb"))) for it in sockets], iter(commands)
            while busy := [(client, batch) for client in clients if (batch := list(itertools.islice(rest, depth)))]:
                for (connection, _), batch in busy:
                    connection.sendall(b"".join(batch))
                for (_, replies), batch in busy:
                    for request in batch:
                        line = replies.readline()
                        if line[:1] not in (b":", b"+", b"$") or line == b"$-1\r\n":
                            raise Failure(f"{self.name}: {request[:60]!r} has got {line!r}")
                        if line[:1] == b"$":
                            replies.readline()

    def milliseconds(self, *words: bytes) -> float:
        commands, began = [command(*words)], time.monotonic()
        self.send(commands)
        return (time.monotonic() - began) * 1000

    def bytes_between_servers(self) -> float:
        if self.jumpgate:
            metrics = "".join(self.jumpgate.get_all(["/metrics"], node)[0] for node in NODES)
            return sum(map(float, re.findall(r"^jumpgate_stream_bytes_sent_total\S* (\S+)", metrics, re.MULTILINE)))
        return sum(map(int, re.findall(rb"total_net_repl_(?:in|out)put_bytes:(\d+)", ask(self.port, "INFO", "stats"))))

    def usage(self, act: Callable[[], None]) -> tuple[float, float, float]:
        """The seconds that `act` takes, and the processor time and bytes meanwhile.

        Asking for the bytes doesn't count.
        """
        sent = self.bytes_between_servers()
        with Meter(self.servers) as meter:
            act()
        return meter.seconds, meter.processor_seconds, self.bytes_between_servers() - sent

    def rates_at_rest(self, settle: float) -> list[float]:
        """Processor time and bytes for each second."""
        time.sleep(settle)
        seconds, *used = self.usage(lambda: time.sleep(settle / 3))
        return [it / seconds for it in used]


@contextlib.contextmanager
def both_stores(options: Namespace) -> Iterator[list[Store]]:
    with Launcher() as launcher:
        redis = launcher.redis_with_replica()
        jumpgate = launcher.jumpgate(options.jumpgate, limits_memory="16GiB", limits_connections=15_000)
        port = jumpgate.cluster.standalone_port(jumpgate.primary())
        wait_for("the first write", lambda: ask(port, "SET", "ready", 1))
        yield [Store("jumpgate", jumpgate.servers, port, jumpgate), Store("Redis", *redis)]
