"""Tells clear refusals from other errors."""

import enum
import re


class Kind(enum.Enum):
    SERVED = "served"
    FULL = "refused: full"  # The data has no room.
    SHORT = "refused: short"  # Other clients use the memory, or the request is too large for it.
    CUT = "cut off"  # The client didn't read or didn't send.
    LATE = "not served"  # A failover or a busy machine. It is no refusal for memory, and no failure.
    UNCLEAR = "UNCLEAR"


# The first match counts. An error begins with its Redis code, or with HTTP or FTP and the status.
RULES = [
    (Kind.FULL, r"OOM |HTTP 507 |FTP [45]52 "),
    (Kind.LATE, r"HTTP 429 .*paused"),
    (Kind.SHORT, r"HTTP 429 |HTTP 503 busy|ERR max number of clients|ERR this would build more than|FTP 4.*under way"),
    (Kind.SHORT, r"(UNAVAILABLE|UNKNOWN|ERR|HTTP (413|503)|FTP 4\d\d) .*memory"),
    (Kind.CUT, r"HTTP 408 "),
    (Kind.LATE, r"(UNAVAILABLE|UNKNOWN|LOADING|CLUSTERDOWN|HTTP 50[34]|FTP 4\d\d) "),
    (Kind.LATE, r"ERR Error running script: it took longer|ERR the command took too long"),
]


def kind_of(error: str) -> Kind:
    return next((kind for kind, pattern in RULES if re.match(pattern, error)), Kind.UNCLEAR)


def http_error(status: int, body: bytes) -> str:
    """The status, with the name and the detail of the problem."""
    fields = re.findall(rb'"(?:type|detail)":"(?:urn:jumpgate:problem:)?([^"]*)', body)
    return f"HTTP {status} " + b": ".join(fields).decode("latin-1")


def without_numbers(error: str) -> str:
    """So that errors of one cause are counted together."""
    return error[:9] + re.sub(r"\d+", "N", error[9:200])
