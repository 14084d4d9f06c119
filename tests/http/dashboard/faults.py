"""The page while nodes die. Each step leaves the cluster as the next one needs it."""

import json
import subprocess
from typing import Any

from tests.harness.checks import ensure
from tests.http.dashboard import console, files, keys, members
from tests.http.dashboard.nodes import NODES, NUMBERS, NamedNodes
from tests.http.dashboard.page import Page

UNKNOWN = "The outcome is unknown"


def unclear_answers(page: Page, cluster: NamedNodes) -> None:
    """A timeout and a proxy's error leave the outcome unknown, unlike a refusal. The page sends nothing again."""
    cluster.put("/v1/kv/unclear", b"one")
    keys.open_string(page, "main", "unclear")
    for status, body, words in [
        (504, '{"title":"No answer","detail":"too late","outcome":"unknown"}', f"{UNKNOWN}: too late."),
        (503, '{"title":"No quorum","detail":"wait","outcome":"definite"}', "No quorum: wait."),
        (502, "<h1>Bad Gateway</h1>", f"{UNKNOWN}: the answer was 502."),
    ]:
        page.run(f"""window.sent = 0; window.realFetch ??= fetch; window.fetch = async (url, options) => {{
            if (options.method !== 'PUT') return realFetch(url, options);
            sent += 1;
            return new Response({json.dumps(body)}, {{ status: {status} }}); }}""")
        keys.save(page, "two", words)
        ensure(page.text("detail-note").startswith(words) and page.run("sent") == 1, f"a {status} is told as it is")
    page.run("void (window.fetch = realFetch)")
    keys.save(page, "two")


def leader_dies(page: Page, cluster: NamedNodes) -> None:
    """The leader stands still while an edit and an upload begin, and dies. Each happens once, and all views go on."""
    before = cluster.status(cluster.home)["leader"]
    if before == cluster.home:
        cluster.home = next(name for name in NUMBERS if name != before)
        page.load(cluster.url(NUMBERS[cluster.home]))
    db = cluster.until(
        "the leader leads a database", lambda: [n for n in range(16) if cluster.primary(n) == NUMBERS[before]]
    )[0]
    cluster.run(db, ("DEL", "orders"), ("RPUSH", "orders", "first"))
    page.go("#/files?path=failover/")
    page.says("files-note", "no such folder")
    members.open_collection(page, db, "orders")
    page.click("member-add")
    page.type("member-value", "second")
    content = bytes(range(256)) * 8000
    with cluster.paused(NUMBERS[before]):
        page.click("member-save")
        files.choose_file(page, "during.bin", content)
        cluster.kill(NUMBERS[before])
    said = page.until("the edit has ended", "!detail.isBusy && $('detail-note').textContent")
    page.until("the page names another leader", f"cluster.status.leader && cluster.status.leader !== '{before}'")
    stored = cluster.run(db, ("LRANGE", "orders", 0, -1))
    possible = [[b"first", b"second"]] if said.startswith("Added") else [[b"first"]]
    if UNKNOWN in said:
        possible.append([b"first", b"second"])
    ensure(stored in possible, f"the page says {said!r}, and the list has {stored}")
    page.says("transfers", "Uploaded.")
    ensure(cluster.get("/v1/files/failover/during.bin") == content, "the upload has outlived the leader")
    if not said.startswith("Added"):
        page.click("member-cancel")

    page.click("overview-tab")
    page.until("the change is told", f"/Leader {before} → n\\d, term/.test($('events').textContent)")
    page.until("the dead node is shown as dead", f"rows.get('{before}').line.className === 'dead'")
    page.until("the feed goes on", "[...feed.watchers.values()].every((watcher) => watcher.isLive)")
    cluster.put("/v1/kv/after-the-leader", b"one")
    page.says("feed", "after-the-leader")
    keys.open_string(page, "main", "after-the-leader")
    keys.save(page, "two")
    keys.search_for(page, "after-the")
    page.says("keys-note", "1 key.")
    page.click("keys-delete")
    page.agree("Delete 1 key?")
    page.says("keys-news", "Deleted 1 key.")
    page.click("files-tab")
    page.click_label("Download during.bin")
    ensure(files.downloaded(page, "during.bin") == content, "the file comes back whole")
    page.go(f"#/console?db={db}")
    ensure(console.run(page, "LINDEX orders 0") == '"first"', "the console goes on")


def own_node_dies(page: Page, cluster: NamedNodes) -> None:
    """The page's node dies during an edit. The page says that the outcome is unknown, and doesn't send it again."""
    cluster.until("the copies are made", lambda: cluster.status(cluster.home)["partitions"]["reduced"] == 0)
    gone = cluster.home
    cluster.run(2, ("DEL", "doubt"), ("RPUSH", "doubt", "first"))
    members.open_collection(page, 2, "doubt")
    page.click("member-add")
    page.type("member-value", "second")
    page.writes.clear()
    with cluster.paused(NUMBERS[gone]):
        page.click("member-save")
        cluster.until("the edit is sent", lambda: page.writes)
        cluster.kill(NUMBERS[gone])
    page.says("detail-note", UNKNOWN)
    page.says("banner-text", "The page stays here, because the outcome of a write is unknown.")
    ensure(page.run("$('member-save').disabled && $('member-value').value === 'second'"), "the text waits for a reload")
    page.go("#/console?db=2")
    ensure(console.run(page, "INCR doubts\nINCR more").startswith(UNKNOWN), "the console says so, too")
    ensure(len(page.writes) == 2, f"each was sent once: {page.writes}")

    page.click("keys-tab")
    page.says("banner-text", "because of unsaved changes")
    page.click("member-cancel")
    page.until("it has gone to another node", f"!location.origin.endsWith(':{cluster.http_port(NUMBERS[gone])}')")
    cluster.home = page.until("it shows the cluster there", "cluster.status.leader && cluster.own")
    ensure(page.run("location.hash") == "#/keys?db=2&key=doubt", "the address is kept, without the story")
    page.until(
        "it remembers what happened", f"$('events').textContent.includes('{gone}, the node of this page, does not')"
    )


def advice(page: Page, cluster: NamedNodes) -> None:
    """Three of five nodes restart. The page says what `jumpgate status` says, and no partition counts as whole."""
    for name in NUMBERS.keys() - cluster.alive():
        cluster.start(NUMBERS[name])
    cluster.until(
        "all have their copies", lambda: all(cluster.ask(name, "GET", "/readyz/copies")[0] == 200 for name in NUMBERS)
    )

    def holders() -> Any:
        place = json.loads(cluster.ask("n1", "GET", "/v1/db/3/locate/key")[1])
        voters = [node for node in cluster.status("n1")["nodes"] if node["voter"]]
        return (
            len(voters) == NODES
            and not place["learners"]
            and sorted(place["in_sync"]) == sorted(place["owners"])
            and place["owners"]
        )

    restarted = cluster.until("database 3 is at its owners", holders)
    survivor = next(name for name in NUMBERS if name not in restarted)
    cluster.home = survivor
    page.load(cluster.url(NUMBERS[survivor]))
    page.until("the cluster needs no advice", "cluster.status?.quorum && $('advice').hidden")
    for name in restarted:
        cluster.nodes[NUMBERS[name]].kill()
    for name in restarted:
        cluster.nodes[NUMBERS[name]].wait()
        cluster.start(NUMBERS[name])
    page.until(
        "restarted nodes don't count",
        "$('facts').textContent.includes('Nodes2 of 5, 3 restarted')",
    )
    page.until(
        "it names the cure",
        "/^jumpgate unsafe-recover --url http/.test(document.querySelector('#advice code')?.textContent)",
    )
    page.until(
        "it names the database",
        "/no complete copy.*database[^:]*\\b3\\b/.test(document.querySelector('#advice p').textContent)",
    )
    page.until(
        "nothing is whole",
        "/^0 whole.* [1-9]\\d* without a copy$/.test($('map-summary').innerText.replace(/\\s+/g, ' '))",
    )

    def says_the_same() -> bool:
        said = subprocess.run(
            [cluster.program, "status", "--url", cluster.url(NUMBERS[survivor])],
            capture_output=True,
            text=True,
            check=False,
        ).stdout
        return set(page.run("[...document.querySelectorAll('#advice p')].map((line) => line.textContent)")) <= set(
            said.splitlines()
        )

    cluster.until("`jumpgate status` has the page's lines", says_the_same)


def outage(page: Page, cluster: NamedNodes) -> None:
    """The remaining copies die, too. No database looks healthy or vanishes, and no column is clipped."""
    shown = page.run("[...databaseRows.keys()].length")
    for name in set(NUMBERS) - {page.run("cluster.own")}:
        cluster.kill(NUMBERS[name])
    page.until("the other nodes are dead", f"cluster.status.nodes.filter(isDead).length === {NODES - 1}")
    states = "[...databaseRows].filter(([db]) => db !== MAIN).map(([, row]) => row.cells[8].className)"
    page.until(
        "all databases are in trouble",
        f"databaseRows.has(3) && databaseRows.size >= {shown - 1} && {states}.every((it) => it === 'state bad')",
    )
    dead = "cluster.status.nodes.filter(isDead).map((node) => node.name)"
    ensure(
        page.run(f"[...databaseRows.values()].every((row) => !{dead}.includes(row.cells[6].textContent))"),
        "no dead node is a primary",
    )
    page.ensure_fits("the outage")
    page.go("#/files")
    page.until("the files aren't passed off as none", "$('files-note').matches('.bad, .warn')")
    page.go("#/console?db=3")
    ensure(console.run(page, "SET key value").startswith("(error) "), "a write is refused")
