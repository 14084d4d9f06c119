"""Imports from real Redis servers and their files, and exports to one: passwords, TLS, a cluster, damage, and what
doesn't fit.

    python3 -m tests.redis.moving.import_export JUMPGATE [REDIS_SERVER]

With a later server than Debian's it also tries what only that has.
"""

import contextlib
import gzip
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Sequence
from typing import Any

from tests.harness.checks import expect
from tests.harness.cluster import Cluster, free_port
from tests.harness.credentials import certificates
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection
from tests.harness.waiting import until

PASSWORD = "s3cret/@word"
ESCAPED = "s3cret%2F%40word"
# What docs/reference/import-export.md says that a user needs.
RIGHTS = (
    "+info +dbsize +select +scan +type +pttl +strlen +get +hlen +hgetall +hscan +hpexpiretime +llen +lrange "
    "+scard +smembers +sscan +zcard +zrange +zscan +xlen +xinfo +xrange +xpending"
)


class StagedServer(RealServer):
    """A real server with its address, its RDB file, and a client."""

    def __init__(self, folder: str, *options: str, program: str | None, port: int | None) -> None:
        super().__init__(folder, *options, program=program, port=port)
        self.url = f"redis://127.0.0.1:{self.port}"
        self.file = pathlib.Path(folder, "dump.rdb")
        self.client = Connection(self.port)


class Stage:
    """An empty cluster, and the servers of one test."""

    def __init__(self, cluster: Cluster, server_program: str | None, stack: contextlib.ExitStack) -> None:
        self.cluster, self.server_program, self.stack = cluster, server_program, stack
        self.url = cluster.url(1)
        self.databases, self.main = Connection(cluster.standalone_port(1)), Connection(cluster.redis_port(1))
        self.databases.ask("FLUSHALL")
        self.main.ask("FLUSHALL")

    def folder(self) -> str:
        return self.stack.enter_context(tempfile.TemporaryDirectory())

    def redis(self, *options: str, port: int | None = None) -> StagedServer:
        return self.stack.enter_context(StagedServer(self.folder(), *options, program=self.server_program, port=port))

    def run(
        self, code: int, *arguments: object, says: Sequence[str] = (), stdin: bytes | None = None, password: str = ""
    ) -> bytes:
        command = [self.cluster.program, *map(str, arguments), "--url", self.url, "--timeout", "60s"]
        environment = {**os.environ, "REDISCLI_AUTH": password}
        done = subprocess.run(command, input=stdin, capture_output=True, env=environment, check=False)
        told = (done.stdout + done.stderr).decode(errors="replace")
        if done.returncode != code or "s3cret" in told or not all(words in told for words in says):
            raise SystemExit(f"{arguments} ended with {done.returncode} and {told:.3000}; expected {code} and {says}")
        return done.stdout

    def keys(self, db: int) -> list[bytes]:
        return sorted(key.value for key in self.databases.pipeline([["SELECT", db], ["KEYS", "*"]])[1].value)


def passwords_are_taken_and_never_shown(stage: Stage) -> None:
    server = stage.redis()
    server.client.pipeline(
        [["SET", "a", 1], ["SADD", "s", *range(600)], ["XADD", "x", "*", "a", 1], ["SELECT", 2], ["HSET", "h", 1, 2]]
    )
    rights = [right for right in RIGHTS.split() if not server.client.ask("ACL", "SETUSER", "reader", right).error]
    expect(server.client.ask("ACL", "SETUSER", "reader", "on", f">{PASSWORD}", "~*", *rights).value, b"OK")
    server.client.ask("CONFIG", "SET", "requirepass", PASSWORD + "2")
    host = f"127.0.0.1:{server.port}"
    stage.run(1, "import", server.url, says=["needs a password"])
    stage.run(1, "import", f"redis://:{ESCAPED}@{host}", says=[f"{server.url}: it refuses the user or the password"])
    stage.run(2, "import", f"redis://:{PASSWORD}@{host}", says=["%-escapes"])
    stage.run(0, "import", f"redis://reader:{ESCAPED}@{host}", says=["imported 4 keys"])
    stage.run(0, "import", f"redis://reader@{host}", password=PASSWORD, says=["4 were there already"])
    stage.databases.ask("SET", "a", "newer")
    stage.run(1, "import", server.url, password=PASSWORD + "2", says=["1 keys of", "--merge", "--replace"])
    expect(stage.databases.ask("GET", "a").value, b"newer")
    stage.run(0, "import", server.url, "--replace", password=PASSWORD + "2", says=["imported 4 keys"])
    expect(stage.databases.ask("GET", "a").value, b"1")
    stage.run(
        2, "export", "--format", "redis", f"redis://:{ESCAPED}@{host}", says=[f"unexpected argument 'redis://…@{host}'"]
    )
    stage.run(1, "export", "--output", f"redis://:{ESCAPED}@{host}", says=["cannot write"])
    stage.run(1, "import", f"{host},password={ESCAPED}", says=["password=…"])
    # This one repeats the arguments of the command that it doesn't know.
    stage.run(1, "import", stage.redis("--rename-command", "AUTH", "").url, password=PASSWORD, says=["refuses"])


def tls_is_checked_both_ways(stage: Stage) -> None:
    port, (authority, certificate, key) = free_port() + 1, certificates(stage.folder())
    server = stage.redis(
        "--tls-port", str(port), "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority
    )
    server.client.ask("SET", "a", 1)
    command = ["import", f"rediss://127.0.0.1:{port}", "--redis-cert", certificate, "--redis-key", key]
    stage.run(1, *command, says=["certificate"])
    stage.run(0, *command, "--redis-cacert", authority, says=["imported 1 keys"])


def a_cluster_goes_to_the_main_key_space_and_back(stage: Stage) -> None:
    nodes = [stage.redis("--cluster-enabled", "yes", "--cluster-node-timeout", "60000") for _ in range(2)]
    for half, node in enumerate(nodes):
        node.client.ask("CLUSTER", "SET-CONFIG-EPOCH", half + 1)
        node.client.ask("CLUSTER", "ADDSLOTS", *range(half * 8192, half * 8192 + 8192))
    nodes[0].client.ask("CLUSTER", "MEET", "127.0.0.1", nodes[1].port)
    until(
        "the start of Redis Cluster",
        lambda: all(b"cluster_state:ok" in node.client.ask("CLUSTER", "INFO").value for node in nodes),
    )
    for node in nodes:
        node.client.pipeline([["RPUSH", b"%d\xff" % n if n % 2 else n, n] for n in range(100)] + [["SAVE"]])
    sizes = [node.client.ask("DBSIZE") for node in nodes]
    stage.run(0, "import", nodes[0].url, says=["imported 100 keys", "for the main key space"])
    expect((stage.main.ask("DBSIZE").value, stage.keys(0)), (b"100", []))
    commands = stage.run(0, "export", "--format", "redis")
    stage.main.ask("FLUSHALL")
    for node in nodes:
        # Newer files say that they are of a cluster.
        says_so = node.version >= (7, 4) or b"slot-info" in node.file.read_bytes()
        stage.run(0, "import", node.file, *([] if says_so else ["--main"]))
        node.client.ask("FLUSHALL")
        subprocess.run(["redis-cli", "-p", str(node.port), "--pipe"], input=commands, capture_output=True, check=False)
    expect((stage.main.ask("DBSIZE").value, [node.client.ask("DBSIZE") for node in nodes]), (b"100", sizes))


def databases_can_be_chosen(stage: Stage) -> None:
    server = stage.redis("--databases", "32")
    server.client.pipeline([["SET", "zero", 1], ["SELECT", 20], ["SET", "twenty", 1], ["SAVE"]])
    for source in (server.url, server.file):
        stage.run(2, "import", source, says=["--from-db 20"])
        stage.run(2, "import", source, "--db", 4, says=["databases 0, 20"])
    expect(stage.keys(0) + stage.keys(4), [])
    stage.run(0, "import", f"{server.url}/20", "--db", 4, says=["database 0 has 1 keys, which were not asked for"])
    stage.run(0, "import", server.file, "--from-db", 0, "--db", 5)
    expect([stage.keys(db) for db in (0, 4, 5)], [[], [b"twenty"], [b"zero"]])


def a_damaged_file_stores_nothing(stage: Stage) -> None:
    server = stage.redis()
    server.client.pipeline([["SET", n, f"value {n}"] for n in range(3000)] + [["SAVE"]])
    sound = server.file.read_bytes()
    for content, words in [
        (sound[:-2000], "cut off"),
        (gzip.compress(sound)[:-2000], "cut off"),
        (sound.replace(b"value 2999", b"value 2998"), "checksum"),
        (b"", "doesn't begin as an RDB file"),
    ]:
        server.file.write_bytes(content)
        stage.run(1, "import", server.file, "--continue-on-error", says=[str(server.file), words])
    stage.run(1, "import", stdin=sound[:-1], says=["cut off", "Nothing was stored"])
    (empty := server.file.with_suffix(".rdb.gz")).touch()
    stage.run(1, "import", empty, says=["doesn't begin as an RDB file"])
    expect(stage.keys(0), [])
    server.file.write_bytes(gzip.compress(sound))
    stage.run(0, "import", server.file, says=["imported 3000 keys"])
    # `redis-cli --rdb -` leaves such a mark after the file.
    stage.run(0, "import", "--create", stdin=sound + b"5e" * 20, says=["3000 had values"])


def a_source_that_may_lack_writes_is_named(stage: Stage) -> None:
    [base] = stage.redis("--appendonly", "yes").file.parent.glob("appendonlydir/*.base.rdb")
    stage.run(1, "import", base, says=["append-only file"])
    replica = stage.redis("--replicaof", "127.0.0.1", str(stage.redis().port), "--masterauth", "wrong")
    stage.run(1, "import", replica.url, says=["a replica without a link"])


def what_is_not_kept_is_named(stage: Stage) -> None:
    server = stage.redis()
    ask, huge = server.client.ask, b"x" * (29 << 20)
    server.client.pipeline(
        [
            ["SET", "fine", 1],
            ["SETRANGE", "huge", 128 << 20, "x"],
            ["RPUSH", "late", *range(2500), huge],
            ["SET", "k" * 70_000, 1],
        ]
    )
    server.client.pipeline(
        [["HSET", "few", "a", 1, "b", 2], ["HSET", "many", *range(2000)], ["XADD", "x", "1-1", "a", 1]]
    )
    server.client.pipeline([["XGROUP", "CREATE", "x", "g", 0], ["XREADGROUP", "GROUP", "g", "c", "STREAMS", "x", ">"]])
    server.client.pipeline([["SET", "for ever", 1], ["EXPIREAT", "for ever", 253_402_300_799]])
    named = ["huge (db 0): left out", "late (db 0): left out", "kkk… (db 0): left out", "imported 5 keys"]
    for command, words in [
        (["VADD", "vectors", "VALUES", 2, 1, 2, "v"], "vectors (db 0): left out: jumpgate lacks the type vectorset"),
        (["ARSET", "array", 7, "a", 12, 1.5, "long" * 9], "array (db 0): left out: jumpgate lacks the type array"),
        (["XADD", "x", "IDMP", "p", "i", "*", "a", 1], "x (db 0): the IDs by which"),
        (["XNACK", "x", "g", "FAIL", "IDS", 1, "1-1"], "x (db 0): entries that XNACK"),
    ]:
        if not ask(*command).error:
            named.append(words)
    ask("SAVE")
    for source in (server.url, server.file):
        stage.databases.ask("FLUSHALL")
        stage.run(1, "import", source, says=named)
        expect(stage.keys(0), [b"few", b"fine", b"for ever", b"many", b"x"])
        expect([stage.databases.ask("HLEN", key).value for key in ("few", "many")], [b"2", b"1000"])
        expect(stage.databases.ask("XPENDING", "x", "g").value[0].value, b"1")


def a_dry_run_foretells_the_memory(stage: Stage) -> None:
    server, members = stage.redis(), [f"member {n}" for n in range(4000)]
    numbered = [it for pair in enumerate(members) for it in pair]
    contents = [
        [["SET", member, "v" * 100, "EX", 9000] for member in members],
        [["HSET", member, "name", member, "visits", 7] for member in members],
        [["RPUSH", "k", *members]],
        [["SADD", "k", *members]],
        [["HSET", "k", *numbered]],
        [["ZADD", "k", *numbered]],
        [["XADD", "k", "*", "item", member] for member in members],
        [["XADD", member, "*", "item", member] for member in members[:500]],
    ]
    for db, commands in enumerate(contents):
        server.client.pipeline([["SELECT", db], *commands])
    told = stage.run(
        0, "import", server.url, "--dry-run", says=["would import 8505 keys", "may hold 64.00 MiB"]
    ).decode()
    expect(stage.keys(0), [])
    foretold = [
        float(size) * (1024 if unit == "K" else 1 << 20)
        for size, unit in re.findall(r"database \d+: .* about (\S+) (.)", told)
    ]
    stage.run(0, "import", server.url)

    def databases() -> Any:
        return stage.cluster.wait_for_json("/v1/cluster").get("databases", [])

    until("the count of the keys", lambda: [it["keys"] for it in databases()] == [4000, 4000, 1, 1, 1, 1, 1, 500])
    ratios = [round(size / it["bytes"], 2) for size, it in zip(foretold, databases(), strict=True)]
    assert all(0.85 < ratio < 1.15 for ratio in ratios), ratios
    server.client.ask("RPUSH", "large", b"x" * (29 << 20))
    for options in (["--dry-run"], []):
        stage.run(1, "import", f"{server.url}/7", *options, says=["large (db 7): left out: a value has 30408704 bytes"])
    server.client.pipeline([["DEL", "large"], *(["SETRANGE", n, 7 << 20, "x"] for n in range(10))])
    stage.run(0, "import", server.url, "--dry-run")  # Runs of zeros take no memory.
    server.client.pipeline([["SET", n, b"x" * (7 << 20)] for n in range(10)])
    stage.run(1, "import", server.url, "--dry-run", says=["may not fit into [limits] memory"])


def an_export_has_only_what_redis_can_use(stage: Stage) -> None:
    server = stage.redis()
    urllib.request.urlopen(
        urllib.request.Request(f"{stage.url}/v1/files/a/b.txt", b"content", method="PUT"), timeout=60
    )
    stage.main.pipeline([["SET", "files/plain", 1], ["SET", "both", "main"], ["SCRIPT", "LOAD", "return 1"]])
    stage.databases.pipeline([["RPUSH", "both", "db"], ["XADD", "x", "1-1", "a", 1], ["XGROUP", "CREATE", "x", "g", 0]])
    stage.databases.pipeline([["XREADGROUP", "GROUP", "g", "c", "STREAMS", "x", ">"], ["XDEL", "x", "1-1"]])
    named = ["both is in the main key space and in database 0", "files and folders are left out", "1 pending entries"]
    commands = stage.run(1, "export", "--format", "redis", says=named)
    for _ in range(2):
        subprocess.run(
            ["redis-cli", "-p", str(server.port), "-n", "9", "--pipe"], input=commands, capture_output=True, check=True
        )
    expect(server.client.ask("LLEN", "both").value, b"1")
    server.client.ask("SELECT", 9)
    expect(sorted(key.value for key in server.client.ask("KEYS", "*").value), [b"both", b"files/plain"])


def a_trimmed_stream_keeps_its_lags(stage: Stage) -> None:
    server, source = stage.redis(), stage.databases
    for key, length in (("some", 100), ("none", 0)):
        source.pipeline([["XADD", key, n + 1, "a", 1] for n in range(1000)])
        for group, count in (("all", 1000), ("most", 950)):
            source.pipeline(
                [
                    ["XGROUP", "CREATE", key, group, 0],
                    ["XREADGROUP", "GROUP", group, "c", "COUNT", count, "NOACK", "STREAMS", key, ">"],
                ]
            )
        source.ask("XTRIM", key, "MAXLEN", length)
    commands = stage.run(0, "export", "--format", "redis")
    subprocess.run(["redis-cli", "-p", str(server.port), "--pipe"], input=commands, capture_output=True, check=True)

    # Each group ends with `entries-read` and `lag`.
    def counts(key: str) -> list[Any]:
        return [
            (group.value[-3].value, group.value[-1].value) for group in server.client.ask("XINFO", "GROUPS", key).value
        ]

    expect(counts("some"), [(b"1000", b"0"), (b"950", b"50")])
    expect(counts("none")[0], (b"1000", b"0"))


def main(program: str, server_program: str | None = None) -> None:
    os.environ["JUMPGATE_LIMITS_MEMORY"] = "64MiB"
    with tempfile.TemporaryDirectory() as work, Cluster(program, work, has_faults=False) as cluster:
        for test in (
            passwords_are_taken_and_never_shown,
            tls_is_checked_both_ways,
            a_cluster_goes_to_the_main_key_space_and_back,
            databases_can_be_chosen,
            a_damaged_file_stores_nothing,
            a_source_that_may_lack_writes_is_named,
            what_is_not_kept_is_named,
            a_dry_run_foretells_the_memory,
            an_export_has_only_what_redis_can_use,
            a_trimmed_stream_keeps_its_lags,
        ):
            with contextlib.ExitStack() as stack:
                test(Stage(cluster, server_program, stack))
            print(f"ok: {test.__name__}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
