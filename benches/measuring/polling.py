"""Waits for servers that are being measured."""

from collections.abc import Callable

from tests.harness.waiting import NOT_SERVED, until


def wait_for(what: str, is_true: Callable[[], object], pause: float = 0.1) -> None:
    """Asks seldom, because each question adds to a server's costs. One that can't answer yet is asked again."""
    until(what, is_true, pause, despite=NOT_SERVED)
