"""Commands on the bits of strings."""

from tests.redis.replies.families.family import Family
from tests.redis.replies.values import INT_MAX, NO_INTEGERS

FIELDS = ["u1", "i1", "u4", "i5", "u8", "i8", "u16", "i32", "u33", "u63", "i63", "i64"]
NO_FIELDS = ["u64", "i65", "i0", "U8", "8", "u", "", "u08"]
# Redis takes a number near -2**63 for too large if it sets a narrower field, so there is none.
AMOUNTS = [0, 1, -1, 7, -8, 100, 127, 128, -128, -129, 255, 256, 2**31, 2**62, -(2**62), INT_MAX]


class Bitmaps(Family):
    def makers(self):
        key, pick = self.key, self.pick
        bit = lambda: pick([2, -1, "x", ""]) if self.chance(0.05) else pick([0, 1])
        return [
            self.operation, self.fields, self.fields,
            lambda: ["SETBIT", key, self.offset(), bit()],
            lambda: ["SETBIT", key, self.offset(), bit()],
            lambda: ["GETBIT", key, pick([self.offset()] * 9 + [2**32 - 1])],
            lambda: ["BITCOUNT", key, *self.range()[: pick([0, 2, 3, 3, 3])]],
            lambda: ["BITPOS", key, bit(), *self.range()[: pick([0, 1, 2, 3, 3])]],
        ]

    def refill(self):
        """Long stretches of equal bits, with a few others."""
        size = self.commands.sizes[self.key] = self.pick([1, 2, 7, 8, 9, 40, 513, 1100])
        value = bytearray(self.pick([b"\0" * size, b"\xff" * size, self.random.randbytes(size)]))
        for at in self.some(lambda: self.random.randrange(size), 0, 2):
            value[at] ^= 1 << self.random.randrange(8)
        return [["SET", self.key, b"" if self.chance(0.05) else bytes(value), *self.maybe("KEEPTTL")]]

    def offset(self):
        if self.chance(0.05):
            return self.pick([-1, 2**32, INT_MAX, "#-1", "#", *NO_INTEGERS])
        return self.random.randrange(self.pick([16, 8 * self.size() + 20]))

    def range(self):
        unit = self.word("BIT", "BYTE")
        index = lambda: self.random.randint(-9 * self.size(), 9 * self.size()) if unit == "BIT" else self.index()
        return [self.pick([index(), self.index()]), self.pick([index(), self.index(), -1]), unit]

    def operation(self):
        operator = self.word("AND", "OR", "XOR", "NOT")
        return ["BITOP", operator, self.other_key(), *self.keys(1 if operator == "NOT" else 3)]

    def fields(self):
        def field():
            offset = self.pick([self.offset(), self.random.randrange(12), f"#{self.random.randrange(4)}"])
            return [self.pick(NO_FIELDS if self.chance(0.02) else FIELDS), offset]

        get = lambda: [self.word("GET"), *field()]
        write = lambda: [self.word("SET", "INCRBY"), *field(), self.pick(AMOUNTS)]
        overflow = lambda: ["OVERFLOW", self.word("WRAP", "SAT", "SAT", "FAIL"), *write()]
        name, makers = self.pick([("BITFIELD", [get, write, overflow, overflow])] * 3 + [("BITFIELD_RO", [get] * 9 + [write])])
        return [name, self.key, *(word for words in self.some(lambda: self.pick(makers)(), 0, 4) for word in words)]
