"""Commands on keys of any type, and commands of strings on other types."""

from tests.redis.replies.families.family import Family
from tests.redis.replies.loose_replies import SHAPE

TYPES = ["string", "hash", "list", "set", "zset", "stream", "HASH"]


class Keys(Family):
    LOOSE_REPLIES = {"OBJECT": SHAPE, "MEMORY": SHAPE}

    def __init__(self, commands):
        super().__init__(commands)
        self.key = commands.key()

    def makers(self):
        key, pick = self.key, self.pick
        samples = lambda: ["SAMPLES", pick([0, 5, -1, "x"])]
        makers = [
            lambda: [pick(["TYPE", "TYPE", "EXISTS", "TTL", "PERSIST", "GET", "STRLEN", "MGET"]), key],
            lambda: [["EXPIRE", key, self.commands.time("EX")]],
            lambda: [["OBJECT", self.word("ENCODING", "REFCOUNT", "IDLETIME", "FREQ"), key]],
            lambda: [["MEMORY", "USAGE", key, *self.options(samples)]],
            lambda: [[pick(["RENAME", "RENAMENX"]), key, self.other_key()]],
            lambda: [["COPY", key, self.other_key(), *self.maybe("REPLACE")]],
        ]
        scan = lambda: [["SCAN", 0, "COUNT", 1000, "TYPE", pick(TYPES)]]
        return makers + ([scan] if self.commands.may_list_keys else [])

    def spoil(self, words):
        return self.commands.spoil(words)
