"""Compares publish and subscribe, and keyspace notifications, between a real redis-server and a cluster.

    python3 -m tests.redis.replies.compare_pubsub JUMPGATE [FIRST_SEED [SEEDS]]

Clients of different nodes subscribe, publish and write at random. After each command a marker is published, and every
subscriber reads up to it. So all that a command has caused is compared, without a pause.
"""

import random
import sys
import time

from tests.harness.real_redis import side_by_side
from tests.harness.resp import Connection, Reply, to_bytes
from tests.redis.replies.compare import OVERLOADED, Difference, Overloaded, line

SEEDS = 14
COMMANDS_PER_SEED = 120
CHANNELS = [b"a", b"ab", b"b", b"", b"\xff\0", b"__keyspace@0__:k", b"__keyevent@0__:del", b"__keyevent@1__:set"]
PATTERNS = [b"*", b"a*", b"?", b"[^a]*", b"a\\b", b"__key*", b"__keyspace@?__:*", b"__keyevent@0__:*e*"]
FLAGS = ["AKE", "AKE", "KEg$lshzt", "KA", "Eg$", "KElshzt", "", "Ex"]
MARKER = b"marker"
# The writes of each family. A word in lower case is a key; @ is any key, ? a value, and # a small number.
WRITES = [
    """SET k ?; SET k ? EX 100; SET k ? NX; SET k ? XX KEEPTTL; SETEX k 100 ?; SETNX k ?; GETSET k ?; MSET k ? j ?; MSETNX k ? j ?;
    APPEND k ?; SETRANGE k # ?; INCR k; DECRBY j #; INCRBYFLOAT j 0.5; GETDEL k; GETEX k PERSIST; GETEX k EX 200; GETEX k EXAT 1""",
    "SETBIT k # 1; SETBIT k 9 0; BITOP OR j k; BITOP AND j n; BITFIELD k INCRBY u4 # 1; PFADD p ?; PFADD q; PFMERGE q p",
    """LPUSH k ? ?; RPUSH k ? ?; LPUSHX k ?; RPUSHX j ?; LPOP k; RPOP k #; LSET k # ?; LINSERT k BEFORE ? ?; LREM k # ?; LTRIM k # #;
    LMOVE k j LEFT RIGHT; RPOPLPUSH j k; LMOVE k k RIGHT LEFT; LMPOP 2 j k LEFT COUNT 2; SORT k ALPHA STORE j; SORT n STORE j""",
    "HSET k ? ?; HMSET k ? ?; HSETNX k ? ?; HDEL k ? ?; HINCRBY k ? #; HINCRBYFLOAT k ? 0.5",
    """SADD k ? ?; SADD j ?; SREM k ? ?; SADD q 1; SPOP q; SMOVE k j ?; SMOVE k k ?; SINTERSTORE n k j; SUNIONSTORE j k n; SDIFFSTORE n k j""",
    """ZADD k 1 ? 2 ?; ZADD k # ?; ZADD j XX CH # ?; ZADD k INCR # ?; ZINCRBY j # ?; ZREM k ? ?; ZPOPMIN k; ZPOPMAX j #; ZMPOP 2 j k MIN;
    ZREMRANGEBYRANK k # #; ZREMRANGEBYSCORE k # #; ZREMRANGEBYLEX j - +; ZUNIONSTORE j 2 k n; ZINTERSTORE n 2 k j; ZDIFFSTORE n 2 k j;
    ZRANGESTORE j k # #""",
    """XADD k 0-* f ?; XADD k MAXLEN # 0-* f ?; XTRIM k MAXLEN #; XDEL k 0-1 0-2; XSETID k 0-50; XGROUP CREATE k g 0 MKSTREAM;
    XGROUP SETID k g 0; XGROUP DESTROY k g; XGROUP CREATECONSUMER k g ?; XGROUP DELCONSUMER k g ?; XACK k g 0-1""",
]
# Before 7.2, Redis creates no consumer for a command that gets no entry.
STREAM_WRITES_OF_7_2 = "; XREADGROUP GROUP g ? COUNT 1 STREAMS k >; XCLAIM k g ? 0 0-1 JUSTID"
ON_KEYS = "DEL @ @; UNLINK @; EXPIRE @ 100; EXPIRE @ -1; EXPIRE @ 100 NX; PERSIST @; RENAME @ @; RENAMENX @ @; COPY k j; COPY j k REPLACE"


class Client:
    """A connection to each server."""

    def __init__(self, real_port, our_port, protocol):
        self.connections, self.protocol = [Connection(real_port), Connection(our_port)], protocol
        for connection in self.connections:
            connection.ask("HELLO", protocol)

    def ask(self, *commands):
        real, ours = (connection.pipeline(commands) for connection in self.connections)
        if any(OVERLOADED.match(reply.error) for reply in ours):
            raise Overloaded(ours)
        return real, ours

    def change(self, words):
        """Sends a command that may have many replies, and returns them."""
        return [read_until(it, [words, ["PING", MARKER]]) for it in self.connections]

    def messages(self):
        return [in_order(read_until(connection, [])) for connection in self.connections]


def read_until(connection, commands):
    """Sends the commands, and returns all replies before the marker."""
    connection.send(commands)
    replies = []
    while True:
        reply = connection.read()
        parts = [part.value for part in reply.value] if isinstance(reply.value, list) else [reply.value]
        if parts in ([MARKER], [b"pong", MARKER], [b"smessage", MARKER, MARKER]):
            return replies
        replies.append(reply)


def in_order(messages):
    """The messages of each subscription. Redis tries the patterns of one message in any order."""
    return sorted(messages, key=lambda message: (message.value[0].value, message.value[1].value))


def essence(words, replies):
    """Replies without what may differ: the text of errors, and the order of sets."""
    if len(words) == 1 and words[0].endswith(b"UNSUBSCRIBE"):
        return sorted(repr(reply.value[:2]) for reply in replies), [reply.value[2] for reply in replies]
    if words[0] == b"PUBSUB" and words[1].endswith(b"CHANNELS") and not replies[0].error:
        return sorted(replies[0].value)
    return [without_text(reply) for reply in replies]


def without_text(reply):
    if isinstance(reply.value, list):
        return Reply(reply.kind, [without_text(part) for part in reply.value])
    return Reply("-", reply.value.split()[0]) if reply.error else reply


class Run:
    """One history, from empty servers on."""

    def __init__(self, real, cluster, seed):
        self.random, self.sent = random.Random(seed), []
        self.writes = WRITES[seed % len(WRITES)]
        if "XADD" in self.writes and real.version >= (7, 2):
            self.writes += STREAM_WRITES_OF_7_2
        client = lambda node, protocol: Client(real.port, cluster.standalone_port(node), protocol)
        self.subscribers = [client(self.random.randint(1, 3), protocol) for protocol in (2, 3)]
        self.writer = client(self.random.randint(1, 3), self.random.choice([2, 3]))
        self.nodes = [client(node, 2) for node in (1, 2, 3)]

    def play(self):
        try:
            self.writer.ask(["FLUSHALL"], ["SELECT", self.random.choice([0, 0, 1])])
            flags = self.random.choice(FLAGS)
            for node in self.nodes:
                self.check([b"CONFIG"], *node.ask(["CONFIG", "SET", "notify-keyspace-events", flags], ["CONFIG", "GET", "notify*"]))
            self.sent.append(f"with the flags {flags!r}")
            for subscriber in self.subscribers:
                subscriber.change(["SSUBSCRIBE", MARKER])
            self.subscribers[0].change(["PSUBSCRIBE", "__key*__:*"])
            self.await_counts()
            for _ in range(COMMANDS_PER_SEED):
                self.random.choice([self.subscribe, self.write, self.write, self.write])()
        finally:
            for client in [*self.subscribers, self.writer, *self.nodes]:
                for connection in client.connections:
                    connection.close()

    def subscribe(self):
        nth, kind = self.random.randrange(2), self.random.choice(["", "P", "P", "S"])
        name = kind + self.random.choice(["SUBSCRIBE", "SUBSCRIBE", "UNSUBSCRIBE"])
        names = self.random.choices(PATTERNS if kind == "P" else CHANNELS, k=self.random.choice([0, 1, 1, 2, 3]))
        words = [name.encode(), *names]
        self.sent.append(f"subscriber {nth}: {line(words)}")
        self.check(words, *self.subscribers[nth].change(words))
        self.check([b"SSUBSCRIBE"], *self.subscribers[nth].change(["SSUBSCRIBE", MARKER]))
        self.await_counts()

    def await_counts(self):
        """Other nodes hear of a subscription a moment later."""
        pattern, end = self.random.choice(PATTERNS), time.monotonic() + 10
        queries = [["NUMSUB", *CHANNELS], ["SHARDNUMSUB", *CHANNELS], ["NUMPAT"], ["CHANNELS", pattern], ["SHARDCHANNELS"]]
        for node in self.nodes:
            for words in ([b"PUBSUB", *map(to_bytes, query)] for query in queries):
                while True:
                    real, ours = node.ask(words)
                    if essence(words, real) == essence(words, ours) or time.monotonic() > end:
                        break
                self.check(words, real, ours)
        # The node that executes the script is among them, so it has heard of all.
        words = [b"PUBSUB", *map(to_bytes, self.random.choice(queries))]
        self.check(words, *self.writer.ask([b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *words]))

    def write(self):
        commands = [self.command() for _ in range(self.random.choice([1, 1, 3]))]
        form = self.random.choice(["pipeline", "pipeline", "MULTI", "EVAL"])
        if form == "MULTI":
            commands = [[b"MULTI"], *commands, [b"EXEC"]]
        elif form == "EVAL":
            commands = [[b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0", *words] for words in commands]
        self.sent.append(" | ".join(map(line, commands)))
        self.check(commands[0], *self.writer.ask(*commands))
        self.writer.ask(["SPUBLISH", MARKER, MARKER])
        for subscriber in self.subscribers:
            self.check([b"messages"], *subscriber.messages())

    def command(self):
        if self.random.randrange(4) == 0:
            return [self.random.choice([b"PUBLISH", b"PUBLISH", b"SPUBLISH"]), *self.random.choices(CHANNELS, k=2)]
        choices = {"@": "kjn", "?": "12x", "#": "012"}
        words = self.random.choice((ON_KEYS if self.random.randrange(5) == 0 else self.writes).split(";")).split()
        return [self.random.choice(choices.get(word, [word])).encode() for word in words]

    def check(self, words, real, ours):
        if essence(words, real) != essence(words, ours):
            history = "\n  ".join(self.sent)
            raise Difference(f"  {history}\nThe replies differ for {line(words)}\n  redis:    {real}\n  jumpgate: {ours}")


def main(program, first=0, seeds=SEEDS):
    with side_by_side(program) as servers:
        for seed in range(int(first), int(first) + int(seeds)):
            for left in reversed(range(5)):
                try:
                    Run(*servers, seed).play()
                    break
                except Difference as difference:
                    raise SystemExit(f"Seed {seed}:\n{difference}") from None
                except Overloaded:
                    if not left:
                        raise
        print(f"{seeds} seeds: messages and keyspace notifications are those of redis-server")


if __name__ == "__main__":
    main(*sys.argv[1:])
