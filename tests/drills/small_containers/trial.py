"""What the threads of one load share: the cluster, what clients saw, the acknowledged writes, and the failures."""

import collections
import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

from tests.drills.small_containers.answers import Kind, kind_of, without_numbers
from tests.drills.small_containers.containers import Containers

# Who waits for so many seconds hangs. It is far more than a busy machine needs.
PATIENCE = 30


class Aborted(Exception):
    """The load can't go on. `Trial.failures` says why."""


class Trial:
    def __init__(self, cluster: Containers) -> None:
        self.cluster, self.failures = cluster, []
        self.seen = collections.Counter()
        # For each acknowledged write or batch, a function that reads it and returns what is wrong.
        self.proofs = []
        # The node that was killed during this load, also after its return.
        self.victim = None
        # Whether idle clients have borrowed memory. A node that needs it back may close blocked clients, too.
        self.is_crowded = False
        self.is_aborted = False
        self.lock = threading.Lock()

    def fail(self, reason: str) -> None:
        with self.lock:
            # What follows an abort is only its consequence.
            if not self.is_aborted and reason not in self.failures:
                self.failures.append(reason)

    def abort(self, reason: str) -> None:
        # Clients may notice a death before the gauge does.
        for each in list(self.cluster.deaths()) or [reason]:
            self.fail(each)
        self.is_aborted = True

    def note(self, who: str, kind: Kind, text: str = "", count: int = 1) -> Kind:
        with self.lock:
            if not self.is_aborted:
                self.seen[who, kind, without_numbers(text)] += count
        if kind is Kind.UNCLEAR:
            self.fail(f"{who}: no clear refusal: {without_numbers(text)}")
        return kind

    def note_error(self, who: str, error: str, count: int = 1) -> Kind:
        return self.note(who, kind_of(error), error, count)

    def note_break(self, who: str, node: int, error: Exception) -> None:
        """A connection of a client that sends and reads as it should has failed."""
        if node == self.victim:
            self.note(who, Kind.LATE, "its node was killed")
        elif isinstance(error, TimeoutError):
            self.abort(f"{who}: a client of n{node} hangs: no answer for {PATIENCE} s")
        else:
            self.note(who, Kind.UNCLEAR, f"disconnected without an answer ({type(error).__name__})")

    def refusals(self) -> int:
        return sum(count for (_, kind, _), count in self.seen.items() if kind in (Kind.FULL, Kind.SHORT))

    def check(self) -> None:
        if self.is_aborted:
            raise Aborted

    def hold(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self.wait_until(lambda: time.monotonic() > end, "time", patience=seconds + PATIENCE)

    def wait_until(
        self,
        condition: Callable[[], Any],
        what: str,
        progress: Callable[[], Any] = lambda: None,
        patience: float = PATIENCE,
    ) -> Any:
        """Returns the condition's first true value. The patience begins anew whenever `progress` changes."""
        last, end = progress(), time.monotonic() + patience
        while not (value := condition()):
            if (now := progress()) != last:
                last, end = now, time.monotonic() + patience
            if time.monotonic() > end:
                self.abort(f"waited in vain for {patience:.0f} s for {what}")
            self.check()
            time.sleep(0.05)
        return value


class Threads:
    """Each repeats a step until `stop`. A step returns the seconds to pause."""

    def __init__(self, trial: Trial) -> None:
        self.trial, self.threads, self.stopping = trial, [], threading.Event()

    def repeat(self, step: Callable[[], Any]) -> None:
        self.threads.append(threading.Thread(target=self.run, args=[step], daemon=True))
        self.threads[-1].start()

    def run(self, step: Callable[[], Any]) -> None:
        try:
            while not self.trial.is_aborted and not self.stopping.wait(step() or 0):
                pass
        except Aborted:
            pass
        except Exception:  # noqa: BLE001 - It fails the trial, with its traceback.
            self.trial.abort(f"the drill itself has failed: {traceback.format_exc()}")

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()
