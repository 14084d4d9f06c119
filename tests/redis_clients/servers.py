"""Starts a cluster of processes, and a real redis-server. The benchmarks, the drills and the dashboard's test use it, too."""

import contextlib
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request

from resp import Connection

PATIENCE = 60.0
# However busy the machine is, no node is declared down.
NO_FAILOVER = '[timing]\nheartbeat = "100ms"\nelection = "2s"\nlease = "1800ms"\ndown = "30s"\n'


def free_port(count=3):
    """A port such that the next `count` ports are free, and the others that `dev --print-config` uses, too."""
    while True:
        first = random.randrange(10_000, 28_000)
        sockets = []
        try:
            for above in (1, 21, 41, 61, 81, 1001, 2001):
                for port in range(first + above, first + above + count):
                    sockets.append(socket.socket())
                    sockets[-1].bind(("127.0.0.1", port))
            return first
        except OSError:
            continue
        finally:
            for one in sockets:
                one.close()


class Cluster:
    """Nodes of one process each, numbered from 1. A cluster for tests without faults is small and patient.

    A subclass changes the configuration by overriding `settings`, and how a node is started by overriding `command`.
    `wrapper` has the words before each node's command, such as valgrind's.
    """

    def __init__(self, program, work, has_faults=True, variables=None, size=3, wrapper=()):
        self.wrapper = wrapper
        self.program, self.work, self.first, self.size = program, pathlib.Path(work), free_port(size), size
        self.environment = {**os.environ, **(variables or {})}
        settings = self.settings()
        if not has_faults:
            settings = settings.replace("partitions = 256", "partitions = 64") + NO_FAILOVER
        (self.work / "cluster.toml").write_text(settings)
        self.nodes = {}
        try:
            self.start_all()
            for node in self.nodes:
                self.wait(node, "/readyz/copies")
        except BaseException:
            self.stop()
            raise

    def settings(self, *options):
        command = [self.program, "dev", "--print-config", "--port", str(self.first), "--nodes", str(self.size), *options]
        return subprocess.run(command, check=True, capture_output=True).stdout.decode()

    def command(self, node):
        return [*self.wrapper, self.program, "serve", "--config", str(self.work / "cluster.toml"), "--node", f"n{node}"]

    def start(self, node):
        with open(self.work / f"n{node}.log", "ab") as log:
            self.nodes[node] = subprocess.Popen(self.command(node), stdout=log, stderr=log, env=self.environment)

    def start_all(self):
        for node in range(1, self.size + 1):
            self.start(node)

    def wait(self, node, path):
        end = time.monotonic() + PATIENCE
        while True:
            try:
                return urllib.request.urlopen(self.url(node) + path, timeout=2).read()
            except OSError:
                if time.monotonic() > end or self.nodes[node].poll() is not None:
                    raise
                time.sleep(0.05)

    def kill(self, node):
        self.nodes[node].kill()
        self.nodes[node].wait()

    def pause(self, node, seconds):
        self.nodes[node].send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self.nodes[node].send_signal(signal.SIGCONT)

    def url(self, node):
        return f"http://127.0.0.1:{self.http_port(node)}"

    def http_port(self, node):
        return self.first + node

    def ftp_port(self, node):
        return self.first + 20 + node

    def redis_port(self, node):
        return self.first + 40 + node

    def standalone_port(self, node):
        return self.first + 60 + node

    def sentinel_port(self, node):
        return self.first + 80 + node

    def stop(self):
        for process in self.nodes.values():
            process.kill()
            process.wait()


class RealServer:
    """A redis-server without persistence; with the lines of a sentinel.conf, a Sentinel."""

    def __init__(self, work, *options, program=None, sentinel=None, wrapper=(), port=None):
        # Debian's package redis-tools has the server under another name.
        program = program or shutil.which("redis-server") or shutil.which("redis-check-rdb")
        if not program:
            raise SystemExit("redis-server isn't installed (Debian package redis-tools)")
        self.port = port or free_port() + 1
        command = ["redis-server", "--port", str(self.port), "--bind", "127.0.0.1", "--save", "", "--dir", work, *options]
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

    def wait_for_version(self):
        end = time.monotonic() + PATIENCE
        while True:
            try:
                connection = Connection(self.port)
                break
            except OSError:
                if time.monotonic() > end or self.process.poll() is not None:
                    raise
                time.sleep(0.01)
        version = re.search(rb"redis_version:(\d+)\.(\d+)", connection.ask("INFO", "server").value)
        connection.close()
        return tuple(map(int, version.groups()))

    def stop(self):
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def side_by_side(program):
    """A real server, and a cluster without faults."""
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        real = RealServer(work)
        stack.callback(real.stop)
        cluster = Cluster(program, work, has_faults=False)
        stack.callback(cluster.stop)
        yield real, cluster
