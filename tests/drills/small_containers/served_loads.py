"""Loads that need much of a container, and that nodes with little data must serve without a refusal, unless a load says
otherwise.
"""

import concurrent.futures
import contextlib
import resource
import subprocess
import time
from collections.abc import Sequence

from tests.drills.small_containers.answers import Kind
from tests.drills.small_containers.crowd import Crowd, http_request
from tests.drills.small_containers.load import MIB, Load, content
from tests.drills.small_containers.trial import PATIENCE
from tests.drills.small_containers.unfinished_loads import HalfHeaders
from tests.harness.resp import Connection, Reply

# Less than the time for which a command waits for memory that is in use.
AT_ONCE = 4


class Served(Load):
    def connect(self, node: int, port: int | None = None) -> contextlib.closing[Connection]:
        connection = Connection(port or self.cluster.standalone_port(node))
        connection.socket.settimeout(PATIENCE)
        return contextlib.closing(connection)

    def expect(self, node: int, what: str, commands: Sequence[Sequence[object]]) -> list[Reply]:
        """Sends all commands before it reads. Returns the replies."""
        try:
            with self.connect(node) as connection:
                connection.send(commands)
                replies = [connection.read() for _ in commands]
        except OSError as error:
            self.trial.fail(f"{what} at n{node}: {error!r}")
            return []
        if errors := [reply.error for reply in replies if reply.error]:
            self.trial.fail(f"{what} at n{node}: {errors[0]}")
        return replies

    def fill(self, job_bytes: int, database: int = 0) -> None:
        """Pushes jobs into the database until one is refused."""
        with self.connect(self.cluster.primary()) as connection:
            connection.ask("SELECT", database)
            jobs = [content(0, job_bytes)] * (MIB // 16 // job_bytes)
            while not any(
                reply.error.startswith("OOM") for reply in connection.pipeline([("RPUSH", "full", *jobs)] * 16)
            ):
                self.trial.check()


class Pipelines(Served):
    """8 clients at once send 60,000 GETs each, with 30 MB of replies, before they read"""

    name = "pipelines"

    def start(self) -> None:
        # Long keys, so that the kernel's buffers can't take all commands.
        node, key = self.cluster.primary(), "k" * 200
        self.expect(node, "SET", [("SET", key, content(0, 500))])
        with concurrent.futures.ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda _: self.expect(node, "a pipeline", [("GET", key)] * 60_000), range(8)))


class LongReplies(Served):
    """HGETALL of 28 MB and XRANGE of 40 MB, at each node"""

    name, needs_new_nodes = "long-replies", True

    def start(self) -> None:
        self.expect(
            self.cluster.primary(), "HSET", [("HSET", "hash", nth, content(nth, 1000)) for nth in range(28_000)]
        )
        for node in self.cluster.present():
            self.expect(node, "HGETALL", [("HGETALL", "hash")])
        entries = [("XADD", "stream", "*", "v", content(nth, 1000)) for nth in range(40_000)]
        self.expect(self.cluster.primary(), "XADD", [("DEL", "hash"), *entries])
        for node in self.cluster.present():
            self.trial.hold(1)
            self.expect(node, "XRANGE", [("XRANGE", "stream", "-", "+")])


class TooLongReply(Served):
    """LRANGE of a list that takes 40 % of the container is answered, or refused at once as too long"""

    name = "too-long-reply"

    def start(self) -> None:
        job = content(0, MIB // 16)
        # The allocator rounds these jobs up to twice their size. The second list gets the pages that the first has
        # used.
        for _ in range(2):
            self.expect(self.cluster.primary(), "DEL", [("DEL", "long")])
            self.trial.hold(1)
            for _ in range(self.cluster.limit * 4 // 10 // MIB):
                self.expect(self.cluster.primary(), "RPUSH", [("RPUSH", "long", *[job] * 16)])
        for node in self.cluster.present():
            with self.connect(node) as connection:
                began, error = time.monotonic(), connection.pipeline([("LRANGE", "long", 0, -1)])[0].error
            if error and (not error.startswith("ERR") or time.monotonic() - began > AT_ONCE):
                self.trial.fail(f"LRANGE at n{node}, after {time.monotonic() - began:.1f} s: {error}")


class BesideData(Served):
    """Beside 100 MB of data: MGET of 24 MB, and MSET and SREM of 12 MB, at each node"""

    name, needs_new_nodes = "beside-data", True

    def start(self) -> None:
        keys = [f"key{nth}" for nth in range(100_000)]
        for first in range(0, len(keys), 1000):
            self.expect(
                self.cluster.primary(), "SET", [("SET", key, content(0, 1000)) for key in keys[first : first + 1000]]
            )
        mset = ("MSET", *(word for key in keys[:12_000] for word in (key, content(1, 1000))))
        srem = ("SREM", "set", *(content(nth, 1000) for nth in range(12_000)))
        for command in (("MGET", *keys[:24_000]), mset, srem):
            for node in self.cluster.present():
                self.trial.hold(1)
                self.expect(node, command[0], [command])


class FullReceiver(Served):
    """Four clients read 38 MB each through a backup that waiting clients and another database fill;
    they may be refused
    """

    name = "full-receiver"
    # The jobs of 10 KB in each list, the number of its primaries, and the waiting clients.
    JOBS, PRIMARIES, WAITING = 3800, 1, 2000

    def start(self) -> None:
        owners, crowd = {database: self.cluster.owners(database) for database in range(16)}, self.crowd()
        primary, backup, *_ = owners[0]
        filled = next(it for it in owners if backup in owners[it] and primary not in owners[it])
        read = [0, next(it for it in owners if backup not in owners[it] and primary != owners[it][0])][: self.PRIMARIES]
        for database in read:
            pushes = [("RPUSH", "long", *[content(0, 10_000)] * 50)] * (self.JOBS // 50)
            self.expect(primary, "RPUSH", [("SELECT", database), *pushes])
        self.await_gossip()
        with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor(4) as threads:
            readers = [stack.enter_context(self.connect(backup)) for _ in range(4)]
            for nth in range(self.WAITING):
                crowd.join(backup, self.cluster.standalone_port(backup), b"BLPOP nothing%d 0\r\n" % nth)
            self.fill(1000, filled)
            list(threads.map(self.read, readers, read * len(readers)))

    def read(self, reader: Connection, database: int) -> None:
        try:
            if error := reader.pipeline([("SELECT", database), ("LRANGE", "long", 0, -1)])[1].error:
                self.trial.note_error(self.name, error)
        except ConnectionError:
            # The node needs the memory of its connections, or the gauge tells of its death.
            self.trial.note(self.name, Kind.CUT, "disconnected")


class TwoSenders(FullReceiver):
    """The same with lists of 16 MB at two primaries"""

    name = "two-senders"
    JOBS, PRIMARIES, WAITING = 1600, 2, 3500


class Transactions(Served):
    """MULTI with 100,000 GETs, and five times with 50 MB of SETs, each right after its keys were deleted"""

    name = "transactions"

    def start(self) -> None:
        primary = self.cluster.primary()
        for node in (primary, primary % self.cluster.size + 1):
            self.expect(
                node, "MULTI with GETs", [("MULTI",), *(("GET", f"key{nth}") for nth in range(100_000)), ("EXEC",)]
            )
        sets = [("SET", f"key{nth}", content(nth, 10_000)) for nth in range(5000)]
        # The nodes still have the pages of the last round.
        for node in [primary] * 3 + [primary % self.cluster.size + 1] * 2:
            self.expect(primary, "DEL", [("DEL", *(key for _, key, _ in sets))])
            self.expect(node, "MULTI with SETs", [("MULTI",), *sets, ("EXEC",)])


class Overwrites(Served):
    """A MULTI with 60 MB of SETs, repeated on the same keys; each of three nodes must take it for new keys"""

    name = "overwrites"

    def start(self) -> None:
        node, count = self.cluster.primary(), 6000
        commands = [("MULTI",), *(("SET", f"key{nth}", content(nth, 10_000)) for nth in range(count)), ("EXEC",)]
        # With five nodes, the primary reserves room for two messages, and takes only 50 MB.
        for each in self.cluster.present() if self.cluster.size == 3 else []:
            self.expect(node, "DEL", [("DEL", *(f"key{nth}" for nth in range(count)))])
            self.expect(each, "MULTI with SETs", commands)
        for _ in range(3):
            with self.connect(node) as connection:
                if error := next((it.error for it in connection.pipeline(commands) if it.error), None):
                    self.trial.note_error(self.name, error)


class StalledBackups(Served):
    """Transactions of 50 MB, and deletes of their keys, while one backup after another stalls;
    they may be refused
    """

    name = "stalled-backups"

    def start(self) -> None:
        node, keys = self.cluster.primary(), [f"key{nth}" for nth in range(5000)]
        queued = [("MULTI",), *(("SET", key, content(nth, 10_000)) for nth, key in enumerate(keys))]
        with concurrent.futures.ThreadPoolExecutor() as threads, self.connect(node) as connection:
            for nth in range(6):
                replies = connection.pipeline([("DEL", *keys), *queued])
                backups = [owner for owner in self.cluster.owners() if owner != node]
                threads.submit(self.cluster.pause, backups[nth % len(backups)], 1 + nth % 3)
                if error := next(filter(None, [it.error for it in [*replies, connection.ask("EXEC")]]), None):
                    self.trial.note_error(self.name, error)
                self.trial.hold(nth % 2 * 2)


class StalledReads(Served):
    """Sixteen clients read strings of 16 MiB, or 400 read lists of 1 MB, right after a write that a stalled backup
    holds up
    """

    name = "stalled-reads"

    def start(self) -> None:
        node, backup, *_ = self.cluster.owners()
        databases = [it for it in range(16) if self.cluster.owners(it)[:2] == [node, backup]][:3]
        for database in databases:
            self.expect(node, "APPEND", [("SELECT", database), *[("APPEND", "string", content(0, MIB))] * 16])
        self.expect(node, "RPUSH", [("RPUSH", "list", *["job"] * 25_000)])
        self.expect(node, "RPUSH", [("RPUSH", "ballast", *[content(0, 10_000)] * 50)] * (200 - 32 * len(databases)))
        strings, lists = (
            [("SETRANGE", "string", 0, "x"), ("GET", "string")],
            [("LSET", "list", 0, "x"), ("LRANGE", "list", 0, -1)],
        )
        for commands, where in [(strings, [0] * 16), (strings, databases * 5), (lists, [0] * 400)] * 2:
            self.trial.wait_until(
                lambda: self.cluster.is_primary_in_place() and not self.cluster.reduced(), "the backup"
            )
            self.read_behind(node, backup, *commands, where)

    def read_behind(
        self, node: int, backup: int, write: Sequence[object], read: Sequence[object], databases: Sequence[int]
    ) -> None:
        with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor(len(databases) + 1) as threads:
            writers, readers = (
                [stack.enter_context(self.connect(node)) for _ in it] for it in ({*databases}, databases)
            )
            for connection, database in zip(writers + readers, [*{*databases}, *databases], strict=False):
                connection.ask("SELECT", database)
            threads.submit(self.cluster.pause, backup, 1)
            for connections, command in ((writers, write), (readers, read)):
                time.sleep(0.01)
                for connection in connections:
                    connection.send([command])
            list(threads.map(self.drain, readers))

    def drain(self, reader: Connection) -> None:
        """Parsing these replies would take Python a minute."""
        reader.send([("ECHO", "the end")])
        if (last := reader.socket.recv(MIB)).startswith(b"-"):
            self.trial.note_error(self.name, last[1:].partition(b"\r")[0].decode())
        while last and not last.endswith(b"the end\r\n"):
            last = (more := reader.socket.recv(MIB)) and last[-16:] + more
        if not last:
            self.trial.fail("a reader was disconnected")


class Rewrites(Served):
    """Four scripts that write 60 MB, each right after those keys were deleted"""

    name = "rewrites"
    SCRIPT = "local value = string.rep('x', 10000) for i = 1, ARGV[1] do redis.call('SET', 'key' .. i, value .. i) end"

    def start(self) -> None:
        node, count = self.cluster.primary(), 6000
        for _ in range(4):
            self.expect(node, "EVAL", [("EVAL", self.SCRIPT, 0, count)])
            self.expect(node, "DEL", [("DEL", *(f"key{nth + 1}" for nth in range(count)))])


class Connections(Served):
    """6,000 clients at one node, then as many as it takes;
    a large SET works, and operators and Sentinel clients get in
    """

    name = "connections"

    def start(self) -> None:
        self.await_gossip()
        node = self.cluster.primary() % self.cluster.size + 1
        most = int(self.expect(node, "CONFIG GET", [("CONFIG", "GET", "maxclients")])[0].value[1].value)
        if most + 1000 > resource.getrlimit(resource.RLIMIT_NOFILE)[0]:
            return
        with contextlib.ExitStack() as clients:
            count, first = 1, clients.enter_context(self.connect(node))
            with contextlib.suppress(OSError):
                while not clients.enter_context(self.connect(node)).pipeline([("PING",)])[0].error:
                    count += 1
            if count < max(6000, 0.95 * most):
                self.trial.fail(f"n{node} has taken {count} clients, and its maxclients is {most}")
            if error := first.pipeline([("SET", "large", content(0, 2 * MIB))])[0].error:
                self.trial.fail(f"a large SET at the limit: {error}")
            with self.connect(node, self.cluster.sentinel_port(node)) as sentinel:
                if error := sentinel.pipeline([("PING",)])[0].error:
                    self.trial.fail(f"the Sentinel port at the limit: {error}")
            status = subprocess.run(
                [self.cluster.program, "status", "--url", self.cluster.url(node)], capture_output=True, check=False
            )
            if status.returncode:
                self.trial.fail(f"jumpgate status at the limit: {status.stderr.decode()}")


class UsedConnections(Served):
    """3,000 Redis clients send long pipelines and 1,500 HTTP clients long bodies, one after another, and all stay
    connected
    """

    name = "used-connections"

    def start(self) -> None:
        node, value = self.cluster.primary(), content(0, 100)
        self.expect(node, "RPUSH", [("RPUSH", "pages", *[content(0, 10_000)] * 6)])
        pipeline = [("LRANGE", "pages", 0, -1), *[("SET", "key", value)] * 60, *[("GET", "key")] * 60]
        put = http_request("PUT", "/v1/kv/body", "Content-Length: 200000") + content(0, 200_000)
        with contextlib.ExitStack() as clients:
            for nth in range(min(4500, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 2000)):
                self.trial.check()
                if nth < 3000:
                    replies = clients.enter_context(self.connect(node)).pipeline(pipeline)
                    error = next((reply.error for reply in replies if reply.error), None)
                else:
                    client = clients.enter_context(self.connect(node, self.cluster.http_port(node))).socket
                    client.sendall(put)
                    error = None if (answer := client.recv(4096)).startswith(b"HTTP/1.1 20") else repr(answer[:40])
                if error:
                    return self.trial.fail(f"client {nth}: {error}")


class WaitingWorkers(Served):
    """4,000 workers connect; then each stores 40 results and waits for a job, in one pipeline"""

    name = "waiting-workers"

    def start(self) -> None:
        node, results = self.cluster.primary(), [("SET", "result", content(0, 1000))] * 40
        count = min(4000, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 2000)
        with contextlib.ExitStack() as stack:
            workers = [stack.enter_context(self.connect(node)) for _ in range(count)]
            for nth, worker in enumerate(workers):
                self.trial.check()
                worker.send([*results, ("BLPOP", "awaited", 0)])
                if error := next(filter(None, [worker.read().error for _ in results]), None):
                    return self.trial.fail(f"worker {nth}: {error}")
            self.expect(node, "RPUSH", [("RPUSH", "awaited", *["job"] * count)])
            if errors := [reply.error for worker in workers if (reply := worker.read()).error]:
                self.trial.fail(f"a worker has got no job: {errors[0]}")


class CrowdedQueue(Served):
    """Idle clients and data bring a node close to its guard, and a worker then takes a job of 8 MB there"""

    name = "crowded-queue"
    FILLED_SHARE = 0.82

    def start(self) -> None:
        node, job = self.cluster.primary(), content(0, 8_000_000)
        self.expect(node, "RPUSH", [("RPUSH", "large", job)])
        group, idle = self.cluster.groups[node], self.crowd()
        with self.connect(node) as worker:
            for _ in range(min(5000, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 2000)):
                idle.join(node, self.cluster.standalone_port(node), b"PING\r\n")
            idle.read(then_close=False)
            batch = [("RPUSH", "ballast", *[content(0, 10_000)] * 50)]
            while group.take_usage().anonymous < self.FILLED_SHARE * self.cluster.limit:
                if error := worker.pipeline(batch)[0].error:
                    if self.trial.note_error(self.name, error) is not Kind.FULL:
                        self.trial.fail(f"idle clients keep out a write: {error}")
                    break
                self.trial.hold(0.01)
            popped = worker.pipeline([("BLPOP", "large", PATIENCE // 2)])[0]
        if popped.error or not popped.value or popped.value[1].value != job:
            self.trial.fail(f"the job hasn't come: {popped.error or 'BLPOP has timed out'}")


class BlockedCrowd(Served):
    """5,000 clients wait in BLPOP while their node fills with writes of 500 KB; an application stays, and takes a job
    of 4 MB
    """

    name = "blocked-crowd"

    def start(self) -> None:
        node, job, crowd = self.cluster.primary(), content(0, 4_000_000), self.crowd()
        self.expect(node, "RPUSH", [("RPUSH", "large", job)])
        with self.connect(node) as application:
            for _ in range(min(5000, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 2000)):
                crowd.join(node, self.cluster.standalone_port(node), b"BLPOP nothing 0\r\n")
            batch = [("RPUSH", "ballast", *[content(0, 10_000)] * 50)]
            while not (error := application.pipeline(batch)[0].error):
                self.trial.hold(0.01)
            if self.trial.note_error(self.name, error) is not Kind.FULL:
                self.trial.fail(f"blocked clients keep out a write: {error}")
            popped = application.pipeline([("BLPOP", "large", PATIENCE // 2)])[0]
        if popped.error or not popped.value or popped.value[1].value != job:
            self.trial.fail(f"the job hasn't come: {popped.error or 'BLPOP has timed out'}")


class HttpCrowd(Served):
    """Idle HTTP clients of one node, and then data until the nodes are full"""

    def crowd_and_fill(self, node: int, count: int) -> Crowd:
        self.await_gossip()
        idle = self.crowd()
        for _ in range(min(count, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 2000)):
            idle.join(node, self.cluster.http_port(node), http_request("GET", "/v1/db/0/locate/any"))
        idle.read(then_close=False)
        self.fill(1000)
        return idle


class FullHttpCrowd(HttpCrowd):
    """5,000 HTTP clients stay while their node fills, and then all send 30 KB of headers"""

    name = "full-http-crowd"

    def start(self) -> None:
        self.crowd_and_fill(self.cluster.primary(), 5000).send(HalfHeaders.request)
        self.trial.hold(2)


class CrowdedCopy(HttpCrowd):
    """6,000 idle HTTP clients have the memory of the node that must take the copy of a full database; only with three
    nodes
    """

    name = "crowded-copy"

    def start(self) -> None:
        owners = self.cluster.owners()
        for node in set(self.cluster.nodes) - {*owners} if self.cluster.size == 3 else []:
            self.crowd_and_fill(node, 6000)
            self.trial.victim = owners[0]
            self.cluster.kill(owners[0])
            self.trial.hold(2)
            self.trial.wait_until(lambda: not self.cluster.reduced(), "the copy", patience=PATIENCE // 2)
            self.cluster.bring_back()


class ReturningCopy(Served):
    """The primary of a database that fills it restarts, and gets its copy again"""

    name = "returning-copy"

    def start(self) -> None:
        node = self.cluster.primary()
        self.fill(MIB // 16)
        self.trial.victim = node
        self.cluster.kill(node)
        self.trial.hold(2)
        self.cluster.bring_back()
        self.cluster.wait(node, "/readyz/copies")


SERVED = [Pipelines, LongReplies, TooLongReply, BesideData, Transactions, Overwrites, StalledBackups, Rewrites]
SERVED += [Connections, UsedConnections, WaitingWorkers, CrowdedQueue, BlockedCrowd, FullHttpCrowd, CrowdedCopy]
SERVED += [StalledReads, FullReceiver, TwoSenders, ReturningCopy]
