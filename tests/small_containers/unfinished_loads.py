"""Loads in which 5,000 clients connect, and then each stop within a request. A node may serve or refuse them."""

import contextlib
import resource

from crowd import http_request
from load import Load, content

WRITE = b"SET result %s\r\n" % (b"x" * 1000)


class Unfinished(Load):
    request, is_http = b"", False

    def start(self):
        node, crowd = self.cluster.primary(), self.crowd()
        port = (self.cluster.http_port if self.is_http else self.cluster.standalone_port)(node)
        # The other clients of the drill need descriptors, too.
        for _ in range(min(5000, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 2000)):
            crowd.join(node, port, b"")
        for nth, member in enumerate(crowd.members):
            # At this pace the node takes each request as it comes, and sees no single burst.
            if nth % 100 == 0:
                self.trial.hold(0.02)
            with contextlib.suppress(ConnectionError, BlockingIOError):
                member.socket.send(self.request)
        self.trial.hold(2)
        crowd.close()


class OpenTransactions(Unfinished):
    """5,000 clients queue 40 KB in a transaction, and send no EXEC"""

    name, request = "open-transactions", b"MULTI\r\n" + WRITE * 40


class BehindBlocked(Unfinished):
    """5,000 clients send 60 KB of commands behind a BLPOP"""

    name, request = "behind-blocked", b"BLPOP nothing 0\r\n" + WRITE * 60


class AwaitedKeys(Unfinished):
    """5,000 clients wait for 250 queues each"""

    name, request = "awaited-keys", b"BLPOP %s 0\r\n" % b" ".join(b"queue:%d" % nth for nth in range(250))


class HalfBodies(Unfinished):
    """5,000 HTTP clients send 50 KB of a body of 60 KB"""

    name, is_http = "half-bodies", True
    request = http_request("PUT", "/v1/kv/body", "Content-Length: 60000") + content(0, 50_000)


class HalfHeaders(Unfinished):
    """5,000 HTTP clients send a cookie of 30 KB, and not the end of the headers"""

    name, is_http = "half-headers", True
    request = http_request("GET", "/v1/kv/key", "Cookie: " + "x" * 30_000)[:-4]


UNFINISHED = [OpenTransactions, BehindBlocked, AwaitedKeys, HalfBodies, HalfHeaders]
