#!/usr/bin/env python3
"""The cost of commands on three nodes of jumpgate, as a ratio to Redis' and Valkey's.

    python3 benches/redis_ratios.py [--rounds 3] [--calls 20000] [--keys 100000] [--only TEXT] [--client PROGRAM] [JUMPGATE]

`jumpgate bench` makes the load for all stores: random keys, values of 128 bytes, and 32 connections with 1 or 64 commands in
flight on each. A cost is the processor time of all of a store's servers for one command. Each master has a replica, and `WAIT 1`
follows its writes. The stores take turns in each round, and a ratio is the median of those of the rounds.

Needs redis-server and redis-tools (Debian). Valkey is measured if valkey-server is found.
"""

import argparse
import collections
import contextlib
import functools
import json
import shutil
import signal
import statistics
import subprocess
import sys

from redis_commands import LIMITER, PORT, Stores, ask, get, primary, processor_seconds, wait_until

DEPTHS = (1, 64)
# A pipelined command is so much cheaper that its load needs this many times the calls to run as long.
PIPELINED_CALLS = 8
SUBSCRIBERS = 10

# `options` are those of `jumpgate bench` that name it. `port` is that of Redis' protocol.
Target = collections.namedtuple("Target", "servers port options")


def at(servers, port, *options):
    return Target(servers, port, ["--redis", f"redis://127.0.0.1:{port}", *options])


def start_cluster(stores, program, port):
    """Three masters with a replica each."""
    ports = range(port, port + 6)
    settings = lambda it: ["--port", it, "--cluster-enabled", "yes", "--cluster-config-file", f"{it}.conf", "--dbfilename", f"{it}.rdb"]
    servers = [stores.launch_redis(program, *settings(it)) for it in ports]
    wait_until(lambda: all(ask(it, "PING") == b"PONG" for it in ports), "the cluster's servers")
    create = ["redis-cli", "--cluster", "create", *(f"127.0.0.1:{it}" for it in ports), "--cluster-replicas", "1", "--cluster-yes"]
    subprocess.run(create, check=True, capture_output=True)
    is_ready = lambda it: b"cluster_state:ok" in ask(it, "CLUSTER", "INFO") and b"state=online" in ask(it, "INFO", "replication")
    wait_until(lambda: all(map(is_ready, ports[:3])), "the cluster's replicas")
    return servers


class Loads:
    """Each method puts one load on a target, and returns the number of its calls."""

    def __init__(self, options):
        self.options = options

    def bench(self, target, depth, count, *words):
        common = ["--keys", self.options.keys, "--batch", depth, "--count", count, "--duration", "10m"]
        return subprocess.Popen(map(str, [self.options.client, "bench", *common, *target.options, *words]), stdout=subprocess.DEVNULL)

    def run(self, target, depth, *words):
        if self.bench(target, depth, self.count(depth), *words).wait() != 0:
            raise SystemExit(f"a load has failed: {target.options}")
        return self.count(depth)

    def count(self, depth):
        return self.options.calls * (1 if depth == 1 else PIPELINED_CALLS) // depth * depth

    def get(self, target, depth):
        return self.run(target, depth, "--unprepared", "--read", "1")

    def set(self, target, depth):
        return self.run(target, depth, "--unprepared", "--read", "0")

    def command(self, words, target, depth):
        return self.run(target, depth, "--command", words)

    def limiter(self, target, depth):
        digest = ask(target.port, "SCRIPT", "LOAD", LIMITER).decode()
        return self.command(f"EVALSHA {digest} 1 limiter 1000000000 600000", target, depth)

    def jobs(self, target, depth):
        """Workers take one job at a time, and wait for no replica. A call is a push with its pop."""
        workers = self.bench(at(target.servers, target.port), 1, self.count(depth), "--command", "BRPOP queue 0")
        count = self.command("LPUSH queue __value__", target, depth)
        if workers.wait() != 0:
            raise SystemExit(f"the workers have failed: {target.options}")
        return count

    def publish(self, target, depth):
        with contextlib.ExitStack() as stack:
            for _ in range(SUBSCRIBERS):
                words = ["redis-cli", "-p", str(target.port), "SUBSCRIBE", "news"]
                stack.callback(stack.enter_context(subprocess.Popen(words, stdout=subprocess.DEVNULL)).kill)
            has_all = lambda: ask(target.port, "PUBSUB", "NUMSUB", "news").split()[-1:] == [b"%d" % SUBSCRIBERS]
            wait_until(has_all, "the subscribers")
            count = self.command("PUBLISH news __value__", target, depth)
            if not has_all():
                raise SystemExit(f"a subscriber was cut off: {target.options}")
            return count


def cost(load, target, depth):
    before = processor_seconds(target.servers)
    count = load(target, depth)
    return (processor_seconds(target.servers) - before) / count * 1e6


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--calls", type=int, default=20_000, help="of one load without a pipeline, in one round")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--only", default="", help="only the loads with this in their names")
    parser.add_argument("--client", help="the program that makes the load, if the measured one is older")
    parser.add_argument("jumpgate", nargs="?", default="target/dist/jumpgate")
    options = parser.parse_args()
    options.client = options.client or options.jumpgate
    # So that the servers end, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with contextlib.ExitStack() as stack:
        stores, loads, port = Stores(stack), Loads(options), PORT + 100
        peers = [it for it in ("redis-server", "valkey-server") if shutil.which(it)]
        ports = [(it, PORT + 20 * nth) for nth, it in enumerate(peers)]
        singles = [at(stores.redis(it, first), first, "--wait") for it, first in ports]
        clusters = [at(start_cluster(stores, it, first + 10), first + 10, "--cluster", "--wait") for it, first in ports]
        nodes, _ = stores.jumpgate(options.jumpgate, port)
        first, leader = primary(port, "/v1/db/0"), int(json.loads(get(port + 1, "/v1/cluster"))["leader"][1:])
        at_primary, spread = at(nodes, port + 60 + first), at(nodes, port + 41, "--cluster")
        for target in [at_primary, spread, *singles, *clusters]:
            loads.bench(target, 1, 1).wait()
        ways = [
            ("cluster client", spread, clusters),
            ("at the database's primary", at_primary, singles),
            # The leader reads its own backup.
            ("at another node", at(nodes, port + 60 + min({1, 2, 3} - {first, leader})), singles),
            ("plain client at a follower's cluster port", at(nodes, port + 40 + leader % 3 + 1), singles),
        ]
        http = ("HTTP", Target(nodes, None, ["--url", f"http://127.0.0.1:{port + leader}"]), clusters)
        table = [(name, load, depth, ways + [http] * (depth == 1)) for depth in DEPTHS for name, load in [("GET", loads.get), ("SET", loads.set)]]
        further = {
            "LPUSH with BRPOP": loads.jobs,
            "HSET": functools.partial(loads.command, "HSET hash __key__ __value__"),
            "ZADD": functools.partial(loads.command, "ZADD ranking INCR __number__ __key__"),
            "limiter": loads.limiter,
            f"PUBLISH to {SUBSCRIBERS}": loads.publish,
        }
        table += [(name, load, depth, ways[1:2]) for name, load in further.items() for depth in DEPTHS]
        print("| load | in flight | client | µs |", *(f"µs of {it} | ratio |" for it in peers))
        print("|---|--:|---|--:|" + "--:|--:|" * len(peers))
        for name, load, depth, rows in (it for it in table if options.only in it[0]):
            targets = {id(it): it for _, ours, theirs in rows for it in (ours, *theirs)}
            rounds = [{key: cost(load, it, depth) for key, it in targets.items()} for _ in range(options.rounds)]
            median = lambda target: statistics.median(it[id(target)] for it in rounds)
            for way, ours, theirs in rows:
                ratio = lambda other: statistics.median(it[id(ours)] / it[id(other)] for it in rounds)
                print(f"| {name} | {depth} | {way} | {median(ours):.1f} |", *(f"{median(it):.1f} | {ratio(it):.1f} |" for it in theirs), flush=True)


if __name__ == "__main__":
    main()
