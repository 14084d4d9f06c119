"""A row of the drill, and the data that its requests read."""

import dataclasses
import functools
import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence

from tests.harness.resp import encode

MIB = 1 << 20
# Tiny members cost most for their bytes. All of them fit into one reply at a node of 256 MiB.
MEMBERS = 200_000
MEMBERS_AT_ONCE = 2000


@dataclasses.dataclass(frozen=True)
class Request:
    """`make` gets a divisor. With 1 it returns the largest request that the protocol allows."""

    name: str
    make: Callable[[int], bytes]
    # Without this the request must be served at some size, so a misspelled row can't pass.
    refusal: str | None = None


@dataclasses.dataclass(frozen=True)
class Row:
    """Requests that share most of their code, and so a node. `covers` has commands, or operations of OpenAPI."""

    covers: Sequence[str]
    requests: Sequence[Request]
    data: Sequence[str] = ()
    is_http: bool = False

    @property
    def name(self) -> str:
        return self.requests[0].name


def in_groups(start: Sequence[object], each: Callable[[int], Iterable[object]]) -> Iterator[Sequence[object]]:
    for first in range(0, MEMBERS, MEMBERS_AT_ONCE):
        yield [*start, *itertools.chain.from_iterable(map(each, range(first, first + MEMBERS_AT_ONCE)))]


def entries() -> Iterator[Sequence[object]]:
    script = "for n = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', '', '') end"
    return itertools.repeat(("EVAL", script, 1, "stream", MEMBERS_AT_ONCE), MEMBERS // MEMBERS_AT_ONCE // 2)


def libraries() -> Iterator[Sequence[object]]:
    for nth in range(14):
        code = f"#!lua name=l{nth}\nredis.register_function('f{nth}', function() end) --{'x' * MIB}"
        yield ["FUNCTION", "LOAD", "REPLACE", code]


BUILD = "local t = {} for n = 1, ARGV[1] do t[n] = {} end return t"
FUNCTION = "#!lua name=build\nredis.register_function{function_name='build', flags={'no-writes'}, callback=%s}"

# The commands that store each kind of data. A request asks for one by using its name.
DATA: dict[str, Callable[[], Iterable[Sequence[object]]]] = {
    "list": lambda: in_groups(["RPUSH", "list"], lambda n: [n]),
    "set": lambda: in_groups(["SADD", "set"], lambda n: [n]),
    "hash": lambda: in_groups(["HSET", "hash"], lambda n: [n, ""]),
    "zset": lambda: in_groups(["ZADD", "zset"], lambda n: [0, n]),
    "places": lambda: in_groups(["GEOADD", "places"], lambda n: [n / 1e6, 1, n]),
    "stream": lambda: [*entries(), ("XGROUP", "CREATE", "stream", "group", 0)],
    "pending": lambda: [("XREADGROUP", "GROUP", "group", "pending", "COUNT", 2000, "STREAMS", "stream", ">")] * 50,
    "keys": lambda: in_groups(["MSET"], lambda n: [f"{{k}}{n}", ""]),
    # JSON writes each of these bytes as six.
    "string": lambda: [("SET", "string", b"\1" * 4 * MIB)],
    # As many of them as fit into an answer over HTTP.
    "controls": lambda: [("SET", "controls", b"\1" * 2_700_000)],
    "page": lambda: [("SET", "page", "x" * 1_000_000)],
    "text": lambda: [("SET", "text", "ab" * 5000)],
    "long": lambda: [("APPEND", "long", b"\1" * MIB)] * 24,
    "wide": lambda: [("HSET", "wide", n, b"\1" * MIB) for n in range(16)],
    "job": lambda: [("RPUSH", "job", b"\1" * 8 * MIB)],
    "values": lambda: [("SET", f"value{n}", b"\1" * MIB) for n in range(32)],
    "ballast": lambda: [("SET", f"ballast{n}", bytes(1_000_000)) for n in range(90)],
    "counted": lambda: [("PFADD", "counted", *range(5000))],
    "libraries": libraries,
    "build": lambda: [
        ("FUNCTION", "LOAD", "REPLACE", FUNCTION % f"function(KEYS, ARGV) {BUILD} end"),
        ("SCRIPT", "LOAD", BUILD),
    ],
}


@functools.cache
def commands_for(data: str) -> list[bytes]:
    return [encode([words]) for words in DATA[data]()]
