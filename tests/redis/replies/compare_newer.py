"""Compares what Redis 7.0 lacks, or answers otherwise, between Redis 8 and a cluster: places, fields that expire, functions, tracking.

    python3 -m tests.redis.replies.compare_newer JUMPGATE REDIS_SERVER [FIRST_SEED [SEEDS]]

Afterwards the data goes from one to the other in each form that exports, imports and backups have.
"""

import contextlib
import pathlib
import random
import subprocess
import sys
import tempfile
import time

from tests.harness.checks import Failure, check
from tests.harness.cluster import Cluster
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection, Reply, to_bytes
from tests.redis.replies.compare import contrast, line

SEEDS = 40
COMMANDS_PER_SEED = 300
# Replies that are compared in any order, in groups of so many elements; and those that count down, with their units.
UNORDERED = {"HGETALL": 2, "HKEYS": 1}
TIMED = {"TTL": 1000, "HTTL": 1000, "HPTTL": 1, "HEXPIRETIME": 1000, "HPEXPIRETIME": 1}
DIGEST_OF_HELLO = "9555e8555c62dcfd"
LIBRARY = """#!lua name=%s
local function add(keys, args) return redis.call('INCRBY', keys[1], args[1]) end
redis.register_function('add%d', add)
redis.register_function{function_name='get%d', callback=function(keys) return redis.call('GET', keys[1]) end, flags={'no-writes'},
  description='reads'}
redis.register_function{function_name='odd%d', callback=function(keys, args) return %s end, flags={%s}}"""
RESULTS = ["{keys, args}", "unknown", "redis.call('SET', 'n', 1)", "error('no')", "redis.error_reply('MY own')", "(", "1.5", "KEYS1"]
BAD_LIBRARIES = ["", "return 1", "#!lua\nreturn 1", "#!js name=a\n", "#!lua name=a-b\n", "#!lua name=a\nreturn 1", "#!lua name=a x\n"]
BAD_LIBRARIES += [f"#!lua name=a\n{code}" for code in ("redis.call('PING')", "x = 1", "redis.register_function('f', 1)", "error()")]


class Commands:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.pick = self.random.choice
        self.centre = self.pick([(13, 52), (179.9, -16), (0, 0), (-70, 84.9), (20, -70)])
        self.spread = self.pick([0.001, 0.3, 20, 200])
        # Far apart, because the servers get a command at different moments.
        self.hours = self.random.sample(range(2, 20_000), COMMANDS_PER_SEED)
        self.added = 0

    def maybe(self, *words, share=0.3):
        return list(words) if self.random.random() < share else []

    def spoiled(self, words):
        if self.random.random() > 0.06 or len(words) < 4:
            return words
        at = self.random.randrange(3, len(words))
        return self.pick([words[:-1], [*words, "FOO"], [*words[:at], self.pick(["FOO", -1]), *words[at + 1 :]]])

    def point(self):
        longitude, latitude = (at + self.random.uniform(-1, 1) * self.spread for at in self.centre)
        return [(longitude + 180) % 360 - 180, latitude if abs(latitude) < 86 else self.random.uniform(-85, 85)]

    def on_places(self):
        pick, key, member = self.pick, self.pick(["g"] * 9 + ["none", "n"]), lambda: f"p{self.random.randrange(60)}"
        unit, meters = pick([("m", 1), ("km", 1000), ("FT", 0.3), ("mi", 1609)])
        size = lambda: round(self.random.uniform(0, 2) * self.spread * 111_000 / meters, 3)
        order = [*self.maybe(pick(["ASC", "DESC"])), *self.maybe("COUNT", pick([1, 3, 20]), *self.maybe("ANY"))]
        details = [word for name in ("WITHDIST", "WITHHASH", "WITHCOORD") for word in self.maybe(name)]
        centre, shape = pick([["FROMMEMBER", member()], ["FROMLONLAT", *self.point()]]), pick([["BYRADIUS", size()], ["BYBOX", size(), size()]])
        ending = pick([details, details, ["STORE", "out"]])
        return pick([
            ["GEOADD", key if key != "none" else "g", *self.maybe(pick(["NX", "XX"])), *self.maybe("CH"),
             *(word for _ in range(5) for word in [*self.point(), member()])],
            ["GEODIST", key, member(), member(), *self.maybe(unit)],
            [pick(["GEOPOS", "GEOHASH"]), key, member(), member()],
            ["GEOSEARCH", key, *centre, *shape, unit, *order, *details],
            ["GEOSEARCHSTORE", "out", key, *centre, *shape, unit, *order, *self.maybe("STOREDIST")],
            [pick(["GEORADIUS", "GEORADIUS_RO"]), key, *self.point(), size(), unit, *order, *ending],
            [pick(["GEORADIUSBYMEMBER", "GEORADIUSBYMEMBER_RO"]), key, member(), size(), unit, *order, *ending],
            ["ZRANGE", pick(["g", "out"]), 0, -1, "WITHSCORES"],
        ])

    def on_fields(self):
        pick, key, hours = self.pick, self.pick(["h"] * 9 + ["none", "n"]), self.hours.pop()
        names = [f"f{number}" for number in self.random.sample(range(pick([6, 6, 200])), pick([1, 1, 2, 5]))]
        fields, pairs = ["FIELDS", len(names), *names], [word for name in names for word in (name, self.random.randrange(9))]
        at = (int(time.time()) // 3600 + hours) * 3600
        times = [("EXPIRE", "EX", hours * 3600), ("PEXPIRE", "PX", hours * 3_600_000), ("EXPIREAT", "EXAT", at), ("PEXPIREAT", "PXAT", at * 1000)]
        name, option, number = pick(times)
        number = pick([number] * 8 + [1 if "AT" in name else 0, 2**62])
        return pick([
            ["HSET", "h", *pairs],
            [f"H{name}", key, number, *self.maybe(pick(["NX", "XX", "GT", "LT"]), share=0.5), *fields],
            [pick([*TIMED, "HPERSIST", "HGETDEL"]), key, *fields],
            ["HGETEX", key, *pick([[], ["PERSIST"], [option, number]]), *fields],
            ["HSETEX", "h", *self.maybe(pick(["FNX", "FXX"])), *pick([[], ["KEEPTTL"], [option, number]]), "FIELDS", len(names), *pairs],
            pick([["HINCRBY", "h", names[0], 1], ["HDEL", "h", *names], ["COPY", "h", "other", "REPLACE"], ["HPTTL", "other", *fields]]),
            [pick(["HGETALL", "HKEYS", "HLEN"]), key],
        ])

    def on_functions(self):
        pick, number = self.pick, self.random.randrange(3)
        code = LIBRARY % (pick("ab"), number, number, number, pick(RESULTS), pick(["", "'no-writes'", "'allow-oom'", "'fast'"]))
        return pick([
            ["FUNCTION", "LOAD", *self.maybe("REPLACE", share=0.7), pick([code] * 5 + [pick(BAD_LIBRARIES)])],
            *[[pick(["FCALL", "FCALL_RO"]), pick(["add", "get", "odd", "ODD"]) + str(number), 1, "n", pick([1, "x"])]] * 4,
            pick([["FUNCTION", "DELETE", pick("ab")], ["FUNCTION", "STATS"], ["FUNCTION", "KILL"], ["SCRIPT", "FLUSH"]]),
        ])

    def on_deletions(self):
        pick, key, group = self.pick, self.pick(["x"] * 9 + ["none", "n"]), self.pick(["g", "g", "h", "none"])
        self.added += 1
        ids = [f"{self.added - self.random.randrange(min(self.added, 20))}-1" for _ in range(pick([1, 3, 8]))]
        ending = [*pick([[], ["KEEPREF"], ["DELREF"], ["ACKED"], ["ACKED"]]), "IDS", len(ids) + (self.random.random() < 0.05), *ids]
        return pick([
            *[["XADD", "x", f"{self.added}-1", "f", "v"]] * 3,
            ["XGROUP", "CREATE", "x", pick("gh"), 0, "MKSTREAM"],
            ["XREADGROUP", "GROUP", pick("gh"), "c", "COUNT", pick([1, 9]), "STREAMS", "x", ">"],
            ["XDELEX", key, *ending],
            ["XACKDEL", key, group, *ending],
            pick([["XPENDING", "x", pick("gh")], ["XRANGE", "x", "-", "+"]]),
        ])

    def on_trims(self) -> list:
        pick = self.pick
        if self.random.random() < 0.85:
            return self.on_deletions()
        self.added += 1
        threshold = pick([["MAXLEN", pick([0, 3, 10])], ["MINID", "=", max(self.added - pick([2, 20]), 0)]])
        rule = [pick(["KEEPREF", "DELREF", "acked", "ACKED"]), *self.maybe("DELREF", share=0.05)]
        options = pick([threshold + rule, rule + threshold])
        return pick([["XTRIM", "x", *options], ["XADD", "x", *options, f"{self.added}-1", "f", "v"]])

    def on_counters(self) -> list:
        pick = self.pick
        key, kind, numbers = pick([
            ("i", "BYINT", [0, 1, 7, -3, 20, -20, 2**63 - 1, -(2**63), 1.5]),
            ("f", "BYFLOAT", [0, 0.5, -2.25, "1e1", -20, "inf", "-inf", "x"]),
        ])
        expiry = pick([["EX", 9000], ["PXAT", 2**42], ["EXAT", 1], ["PERSIST"], ["PX", 0]])
        options = [self.maybe(name, pick(numbers)) for name in ("LBOUND", "UBOUND")]
        options += [self.maybe(kind, pick(numbers), share=0.8), self.maybe("SATURATE", share=0.5), self.maybe(*expiry)]
        options += [self.maybe("ENX", share=0.15), self.maybe(*pick(options), share=0.1)]
        self.random.shuffle(options)
        increx = ["INCREX", pick([key] * 20 + ["small"]), *(word for option in options for word in option)]
        return pick([increx, increx, increx, ["GET", key], ["TTL", key]])

    def on_combinations(self) -> list:
        pick = self.pick
        key = pick([*"aabbc", "small"])
        sets = [2, pick("yz"), pick("sz"), *self.maybe("WEIGHTS", 2, pick([-1, 0.5, "inf"])), "AGGREGATE", "count"]
        condition = [pick(["IFDEQ", "IFDNE"]), pick([DIGEST_OF_HELLO, DIGEST_OF_HELLO.upper(), "z" * 16, "12"])]
        value = pick(["hello", self.random.randbytes(pick([1, 9, 300]))])
        return pick([
            ["SET", pick("abc"), value],
            pick([["SET", key, value, *self.maybe("NX", share=0.1), *condition], ["DELEX", pick("abc"), *condition]]),
            ["BITOP", pick(["DIFF", "DIFF1", "andor", "ONE"]), "d", key, *self.random.sample("abce", pick([0, 1, 3]))],
            pick([["DIGEST", key], ["GET", "d"]]),
            pick([["ZADD", pick("yz"), pick([0, 5, "inf"]), pick("klm")], ["SADD", "s", pick("klm")]]),
            pick([[pick(["ZUNION", "ZINTER"]), *sets, "WITHSCORES"], [pick(["ZUNIONSTORE", "ZINTERSTORE"]), "y", *sets]]),
        ])

    def on_others(self):
        described = self.pick(["SET a b", "GET a", "MSET a b c d", "RENAME a b", "LPUSH a b", "ZUNIONSTORE a 2 b c", "EVAL x 1 a", "DEL a"])
        keys, expiry = self.random.sample("abcd", 2), self.pick([[], ["KEEPTTL"], ["EX", 0], ["EXAT", 1], ["EXAT", 2**32], ["PX", "x"]])
        return self.pick([
            ["MSETEX", self.pick([2] * 6 + [0, 1, 3]), keys[0], 1, keys[1], 2, *self.maybe("NX"), *expiry, *self.maybe("XX")],
            self.pick([["MGET", *"abcd"], ["EXISTS", *keys], ["PERSIST", keys[0]], ["COMMAND", "GETKEYS", "MSETEX", 2, *"abcd", "NX"]]),
            ["EVAL", "return redis.call('INFO', 'server'):find('redis_version:') > 0", 0],
            ["XADD", "x", "0-*", "f", "v"],
            ["XTRIM", "x", "MAXLEN", self.pick([0, 2])],
            ["XREAD", "STREAMS", "x", "none", "+", "+"],
            ["HSCAN", "small", 0, "NOVALUES", *self.maybe("MATCH", "a")],
            ["COMMAND", "GETKEYSANDFLAGS", *described.split()],
            self.pick([["ACL", "WHOAMI"], ["ACL", "USERS"], ["CLIENT", "GETREDIR"], ["CLIENT", "TRACKINGINFO"]]),
        ])


def is_same(name, real, ours):
    """Errors have the same code. Redis 8 writes coordinates with fewer digits than Redis 7.4."""
    if real.kind != ours.kind:
        return False
    if isinstance(real.value, list) and isinstance(ours.value, list):
        both = [it.value for it in (real, ours)]
        if width := UNORDERED.get(name):
            both = [[item for group in sorted(zip(*[iter(items)] * width)) for item in group] for items in both]
        return len(both[0]) == len(both[1]) and all(is_same(name, *pair) for pair in zip(*both))
    if real.error:
        return real.error.split()[0] == ours.error.split()[0]
    if name in TIMED and real != ours:
        return min(int(real.value), int(ours.value)) > 0 and abs(int(real.value) - int(ours.value)) * TIMED[name] <= 60_000
    with contextlib.suppress(TypeError, ValueError):
        return real == ours or name.startswith(("GEO", "ZRANGE")) and abs(float(real.value) - float(ours.value)) < 1e-15
    return False


def ask_both(connections, *words):
    real, ours = (connection.ask(*words) for connection in connections)
    if not is_same(words[0], real, ours):
        raise SystemExit(f"The replies differ for {line([to_bytes(word) for word in words])}\n{contrast(real, ours)}")
    return ours


def compare_commands(ports, seed):
    connections, commands = [Connection(port) for port in ports], Commands(seed)
    for connection in connections:
        connection.pipeline([["HELLO", 2 + seed % 2], ["FLUSHALL"], ["FUNCTION", "FLUSH"], ["SET", "n", 1], ["HSET", "small", "a", 1, "b", 2]])
    families = "places fields places fields functions others deletions trims counters combinations".split()
    draw = getattr(commands, f"on_{families[seed % len(families)]}")
    for _ in range(COMMANDS_PER_SEED):
        words = draw()
        ask_both(connections, *(commands.spoiled(words) if words[0][0] in "GH" else words))


def told(reader, writer):
    """The keys that `reader` was told to drop, up to a marker. None stands for all."""
    writer.ask("PUBLISH", "marker", "")
    names = set()
    while (message := reader.read()).kind == ">":
        if message.value[0].value == b"message":
            # Invalidations that have waited together with the marker may follow it.
            reader.send([["PING"]])
        else:
            names |= {it.value for it in message.value[1].value} if message.value[1].value else {None}
    return names


def compare_tracking(real_port, cluster, seed):
    """The marker and the key events of a database have one partition, and so one order."""
    rng = random.Random(seed)
    options = rng.choice([[], ["OPTIN"], ["OPTOUT"], ["BCAST"], ["BCAST", "PREFIX", "a", "PREFIX", "c"], ["NOLOOP"], ["BCAST", "NOLOOP"]])
    readers, writers = ([Connection(real_port), Connection(cluster.standalone_port(node))] for node in rng.sample([1, 2, 3], 2))
    ask_both(writers, "FLUSHDB")
    for reader in readers:
        reader.pipeline([["HELLO", 3], ["SUBSCRIBE", "marker"]])
    ask_both(readers, "CLIENT", "TRACKING", "ON", *options)
    ask_both(readers, "CLIENT", "TRACKINGINFO")
    for _ in range(40):
        key = lambda: rng.choice(["a", "ab", "b", "c"])
        if "OPT" in "".join(options) and rng.random() < 0.5:
            ask_both(readers, "CLIENT", "CACHING", "YES" if options == ["OPTIN"] else "NO")
        ask_both(readers, *rng.choice([["GET", key()], ["MGET", key(), key()], ["TYPE", key()], ["PING"]]))
        if "NOLOOP" in options:
            ask_both(readers, "SET", "own", 1)
        write = rng.choice([["SET", key(), 1, "EX", 900], ["DEL", key(), key()], ["RENAME", key(), "d"], ["INCR", key()], ["SETNX", key(), 2]] * 3 + [["FLUSHDB"]])
        ask_both(writers, *write)
        real, ours = (told(reader, writer) for reader, writer in zip(readers, writers))
        if None in real:
            # Redis forgets what was read then, and jumpgate may tell of those keys once more.
            check(f"the invalidation for {write}", ours, {None})
            for words in (["OFF"], ["ON", *options]):
                ask_both(readers, "CLIENT", "TRACKING", *words)
        check(f"the invalidations for {write} with {options}", ours, real)


def contents(port):
    connection = Connection(port)
    deadlines = [connection.ask("HPEXPIRETIME", key, "FIELDS", 1500, *range(1500)) for key in ("few", "many")]
    return deadlines, connection.ask("HLEN", "many"), connection.ask("FCALL", "add1", 1, "new", 0)


def carry_over(program, redis, work, real, cluster):
    """Fields keep their deadlines and libraries arrive, in both directions."""
    ours, url, theirs = cluster.standalone_port(1), cluster.url(1), Connection(real.port)
    empty = lambda port: Connection(port).pipeline([["FLUSHALL"], ["FUNCTION", "FLUSH"]])
    run = lambda *words: subprocess.run([program, *map(str, words), "--url", url], check=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL).stdout
    empty(real.port)
    theirs.pipeline([["HSET", "few", 1, "a", 2, "b"], ["HSET", "many", *range(5000)], ["HEXPIRE", "few", 9000, "FIELDS", 1, 2]])
    theirs.pipeline([["HEXPIRE", "many", 9000 + nth, "FIELDS", 1, nth] for nth in range(0, 5000, 6)])
    theirs.pipeline([["FUNCTION", "LOAD", LIBRARY % ("a", 1, 1, 1, 1, "")], ["SAVE"]])
    expected = contents(real.port)
    export = lambda: (run("export", "--output", work / "export"), work / "export")[1]
    for source in (lambda: f"redis://127.0.0.1:{real.port}", lambda: work / "dump.rdb", export, lambda: run("backup", work).decode().strip()):
        source = source()
        empty(ours)
        run("import", source)
        check(f"what {source} has brought", contents(ours), expected)
    for origin, target in ((ours, real.port), (real.port, ours)):
        dumps = Connection(origin).pipeline([["DUMP", "few"], ["DUMP", "many"], ["FUNCTION", "DUMP"]])
        empty(target)
        restores = [["RESTORE", "few", 0], ["RESTORE", "many", 0], ["FUNCTION", "RESTORE"]]
        Connection(target).pipeline([[*words, dump.value] for words, dump in zip(restores, dumps)])
        check("what payloads have brought", contents(target), expected)
    empty(real.port)
    subprocess.run(["redis-cli", "-p", str(real.port), "--pipe"], input=run("export", "--format", "redis"), check=True, stdout=subprocess.DEVNULL)
    check("what commands have brought", contents(real.port), expected)
    run("export", "--format", "rdb", "--output", work / "ours.rdb")
    loaded = RealServer(work, "--dbfilename", "ours.rdb", program=redis)
    with contextlib.ExitStack() as stack:
        stack.callback(loaded.stop)
        while Connection(loaded.port).ask("PING") != Reply("+", b"PONG"):
            time.sleep(0.05)
        check("what an RDB file has brought", contents(loaded.port), expected)


def main(program, redis, first=0, seeds=SEEDS):
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        real = stack.enter_context(RealServer(work, program=redis))
        cluster = stack.enter_context(Cluster(program, work, has_faults=False))
        for seed in range(int(first), int(first) + int(seeds)):
            try:
                compare_commands([real.port, cluster.standalone_port(1 + seed % 3)], seed)
                compare_tracking(real.port, cluster, seed)
            except (Failure, SystemExit) as difference:
                raise SystemExit(f"Seed {seed}: {difference}") from None
        carry_over(program, redis, pathlib.Path(work), real, cluster)
        print(f"{seeds} seeds are answered as by Redis {'.'.join(map(str, real.version))}")


if __name__ == "__main__":
    main(*sys.argv[1:])
