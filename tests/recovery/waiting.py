"""Waits for events."""

import time
from collections.abc import Callable
from typing import TypeVar

from harness.tools import Failure
from servers import PATIENCE

Result = TypeVar("Result")


class Missed(Exception):
    """The faults didn't overlap as the case needs. That says nothing about the program."""


def expect(condition: object, complaint: str) -> None:
    if not condition:
        raise Failure(complaint)


def eventually(check: Callable[[], Result], pause: float = 0.1) -> Result:
    """Repeats `check` until it passes. The deadline goes by the clock, as one try may take seconds."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            return check()
        except (Failure, OSError) as error:
            if time.monotonic() > deadline:
                raise Failure(f"after {PATIENCE:.0f} s, {error}") from error
        time.sleep(pause)
