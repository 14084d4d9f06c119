"""Commands on streams, without waiting. No ID comes from the clock, and entries are idle for no time or for hours."""

from tests.harness.resp import Reply
from tests.redis.replies.families.family import Family
from tests.redis.replies.loose_replies import SHAPE, Loosely

HOUR, LAST = 3_600_000, 2**64 - 1
# The first millisecond of 2100. After this ID, `*` counts on without the clock.
FUTURE = 4_102_444_800_000
ODD_IDS = ["-", "+", "0", "0-0", "0-1", f"3-{LAST}", f"{LAST}-{LAST}", "03", "+3", "3-", "-3", "3-1-1", "3-*", "x", "", LAST + 1]
# Fields of XINFO that tell the time or describe memory.
LEFT_OUT = {b"radix-tree-keys", b"radix-tree-nodes", b"idle", b"inactive", b"seen-time", b"active-time"}
# Redis 7.0 miscounts these after a trim. The tests of crates/commands compare them with the entries that a group gets.
LEFT_OUT |= {b"entries-read", b"lag"}


def without_times(reply):
    """XINFO without those fields and without times of delivery."""
    if not isinstance(reply.value, list):
        return Reply(":", b"") if reply.kind == ":" and 10**12 < int(reply.value) < FUTURE else reply
    left_out = {at + more for at, item in enumerate(reply.value) if item.kind == "$" and item.value in LEFT_OUT for more in (0, 1)}
    return Reply(reply.kind, [without_times(item) for at, item in enumerate(reply.value) if at not in left_out])


def idle_hours(reply):
    """XPENDING with idle times in hours."""
    if reply.kind != "*" or not reply.value or reply.value[0].kind != "*":
        return reply
    in_hours = lambda id, owner, idle, count: Reply("*", [id, owner, Reply(":", b"%d" % (int(idle.value) // HOUR)), count])
    return Reply("*", [in_hours(*row.value) for row in reply.value])


class Streams(Family):
    TYPE, CONTENTS = "stream", ["XRANGE", "-", "+"]
    LOOSE_REPLIES = {"XINFO": Loosely(without_times, SHAPE.lua), "XPENDING": Loosely(idle_hours, SHAPE.lua)}

    def makers(self):
        key, pick, count = self.key, self.pick, lambda: ["COUNT", self.count()]
        full = lambda: ["FULL", *self.maybe("COUNT", pick([0, 1, -1, 30, "x"]))]
        return [
            self.add, self.add, self.set_id, self.read, self.manage, self.manage, self.pending, self.claim, self.auto_claim,
            self.read_as_group, self.read_as_group, self.read_as_group,
            lambda: [["XADD", key, FUTURE + self.random.randrange(3), "f", 1], ["XADD", key, "NOMKSTREAM", "*", "f", 2]],
            lambda: pick([["XLEN", key], ["XINFO", self.word("GROUPS"), key], ["XINFO", "CONSUMERS", key, self.group()]]),
            lambda: ["XINFO", self.word("STREAM"), key, *pick([[], full(), ["FULL", "COUNT", 0]])],
            lambda: [pick(["XRANGE", "XREVRANGE"]), key, self.bound("-"), self.bound("+"), *self.options(count)],
            lambda: ["XREVRANGE", key, self.bound("+"), self.bound("-"), *self.options(count)],
            lambda: ["XDEL", key, *self.some(self.id, 1, 4)],
            lambda: ["XTRIM", key, *self.trim()],
            lambda: ["XACK", key, self.group(), *self.some(self.id, 1, 6)],
        ]

    def refill(self):
        size = self.commands.sizes[self.key] = self.pick([0, 1, 2, 3, 5, 8, 8, 8, 20, 40, 130])
        entries = [["XADD", self.key, f"{1 + nth // 2}-{nth % 2}", "n", self.numbered(nth)] for nth in range(size)]
        read = ["XREADGROUP", "GROUP", "g", "ada", "COUNT", size // 2, "STREAMS", self.key, ">"]
        return [["DEL", self.key], ["XGROUP", "CREATE", self.key, "g", 0, "MKSTREAM"], *entries, *([read] if size else [])]

    def spoil(self, words):
        """Redis refuses a wrong subcommand before EXEC. Version 7.0 has other words for a wrong XREAD."""
        is_left = words[0] in ("XGROUP", "XINFO") or self.is_old() and words[0] == "XREAD"
        return words if is_left else super().spoil(words)

    def is_old(self):
        return self.commands.real_version < (7, 2)

    def id(self, beyond=0):
        if self.chance(0.06):
            return self.pick(ODD_IDS)
        ms = self.random.randrange(self.pick([3, self.size() // 2 + 3])) + beyond
        return self.pick([ms, f"{ms}-0", f"{ms}-1", f"{ms}-1"])

    def bound(self, usual):
        return self.pick([usual, usual, self.id(), f"({self.id()}"])

    def group(self):
        return self.pick(["g"] * 9 + ["h", "h", "", "g" * 300])

    def consumer(self):
        return self.pick(["ada", "ada", "ada", "bob", "bob", "", b"\xff\0", "c" * 300])

    def trim(self):
        """What `~` removes depends on the server's blocks, unless it is all or nothing."""
        length = self.pick([0, 1, self.size() // 2, self.size() - 1, self.size(), -1, "x"])
        exact = self.pick([[self.word("MAXLEN"), *self.maybe("="), length], ["MINID", *self.maybe("="), self.id()]])
        return self.pick([exact] * 6 + [[*exact, "LIMIT", 5], ["MAXLEN", "~", self.pick([0, 10**6]), *self.maybe("LIMIT", 0)]])

    def add(self):
        ms = self.size() // 2 + self.random.randrange(4)
        id = self.pick([self.id(self.size() // 2), f"{ms}-*", f"{ms}-*"])
        fields = [word for _ in range(self.random.randint(1, 3)) for word in (self.member(), self.member())]
        return ["XADD", self.key, *self.options("NOMKSTREAM", self.trim), id, *(it if it != "*" else "f" for it in fields)]

    def set_id(self):
        added = lambda: ["ENTRIESADDED", self.pick([0, self.size(), 1000, -1])]
        return ["XSETID", self.key, self.id(self.size() // 2 + 3), *self.options(added, lambda: ["MAXDELETEDID", self.id()])]

    def manage(self):
        start, read = self.pick([0, "$", self.id()]), lambda: ["ENTRIESREAD", self.pick([0, 1, 5, -1, -2, "x"])]
        return ["XGROUP", *self.pick([
            [self.word("CREATE"), self.key, self.group(), start, *self.options("MKSTREAM", read)],
            ["CREATE", self.key, "h", start],
            ["SETID", self.key, self.group(), start, *self.options(read)],
            ["DESTROY", self.key, self.pick(["g", "h", "h"])],
            [self.pick(["CREATECONSUMER", "DELCONSUMER"]), self.key, self.group(), self.consumer()],
        ])]

    def streams(self, *usual_ids):
        keys = self.keys(2) if self.chance(0.3) else [self.key]
        # At the cluster port, a wrong word may turn an ID into a key.
        self.has_several_keys = True
        return [self.word("STREAMS"), *keys, *(self.pick([*usual_ids, self.id()]) for _ in keys)]

    def read(self):
        return ["XREAD", *self.options(lambda: ["COUNT", self.count()]), *self.streams(0, 0, "$", ">")]

    def as_consumer(self, words_of):
        """Redis 7.0 creates a consumer only if it gets something, so it is created before."""
        group, consumer = self.group(), self.consumer()
        words = words_of(group, consumer)
        if not self.is_old():
            return words
        keys = [word for word in words[1:] if word in self.commands.keys]
        return [*(["XGROUP", "CREATECONSUMER", key, group, consumer] for key in keys), words]

    def read_as_group(self):
        options = self.options(lambda: ["COUNT", self.count()], lambda: ["COUNT", 2], "NOACK")
        return self.as_consumer(lambda *names: ["XREADGROUP", "GROUP", *names, *options, *self.streams(">", ">", ">", 0)])

    def idle(self):
        return self.pick([0, 0, 0, -5, HOUR, 3 * HOUR, "x"])

    def pending(self):
        listed = [*self.maybe("IDLE", self.idle()), self.bound("-"), self.bound("+"), self.count(), *self.maybe(self.consumer())]
        return ["XPENDING", self.key, self.group(), *self.pick([[], listed, listed, ["-", "+", 1000]])]

    def claim(self):
        options = self.options(
            "FORCE", "JUSTID",
            lambda: ["IDLE", self.pick([2 * HOUR, 2 * HOUR, 4 * HOUR, -HOUR, "x"])],
            lambda: ["TIME", self.pick([FUTURE, -1, "x"])],
            lambda: ["RETRYCOUNT", self.pick([0, 7, -1, "x"])],
            lambda: ["LASTID", self.id()],
        )
        return self.as_consumer(lambda *names: ["XCLAIM", self.key, *names, self.idle(), *self.some(self.id, 1, 5), *options])

    def auto_claim(self):
        options = self.options("JUSTID", lambda: ["COUNT", self.pick([1, 1, 2, 5, 0, -1, "x", 2**63 - 1])])
        return self.as_consumer(lambda *names: ["XAUTOCLAIM", self.key, *names, self.idle(), self.bound("-"), *options])
