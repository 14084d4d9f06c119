"""Commands on lists, but for those that block."""

from tests.redis.replies.families.family import Family


class Lists(Family):
    TYPE, CONTENTS = "list", ["LRANGE", 0, -1]

    def makers(self):
        key, pick, end = self.key, self.pick, lambda: self.word("LEFT", "RIGHT")
        return [
            self.set, self.trim, self.position, self.crowd,
            lambda: [pick(["LPUSH", "RPUSH"]), key, *self.members()],
            lambda: [pick(["LPUSH", "RPUSH", "LPUSHX", "RPUSHX"]), key, *self.members()],
            lambda: [pick(["LPOP", "RPOP"]), key, *self.maybe(self.count())],
            lambda: pick([["LLEN", key], ["LINDEX", key, self.index()], ["LINDEX", key, self.index()]]),
            lambda: ["LRANGE", key, self.index(), self.index()],
            lambda: ["LINSERT", key, self.word("BEFORE", "AFTER"), self.member(), self.member()],
            lambda: ["LREM", key, pick([0, 0, 1, -1, 2, -2, 50, -50, "x", 2**63 - 1]), self.member()],
            lambda: pick([["LMOVE", key, self.other_key(), end(), end()], ["RPOPLPUSH", key, self.other_key()]]),
            lambda: ["LMPOP", *self.counted_keys(), end(), *self.options(lambda: ["COUNT", self.count()])],
        ]

    def refill(self):
        repeats = self.chance(0.4)
        return self.fill(self.pick(["LPUSH", "RPUSH"]), lambda it: [self.numbered(self.random.randrange(6)) if repeats else it])

    def set(self):
        """Redis 7.2 cuts the index of a short list to 32 bits."""
        index = self.index()
        return ["LSET", self.key, 10**9 if isinstance(index, int) and abs(index) >= 2**31 else index, self.member()]

    def trim(self):
        ends = [self.random.randint(0, 3), -self.random.randint(1, 3)] if self.chance(0.5) else [self.index(), self.index()]
        return ["LTRIM", self.key, *ends]

    def position(self):
        rank = lambda: ["RANK", self.pick([1, 2, 3, -1, -2, 40, -40, 0, "x", 2**63 - 1])]
        options = self.options(rank, lambda: ["COUNT", self.count()], lambda: ["MAXLEN", self.count()])
        return ["LPOS", self.key, self.member(), *options]

    def crowd(self):
        """Inserts at one place, sometimes until the gap between two positions is used up."""
        side, pivot = self.pick(["BEFORE", "AFTER"]), self.member()
        return [["LINSERT", self.key, side, pivot, nth] for nth in range(80 if self.chance(0.1) else 2)]
