"""A connection that keeps everything of a reply, also its type."""

import socket
from typing import NamedTuple


class Reply(NamedTuple):
    """The first byte of a reply, and its bytes or elements. A map has keys and values in turn."""

    kind: str
    value: object

    def __repr__(self):
        return self.kind + (show(self.value) if isinstance(self.value, bytes) else repr(self.value))

    @property
    def error(self):
        return self.value.decode("latin-1") if self.kind == "-" else ""


def to_bytes(word):
    return word if isinstance(word, bytes) else str(word).encode()


def encode(commands: list) -> bytes:
    parts = []
    for words in commands:
        parts.append(b"*%d\r\n" % len(words))
        parts.extend(b"$%d\r\n%s\r\n" % (len(word), word) for word in map(to_bytes, words))
    return b"".join(parts)


def show(word):
    """A word as redis-cli reads it, without the middle of a long one."""
    if len(word) > 1500:
        return f"{show(word[:20])}...{len(word)} bytes...{show(word[-5:])}"
    if word and all(32 < byte < 127 and byte not in b"\"'\\" for byte in word):
        return word.decode()
    return '"' + "".join(chr(b) if 32 <= b < 127 and b not in b'"\\' else f"\\x{b:02x}" for b in word) + '"'


class Connection:
    def __init__(self, port, host="127.0.0.1", timeout=60):
        self.socket = socket.create_connection((host, port), timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def close(self):
        self.file.close()
        self.socket.close()

    def ask(self, *words):
        return self.pipeline([words])[0]

    def pipeline(self, commands):
        self.send(commands)
        return [self.read() for _ in commands]

    def send(self, commands):
        self.socket.sendall(encode(commands))

    def read(self):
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
