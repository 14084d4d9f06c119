"""The stages of a command's way through the servers, and which functions belong to each."""

import collections
import functools
import re

SOCKETS, PARSE, LANE, ROUTE, DRAFT, ORDER, LINKS, TABLES = STAGES = (
    "sockets, tasks, timers",
    "parse",
    "lane, reply",
    "route, admit",
    "draft",
    "order, commit, ring",
    "encode, links, decode",
    "tables, trees",
)
# The first pattern that matches a function's name counts. An inlined function counts for the one that contains it.
PATTERNS = (
    (LINKS, r"bincode|crc32fast|::codec::|message_bytes|effect_bytes"),
    (LINKS, r"jumpgate::net::|engine::frames|::transport::|server::streams"),
    (SOCKETS, r"^<?(tokio|mio)|client::socket|::outgoing::|engine::tasks|::alarm::|poll_timeout|runtime::pulse"),
    (PARSE, r"protocol::parse|::session::|commands::command::|take_command$|next_command|hyper|httparse"),
    (LANE, r"jumpgate_gateway|jumpgate_requests"),
    (DRAFT, r"jumpgate_commands::(?!table|args)|jumpgate_lua|UnderLock|runs::answer|::(query|look_up\w*|draft)$"),
    (ORDER, r"core::replica|stored_replies|store::recent|shard::(partitions|replicas|rings|feed_events|publications)"),
    (TABLES, r"core::store::(?!effect)|jumpgate_collections"),
    (ROUTE, r"jumpgate_core::(node|placement)|jumpgate::runtime"),
)
CALLERS_MAX = 12


@functools.cache
def stage_of(function: str) -> str | None:
    """`None` for a helper, such as the allocator."""
    if function.startswith("core::ptr::drop_in_place"):
        return None
    return next((stage for stage, pattern in PATTERNS if re.search(pattern, function)), None)


def without_helpers(
    own: collections.Counter[str], callers: dict[str, collections.Counter[str]]
) -> collections.Counter[str]:
    """Gives the instructions of each helper to its callers, in proportion to what their calls have cost."""
    for _ in range(CALLERS_MAX):
        passed_on = collections.Counter[str]()
        for function, count in own.items():
            if stage_of(function) or not (calls := callers.get(function)) or not (total := calls.total()):
                passed_on[function] += count
                continue
            for caller, cost in calls.items():
                passed_on[caller] += round(count * cost / total)
        own = passed_on
    return own


def by_stage(by_function: collections.Counter[str]) -> list[float]:
    """In the order of `STAGES`. What no stage has called belongs to the threads' own loops."""
    return [sum(count for it, count in by_function.items() if (stage_of(it) or SOCKETS) == stage) for stage in STAGES]
