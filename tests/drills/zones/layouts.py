"""The cases. Each begins with a whole cluster that has keys everywhere. A case's docstring appears in --help."""

import functools
import json
import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from tests.drills.zones.sites import NODES, ZONE_OF, ZONES, File, Sites
from tests.harness.checks import ensure
from tests.harness.journals import DATABASES
from tests.harness.ledgers.keys import Writes
from tests.harness.waiting import eventually

# The database that gets a primary of its own.
JOBS = 3


def expect_spread(sites: Sites) -> None:
    """The map is asked, so this doesn't depend on what the nodes say about zones."""
    narrow = [place for place in sites.places() if len(place.zones()) < 2]
    ensure(not narrow, f"{len(narrow)} partitions have all copies in one zone, such as {narrow[:1]}")


def expect_verdict(sites: Sites, zone: str, by_votes: bool) -> None:
    """`status` and the metrics say that the zone can be lost by copies, and whether it can by votes."""
    lines = sites.tool(sites.any_node(), "status").splitlines()
    title = f"zone {zone} ({', '.join(f'n{node}' for node in ZONES[zone])})"
    wanted = f"{title} can be lost" if by_votes else f"WARNING: {title} can't be lost"
    ensure(any(line.startswith(wanted) for line in lines), f"`status` doesn't say {wanted!r}")
    for node in sites.nodes:
        metrics = sites.request(node, "GET", "/metrics").body.decode().splitlines()
        for by, is_safe in (("copies", True), ("votes", by_votes)):
            sample = f'jumpgate_zone_can_be_lost{{zone="{zone}",by="{by}"}} {int(is_safe)}'
            ensure(sample in metrics, f"the metrics of n{node} lack {sample}")


def wait_until_safe(sites: Sites) -> None:
    sites.wait_until_settled()
    eventually(lambda: ensure("all full" in sites.tool(1, "status"), "`status` doesn't say `all full`"))
    for zone in ZONES:
        eventually(functools.partial(expect_verdict, sites, zone, by_votes=True))
    expect_spread(sites)


def wait_until_replaced(sites: Sites, dead_zone: str) -> None:
    """The copies that stand in span the two other zones. Each of those is now needed for a majority."""

    def check() -> None:
        others = ZONES.keys() - {dead_zone}
        lacking = [place for place in sites.places() if not others <= place.zones()]
        ensure(not lacking, f"{len(lacking)} partitions lack a copy in one of {others}, such as {lacking[:1]}")
        for zone in others:
            expect_verdict(sites, zone, by_votes=False)

    eventually(check)


def lose_zones(sites: Sites, writes: Writes) -> None:
    """Each zone in turn is killed under writes. None is lost, and writes go on."""
    wait_until_safe(sites)
    for zone, nodes in ZONES.items():
        with writes.traffic(may_fail=True) as traffic:
            sites.crash(*nodes)
            traffic.wait_for_progress()
            writes.check()
            writes.write_everywhere()
            wait_until_replaced(sites, zone)
            sites.boot(*nodes)
            wait_until_safe(sites)


def wait_until_led(sites: Sites, chosen: Mapping[int, int]) -> None:
    """Until all nodes know these choices and no others, and the chosen nodes lead their databases."""

    def check() -> None:
        for node in sites.nodes:
            told = {choice["db"]: int(choice["node"][1:]) for choice in sites.layout(node).get("primaries", [])}
            ensure(told == chosen, f"n{node} knows the choices {told}, not {chosen}")
            primaries = sites.primaries(node)
            ensure(chosen.items() <= primaries.items(), f"n{node} knows the primaries {primaries}, not {chosen}")

    eventually(check)
    sites.wait_until_settled()
    expect_spread(sites)


def without_copy(sites: Sites, db: int) -> int:
    return max(set(NODES) - sites.holders(1)[db])


def choose_primaries(sites: Sites, writes: Writes) -> None:
    """Primaries are chosen under load, without an error. They return to a node that was killed."""
    unchosen = sites.places()
    one = without_copy(sites, JOBS)
    other = one % len(NODES) + 1
    of_all = {**dict.fromkeys(DATABASES, other), JOBS: one}
    with writes.traffic():
        sites.edit(File(ZONE_OF, primaries={JOBS: one}))
        sites.reload()
        wait_until_led(sites, {JOBS: one})
        sites.edit(File(ZONE_OF, primaries={JOBS: one}, primary_of_all=other))
        sites.reload()
        wait_until_led(sites, of_all)
    with writes.traffic(may_fail=True) as traffic:
        sites.crash(other)
        traffic.wait_for_progress()
        writes.check()
        sites.boot(other)
        wait_until_led(sites, of_all)
    with writes.traffic():
        sites.edit(File(ZONE_OF))
        sites.reload()
        wait_until_led(sites, {})
        eventually(lambda: ensure(sites.places() == unchosen, "the partitions aren't back where they were"))


def expect_refusal(sites: Sites, writes: Writes, reason: str) -> None:
    """`reload` fails, and nothing moves. It, `status` and a log give a reason that matches this pattern."""

    def in_force() -> object:
        layouts = [sites.layout(node) for node in NODES]
        zones = [{zone["name"]: zone["nodes"] for zone in layout.get("zones", [])} for layout in layouts]
        return sites.places(), zones, [layout.get("primaries", []) for layout in layouts]

    def expect_reason(teller: str, text: str) -> None:
        ensure(re.search(reason, text), f"{teller} doesn't say {reason!r}:\n{text[-2000:]}")

    def new_logs() -> str:
        return "".join(log[len(old) :] for log, old in zip(sites.logs(), old_logs, strict=True))

    before, old_logs = in_force(), sites.logs()
    with writes.traffic():
        expect_reason("`reload`", sites.output("reload", exit_code=1))
        eventually(lambda: expect_reason("`status`", sites.tool(1, "status")))
        eventually(lambda: expect_reason("the log", new_logs()))
    ensure(in_force() == before, f"something has moved in spite of the refusal {reason!r}")


def refuse_primaries(sites: Sites, writes: Writes) -> None:
    """Files that disagree and a node that is too small move no primary. With more memory it moves."""
    small = without_copy(sites, JOBS)
    for nth in range(12):
        writes.ask(JOBS, "SET", f"large{nth}", "x" * (1 << 20))
    sites.edit(File(ZONE_OF, memory="8MiB"), small)
    sites.reload()

    sites.edit(File(ZONE_OF, primaries={0: 2}), 2)
    expect_refusal(sites, writes, "files disagree: for database 0, that of n2 chooses n2")

    sites.edit(File(ZONE_OF, primaries={JOBS: small}))
    sites.edit(File(ZONE_OF, primaries={JOBS: small}, memory="8MiB"), small)
    expect_refusal(sites, writes, rf"{JOBS}, n{small} would need 1\d\.\d MiB, and it has room for \d\.\d MiB")
    metrics = sites.request(1, "GET", "/metrics").body.decode().splitlines()
    ensure("jumpgate_layout_refusals 1" in metrics, "the metrics don't count the refusal")

    with writes.traffic():
        sites.edit(File(ZONE_OF, primaries={JOBS: small}, memory="64MiB"), small)
        sites.reload()
        wait_until_led(sites, {JOBS: small})


def add_zones(sites: Sites, writes: Writes) -> None:
    """Wrong zones move nothing. Right ones move what `plan` has said, without an error."""
    before = sites.places()
    for zone in ZONES:
        is_needed = any(place.zones() == {zone} for place in before)
        ensure(is_needed, f"{zone} could be lost without the setting, so the drill shows nothing")

    sites.edit(File({node: ZONE_OF[node] for node in (1, 2, 3, 4)}))
    expect_refusal(sites, writes, r"n[56]\b.* (no zone|none)")
    sites.edit(File({**ZONE_OF, 4: "eu-wset-1a"}))
    expect_refusal(sites, writes, "eu-wset-1a.*eu-west-1a|eu-west-1a.*eu-wset-1a")
    # The leader has to log each new reason, also if its own file stays the same.
    follower = 6 if sites.status(1)["leader"] == "n5" else 5
    sites.edit(File(ZONE_OF))
    sites.edit(File(), follower)
    expect_refusal(sites, writes, f"has a zone and n{follower} has none")
    sites.edit(File({**ZONE_OF, 4: "eu-west-1b"}), follower)
    expect_refusal(sites, writes, f"files disagree: that of n{follower} puts n4 into zone eu-west-1b")

    sites.edit(File(ZONE_OF))
    plan = json.loads(sites.tool(1, "plan", "--config", str(sites.settings_file(1)), "--json"))
    with writes.traffic():
        sites.reload()
        wait_until_safe(sites)
    changes = list(zip(before, sites.places(), strict=True))
    moved = {
        "copies_moved": sum(len(new.in_sync - old.in_sync) for old, new in changes),
        "primaries_moved": sum(new.primary != old.primary for old, new in changes),
    }
    ensure(moved.items() <= plan.items(), f"the zones have caused {moved}, but the plan was {plan}")
    needed = sum(len(place.zones()) == 1 for place in before)
    ensure(moved["copies_moved"] == needed, f"the zones have caused {moved}, but {needed} copies had to move")


class Case(NamedTuple):
    name: str
    play: Callable[[Sites, Writes], None]
    file: File
    # From 10 s on, no node is declared down for lack of processor time. That would move partitions, and cause errors.
    down: str = "10s"


CASES = [
    Case("lose-zones", lose_zones, File(ZONE_OF), down="2s"),
    Case("choose-primaries", choose_primaries, File(ZONE_OF)),
    Case("refuse-primaries", refuse_primaries, File(ZONE_OF)),
    Case("add-zones", add_zones, File()),
]
