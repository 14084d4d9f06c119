"""Commands on sets."""

from tests.redis.replies.families.family import Family
from tests.redis.replies.loose_replies import SHAPE, page, unordered

# Pops members and puts them back, which adds each one only if it was popped once.
POPS = """local before, popped = redis.pcall('scard', KEYS[1]), redis.pcall('spop', KEYS[1], ARGV[1])
if popped.err or #popped == 0 then return popped end
return {before, #popped, redis.call('scard', KEYS[1]), redis.call('sadd', KEYS[1], unpack(popped))}"""


class Sets(Family):
    TYPE, CONTENTS, SCAN = "set", ["SMEMBERS"], ("SSCAN", 1)
    LOOSE_REPLIES = {
        **dict.fromkeys(["SMEMBERS", "SINTER", "SUNION", "SDIFF"], unordered()),
        **{"SSCAN": page(), "SPOP": SHAPE, "SRANDMEMBER": SHAPE},
    }

    def makers(self):
        key, pick, operation = self.key, self.pick, self.pick(["SINTER", "SUNION", "SDIFF"])
        return [
            self.pop, self.scan,
            lambda: ["SADD", key, *self.members()],
            lambda: [pick(["SADD", "SREM"]), key, *self.members()],
            lambda: [pick(["SREM", "SMISMEMBER"]), key, *self.members()],
            lambda: pick([["SCARD", key], ["SMEMBERS", key], ["SISMEMBER", key, self.member()]]),
            lambda: ["SMOVE", key, self.other_key(), self.member()],
            lambda: [operation, *self.keys()],
            lambda: [operation + "STORE", self.other_key(), *self.keys()],
            lambda: ["SINTERCARD", *self.counted_keys(), *self.options(lambda: ["LIMIT", self.count()])],
            lambda: pick([["SRANDMEMBER", key, *self.maybe(self.signed_count())], self.checked_picks("SRANDMEMBER", "SISMEMBER")]),
        ]

    def refill(self):
        return self.fill("SADD")

    def pop(self):
        """The servers pop different members, so the rest is deleted or the popped ones return."""
        if self.chance(0.6):
            return ["EVAL", POPS, 1, self.key, self.pick([1, 2, 5, self.size() // 2, self.size()])]
        return [["SPOP", self.key, *self.maybe(self.count())], ["SCARD", self.key], ["DEL", self.key]]
