"""Clients that send bytes as they are, and keep only the start and the end of what comes back."""

import contextlib
import dataclasses
import re
import selectors
import socket
import time
from collections.abc import Sequence

from tests.drills.small_containers.answers import http_error

KEPT_BYTES = 2048
BUFFER = bytearray(1 << 20)


@dataclasses.dataclass(eq=False)
class Client:
    unsent: memoryview
    head: bytes = b""
    tail: bytes = b""
    is_closed: bool = False

    def send(self, connection: socket.socket) -> None:
        try:
            self.unsent = self.unsent[connection.send(self.unsent[: len(BUFFER)]) :]
        except ConnectionError:
            self.unsent = self.unsent[:0]

    def receive(self, connection: socket.socket) -> None:
        try:
            count = connection.recv_into(BUFFER)
        except ConnectionError:
            count = 0
        self.is_closed = count == 0
        self.head += BUFFER[: min(count, KEPT_BYTES - len(self.head))]
        self.tail = (self.tail + BUFFER[max(0, count - KEPT_BYTES) : count])[-KEPT_BYTES:]

    def error(self) -> str:
        """The error that it has got, also as the last reply of several. Empty if it was served."""
        if not self.head:
            return "disconnected without an answer" if self.is_closed else "no answer"
        if re.match(rb"HTTP/1.1 [45]", self.head):
            text = re.search(rb'"error":"([^"]*)', self.head)
            return http_error(int(self.head[9:12]), self.head) + (text[1].decode("latin-1") if text else "")
        found = re.match(rb"-(.*)", self.head) or re.search(rb"\n-([A-Z]+ .*)\r\n$", self.tail)
        return found[1].decode("latin-1").strip() if found else ""


def exchange(
    port: int, requests: Sequence[bytes], seconds: float, unread_seconds: float = 0, quiet_seconds: float = 0.3
) -> list[Client]:
    """Sends each request on a connection of its own. No client reads during the first `unread_seconds`.

    All leave after `seconds`, or when each has a part of its answer and nothing has come for `quiet_seconds`.
    """
    clients, begun = [Client(memoryview(request)) for request in requests], time.monotonic()
    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as stack:
        connections = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in clients]
        for connection, client in zip(connections, clients, strict=True):
            connection.setblocking(False)
            selector.register(connection, selectors.EVENT_WRITE, client)
        is_reading, active_at = False, begun
        while (now := time.monotonic()) < begun + seconds:
            if not is_reading and now >= begun + unread_seconds:
                is_reading, active_at = True, now
                for connection, client in zip(connections, clients, strict=True):
                    wait_for_next(selector, connection, client, is_reading)
            if is_reading and now > active_at + quiet_seconds and all(it.head or it.is_closed for it in clients):
                break
            for key, events in selector.select(0.02):
                connection, client, active_at = connections[clients.index(key.data)], key.data, time.monotonic()
                if events & selectors.EVENT_WRITE:
                    client.send(connection)
                if events & selectors.EVENT_READ:
                    client.receive(connection)
                wait_for_next(selector, connection, client, is_reading)
    return clients


def wait_for_next(
    selector: selectors.BaseSelector, connection: socket.socket, client: Client, is_reading: bool
) -> None:
    events = selectors.EVENT_WRITE * bool(client.unsent) | selectors.EVENT_READ * is_reading
    with contextlib.suppress(KeyError):
        selector.unregister(connection)
    if events and not client.is_closed:
        selector.register(connection, events, client)
