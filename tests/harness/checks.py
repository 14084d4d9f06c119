"""Checks, and the exception that a failed one raises."""


class Failure(Exception):
    """A check has failed, or a test can't go on. A program that reports it ends with `exit_code`."""

    def __init__(self, message: str, exit_code: int = 1) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def ensure(condition: object, complaint: str) -> None:
    """Fails with `complaint` unless `condition` is true."""
    if not condition:
        raise Failure(complaint)


def check(what: str, found: object, expected: object) -> None:
    """Fails unless `found` equals `expected`. The message begins with `what`."""
    if found != expected:
        raise Failure(f"{what}: {found!r:.300}, not {expected!r:.300}")


def expect(found: object, expected: object) -> None:
    """Like `check`, where the line of code says enough."""
    check("the result", found, expected)
