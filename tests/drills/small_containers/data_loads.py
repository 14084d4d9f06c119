"""Loads that write until the nodes are full, and go on trying. Each acknowledged write leaves a proof."""

import functools
import itertools
from collections.abc import Callable
from typing import Any

from tests.drills.small_containers.answers import Kind
from tests.drills.small_containers.callers import Caller, Ftp, Http, Redis
from tests.drills.small_containers.load import MIB, Load, content
from tests.drills.small_containers.trial import Aborted, Threads, Trial
from tests.harness.resp import Reply

# A batch of small keys or members is one pipeline or command, and has one proof.
BATCH = 250
VALUE_BYTES = 100


def values(number: int) -> list[bytes]:
    """Those of a batch."""
    whole = content(number, BATCH * VALUE_BYTES)
    return [whole[at : at + VALUE_BYTES] for at in range(0, len(whole), VALUE_BYTES)]


def names(prefix: bytes, number: int) -> list[bytes]:
    return [b"%s{%d}%d" % (prefix, number, nth) for nth in range(BATCH)]


def elements(reply: Reply) -> list[Any]:
    return [it.value for it in reply.value]


class Reader:
    """What proofs read with."""

    def __init__(self, trial: Trial, nth: int) -> None:
        self.trial, self.http = trial, Http(trial, "proofs", nth)
        self.redis = {is_main: Redis(trial, "proofs", nth, is_main) for is_main in (False, True)}

    def ask(self, is_main: bool, *words: object) -> Any:
        return self.redis[is_main].insist(*words)

    def download(self, path: str) -> Any:
        return self.trial.wait_until(lambda: self.http.ask("GET", path), f"GET {path} to be served")[1]

    def close(self) -> None:
        for caller in self.redis.values():
            caller.close()


class Filling(Load):
    """`writers` gives pairs of a caller and a function, which writes once with a new number and returns the bytes
    stored.
    """

    def start(self) -> None:
        self.numbers, self.stored, self.refused = itertools.count(1), {}, {}
        for caller, write in self.writers():
            self.stored[caller] = self.refused[caller] = 0
            self.threads.repeat(functools.partial(self.step, caller, write))

    def step(self, caller: Caller, write: Callable[[Any, int], int]) -> float:
        self.stored[caller] += write(caller, next(self.numbers))
        self.refused[caller] += Kind.FULL in caller.kinds
        return 0 if caller.kinds == {Kind.SERVED} else 0.25

    def wait_for_peak(self) -> None:
        def is_full() -> bool:
            if sum(self.stored.values()) > self.cluster.size * self.cluster.limit:
                self.trial.abort(f"{self.name}: never refused, although more is written than all containers hold")
            # One refusal may only mean that one node is full, or that a large value doesn't fit.
            return sum(self.refused.values()) >= 2 * len(self.refused)

        self.trial.wait_until(
            is_full, f"{self.name} to be stored, or refused as full", lambda: sum(self.stored.values())
        )

    def prove(self, what: str, is_there: Callable[[Reader], bool]) -> None:
        self.trial.proofs.append(lambda reader: None if is_there(reader) else f"{self.name}: {what}")

    def close(self) -> None:
        super().close()
        for caller in getattr(self, "stored", ()):
            caller.close()


class SmallKeys(Filling):
    """pipelines of SET with 100 bytes, in the main key space"""

    name, is_main = "small-keys", True

    def writers(self) -> list[tuple[Caller, Callable[[Any, int], int]]]:
        return [(Redis(self.trial, self.name, nth, self.is_main), self.write) for nth in range(3)]

    def write(self, redis: Redis, number: int) -> int:
        replies = redis.pipeline(
            [(b"SET", *pair) for pair in zip(names(b"small", number), values(number), strict=False)]
        )
        stored = bytes(reply is not None for reply in replies)

        def is_there(reader: Reader) -> bool:
            found = elements(reader.ask(self.is_main, "MGET", *itertools.compress(names(b"small", number), stored)))
            return found == list(itertools.compress(values(number), stored))

        if any(stored):
            self.prove(f"keys small{{{number}}}*", is_there)
        return sum(stored) * VALUE_BYTES


class Database(SmallKeys):
    """the same in a database, which only some nodes hold"""

    name, is_main = "database", False


class LargeValues(Filling):
    """values of 1 to 8 MiB from six clients, at both Redis ports and over HTTP"""

    name = "large-values"

    def writers(self) -> list[tuple[Caller, Callable[[Any, int], int]]]:
        redis = [Redis(self.trial, self.name, nth, is_main=nth > 0) for nth in range(4)]
        return [(caller, self.write) for caller in redis + [Http(self.trial, self.name, nth) for nth in (4, 5)]]

    def write(self, caller: Any, number: int) -> int:
        key, size, is_http = f"large{number}", (number % 8 + 1) * MIB, isinstance(caller, Http)
        words = ("PUT", f"/v1/kv/{key}") if is_http else ("SET", key)
        if not caller.ask(*words, content(number, size)):
            return 0
        self.prove(key, lambda reader: reader.ask(is_http or caller.is_main, "GET", key).value == content(number, size))
        return size


class LargeJobs(Filling):
    """jobs of 4 and 8 MiB in 16 queues, which 16 workers then take at once through one node, with BLPOP and LPOP"""

    name = "large-jobs"
    QUEUES = 16

    def writers(self) -> list[tuple[Caller, Callable[[Any, int], int]]]:
        self.pushed, self.popped, self.unknown = set(), set(), [0] * self.QUEUES
        return [(Redis(self.trial, self.name, nth, is_main=True), self.write) for nth in range(3)]

    @staticmethod
    def job(number: int) -> bytes:
        return b"%09d" % number + content(number, (4 + number % 2 * 4) * MIB - 9)

    def write(self, redis: Redis, number: int) -> int:
        if not redis.ask("RPUSH", f"queue{number % self.QUEUES}", job := self.job(number)):
            return 0
        self.pushed.add(number)
        return len(job)

    def take(self, redis: Redis, nth: int) -> float | None:
        is_blocking = nth % 4 > 0
        reply = redis.ask("BLPOP", f"queue{nth}", 1) if is_blocking else redis.ask("LPOP", f"queue{nth}")
        if not (reply and reply.value):
            self.unknown[nth] += not is_blocking and redis.is_unknown
            return 0.25
        job = elements(reply)[1] if is_blocking else reply.value
        if job == self.job(number := int(job[:9])):
            self.popped.add(number)

    def have_all_come(self) -> bool:
        """A plain pop with an unknown outcome may have taken a job. A blocking one gives it back."""
        missing = [number % self.QUEUES for number in self.pushed - self.popped.copy()]
        return all(missing.count(nth) <= self.unknown[nth] for nth in missing)

    def release(self) -> None:
        super().release()
        self.threads, workers = (
            Threads(self.trial),
            [Redis(self.trial, self.name, is_main=True) for _ in range(self.QUEUES)],
        )
        for nth, redis in enumerate(workers):
            self.stored[redis] = 0
            self.threads.repeat(functools.partial(self.take, redis, nth))
        try:
            self.trial.wait_until(self.have_all_come, "all large jobs to come", lambda: len(self.popped))
        except Aborted:
            lengths = self.cluster.lengths([f"queue{nth}" for nth in range(self.QUEUES)], is_main=True)
            self.trial.failures.append(f"{len(self.pushed - self.popped)} jobs haven't come; the queues have {lengths}")
            raise
        self.threads.stop()


class Collections(Filling):
    """lists, hashes, sorted sets and streams: one of each in a database, and 16 in the main key space"""

    name = "collections"

    def writers(self) -> list[tuple[Caller, Callable[[Any, int], int]]]:
        kinds = (self.write_list, self.write_hash, self.write_sorted_set, self.write_stream)
        return [(Redis(self.trial, self.name, nth, nth >= 4), write) for nth, write in enumerate(kinds * 2)]

    @staticmethod
    def key(kind: str, redis: Redis, number: int) -> str:
        return f"{kind}{number % 16 if redis.is_main else ''}"

    def prove_members(self, redis: Redis, number: int, expected: Callable[[], list[bytes]], *words: object) -> int:
        """`words` may end with a function that gives the rest of them, so that they needn't be kept."""

        def is_there(reader: Reader) -> bool:
            rest = words[-1]() if callable(words[-1]) else [words[-1]]
            return elements(reader.ask(redis.is_main, *words[:-1], *rest)) == expected()

        self.prove(f"batch {number} of {words[1]}", is_there)
        return BATCH * VALUE_BYTES

    def write_list(self, redis: Redis, number: int) -> int:
        key = self.key("list", redis, number)
        if not (reply := redis.ask("RPUSH", key, *values(number))):
            return 0
        end = int(reply.value)
        return self.prove_members(redis, number, lambda: values(number), "LRANGE", key, end - BATCH, end - 1)

    def write_hash(self, redis: Redis, number: int) -> int:
        key = self.key("hash", redis, number)
        if not redis.ask("HSET", key, *itertools.chain(*zip(names(b"", number), values(number), strict=False))):
            return 0
        return self.prove_members(redis, number, lambda: values(number), "HMGET", key, lambda: names(b"", number))

    def write_sorted_set(self, redis: Redis, number: int) -> int:
        key = self.key("sorted", redis, number)

        def members() -> list[bytes]:
            return [b"%d:%03d:%s" % (number, nth, value) for nth, value in enumerate(values(number))]

        if not redis.ask("ZADD", key, *itertools.chain(*((number, member) for member in members()))):
            return 0
        return self.prove_members(redis, number, members, "ZRANGEBYSCORE", key, number, number)

    def write_stream(self, redis: Redis, number: int) -> int:
        key = self.key("stream", redis, number)
        replies = redis.pipeline([("XADD", key, f"{number}-{nth}", b"v", it) for nth, it in enumerate(values(number))])
        stored = bytes(reply is not None for reply in replies)

        def is_there(reader: Reader) -> bool:
            entries = elements(reader.ask(redis.is_main, "XRANGE", key, number, number))
            found = {name.value: elements(fields)[1] for name, fields in entries}
            return all(
                found.get(b"%d-%d" % (number, nth)) == it for nth, it in enumerate(values(number)) if stored[nth]
            )

        if any(stored):
            self.prove(f"batch {number} of {key}", is_there)
        return sum(stored) * VALUE_BYTES


class Uploads(Filling):
    """files of 3 to 12 MiB from six clients over HTTP, and three over FTP"""

    name = "uploads"

    def writers(self) -> list[tuple[Caller, Callable[[Any, int], int]]]:
        return [((Http if nth < 6 else Ftp)(self.trial, self.name, nth), self.write) for nth in range(9)]

    def write(self, caller: Any, number: int) -> int:
        name, size = f"upload{number}", (number % 4 + 1) * 3 * MIB
        if not caller.upload(name, content(number, size)):
            return 0
        self.prove(name, lambda reader: reader.download(f"/v1/files/{name}") == content(number, size))
        return size
