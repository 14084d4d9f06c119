"""Follows real Redis servers with `jumpgate import --follow`, compares with `--verify`, and imports append-only files.

python3 -m tests.redis.moving.following JUMPGATE [REDIS_SERVER]
"""

import contextlib
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
from typing import Any

from tests.harness.checks import expect
from tests.harness.cluster import Cluster, free_port
from tests.harness.command_line import is_chosen
from tests.harness.credentials import certificates
from tests.harness.resp import encode
from tests.harness.waiting import until
from tests.redis.moving.import_export import PASSWORD, Stage
from tests.redis.moving.round_trip import fill

AT_ONCE = ("--repl-diskless-sync-delay", "0")


class Follower:
    """A process of `import --follow`, whose lines go to a file in `folder`."""

    def __init__(self, program: str, folder: str, source: str, url: str, *options: str, password: str = "") -> None:
        self.log = pathlib.Path(tempfile.mkstemp(".log", "follow", folder)[1])
        command = [
            program,
            "import",
            source,
            "--follow",
            "--url",
            url,
            *options,
            *["--timeout", "60s"] * ("--timeout" not in options),
        ]
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(
                command, stdout=log, stderr=log, env={**os.environ, "REDISCLI_AUTH": password}
            )

    def until_it_says(self, words: str, times: int = 1) -> None:
        try:
            until(
                f"the line {words!r}",
                lambda: self.process.poll() is not None or self.log.read_text().count(words) >= times,
            )
        finally:
            if self.log.read_text().count(words) < times:
                raise SystemExit(f"the import has not said {words!r}, but:\n{self.log.read_text()}")

    def ends(self, code: int, words: str) -> None:
        self.until_it_says(words)
        expect(self.process.wait(), code)

    def cut_over(self) -> None:
        self.process.send_signal(signal.SIGINT)
        self.ends(0, "start the writers at the new address")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def follow(stage: Stage, source: str, *options: str, password: str = "") -> Follower:
    follower = Follower(stage.cluster.program, stage.folder(), source, stage.url, *options, password=password)
    stage.stack.callback(follower.kill)
    return follower


def all_types_arrive_as_commands(stage: Stage) -> None:
    server = stage.redis(*AT_ONCE)
    server.client.pipeline([["SET", "in the snapshot", 1], ["SET", "brief", 1, "PX", 3000]])
    follower = follow(stage, server.url)
    follower.until_it_says("caught up")
    expect(stage.databases.ask("SET", "early", 1).error.split()[0], "READONLY")
    fill(server, 300)
    server.client.pipeline(
        [["MULTI"], ["SPOP", "none"], ["INCRBYFLOAT", "n", 0.1], ["SELECT", 7], ["SET", "a", 1], ["EXEC"]]
    )
    server.client.ask("EVAL", "redis.call('SADD', 's', 1, 2, 3); return redis.call('SPOP', 's')", 0)
    server.client.pipeline([["XADD", "trimmed", "MAXLEN", "~", 10, "LIMIT", 100, "*", "a", "b"]] * 250)
    # Only Redis 8 takes these.
    server.client.pipeline(
        [["XADD", "once", *option, "*", "a", "b"] for option in (["IDMP", "p", 1], ["IDMPAUTO", "p"], ["DELREF"])]
    )
    follower.cut_over()
    stage.run(0, "import", server.url, "--verify", says=["keys are equal"])
    stage.databases.pipeline(
        [["SET", "in the snapshot", 2], ["SET", "added", 1], ["EXPIRE", "n", 900], ["SELECT", 7], ["DEL", "a"]]
    )
    stage.run(1, "import", server.url, "--verify", says=["in the snapshot", "added", "another expiry", "4 keys differ"])


def each_command_counts_once_whatever_breaks(stage: Stage) -> None:
    server, count = stage.redis(*AT_ONCE), 0

    def write() -> None:
        nonlocal count
        count += 500
        server.client.pipeline(
            [words for _ in range(500) for db in (0, 1) for words in (["SELECT", db], ["INCR", "n"])]
        )

    follower = follow(stage, server.url)
    follower.until_it_says("caught up")
    write()

    # Before their first commands, the databases have no place to go on from.
    def counts() -> list[Any]:
        return [
            it.value
            for it in stage.databases.pipeline([["SELECT", 1], ["GET", "n"], ["SELECT", 0], ["GET", "n"]])[1::2]
        ]

    until("the first commands", lambda: counts() == [b"500"] * 2)
    server.client.ask("CLIENT", "KILL", "TYPE", "replica")
    write()
    follower.kill()
    write()
    follower = follow(stage, server.url)
    follower.until_it_says("going on at offset")
    write()
    # The source's backlog overflows while the link is broken.
    follower.process.send_signal(signal.SIGSTOP)
    server.client.pipeline([["CLIENT", "KILL", "TYPE", "replica"], *[["SET", "long", "x" * 100_000]] * 150])
    write()
    follower.process.send_signal(signal.SIGCONT)
    follower.until_it_says("loaded anew")
    follower.until_it_says("caught up", 1 + follower.log.read_text().partition("loaded anew")[0].count("caught up"))
    follower.cut_over()
    expect(counts(), [b"%d" % count] * 2)


def what_cannot_be_followed_is_named(stage: Stage) -> None:
    server = stage.redis(*AT_ONCE)
    server.client.ask("SET", "job", 1)
    stage.databases.ask("SET", "ours", 1)
    follow(stage, server.url).ends(1, "database 0")
    expect(stage.keys(0), [b"ours"])
    stage.databases.ask("FLUSHDB")
    follower = follow(stage, server.url)
    follower.until_it_says("caught up")
    server.client.ask("MOVE", "job", 1)
    follower.ends(1, "MOVE job")
    stage.run(0, "import", "--unfollow")
    expect(stage.databases.ask("DEL", "job").value, b"1")
    follow(stage, stage.redis("--rename-command", "PSYNC", "").url).ends(1, "without --follow")


def only_the_libraries_that_it_has_stored_are_replaced(stage: Stage) -> None:
    server = stage.redis(*AT_ONCE)
    if server.version < (7, 0):
        return

    def load(client: Any, name: str, result: int) -> None:
        code = f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"
        expect(client.ask("FUNCTION", "LOAD", "REPLACE", code).value, name.encode())

    for name in ("early", "late"):
        load(stage.databases, name, 1)
    load(server.client, "own", 2)
    follower = follow(stage, server.url)
    follower.until_it_says("caught up")
    for name in ("own", "late"):
        load(server.client, name, 3)
    follower.ends(1, "the name of the library late")
    load(server.client, "early", 2)
    follow(stage, server.url).ends(1, "add --replace")
    expect([stage.databases.ask("FCALL", name, 0).value for name in ("early", "late", "own")], [b"1", b"1", b"3"])
    follower = follow(stage, server.url, "--replace")
    follower.until_it_says("caught up")
    follower.cut_over()
    expect([stage.databases.ask("FCALL", name, 0).value for name in ("early", "late")], [b"2", b"3"])
    stage.databases.ask("FUNCTION", "FLUSH")


def a_source_that_has_lost_its_keys_takes_none_with_it(stage: Stage) -> None:
    server = stage.redis(*AT_ONCE)
    server.client.ask("MSET", *range(200))
    follower = follow(stage, server.url)
    follower.until_it_says("caught up")
    server.stop()
    stage.redis("--repl-diskless-sync-delay", "2", port=server.port).client.ask("SET", "heartbeat", 1)
    follower.ends(1, "The cluster keeps its 100 keys")
    follow(stage, server.url).ends(1, "The cluster keeps its 100 keys")


def a_restarted_source_is_followed_only_with_the_same_data(stage: Stage) -> None:
    server = stage.redis(*AT_ONCE)
    again = (*AT_ONCE, "--dir", str(server.file.parent))
    server.client.pipeline([["RPUSH", "jobs", "old"], ["SAVE"]])
    follower = follow(stage, server.url)
    follower.until_it_says("caught up")
    server.stop()
    server = stage.redis(*again, port=server.port)
    follower.until_it_says("caught up", 2)
    server.client.pipeline([["SAVE"], ["RPUSH", "jobs", *range(1000)], ["WAIT", 1, 0]])
    server.stop()
    stage.redis(*again, port=server.port)
    follower.ends(1, "older data")
    follow(stage, server.url).ends(1, "older data")
    expect(stage.databases.ask("LLEN", "jobs").value, b"1001")


def each_wait_of_the_source_is_answered(stage: Stage) -> None:
    server = stage.redis(*AT_ONCE)
    follow(stage, server.url).until_it_says("caught up")
    # The acknowledgements that come unasked, four in a second, would need far longer than `until` waits.
    # The pipelines are short, because Valkey 9.1 stops in the middle of a long one with WAITs.
    until("the last wait", lambda: server.client.pipeline([["INCR", "n"], ["WAIT", 1, 0]] * 50)[-2].value == b"1000")
    until("the last write", lambda: stage.databases.ask("GET", "n").value == b"1000")


def slow_commands_share_no_time_limit(stage: Stage) -> None:
    members = [word for nth in range(20_000) for word in (nth, nth)]
    commands = [["ZADD", "a", *members], *[["ZUNIONSTORE", "sum", 2, "sum", "a"]] * 250]
    file = pathlib.Path(stage.folder(), "slow.aof")
    file.write_bytes(encode(commands))
    stage.run(0, "import", file)
    expect(stage.databases.ask("ZSCORE", "sum", 1).value, b"250")
    stage.databases.ask("FLUSHALL")
    file.write_bytes(encode([commands[0], ["MULTI"], *commands[1:] * 20, ["EXEC"]]))
    stage.run(1, "import", file, says=["the transaction of ZUNIONSTORE sum"])


def a_full_cache_says_that_it_is_full(stage: Stage) -> None:
    limits = {"MEMORY": "24MiB", "WHEN_FULL": "evict", "EVICT_IN_DATABASES": "all"}
    variables = {f"JUMPGATE_LIMITS_{name}": value for name, value in limits.items()}
    cache = stage.stack.enter_context(
        Cluster(stage.cluster.program, stage.folder(), has_faults=False, variables=variables)
    )
    stage.url = cache.url(1)
    server = stage.redis(*AT_ONCE)
    follower = follow(stage, server.url)
    follower.until_it_says("caught up")
    for first in range(0, 400_000, 80_000):
        server.client.ask("MSET", *(word for nth in range(first, first + 80_000) for word in (nth, "x" * 50)))
    follower.ends(1, "raise [limits] memory")


def a_dry_run_names_the_commands_that_are_missing(stage: Stage) -> None:
    server = stage.redis()
    server.client.pipeline([["SET", "a", 1], ["MOVE", "a", 1], ["SWAPDB", 0, 1], ["CLIENT", "LIST"]])
    stage.run(0, "import", server.url, "--dry-run", says=["jumpgate lacks: MOVE, SWAPDB\n"])


def the_move_ends_only_with_all_writes(stage: Stage) -> None:
    primary = stage.redis(*AT_ONCE)
    primary.client.ask("MSET", *range(20_000))
    follower = follow(stage, primary.url)
    follower.until_it_says("caught up")
    follower.process.send_signal(signal.SIGINT)
    keys = iter(range(0, 20_000, 2))
    until(
        "a refusal", lambda: primary.client.ask("DEL", next(keys)) and "still gets writes" in follower.log.read_text()
    )
    # Redis' FAILOVER takes the first replica that has acknowledged all.
    follower.until_it_says("the lag is 0")
    primary.client.pipeline([["SET", "a", 1], ["WAIT", 1, 1000]])
    follower.until_it_says("the lag is 0", 1 + follower.log.read_text().count("the lag is 0"))
    info = primary.client.ask("INFO", "replication").value.decode()
    expect(int(re.search(r",offset=(\d+)", info)[1]) < int(re.search(r"master_repl_offset:(\d+)", info)[1]), True)
    follower.cut_over()

    stage.databases.ask("FLUSHALL")
    replica = stage.redis(*AT_ONCE, "--replicaof", "127.0.0.1", str(primary.port))
    follower = follow(stage, replica.url, "--timeout", "3s")
    follower.until_it_says("caught up")
    primary.stop()
    follower.process.send_signal(signal.SIGINT)
    follower.ends(1, "has lost its primary")


def tls_and_a_password_are_taken(stage: Stage) -> None:
    port, (authority, certificate, key) = free_port() + 1, certificates(stage.folder())
    tls = (
        "--tls-port",
        str(port),
        "--tls-cert-file",
        certificate,
        "--tls-key-file",
        key,
        "--tls-ca-cert-file",
        authority,
    )
    server = stage.redis(*tls, "--repl-diskless-sync", "no")
    server.client.pipeline([["SET", "a", 1], ["CONFIG", "SET", "requirepass", PASSWORD], ["AUTH", PASSWORD]])
    options = ("--redis-cacert", authority, "--redis-cert", certificate, "--redis-key", key)
    follower = follow(stage, f"rediss://127.0.0.1:{port}", *options, password=PASSWORD)
    follower.until_it_says("caught up")
    server.client.ask("SET", "b", 1)
    follower.cut_over()
    expect(stage.keys(0), [b"a", b"b"])


def an_append_only_file_is_replayed(stage: Stage) -> None:
    server = stage.redis("--appendonly", "yes", "--appendfsync", "always")
    server.client.pipeline([["RPUSH", "jobs", 1, 2], ["BGREWRITEAOF"]])
    until("the rewrite", lambda: b"aof_rewrite_in_progress:0" in server.client.ask("INFO").value)
    server.client.pipeline(
        [["LPOP", "jobs"], ["SELECT", 3], ["SET", "kept", 1, "PX", 200], ["PERSIST", "kept"], ["SET", "last", 1]]
    )
    path = server.file.with_name("appendonlydir" if server.version >= (7, 0) else "appendonly.aof")
    stage.run(0, "import", path, says=["imported 3 keys"])
    stage.run(0, "import", server.url, "--verify", says=["all 3 keys are equal"])
    stage.databases.ask("FLUSHALL")
    last = max(path.glob("*.incr.aof")) if path.is_dir() else path
    last.write_bytes(last.read_bytes()[:-3])
    stage.run(0, "import", path, says=["incomplete", "imported 2 keys"])


def main(program: str, server_program: str | None = None) -> None:
    with tempfile.TemporaryDirectory() as work, Cluster(program, work, has_faults=False) as cluster:
        for test in (
            all_types_arrive_as_commands,
            each_command_counts_once_whatever_breaks,
            what_cannot_be_followed_is_named,
            only_the_libraries_that_it_has_stored_are_replaced,
            a_source_that_has_lost_its_keys_takes_none_with_it,
            a_restarted_source_is_followed_only_with_the_same_data,
            each_wait_of_the_source_is_answered,
            slow_commands_share_no_time_limit,
            a_full_cache_says_that_it_is_full,
            a_dry_run_names_the_commands_that_are_missing,
            the_move_ends_only_with_all_writes,
            tls_and_a_password_are_taken,
            an_append_only_file_is_replayed,
        ):
            if not is_chosen(test.__name__):
                continue
            with contextlib.ExitStack() as stack:
                test(Stage(cluster, server_program, stack))
            print(f"ok: {test.__name__}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
