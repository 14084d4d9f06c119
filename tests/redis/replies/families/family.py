"""What the generators of all families share: keys, members, sizes, indices and wrong arguments."""

import re

# A collection changes its form at 128 members or 1 KiB here, and at 128 or 512 members in Redis.
SIZES = [1, 2, 3, 5, 8, 8, 20, 20, 60, 127, 128, 129, 200, 511, 513]
# For trees of two and three levels.
LARGE_SIZES = [1500, 1500, 6000]
# Redis changes its form for members of more than 64 bytes. Here those of more than 256 are stored apart.
WIDTHS = [63, 64, 65, 255, 256, 257, 1100, 9000]
ODD_MEMBERS = ["", "a", "A", "b", "-1", "01", "1.0", 2**63 - 1, 2**63, "grüße", b"\xff\0z", "a\r\nb", "*", "nx"]
PATTERNS = ["*", "m*", "*1", "?", "m?", "*[05]", "1*", "[^m]*", "*.", "nothing", ""]
EMPTYING = re.compile("DEL|RENAME.*|LTRIM|ZREMRANGE.*|.*STORE")

# Whether a command that picks members has picked right. ARGV has the command, its count, and how to look a member up.
PICKS = """local picked, seen, different = redis.pcall(ARGV[1], KEYS[1], ARGV[2], unpack(ARGV, 4)), {}, 0
if picked.err then return picked end
for nth = 1, #picked, #ARGV - 2 do
  local found = redis.call(ARGV[3], KEYS[1], picked[nth])
  if not found or found == 0 or ARGV[4] and found ~= picked[nth + 1] then return {'wrong', picked[nth]} end
  different, seen[picked[nth]] = different + (seen[picked[nth]] and 0 or 1), true
end
return {#picked, tonumber(ARGV[2]) > 0 and different}"""


class Family:
    """Makes the commands of one family, with the random numbers and keys of `commands`."""

    # What TYPE calls its keys, if it has a type of its own.
    TYPE = None
    # The command that lists such a key, without the key.
    CONTENTS = None
    # The command that does so in pages, and the elements for each member.
    SCAN = None
    # How to compare those replies that may differ, by command.
    LOOSE_REPLIES = {}

    def __init__(self, commands):
        self.commands, self.random = commands, commands.random
        self.pick, self.chance, self.some = commands.pick, commands.chance, commands.some
        self.options, self.integer = commands.options, commands.integer
        # The first key of the next command.
        self.key = commands.key(type(self))
        self.has_several_keys = False

    def makers(self):
        """Functions that return a command, or a list of commands that must stay together."""
        raise NotImplementedError

    def refill(self):
        """Commands that give the first key new contents."""
        return []

    def next(self):
        """Most commands should find members, so a key that may have lost them is filled first."""
        is_likely_empty = self.commands.filled_by.get(self.key) != type(self)
        first = self.refill() if self.chance(0.85 if is_likely_empty else 0.1) else []
        if first:
            self.commands.filled_by[self.key] = type(self)
        made = self.draw()
        for name, *words in made:
            for word in words[:2] if EMPTYING.fullmatch(name) else []:
                self.commands.filled_by.pop(word, None)
        return first + made

    def draw(self):
        made = self.pick(self.makers())()
        if isinstance(made[0], list):
            return made
        # At the cluster port, a word that becomes a key would have another slot.
        may_spoil = made[0] != "EVAL" and (self.commands.is_standalone or not self.has_several_keys)
        return [self.spoil(made) if may_spoil and self.chance(0.08) else made]

    def spoil(self, words):
        """One word too many, too few, or wrong."""
        at, wrong = self.random.randrange(1, len(words)), self.pick(["FOO", "1.5"])
        replaced = words if words[at] in self.commands.keys else [*words[:at], wrong, *words[at + 1 :]]
        return self.pick([words[:-1], [*words, wrong], replaced, replaced])

    def other_key(self):
        """A key that can change together with the first."""
        self.has_several_keys = True
        return self.commands.key(type(self)) if self.commands.is_atomic else self.key

    def keys(self, most=3):
        self.has_several_keys = True
        return [self.key, *self.some(self.other_key, 0, most - 1)]

    def counted_keys(self, most=3):
        """Keys after their number, which may be wrong."""
        keys = self.keys(most)
        wrong = [0, -1, "x", 100] + ([len(keys) + 1, len(keys) - 1] if self.commands.is_standalone else [])
        return [self.pick(wrong) if self.chance(0.06) else len(keys), *keys]

    def word(self, *words):
        """One of these keywords, in any case."""
        word = self.pick(words)
        return word.lower() if self.chance(0.2) else word

    def maybe(self, *words):
        return list(words) if self.chance(0.5) else []

    def size(self):
        """About how many members the first key has."""
        return self.commands.sizes.get(self.key, 8)

    def numbered(self, number):
        """The member with this number. In some histories all are integers, and in some a few are long."""
        prefix, long_every = self.commands.member_style
        width = WIDTHS[number // long_every % len(WIDTHS)] if number % long_every == 2 and number < 600 else 0
        return f"{prefix}{number}".ljust(width, ".")

    def member(self):
        if self.chance(0.1):
            return self.pick(ODD_MEMBERS) if self.chance(0.7) else "w" * self.pick(WIDTHS)
        return self.numbered(self.random.randrange(self.pick([6, self.size() + 3, self.size() + 3])))

    def members(self):
        """A few, or enough to take a collection across a threshold."""
        if self.chance(0.9):
            return self.some(self.member, 1, 4)
        first = self.random.randrange(self.size())
        return [self.numbered(first + nth) for nth in range(self.random.randint(1, min(self.size() + 5, 700)))]

    def fill(self, name, words_of=lambda member: [member]):
        """Commands that give the first key a new size."""
        size = self.commands.sizes[self.key] = self.pick(LARGE_SIZES if self.chance(0.04) else SIZES)
        numbers = self.random.sample(range(size), size) if self.chance(0.5) else range(size)
        words = [word for number in numbers for word in words_of(self.numbered(number))]
        return [["DEL", self.key], *([name, self.key, *words[at : at + 3000]] for at in range(0, len(words), 3000))]

    def index(self):
        """Near an end of the collection, or anywhere in it."""
        if self.chance(0.08):
            return self.integer()
        near = self.pick([0, 0, self.size(), self.random.randrange(self.size())])
        return self.pick([1, -1]) * near + self.random.randint(-2, 2)

    def count(self):
        if self.chance(0.1):
            return self.pick([-1, "x", "", "1.0", 2**31, 2**63 - 1, 2**63])
        return self.pick([0, 1, 1, 2, 3, 5, self.size() // 2, self.size()])

    def signed_count(self):
        """For commands that repeat members if it is negative."""
        return self.pick([0, 1, 2, 5, -1, -2, -20, self.size() // 2, self.size() - 1, 2**31, "x", -(2**63)])

    def scan(self):
        """So large a count lists all members in one call."""
        count = ["COUNT", self.pick([10_000] * 9 + [0, -1, "x"])]
        match = self.options(lambda: ["MATCH", self.pick(PATTERNS)])
        return [self.SCAN[0], self.key, self.pick([0] * 19 + ["x"]), *count, *match]

    def checked_picks(self, name, lookup, *option):
        """A script that has `name` pick members, and checks them by `lookup`."""
        count = self.pick([1, 3, -3, -30, self.size() // 2 + 1, self.size() + 1])
        return ["EVAL", PICKS, 1, self.key, name, count, lookup, *option]
