"""Loads that store little, and make the nodes hold memory for their clients. A node may serve or refuse them."""

import resource
from collections.abc import Callable, Sequence

from tests.drills.small_containers.answers import Kind
from tests.drills.small_containers.callers import Redis
from tests.drills.small_containers.crowd import http_request
from tests.drills.small_containers.load import MIB, Load, content
from tests.drills.small_containers.trial import PATIENCE, Trial

LARGE_BYTES = 4_000_000
# After so many seconds a node disconnects a client that doesn't read.
WRITE_TIMEOUT = 30


class Repeating(Load):
    """Its callers make a number of calls as fast as they can, and then go on slowly."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(trial)
        self.left = {}

    def repeat(self, redis: Redis, count: int, words: Callable[[int], Sequence[object]]) -> None:
        """`words` makes a command from a number that differs with each call."""

        def step() -> int:
            redis.ask(*words(self.left[redis]))
            self.left[redis] -= 1
            return 0 if self.left[redis] > 0 else 1

        self.left[redis] = count
        self.threads.repeat(step)

    def calls_left(self) -> int:
        return sum(max(0, count) for count in self.left.values())

    def wait_for_peak(self) -> None:
        self.trial.wait_until(lambda: not self.calls_left(), f"the calls of {self.name}", self.calls_left)

    def close(self) -> None:
        super().close()
        for redis in self.left:
            redis.close()


class SlowReaders(Load):
    """120 clients at each node ask for values of 4 MB, at both Redis ports and over HTTP, and don't read"""

    name = "slow-readers"

    def prepare(self) -> None:
        for is_main in (False, True):
            redis = Redis(self.trial, "setup", is_main=is_main)
            redis.insist("SET", "wanted", content(0, LARGE_BYTES))
            redis.close()

    def start(self) -> None:
        self.readers, cluster = self.crowd(), self.cluster
        for _ in range(40):
            for node in cluster.present():
                # Two values, because the kernel's buffers may take most of the first.
                self.readers.join(node, cluster.standalone_port(node), b"GET wanted\r\n" * 2, is_slow=True)
                self.readers.join(node, cluster.redis_port(node), b"GET wanted\r\n" * 2, is_slow=True)
                self.readers.join(node, cluster.http_port(node), http_request("GET", "/v1/kv/wanted"), is_slow=True)

    def wait_for_peak(self) -> None:
        self.trial.hold(2)

    def release(self) -> None:
        self.readers.read(may_be_cut=True)


class BlockedClients(Load):
    """250 clients in XREAD BLOCK at one node get one entry of 4 MB, and 50 in BLPOP a job of 100 KB each"""

    name = "blocked-clients"
    JOBS, JOB_BYTES = 50, 100_000

    def prepare(self) -> None:
        # A node that isn't the primary, so that each reply has to travel.
        node = self.cluster.primary() % self.cluster.size + 1
        self.redis = Redis(self.trial, "setup", node - 1)
        self.redis.insist("XADD", "spare-entries", "*", "v", content(0, LARGE_BYTES))
        for number in range(self.JOBS):
            self.redis.insist("RPUSH", "spare-jobs", content(number, self.JOB_BYTES))
        self.readers, self.workers = self.crowd("blocked in XREAD"), self.crowd("blocked in BLPOP")
        for _ in range(250):
            self.readers.join(node, self.cluster.standalone_port(node), b"XREAD BLOCK 0 STREAMS entries 0\r\n")
        for _ in range(self.JOBS):
            self.workers.join(node, self.cluster.standalone_port(node), b"BLPOP large-jobs 0\r\n")

        def all_wait() -> bool:
            blocked = int(self.redis.insist("INFO", "clients").value.split(b"blocked_clients:")[1].split()[0])
            return blocked + sum(crowd.count_answered() for crowd in self.crowds) >= 250 + self.JOBS

        self.trial.wait_until(all_wait, "the clients to block")

    def start(self) -> None:
        # A full node refuses XADD, but lets a stream that it has already take the name.
        if not self.redis.ask("XADD", "entries", "*", "v", content(0, LARGE_BYTES)):
            self.rename("spare-entries", "entries")
        self.rename("spare-jobs", "large-jobs")

    def rename(self, old: str, new: str) -> None:
        def is_done() -> bool:
            return self.redis.insist("EXISTS", old).value == b"0" or self.redis.ask("RENAME", old, new)

        self.trial.wait_until(is_done, "RENAME to be served")

    def wait_for_peak(self) -> None:
        self.workers.read(self.JOB_BYTES, may_be_cut=self.trial.is_crowded)
        # Slow readers may hold the memory for these replies until they are disconnected.
        self.readers.read(LARGE_BYTES, may_be_cut=self.trial.is_crowded, patience=PATIENCE + WRITE_TIMEOUT)
        self.redis.close()


class Subscribers(Repeating):
    """32 subscribers and 32 viewers of the feed at each node don't read, while 320 MiB are published and 80 MB
    written
    """

    name = "subscribers"
    EACH = 32
    WEBSOCKET = (
        "Connection: Upgrade",
        "Upgrade: websocket",
        "Sec-WebSocket-Version: 13",
        f"Sec-WebSocket-Key: {'A' * 22}==",
    )

    def prepare(self) -> None:
        listeners, cluster = self.crowd("subscribing"), self.cluster
        events = http_request("GET", "/v1/feed/sse?values=true")
        websocket = http_request("GET", "/v1/feed?values=true", *self.WEBSOCKET)
        for node in cluster.present():
            for nth in range(self.EACH):
                # A channel for each, because subscribers of one channel may share its messages.
                subscribe = b"%sSUBSCRIBE news%d\r\n" % (b"P" * (nth % 2), nth)
                listeners.join(node, cluster.standalone_port(node), subscribe, is_slow=True)
                listeners.join(node, cluster.http_port(node), websocket if nth % 2 else events, is_slow=True)
        listeners.read(then_close=False)

    def start(self) -> None:
        message, value = content(0, MIB // 2), content(0, LARGE_BYTES)
        for nth in range(2):
            self.repeat(
                Redis(self.trial, "publishers", nth), 320, lambda it: ("PUBLISH", f"news{it % self.EACH}", message)
            )
        self.repeat(Redis(self.trial, "feed's writer", 2, is_main=True), 20, lambda _: ("SET", "viewed", value))


class Scripts(Repeating):
    """24 clients run scripts that build 40 MiB"""

    name = "scripts"
    SCRIPT = "local t = {} for i = 1, 40 do t[i] = string.rep(string.rep(string.char(i), 1024), 1024) end return #t"

    def start(self) -> None:
        for nth in range(24):
            # The scripts of one partition would wait for each other, so each client has its own key.
            redis = Redis(self.trial, self.name, nth, is_main=True)
            self.repeat(redis, 3, lambda _, key=f"script{nth}": ("EVAL", self.SCRIPT, 1, key))


class SlowBodies(Load):
    """70 clients at each node send a value or a file of 4 MB over HTTP, and stop before its last byte"""

    name = "slow-bodies"

    def start(self) -> None:
        self.senders = self.crowd()
        for nth in range(70):
            for node in self.cluster.present():
                path = f"/v1/{'kv' if nth % 7 else 'files'}/slow{node}-{nth}"
                self.senders.join(
                    node, self.cluster.http_port(node), http_request("PUT", path, f"Content-Length: {LARGE_BYTES}")
                )

    def wait_for_peak(self) -> None:
        self.senders.send(content(0, LARGE_BYTES - 1))
        self.trial.hold(0.5)

    def release(self) -> None:
        self.senders.read(may_be_cut=True, is_answer_due=False)


class IdleConnections(Load):
    """6,000 Redis and HTTP clients of one node send one request, and stay"""

    name = "idle-connections"
    COUNT = 6000

    def prepare(self) -> None:
        self.await_gossip()

    def start(self) -> None:
        node, self.idle = self.cluster.primary() % self.cluster.size + 1, self.crowd()
        self.trial.is_crowded = True
        # The other loads need descriptors, too.
        count = min(self.COUNT, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 2000)
        if count < self.COUNT:
            self.trial.note(self.name, Kind.LATE, "the drill may not open so many files", self.COUNT - count)
        for nth in range(count):
            if nth % 3:
                self.idle.join(node, self.cluster.standalone_port(node), b"PING\r\n")
            else:
                self.idle.join(node, self.cluster.http_port(node), http_request("GET", "/v1/db/0/locate/any"))

    def wait_for_peak(self) -> None:
        self.idle.read(then_close=False)
