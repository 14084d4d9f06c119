"""Checks that end a script with a message."""

import time

from servers import PATIENCE


def check(what, found, expected):
    if found != expected:
        raise SystemExit(f"{what}: {found!r:.300}, not {expected!r:.300}")


def expect(found, expected):
    check("the result", found, expected)


def until(what, has_happened):
    end = time.monotonic() + PATIENCE
    while not has_happened():
        if time.monotonic() > end:
            raise SystemExit(f"{what} hasn't happened")
        time.sleep(0.02)
