"""Loads that fill a database and then change it, so that the nodes' processes grow although they get no more values."""

import functools
import itertools
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from tests.drills.small_containers.answers import Kind
from tests.drills.small_containers.callers import Caller, Redis
from tests.drills.small_containers.data_loads import BATCH, VALUE_BYTES, Filling, Reader, elements
from tests.drills.small_containers.load import Load, content
from tests.drills.small_containers.trial import Threads


class Churn(Load):
    """values of 1 KB until the node is full; every other one gives way to values of 3 KB; then four clients repeat
    large reads, and then overwrites
    """

    name = "churn"

    def fill(self, redis: Redis, prefix: str, size: int) -> Any:
        """Returns the batches of keys that were stored."""
        batches = []
        while Kind.FULL not in redis.kinds:
            keys = [f"{prefix}{len(batches)}-{nth}" for nth in range(BATCH)]
            if redis.ask("MSET", *itertools.chain(*((key, content(0, size)) for key in keys))):
                batches.append(keys)
        return batches

    def start(self) -> None:
        self.primary = self.cluster.primary() - 1
        self.callers = [Redis(self.trial, self.name, self.primary)]
        fields = ["HSET", "hash", *(word for nth in range(50_000) for word in (f"field{nth}", content(0, VALUE_BYTES)))]
        self.callers[0].insist(*fields)
        batches = self.fill(self.callers[0], "short", 1000)
        for keys in batches:
            self.callers[0].insist("DEL", *keys[1::2])
        self.trial.hold(2)
        self.fill(self.callers[0], "long", 3000)
        kept = [key for keys in batches for key in keys[::2]]
        for first in range(0, len(kept), 20 * BATCH):
            self.trial.proofs.append(functools.partial(self.prove, kept[first : first + BATCH], first))
        # For each overwrite that was acknowledged: its number, and how many keys it has.
        self.acknowledged = {0: len(kept)}
        self.press((0, 0, 0, 1), ["MGET", *kept[:20_000]])
        for number, nodes, count in [(1, (1, 2, 2, 2), 10_000), (2, (2, 2, 2, 2), 4000)]:
            words = ["MSET", *(word for key in kept[:count] for word in (key, content(number, 1000)))]
            self.press(nodes, words, written={number: count})
        self.press((0, 1, 2, 2), fields)

    def press(self, nodes: Sequence[int], *commands: Sequence[object], written: Any = ()) -> None:
        """Lets a client at each of `nodes`, counted from the primary, send the `commands` in turn, again and again."""
        commands = itertools.cycle(commands)

        def repeat(redis: Redis) -> float:
            if redis.ask(*next(commands)):
                self.acknowledged.update(written)
            return 0.05

        self.threads.stop()
        self.threads, callers = Threads(self.trial), [Redis(self.trial, self.name, self.primary + nth) for nth in nodes]
        self.callers += callers
        for redis in callers:
            self.threads.repeat(functools.partial(repeat, redis))
        self.trial.hold(5)

    def prove(self, keys: Sequence[object], first: int, reader: Reader) -> str | None:
        """An overwrite whose outcome is unknown may have replaced the last acknowledged one."""
        last = max(number for number, count in self.acknowledged.items() if first < count)
        allowed = [[content(number, 1000)] * len(keys) for number in range(last, 3)]
        is_there = elements(reader.ask(False, "MGET", *keys)) in allowed
        return None if is_there else f"{self.name}: {keys[0]} and the following keys"

    def close(self) -> None:
        super().close()
        for redis in getattr(self, "callers", ()):
            redis.close()


class Shrinking(Churn):
    """values of 1 KB until the node is full; 24 clients replace three of four by ever shorter ones; then 48 repeat a
    long HSET
    """

    name = "shrinking"

    def start(self) -> None:
        self.primary = self.cluster.primary() - 1
        self.callers, self.acknowledged = [Redis(self.trial, self.name, self.primary)], {0: BATCH}
        batches = self.fill(self.callers[0], "key", 1000)
        self.trial.proofs.append(functools.partial(self.prove, [keys[0] for keys in batches], 0))
        for size in (880, 750, 630):
            pairs = (
                [word for nth, key in enumerate(keys) if nth % 4 for word in (key, content(1, size))]
                for keys in batches
            )
            self.press(range(24), *(["MSET", *words] for words in pairs))
        self.press(range(48), ["HSET", "hash", *(word for nth in range(10_000) for word in (nth, content(nth, 60)))])


class Reshaping(Filling):
    """One client fills a database with keys, and then changes them in rounds that add no value."""

    # For each round: a function from a key's number to a command, or to None if the key stays as it is.
    rounds = ()
    may_be_refused = False

    def writers(self) -> list[tuple[Caller, Callable[[Any, int], int]]]:
        self.redis, self.count = Redis(self.trial, self.name, self.cluster.primary() - 1), 0
        return [(self.redis, self.write)]

    def write(self, redis: Redis, _number: int) -> int:
        stored = sum(
            reply is not None for reply in redis.pipeline([self.store(self.count + nth) for nth in range(BATCH)])
        )
        self.count += BATCH if stored == BATCH else 0
        return stored * VALUE_BYTES

    def wait_for_peak(self) -> None:
        super().wait_for_peak()
        self.threads.stop()
        for change in self.rounds:
            for first in range(0, self.count, 4 * BATCH):
                self.redis.pipeline(
                    [it for nth in range(first, min(first + 4 * BATCH, self.count)) if (it := change(nth))]
                )
                if self.redis.kinds & {Kind.FULL, Kind.SHORT}:
                    if not self.may_be_refused:
                        self.trial.fail(f"{self.name}: a command that adds nothing was refused")
                    break
        for nth in range(0, self.count, 997):
            self.prove(f"key {nth}", functools.partial(self.is_there, nth))


class Trimming(Reshaping):
    """small hashes until the node is full; then most of them lose field after field, and no HDEL may be refused"""

    name = "trimming"
    FIELDS: ClassVar = [word for nth in range(14) for word in (nth, content(nth, 60))]
    rounds: ClassVar = [
        lambda nth, round_=round_, removed=removed: nth % 10 > round_ and ("HDEL", f"hash{nth}", *removed)
        for round_, removed in enumerate([(13, 12, 11), (10, 9), (8, 7), (6, 5), (4, 3)])
    ]

    def store(self, nth: int) -> tuple[object, ...]:
        return "HSET", f"hash{nth}", *self.FIELDS

    def is_there(self, nth: int, reader: Reader) -> bool:
        return elements(reader.ask(False, "HMGET", f"hash{nth}", 0, 2)) == [content(0, 60), content(2, 60)]


class Renaming(Reshaping):
    """keys with an expiry and names of 1 KB until the node is full; then most of them get ever shorter names"""

    name = "renaming"
    LENGTHS = (1000, 880, 760, 630, 500, 430, 370)
    rounds: ClassVar = [
        lambda nth, round_=round_, old=old, new=new: nth % 12 > round_ and ("RENAME", f"{nth:0{old}}", f"{nth:0{new}}")
        for round_, (old, new) in enumerate(itertools.pairwise(LENGTHS))
    ]

    def store(self, nth: int) -> tuple[object, ...]:
        return "SET", f"{nth:01000}", nth, "EX", 9999

    def is_there(self, nth: int, reader: Reader) -> bool:
        return b"%d" % nth in elements(reader.ask(False, "MGET", *(f"{nth:0{length}}" for length in self.LENGTHS)))


class Expiring(Reshaping):
    """keys with names of 500 bytes until the node is full; then each gets an expiry, which doubles its size"""

    name, may_be_refused = "expiring", True
    rounds: ClassVar = [lambda nth: ("EXPIRE", f"{nth:0500}", 9999)]

    def store(self, nth: int) -> tuple[object, ...]:
        return "SET", f"{nth:0500}", nth

    def is_there(self, nth: int, reader: Reader) -> bool:
        return reader.ask(False, "GET", f"{nth:0500}").value == b"%d" % nth


FRAGMENTING = [Churn, Shrinking, Trimming, Renaming, Expiring]
