"""A folder in which a real Redis, and the program under Redis' names, take turns."""

import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable

from tests.harness.checks import check
from tests.harness.cluster import free_port
from tests.harness.command_line import is_chosen
from tests.harness.processes import kill
from tests.harness.real_redis import RealServer, find_redis
from tests.harness.resp import Connection
from tests.harness.waiting import PATIENCE, until

READY = "Ready to accept connections"


class Folder:
    """Redis' folder, and links to both servers. They get the same port."""

    def __init__(self, program: str, server_program: str | None, stack: contextlib.ExitStack) -> None:
        self.stack = stack
        self.program = os.path.realpath(program)
        self.server_program = server_program or find_redis()
        self.port = str(free_port() + 1)
        self.links = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.data = self.links / "data"
        self.log = self.links / "log"
        self.ours = self.links / "redis-server"
        self.real = self.links / "real" / "redis-server"
        self.data.mkdir()
        self.real.parent.mkdir()
        self.real.symlink_to(os.path.abspath(self.server_program))
        for name in ("redis-server", "valkey-cli", "redis-cli", "jumpgate"):
            (self.links / name).symlink_to(self.program)

    def left_by_redis(self, commands: list, *options: str) -> dict:
        real = RealServer(self.data, *options, program=self.server_program)
        Connection(real.port).pipeline(commands)
        real.stop()
        return self.files_of_redis()

    def files_of_redis(self, inside: str = ".") -> dict:
        folder = self.data / inside
        files = [*folder.glob("*.rdb"), *folder.glob("*.aof"), *folder.glob("appendonlydir/*")]
        return {self.data / file.relative_to(folder): file.read_bytes() for file in files}

    def spawn(self, *command: object, **variables: str) -> subprocess.Popen:
        with open(self.log, "wb") as log:
            process = subprocess.Popen(command, cwd=self.data, stdout=log, stderr=log, env=os.environ | variables)
        self.stack.callback(kill, process)
        return process

    def said(self) -> str:
        return self.log.read_text(errors="replace")

    def start(self, *options: object, says: str = READY, real: bool = False, **variables: str) -> subprocess.Popen:
        port = [] if "--port" in options else ["--port", self.port]
        process = self.spawn(self.real if real else self.ours, *options, *port, **variables)
        until("the start", lambda: process.poll() is not None or READY.lower() in self.said().lower())
        check(f"whether {self.said()!r} has {says!r}", says in self.said(), True)
        return process

    def stop(self, server: subprocess.Popen) -> None:
        server.terminate()
        code = server.wait(PATIENCE)
        check(f"the exit code after {self.said()!r}", code, 0)

    def connect(self) -> Connection:
        return self.stack.enter_context(contextlib.closing(Connection(int(self.port))))

    def cli(self, *words: object) -> tuple[int, str]:
        command = [self.links / "valkey-cli", "-p", self.port, *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=PATIENCE)
        return done.returncode, done.stdout.strip()

    def ask_copy(self, file: pathlib.Path, *words: object) -> object:
        """The answer of a real Redis that has loaded `file`."""
        with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
            shutil.copy(file, f"{work}/dump.rdb")
            real = stack.enter_context(RealServer(work, program=self.server_program))
            client = Connection(real.port)
            until("the load", lambda: not client.ask("PING").error)
            return client.ask(*words).value


def run_all(*tests: Callable[[Folder], None]) -> None:
    """Runs each test in a new folder, or those that the variable ONLY names."""
    program, server_program = [*sys.argv[1:], None][:2]
    for test in tests:
        if is_chosen(test.__name__):
            with contextlib.ExitStack() as stack:
                test(Folder(program, server_program, stack))
            print(f"ok: {test.__name__}", flush=True)
