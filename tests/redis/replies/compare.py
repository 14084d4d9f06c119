"""Sends seeded random histories to a real redis-server and to a cluster, and compares the replies and the contents.

    python3 -m tests.redis.replies.compare JUMPGATE [FIRST_SEED [SEEDS]]

The real server is the first `redis-server` on the PATH: Redis 7.0, or Redis or Valkey 7.2.
A difference is shown with its seed and a short history. Those that are deliberate are in differences.py.
"""

import itertools
import re
import sys
import time

from tests.harness.real_redis import side_by_side
from tests.harness.resp import Connection, Reply, show, to_bytes
from tests.redis.replies import differences, examples
from tests.redis.replies.families import BY_TYPE, LOOSE_REPLIES
from tests.redis.replies.random_histories import Call, Histories, Pipeline, Setup

SEEDS = 224
# Commands whose replies describe the server or the connection. tests/servers/redis has their tests.
NOT_COMPARED = "asking auth cluster function info latency monitor quit readonly readwrite role slowlog time wait"
# They describe the journal: tests/processes/journal.rs tries them.
NOT_COMPARED += " bgrewriteaof bgsave lastsave waitaof"
# Payloads differ from server to server: round_trip.py compares what they restore.
NOT_COMPARED += " dump restore restore-asking"
# compare_newer.py has these.
NOT_COMPARED += " acl fcall fcall_ro geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch"
NOT_COMPARED += " geosearchstore hexpire hexpireat hexpiretime hgetdel hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl"
NOT_COMPARED += " digest increx msetex xackdel xdelex"
# redis_server/saves.py compares these.
NOT_COMPARED += " replconf save shutdown sync"
# compare_pubsub.py has these.
NOT_COMPARED += " psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe"
# compare_blocking.py has these.
NOT_COMPARED += " blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin"
# The contents are compared after so many episodes.
CONTENTS_EVERY = 10
# The longest search for a shorter history, in seconds.
SHRINKING = 30
# The units of replies that depend on the clock, in milliseconds.
TIMED = {b"TTL": 1000, b"PTTL": 1, b"EXPIRETIME": 1000, b"PEXPIRETIME": 1}
# What a cluster answers if its machine stands still.
OVERLOADED = re.compile("UNAVAILABLE|UNKNOWN|ERR (the command took too long|Error running script: it took longer)")
SAVE = """local records = {}
for nth, key in ipairs(redis.call('keys', '*')) do records[nth] = {key, redis.call('dump', key)} end
return records"""
QUEUED = Reply("+", b"QUEUED")

# The commands that both servers have executed without an error.
answered = set()


class Difference(Exception):
    pass


class Overloaded(Exception):
    pass


class Client:
    """A connection to each server."""

    def __init__(self, real_port, our_port):
        self.real, self.ours = Connection(real_port), Connection(our_port)
        # The calls since MULTI.
        self.queued = []


class Run:
    """One history, from empty servers on."""

    def __init__(self, real, cluster, setup):
        port = cluster.standalone_port if setup.mode == "standalone" else cluster.redis_port
        self.mode, self.databases = setup.mode, [0, 1, 15] if setup.mode == "standalone" else [0]
        *self.clients, self.observer = [
            Client(real.port, port(node)) for node in [*setup.nodes, 1 + setup.nodes[0] % 3]
        ]
        self.protocols, self.slowest = setup.protocols, 0

    def play(self, history):
        try:
            self.send(self.observer, [Call([b"FLUSHALL"])])
            for client, protocol in zip(self.clients, self.protocols):
                self.send(client, [Call([b"HELLO", b"%d" % protocol])])
            for nth, episode in enumerate(history, 1):
                for pipeline in episode:
                    self.send(self.clients[pipeline.client], pipeline.calls)
                    time.sleep(pipeline.pause)
                if nth % CONTENTS_EVERY == 0 or nth == len(history):
                    self.compare_contents()
        finally:
            for client in [*self.clients, self.observer]:
                client.real.close()
                client.ours.close()

    def send(self, client, calls):
        begun = time.monotonic()
        ours = client.ours.pipeline([call.words for call in calls])
        for call, reply in zip(calls, ours):
            if (
                OVERLOADED.match(reply.error)
                or reply.kind == "*"
                and any(OVERLOADED.match(it.error) for it in reply.value or [])
            ):
                raise Overloaded(f"{line(call.words[:2]):.40}: {reply}")
        real = [self.ask_real(client, call, reply) for call, reply in zip(calls, ours)]
        self.slowest = max(self.slowest, time.monotonic() - begun)
        for call, (real_reply, queued), our_reply in zip(calls, real, ours):
            pairs = [(call, real_reply, our_reply)]
            if (
                queued
                and real_reply.kind == our_reply.kind == "*"
                and len(real_reply.value or []) == len(our_reply.value or []) > 0
            ):
                pairs = zip(queued, real_reply.value, our_reply.value)
            for inner, theirs, own in pairs:
                if way := LOOSE_REPLIES.get(inner.words[0]):
                    theirs, own = way.essence(theirs), way.essence(own)
                if not self.agree(client, inner, theirs, own):
                    raise Difference(f"{line(inner.words)}\n{contrast(theirs, own)}")
                if not own.error and own != QUEUED:
                    answered.add(inner.words[0].decode().lower())
        return ours

    def ask_real(self, client, call, ours):
        """The real server's reply, and for EXEC the calls that it is for."""
        if call.stand_in is differences.UNDONE:
            return self.ask_and_undo(client.real, call.words), None
        if (
            client.queued
            and ours.error
            and self.mode != "standalone"
            and call.words[0] not in (b"MULTI", b"WATCH", b"EXEC")
        ):
            if differences.refuses_transaction(self.mode, self.ask_aside(call.words), ours):
                client.real.ask("NOSUCH")
                return ours, None
        reply, queued = client.real.ask(*(call.stand_in or call.words)), client.queued
        if reply == QUEUED or call.words == [b"MULTI"] and not reply.error:
            queued.append(call)
        elif call.words[0] in (b"EXEC", b"DISCARD", b"RESET"):
            client.queued = []
            return reply, queued[1:]
        return reply, None

    def ask_aside(self, words):
        """The real server's reply in a database that no history uses, where the key exists."""
        commands = [["SELECT", 9], ["SET", words[1] if words[1:] else "", 1], words, ["SELECT", 0]]
        return self.observer.real.pipeline(commands)[2]

    def ask_and_undo(self, real, words):
        records = [[part.value for part in record.value] for record in real.ask("EVAL", SAVE, 0).value]
        # Lua would round the far ones.
        *ends, reply = real.pipeline([*(["PEXPIRETIME", key] for key, _ in records), words])
        if re.search(r" script: \w{40}, on @", reply.error):
            saved = [(*record, max(int(end.value), 0)) for record, end in zip(records, ends) if end.value != b"-2"]
            real.pipeline([["FLUSHDB"], *(["RESTORE", key, end, value, "ABSTTL"] for key, value, end in saved)])
        return reply

    def agree(self, client, call, real, ours):
        name = call.words[0]
        if call.stand_in and real.error and call.stand_in is not differences.UNDONE:
            real, ours = (Reply(it.kind, re.sub(r"\b\w{40}\b", "", it.error).encode("latin-1")) for it in (real, ours))
        if real.kind == ours.kind and real.value and ours.value:
            if name in TIMED and real.kind == ":" and int(real.value) > 0 < int(ours.value):
                return self.is_same_time(name, int(real.value), int(ours.value))
            if name in (b"KEYS", b"SCAN") and real.kind == "*":
                real, ours = in_order(name, real), in_order(name, ours)
            if name == b"HELLO" and not real.error:
                # The names of its fields, and the protocol.
                return real.value[::2] + real.value[5:6] == ours.value[::2] + ours.value[5:6]
        if name == b"RANDOMKEY" and real.kind == ours.kind == "$" and real.value is not None:
            return ours.value is not None and client.real.ask("EXISTS", ours.value) == (":", b"1")
        return self.is_same(real, ours, name.startswith(b"EVAL")) or differences.is_deliberate(call.words, real, ours)

    def is_same(self, real, ours, is_script):
        if real == ours:
            return True
        if real.kind == ours.kind and isinstance(real.value, list) and isinstance(ours.value, list):
            return len(real.value) == len(ours.value) and all(
                self.is_same(*pair, is_script) for pair in zip(real.value, ours.value)
            )
        return (
            differences.is_same_line(real, ours)
            or differences.is_same_double(real, ours)
            or (is_script and differences.is_saturated(self.mode, real, ours))
        )

    def is_same_time(self, name, real, ours):
        """The servers get a command at different moments: when it sets the time, and when it reads it."""
        unit = TIMED[name]
        return abs(real - ours) * unit <= unit + 100 + 2000 * self.slowest

    def compare_contents(self):
        for database in self.databases:
            first = [Call([b"SELECT", b"%d" % database]), Call([b"KEYS", b"*"]), Call([b"DBSIZE"])]
            keys = sorted(key.value for key in self.send(self.observer, first)[1].value)
            for key, kind in zip(keys, self.send(self.observer, [Call([b"TYPE", key]) for key in keys])):
                self.compare_key(key, BY_TYPE.get(kind.value))
            if (scanned := sorted({key for (key,) in self.scan(["SCAN"], 2, 1)})) != keys:
                raise Difference(f"SCAN in pages lists {line(scanned)}, not {line(keys)}")

    def compare_key(self, key, family):
        name, *rest = map(to_bytes, family.CONTENTS if family else ["GET"])
        contents, _ = self.send(self.observer, [Call([name, key, *rest]), Call([b"PEXPIRETIME", key])])
        if family and family.SCAN:
            (name, width), elements = family.SCAN, [element.value for element in contents.value]
            members = set(zip(*[iter(elements)] * width))
            if wrong := members ^ self.scan([name, key], 1 + len(members) // 5, width):
                raise Difference(f"{name} {show(key)} in pages\n  misses or invents {line(min(wrong))}")

    def scan(self, words, count, width):
        """What the cluster lists in pages, in groups of `width` elements."""
        cursor, scanned = b"0", set()
        while cursor:
            cursor, page = (part.value for part in self.observer.ours.ask(*words, cursor, "COUNT", count).value)
            cursor = cursor != b"0" and cursor
            scanned |= set(zip(*[(element.value for element in page)] * width))
        return scanned


def line(words):
    """A command, without the middle of a long one."""
    if len(words) > 60:
        return f"{line(words[:12])} ...{len(words)} words... {line(words[-4:])}"
    return " ".join(map(show, words))


def contrast(real, ours):
    """Two replies. Of long lists, only the first element that differs."""
    if real.kind == ours.kind and isinstance(real.value, list) and isinstance(ours.value, list) and len(f"{real}{ours}") > 600:
        for nth, pair in enumerate(zip(real.value, ours.value)):
            if pair[0] != pair[1]:
                return f"  element {nth} of {len(real.value)} and {len(ours.value)}\n{contrast(*pair)}"
        return f"  redis has {len(real.value)} elements, and jumpgate {len(ours.value)}"
    return f"  redis:    {real!r:.2000}\n  jumpgate: {ours!r:.2000}"


def in_order(name, reply):
    if name == b"KEYS":
        return Reply("*", sorted(reply.value))
    return Reply("*", [reply.value[0], in_order(b"KEYS", reply.value[1])])


def attempt(servers, setup, history):
    """The first difference, or None. A history begins again if the machine was too busy for it."""
    for left in reversed(range(5)):
        try:
            return Run(*servers, setup).play(history)
        except Difference as difference:
            return str(difference)
        except Overloaded as replies:
            print(f"the cluster is overloaded: {replies}"[:300], flush=True)
            if not left:
                raise
            time.sleep(2)


def shorter_histories(history):
    """The history without some episodes, or without one call. Calls that others rely on stay."""
    size = len(history) // 2
    while size:
        yield from (history[:at] + history[at + size :] for at in reversed(range(0, len(history), size)))
        size //= 2
    for nth, episode in enumerate(history):
        for at, pipeline in enumerate(episode):
            for place, call in enumerate(pipeline.calls):
                if call.words[0] not in (b"MULTI", b"EXEC", b"DISCARD", b"SCRIPT"):
                    less = pipeline._replace(calls=pipeline.calls[:place] + pipeline.calls[place + 1 :])
                    yield [*history[:nth], [*episode[:at], less, *episode[at + 1 :]], *history[nth + 1 :]]


def report(servers, setup, history, difference):
    """Shows a short history with the same difference."""
    end, command = time.monotonic() + SHRINKING, difference.splitlines()[0]
    while True:
        for shorter in shorter_histories(history):
            found = time.monotonic() < end and attempt(servers, setup, shorter)
            if found and found.splitlines()[0] == command:
                history, difference = shorter, found
                break
        else:
            break
    print(f"{setup}. Each line is one client's pipeline:")
    for pipeline in (pipeline for episode in history for pipeline in episode if pipeline.calls):
        print(f"  {pipeline.client}:", " | ".join(line(call.words) for call in pipeline.calls))
    print(f"The replies differ for {difference}")


def main(program, first=0, seeds=SEEDS):
    with side_by_side(program) as servers:
        cases = [
            (
                f"The examples, {mode}",
                Setup(mode, [3, 1], [protocol] * 2),
                [[Pipeline(0, [Call(words)]) for words in line] for line in examples.lines(mode)],
            )
            for mode in ("standalone", "untagged")
            for protocol in (2, 3)
        ]
        count, numbers = 0, range(int(first), int(first) + int(seeds))
        for name, setup, history in itertools.chain(cases, (seeded(seed, servers[0].version) for seed in numbers)):
            if difference := attempt(servers, setup, history):
                print(f"{name}:", flush=True)
                report(servers, setup, history, difference)
                raise SystemExit(1)
            count += sum(len(pipeline.calls) for episode in history for pipeline in episode)
        if len(numbers) >= SEEDS:
            check_coverage(servers[1])
        print(f"{seeds} seeds: {count} commands are answered as by redis-server")


def check_coverage(cluster):
    names = {name.value.decode() for name in Connection(cluster.standalone_port(1)).ask("COMMAND", "LIST").value}
    if missing := names - answered - set(NOT_COMPARED.split()):
        raise SystemExit(f"No history has executed {', '.join(sorted(missing))}. Add them to tests/redis/replies/families.")


def seeded(seed, real_version):
    histories = Histories(seed, real_version)
    return f"Seed {seed}", histories.setup, histories.history()


if __name__ == "__main__":
    main(*sys.argv[1:])
