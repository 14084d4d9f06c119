"""Links between servers that can be delayed, slowed down and reset. They are proxies, so they need no privileges."""

import contextlib
import math
import queue
import re
import socket
import struct
import threading
import time
from collections.abc import Iterator
from typing import Any

from tests.harness.cluster import Cluster

HOST = "127.0.0.1"
NO_LINGER = struct.pack("ii", 1, 0)


class Link:
    """Passes the connections at its `port` on to the port `target`. Each direction takes `delay` seconds."""

    def __init__(self, target: int) -> None:
        self.target = target
        self.delay = 0.0
        self.passed_bytes = 0
        # The speed of each connection.
        self.bytes_per_second = math.inf
        # The connection that takes `passed_bytes` beyond this is reset. Its receiver sees a plain end.
        self.reset_at: int | None = None
        self.listener = socket.create_server((HOST, 0))
        self.port: int = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self) -> None:
        """Takes no more connections. Those that are open go on."""
        with contextlib.suppress(OSError), self.listener:
            self.listener.shutdown(socket.SHUT_RDWR)

    def accept(self) -> None:
        """Gives each new connection a thread, until the link is closed."""
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=self.listener.accept()[:1], daemon=True).start()

    def serve(self, near: socket.socket) -> None:
        """Connects to the target, and carries both directions."""
        with contextlib.suppress(OSError), near, socket.create_connection((HOST, self.target)) as far:
            back = threading.Thread(target=self.carry, args=(far, near), daemon=True)
            back.start()
            self.carry(near, far)
            back.join()

    def carry(self, source: socket.socket, sink: socket.socket) -> None:
        """Carries one direction until it ends, and then ends the other."""
        under_way: queue.SimpleQueue[tuple[float, bytes] | None] = queue.SimpleQueue()
        writer = threading.Thread(target=deliver, args=(under_way, sink), daemon=True)
        writer.start()
        free_at = 0.0
        with contextlib.suppress(OSError):
            while chunk := source.recv(1 << 20):
                # A late wake-up is made up for, so a busy machine keeps the speed.
                free_at = max(free_at, time.monotonic() - 0.05) + len(chunk) / self.bytes_per_second
                time.sleep(max(0, free_at - time.monotonic()))
                self.passed_bytes += len(chunk)
                if self.reset_at is not None and self.passed_bytes > self.reset_at:
                    self.reset_at = None
                    source.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
                    break
                under_way.put((time.monotonic() + self.delay, chunk))
        under_way.put(None)
        writer.join()
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RD)


def deliver(under_way: queue.SimpleQueue[tuple[float, bytes] | None], sink: socket.socket) -> None:
    """Sends each chunk at its time, until `None` comes."""
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for due, chunk in iter(under_way.get, None):
            time.sleep(max(0, due - time.monotonic()))
            sink.sendall(chunk)


class LinkedCluster(Cluster):
    """A cluster whose streams pass through `links`: one for all that is sent to a node. Datagrams go directly."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self.links: dict[int, Link] = {}
        super().__init__(*arguments, **options)

    def settings(self, *options: str) -> str:
        def divert(line: re.Match[str]) -> str:
            link = self.links[len(self.links) + 1] = Link(int(line[1]))
            return f'stream = "{HOST}:{link.port}"\nbind_{line[0]}'

        return re.sub(r'^stream = "[\d.]+:(\d+)"', divert, super().settings(*options), flags=re.MULTILINE)

    @contextlib.contextmanager
    def delayed(self, seconds: float) -> Iterator[None]:
        """Delays all links meanwhile."""
        for link in self.links.values():
            link.delay = seconds
        try:
            yield
        finally:
            for link in self.links.values():
                link.delay = 0

    def stop(self) -> None:
        super().stop()
        for link in self.links.values():
            link.close()
