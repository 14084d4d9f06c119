"""Compares blocking commands between a real redis-server and a cluster.

    python3 -m tests.redis.replies.compare_blocking JUMPGATE [FIRST_SEED [SEEDS]]

Clients of different nodes send blocking commands, and another one writes. The real server says which of them are answered.
The cluster must give those the same replies, let the others wait, and have the same contents.
"""

import random
import re
import sys
import time

from tests.harness.real_redis import side_by_side
from tests.harness.resp import Connection
from tests.redis.replies.compare import OVERLOADED, Difference, Overloaded
from tests.redis.replies.compare_pubsub import without_text

SEEDS = 24
COMMANDS_PER_SEED = 60
WAITERS = 4
# The commands of each family: those that may wait, and writes. @ is a key, ? a value, and # a small number.
# A client that is woken pops a moment later, so no history moves members to a key for which others wait.
FAMILIES = [
    (
        """BLPOP @ 0; BRPOP @ @ 0; BLPOP @ @ 1e3; BLMPOP 0 2 @ @ LEFT COUNT #; BLMPOP 100.5 1 @ RIGHT; BLMOVE @ {t}to LEFT RIGHT 0;
        BRPOPLPUSH @ {t}to 0; BRPOPLPUSH @ {t}text 0; BLPOP {t}text @ 0; BLPOP @ -1; BRPOP @ x; BLMPOP 0 0 @ LEFT; BLMOVE @ @ UP LEFT 0""",
        "LPUSH @ ?; RPUSH @ ? ? ?; RPUSH @ ?; LPOP @; DEL @",
        ["LRANGE", 0, -1],
    ),
    (
        "BZPOPMIN @ 0; BZPOPMAX @ @ 0; BZMPOP 0 2 @ @ MIN COUNT #; BZMPOP 0 1 @ MAX; BZPOPMIN {t}text 0; BZMPOP 0 1 @ LEFT; BZPOPMAX @ -1",
        "ZADD @ # ?; ZADD @ 1.5 a 2 b 3 c; ZINCRBY @ # ?; ZPOPMIN @; DEL @",
        ["ZRANGE", 0, -1, "WITHSCORES"],
    ),
    (
        """XREAD BLOCK 0 STREAMS @ $; XREAD COUNT 1 BLOCK 0 STREAMS {t}a {t}b $ 0-3; XREAD BLOCK 0 STREAMS @ 0-#; XREAD BLOCK -1 STREAMS @ $;
        XREADGROUP GROUP g ? BLOCK 0 STREAMS @ >; XREADGROUP GROUP g ? COUNT 1 NOACK BLOCK 0 STREAMS @ >;
        XREADGROUP GROUP g ? BLOCK 0 STREAMS @ 0""",
        "XADD @ 0-* f ?; XADD @ 0-* g ?; XGROUP CREATE @ g $ MKSTREAM; XACK @ g 0-#",
        ["XRANGE", "-", "+"],
    ),
]


class Client:
    """A connection to each server."""

    def __init__(self, real_port, our_port, protocol):
        self.real, self.ours = Connection(real_port), Connection(our_port)
        self.ids = [it.pipeline([["HELLO", protocol], ["CLIENT", "ID"]])[1].value for it in (self.real, self.ours)]


class Run:
    """One history, from empty servers on."""

    def __init__(self, real, cluster, seed):
        self.random, self.sent = random.Random(seed), []
        port = cluster.redis_port if seed % 4 == 3 else cluster.standalone_port
        self.blocking, self.writes, self.contents = FAMILIES[seed % len(FAMILIES)]
        self.nodes = [Client(real.port, port(node), 2) for node in (1, 2, 3)]
        self.places = [self.random.randrange(3) for _ in range(WAITERS)]
        self.waiters = [Client(real.port, port(1 + place), self.random.choice([2, 3])) for place in self.places]
        self.waiting = set()

    def play(self):
        try:
            self.write(["DEL", "{t}a", "{t}b", "{t}to"], is_compared=False)
            self.write(["SET", "{t}text", "x"])
            for _ in range(COMMANDS_PER_SEED):
                nth = self.random.randrange(WAITERS)
                if self.random.randrange(5) < 2:
                    self.write(self.command(self.writes))
                elif nth not in self.waiting:
                    self.block(nth, self.command(self.blocking))
                elif self.random.randrange(4) == 0:
                    self.unblock(nth, self.random.choice(["TIMEOUT", "ERROR"]))
                self.collect()
            for key in ("{t}a", "{t}b", "{t}to"):
                self.write([self.contents[0], key, *self.contents[1:]])
            for nth in sorted(self.waiting):
                self.unblock(nth, "TIMEOUT")
                self.collect()
            for words in (["MULTI"], *(self.command(self.blocking) for _ in range(8)), ["EXEC"]):
                self.write(words, self.nodes[0])
        finally:
            for client in [*self.nodes, *self.waiters]:
                client.real.close()
                client.ours.close()

    def command(self, commands):
        choices = {"@": ["{t}a", "{t}a", "{t}b"], "?": "abc", "#": "123", "0-#": ["0-1", "0-2", "0-9"]}
        return [self.random.choice(choices.get(word, [word])) for word in self.random.choice(commands.split(";")).split()]

    def write(self, words, client=None, is_compared=True):
        client = client or self.random.choice(self.nodes)
        self.sent.append(" ".join(map(str, words)))
        real, ours = client.real.ask(*words), client.ours.ask(*words)
        if is_compared:
            self.check("the last command", real, ours)

    def block(self, nth, words):
        self.sent.append(f"waiter {nth}: {' '.join(words)}")
        # Both arrive together, so the real server has begun the command when it answers the PING.
        self.waiters[nth].real.send([["PING"], words])
        self.waiters[nth].real.read()
        self.waiters[nth].ours.send([words])
        self.waiting.add(nth)

    def unblock(self, nth, how):
        self.sent.append(f"waiter {nth} is unblocked with {how}")
        node, (real_id, our_id) = self.nodes[self.places[nth]], self.waiters[nth].ids
        self.check("CLIENT UNBLOCK", node.real.ask("CLIENT", "UNBLOCK", real_id, how), node.ours.ask("CLIENT", "UNBLOCK", our_id, how))

    def collect(self):
        """Compares the replies of the waiters that the real server has answered, and waits until the others are blocked."""
        listed = self.nodes[0].real.ask("CLIENT", "LIST").value
        blocked = set(re.findall(rb"^id=(\d+) .* flags=b ", listed, re.MULTILINE))
        for nth in sorted(nth for nth in self.waiting if self.waiters[nth].ids[0] not in blocked):
            self.waiting.remove(nth)
            try:
                self.check(f"waiter {nth}", self.waiters[nth].real.read(), self.waiters[nth].ours.read())
            except TimeoutError:
                self.fail(f"waiter {nth} gets no reply")
        end = time.monotonic() + 10
        while sum(blocked_clients(node.ours) for node in self.nodes) != len(self.waiting):
            if time.monotonic() > end:
                self.fail(f"the waiters {sorted(self.waiting)} should be blocked, and no others")

    def check(self, what, real, ours):
        if OVERLOADED.match(ours.error):
            raise Overloaded(ours)
        if without_text(real) != without_text(ours):
            self.fail(f"The replies differ for {what}\n  redis:    {real}\n  jumpgate: {ours}")

    def fail(self, words):
        raise Difference("  " + "\n  ".join(self.sent) + "\n" + words)


def blocked_clients(connection):
    return int(re.search(rb"blocked_clients:(\d+)", connection.ask("INFO", "clients").value)[1])


def main(program, first=0, seeds=SEEDS):
    with side_by_side(program) as servers:
        for seed in range(int(first), int(first) + int(seeds)):
            # A wake passes on if the machine stands still for 50 ms. So only a difference that comes again counts.
            for left in reversed(range(3)):
                try:
                    Run(*servers, seed).play()
                    break
                except (Difference, Overloaded) as difference:
                    if not left:
                        raise SystemExit(f"Seed {seed}:\n{difference}") from None
                    print(f"seed {seed} begins again: {str(difference).splitlines()[-3:]}", flush=True)
        print(f"{seeds} seeds: blocking commands are answered as by redis-server")


if __name__ == "__main__":
    main(*sys.argv[1:])
