"""LCS."""

from tests.redis.replies.families.family import Family


class Subsequences(Family):
    def makers(self):
        return [self.similar, self.similar, lambda: self.lcs(self.other_key())]

    def lcs(self, other):
        shortest = lambda: ["MINMATCHLEN", self.pick([0, 1, 2, 4, -1, "x"])]
        return ["LCS", self.key, other, *self.options("IDX", "IDX", "LEN", "WITHMATCHLEN", shortest)]

    def similar(self):
        """Texts of few letters have many longest subsequences. Here 64 letters are compared at once."""
        letters, other = self.pick([b"ab", b"acgt", bytes(range(256))]), self.other_key()
        text = lambda: bytes(self.random.choices(letters, k=self.pick([0, 1, 5, 20, 63, 64, 65, 128, 300])))
        return [["SET", self.key, text()], ["SET", other, text()], self.lcs(other)]
