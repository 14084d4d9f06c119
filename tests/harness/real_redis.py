"""Starts a real redis-server, to compare jumpgate with it or to move data from it."""

import contextlib
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from typing import Self

from tests.harness.checks import Failure
from tests.harness.cluster import Cluster, free_port
from tests.harness.processes import kill, require
from tests.harness.resp import ask
from tests.harness.waiting import PATIENCE


class RealServer:
    """A redis-server that saves only when it is asked to. The constructor returns when it answers.

    Its folder is `work`, and `options` are added to its command line. `program` names another server, such as
    Valkey's. With the lines of a sentinel.conf in `sentinel`, it is a Sentinel. `wrapper` has the words before its
    command. A `with` block stops it at its end.
    """

    def __init__(
        self,
        work: str | pathlib.Path,
        *options: str,
        program: str | None = None,
        sentinel: str | None = None,
        wrapper: Sequence[str] = (),
        port: int | None = None,
    ) -> None:
        program = program or find_redis()
        self.port = port or free_port() + 1
        command = ["redis-server", "--port", str(self.port), "--bind", "127.0.0.1", "--save", "", "--dir", str(work)]
        command += options
        if sentinel:
            settings = pathlib.Path(work) / f"sentinel{self.port}.conf"
            settings.write_text(sentinel)
            command[1:1] = [str(settings), "--sentinel"]
        if wrapper:
            # The program acts as a server only under that name.
            link = pathlib.Path(work) / "redis-server"
            link.symlink_to(program)
            program, command = wrapper[0], [*wrapper, str(link), *command[1:]]
        # Its scripts compare strings by the locale.
        environment = {**os.environ, "LC_ALL": "C"}
        self.process = subprocess.Popen(command, executable=program, stdout=subprocess.DEVNULL, env=environment)
        try:
            self.version = self.wait_for_version()
        except BaseException:
            self.stop()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop()

    def wait_for_version(self) -> tuple[int, int]:
        """Its major and minor version. It raises the last `OSError` if the server has ended, or after `PATIENCE`."""
        deadline = time.monotonic() + PATIENCE
        while True:
            try:
                info = ask(self.port, "INFO", "server")
                break
            except OSError:
                if time.monotonic() > deadline or self.process.poll() is not None:
                    raise
                time.sleep(0.01)
        version = re.search(rb"redis_version:(\d+)\.(\d+)", info)
        if not version:
            raise Failure(f"the server's INFO has no version: {info!r}")
        return int(version[1]), int(version[2])

    def stop(self) -> None:
        """Kills the server."""
        kill(self.process)


def find_redis() -> str:
    """The path of the installed server. It must be started under the name `redis-server`."""
    # Debian's package redis-tools has the server under another name.
    return shutil.which("redis-server") or shutil.which("redis-check-rdb") or require("redis-server")


@contextlib.contextmanager
def side_by_side(program: str) -> Iterator[tuple[RealServer, Cluster]]:
    """A real server, and a cluster without faults."""
    with (
        tempfile.TemporaryDirectory() as work,
        RealServer(work) as real,
        Cluster(program, work, has_faults=False) as cluster,
    ):
        yield real, cluster
