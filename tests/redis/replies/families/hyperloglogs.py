"""Commands on HyperLogLogs. Their bytes are compared, too.

Redis adds to a damaged value unless it happens to notice the damage. So each group of commands begins with new keys.
"""

from tests.redis.replies import differences
from tests.redis.replies.families.family import Family

# A sparse value becomes dense at about 1650 elements.
SIZES = [0, 1, 3, 10, 100, 100, 900, 1600, 1700, 2500]
HEADER = b"HYLL\1" + bytes(10) + b"\x80"
INVALID = [b"", b"HYLL", b"12", b"HYLX" + HEADER[4:] + b"\x7f\xff", b"HYLL\2" + HEADER[5:] + b"\x7f\xff", b"HYLL\0" + HEADER[5:]]
DAMAGED = [HEADER, HEADER + b"\x7f\xfe", HEADER + b"\x7f\xfe\x81", HEADER + b"\x7f\xff\0", HEADER + b"\x7f\xff\x7f\xff"]


class HyperLogLogs(Family):
    def makers(self):
        return [self.valid, self.valid, self.foreign, self.invalid]

    def add(self, key):
        first, size = self.random.randrange(3000), self.pick(SIZES)
        return ["PFADD", key, *map(self.numbered, range(first, first + size)), *self.some(self.member, 0, 2)]

    def use(self, keys):
        """Commands on `keys`, each followed by a look at the bytes."""
        key = self.pick(keys)
        command = self.pick([
            lambda: [self.add(key)],
            lambda: [["PFADD", key, *self.some(self.member, 0, 3)]],
            lambda: [["PFADD", key], ["PFCOUNT", key], differences.outdate_cached_count(key)],
            lambda: [["PFCOUNT", key, *keys]],
            lambda: [["PFMERGE", key, *self.random.sample(keys, self.random.randint(0, len(keys)))]],
        ])()
        return [*command, ["GET", key]]

    def uses(self, keys):
        return [words for commands in self.some(lambda: self.use(keys), 1, 4) for words in commands]

    def valid(self):
        keys = self.keys()
        return [["DEL", *keys], ["PFCOUNT", self.key], self.add(self.key), *self.uses(keys)]

    def foreign(self):
        """A value with high ranks or long runs, which only many elements would give, and with a cached count."""
        runs = bytes(self.pick([0x80, 0x81, 0x83, 0x84, 0xFC, 0, 5]) for _ in range(self.pick([10, 2980, 3100])))
        left = 16384 - sum((run & 3 if run & 0x80 else run) + 1 for run in runs)
        sparse = HEADER + runs + (0x4000 + left - 1).to_bytes(2, "big")
        dense = b"HYLL\0" + HEADER[5:] + self.random.randbytes(12288)
        value = self.pick([sparse, sparse, dense])
        cached = [["SET", self.key, value[:8] + (77).to_bytes(8, "little") + value[16:]], ["PFCOUNT", self.key]]
        return [*cached, ["SET", self.key, value], *self.uses([self.key])]

    def invalid(self):
        value = self.pick(self.pick([INVALID, DAMAGED]))
        first = [["SET", self.key, value]] if self.chance(0.8) else [["DEL", self.key], ["RPUSH", self.key, 1]]
        name = self.pick(["PFCOUNT", "PFMERGE"] + ([] if value in DAMAGED else ["PFADD"]))
        return [*first, [name, self.key, *self.maybe(self.key)]]
