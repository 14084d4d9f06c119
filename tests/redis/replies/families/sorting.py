"""SORT and SORT_RO."""

from tests.redis.replies.families.family import Family

NUMBERS = [0, 1, 2, 10, -3, "1.5", "1.0", "1e2", "-inf", "007"]


class Sorting(Family):
    def makers(self):
        makers = [self.any_key, self.numbers]
        return makers + ([self.by_other_keys] * 2 if self.commands.tag is not None else [])

    def sort(self, *options):
        limit = lambda: ["LIMIT", self.pick([0, 0, 1, 3, -1, 500, "x"]), self.pick([0, 1, 2, 5, -1, 2**63 - 1])]
        store = ["STORE", self.other_key()] if self.chance(0.3) else []
        name = "SORT_RO" if self.chance(0.05 if store else 0.3) else "SORT"
        return [name, self.key, *options, *self.options("ASC", "DESC", limit), *store]

    def any_key(self):
        self.key = self.commands.key()
        return self.sort(*(["ALPHA"] if self.chance(0.8) else []))

    def collection(self, members):
        """Commands that store `members` in a collection of any type, and whether that has an order."""
        name = self.pick(["RPUSH", "SADD", "ZADD"])
        words = [word for member in members for word in ([self.random.randrange(4)] if name == "ZADD" else []) + [member]]
        return [["DEL", self.key], [name, self.key, *words]], name != "SADD"

    def numbers(self):
        members = self.some(lambda: self.pick([self.pick(NUMBERS), self.random.randrange(300)]), 1, self.pick([8, 200]))
        commands, has_order = self.collection(members)
        return [*commands, self.sort(*(self.options("ALPHA", lambda: ["BY", "nosort"]) if has_order else []))]

    def by_other_keys(self):
        """Each member has a string and a hash, unless it is the last. Their texts differ, because ties have no order."""
        tag, members = self.commands.tag.decode(), self.random.sample(range(8), self.random.randint(2, 6))
        commands, _ = self.collection(members)
        commands.append(["DEL", *(f"{tag}{kind}:{member}" for kind in "sh" for member in members)])
        for member, text, field in zip(members[:-1], *(self.random.sample(NUMBERS, 6) for _ in range(2))):
            commands += [["SET", f"{tag}s:{member}", text], ["HSET", f"{tag}h:{member}", "f", field]]
        by = ["BY", tag + self.pick(["s:*", "h:*->f"]), *self.maybe("ALPHA")] if self.chance(0.7) else []
        patterns = ["#", *(tag + pattern for pattern in ["s:*", "h:*->f", "h:*->g", "h:*", "s:*->f", "h:*->", "s:1"])]
        gets = [word for pattern in self.some(lambda: self.pick(patterns), 0, 3) for word in ("GET", pattern)]
        return [*commands, self.sort(*by, *gets)]
