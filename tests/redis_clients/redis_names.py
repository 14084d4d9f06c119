"""Runs the program as `redis-server` and `redis-cli`, in the folders that a real Redis has left.

    python3 tests/redis_clients/redis_names.py JUMPGATE [REDIS_SERVER]
"""

import contextlib
import hashlib
import os
import pathlib
import socket
import subprocess
import sys
import tempfile

from checks import check, expect, until
from resp import Connection
from servers import RealServer, free_port


class Folder:
    """Redis' folder, and links to the program under Redis' names."""

    def __init__(self, program, server_program, stack):
        self.stack, self.server_program, self.port = stack, server_program, str(free_port() + 1)
        self.links = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.data = self.links / "data"
        self.data.mkdir()
        for name in ("redis-server", "valkey-cli"):
            (self.links / name).symlink_to(os.path.realpath(program))

    def left_by_redis(self, commands, *options):
        real = RealServer(self.data, *options, program=self.server_program)
        Connection(real.port).pipeline(commands)
        real.stop()
        return self.files_of_redis()

    def files_of_redis(self):
        return {file: file.read_bytes() for file in self.data.rglob("*") if file.suffix in (".rdb", ".aof", ".manifest")}

    def start(self, *options, says="Ready to accept connections"):
        log = self.links / "log"
        with open(log, "wb") as file:
            command = [self.links / "redis-server", *options, *["--port", self.port] * ("--port" not in options)]
            process = subprocess.Popen(command, cwd=self.data, stdout=file, stderr=file)
        self.stack.callback(lambda: (process.kill(), process.wait()))
        until("the start", lambda: process.poll() is not None or "Ready" in log.read_text())
        check(f"whether {log.read_text()!r} has {says!r}", says in log.read_text(), True)
        return process

    def cli(self, *words):
        done = subprocess.run([self.links / "valkey-cli", "-p", self.port, *words], capture_output=True, text=True, check=False)
        return done.returncode, done.stdout.strip()


def redis_files_are_loaded_once_and_stay(folder):
    jobs = [["RPUSH", "jobs", "old"], ["SAVE"], ["RPUSH", "jobs", "new"], ["SELECT", 2], ["SET", "a", 1]]
    files = folder.left_by_redis(jobs, "--appendonly", "yes", "--appendfsync", "always")
    expect(folder.cli("ping")[0], 1)
    options = ("--appendonly", "yes", "--requirepass", "s3cret", "--hz", "20")
    server = folder.start(*options, says="ignored: hz")
    expect([folder.cli("ping")[1][:6], folder.cli("-e", "ping")[0], folder.cli("-a", "s3cret", "ping")], ["NOAUTH", 1, (0, "PONG")])
    expect(folder.cli("-u", f"redis://:s3cret@127.0.0.1:{folder.port}/2", "get", "a"), (0, "1"))
    expect(folder.cli("-a", "s3cret", "lpop", "jobs"), (0, "old"))
    server.terminate()
    expect(server.wait(), 0)
    folder.start(*options, says="isn't read or updated")
    expect(folder.cli("-a", "s3cret", "--raw", "lrange", "jobs", "0", "-1"), (0, "new"))
    expect(folder.files_of_redis(), files)


def a_damaged_file_is_named_at_every_start(folder):
    [(dump, whole)] = folder.left_by_redis([["SET", "a", 1], ["SAVE"]]).items()
    dump.write_bytes(whole[:-12])
    for _ in range(2):
        expect(folder.start(says="dump.rdb can't be loaded").wait() != 0, True)
    dump.write_bytes(whole)
    server = folder.start()
    server.kill()
    server.wait()
    folder.start()
    expect(folder.cli("get", "a"), (0, "1"))


def no_file_is_passed_over(folder):
    slots = ["CLUSTER", "ADDSLOTS", *range(16384)]
    real = RealServer(folder.data, "--cluster-enabled", "yes", program=folder.server_program)
    folder.stack.callback(real.stop)
    client = Connection(real.port)
    until("the cluster", lambda: not client.pipeline([slots, ["SET", "a", 1], ["SAVE"]])[1].error)
    (folder.data / "other.rdb").write_bytes((folder.data / "dump.rdb").read_bytes())
    # CONFIG REWRITE adds the last line.
    rewritten = f"requirepass s3cret\nuser default on sanitize-payload #{hashlib.sha256(b's3cret').hexdigest()} ~* &* +@all"
    (folder.links / "redis.conf").write_text(f"bind 127.0.0.1 -203.0.113.7\n{rewritten}")
    server = folder.start(folder.links / "redis.conf")
    expect(folder.cli("-a", "s3cret", "get", "a"), (0, "1"))
    server.terminate()
    server.wait()
    expect(folder.start("--dbfilename", "other.rdb", says="a dir of its own").wait(), 2)


def a_job_that_a_worker_leaves_in_its_socket_goes_back(folder):
    path = folder.links / "redis.sock"
    (folder.links / "redis.conf").write_text(f'unixsocket "{path}"\r\nunixsocketperm 770\r\nsave ""\r\n')
    folder.start(folder.links / "redis.conf", "--port", "0")
    expect((path.stat().st_mode & 0o777, [*folder.data.iterdir()]), (0o770, []))
    cli = lambda *words: folder.cli("-s", path, *words)[1]
    for reads in (False, True):
        with socket.socket(socket.AF_UNIX) as worker:
            worker.connect(str(path))
            worker.sendall(b"BLPOP jobs 0\r\n")
            cli("rpush", "jobs", f"job {reads}")
            worker.recv(100, 0 if reads else socket.MSG_PEEK)
        if not reads:
            until("the job's return", lambda: cli("lpop", "jobs") == "job False")
    expect(cli("blpop", "jobs", "1"), "")


def main(program, server_program=None):
    for test in (
        redis_files_are_loaded_once_and_stay,
        a_damaged_file_is_named_at_every_start,
        no_file_is_passed_over,
        a_job_that_a_worker_leaves_in_its_socket_goes_back,
    ):
        with contextlib.ExitStack() as stack:
            test(Folder(program, server_program, stack))
        print(f"ok: {test.__name__}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
