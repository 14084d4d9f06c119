"""A script behaves the same under a shard's lock and in a turn, wherever its budget under the lock ends.

    python3 -m tests.redis.replies.short_scripts JUMPGATE [FIRST_SEED [SEEDS]]

With no steps, the usual ones and random ones, it compares the histories of compare.py with a real redis-server, and
sends hostile scripts. The program must have debug assertions, or it ignores the variable that sets the steps.
"""

import contextlib
import pathlib
import sys
import tempfile
import time

from tests.harness.checks import Failure
from tests.harness.cluster import Cluster
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection, Reply
from tests.redis.replies import compare

SEEDS = 8
BUDGETS = ("0", "usual", "random")
# Each exceeds a budget of the lock, or nearly, and fits those of a turn.
HOSTILE = [
    "local n = 0 for i = 1, 3e5 do n = n + i end return n",
    "return #('x'):rep(1e6)",
    "return ('a'):rep(20):find(('a*'):rep(5) .. 'b')",
    "return select(2, ('ab'):rep(2e4):gsub('a', '%0%0'))",
    "local t = {} for i = 1, 3000 do t[i] = i * 7919 % 3001 end table.sort(t) return t[1500]",
    "local t = {} for i = 1, 12 do t = {t, t} end return #cjson.encode(t)",
    "return #cjson.decode(('['):rep(900) .. (']'):rep(900))",
    "local a, n = ('\\0'):rep(5e4), 0 for i = 1, 100 do n = n + (a <= a and 1 or 0) end return n",
    "local t = {} for i = 1, 4000 do t[i] = 1e308 end for i = 1, 10 do table.concat(t) end return #t",
    "return loadstring('return 1' .. (' + 1'):rep(1e4))()",
    "for i = 1, 100 do collectgarbage() end return 1",
    "local function f(n) return n == 0 and 'a' or (('a'):gsub('a', function() return f(n - 1) end)) end return f(80)",
    "local function f(n) return n == 0 and 0 or 1 + f(n - 1) end return f(1e4)",
    "for i = 1, 5000 do redis.call('exists', KEYS[1]) end return 1",
    "math.randomseed(7) local n = 0 for i = 1, 2e4 do n = n + math.random(9) end return n",
    "return 1",
]
# Changes, publishes and counts a miss before the hostile part, and tries to catch its end.
AROUND = """
    local before = {redis.call('incr', KEYS[1]), redis.call('rpush', KEYS[2], 'x'), redis.call('get', KEYS[3])}
    redis.call('publish', 'news', ARGV[1])
    local is_done, result = pcall(function() %s end)
    return {before, is_done, result, redis.call('incr', KEYS[1])}"""
KEYS = ("{a}count", "{a}list", "{a}missing")


def misses(client: Connection) -> int:
    return int(client.ask("INFO", "stats").value.split(b"keyspace_misses:")[1].split()[0])


def observe_hostile(port: int) -> list[object]:
    """All that clients see of the hostile scripts: alone, in a pipeline and in a transaction."""
    with contextlib.closing(Connection(port)) as client, contextlib.closing(Connection(port)) as subscriber:
        client.ask("DEL", *KEYS)
        subscriber.ask("SUBSCRIBE", "news")
        missed, count = misses(client), ["INCR", KEYS[0]]
        seen: list[object] = []
        for nth, text in enumerate(HOSTILE):
            # Each has a text of its own, because a script that is known to be long isn't tried under the lock.
            alone, piped, queued = (["EVAL", f"{AROUND % text} --{way}", 3, *KEYS, f"{nth} {way}"] for way in range(3))
            seen += [client.ask(*alone), client.pipeline([count, piped, count])]
            seen.append(client.pipeline([["MULTI"], count, queued, count, ["EXEC"]]))
        client.ask("EVAL", "redis.call('publish', 'news', 'end')", 1, KEYS[0])
        while (message := subscriber.read()).value[2] != Reply("$", b"end"):
            seen.append(message)
        return [*seen, misses(client) - missed]


def turn_wakeups(cluster: Cluster) -> int:
    """How often the threads for turns have gone to sleep."""
    count = 0
    tasks = [pathlib.Path(f"/proc/{node.pid}/task") for node in cluster.nodes.values()]
    for status in (path for folder in tasks for path in folder.glob("*/status")):
        with contextlib.suppress(OSError):
            fields = dict(line.split(":", 1) for line in status.read_text().splitlines())
            count += int(fields["voluntary_ctxt_switches"]) if fields["Name"].strip() == "turns" else 0
    return count


def check_way(cluster: Cluster, takes_turns: bool) -> None:
    """A busy machine may send a short script to turns for a while, so this tries again."""
    end = time.monotonic() + 30
    with contextlib.closing(Connection(cluster.standalone_port(1))) as client:
        while time.monotonic() < end:
            before = turn_wakeups(cluster)
            for _ in range(200):
                client.ask("EVAL", "return redis.call('incr', KEYS[1])", 1, "count")
            if (turn_wakeups(cluster) - before >= 100) == takes_turns:
                return
    raise Failure(f"a short script takes {'no ' * takes_turns}turns")


def main(program: str, first: int = 0, seeds: int = SEEDS) -> None:
    for budget in BUDGETS:
        variables = {} if budget == "usual" else {"SHORT_SCRIPT_STEPS": budget}
        with (
            tempfile.TemporaryDirectory() as work,
            RealServer(work) as real,
            Cluster(program, work, has_faults=False, variables=variables) as cluster,
        ):
            if budget != "random":
                check_way(cluster, takes_turns=budget == "0")
            expected = observe_hostile(real.port)
            for port in (cluster.standalone_port(1), cluster.redis_port(1)):
                for theirs, ours in zip(expected, observe_hostile(port), strict=True):
                    if theirs != ours:
                        raise Failure(f"with {budget} steps:\n  redis:    {theirs}\n  jumpgate: {ours}")
            for seed in range(first, first + seeds):
                name, setup, history = compare.seeded(seed, real.version)
                if difference := compare.attempt((real, cluster), setup, history):
                    raise Failure(f"{name}, with {budget} steps: the replies differ for {difference}")
        print(f"{budget} steps: {len(HOSTILE)} hostile scripts and {seeds} seeds are answered as by redis-server")


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
