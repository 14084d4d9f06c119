"""Speaks Redis' protocol, in both versions. A reply keeps its type, so that two servers' replies can be compared."""

import contextlib
import socket
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from tests.harness.checks import ensure
from tests.harness.waiting import PATIENCE


class Reply(NamedTuple):
    """The first byte of a reply, and its bytes or elements. A map has keys and values in turn. Null is `None`."""

    kind: str
    value: Any

    def __repr__(self) -> str:
        return self.kind + (show(self.value) if isinstance(self.value, bytes) else repr(self.value))

    @property
    def error(self) -> str:
        """The text of an error, and empty for any other reply."""
        return self.value.decode("latin-1") if self.kind == "-" else ""


class Connection:
    """A client's connection. A command is a sequence of words, and each word is sent as `to_bytes` gives it."""

    def __init__(self, port: int, host: str = "127.0.0.1", timeout: float = PATIENCE) -> None:
        self.socket = socket.create_connection((host, port), timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def close(self) -> None:
        """Closes the connection, whether or not replies are on their way."""
        self.file.close()
        self.socket.close()

    def ask(self, *words: object) -> Reply:
        """Sends one command, and reads its reply."""
        return self.pipeline([words])[0]

    def pipeline(self, commands: Sequence[Sequence[object]]) -> list[Reply]:
        """Sends all commands at once, and then reads their replies."""
        self.send(commands)
        return [self.read() for _ in commands]

    def send(self, commands: Iterable[Sequence[object]]) -> None:
        """Sends commands, and reads nothing."""
        self.socket.sendall(encode(commands))

    def read(self) -> Reply:
        """Reads one reply or pushed message. It raises `ConnectionError` if the server has closed the connection."""
        line = self.file.readline()
        if not line:
            raise ConnectionError("the server has closed the connection")
        kind, rest = chr(line[0]), line[1:-2]
        if kind in "$=*~%" and rest == b"-1":
            return Reply(kind, None)
        if kind in "$=":
            return Reply(kind, self.file.read(int(rest) + 2)[:-2])
        if kind in "*~%>":
            return Reply(kind, [self.read() for _ in range(int(rest) * (2 if kind == "%" else 1))])
        return Reply(kind, rest)


def ask(port: int, *words: object) -> Any:
    """The value of the reply to one command, on a connection of its own. An error is a `Failure`."""
    with contextlib.closing(Connection(port)) as connection:
        reply = connection.ask(*words)
    ensure(not reply.error, f"{words[0]} was refused: {reply.error}")
    return reply.value


def command(*words: object) -> bytes:
    """The bytes of one command."""
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in map(to_bytes, words))


def encode(commands: Iterable[Sequence[object]]) -> bytes:
    """The bytes of several commands."""
    return b"".join(command(*words) for words in commands)


def to_bytes(word: object) -> bytes:
    """Bytes stay as they are. Anything else is sent as its text."""
    return word if isinstance(word, bytes) else str(word).encode()


def show(word: bytes) -> str:
    """A word as redis-cli reads it, without the middle of a long one."""
    if len(word) > 1500:
        return f"{show(word[:20])}...{len(word)} bytes...{show(word[-5:])}"
    if word and all(32 < byte < 127 and byte not in b"\"'\\" for byte in word):
        return word.decode()
    escaped = (chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\x{byte:02x}" for byte in word)
    return '"' + "".join(escaped) + '"'
