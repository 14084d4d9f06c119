"""Moves keys of all types from a Redis to jumpgate and on to another Redis, from the server and from its RDB file. They
go back as commands, and as an RDB file after a backup and its restore. Last, DUMP and RESTORE carry them both ways.

Both Redis must then have the same DEBUG DIGEST, and the same of what that leaves out: ends of keys, and groups of
streams.
"""

import argparse
import contextlib
import itertools
import random
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from tests.harness.cluster import Cluster
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection, Reply

Command = Sequence[object]
# Each key with the number of its database.
Keys = list[tuple[int, Any]]

DATABASES = (0, 1, 15)
INTEGERS = [sign * 2**bits + step for bits in (0, 4, 7, 12, 15, 23, 31, 63) for sign in (1, -1) for step in (-1, 0)]
SCORES = ["inf", "-inf", 0, 1, -7, 0.1, 1e300, -5e-300, 2**53 + 2]
# An expiry travels as a time to live, so it moves by the time that requests take.
SLACK_MS = 10_000


def word(dice: random.Random) -> bytes:
    return dice.choice(
        [b"", b"%d" % dice.choice(INTEGERS), b"007", dice.randbytes(8), b"text %d" % dice.randrange(10**6), b"ab" * 40]
    )


def stream(dice: random.Random, key: bytes, size: int, version: tuple[int, int]) -> Iterator[Command]:
    for n in range(1, size + 1):
        fields = ["a", word(dice)] if n % 3 else [word(dice), word(dice), "b", n]
        yield ["XADD", key, f"{1000 + n // 2}-{7 if n % 2 else 3}", *fields]
    if size % 2:
        yield ["XADD", key, "9000000-1", "goes", "again"]
        yield ["XDEL", key, "9000000-1"]
    yield ["XGROUP", "CREATE", key, b"idle\xff", "$", "MKSTREAM"]
    yield ["XGROUP", "CREATE", key, "busy", 0]
    if version >= (6, 2):
        yield ["XGROUP", "CREATECONSUMER", key, "busy", "lazy"]
    for consumer in ("ann", "bob")[:size]:
        yield ["XREADGROUP", "GROUP", "busy", consumer, "COUNT", size // 3 + 1, "STREAMS", key, ">"]
    yield ["XCLAIM", key, "busy", "ann", 0, "1000-7", "RETRYCOUNT", 5]


def commands(dice: random.Random, key: bytes, kind: str, size: int, version: tuple[int, int]) -> Iterator[Command]:
    members = [word(dice) + b"%d" % n for n in range(size)] + [word(dice)]
    if kind == "string":
        yield ["SET", key, word(dice) * (size + 1)]
    elif kind == "hyperloglog":
        yield ["PFADD", key, *members]
    elif kind == "list":
        yield ["RPUSH", key, *(word(dice) for _ in members)]
    elif kind == "set":
        yield ["SADD", key, *members]
    elif kind == "integers":
        yield ["SADD", key, *(dice.choice(INTEGERS) + n for n in range(size + 1))]
    elif kind == "hash":
        yield ["HSET", key, *(it for member in members for it in (member, word(dice)))]
    elif kind == "zset":
        yield ["ZADD", key, *(it for member in members for it in (dice.choice([*SCORES, dice.random()]), member))]
    else:
        yield from stream(dice, key, size, version)


def corners(version: tuple[int, int]) -> Iterator[Command]:
    """Keys at the limits of Redis' encodings."""
    yield ["SET", "", "the empty key"]
    yield ["SET", "k" * 60_000, random.Random(1).randbytes(3 << 20)]
    yield [
        "RPUSH",
        "lengths",
        *("x" * n for n in (63, 64, 125, 126, 253, 254, 4095, 4096, 16377, 16378, 16379, 2 << 20)),
    ]
    # Redis 7 has a form of its own for two lengths, which later servers can't read.
    for length in sorted(
        [63, 64, 125, 126, 4095, 4096, 16377, 16379, 2097145, 2097147] + [16378, 2097146] * (version >= (8, 8))
    ):
        yield ["XADD", "entry lengths", f"{length}-1", "f", "x" * length]
    yield ["XADD", "empty stream", "MAXLEN", 0, "5-5", "a", "b"]
    yield ["XGROUP", "CREATE", "new stream", "g", 0, "MKSTREAM"]
    yield ["XGROUP", "DESTROY", "new stream", "g"]
    yield ["XADD", "last id", f"{2**64 - 1}-{2**64 - 1}", "a", "b"]


def fill(server: RealServer, count: int) -> tuple[Keys, Keys]:
    """Returns the keys that expire and the streams, each with its database."""
    dice, client, expiring, streams = random.Random(count), Connection(server.port), [], []
    small = ["string"] * 12 + ["hash", "list", "set", "zset"] * 3 + ["integers", "hyperloglog", "stream"]
    large = list(itertools.product(dict.fromkeys(small), (200, 499, 2500 + count // 10)))

    def everything() -> Iterator[Command]:
        for n in range(count - 7):
            kind, size = large[n] if n < len(large) else (dice.choice(small), dice.randrange(6))
            db, key = (
                DATABASES[n * len(DATABASES) // count],
                (b"%s:%d" if n % 7 else b"\xff\0%s:%d") % (kind.encode(), n),
            )
            yield ["SELECT", db]
            yield from commands(dice, key, kind, size, server.version)
            if n % 5 == 0:
                yield ["PEXPIRE", key, 86_400_000 + n]
                expiring.append((db, key))
            if kind == "stream":
                streams.append((db, key))
        yield from corners(server.version)
        streams.extend((DATABASES[-1], key) for key in ("empty stream", "new stream", "last id"))

    errors = [reply.error for reply in ask_all(client, everything()) if reply.error]
    assert not errors, errors[:3]
    return expiring, streams


def ask_all(client: Connection, commands: Iterable[Command]) -> Iterator[Reply]:
    commands = iter(commands)
    while some := list(itertools.islice(commands, 2000)):
        yield from client.pipeline(some)


def ask_each(server: RealServer, keys: Keys, command: Callable[[bytes], Command]) -> Iterator[Reply]:
    both = (words for db, key in keys for words in (["SELECT", db], command(key)))
    return itertools.islice(ask_all(Connection(server.port), both), 1, None, 2)


def lasting(reply: Reply) -> Any:
    """XINFO STREAM FULL, without its tree and the times of consumers."""
    if not isinstance(reply.value, list):
        return reply.value
    items = [lasting(item) for item in reply.value]
    varying = (b"radix-tree-keys", b"radix-tree-nodes", b"seen-time", b"active-time")
    return [item for before, item in zip([None, *items], items, strict=False) if before not in varying]


def is_same(ours: Any, theirs: Any) -> bool:
    """Whether they are equal, but for times in milliseconds that have moved a little."""
    if isinstance(ours, list) and isinstance(theirs, list):
        return len(ours) == len(theirs) and all(map(is_same, ours, theirs))
    are_times = all(isinstance(it, bytes) and re.fullmatch(rb"\d{13}", it) for it in (ours, theirs))
    return ours == theirs or are_times and abs(int(ours) - int(theirs)) < SLACK_MS


def digest(server: RealServer) -> str:
    client = Connection(server.port)
    client.socket.settimeout(None)
    reply = client.ask("DEBUG", "DIGEST")
    assert not reply.error, reply
    return reply.value.decode()


def compare(source: RealServer, target: RealServer, expiring: Keys, streams: Keys) -> str:
    ours, theirs = digest(source), digest(target)
    assert ours == theirs, f"the digests differ: {ours} and {theirs}"
    for key, *ends in zip(
        expiring, *(ask_each(it, expiring, lambda key: ["PTTL", key]) for it in (source, target)), strict=False
    ):
        assert abs(int(ends[0].value) - int(ends[1].value)) < SLACK_MS, (key, ends)

    def info(key: bytes) -> Command:
        return ["XINFO", "STREAM", key, "FULL", "COUNT", 0]

    for key, *both in zip(
        streams, *(map(lasting, ask_each(it, streams, info)) for it in (source, target)), strict=False
    ):
        assert is_same(*both), f"{key}: {both[0]!r:.2000} is not {both[1]!r:.2000}"
    return ours


def debuggable(work: str, program: str | None, *options: str) -> RealServer:
    """A server that allows DEBUG. Before Redis 7 each does, and the option is unknown."""
    server = RealServer(work, *options, program=program)
    if server.version < (7, 0):
        return server
    server.stop()
    return RealServer(work, "--enable-debug-command", "local", *options, program=program)


def export_to(target: RealServer, command: list[str]) -> None:
    export = subprocess.Popen([*command, "--format", "redis"], stdout=subprocess.PIPE)
    pipe = ["redis-cli", "-p", str(target.port), "--pipe"]
    piped = subprocess.run(pipe, stdin=export.stdout, capture_output=True, text=True, check=False)
    assert export.wait() == 0
    # Redis 6 refuses the counters of streams.
    refusals = [
        line for line in piped.stderr.splitlines() if target.version >= (7, 0) or not re.search("xsetid|SETID", line)
    ]
    assert "errors: " in piped.stdout and not refusals, refusals[:3]


def load_rdb(
    stack: contextlib.ExitStack, options: argparse.Namespace, cluster: Cluster, url: list[str], work: str
) -> RealServer:
    """Restores a backup into the emptied cluster, and starts a server with the RDB file of that.

    The server checks every value.
    """
    folder = tempfile.mkdtemp(dir=work)
    backup = subprocess.check_output([options.jumpgate, "backup", folder, *url], text=True).strip()
    assert not Connection(cluster.standalone_port(1)).ask("FLUSHALL").error
    subprocess.run([options.jumpgate, "import", backup, *url], check=True)
    subprocess.run([options.jumpgate, "export", "--format", "rdb", "--output", f"{folder}/dump.rdb", *url], check=True)
    server = debuggable(folder, options.server, "--sanitize-dump-payload", "yes")
    stack.callback(server.stop)
    while Connection(server.port).ask("DBSIZE").error.startswith("LOADING"):
        time.sleep(0.05)
    return server


def copy_by_dump(source_port: int, target_port: int) -> None:
    """As the tools do that copy keys between servers."""
    source, target = Connection(source_port), Connection(target_port)
    for db in DATABASES:
        for client in (source, target):
            client.pipeline([["SELECT", db], *([["FLUSHDB"]] if client is target else [])])
        keys = [key.value for key in source.ask("KEYS", "*").value]
        for some in (keys[nth : nth + 50] for nth in range(0, len(keys), 50)):
            replies = source.pipeline([[command, key] for key in some for command in ("PTTL", "DUMP")])
            restores = [
                ["RESTORE", key, max(0, int(ttl.value)), it.value]
                for key, ttl, it in zip(some, replies[::2], replies[1::2], strict=False)
            ]
            errors = [
                (key, reply.error) for key, reply in zip(some, target.pipeline(restores), strict=False) if reply.error
            ]
            assert not errors, errors[:3]


def compare_restores(real_port: int, own_port: int) -> None:
    """Options, their errors and the order of these."""
    real, own = Connection(real_port), Connection(own_port)
    real.ask("RPUSH", "model", "a", "b")
    good = real.ask("DUMP", "model").value
    real.ask("DEL", "model")
    endings = [
        [],
        ["REPLACE"],
        ["ABSTTL", "replace"],
        ["IDLETIME", 5],
        ["IDLETIME", -1],
        ["IDLETIME"],
        ["FREQ", 255],
        ["FREQ", 256],
    ]
    endings += [["FREQ", "x"], ["FREQ", 1, "IDLETIME", 1], ["NX"]]
    for exists, ttl, payload, ending in itertools.product(
        (0, 1), (0, 99_000, -1, "x"), (good, good[:-1], b""), endings
    ):
        commands = [
            ["SET", "k", 1] if exists else ["DEL", "k"],
            ["RESTORE", "k", ttl, payload, *ending],
            ["TYPE", "k"],
            ["DUMP", "no"],
        ]
        theirs, ours = (client.pipeline(commands)[1:] for client in (real, own))
        assert theirs == ours, (commands, theirs, ours)


def try_redis_format(
    stack: contextlib.ExitStack,
    options: argparse.Namespace,
    cluster: Cluster,
    url: list[str],
    source: RealServer,
    target: RealServer,
    keys: tuple[Keys, Keys],
    work: str,
) -> None:
    same = compare(source, load_rdb(stack, options, cluster, url, work), *keys)
    print(f"backup, restore and RDB file: both digests are {same}", flush=True)
    copy_by_dump(source.port, cluster.standalone_port(1))
    copy_by_dump(cluster.standalone_port(2), target.port)
    print(f"DUMP and RESTORE, there and back: both digests are {compare(source, target, *keys)}", flush=True)
    compare_restores(target.port, cluster.standalone_port(3))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jumpgate")
    parser.add_argument("--keys", type=int, default=1_000_000, help="how many (%(default)s)")
    parser.add_argument("--nodes", metavar="JUMPGATE", help="another program for the cluster's nodes")
    parser.add_argument("--server", help="another redis-server or valkey-server")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        source, target = (debuggable(work, options.server) for _ in range(2))
        stack.callback(source.stop)
        stack.callback(target.stop)
        expiring, streams = fill(source, options.keys)
        assert not Connection(source.port).ask("SAVE").error
        for origin in (f"redis://127.0.0.1:{source.port}", f"{work}/dump.rdb"):
            with Cluster(options.nodes or options.jumpgate, work, has_faults=False) as cluster:
                url = ["--url", cluster.url(1), "--timeout", "60s"]
                told = subprocess.check_output([options.jumpgate, "import", origin, *url], text=True)
                assert told.startswith(f"imported {options.keys} keys"), told
                started = time.monotonic()
                export_to(target, [options.jumpgate, "export", *url])
                back = time.monotonic() - started
                same = compare(source, target, expiring, streams)
                print(f"{origin}: {told.strip()}, back in {back:.1f}s, both digests are {same}", flush=True)
                if origin.endswith(".rdb") and target.version >= (7, 0) and not options.nodes:
                    try_redis_format(stack, options, cluster, url, source, target, (expiring, streams), work)
            Connection(target.port).ask("FLUSHALL")


if __name__ == "__main__":
    main()
