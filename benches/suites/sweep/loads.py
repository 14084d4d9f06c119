"""The loads of the sweep. Each keeps its data at about one size, and its replies at one number of lines.

Commands are separated by `;`. These stand for something else:

| in a command | meaning |
|---|---|
| `[words]` | the words, once for each unit of the size. `#` counts them from 0, and `%` from half of the size |
| `VALUE`, `SIZE` | as many bytes as the size; the size as a number |
| `<rising>` | a number that begins at the size, and rises with each call |
| `<oldest>` | that number less the size |
| `<cyclic>` | that number modulo the size |
| `<of-100>` | that number modulo 100 |
| a key of `SCRIPTS` | that script's digest |
"""

import hashlib
import itertools
import re
from collections.abc import Iterator
from typing import NamedTuple

from benches.measuring.limiter import LIMITER_SCRIPT

SCRIPTS = {
    "LIMITER": LIMITER_SCRIPT,
    "UNLOCK": b"if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
    "SUMMING": b"local sum = 0 for _, n in ipairs(redis.call('HVALS', KEYS[1])) do sum = sum + n end return sum",
    "ENQUEUE": b"""
        local id = redis.call('INCR', KEYS[1])
        redis.call('HSET', 'job:' .. id % 100, 'data', id .. ARGV[1], 'options', cjson.encode({attempts = 3, id = id}))
        redis.call('LPUSH', KEYS[2], id)
        redis.call('LTRIM', KEYS[2], 0, 99)
        redis.call('XADD', KEYS[3], 'MAXLEN', '~', 1000, '*', 'event', 'added', 'job', id)
        return id""",
}


class Load(NamedTuple):
    name: str
    size: int
    commands: str
    setup: str
    writes: bool


def read(name: str, size: int, commands: str, setup: str) -> Load:
    return Load(name, size, commands, setup, writes=False)


def write(name: str, size: int, commands: str, setup: str = "") -> Load:
    return Load(name, size, commands, setup, writes=True)


STRING = "SET key VALUE EX 600"
KEYS = "MSET [key# value#]"
HASH = "HSET key [field# 1#]"
LIST = "RPUSH key [member#]"
SETS = "SADD key [member#]; SADD other [member%]"
SORTED = "ZADD key [# member#]; ZADD other [# member%]"
STREAM = "[XADD key * field value#;]"
SKETCHES = "PFADD key [member#]; PFADD other [member%]"
PLACES = "GEOADD key [13.# 52.# member#]"

LOADS = [
    read("GET, bytes", 100, "GET key", STRING),
    read("GET of a page, bytes", 10_000, "GET key", STRING),
    write("SET, bytes", 100, "SET key<of-100> VALUE"),
    write("SET EX of a page, bytes", 10_000, "SET key<of-100> VALUE EX 600"),
    write("SET GET, bytes", 100, "SET key VALUE GET", STRING),
    read("MGET, keys", 20, "MGET [key#]", KEYS),
    write("MSET, keys", 20, "MSET [key# <rising>]"),
    read("pipelined GETs", 20, "[GET key#;]", KEYS),
    write("pipelined SETs", 20, "[SET key# <rising>;]"),
    write("INCR, counters", 1000, "INCR count<cyclic>"),
    write("APPEND, bytes before", 10_000, "APPEND key x", STRING),
    write("SETRANGE, bytes", 10_000, "SETRANGE key 5000 <rising>", STRING),
    read("GETRANGE, bytes", 10_000, "GETRANGE key 100 199", STRING),
    write("GETEX, bytes", 10_000, "GETEX key EX 600", STRING),
    write("EXPIRE of a session, bytes", 1000, "EXPIRE key 600", STRING),
    write("EXPIRE of a page, bytes", 100_000, "EXPIRE key 600", STRING),
    write("GET and EXPIRE, bytes", 100_000, "GET key; EXPIRE key 600", STRING),
    read("GET after a renewal, bytes", 100_000, "GET key", f"{STRING}; WAIT 1 0; EXPIRE key 600"),
    write("RENAME there and back, bytes", 10_000, "MULTI; RENAME key other; RENAME other key; EXEC", STRING),
    write("COPY, bytes", 1000, "COPY key other REPLACE", STRING),
    read("EXISTS and TTL, keys", 1000, "EXISTS key<cyclic>; TTL key<cyclic>", KEYS),
    write("SET and DEL, keys", 1000, "SET key<rising> value; DEL key<oldest>", KEYS),
    read("SCAN, keys", 100, "SCAN 0 COUNT 1SIZE", KEYS),
    write("SETBIT on and off, bytes", 10_000, "SETBIT key 800 1; SETBIT key 800 0", STRING),
    read("BITCOUNT, bytes", 10_000, "BITCOUNT key", STRING),
    write("PFADD, elements before", 1000, "PFADD key member<rising>", SKETCHES),
    read("PFCOUNT, elements", 1000, "PFCOUNT key", SKETCHES),
    read("PFCOUNT of two, elements", 1000, "PFCOUNT key other", SKETCHES),
    read("HGET, fields", 50, "HGET key field<cyclic>", HASH),
    read("HMGET, fields", 10, "HMGET key [field#]", HASH),
    read("HGETALL, fields", 20, "HGETALL key", HASH),
    write("HSET of one, fields", 50, "HSET key field<cyclic> <rising>", HASH),
    write("HSET of all, fields", 10, "HSET key<of-100> [field# <rising>]"),
    write("HINCRBY, fields", 50, "HINCRBY key field<cyclic> 1", HASH),
    write("HSET and HDEL, fields", 100, "HSET key field<rising> 1; HDEL key field<oldest>", HASH),
    write("LPUSH and RPOP, members", 1000, "LPUSH key member<rising>; RPOP key", LIST),
    write("RPUSH and LPOP of many", 20, "RPUSH key [<rising>#]; LPOP key SIZE", LIST),
    write("LPUSH and LTRIM, members", 100, "LPUSH key member<rising>; LTRIM key 0 SIZE", LIST),
    write("LPUSH and BRPOP, bytes", 500, "LPUSH key VALUE; BRPOP key 1"),
    write("LMOVE, members", 1000, "LMOVE key key LEFT RIGHT", LIST),
    read("LRANGE, members", 50, "LRANGE key 0 -1", LIST),
    read("SISMEMBER, members", 1000, "SISMEMBER key member<cyclic>", SETS),
    read("SMEMBERS, members", 50, "SMEMBERS key", SETS),
    read("SRANDMEMBER, members", 1000, "SRANDMEMBER key 5", SETS),
    write("SADD and SREM, members", 1000, "SADD key member<rising>; SREM key member<oldest>", SETS),
    read("SINTER, members", 500, "SINTER key other", SETS),
    read("SDIFF, members", 500, "SDIFF key other", SETS),
    write("SUNIONSTORE, members", 500, "SUNIONSTORE result key other", SETS),
    write("ZINCRBY, members", 1000, "ZINCRBY key 7 member<cyclic>", SORTED),
    write("ZADD of many", 20, "ZADD key [<rising> member#]"),
    write("ZADD and ZPOPMIN, members", 1000, "ZADD key <rising> member<rising>; ZPOPMIN key", SORTED),
    read("ZRANK, members", 1000, "ZRANK key member<cyclic>", SORTED),
    read("ZRANGE WITHSCORES, members", 20, "ZRANGE key 0 -1 WITHSCORES", SORTED),
    write("ZUNIONSTORE, members", 100, "ZUNIONSTORE result 2 key other", SORTED),
    read("GEOSEARCH, places", 100, "GEOSEARCH key FROMLONLAT 13 52 BYRADIUS 5 km ASC COUNT 10", PLACES),
    write("XADD MAXLEN, bytes", 100, "XADD key MAXLEN ~ 1000 * field VALUE"),
    read("XRANGE, entries", 20, "XRANGE key - +", STREAM),
    write("PUBLISH, bytes", 100, "PUBLISH channel VALUE"),
    write("pipelined transactions", 2, "[MULTI; INCR count#; EXPIRE count# 600; EXEC;]"),
    write("a limiter's script, counters", 100, "EVALSHA LIMITER 1 count<cyclic> 1000000000 600000"),
    write("a lock and its script, bytes", 20, "SET key<rising> VALUE NX PX 9000; EVALSHA UNLOCK 1 key<rising> VALUE"),
    read("a script that sums, fields", 20, "EVALSHA SUMMING 1 key", HASH),
    write("a script that adds a job, bytes", 200, "EVALSHA ENQUEUE 3 id waiting events VALUE"),
]


def expand(text: str, size: int) -> list[list[bytes]]:
    """The words of each command. Those in angle brackets stay for `numbered`."""

    def repeat(words: re.Match[str]) -> str:
        return " ".join(words[1].replace("#", f"{nth:08}").replace("%", f"{nth + size // 2:08}") for nth in range(size))

    text = re.sub(r"\[(.*?)]", repeat, text).replace("SIZE", str(size)).replace("VALUE", "v" * size)
    for name, script in SCRIPTS.items():
        text = text.replace(name, hashlib.sha1(script).hexdigest())
    return [words for command in text.split(";") if (words := command.encode().split())]


def numbered(request: bytes, size: int) -> Iterator[bytes]:
    """The encoded `request` for each call. A number is as long as the name that it replaces."""
    template = re.sub(rb"<(.{6})>", rb"%(\1)08d", request)
    for nth in itertools.count(size):
        yield template % {b"rising": nth, b"oldest": nth - size, b"cyclic": nth % size, b"of-100": nth % 100}
