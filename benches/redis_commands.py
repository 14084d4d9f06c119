#!/usr/bin/env python3
"""Scripts and transactions on one hot key, on three nodes of jumpgate and on one Redis with a replica.

    python3 benches/redis_commands.py [--rounds 5] [--seconds 2] [--only TEXT] [JUMPGATE...]

100 clients call a rate limiter's script on one key. Then one client repeats a MULTI beside eight that INCR its key. It fails if a
client sees an error, or if a count is skipped or given twice.

All servers run from the start and take turns in each round, so other work on the machine affects all of them. The table has
medians of the rounds. A cost is the processor time of all of a store's servers for one call. The ratios are to the first row of
the same load, round by round. Needs redis-server and redis-tools (Debian).
"""

import argparse
import collections
import contextlib
import json
import os
import select
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request

PORT = 21000
KEY = b"limiter"
# The limit is never reached, so each call writes.
LIMITER = b"""
local count = tonumber(redis.call('GET', KEYS[1]) or '0')
if count >= tonumber(ARGV[1]) then return 0 end
count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return count
"""

# Where a load is sent. With `waits`, `WAIT 1 0` follows each call in the same packet.
Target = collections.namedtuple("Target", "name servers port waits", defaults=[False])


def command(*words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def ask(port, *words):
    return subprocess.run(["redis-cli", "-p", str(port), *words], capture_output=True, check=False).stdout.strip()


def get(port, path):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=10) as answer:
        return answer.read().decode()


def wait_until(is_true, what):
    for _ in range(600):
        with contextlib.suppress(OSError):
            if is_true():
                return
        time.sleep(0.1)
    raise SystemExit(f"gave up waiting for {what}")


def processor_seconds(servers):
    # The clock of a whole process, as clock_getcpuclockid(3) names it.
    return sum(time.clock_gettime(~server.pid << 3 | 2) for server in servers)


class Stores:
    """Starts servers, which end with `stack`."""

    def __init__(self, stack):
        self.stack, self.folder = stack, stack.enter_context(tempfile.TemporaryDirectory())
        self.log = stack.enter_context(open(f"{self.folder}/log", "ab+"))
        stack.push(self.show_log)

    def show_log(self, failure, *_):
        if failure:
            self.log.seek(0)
            sys.stderr.buffer.writelines(self.log.readlines()[-20:])

    def launch(self, *words):
        server = self.stack.enter_context(subprocess.Popen(map(str, words), stdout=self.log, stderr=self.log))
        self.stack.callback(server.kill)
        return server

    def launch_redis(self, program, *settings):
        common = ["--bind", "127.0.0.1", "--save", "", "--dir", self.folder, "--repl-diskless-sync-delay", 0, "--maxclients", 15_000]
        return self.launch(program, *common, *settings)

    def redis(self, program="redis-server", port=PORT):
        """A master and its replica."""
        replica = ["--port", port + 1, "--replicaof", "127.0.0.1", port, "--dbfilename", f"{port + 1}.rdb"]
        servers = [self.launch_redis(program, "--port", port), self.launch_redis(program, *replica)]
        wait_until(lambda: b"state=online" in ask(port, "INFO", "replication"), "Redis' replica")
        return servers

    def jumpgate(self, program, port):
        """The servers, and whether they have the standalone port."""
        config = subprocess.check_output([program, "dev", "--print-config", "--port", str(port)])
        with open(path := f"{self.folder}/{port}.toml", "wb") as file:
            file.write(config)
        servers = [self.launch(program, "serve", "--config", path, "--node", f"n{nth}") for nth in (1, 2, 3)]
        is_full = lambda partitions: partitions["full"] == partitions["total"] > 0
        wait_until(lambda: is_full(json.loads(get(port + 1, "/v1/cluster"))["partitions"]), "all copies")
        return servers, b"redis_standalone" in config


def primary(port, space):
    """The number of the node that is the primary of the key in `space`, a path."""
    return int(json.loads(get(port + 1, f"{space}/locate/{KEY.decode()}"))["primary"][1:])


def repeat(target, calls, seconds):
    """Each client repeats its call, whose answer has a known number of lines. The lines that each has got, and the time."""
    with contextlib.ExitStack() as stack:
        poll, clients = stack.enter_context(select.epoll()), {}
        for call, lines in calls:
            client = stack.enter_context(socket.create_connection(("127.0.0.1", target.port)))
            poll.register(client, select.EPOLLIN)
            clients[client.fileno()] = [client, call, lines, lines, []]
        began, busy = time.monotonic(), len(clients)
        for client, call, *_ in clients.values():
            client.sendall(call)
        while busy:
            ready, goes_on = poll.poll(10), time.monotonic() < began + seconds
            if not ready:
                raise SystemExit("no answer for ten seconds")
            for number, _ in ready:
                client, call, lines, missing, received = state = clients[number]
                received.append(more := client.recv(4096))
                if not more or b"-" in more:
                    raise SystemExit(f"{target.name}: a client has got {more!r}")
                state[3] = missing = missing - more.count(b"\n")
                if missing == 0 and goes_on:
                    state[3] = lines
                    client.sendall(call)
                elif missing == 0:
                    busy -= 1
        return [b"".join(state[4]).split() for state in clients.values()], time.monotonic() - began


def check_counts(target, lines):
    counts = sorted(int(line[1:]) for line in lines)
    if counts != list(range(1, len(counts) + 1)) or int(ask(target.port, "GET", KEY)) != len(counts):
        raise SystemExit(f"{target.name}: the {len(counts)} counts are not exact")


def waiting(target, call, lines):
    return (call + command(b"WAIT", b"1", b"0"), lines + 1) if target.waits else (call, lines)


def limiter(target, seconds):
    """Like each load, it returns the calls, those of them that its rate is about, and the time."""
    ask(target.port, "DEL", KEY)
    digest = ask(target.port, "SCRIPT", "LOAD", LIMITER)
    call, lines = waiting(target, command(b"EVALSHA", digest, b"1", KEY, b"1000000000", b"600000"), 1)
    answers, took = repeat(target, [(call, lines)] * 100, seconds)
    counts = [line for answer in answers for line in answer[::lines]]
    check_counts(target, counts)
    return len(counts), len(counts), took


def multi(target, seconds):
    ask(target.port, "DEL", KEY)
    add = command(b"INCR", KEY)
    both, single = waiting(target, command(b"MULTI") + add + add + command(b"EXEC"), 6), waiting(target, add, 1)
    (own, *others), took = repeat(target, [both] + [single] * 8, seconds)
    firsts, seconds = own[4 :: both[1]], own[5 :: both[1]]
    if any(int(first[1:]) + 1 != int(second[1:]) for first, second in zip(firsts, seconds)):
        raise SystemExit(f"{target.name}: an INCR came between those of a MULTI")
    singles = [line for answer in others for line in answer[:: single[1]]]
    check_counts(target, firsts + seconds + singles)
    return len(firsts) + len(singles), len(firsts), took


def hot_loads(stores, programs):
    redis = stores.redis()
    targets = [Target("Redis with `WAIT 1`", redis, PORT, True), Target("Redis", redis, PORT)]
    for name, program, port in programs:
        servers, has_databases = stores.jumpgate(program, port)
        for kind, space, base in [("cluster", "/v1", 40), ("standalone", "/v1/db/0", 60)][: 1 + has_databases]:
            node = primary(port, space)
            targets.append(Target(f"{name}, {kind} port, at the primary", servers, port + base + node))
            targets.append(Target(f"{name}, {kind} port, at another node", servers, port + base + node % 3 + 1))
    return [("limiter", limiter, targets), ("MULTI beside INCR", multi, targets)]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="about how long a load runs on one target")
    parser.add_argument("--only", default="", help="only the loads with this in their names")
    parser.add_argument("jumpgate", nargs="*", default=["target/dist/jumpgate"])
    options = parser.parse_args()
    # So that the servers end, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    programs = [(os.path.basename(program), program, PORT + 100 * nth) for nth, program in enumerate(options.jumpgate, 1)]
    with contextlib.ExitStack() as stack:
        loads = hot_loads(Stores(stack), programs)
        print("| load | store | calls a second | ratio | cost in µs | ratio |\n|---|---|--:|--:|--:|--:|")
        for name, load, targets in (it for it in loads if options.only in it[0]):
            rounds = [[measure(load, target, options.seconds) for target in targets] for _ in range(options.rounds)]
            for nth, target in enumerate(targets):
                figure = lambda column: statistics.median(it[nth][column] for it in rounds)
                ratio = lambda column: statistics.median(it[nth][column] / it[0][column] for it in rounds)
                print(f"| {name} | {target.name} | {figure(0):,.0f} | {ratio(0):.2f} | {figure(1):.2f} | {ratio(1):.2f} |")
            sys.stdout.flush()


def measure(load, target, seconds):
    """The rate and the cost."""
    before = processor_seconds(target.servers)
    calls, rated, took = load(target, seconds)
    return rated / took, (processor_seconds(target.servers) - before) / calls * 1e6


if __name__ == "__main__":
    main()
