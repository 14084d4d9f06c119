"""What clients do until the kill, and how they find out afterwards what has become of it.

A load has `steps`, which threads repeat, each with a client of its own; a step returns the seconds to pause. After a
start, `check` raises a `Failure` for what must never be, returns the acknowledged writes that are missing, and then
forgets those. All times are Unix times. That of an acknowledgement is taken after the reply, so it is never too early.
"""

import itertools
import random
import time
from typing import NamedTuple

from tests.harness.checks import Failure
from tests.harness.client import MAIN, Client, Space
from tests.harness.waiting import stretched


class Write(NamedTuple):
    acknowledged_at: float
    what: str


class Load:
    def __init__(self, space: Space, name: str) -> None:
        self.space, self.name, self.numbers = space, name, itertools.count(1)
        self.steps = [self.write]

    def __str__(self) -> str:
        return f"{self.name} in " + ("the main key space" if self.space == MAIN else f"database {self.space}")

    def key(self, end: object) -> str:
        return f"{{{self.name}}}:{end}"

    def prepare(self, client: Client) -> None:
        """Before the first cut. It is repeated after a refusal."""

    def write(self, client: Client) -> float:
        """Returns the seconds to pause."""
        raise NotImplementedError

    def check(self, client: Client, due: float, /) -> list[Write]:
        """The missing writes. It may wait for those that were acknowledged before the Unix time `due`."""
        raise NotImplementedError


class Transfers(Load):
    """Each transaction moves an amount between accounts, and changes a large list and a large hash together with a
    counter.
    """

    ACCOUNTS, MEMBERS = 8, 2000
    SCRIPT = """
        redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('RPUSH', KEYS[3], ARGV[2]) redis.call('LPOP', KEYS[3])
        redis.call('HINCRBY', KEYS[4], ARGV[3], 1) redis.call('SET', KEYS[5], ARGV[2])
        redis.call('INCRBY', KEYS[2], ARGV[1]) return redis.call('INCR', KEYS[6])"""

    def __init__(self, space: Space, name: str) -> None:
        super().__init__(space, name)
        self.accounts = [self.key(nth) for nth in range(self.ACCOUNTS)]
        self.list, self.hash, self.last, self.counter = map(self.key, ("list", "hash", "last", "counter"))
        # For each value of the counter: when it was acknowledged, and what was pushed with it.
        self.acknowledged = {}

    def prepare(self, client: Client) -> None:
        client.transaction(
            ["DEL", self.list],
            ["RPUSH", self.list, *[padded(0)] * self.MEMBERS],
            ["HSET", self.hash, *(word for nth in range(self.MEMBERS) for word in (padded(nth), 0))],
            ["MSET", self.last, padded(0), *(word for key in (self.counter, *self.accounts) for word in (key, 0))],
        )

    def write(self, client: Client) -> float:
        (payer, payee), amount = random.sample(self.accounts, 2), random.randrange(1, 1000)
        entry, field = padded(next(self.numbers)), padded(random.randrange(self.MEMBERS))
        if random.random() < 0.5:
            keys = [payer, payee, self.list, self.hash, self.last, self.counter]
            count = client.ask("EVAL", self.SCRIPT, len(keys), *keys, amount, entry, field)
        else:
            count = client.transaction(
                ["DECRBY", payer, amount],
                ["RPUSH", self.list, entry],
                ["LPOP", self.list],
                ["HINCRBY", self.hash, field, 1],
                ["SET", self.last, entry],
                ["INCRBY", payee, amount],
                ["INCR", self.counter],
            )[-1]
        if count in self.acknowledged:
            raise Failure(f"{self}: the counter has reached {count} twice")
        self.acknowledged[count] = time.time(), entry
        return 0.01

    def check(self, client: Client, _due: float) -> list[Write]:
        (count, last, *balances), entries, tallies = client.transaction(
            ["MGET", self.counter, self.last, *self.accounts], ["LRANGE", self.list, 0, -1], ["HVALS", self.hash]
        )
        if None in (count, last, *balances):
            raise Failure(f"{self}: keys are gone: the counter is {count}, and the accounts are {balances}")
        count = int(count)
        for what, found, expected in (
            ("the sum of the accounts", sum(map(int, balances)), 0),
            ("the length of the list", len(entries), self.MEMBERS),
            ("the end of the list", entries[-1:], [last]),
            ("the length of the hash", len(tallies), self.MEMBERS),
            ("the sum of the hash", sum(map(int, tallies)), count),
        ):
            if found != expected:
                raise Failure(f"{self}: a transaction is half done: {what} is {found}, not {expected}")
        missing = [Write(at, f"{self}: transaction {nth}") for nth, (at, _) in self.acknowledged.items() if nth > count]
        self.acknowledged = {nth: it for nth, it in self.acknowledged.items() if count - self.MEMBERS < nth <= count}
        for nth, (_, entry) in self.acknowledged.items():
            if (found := entries[nth - count - 1]) != entry:
                raise Failure(f"{self}: transaction {nth} of {count} has pushed {int(entry)}, but the list has {found}")
        return missing


def padded(number: int, width: int = 200) -> str:
    return f"{number:0{width}}"


class Values(Load):
    """Overwrites keys in all partitions with rising numbers. They are also the bulk that a rewrite has to copy."""

    KEYS, BYTES, BATCH = 1024, 2000, 8

    def __init__(self, space: Space, name: str) -> None:
        super().__init__(space, name)
        # For each key: the number that was last found, and the later ones, each with its time.
        self.histories = {f"{name}:{nth}": [] for nth in range(self.KEYS)}
        self.turns = itertools.cycle(self.histories)

    def prepare(self, client: Client) -> None:
        # Each pipeline may wait for the disks, so a second attempt leaves out the keys that are written.
        while unwritten := [key for key, history in self.histories.items() if not history]:
            self.overwrite(client, unwritten[:64])

    def write(self, client: Client) -> float:
        self.overwrite(client, list(itertools.islice(self.turns, self.BATCH)))
        return 0.02

    def overwrite(self, client: Client, keys: list[str]) -> None:
        number = next(self.numbers)
        client.pipeline([["SET", key, padded(number, self.BYTES)] for key in keys])
        for key in keys:
            self.histories[key].append((number, time.time()))

    def check(self, client: Client, _due: float) -> list[Write]:
        missing, values = [], client.pipeline([["GET", key] for key in self.histories])
        for (key, history), value in zip(self.histories.items(), values, strict=False):
            if value is not None and not (len(value) == self.BYTES and value.isdecimal()):
                raise Failure(f"{self}: {key} has a value that nobody wrote: {value!r}")
            found = int(value or 0)
            missing += [
                Write(at, f"{self}: {number} in {key}, which has {found}") for number, at in history if number > found
            ]
            history[:] = [it for it in history if it[0] <= found][-1:]
        return missing


class Jobs(Load):
    """A producer and two workers. Slow workers leave old jobs in the list; fast ones wait for the next."""

    BACKLOG_MAX = 200
    # How long a popped job may take to be back in its list.
    PATIENCE = 20

    def __init__(self, space: Space, name: str, command: str, work_seconds: float) -> None:
        super().__init__(space, name)
        self.command, self.work_seconds = command, work_seconds
        self.queue, self.taken = self.key("queue"), self.key("taken")
        self.pushed, self.delivered = {}, set()
        self.steps += [self.work] * 2

    def write(self, client: Client) -> float:
        job = str(next(self.numbers))
        length = client.ask("LPUSH", self.queue, job)
        self.pushed[job] = time.time()
        return 0.02 if length < self.BACKLOG_MAX else self.work_seconds

    def work(self, client: Client) -> float:
        if self.command == "BRPOP":
            if popped := client.ask("BRPOP", self.queue, 0.1):
                self.delivered.add(popped[1])
        elif job := client.ask("BLMOVE", self.queue, self.taken, "RIGHT", "LEFT", 0.1):
            self.delivered.add(job)
            client.ask("LREM", self.taken, 0, job)
        return self.work_seconds

    def check(self, client: Client, due: float) -> list[Write]:
        end = time.monotonic() + stretched(self.PATIENCE)
        while True:
            queue, taken = client.transaction(["LRANGE", self.queue, 0, -1], ["LRANGE", self.taken, 0, -1])
            missing = self.pushed.keys() - self.delivered - {*queue, *taken}
            if all(self.pushed[job] >= due for job in missing) or time.monotonic() > end:
                break
            time.sleep(0.05)
        writes = [Write(self.pushed[job], f"{self}: job {job}, which no worker has got") for job in missing]
        self.pushed = {job: at for job, at in self.pushed.items() if job not in missing and job not in self.delivered}
        self.delivered.clear()
        return writes


class Expiring(Load):
    """Keys that expire before, during and after the outage."""

    # A copy counts a time to live from when it got the write, which is later on a busy machine. Long outages exceed
    # this.
    TOLERANCE = 1.5

    def __init__(self, space: Space, name: str) -> None:
        super().__init__(space, name)
        # For each key: the earliest and the latest time of its end, and when it was acknowledged.
        self.keys = {}
        self.largest_error = 0

    def write(self, client: Client) -> float:
        key, seconds, sent_at = f"{self.name}:{next(self.numbers)}", random.randrange(1, 12), time.time()
        client.ask("SET", key, "soon gone", "EX", seconds)
        now = time.time()
        self.keys[key] = sent_at + seconds, now + seconds, now
        return 0.04

    def check(self, client: Client, _due: float) -> list[Write]:
        missing, living, asked_at = [], {}, time.time()
        lefts = client.pipeline([["PTTL", key] for key in self.keys])
        answered_at = time.time()
        for (key, (earliest, latest, at)), left_ms in zip(self.keys.items(), lefts, strict=False):
            if left_ms == -1:
                raise Failure(f"{self}: {key} has lost its time to live")
            if left_ms >= 0:
                late, early = asked_at + left_ms / 1000 - latest, earliest - answered_at - left_ms / 1000
                self.largest_error = max(self.largest_error, late, early)
                if max(late, early) > self.TOLERANCE:
                    raise Failure(
                        f"{self}: {key} expires {max(late, early):.1f} s too {'late' if late > early else 'early'}"
                    )
                living[key] = self.keys[key]
            elif earliest > answered_at + self.TOLERANCE:
                missing.append(Write(at, f"{self}: {key}"))
        self.keys = living
        return missing


class Versions(Load):
    """Writes over HTTP. A key's version must rise above all that it has had, also above those of lost writes."""

    KEYS = 4

    def __init__(self, space: Space, name: str) -> None:
        super().__init__(space, name)
        self.highest = {f"{name}/{nth}": 0 for nth in range(self.KEYS)}
        # For each key and version: the value, and when it was acknowledged.
        self.written = {key: {} for key in self.highest}

    def write(self, client: Client) -> float:
        key, value = random.choice(list(self.highest)), str(next(self.numbers))
        version, _ = client.request("PUT", key, value)
        if version <= self.highest[key]:
            raise Failure(f"{self}: {key} has got the version {version} after {self.highest[key]}")
        self.highest[key], self.written[key][version] = version, (value, time.time())
        return 0.02

    def check(self, client: Client, _due: float) -> list[Write]:
        missing, answers = [], {key: client.request("GET", key) for key in self.written}
        for key, (found, value) in answers.items():
            found, written = found or 0, self.written[key]
            for version, (wanted, at) in written.items():
                if (version == found) != (wanted == value):
                    raise Failure(f"{self}: {key} was {wanted} with the version {version}, and is {value} with {found}")
                if version > found:
                    missing.append(Write(at, f"{self}: version {version} of {key}"))
            self.written[key] = dict([it for it in written.items() if it[0] <= found][-1:])
            self.highest[key] = max(self.highest[key], found)
        return missing


def all_loads() -> list[Load]:
    # Those that run out of time come first, because they are checked in this order.
    return [
        Expiring(MAIN, "expiring"),
        Expiring(1, "expiring"),
        Transfers(0, "transfers"),
        Transfers(1, "transfers"),
        Transfers(MAIN, "transfers-a"),
        Transfers(MAIN, "transfers-b"),
        Jobs(0, "slow-jobs", "BRPOP", 0.1),
        Jobs(2, "fast-jobs", "BRPOP", 0),
        Jobs(MAIN, "moved-jobs", "BLMOVE", 0.1),
        Values(MAIN, "values"),
        Versions(MAIN, "versions"),
    ]
