"""The costliest form of each Redis command that takes or returns much.

In a template, `A|B` stands for sibling commands, and the words in brackets are repeated up to the limit of arguments.
`#` is the number of the repetition, and `N` is their count. `BIG` is the longest string, and `HUGE` its length.
"""

import functools
import hashlib
import re
from collections.abc import Callable

from tests.drills.costly_requests.row import BUILD, DATA, MIB, Request, Row
from tests.harness.resp import command

ARGUMENTS_MAX = (1 << 21) - 16
STRING_BYTES_MAX = 128 * MIB
SCRIPT_BYTES_MAX = 16 * MIB

TEMPLATES = [
    # Strings and keys
    "SET|SETNX|GETSET|APPEND new BIG",
    "SETEX|PSETEX new 100000 BIG",
    "DELIFEQ new BIG; DELEX new IFEQ BIG",
    "SETRANGE new 1 BIG; SETRANGE new HUGE x; SETBIT new HUGE 1",
    "GET|GETEX|DUMP|DIGEST|GETDEL long; GETRANGE|SUBSTR long 1 -1",
    "GET string",
    "COPY long new; BITOP NOT new long; BITOP OR new [text]",
    "BITFIELD new [SET u8 # 1]; BITFIELD_RO text [GET u8 #]",
    "MSET|MSETNX [# x]; MSETEX N [# x]",
    "MGET [#]; MGET [text]; MGET [string]",
    "DEL|UNLINK|EXISTS|TOUCH [#]",
    "WATCH [#]",
    "KEYS * keys; SCAN 0 COUNT HUGE keys",
    "KEYS PATTERN; SCAN 0 MATCH PATTERN",
    "LCS text text IDX",
    "RESTORE|RESTORE-ASKING new 0 COMPRESSED REPLACE; RESTORE new 0 MEMBERS REPLACE",
    "DUMP hash; COPY hash new",
    "PFADD new [#]; PFCOUNT [counted]; PFMERGE new [counted]",
    # Lists
    "LPUSH|RPUSH new [x]; LPUSHX|RPUSHX list [x]",
    "RPUSH new BIG; LSET list 0 BIG; LINSERT list BEFORE 0 BIG; LREM list 0 BIG",
    "LRANGE list 0 -1; LPOS list 0 COUNT 0",
    "LPOP|RPOP list HUGE; LMPOP 1 list LEFT COUNT HUGE; BLMPOP 1 1 list LEFT COUNT HUGE",
    "LINDEX job 0; LMOVE job job LEFT LEFT; RPOPLPUSH job job; BLMOVE job job LEFT LEFT 1; BRPOPLPUSH job job 1",
    "BLPOP|BRPOP|BZPOPMIN|BZPOPMAX [#] 0.1; LMPOP N [#] LEFT; ZMPOP N [#] MIN",
    "SORT|SORT_RO list; SORT list STORE new; SORT_RO list [GET *]",
    # Hashes
    "HSET|HMSET new [# x]; HSETEX new EX 1000 FIELDS N [# x]",
    "HSET|HSETNX new field BIG",
    "HGETALL|HKEYS|HVALS hash; HSCAN hash 0 COUNT HUGE; HRANDFIELD hash -HUGE WITHVALUES",
    "HGET wide 0; HGETALL wide; HMGET wide [0]; HRANDFIELD wide -HUGE WITHVALUES",
    "HMGET|HDEL hash [#]; HGETDEL hash FIELDS N [#]; HGETEX hash EX 1000 FIELDS N [#]",
    "HEXPIRE|HPEXPIRE hash 1000000 FIELDS N [#]; HEXPIREAT|HPEXPIREAT hash 9999999999 FIELDS N [#]",
    "HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME|HPERSIST hash FIELDS N [#]",
    # Sets
    "SADD new [#]; SADD new BIG",
    "SMISMEMBER|SREM set [#]",
    "SMEMBERS set; SSCAN set 0 COUNT HUGE; SRANDMEMBER set -HUGE; SPOP set HUGE",
    "SUNION|SINTER|SDIFF set set; SUNIONSTORE|SINTERSTORE new set set; SDIFFSTORE new set none",
    "SUNION|SINTER|SDIFF [#]; SINTERCARD N [#]",
    # Sorted sets and places
    "ZADD new [1 #]; ZADD new 1 BIG; ZINCRBY new 1 BIG",
    "ZMSCORE|ZREM zset [#]",
    "ZRANGE|ZREVRANGE zset 0 -1 WITHSCORES; ZRANGEBYSCORE|ZREVRANGEBYSCORE zset 0 0 WITHSCORES",
    "ZRANGEBYLEX zset - +; ZREVRANGEBYLEX zset + -; ZSCAN zset 0 COUNT HUGE; ZRANDMEMBER zset -HUGE WITHSCORES",
    "ZPOPMIN|ZPOPMAX zset HUGE; ZMPOP 1 zset MIN COUNT HUGE; BZMPOP 1 1 zset MIN COUNT HUGE",
    "ZUNION|ZINTER 2 zset zset WITHSCORES; ZDIFF 2 zset none WITHSCORES",
    "ZUNIONSTORE|ZINTERSTORE new 2 zset zset; ZDIFFSTORE new 2 zset none; ZRANGESTORE new zset 0 -1",
    "ZUNION|ZINTER|ZDIFF|ZINTERCARD N [#]",
    "GEOADD new [1 1 #]",
    "GEOPOS|GEOHASH places [1]",
    "GEORADIUS|GEORADIUS_RO places 0 1 99 km WITHCOORD WITHDIST WITHHASH COUNT HUGE",
    "GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO places 1 99 km WITHCOORD WITHDIST WITHHASH COUNT HUGE",
    "GEOSEARCH places FROMMEMBER 1 BYRADIUS 99 km WITHCOORD; GEOSEARCHSTORE new places FROMMEMBER 1 BYRADIUS 99 km",
    # Streams
    "XADD new * [x x]; XADD new * field BIG",
    "XRANGE stream - +; XREVRANGE stream + -; XREAD STREAMS stream 0; XINFO STREAM stream FULL COUNT 0",
    "XREADGROUP GROUP group reader STREAMS stream >",
    "XPENDING stream group - + HUGE pending; XAUTOCLAIM stream group other 0 0 COUNT HUGE pending",
    "XACK stream group [#]; XDEL stream [#]; XCLAIM stream group other 0 [#]",
    "XACKDEL stream group IDS N [#]; XDELEX stream IDS N [#]",
    # Scripts
    "EVAL|EVAL_RO BUILD 0 HUGE; EVALSHA|EVALSHA_RO SHA 0 HUGE build; FCALL|FCALL_RO build 0 HUGE",
    "EVAL return 0 [x]; EVAL return N [#]",
    "EVAL CODE 0; SCRIPT LOAD CODE; SCRIPT EXISTS [#]",
    "FUNCTION LOAD REPLACE LIBRARY; FUNCTION LOAD REPLACE GREEDY",
    "FUNCTION LIST WITHCODE libraries; FUNCTION DUMP libraries",
    # Messages, connections and the server
    "PUBLISH|SPUBLISH channel BIG",
    "SUBSCRIBE|PSUBSCRIBE|SSUBSCRIBE [#]",
    "UNSUBSCRIBE|PUNSUBSCRIBE|SUNSUBSCRIBE [#]; PUBSUB NUMSUB [#]",
    "ECHO|PING BIG",
    "CLIENT TRACKING ON BCAST [PREFIX #:]; CLIENT LIST ID [1]",
    "COMMAND; COMMAND INFO [set]; COMMAND DOCS [set]; COMMAND GETKEYS DEL [#]",
    "CONFIG GET [*]; INFO [all]; LATENCY HISTOGRAM [set]",
]

# Each of these takes and returns little, or refuses a long request before it works on it.
SHORT = """
    ACL ASKING AUTH BGREWRITEAOF BGSAVE BITCOUNT BITPOS CLUSTER DBSIZE DECR DECRBY DISCARD EXPIRE EXPIREAT EXPIRETIME
    FLUSHALL FLUSHDB GEODIST GETBIT HELLO HEXISTS HINCRBY HINCRBYFLOAT HLEN HSTRLEN INCR INCRBY INCRBYFLOAT INCREX
    LASTSAVE LLEN LTRIM MEMORY MODULE MONITOR OBJECT PERSIST PEXPIRE PEXPIREAT PEXPIRETIME PTTL QUIT RANDOMKEY READONLY
    READWRITE RENAME RENAMENX REPLCONF RESET ROLE SAVE SCARD SELECT SHUTDOWN SISMEMBER SLOWLOG SMOVE STRLEN SYNC TIME
    TTL TYPE UNWATCH WAIT WAITAOF XGROUP XLEN XSETID XTRIM ZCARD ZCOUNT ZLEXCOUNT ZRANK ZREMRANGEBYLEX ZREMRANGEBYRANK
    ZREMRANGEBYSCORE ZREVRANK ZSCORE
"""
# These name only the data that a template needs, and aren't sent.
UNSENT = {"keys", "pending", "libraries"}
GREEDY = "local t = {} for n = 1, %d do t[n] = {} end"
REGISTER = "redis.register_function('f', function() end)"


def length_in_dump(length: int) -> bytes:
    return b"\x80" + length.to_bytes(4, "big")


def dump(body: bytes) -> bytes:
    """A payload of DUMP, with its version and Redis' CRC-64."""
    body, crc = body + b"\x09\x00", 0
    for byte in body:
        crc = CRC_TABLE[(crc ^ byte) & 255] ^ crc >> 8
    return body + crc.to_bytes(8, "little")


def crc_of(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ 0x95AC9329AC4BC9B5 * (crc & 1)
    return crc


CRC_TABLE = list(map(crc_of, range(256)))


def compressed(length: int) -> bytes:
    """A string in LZF, whose three bytes stand for 264."""
    count = length // 264 - 1
    packed = b"\0x" + b"\xe0\xff\0" * count
    return dump(b"\0\xc3" + length_in_dump(len(packed)) + length_in_dump(1 + 264 * count) + packed)


def code(divisor: int) -> str:
    """Lua whose compiled form is largest: many empty functions. One function can't have more than 2^18."""
    each = "f=function()" + "f=function()end " * 1000 + "end "
    return "local f " + each * (SCRIPT_BYTES_MAX // divisor // len(each) - 1)


WORDS: dict[str, Callable[[int], object]] = {
    "BIG": lambda divisor: bytes(STRING_BYTES_MAX // divisor),
    "HUGE": lambda divisor: max(1, (STRING_BYTES_MAX - 1) // divisor**2),
    "-HUGE": lambda divisor: -(STRING_BYTES_MAX // divisor**2),
    "PATTERN": lambda divisor: b"?" * (STRING_BYTES_MAX // divisor),
    "BUILD": lambda _: BUILD,
    "SHA": lambda _: hashlib.sha1(BUILD.encode()).hexdigest(),
    "CODE": code,
    "LIBRARY": lambda divisor: f"#!lua name=large\n{REGISTER} {code(divisor)}",
    "GREEDY": lambda divisor: f"#!lua name=large\n{REGISTER} {GREEDY % (ARGUMENTS_MAX * 4 // divisor)}",
    "COMPRESSED": lambda divisor: compressed(STRING_BYTES_MAX // divisor),
    "MEMBERS": lambda divisor: dump(b"\1" + length_in_dump(4 * MIB // divisor) + bytes(4 * MIB // divisor)),
}


def without_head(words: list[object]) -> bytes:
    return command(*words).split(b"\r\n", 1)[1]


@functools.lru_cache(maxsize=24)
def repeated(group: str, count: int) -> bytes:
    if "#" not in group:
        return without_head([*group.split()]) * count
    parts = []
    # Numbers of equal length share a format.
    for digits in range(1, 8):
        form = without_head([*group.replace("#", "#" * digits).split()]).replace(b"#" * digits, b"%d")
        parts += [form % number for number in range(10 ** (digits - 1), min(10**digits, count + 1))]
    return b"".join(parts)


def request_of(template: str, divisor: int) -> bytes:
    before, group, after = [*re.split(r"[\[\]]", template), "", ""][:3]
    count = max(1, ARGUMENTS_MAX // len(group.split()) // divisor) if group else 0

    def words(part: str) -> list[object]:
        sent = (word for word in part.split() if word not in UNSENT)
        return [count if word == "N" else WORDS[word](divisor) if word in WORDS else word for word in sent]

    first, last = words(before), words(after)
    total = len(first) + count * len(group.split()) + len(last)
    return b"".join([b"*%d\r\n" % total, without_head(first), repeated(group, count), without_head(last)])


def row_of(line: str) -> Row:
    names, requests = [], []
    for template in line.split("; "):
        siblings, _, rest = template.partition(" ")
        for name in siblings.split("|"):
            names.append(name)
            requests.append(Request(f"{name} {rest}".strip(), functools.partial(request_of, f"{name} {rest}")))
    return Row(names, requests, [data for data in DATA if data in re.findall(r"\w+", line)])


def transaction(divisor: int) -> bytes:
    return command("MULTI") + command("GET", "text") * (4 * MIB // divisor) + command("EXEC")


ROWS = [*map(row_of, TEMPLATES), Row(["MULTI", "EXEC"], [Request("MULTI [GET text] EXEC", transaction)], ["text"])]
