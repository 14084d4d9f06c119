"""Clients that wait for their answers, and note every error. They leave a killed or crowded node for another one."""

import collections
import contextlib
import ftplib
import http.client
import io
from collections.abc import Sequence
from typing import Any

from tests.drills.small_containers.answers import Kind, http_error
from tests.drills.small_containers.trial import PATIENCE, Trial
from tests.harness.resp import Connection, Reply


class Caller:
    def __init__(self, trial: Trial, who: str, nth: int = 0) -> None:
        """Callers with successive `nth` use successive nodes."""
        nodes = trial.cluster.present()
        self.trial, self.who, self.node, self.connection = trial, who, nodes[nth % len(nodes)], None
        # What the last call met.
        self.kinds, self.is_unknown, self.was_turned_away = set(), False, False

    def begin(self) -> None:
        self.trial.check()
        self.kinds, self.is_unknown = set(), False
        while self.node == self.trial.victim or self.was_turned_away:
            self.close()
            self.was_turned_away = False
            self.node = self.node % self.trial.cluster.size + 1

    def close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def note_served(self, count: int = 1) -> None:
        self.kinds.add(self.trial.note(self.who, Kind.SERVED, count=count))

    def note_error(self, error: str, count: int = 1) -> None:
        self.was_turned_away |= "max number of clients" in error
        self.is_unknown |= error.startswith("UNKNOWN")
        self.kinds.add(self.trial.note_error(self.who, error, count))

    def note_break(self, error: Exception) -> None:
        self.close()
        self.trial.note_break(self.who, self.node, error)


class Redis(Caller):
    """Uses database 0, or the main key space."""

    def __init__(self, trial: Trial, who: str, nth: int = 0, is_main: bool = False, patience: float = PATIENCE) -> None:
        super().__init__(trial, who, nth)
        self.is_main, self.was_refused, self.patience = is_main, False, patience

    def pipeline(self, commands: Sequence[Sequence[object]]) -> list[Reply | None]:
        """A reply for each command; None in place of an error, or if the connection has broken."""
        self.begin()
        cluster, replies, broken = self.trial.cluster, [], None
        try:
            if not self.connection:
                self.connection = Connection(
                    (cluster.redis_port if self.is_main else cluster.standalone_port)(self.node)
                )
                self.connection.socket.settimeout(self.patience)
            # A node may refuse and close before it has read all.
            with contextlib.suppress(ConnectionError):
                self.connection.send(commands)
            for _ in commands:
                replies.append(self.connection.read())
        except OSError as error:
            broken = error
        errors = collections.Counter(reply.error for reply in replies if reply.kind == "-")
        for error, count in errors.items():
            self.note_error(error, count)
        if served := len(replies) - errors.total():
            self.note_served(served)
        if replies:
            self.was_refused = replies[-1].kind == "-"
        if isinstance(broken, ConnectionError) and self.was_refused:
            self.close()
            self.was_refused = False
        elif broken:
            self.note_break(broken)
        return [None if reply.kind == "-" else reply for reply in replies] + [None] * (len(commands) - len(replies))

    def ask(self, *words: object) -> Any:
        return self.pipeline([words])[0]

    def insist(self, *words: object) -> Any:
        return self.trial.wait_until(lambda: self.ask(*words), f"{words[0]} to be served ({self.who})")


class Http(Caller):
    def ask(self, method: str, path: str, body: bytes | None = None) -> Any:
        """The status and the body of a success or of 404, or else None."""
        self.begin()
        # A connection for each request, because nodes close idle ones.
        self.connection = http.client.HTTPConnection(
            "127.0.0.1", self.trial.cluster.http_port(self.node), timeout=PATIENCE
        )
        try:
            self.connection.connect()
            with contextlib.suppress(ConnectionError):
                self.connection.request(method, path, body)
            response = self.connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            return self.note_break(error)
        self.close()
        if response.status >= 300 and (method, response.status) != ("GET", 404):
            return self.note_error(http_error(response.status, content))
        self.note_served()
        return response.status, content

    def upload(self, name: str, content: bytes) -> Any:
        return self.ask("PUT", f"/v1/files/{name}", content)


class Ftp(Caller):
    def upload(self, name: str, content: bytes) -> Any:
        self.begin()
        self.connection = ftplib.FTP(timeout=PATIENCE)
        try:
            self.connection.connect("127.0.0.1", self.trial.cluster.ftp_port(self.node))
            self.connection.login()
            try:
                self.connection.storbinary(f"STOR {name}", io.BytesIO(content), blocksize=1 << 20)
            except ConnectionError:
                # The node has closed the data connection, and says why on the other one.
                self.connection.voidresp()
                raise
            self.note_served()
        except ftplib.Error as error:
            self.note_error(f"FTP {error}")
        except (OSError, EOFError) as error:
            self.note_break(error)
        self.close()
        return Kind.SERVED in self.kinds
