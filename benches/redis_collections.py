#!/usr/bin/env python3
"""Lists, hashes, sets and sorted sets on three nodes of jumpgate, beside one Redis with a replica.

    python3 benches/redis_collections.py [--members N] [--calls 20000] [--rounds 5] LOAD [JUMPGATE]

costs    One command among a thousand members and among N (ten million, which needs about 10 GiB), from 32 connections at the
         primary. A cost is the processor time of all of a store's servers for one call, and bytes are those between them. Both are
         medians of the rounds, less what the store uses at rest in the same time. Then RENAME and DEL of the large collection.
memory   Resident memory for each copy of N (a million) small hashes, or members of one collection. Each load has new servers.
suite    The default tests of redis-benchmark, at the primary.
waiters  The time from a push to the answer of a client in BRPOP, and the cost at rest, with one waiter and with N (10,000).
latency  SETs of 100,000 random keys at half of the highest rate: alone, while a hash of N (a million) members is deleted, and
         while a new copy of such a hash is filled, after the backup was declared down.
largest  The time of an RPUSH of 64 MiB, and of LRANGE 0 -1 with N (a million) jobs of 200 bytes.

Needs redis-server and redis-tools (Debian).
"""

import argparse
import collections
import contextlib
import itertools
import json
import os
import random
import re
import resource
import select
import signal
import socket
import statistics
import subprocess
import sys
import time

from redis_commands import PORT, Stores, ask, command, get, primary, processor_seconds, wait_until

SMALL = 1000
CONNECTIONS = 32
MEMBERS_PER_COMMAND = 1000
# Both stores have two copies of everything.
COPIES = 2
# Long enough for a new cluster to come to rest, for stored replies to go, and for allocators to give freed memory back.
SETTLES_SECONDS = 15

# `sent` gives the bytes that its servers have sent to each other.
Store = collections.namedtuple("Store", "name servers port sent")


def member(nth):
    return b"member:%09d" % nth


def job(nth):
    # Redis doesn't compress lists by default, so the filler doesn't matter.
    return member(nth).ljust(200, b"j")


def score(nth):
    return b"%d" % (nth * 7919 % 10_000_019)


def start(stack, program):
    stores, port = Stores(stack), PORT + 100
    redis, (jumpgate, _) = stores.redis(), stores.jumpgate(program, port)

    def sent_by_redis():
        info = ask(PORT, "INFO", "stats")
        return sum(map(int, re.findall(rb"total_net_repl_(?:in|out)put_bytes:(\d+)", info)))

    def sent_by_jumpgate():
        metrics = "".join(get(port + node, "/metrics") for node in (1, 2, 3))
        return sum(map(float, re.findall(r"^jumpgate_stream_bytes_sent_total\S* (\S+)", metrics, re.M)))

    def is_with_its_owner():
        location = json.loads(get(port + 1, "/v1/db/0/locate/any"))
        return location["primary"] == location["owners"][0]

    wait_until(is_with_its_owner, "the database's primary")
    at_primary = port + 60 + primary(port, "/v1/db/0")
    wait_until(lambda: ask(at_primary, "SET", "ready", "1") == b"OK", "the first write")
    return [Store("jumpgate", jumpgate, at_primary, sent_by_jumpgate), Store("Redis", redis, PORT, sent_by_redis)]


def send(store, commands, connections=1, depth=1):
    """Each connection has `depth` commands in flight. Their replies must be numbers, statuses or strings without a line break."""
    with contextlib.ExitStack() as stack:
        connect = lambda: stack.enter_context(socket.create_connection(("127.0.0.1", store.port)))
        clients = [(client := connect(), stack.enter_context(client.makefile("rb"))) for _ in range(connections)]
        commands = iter(commands)
        while busy := [(client, batch) for client in clients if (batch := list(itertools.islice(commands, depth)))]:
            for (client, _), batch in busy:
                client.sendall(b"".join(batch))
            for (_, replies), batch in busy:
                for _ in batch:
                    line = replies.readline()
                    if line[:1] not in (b":", b"+", b"$") or line == b"$-1\r\n":
                        raise SystemExit(f"{store.name}: {batch[0][:60]!r} has got {line!r}")
                    if line[:1] == b"$":
                        replies.readline()


def filling(name, key, members, words):
    """The commands that add `members`. `words` gives the arguments for one."""
    for first in range(0, members, MEMBERS_PER_COMMAND):
        nths = range(first, min(members, first + MEMBERS_PER_COMMAND))
        yield command(name, key, *itertools.chain.from_iterable(map(words, nths)))


def usage(store, act):
    """The seconds that `act` takes, and the store's processor time and bytes meanwhile. Asking for the bytes doesn't count."""
    sent, began, processor = store.sent(), time.monotonic(), processor_seconds(store.servers)
    act()
    return time.monotonic() - began, processor_seconds(store.servers) - processor, store.sent() - sent


def rates_at_rest(store):
    time.sleep(SETTLES_SECONDS)
    seconds, *used = usage(store, lambda: time.sleep(5))
    return [it / seconds for it in used]


def measure(store, at_rest, commands):
    """Microseconds and bytes for one command."""
    seconds, *used = usage(store, lambda: send(store, commands, CONNECTIONS))
    processor, sent = ((it - rate * seconds) / len(commands) for it, rate in zip(used, at_rest))
    return processor * 1e6, max(sent, 0)


def list_round(store, at_rest, key, _, calls):
    """Pushes and pops take turns, so that the list keeps its size."""
    pushes, pops = [command(b"RPUSH", key, job(nth)) for nth in range(SMALL)], [command(b"LPOP", key)] * SMALL
    turns = [[measure(store, at_rest, it) for it in (pushes, pops)] for _ in range(max(1, calls // SMALL))]
    mean = lambda nth: [statistics.mean(turn[nth][column] for turn in turns) for column in (0, 1)]
    return {"RPUSH of 200 bytes": mean(0), "LPOP": mean(1)}


def hash_round(store, at_rest, key, members, calls):
    sets = [command(b"HSET", key, member(random.randrange(members)), score(random.getrandbits(30))) for _ in range(calls)]
    return {"HSET": measure(store, at_rest, sets)}


def sorted_set_round(store, at_rest, key, members, calls):
    names = [member(random.randrange(members)) for _ in range(calls)]
    adds = [command(b"ZADD", key, score(random.getrandbits(30)), name) for name in names]
    ranks = [command(b"ZRANK", key, member(random.randrange(members))) for _ in names]
    return {"ZADD": measure(store, at_rest, adds), "ZRANK": measure(store, at_rest, ranks)}


def milliseconds(store, *words):
    commands, began = [command(*words)], time.monotonic()
    send(store, commands)
    return (time.monotonic() - began) * 1000


def costs(options):
    large = options.members or 10_000_000
    kinds = [
        ("list", b"RPUSH", lambda nth: [member(nth)], list_round),
        ("hash", b"HSET", lambda nth: [member(nth), score(nth)], hash_round),
        ("sorted set", b"ZADD", lambda nth: [score(nth), member(nth)], sorted_set_round),
    ]
    print(f"| command | store | µs among {SMALL:,} | among {large:,} | ratio | bytes among {SMALL:,} | among {large:,} |")
    print("|---|---|--:|--:|--:|--:|--:|")
    whole = []
    for kind, add, words, one_round in kinds:
        with contextlib.ExitStack() as stack:
            for store in start(stack, options.jumpgate):
                sizes = [(b"small", SMALL), (b"large", large)]
                for key, members in sizes:
                    send(store, filling(add, key, members, words), depth=4)
                at_rest = rates_at_rest(store)
                rounds = [[one_round(store, at_rest, *size, options.calls) for size in sizes] for _ in range(options.rounds)]
                for name in rounds[0][0]:
                    median = lambda size, column: statistics.median(it[size][name][column] for it in rounds)
                    times = f"{median(0, 0):.1f} | {median(1, 0):.1f} | {median(1, 0) / median(0, 0):.2f}"
                    print(f"| {name} | {store.name} | {times} | {median(0, 1):.0f} | {median(1, 1):.0f} |", flush=True)
                renamed, deleted = milliseconds(store, b"RENAME", b"large", b"other"), milliseconds(store, b"DEL", b"other")
                whole.append(f"| {kind} | {store.name} | {renamed:.1f} | {deleted:.1f} |")
    print(f"\n| {large:,} members | store | RENAME in ms | DEL in ms |\n|---|---|--:|--:|", *whole, sep="\n")


def resident_bytes(store):
    def of(server):
        with open(f"/proc/{server.pid}/status") as status:
            return int(re.search(r"VmRSS:\s*(\d+)", status.read())[1]) << 10

    return sum(map(of, store.servers))


def memory(options):
    count = options.members or 1_000_000
    fields = lambda nth: [b"name", member(nth), b"mail", b"%d@example.org" % nth, b"role", b"user", b"seen", score(nth), b"visits", b"7"]
    loads = [
        ("hashes of five fields", lambda: (command(b"HSET", b"user:%d" % nth, *fields(nth)) for nth in range(count)), 500),
        ("jobs of 200 bytes in a list", lambda: filling(b"RPUSH", b"list", count, lambda nth: [job(nth)]), 1),
        ("members of 16 bytes in a set", lambda: filling(b"SADD", b"set", count, lambda nth: [member(nth)]), 1),
        ("the same in a sorted set", lambda: filling(b"ZADD", b"zset", count, lambda nth: [score(nth), member(nth)]), 1),
    ]
    print(f"| {count:,} | jumpgate, MiB for each copy | Redis | ratio |\n|---|--:|--:|--:|")
    for name, commands, depth in loads:
        with contextlib.ExitStack() as stack:
            stores = start(stack, options.jumpgate)
            time.sleep(SETTLES_SECONDS)
            before = list(map(resident_bytes, stores))
            for store in stores:
                send(store, commands(), depth=depth)
            time.sleep(SETTLES_SECONDS)
            ours, theirs = ((resident_bytes(store) - it) / COPIES / (1 << 20) for store, it in zip(stores, before))
            print(f"| {name} | {ours:.1f} | {theirs:.1f} | {ours / theirs:.2f} |", flush=True)


def suite(options):
    def rates(store):
        words = ["redis-benchmark", "-p", str(store.port), "-n", str(options.calls), "--csv"]
        rows = [line.strip('"').split('","') for line in subprocess.check_output(words, text=True).splitlines()[1:]]
        return {row[0]: float(row[1]) for row in rows}

    with contextlib.ExitStack() as stack:
        stores = start(stack, options.jumpgate)
        rounds = [list(map(rates, stores)) for _ in range(options.rounds)]
    print("| test | jumpgate, calls a second | Redis | ratio |\n|---|--:|--:|--:|")
    for test in rounds[0][1]:
        ours, theirs = (statistics.median(it[nth][test] for it in rounds) for nth in (0, 1))
        print(f"| {test} | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.2f} |")


def waiters(options):
    many, pop = options.members or 10_000, command(b"BRPOP", b"queue", b"0")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print("| store | waiters | % of a core at rest | µs for a push to another list | from a push to the waiter's answer |")
    print("|---|--:|--:|--:|--:|")
    with contextlib.ExitStack() as servers:
        for store, count in itertools.product(start(servers, options.jumpgate), (1, many)):
            with contextlib.ExitStack() as stack:
                connect = lambda: stack.enter_context(socket.create_connection(("127.0.0.1", store.port)))
                pusher, poll, clients = connect(), stack.enter_context(select.epoll()), {}
                for client in (connect() for _ in range(count)):
                    client.sendall(pop)
                    poll.register(client, select.EPOLLIN)
                    clients[client.fileno()] = client
                wait_until(lambda: b"blocked_clients:%d" % count in ask(store.port, "INFO", "clients").split(), "the waiters")
                at_rest, pushes, wakes = rates_at_rest(store)[0], [], []
                for _ in range(options.calls // 10):
                    began = time.monotonic()
                    pusher.sendall(command(b"LPUSH", b"other", job(0)))
                    pusher.recv(4096)
                    pushes.append((pushed := time.monotonic()) - began)
                    pusher.sendall(command(b"LPUSH", b"queue", job(0)))
                    [(number, _)] = poll.poll(10)
                    wakes.append(time.monotonic() - pushed)
                    if job(0) not in clients[number].recv(4096) or not pusher.recv(4096).startswith(b":"):
                        raise SystemExit(f"{store.name}: a waiter hasn't got its job")
                    clients[number].sendall(pop)
                    time.sleep(0.002)
                times = " | ".join(f"{statistics.median(it) * 1e6:.0f}" for it in (pushes, wakes))
                print(f"| {store.name} | {count:,} | {at_rest * 100:.1f} | {times} |", flush=True)


def latency(options):
    count = options.members or 1_000_000
    print("| store | beside | SETs a second | median µs | p99 | p99 in medians | longest |\n|---|---|--:|--:|--:|--:|--:|")
    with contextlib.ExitStack() as stack:
        for store in start(stack, options.jumpgate):
            words = [options.jumpgate, "bench", "--redis", f"redis://127.0.0.1:{store.port}", *["--wait"] * (store.name == "Redis")]
            words += ["--keys", "100000", "--read", "0", "--unprepared", "--json"]
            begin = lambda *more: subprocess.Popen([*words, *more], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
            report = lambda bench: json.loads(bench.communicate()[0])["all"]
            half = round(report(begin("--duration", "5s"))["per_second"] / 2)
            fill = lambda: send(store, filling(b"HSET", b"large", count, lambda nth: [member(nth), score(nth)]), depth=4)

            def show(beside, act, before=lambda: None, rounds=options.rounds):
                reports = []
                for _ in range(rounds):
                    before()
                    bench = begin("--rate", str(half), "--duration", "10m")
                    time.sleep(0.5)
                    act()
                    bench.send_signal(signal.SIGINT)
                    reports.append(report(bench))
                median, p99, longest = (statistics.median(it[name] for it in reports) for name in ("p50_us", "p99_us", "longest_us"))
                print(f"| {store.name} | {beside} | {half:,} | {median:.0f} | {p99:.0f} | {p99 / median:.1f} | {longest:.0f} |", flush=True)

            show("nothing", lambda: time.sleep(3))
            show("`UNLINK`", lambda: (milliseconds(store, b"UNLINK", b"large"), time.sleep(3)), fill)
            if store.name == "jumpgate":
                is_filled = lambda: len(locate(store)["in_sync"]) == COPIES
                show("a new copy", lambda: wait_until(is_filled, "the new copy"), lambda: (fill(), kill_backup(store)), rounds=1)


def locate(store):
    return json.loads(get(store.port - 60, "/v1/db/0/locate/any"))


def kill_backup(store):
    """Kills the backup of database 0, and waits until it has left the in-sync set."""
    [backup] = set(locate(store)["in_sync"]) - {locate(store)["primary"]}
    store.servers[int(backup[1:]) - 1].kill()
    wait_until(lambda: backup not in locate(store)["in_sync"], "the backup's death")


def largest(options):
    count = options.members or 1_000_000
    print(f"| store | RPUSH of 64 MiB in jobs of 200 bytes, ms | LRANGE of {count:,} such jobs |\n|---|--:|--:|")
    with contextlib.ExitStack() as stack:
        for store in start(stack, options.jumpgate):
            pushed = milliseconds(store, b"RPUSH", b"pushed", *map(job, range((64 << 20) // 200)))
            send(store, filling(b"RPUSH", b"list", count, lambda nth: [job(nth)]))
            expected = command(*map(job, range(count)))
            with socket.create_connection(("127.0.0.1", store.port), timeout=30) as client, client.makefile("rb") as replies:
                began = time.monotonic()
                client.sendall(command(b"LRANGE", b"list", b"0", b"-1"))
                if not (first := replies.readline()).startswith(b"*") or first + replies.read(len(expected) - len(first)) != expected:
                    raise SystemExit(f"{store.name}: LRANGE has got {first!r} and not the whole list")
                print(f"| {store.name} | {pushed:.0f} | {(time.monotonic() - began) * 1000:.0f} |", flush=True)


LOADS = {"costs": costs, "memory": memory, "suite": suite, "waiters": waiters, "latency": latency, "largest": largest}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--members", type=int)
    parser.add_argument("--calls", type=int, default=20_000, help="of one command in one round")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("load", choices=LOADS)
    parser.add_argument("jumpgate", nargs="?", default="target/dist/jumpgate")
    options = parser.parse_args()
    # So that the servers end, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    os.environ["JUMPGATE_LIMITS_MEMORY"] = "16GiB"
    random.seed(1)
    os.environ["JUMPGATE_LIMITS_CONNECTIONS"] = "15000"
    LOADS[options.load](options)


if __name__ == "__main__":
    main()
