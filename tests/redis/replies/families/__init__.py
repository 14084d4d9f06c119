"""Seeded random commands for each family but strings. To add a family, derive it from `Family` and list it here."""

from tests.redis.replies.families.bitmaps import Bitmaps
from tests.redis.replies.families.hashes import Hashes
from tests.redis.replies.families.hyperloglogs import HyperLogLogs
from tests.redis.replies.families.keys import Keys
from tests.redis.replies.families.lists import Lists
from tests.redis.replies.families.sets import Sets
from tests.redis.replies.families.sorted_sets import SortedSets
from tests.redis.replies.families.sorting import Sorting
from tests.redis.replies.families.streams import Streams
from tests.redis.replies.families.subsequences import Subsequences

# Each seed with families has one of these groups, and `Keys`.
GROUPS = [
    [Hashes],
    [Lists],
    [Sets],
    [SortedSets],
    [Streams],
    [Bitmaps, HyperLogLogs, Subsequences],
    [SortedSets, Sets],
    [Sorting, Lists, Sets, SortedSets, Hashes],
]
ALL = {Keys, *(family for group in GROUPS for family in group)}

LOOSE_REPLIES = {name.encode(): way for family in ALL for name, way in family.LOOSE_REPLIES.items()}
BY_TYPE = {family.TYPE.encode(): family for family in ALL if family.TYPE}
