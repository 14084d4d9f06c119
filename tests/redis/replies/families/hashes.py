"""Commands on hashes."""

from tests.redis.replies.families.family import Family
from tests.redis.replies.loose_replies import SHAPE, page, unordered
from tests.redis.replies.values import FLOATS, NO_FLOATS


class Hashes(Family):
    TYPE, CONTENTS, SCAN = "hash", ["HGETALL"], ("HSCAN", 2)
    LOOSE_REPLIES = {"HGETALL": unordered(2), "HKEYS": unordered(), "HVALS": unordered(), "HSCAN": page(2), "HRANDFIELD": SHAPE}

    def makers(self):
        key, pick = self.key, self.pick
        return [
            self.set, self.set, self.floats, self.scan,
            lambda: ["HSETNX", key, self.member(), self.value()],
            lambda: [pick(["HGET", "HGET", "HEXISTS", "HSTRLEN"]), key, self.member()],
            lambda: [pick(["HDEL", "HDEL", "HMGET"]), key, *self.members()],
            lambda: [pick(["HDEL", "HMGET"]), key, *self.members()],
            lambda: [pick(["HLEN", "HLEN", "HGETALL", "HKEYS", "HVALS"]), key],
            lambda: ["HINCRBY", key, self.member(), self.integer()],
            lambda: pick([
                ["HRANDFIELD", key],
                ["HRANDFIELD", key, self.signed_count(), *self.maybe(self.word("WITHVALUES"))],
                self.checked_picks("HRANDFIELD", "HGET", *self.maybe("WITHVALUES")),
            ]),
        ]

    def refill(self):
        return self.fill("HSET", lambda field: [field, self.random.randrange(100)])

    def value(self):
        return self.commands.value() if self.chance(0.6) else self.member()

    def set(self):
        pairs = [word for field in self.members() for word in (field, self.value())]
        return [self.pick(["HSET", "HSET", "HMSET"]), self.key, *pairs]

    def floats(self):
        """Sums that are exact both in decimal and in binary."""
        field, number = self.member(), lambda: self.pick(NO_FLOATS if self.chance(0.15) else FLOATS)
        first = ["HDEL", self.key, field] if self.chance(0.3) else ["HSET", self.key, field, number()]
        return [first, *self.some(lambda: ["HINCRBYFLOAT", self.key, field, number()], 1, 3)]
