"""The cases. Each begins with a whole cluster whose data is on the disks.

A case's docstring appears in --help. A sleep is always a part of the fault.
"""

import contextlib
import functools
import re
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from tests.harness.checks import Failure, ensure
from tests.harness.journals import DATABASES, JournaledCluster
from tests.harness.ledgers.counters import LARGE, SMALL, Ledger, value_of
from tests.harness.network import dropped_input
from tests.harness.resp import Connection
from tests.harness.waiting import eventually


class Missed(Exception):
    """The faults didn't overlap as the case needs. That says nothing about the program."""


def all_but(databases: list[int]) -> list[int]:
    return [db for db in DATABASES if db not in databases]


def left_with_n2(cluster: JournaledCluster) -> list[int]:
    """The databases whose only current copy is n2's. The case needs some."""
    databases = cluster.held_only_by(2, seen_by=3)
    if not databases:
        raise Missed("no database depended on n2 alone")
    return databases


def outdate_n1(cluster: JournaledCluster, ledger: Ledger) -> None:
    """Kills n1, and makes writes that its journal lacks. Returns while n3 is being filled."""
    cluster.crash(1)
    time.sleep(0.2)
    with ThreadPoolExecutor(len(DATABASES)) as pool:
        list(pool.map(lambda db: ledger.increment_each(3, [db, db]), DATABASES))


def crash_n2_while_n1_is_filled(cluster: JournaledCluster, ledger: Ledger) -> None:
    """n1 has its vote again by then, so the cluster keeps its majority."""
    before = cluster.status(3)["nodes"][0]["incarnation"]
    cluster.crash(1)
    cluster.boot(1)

    def check_vote() -> None:
        n1 = cluster.status(3)["nodes"][0]
        ensure(n1["incarnation"] != before and n1["voter"], "n1 hasn't got its vote back")

    eventually(check_vote, pause=0.02)
    ledger.increment_each(3, left_with_n2(cluster))
    cluster.crash(2)


def stranded_databases(cluster: JournaledCluster) -> list[int]:
    """Waits until n2's death is handled. Returns the databases that have no primary then."""

    def find() -> list[int]:
        locations = [cluster.get_json(3, f"/v1/db/{db}/locate/any") for db in DATABASES]
        ensure(all(location["primary"] != "n2" for location in locations), "n2 still leads databases")
        return [db for db in DATABASES if set(locations[db]["in_sync"]) <= {"n2"}]

    databases = eventually(find)
    if not databases:
        raise Missed("no database depended on n2 alone")
    return databases


def expect_refusals(ledger: Ledger, waiting: list[int]) -> None:
    """A copy may have become complete just as n2 died. That one may serve, but must lack nothing."""
    serving = ledger.serving(3, waiting)
    try:
        ledger.check(3, serving)
    except Failure as error:
        raise Failure(f"older copies go on unasked: {error}") from error
    if serving == waiting:
        raise Missed("all copies became complete just as n2 died")


def expect_advice(cluster: JournaledCluster) -> None:
    """`status` counts what waits, and names n2 and the command."""

    def check() -> None:
        counts = cluster.status(3)["partitions"]
        ensure(counts["unavailable"] and not counts["lost"], f"waiting partitions don't count as unavailable: {counts}")
        lines = cluster.tool(3, "status").splitlines()
        has_advice = any("jumpgate recover" in line and re.search(r"\bn2\b", line) for line in lines)
        ensure(has_advice, "no line of `status` names n2 and `jumpgate recover`")

    eventually(check, pause=1)


def recover(cluster: JournaledCluster, ledger: Ledger, node: int) -> None:
    """After one `recover` all partitions serve, at least with the keys from before the faults."""
    output = cluster.tool(node, "recover", "--yes")
    ensure("nothing to do" not in output, f"databases don't serve, but `recover` says: {output.strip()}")
    cluster.wait_until_all_serve(node)
    ledger.check_keys(node)


def crash_and_pause(cluster: JournaledCluster, ledger: Ledger) -> None:
    """n1 crashes, and restarts while n2 stands still: no write is lost."""
    outdate_n1(cluster, ledger)
    with ledger.traffic(3), cluster.paused(2):
        left_with_n2(cluster)
        cluster.boot(1)
        time.sleep(4)
        cluster.allow_recovery(1)
    cluster.wait_until_all_serve(3)
    for node in cluster.nodes:
        ledger.check(node)


def waitaof(cluster: JournaledCluster, ledger: Ledger) -> None:
    """One of five dies, then all, and two start late: what WAITAOF confirmed stays."""
    outdated, *late = sorted(cluster.holders(1)[0])[:3]
    everyone = list(cluster.nodes)
    cluster.crash(outdated)
    ledger.increment_each(late[0])
    ledger.confirm(late[0])
    if cluster.holders(late[0])[0] != set(late):
        raise Missed("the copies of database 0 have moved")
    cluster.crash(*cluster.nodes)
    cluster.boot(*(node for node in everyone if node not in late))
    cluster.allow_recovery(outdated)
    cluster.boot(*late)
    cluster.wait_until_all_serve(outdated)
    ledger.check(outdated)
    # The writes must still be in files, too.
    cluster.crash(*everyone)
    cluster.boot(*everyone)
    cluster.wait_until_all_serve(outdated)
    ledger.check(outdated)


def two_restarts(cluster: JournaledCluster, ledger: Ledger) -> None:
    """n2 restarts while the restarted n1 is being filled: all databases return."""
    crash_n2_while_n1_is_filled(cluster, ledger)
    stranded = left_with_n2(cluster)
    cluster.boot(2)
    cluster.wait(2, "/readyz")
    cluster.wait_until_all_serve(3)
    # A killed process may take its last writes with it.
    ledger.check_keys(3, stranded)
    ledger.check(3, all_but(stranded))


def holder_stays_dead(cluster: JournaledCluster, ledger: Ledger) -> None:
    """n2 dies for good while n1 is being filled: one `recover` restores its databases."""
    crash_n2_while_n1_is_filled(cluster, ledger)
    stranded = stranded_databases(cluster)
    ledger.check(3, all_but(stranded))
    expect_refusals(ledger, stranded)
    recover(cluster, ledger, 3)
    ledger.check(3, all_but(stranded))


def status_explains(cluster: JournaledCluster, ledger: Ledger) -> None:
    """`status` lists the databases that wait, and their holder; they return with it."""
    crash_n2_while_n1_is_filled(cluster, ledger)
    stranded = stranded_databases(cluster)
    expect_refusals(ledger, stranded)

    def check_table() -> None:
        table = cluster.tool(3, "status").partition(" DATABASE ")[2]
        absent = [db for db in DATABASES if not re.search(rf"^ +{db} ", table, re.MULTILINE)]
        ensure(not absent, f"the table of `status` lacks the databases {absent}; {stranded} wait")

    eventually(check_table, pause=1)
    expect_advice(cluster)
    cluster.boot(2)
    cluster.wait_until_all_serve(3)
    ledger.check_keys(3)


def removed_node(cluster: JournaledCluster, ledger: Ledger) -> None:
    """`recover` works although a removed node is still in cluster.toml."""
    cluster.tool(1, "node", "remove", "n3", "--wait", "--yes")
    cluster.crash(3)
    ledger.increment_each(1)
    ledger.settle()
    cluster.crash(1, 2, 4, 5)
    cluster.boot(1, 2)

    def check_awaited() -> None:
        awaited = set(cluster.status(1).get("kept", {}).get("waits_for", []))
        ensure(awaited - {"n3"} == {"n4", "n5"}, f"n1 waits for {sorted(awaited)}, not for n4 and n5")

    eventually(check_awaited)
    # A node counts as missing only after some silence. A plan changes nothing, so it may be repeated.
    eventually(lambda: cluster.tool(1, "recover", "--dry-run"), pause=1)
    recover(cluster, ledger, 1)
    # With three copies on four nodes, any two have everything.
    ledger.check(1)


def half_connected(cluster: JournaledCluster, ledger: Ledger) -> None:
    """All restart, and n3's firewall drops its input: n1 and n2 go on."""
    ledger.increment_each(1)
    ledger.settle()
    cluster.crash(1, 2, 3)
    with dropped_input(cluster.peer_ports(3)):
        cluster.boot(3, 1, 2)
        for node in (1, 2):
            cluster.wait_until_all_serve(node)
            ledger.increment_each(node)
            ledger.check(node)
        try:
            output = cluster.tool(3, "recover", "--yes")
        except Failure as refusal:
            output = str(refusal)
        ensure("n3 is only cut off" in output, f"`recover` at n3 doesn't refuse a second cluster: {output}")
    cluster.wait_until_all_serve(3)
    ledger.check(3)


def half_down(cluster: JournaledCluster, ledger: Ledger) -> None:
    """Two of four die, and the others restart: all is readable, marked as degraded."""
    values = {f"/v1/kv/key-{number}": f"value {number}".encode() for number in range(60)}

    def put(path: str) -> None:
        response = cluster.request(1, "PUT", path, values[path])
        ensure(response.status < 300, f"PUT {path} has got {response}")

    def check_reads(node: int, situation: str) -> None:
        with ThreadPoolExecutor(len(values)) as pool:
            answers = pool.map(lambda path: cluster.request(node, "GET", path), values)
        responses = dict(zip(values, answers, strict=True))
        wrong = [response for path, response in responses.items() if response != (200, values[path], True)]
        if wrong:
            share = f"{len(values) - len(wrong)} of {len(values)}"
            raise Failure(f"{situation}, n{node} answers {share} reads rightly and as degraded: {wrong[0]!s:.300}")

    for path in values:
        eventually(functools.partial(put, path))
    values.update({f"/v1/db/{db}/kv/0": value_of(db, 0) for db in DATABASES})
    ledger.settle()
    cluster.crash(3, 4)
    for restarted, situation in (([], "without a restart"), ([1], "n1 restarted"), ([1, 2], "both restarted")):
        cluster.crash(*restarted)
        cluster.boot(*restarted)
        for node in (1, 2):
            eventually(functools.partial(check_reads, node, situation), pause=0.5)
    ensure(cluster.request(1, "PUT", "/v1/kv/new", b"new").status >= 500, "half of the nodes take a write")
    cluster.boot(3, 4)
    cluster.wait_until_all_serve(1)
    ledger.check(1)


def old_snapshot(cluster: JournaledCluster, ledger: Ledger) -> None:
    """An old volume outvotes a late node: its file is set aside, and called newer."""
    marker = b"written after the snapshot"
    snapshot = cluster.work / "snapshot"
    # n2 is away from the snapshot on, so it can't tell that n1's volume is old.
    with cluster.paused(1):
        cluster.crash(2)
        shutil.copytree(cluster.folder(1), snapshot)
    # The snapshot gets older than the 3 s by which a disk may lag.
    time.sleep(5)
    ledger.insist(3, 0, ["SET", "marker", marker])
    ledger.confirm(3)
    cluster.crash(1, 3)
    shutil.rmtree(cluster.folder(1))
    snapshot.rename(cluster.folder(1))
    cluster.boot(1, 2)
    cluster.wait_until_all_serve(1)
    cluster.boot(3)

    def check_file() -> None:
        is_kept = any(marker in file.read_bytes() for file in cluster.folder(3).glob("*.aside*"))
        ensure(is_kept, "n3 has set no file aside that has the newer write")

    def check_status(node: int) -> None:
        output = cluster.tool(node, "status")
        advice = [line for line in output.splitlines() if "delete-set-aside" in line]
        ensure(not advice, f"`status` advises deleting the newer file: {advice}")
        ensure("newer" in output, f"`status` at n{node} doesn't say that n3's file is newer")

    eventually(check_file)
    for node in (3, 1):
        eventually(functools.partial(check_status, node), pause=1)
    ledger.settle()
    check_file()


def two_fail_apart(cluster: JournaledCluster, ledger: Ledger) -> None:
    """n1 fails, then n2 for good: its databases wait for `recover`, the others serve."""
    outdate_n1(cluster, ledger)
    cluster.crash(2)
    stranded = left_with_n2(cluster)
    cluster.boot(1)
    cluster.wait(1, "/readyz")
    ledger.check(3, all_but(stranded))
    expect_refusals(ledger, stranded)
    expect_advice(cluster)
    recover(cluster, ledger, 3)
    ledger.check(3, all_but(stranded))


def waitaof_in_doubt(cluster: JournaledCluster, ledger: Ledger) -> None:
    """WAITAOF confirms no write to a database that waits, and goes on for the others."""
    with contextlib.closing(Connection(cluster.standalone_port(3))) as writer:
        ensure(not writer.ask("SET", "unconfirmed", 1).error, "a healthy cluster refuses a write")
        crash_n2_while_n1_is_filled(cluster, ledger)
        stranded = stranded_databases(cluster)
        expect_refusals(ledger, stranded)
        writer.ask("SELECT", all_but(stranded)[0])

        def check(words: str) -> None:
            reply = writer.ask("WAITAOF", 1, 0, 5000)
            ensure(words in str(reply.error), f"WAITAOF answers {reply}, without {words!r}")

        def check_confirmation() -> None:
            reply = writer.ask("WAITAOF", 1, 0, 5000)
            ensure(not reply.error and int(reply.value[0].value) == 1, f"WAITAOF answers {reply}")

        check("may be lost")
        eventually(check_confirmation)
        writer.ask("SELECT", stranded[0])
        eventually(lambda: check("wait for a node"))


def removed_holder(cluster: JournaledCluster, ledger: Ledger) -> None:
    """`node remove` warns that databases wait for the node, and `status` shows the way back."""
    outdate_n1(cluster, ledger)
    cluster.crash(2)
    stranded = left_with_n2(cluster)
    cluster.boot(1)
    cluster.wait(1, "/readyz")
    expect_refusals(ledger, stranded)
    plan = cluster.tool(3, "node", "remove", "n2", "--wait", "--yes")
    ensure("wait for the journal of n2" in plan, f"the plan has no warning: {plan}")
    eventually(lambda: ensure("node add n2" in cluster.tool(3, "status"), "`status` doesn't offer to add n2"), pause=1)
    cluster.boot(2)
    eventually(lambda: cluster.tool(3, "node", "add", "n2", "--yes"), pause=1)
    cluster.wait_until_all_serve(3)
    ledger.check_keys(3)


def all_fail_apart(cluster: JournaledCluster, ledger: Ledger, seconds: float, confirms: bool = False) -> None:
    """Whether any partition has to wait depends on how far the failover and the filling get."""
    before = cluster.holders(2)
    confirmed_until = 0.0
    with ledger.traffic(2):
        cluster.crash(1)
        time.sleep(seconds)
        if confirms:
            confirmed_until = time.time()
            ledger.confirm(2, more_disks=0)
        cluster.crash(3)
        time.sleep(seconds)
        after = cluster.holders(2)
        cluster.crash(2)
    cluster.boot(1, 3)
    cluster.wait(3, "/readyz")
    ledger.check_keys(3, [db for db in DATABASES if 3 in before[db] & after[db]])
    serving = ledger.serving(3, DATABASES)
    ledger.check(3, serving, until=max(confirmed_until, complete_until(cluster)))

    def is_recovery_advised() -> bool:
        status = cluster.status(3)
        counts = status["partitions"]
        is_advised = any("jumpgate recover" in line for line in status.get("advice", []))
        ensure(is_advised or not counts["lost"] + counts["unavailable"], f"partitions wait without advice: {counts}")
        return is_advised

    if eventually(is_recovery_advised):
        expect_advice(cluster)
        recover(cluster, ledger, 3)
    ledger.check_keys(3)


def all_fail_quickly(cluster: JournaledCluster, ledger: Ledger) -> None:
    """All fail 0.1 s apart, the last for good: at most one `recover` is needed."""
    all_fail_apart(cluster, ledger, 0.1)


def all_fail_in_a_fill(cluster: JournaledCluster, ledger: Ledger) -> None:
    """The same, about 1 s apart, and what WAITAOF confirmed meanwhile isn't given up unasked."""
    all_fail_apart(cluster, ledger, 0.5, confirms=True)


def all_fail_slowly(cluster: JournaledCluster, ledger: Ledger) -> None:
    """The same, 2 s apart."""
    all_fail_apart(cluster, ledger, 2)


def complete_until(cluster: JournaledCluster) -> float:
    """The Unix time up to which the cluster calls its data complete."""

    def read() -> float:
        loss = cluster.status(3).get("journal", {}).get("loss_at_start") or {}
        ensure(loss.get("complete_until_ms"), "`journal.loss_at_start` of /v1/cluster names no time")
        return float(loss["complete_until_ms"]) / 1000

    return eventually(read)


def majority_returns(cluster: JournaledCluster, ledger: Ledger) -> None:
    """All die, and two of three start: neither `status` nor the log asks for `recover`."""
    ledger.settle()
    cluster.crash(1, 2, 3)
    cluster.boot(1, 2)
    # They must have heard each other.
    time.sleep(1)

    def is_served() -> bool:
        status = cluster.status(1)
        if status["partitions"]["total"] == 0:
            advice.update(status.get("advice", []))
        return bool(status["quorum"] and status["partitions"]["total"])

    advice: set[str] = set()
    eventually(lambda: ensure(is_served(), f"n1 serves nothing: {advice}"))
    if not advice:
        raise Missed("the nodes have resumed before they were asked")
    advice.update((cluster.work / "n1.log").read_text().splitlines())
    needless = [line for line in advice if "jumpgate recover" in line]
    ensure(not needless, f"the nodes resume by themselves, but n1 has said: {needless}")
    ledger.check(1)


def accepted_loss(cluster: JournaledCluster, ledger: Ledger) -> None:
    """With `accept_loss_up_to`, a small loss needs no operator, and is reported."""
    began = time.monotonic()
    outdate_n1(cluster, ledger)
    cluster.crash(2)
    if time.monotonic() - began > 1.5:
        raise Missed("the faults were so far apart that over 3 s may count as lost")
    stranded = left_with_n2(cluster)
    cluster.boot(1)
    cluster.wait(1, "/readyz")
    cluster.wait_until_all_serve(3)
    ledger.check(3, all_but(stranded))
    ledger.check_keys(3, stranded)
    eventually(lambda: ledger.check(3, stranded, until=complete_until(cluster)), pause=1)


def refused_loss(cluster: JournaledCluster, ledger: Ledger) -> None:
    """A loss beyond `accept_loss_up_to` still waits for `recover`."""
    two_fail_apart(cluster, ledger)


class Case(NamedTuple):
    play: Callable[[JournaledCluster, Ledger], None]
    nodes: int = 3
    keys: int = LARGE
    setting: str = ""
    needs_firewall: bool = False

    @property
    def name(self) -> str:
        return self.play.__name__.replace("_", "-")


CASES = [
    Case(crash_and_pause),
    Case(waitaof, nodes=5),
    Case(two_restarts),
    Case(holder_stays_dead),
    Case(status_explains),
    Case(removed_node, nodes=5, keys=SMALL),
    Case(half_connected, keys=SMALL, needs_firewall=True),
    Case(half_down, nodes=4, keys=SMALL),
    Case(old_snapshot, keys=SMALL),
    Case(two_fail_apart),
    Case(waitaof_in_doubt),
    Case(removed_holder),
    Case(all_fail_quickly),
    Case(all_fail_in_a_fill),
    Case(all_fail_slowly),
    Case(majority_returns, keys=SMALL),
    Case(accepted_loss, setting='accept_loss_up_to = "3s"'),
    Case(refused_loss, setting='accept_loss_up_to = "10ms"'),
]
