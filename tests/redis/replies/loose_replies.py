"""Replies that a server may choose in part: their order, a random member, or a fact about its memory.

Each way to compare them has a function for replies, and the same in Lua for calls in scripts.
"""

from typing import Callable, NamedTuple

from tests.harness.resp import Reply

LUA_FUNCTIONS = {
    "page": "local function page(r, n) return r.err and r or {r[1], unordered(r[2], n)} end",
    "unordered": "local function unordered(r, n) if r.err then return r end local all = {} "
    "for k, v in pairs(r.set or r.map or {}) do all[#all + 1] = {k, v} end "
    "for i = 1, #r, n do all[#all + 1] = {unpack(r, i, i + n - 1)} end "
    "table.sort(all, function(a, b) return a[1] < b[1] end) return {r.set and 'set' or r.map and 'map' or 'list', all} end",
    "shape": "local function shape(r) if type(r) ~= 'table' then return type(r) elseif r.err then return r end "
    "local n = #r for _ in pairs(r.set or {}) do n = n + 1 end return {n, r.set and 'set' or type(r[1])} end",
}


class Loosely(NamedTuple):
    """What is compared of a reply, and the Lua expression for that."""

    essence: Callable
    lua: str


def sort(reply, width):
    if not isinstance(reply.value, list):
        return reply
    groups = sorted(reply.value[at : at + width] for at in range(0, len(reply.value), width))
    return Reply(reply.kind, [item for group in groups for item in group])


def shape(reply):
    if isinstance(reply.value, list):
        return Reply(reply.kind, [shape(item) for item in reply.value])
    return reply if reply.error or reply.value is None else Reply(reply.kind, b"")


def unordered(width=1):
    """Groups of `width` elements, in any order."""
    return Loosely(lambda reply: sort(reply, width), f"unordered(%s, {width})")


def page(width=1):
    """A cursor, and such groups."""
    essence = lambda reply: reply if reply.kind != "*" else Reply("*", [sort(part, width) for part in reply.value])
    return Loosely(essence, f"page(%s, {width})")


# Errors, types and lengths, but no values.
SHAPE = Loosely(shape, "shape(%s)")
