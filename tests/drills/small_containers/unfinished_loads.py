"""Loads in which 5,000 clients connect, and then each stop within a request. A node may serve or refuse them."""

import contextlib
import resource
from typing import ClassVar

from tests.drills.small_containers.callers import Redis
from tests.drills.small_containers.crowd import Crowd, http_request
from tests.drills.small_containers.load import MIB, Load, content
from tests.harness.resp import Connection

WRITE = b"SET result %s\r\n" % (b"x" * 1000)


class Unfinished(Load):
    request, is_http, is_slow, is_burst = b"", False, False, False

    def request_of(self, _nth: int) -> bytes:
        return self.request

    def nodes(self) -> list[int]:
        return [self.cluster.primary()]

    def press(self) -> None:
        """Runs when all have sent their requests."""

    def finish(self, crowd: Crowd) -> None:
        """Runs before the clients leave."""

    def start(self) -> None:
        nodes, crowd = self.nodes(), self.crowd()
        port = self.cluster.http_port if self.is_http else self.cluster.standalone_port
        # The other clients of the drill need descriptors, too.
        for nth in range(min(5000, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 2000)):
            node = nodes[nth % len(nodes)]
            crowd.join(node, port(node), b"", self.is_slow)
        for nth, member in enumerate(crowd.members):
            # At this pace the node takes each request as it comes, and sees no single burst.
            if nth % 100 == 0 and not self.is_burst:
                self.trial.hold(0.02)
            with contextlib.suppress(ConnectionError, BlockingIOError):
                member.socket.send(self.request_of(nth))
        self.press()
        self.trial.hold(2)
        self.finish(crowd)
        crowd.close()


class OpenTransactions(Unfinished):
    """5,000 clients queue 40 KB in a transaction, and send no EXEC"""

    name, request = "open-transactions", b"MULTI\r\n" + WRITE * 40


class BehindBlocked(Unfinished):
    """5,000 clients send 60 KB of commands behind a BLPOP"""

    name, request = "behind-blocked", b"BLPOP nothing 0\r\n" + WRITE * 60


class Waiting(Unfinished):
    """In the end each client gets a job, unless it was refused."""

    def queue_of(self, nth: int) -> str | None:
        raise NotImplementedError

    def finish(self, crowd: Crowd) -> None:
        redis = Redis(self.trial, "setup")
        for nth in range(len(crowd.members)):
            redis.insist("RPUSH", self.queue_of(nth), "job")
        redis.close()
        crowd.read()


class AwaitedKeys(Waiting):
    """5,000 clients wait for 250 queues each"""

    name, request = "awaited-keys", b"BLPOP %s 0\r\n" % b" ".join(b"queue:%d" % nth for nth in range(250))

    def queue_of(self, nth: int) -> str:
        return f"queue:{nth % 250}"


class OwnKeys(Waiting):
    """5,000 clients of the nodes that aren't the primary wait for 40 queues of their own each"""

    name = "own-keys"

    def nodes(self) -> list[int]:
        return sorted(set(self.cluster.nodes) - {self.cluster.primary()})

    def request_of(self, nth: int) -> bytes:
        return b"BLPOP %s 0\r\n" % b" ".join(b"queue:%d:%d" % (nth, key) for key in range(40))

    def queue_of(self, nth: int) -> str:
        return f"queue:{nth}:{nth % 40}"


class LaggingCrowd(Unfinished):
    """5,000 subscribers read nothing of 60 messages of 5 KB"""

    name, request, is_slow = "lagging-crowd", b"SUBSCRIBE news\r\n", True

    def press(self) -> None:
        with contextlib.closing(Connection(self.cluster.standalone_port(self.cluster.primary()))) as publisher:
            for nth in range(60):
                publisher.ask("PUBLISH", "news", content(nth, 5000))
                self.trial.hold(0.05)
        # Cgroups v2 count the sum against the limit.
        usage = self.cluster.groups[self.cluster.primary()].take_usage()
        if usage.anonymous + usage.sockets > self.cluster.limit:
            self.trial.fail(
                f"the node has {usage.anonymous // MIB} MiB, and its sockets have {usage.sockets // MIB} MiB"
            )


class HalfBodies(Unfinished):
    """5,000 HTTP clients send 50 KB of a body of 60 KB"""

    name, is_http = "half-bodies", True
    request = http_request("PUT", "/v1/kv/body", "Content-Length: 60000") + content(0, 50_000)


class BurstOfBodies(Unfinished):
    """5,000 HTTP clients send a body of 60 KB at once, and read no answer"""

    name, is_http, is_burst = "burst-of-bodies", True, True
    request = http_request("PUT", "/v1/kv/body", "Content-Length: 60000") + content(0, 60_000)


class HalfHeaders(Unfinished):
    """5,000 HTTP clients send a cookie of 30 KB, and not the end of the headers"""

    name, is_http = "half-headers", True
    request = http_request("GET", "/v1/kv/key", "Cookie: " + "x" * 30_000)[:-4]


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """A frame of HTTP/2."""
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


class HalfStreams(Unfinished):
    """5,000 HTTP/2 clients send 48 KB of a body, and not its end"""

    name, is_http = "half-streams", True
    DATA, HEADERS, SETTINGS, END_HEADERS = 0, 1, 4, 4
    FIELDS: ClassVar = {b":method": b"PUT", b":scheme": b"http", b":authority": b"127.0.0.1", b":path": b"/v1/kv/body"}
    LITERALS = b"".join(bytes([0, len(name), *name, len(value), *value]) for name, value in FIELDS.items())
    request = (
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"") + frame(HEADERS, END_HEADERS, 1, LITERALS)
    )
    request += frame(DATA, 0, 1, content(0, 16_000)) * 3


UNFINISHED = [OpenTransactions, BehindBlocked, AwaitedKeys, OwnKeys, LaggingCrowd]
UNFINISHED += [HalfBodies, BurstOfBodies, HalfHeaders, HalfStreams]
