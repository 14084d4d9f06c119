"""Commands on sorted sets, but for those that block."""

from tests.redis.replies.families.family import Family
from tests.redis.replies.loose_replies import SHAPE, page

SCORES = [0, 1, -1, "0.5", "-2.25", "1e3", "+7", ".5", "0.1", "1.5e-7", 2**53, "1e100", "1798000000.123456", "inf", "-inf", "+inf"]
NO_SCORES = ["", "x", "nan", " 1", "1 ", "1e", "1e999", "(1"]
WEIGHTS = [1, 2, 3, "0.5", "0.25", "inf", "x"]


class SortedSets(Family):
    TYPE, CONTENTS, SCAN = "zset", ["ZRANGE", 0, -1, "WITHSCORES"], ("ZSCAN", 2)
    LOOSE_REPLIES = {"ZSCAN": page(2), "ZRANDMEMBER": SHAPE}

    def makers(self):
        key, pick = self.key, self.pick
        return [
            self.add, self.add, self.add, self.rank, self.scan,
            self.by_rank, self.by_rank, self.by_score, self.by_score, self.by_name, self.combine, self.combine,
            lambda: ["ZINCRBY", key, self.score(), self.member()],
            lambda: [pick(["ZREM", "ZMSCORE"]), key, *self.members()],
            lambda: pick([["ZCARD", key], ["ZSCORE", key, self.member()]]),
            lambda: [pick(["ZPOPMIN", "ZPOPMAX"]), key, *self.maybe(self.count())],
            lambda: ["ZMPOP", *self.counted_keys(), self.word("MIN", "MAX"), *self.options(lambda: ["COUNT", self.count()])],
            lambda: pick([
                ["ZRANDMEMBER", key],
                ["ZRANDMEMBER", key, self.signed_count(), *self.maybe(self.word("WITHSCORES"))],
                self.checked_picks("ZRANDMEMBER", "ZSCORE", *self.maybe("WITHSCORES")),
            ]),
        ]

    def score(self):
        if self.chance(0.2):
            return self.pick(NO_SCORES if self.chance(0.15) else SCORES)
        return self.random.randint(-3, self.pick([3, self.size()]))

    def refill(self):
        most = self.pick([2, 100, 5000])
        return self.fill("ZADD", lambda member: [self.random.randint(-2, most), member])

    def add(self):
        options = self.options("NX", "XX", "GT", "LT", "CH", "CH", "INCR") if self.chance(0.6) else []
        members = self.members() if self.chance(0.6) else [self.member()]
        score = self.score if len(members) < 5 else lambda: self.random.randrange(self.size())
        return ["ZADD", self.key, *options, *(word for member in members for word in (score(), member))]

    def rank(self):
        option = self.maybe(self.word("WITHSCORE")) if self.commands.real_version >= (7, 2) else []
        return [[self.pick(["ZRANK", "ZREVRANK"]), self.key, self.member(), *option]]

    def limit(self):
        return ["LIMIT", self.pick([0, 0, 1, 2, -1, self.size() // 2, "x"]), self.pick([0, 1, 3, -1, -2, self.size(), "x"])]

    def range(self, least, most, *by):
        """ZRANGE or ZRANGESTORE."""
        is_reversed = self.chance(0.4)
        ends = [most, least] if is_reversed and by else [least, most]
        words = [self.key, *ends, *by, *(["REV"] if is_reversed else [])]
        words += self.options(self.limit) if by or self.chance(0.1) else []
        if self.chance(0.3):
            return ["ZRANGESTORE", self.other_key(), *words]
        return ["ZRANGE", *words, *self.options("WITHSCORES" if by != ("BYLEX",) or self.chance(0.1) else self.limit)]

    def by_rank(self):
        ends = [self.index(), self.index()]
        if self.chance(0.6):
            return self.range(*ends)
        return self.pick([["ZREVRANGE", self.key, *ends, *self.options("WITHSCORES")], ["ZREMRANGEBYRANK", self.key, *ends]])

    def by_score(self):
        bound = lambda *likely: self.pick(["", "", "("]) + str(self.pick([*likely, self.score(), self.score()]))
        least, most, options = bound("-inf", 0), bound("+inf", self.size()), self.options("WITHSCORES", self.limit)
        if self.chance(0.35):
            return self.range(least, most, "BYSCORE")
        return self.pick([
            ["ZRANGEBYSCORE", self.key, least, most, *options],
            ["ZREVRANGEBYSCORE", self.key, most, least, *options],
            ["ZCOUNT", self.key, least, most],
            ["ZREMRANGEBYSCORE", self.key, least, most],
        ])

    def by_name(self):
        """Such ranges are defined only if all scores are the same."""
        return [*self.fill("ZADD", lambda member: [0, member]), *self.some(self.name_range, 2, 5)]

    def name_range(self):
        def bound(end):
            member = self.member()
            name = self.pick([b"[", b"("]) + (member if isinstance(member, bytes) else str(member).encode())
            return self.pick(["-", "+", "", "m1", "+x", "[", "("]) if self.chance(0.1) else self.pick([name, name, end])

        least, most, options = bound("-"), bound("+"), self.options(self.limit)
        if self.chance(0.3):
            return self.range(least, most, "BYLEX")
        return self.pick([
            ["ZRANGEBYLEX", self.key, least, most, *options],
            ["ZREVRANGEBYLEX", self.key, most, least, *options],
            ["ZLEXCOUNT", self.key, least, most],
            ["ZREMRANGEBYLEX", self.key, least, most],
        ])

    def combine(self):
        name, keys = self.pick(["ZUNION", "ZUNION", "ZINTER", "ZINTER", "ZDIFF", "ZINTERCARD"]), self.counted_keys()
        if name == "ZINTERCARD":
            return [name, *keys, *self.options(lambda: ["LIMIT", self.count()])]
        weights = lambda: ["WEIGHTS", *(self.pick(WEIGHTS) for _ in keys[1:])]
        aggregate = lambda: ["AGGREGATE", self.word("SUM", "MIN", "MAX")]
        options = self.options(weights, aggregate) if name != "ZDIFF" or self.chance(0.1) else []
        if self.chance(0.5):
            return [name + "STORE", self.other_key(), *keys, *options]
        return [name, *keys, *options, *self.maybe("WITHSCORES")]
