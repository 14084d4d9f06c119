"""Runs the program as `redis-server` and `redis-cli`, in the folders that a real Redis has left.

python3 -m tests.redis.redis_server.names JUMPGATE [REDIS_SERVER]
"""

import hashlib
import os
import socket

from tests.harness.checks import expect
from tests.harness.processes import kill
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection
from tests.harness.waiting import until
from tests.redis.redis_server.folder import READY, Folder, run_all


def redis_files_are_loaded_once_and_stay(folder: Folder) -> None:
    jobs = [["RPUSH", "jobs", "old"], ["SAVE"], ["RPUSH", "jobs", "new"], ["SELECT", 2], ["SET", "a", 1]]
    files = folder.left_by_redis(jobs, "--appendonly", "yes", "--appendfsync", "always")
    expect(folder.cli("ping")[0], 1)
    options = ("--appendonly", "yes", "--requirepass", "s3cret", "--hz", "20")
    server = folder.start(*options, says="ignored: hz")
    expect(
        [folder.cli("ping")[1][:6], folder.cli("-e", "ping")[0], folder.cli("-a", "s3cret", "ping")],
        ["NOAUTH", 1, (0, "PONG")],
    )
    expect(folder.cli("-u", f"redis://:s3cret@127.0.0.1:{folder.port}/2", "get", "a"), (0, "1"))
    expect(folder.cli("-a", "s3cret", "lpop", "jobs"), (0, "old"))
    server.terminate()
    expect(server.wait(), 0)
    folder.start(*options)
    expect(folder.cli("-a", "s3cret", "--raw", "lrange", "jobs", "0", "-1"), (0, "new"))
    expect(folder.files_of_redis("before-jumpgate"), files)


def a_damaged_file_is_named_at_every_start(folder: Folder) -> None:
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


def no_file_is_passed_over(folder: Folder) -> None:
    slots = ["CLUSTER", "ADDSLOTS", *range(16384)]
    real = folder.stack.enter_context(
        RealServer(folder.data, "--cluster-enabled", "yes", program=folder.server_program)
    )
    client = Connection(real.port)
    until("the cluster", lambda: not client.pipeline([slots, ["SET", "a", 1], ["SAVE"]])[1].error)
    (folder.data / "other.rdb").write_bytes((folder.data / "dump.rdb").read_bytes())
    # CONFIG REWRITE adds the last line.
    rewritten = (
        f"requirepass s3cret\nuser default on sanitize-payload #{hashlib.sha256(b's3cret').hexdigest()} ~* &* +@all"
    )
    (folder.links / "redis.conf").write_text(f"bind 127.0.0.1 -203.0.113.7\n{rewritten}")
    server = folder.start(folder.links / "redis.conf")
    expect(folder.cli("-a", "s3cret", "get", "a"), (0, "1"))
    server.terminate()
    server.wait()
    expect(folder.start("--dbfilename", "other.rdb", says="a dir of its own").wait(), 2)


def a_job_that_a_worker_leaves_in_its_socket_goes_back(folder: Folder) -> None:
    path = folder.links / "redis.sock"
    (folder.links / "redis.conf").write_text(f'unixsocket "{path}"\r\nunixsocketperm 770\r\nsave ""\r\n')
    folder.start(folder.links / "redis.conf", "--port", "0")
    expect((path.stat().st_mode & 0o777, [*folder.data.iterdir()]), (0o770, []))

    def cli(*words: object) -> str:
        return folder.cli("-s", path, *words)[1]

    for reads in (False, True):
        with socket.socket(socket.AF_UNIX) as worker:
            worker.connect(str(path))
            worker.sendall(b"BLPOP jobs 0\r\n")
            cli("rpush", "jobs", f"job {reads}")
            worker.recv(100, 0 if reads else socket.MSG_PEEK)
        if not reads:
            until("the job's return", lambda: cli("lpop", "jobs") == "job False")
    expect(cli("blpop", "jobs", "1"), "")


def a_file_is_known_by_its_content(folder: Folder) -> None:
    [(dump, backup)] = folder.left_by_redis([["SET", "a", "old"], ["SAVE"]]).items()
    server = folder.start("--appendonly", "yes")
    folder.cli("set", "a", "new")
    folder.stop(server)
    os.utime(dump, (2**32, 2**32))
    folder.stop(folder.start("--appendonly", "yes"))
    for moved, value in ((dump, "new"), (folder.data / "jumpgate", "old")):
        dump.write_bytes(backup)
        os.utime(dump, (0, 0))
        expect(folder.start("--appendonly", "yes", says=f"{moved} away").wait(), 2)
        moved.rename(folder.links / value)
        server = folder.start("--appendonly", "yes")
        expect(folder.cli("get", "a"), (0, value))
        kill(server)


def a_journal_that_is_put_back_after_a_failed_load_stays(folder: Folder) -> None:
    server = folder.start()
    folder.cli("set", "a", "1")
    folder.stop(server)
    journal = folder.data / "jumpgate"
    (folder.data / "dump.rdb").write_bytes(b"REDIS0009")
    journal.rename(folder.links / "good")
    folder.start(says="can't be loaded")
    journal.rename(folder.links / "partial")
    (folder.links / "good").rename(journal)
    (folder.data / "dump.rdb").unlink()
    folder.start()
    expect(folder.cli("get", "a"), (0, "1"))


def a_full_cache_starts_and_evicts_afterwards(folder: Folder) -> None:
    cache = ("--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru")
    # Long names with an expiry take more room than in Redis, so the file's data exceeds the limit.
    writes = [["SET", f"key:{nth:0150}", os.urandom(50), "EX", 900] for nth in range(40_000)]
    folder.left_by_redis([*writes, ["SAVE"]], *cache)
    keys = folder.ask_copy(folder.data / "dump.rdb", "DBSIZE")
    folder.stop(folder.start(*cache))
    folder.start(*cache)
    client = folder.connect()
    expect(client.ask("DBSIZE").value, keys)
    for first in range(0, 20_000, 100):
        expect({reply.value for reply in client.pipeline(writes[first : first + 100])}, {b"OK"})
    expect(int(client.ask("DBSIZE").value) < int(keys), True)


def clients_are_told_of_a_long_load_which_saves_nothing(folder: Folder) -> None:
    files = folder.left_by_redis([*(["SET", nth, os.urandom(40)] for nth in range(100_000)), ["SAVE"]])
    server = folder.spawn(folder.ours, "--port", folder.port)
    until("the load", lambda: "loading" in folder.said())
    commands = [["PING"], ["SET", "a", 1], ["BGSAVE"], ["SAVE"], ["INFO"]]
    client = folder.connect()
    client.send([*commands, ["SHUTDOWN", "SAVE"]])
    *refused, info = (client.read() for _ in commands)
    expect([reply.error for reply in refused], ["LOADING Redis is loading the dataset in memory"] * 4)
    expect((b"\nloading:1" in info.value, server.wait(), folder.files_of_redis() == files), (True, 0, True))
    folder.spawn(folder.ours, "--port", folder.port)
    until("the load", lambda: "loading" in folder.said())
    client = folder.connect()
    until("its end", lambda: not client.ask("PING").error and READY in folder.said())
    expect(client.ask("DBSIZE").value, b"100000")


if __name__ == "__main__":
    run_all(
        redis_files_are_loaded_once_and_stay,
        a_damaged_file_is_named_at_every_start,
        no_file_is_passed_over,
        a_file_is_known_by_its_content,
        a_journal_that_is_put_back_after_a_failed_load_stays,
        a_full_cache_starts_and_evicts_afterwards,
        clients_are_told_of_a_long_load_which_saves_nothing,
        a_job_that_a_worker_leaves_in_its_socket_goes_back,
    )
