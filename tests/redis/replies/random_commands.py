"""Seeded random commands, with all options, edge values and wrong arguments. Those of other types than strings are in families.

No reply may depend on the speed of the machine. So a key expires at once or after hours, and no two times are near each other.
"""

import copy

from tests.harness.resp import to_bytes
from tests.redis.replies import differences
from tests.redis.replies.families.keys import Keys
from tests.redis.replies.values import FLOATS, INT_MAX, INTEGERS, NO_FLOATS, NO_INTEGERS, TEXTS

# The first second of 2100.
FUTURE = 4_102_444_800

PATTERNS = ["*", "**?", "?", "??", "a*", "*a", "*a*", "[ab]", "[^a]", "[a-c]*", "[c-a]", "*[", "[", "[]", "[^]", "[a-", "[a-]"]
PATTERNS += ["", "\\", "\\*", "a\\", "[\\]]", "*:?", "user:*", "{t}*", "{t}[ab]", "*L", "L*x", "L*y", b"\xac*", b"*\0*", "*?*?"]


class Commands:
    """Makes commands on `keys`. Unless `is_atomic`, these can't change together."""

    def __init__(self, random, keys, mode, families, real_version):
        self.random, self.keys, self.real_version = random, keys, real_version
        self.is_atomic, self.is_standalone = mode != "untagged", mode == "standalone"
        # How further keys begin, if they can change together with these.
        self.tag = {"standalone": b"", "tagged": b"{t}"}.get(mode)
        self.pick = random.choice
        self.hours = random.sample(range(2, 20_000), 5000)
        self.families, self.has_collections = families, bool(families)
        # The keys that each family mostly uses, so that they keep their type for a while.
        self.homes = {family: keys[nth :: len(families)] or keys for nth, family in enumerate(families)}
        # The family that has last filled each key, and to which size.
        self.filled_by, self.sizes = {}, {}
        # How members begin, and how many there are for each long one.
        self.member_style = self.pick(["", "m"]), self.pick([7, 50, 10**6, 10**6])
        # Whether the next command may concern all keys.
        self.may_list_keys = False

    def only(self, keys, families):
        """The same generator with fewer keys or families."""
        other = copy.copy(self)
        other.keys, other.families, other.is_atomic = keys, families, self.is_atomic or len(keys) == 1
        return other

    def chance(self, share):
        return self.random.random() < share

    def some(self, make, least, most):
        return [make() for _ in range(self.random.randint(least, most))]

    def key(self, family=None):
        homes = [key for key in self.homes.get(family, []) if key in self.keys]
        return self.pick(homes if homes and self.chance(0.93) else self.keys)

    def value(self):
        return self.pick(self.pick([TEXTS, TEXTS, INTEGERS, INTEGERS, FLOATS, NO_INTEGERS]))

    def integer(self):
        return self.pick(NO_INTEGERS if self.chance(0.1) else INTEGERS)

    def index(self):
        return self.integer() if self.chance(0.2) else self.random.randint(-13, 13)

    def pattern(self):
        return self.pick(PATTERNS) if self.chance(0.8) else self.key()[:-1] + self.pick([b"?", b"*", b"[x]"])

    def time(self, option, may_be_huge=True):
        """A number for EX, PX, EXAT or PXAT."""
        if self.chance(0.2):
            overflowing = [INT_MAX, INT_MAX // 1000, INT_MAX // 1000 + 1, -(2**63), -(2**63 // 1000) - 2]
            huge = [10**15, *overflowing] if may_be_huge else []
            past = [1, 1_000_000] if option.endswith("AT") else []
            return self.pick([0, -1, -100, self.pick(NO_INTEGERS), *huge, *past])
        self.hours.append(self.hours.pop(0))
        seconds = self.hours[0] * 3600 + (FUTURE if option.endswith("AT") else 0)
        return seconds * 1000 + self.random.randrange(1000) if option.startswith("P") else seconds

    def expiry(self):
        option = self.pick(["EX", "PX", "EXAT", "PXAT"])
        return [option, self.time(option)]

    def options(self, *makers):
        """Mostly different ones of these options, in any order."""
        choose = self.random.choices if self.chance(0.2) else self.random.sample
        chosen = choose(makers, k=min(self.pick([0, 1, 1, 2, 2, 3]), len(makers)))
        words = [word for it in chosen for word in (it() if callable(it) else [it])]
        return [word.lower() if isinstance(word, str) and self.chance(0.2) else word for word in words]

    def set(self):
        options = self.options(lambda: [self.pick(["NX", "XX"])], "GET", self.expiry, self.expiry, "KEEPTTL")
        return ["SET", self.key(), self.value(), *(options if self.chance(0.7) else [])]

    def expire(self):
        name, unit = self.pick([("EXPIRE", "EX"), ("PEXPIRE", "PX"), ("EXPIREAT", "EXAT"), ("PEXPIREAT", "PXAT")])
        options = self.options("NX", "XX", "GT", "LT") if self.chance(0.6) else []
        return [name, self.key(), self.time(unit, may_be_huge=not options), *options]

    def on_one_key(self):
        key, pick = self.key(), self.pick
        return pick([
            self.set, self.set, self.set, self.set, self.expire, self.expire,
            lambda: [pick(["GET", "GET", "GETDEL", "STRLEN", "TYPE", "PERSIST", "INCR", "DECR"]), key],
            lambda: [pick(["GET", "INCR", "TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"]), key],
            lambda: [pick(["APPEND", "GETSET", "SETNX"]), key, self.value()],
            lambda: [pick(["INCRBY", "DECRBY"]), key, self.integer()],
            lambda: pick([["SETEX", key, self.time("EX")], ["PSETEX", key, self.time("PX")]]) + [self.value()],
            lambda: ["GETEX", key, *self.options(self.expiry, "PERSIST")],
            lambda: [pick(["GETRANGE", "SUBSTR"]), key, self.index(), self.index()],
            lambda: ["SETRANGE", key, self.index(), self.value()],
        ])()

    def keys_to_copy(self):
        """Only a string can be copied to another tag."""
        return [self.key()] * 2 if self.has_collections and not self.is_atomic else [self.key(), self.key()]

    def on_several_keys(self):
        names = ["MSET", "MGET", "DEL", "UNLINK", "EXISTS", "TOUCH", "COPY"]
        name = self.pick(names + (["MSETNX", "RENAME", "RENAMENX"] if self.is_atomic else []))
        if name.startswith("MSET"):
            return [name, *(word for key in self.some(self.key, 1, 3) for word in (key, self.value()))]
        if name == "COPY":
            return [name, *self.keys_to_copy(), *self.options("REPLACE", lambda: ["DB", self.pick([-1, 16, "x"])])]
        return [name, *(self.some(self.key, 2, 2) if name.startswith("RENAME") else self.some(self.key, 1, 4))]

    def on_all_keys(self):
        # So large a count lists all keys in one call.
        scan = ["SCAN", self.pick([0] * 9 + ["x"]), "COUNT", self.pick([1000] * 9 + [0, -1, "x"])]
        scan += self.options(lambda: ["MATCH", self.pattern()], lambda: ["TYPE", self.pick(["string", "list"])])
        flush = ["FLUSHDB", *self.options("SYNC", "ASYNC")]
        return self.pick([scan, scan, ["KEYS", self.pattern()], ["KEYS", "*"], ["DBSIZE"], ["DBSIZE"], flush])

    def on_no_key(self):
        return self.pick([["PING"], ["PING", self.value()], ["ECHO", self.value()], ["NOSUCH", 1], ["SELECT", self.pick([-1, 16, "x"])]])

    def comparing(self):
        key, value, condition = self.key(), self.pick(["a", "b", 1, ""]), self.pick(["IFEQ", "IFNE"])
        set_if = ["SET", key, self.pick(["a", "b", 1]), condition, value, *self.options("GET", "KEEPTTL")]
        return self.pick([["DELIFEQ", key, value], ["DELEX", key], ["DELEX", key, condition, value], set_if, set_if])

    def floats(self):
        """Sums that are exact both in decimal and in binary."""
        key, number = self.key(), lambda: self.pick(NO_FLOATS if self.chance(0.15) else FLOATS)
        first = ["DEL", key] if self.chance(0.3) else ["SET", key, number(), "KEEPTTL"]
        return [first, *self.some(lambda: ["INCRBYFLOAT", key, number()], 1, 3)]

    def spoil(self, words):
        """One word too many or too few. It is no key, so the keys stay those that are known."""
        if len(words) > 1 and self.chance(0.6):
            return words[:-1]
        takes_keys = words[0] in ("MGET", "DEL", "UNLINK", "EXISTS", "TOUCH")
        return words[:1] if takes_keys else [*words, self.pick(["FOO", "", "EX", "DB", "COUNT"])]

    def next(self, all_keys=False):
        """One command, or a few that belong together."""
        self.may_list_keys = all_keys
        if self.families and self.chance(0.95):
            commands = (self.pick(self.families) if self.chance(0.9) else Keys)(self).next()
        elif self.chance(0.05):
            commands = self.floats()
        else:
            makers = [self.on_one_key] * 14 + [self.on_several_keys] * 5 + [self.on_no_key]
            words = self.pick(makers + [self.on_all_keys] * (2 if all_keys else 0))()
            commands = [self.spoil(words) if self.chance(0.05) else words]
            if words[0] == "SET" and any(str(word).upper() in ("EXAT", "PXAT") for word in words):
                # Redis stores a key whose time is over, and counts it until something looks at it.
                commands.append(["EXISTS", words[1]])
            if words[0] == "SELECT":
                commands += differences.after_refused_select(self.is_standalone)
        return [[to_bytes(word) for word in words] for words in commands]
