"""Every deliberate difference from redis-server 7.0 that the comparison meets.

docs/reference/redis-differences.md has them for users.

The histories leave out what is refused by name, such as keys of several slots or databases together, the numbers that
INCRBYFLOAT reads or rounds otherwise than C's `long double`, and the pattern `**`, which here matches the empty key.

A stand-in is what the real server gets instead of a command.
"""

import re


# A script that fails writes nothing. For a call with this stand-in, the real server's keys are put back if it fails.
UNDONE = ["undone if it fails"]

# Errors in words of our own: a pattern for Redis' text, and one for ours. All others must be the same to the letter.
OWN_WORDS = [
    (r"ERR unknown command '(\w+)', with args .*", r"ERR unknown command '\w+'[;:] .*"),
    (r"ERR DB index is out of range(.*)", r"ERR DB index is out of range: there is one database.*"),
    (r"ERR string exceeds maximum allowed size.*", r"ERR the value would have \d+ bytes; at most \d+ are allowed.*"),
    (
        r"ERR (unknown subcommand|wrong number of arguments for '\w+\|).*",
        r"ERR (unknown subcommand|invalid number of arguments).*",
    ),
    (r"ERR Syntax error in HELLO option .*", r"ERR syntax error"),
    (r"ERR An LFU maxmemory policy is not selected.*", r"ERR An LFU maxmemory policy is not selected.*"),
    (r"NOPROTO .*", r"NOPROTO .*"),
]


def is_same_line(real, ours):
    """Whether two errors or statuses mean the same. Ours are UTF-8, with U+FFFD for other bytes."""
    if real.kind != ours.kind or real.kind not in "+-":
        return False
    in_own_words = (
        re.fullmatch(theirs, real.error, re.S) and re.fullmatch(own, ours.error, re.S) for theirs, own in OWN_WORDS
    )
    return real.value.decode(errors="replace").encode() == ours.value or any(in_own_words)


def is_deliberate(words, real, ours):
    """Whether the replies to `words` differ on purpose, though the effects don't."""
    if words[0] == b"GETEX" and (real in [("$", None), ("$", b""), ("_", b"")] or real.error.startswith("WRONGTYPE")):
        # A wrong time is an error also if the key is missing, or no string.
        return bool(re.fullmatch("ERR (invalid expire time|value is not an integer).*", ours.error))
    if has_wrong_bit_range(words):
        # As in Redis 8, that is an error whatever the key holds.
        return bool(re.fullmatch("ERR (syntax error|value is not an integer).*", ours.error))
    if words[:2] == [b"COMMAND", b"INFO"]:
        # The nil for an unknown command is that of a list.
        return (real.value, ours.value) == ([("$", None)], [("*", None)])
    return False


def is_same_double(real, ours):
    """Redis 7.0 writes a score with 17 digits, and so does ZSCAN in 7.2. Here it has as few as are needed."""
    if real.kind != ours.kind or real.kind not in "$," or not re.fullmatch(rb"-?[\d.]+(e[+-]\d+)?", ours.value or b""):
        return False
    return real.value == b"%.17g" % float(ours.value)


def outdate_cached_count(key):
    """Redis' PFCOUNT caches its answer in the value, and ours doesn't. After this command, both have the same bytes."""
    return ["SETRANGE", key, 8, bytes(7) + b"\x80"]


def is_saturated(mode, real, ours):
    """At the cluster port, a script's number beyond 64 bits is the largest integer, and NaN is 0. Redis has the smallest."""
    return (
        mode != "standalone" and real == (":", b"%d" % -(2**63)) and ours in [(":", b"%d" % (2**63 - 1)), (":", b"0")]
    )


def has_wrong_bit_range(words):
    """Whether BITCOUNT or BITPOS has something else than indices and a unit behind its key or bit."""
    ranges = {b"BITCOUNT": (2, (0, 2, 3)), b"BITPOS": (3, (0, 1, 2, 3))}
    if words[0] not in ranges:
        return False
    start, lengths = ranges[words[0]]
    indices, units = words[start : start + 2], words[start + 2 :]
    are_integers = all(re.fullmatch(rb"0|-?[1-9]\d*", it) and -(2**63) <= int(it) < 2**63 for it in indices)
    return len(words) - start not in lengths or not are_integers or any(it.upper() not in (b"BIT", b"BYTE") for it in units)


def after_refused_select(is_standalone):
    """At the cluster port, FLUSHDB is refused after a refused SELECT, until SELECT 0."""
    return [] if is_standalone else [["SELECT", 0]]


def is_left_out_of_scripts(words):
    """Within a script's reply, a deliberate difference couldn't be told from others."""
    has_wrong_time = words[0] == b"GETEX" and any(
        not re.fullmatch(rb"(?i)[EP]X(AT)?|PERSIST|[1-9]\d{0,14}", it) for it in words[2:]
    )
    return has_wrong_time or has_wrong_bit_range(words)


def is_left_out_after_watch(words):
    """A flush counts as a change of watched keys that are missing, too. Appending nothing counts as no change.

    A change of a stream's groups or last ID counts here, and not in Redis.
    """
    if re.search(rb"X(GROUP|READGROUP|ACK|CLAIM|AUTOCLAIM|SETID)", b" ".join(words)):
        return True
    may_append_nothing = b"APPEND" in b" ".join(words) and (b"" in words or b"''" in b" ".join(words))
    return may_append_nothing or b"FLUSHDB" in b" ".join(words)


def refuses_transaction(mode, real_alone, ours):
    """At the cluster port, a wrong argument refuses its transaction, with the error that Redis has for the command alone."""
    return mode != "standalone" and (real_alone == ours or is_same_line(real_alone, ours))


def as_script(words):
    """What DELEX, DELIFEQ and SET with IFEQ or IFNE mean. Redis 7 doesn't have them."""
    name, key, *rest = words
    if name == b"SET":
        value, condition, other, *options = rest
        act = "return redis.call('set', KEYS[1], unpack(ARGV, 3))"
        otherwise = "old" if b"GET" in map(bytes.upper, options) else "false"
        arguments = [condition, other, value, *options]
    else:
        act, otherwise = "return redis.call('del', KEYS[1])", "0"
        arguments = [b"IFEQ", *rest] if name == b"DELIFEQ" else rest
    if not arguments:
        return [b"DEL", key]
    read = "local old = redis.pcall('get', KEYS[1]) if type(old) == 'table' then return old end"
    return [
        b"EVAL",
        f"{read} if (old == ARGV[2]) == (ARGV[1] == 'IFEQ') then {act} end return {otherwise}",
        1,
        key,
        *arguments,
    ]
