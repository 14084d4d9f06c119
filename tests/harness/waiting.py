"""Waits with a deadline."""

import os
import time
from collections.abc import Callable
from typing import TypeVar

from tests.harness.checks import Failure

Result = TypeVar("Result")
Errors = tuple[type[Exception], ...]

# Seconds. A wait takes this long only if the test fails, so it allows for a very busy machine.
PATIENCE = 60.0
# What is raised if a server refuses, or can't be reached.
NOT_SERVED: Errors = (Failure, OSError)


def stretched(seconds: float) -> float:
    """The time that work of `seconds` takes now. It is longer only while over two threads want each processor."""
    return seconds * max(1, os.getloadavg()[0] / (2 * len(os.sched_getaffinity(0))))


def eventually(
    attempt: Callable[[], Result], pause: float = 0.1, patience: float | None = None, despite: Errors = NOT_SERVED
) -> Result:
    """Repeats `attempt` while it raises one of the errors `despite`, and returns its result.

    After `patience` seconds it fails with the last error. By default that is `PATIENCE`, `stretched`. It sleeps for
    `pause` seconds between two attempts.
    """
    began = time.monotonic()
    while True:
        try:
            return attempt()
        except despite as error:
            waited = time.monotonic() - began
            if waited > (stretched(PATIENCE) if patience is None else patience):
                raise Failure(f"after {waited:.0f} s, {error}") from error
        time.sleep(pause)


class NotYet(Exception):
    """What `until` waits for hasn't happened."""


def until(
    what: str,
    find: Callable[[], Result | None],
    pause: float = 0.02,
    patience: float | None = None,
    despite: Errors = (),
) -> Result:
    """Repeats `find` until its result is true, and returns that. An error ends the wait, unless it is in `despite`."""

    def attempt() -> Result:
        try:
            result = find()
        except despite as error:
            raise NotYet(f"still waiting for {what}: {error}") from error
        if not result:
            raise NotYet(f"still waiting for {what}")
        return result

    return eventually(attempt, pause, patience, despite=(NotYet,))
