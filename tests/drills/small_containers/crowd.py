"""Many raw connections without threads, which send one request each and read only when they are told to."""

import contextlib
import dataclasses
import selectors
import socket
import time
from collections.abc import Callable

from tests.drills.small_containers.answers import Kind, http_error
from tests.drills.small_containers.trial import PATIENCE, Trial

# Enough of an answer for the headers and the text of an error.
HEAD_BYTES = 2048


def http_request(method: str, path: str, *headers: str) -> bytes:
    return "\r\n".join([f"{method} {path} HTTP/1.1", "Host: 127.0.0.1", *headers, "", ""]).encode()


@dataclasses.dataclass
class Member:
    node: int
    socket: socket.socket
    head: bytes = b""
    received: int = 0
    sent: int = 0

    def error(self) -> str | None:
        """The error that it has got; "" if its answer is none, and None if that isn't known yet."""
        if self.head.startswith(b"-"):
            return self.head[1:].split(b"\r\n")[0].decode("latin-1") if b"\r\n" in self.head else None
        if self.head.startswith((b"HTTP/1.1 4", b"HTTP/1.1 5")):
            return http_error(int(self.head[9:12]), self.head) if b"}" in self.head else None
        return "" if self.head else None


class Crowd:
    def __init__(self, trial: Trial, who: str) -> None:
        self.trial, self.who, self.members = trial, who, []

    def join(self, node: int, port: int, request: bytes, is_slow: bool = False) -> None:
        self.trial.check()
        member = Member(node, socket.socket())
        self.members.append(member)
        if is_slow:
            # Otherwise the client's kernel would read megabytes for it.
            member.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        member.socket.settimeout(PATIENCE)
        member.socket.connect(("127.0.0.1", port))
        with contextlib.suppress(ConnectionError):
            member.socket.sendall(request)
        member.socket.setblocking(False)

    def each_ready(self, event: int, step: Callable[[Member], object], quiet_seconds: float) -> list[Member]:
        """Calls `step` for ready members until it says that they are done.

        Returns those that are left after a silence.
        """
        with selectors.DefaultSelector() as selector:
            for member in self.members:
                selector.register(member.socket, event, member)
            end = time.monotonic() + quiet_seconds
            while selector.get_map():
                self.trial.check()
                if ready := selector.select(0.1):
                    end = time.monotonic() + quiet_seconds
                elif time.monotonic() > end:
                    break
                for key, _ in ready:
                    if step(key.data):
                        selector.unregister(key.fd)
            return [key.data for key in selector.get_map().values()]

    def count_answered(self) -> int:
        return len(self.members) - len(self.each_ready(selectors.EVENT_READ, lambda _: True, 0))

    def send(self, content: bytes) -> None:
        """Each member sends as much of it as its node takes."""
        view = memoryview(content)

        def step(member: Member) -> bool:
            try:
                member.sent += member.socket.send(view[member.sent :])
            except ConnectionError:
                return True
            return member.sent == len(view)

        self.each_ready(selectors.EVENT_WRITE, step, 0.5)

    def read(
        self,
        size: int = 1,
        may_be_cut: bool = False,
        then_close: bool = True,
        is_answer_due: bool = True,
        patience: float = PATIENCE,
    ) -> None:
        """Each member reads an error, or `size` bytes of its answer, and notes that."""
        buffer = bytearray(1 << 20)

        def step(member: Member) -> bool:
            try:
                count = member.socket.recv_into(buffer)
            except ConnectionError:
                count = 0
            member.head += buffer[: min(count, HEAD_BYTES - len(member.head))]
            member.received += count
            if error := member.error():
                self.trial.note_error(self.who, error)
            elif error == "" and member.received >= size:
                self.trial.note(self.who, Kind.SERVED)
            elif count:
                return False
            elif may_be_cut:
                self.trial.note(self.who, Kind.CUT, "disconnected")
            else:
                self.trial.note_break(self.who, member.node, ConnectionError())
            if then_close:
                # Others may be waiting for its memory.
                member.socket.close()
            return True

        silent = self.each_ready(selectors.EVENT_READ, step, patience if is_answer_due else 0)
        if silent and is_answer_due:
            self.trial.abort(f"{self.who}: {len(silent)} clients hang: no answer for {patience} s")
        if then_close:
            self.close()

    def close(self) -> None:
        for member in self.members:
            member.socket.close()
        self.members = []
