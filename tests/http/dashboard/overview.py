"""The overview, and the views of clients and usage."""

import json
import signal
import subprocess
import threading
from typing import Any

from tests.harness.checks import ensure
from tests.harness.links import Link
from tests.harness.resp import Connection
from tests.http.dashboard.nodes import DATABASE, NODES, NUMBERS, NamedNodes
from tests.http.dashboard.page import LAPTOP, Page, table


def tunnel(page: Page, cluster: NamedNodes) -> None:
    """Through a forwarded port, the page has all nodes' load, clients and slow commands."""
    elsewhere, forwarded = (
        next(name for name in NUMBERS if name != cluster.home),
        Link(cluster.http_port(NUMBERS[cluster.home])),
    )
    host = f"127.0.0.1:{forwarded.port}"
    page.load(f"http://{host}/#/keys")
    page.says("keys-note", "This key space has no keys.")
    slow = [
        ("CONFIG", "SET", "slowlog-log-slower-than", "0"),
        ("SET", "<b>session</b>", "1"),
        ("CONFIG", "SET", "slowlog-log-slower-than", "9000000"),
    ]
    with cluster.redis(elsewhere, 1, ("CLIENT", "SETNAME", "<i>worker"), *slow, ("BLPOP", "jobs", "0")):
        page.until(
            "its name and state are shown", f"/^database 1 sessions\\|1\\|.*\\|serves$/.test({table('databases')})"
        )
        page.until("every node's requests are counted", f"load.now.size === {NODES} && load.unread.length === 0")
        page.go("#/keys")
        page.says("keys", "<b>session</b>")
        page.click("clients-tab")
        client = f"127.0.0.1 <i>worker|–|–|{elsewhere}:{cluster.standalone_port(NUMBERS[elsewhere])}|1 sessions|1|1|0"
        page.until("another node's client is shown", f"{table('clients')} === {json.dumps(client)}")
        page.until("and its slow command", f"{table('slow')}.includes('|{elsewhere}|<i>worker|SET <b>session</b> 1|')")
    ensure(
        page.hosts == {host} and not page.run("document.querySelector('#nodes a[href]')"),
        "the page uses only the tunnel",
    )
    ensure(cluster.ask(cluster.home, "DELETE", "/v1/db/1/kv/%3Cb%3Esession%3C%2Fb%3E")[0] == 204, "the key is deleted")
    page.leave()
    forwarded.close()


def healthy(page: Page, cluster: NamedNodes) -> None:
    """The page shows a healthy cluster, and counts the requests of every node."""
    page.load(cluster.url(NUMBERS[cluster.home]))
    page.until("the cluster is healthy", "$('verdict-text').textContent === 'Healthy'")
    ensure(page.run("document.querySelectorAll('#nodes tr').length") == NODES, "a row for each node")
    colours = """(() => { const map = $('map'), pen = map.getContext('2d');
        const seen = new Set(), { data } = pen.getImageData(0, 0, map.width, map.height);
        for (let at = 0; at < data.length; at += 4) if (data[at + 3] > 0) seen.add(data.slice(at, at + 3).join());
        return seen.size; })()"""
    page.until("the map has a colour for each node", f"{colours} >= {NODES}")
    page.until("every node's requests are counted", f"load.now.size === {NODES}")
    ensure(page.run("load.unread.length") == 0, "every node can be asked from this page")


def waiting(page: Page, cluster: NamedNodes) -> None:
    """Workers and subscribers of all nodes are counted, also in a database without keys."""
    page.go("#/overview")

    def row(texts: Any) -> None:
        cells = "[...databaseRows.get(9).cells].slice(0, 7).map((cell) => cell.textContent).join('|')"
        page.until(f"the row has {texts}", f"{cells} === 'database 9|0|0|0 B|{texts}|{primary}'")

    primary = json.loads(cluster.ask(cluster.home, "GET", "/v1/db/9/locate/jobs")[1])["primary"]
    clients = [cluster.redis(name, 9, ("BLPOP", "jobs", "0")) for name in ["n1", "n2", "n2"]]
    clients += [cluster.redis(name, 9, ("SUBSCRIBE", "news")) for name in ["n1", "n3"]]
    row("3|2")
    clients.pop().close()
    clients.pop(0).close()
    row("2|1")
    for client in clients:
        client.close()
    page.until("the row is gone", "!databaseRows.has(9)")


def queues(page: Page, cluster: NamedNodes) -> None:
    """The longest queues are shown with their trend, without RQ's records, and not after a flush."""
    commands = [
        ("RPUSH", "<b>mail", *map(str, range(1500))),
        ("ZADD", "later", *map(str, range(600))),
        ("SADD", "tags", *map(str, range(2000))),
    ]
    with cluster.redis(cluster.home, 1, *commands, ("ZADD", "rq:finished:default", *map(str, range(4000)))):
        rows = "<b>mail|1 sessions|list|1,500|steady\nlater|1 sessions|sorted set|300|steady"
        page.until("the longest come first", f"{table('queues')}.startsWith({json.dumps(rows)})")
    with cluster.redis(cluster.home, 1, ("RPUSH", "<b>mail", *map(str, range(500))), ("ZPOPMIN", "later", "100")):
        trends = r"/^<b>mail.*2,000.grows [\d.]+.s\nlater.*200.drains [\d.]+.s/"
        page.until("one grows, and one drains", f"{trends}.test({table('queues')})")
    # Nodes report no queues of a database without keys.
    cluster.run(1, ("MULTI",), ("FLUSHDB",), ("SET", "session", ""), ("EXEC",))
    page.until("the flushed queues are gone", f"!{table('queues')}.includes('1 sessions')")


def usage(page: Page, cluster: NamedNodes) -> None:
    """The largest keys, the prefixes and the busiest keys are measured. A primary shows what it is forwarded."""
    primary = json.loads(cluster.ask("n1", "GET", "/v1/db/11/locate/any")[1])["primary"]
    other = next(name for name in NUMBERS if name != primary)
    client, ended = Connection(cluster.standalone_port(NUMBERS[other])), threading.Event()
    client.ask("SELECT", 11)
    client.pipeline(
        [("SET", f"<i>page:{nth}", "p" * 100) for nth in range(4500)] + [("RPUSH", "mail", *["m" * 1000] * 200)]
    )

    def count_visits() -> None:
        while not ended.wait(0.1):
            client.pipeline([("INCR", "visits")] * 100)

    visitor = threading.Thread(target=count_visits)
    visitor.start()
    try:
        page.go("#/usage?db=11")
        page.click("usage-measure")
        page.until("the busiest key is named", f"{table('usage-busiest')}.startsWith('visits|')")
        ensure(page.run(table("usage-largest")).startswith("mail|list of 200|"), "the list is the largest key")
        ensure(page.run(table("usage-prefixes")).startswith("<i>page:*|4,500|"), "the prefix has the keys of all steps")
        page.until(
            "the primary shows the work", f"Number(rows.get('{primary}').cells.rate.textContent.replace(',', '')) > 300"
        )
    finally:
        ended.set()
        visitor.join()
    client.ask("FLUSHDB")
    client.close()


def gossip(page: Page, _cluster: NamedNodes) -> None:
    """A follower that was last heard of through others is healthy, unlike a silent leader."""
    health = """(() => {{ const {{ status }} = cluster;
        const node = status.nodes.find((one) => one.name !== status.node && (one.name === status.leader) === {});
        const late = {{ ...node, last_heard_ms: 900, workers_stalled_ms: null, learning: 0, peers: [] }};
        return healthOf(late, status)[0]; }})()"""
    ensure(page.run(health.format("false")) == "good", "a follower that this follower hears of late is healthy")
    ensure(page.run(health.format("true")) == "warn", "a silent leader is not")


def shown_with(page: Page, layout: dict, expression: str) -> object:
    """The value of an expression while the page shows a layout that no healthy cluster has."""
    return page.run(f"""(() => {{ const real = cluster.status;
        const show = (status) => {{ cluster.status = status;
            showNodes(status); showZones(status); showDatabases(); showVerdict(); }};
        show({{ ...real, layout: {json.dumps(layout)} }});
        try {{ return {expression}; }} finally {{ show(real); }} }})()""")


def zones(page: Page, cluster: NamedNodes) -> None:
    """Zones and a chosen primary are refused, come into force and go again. Each zone says whether it can be lost."""

    def reload(text: str) -> None:
        file.write_text(text)
        command = [cluster.program, "reload", "--url", cluster.url(NUMBERS[cluster.home])]
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        ensure(ended.returncode == 0, f"the reload failed: {ended.stdout}{ended.stderr}")

    def says(verdict: str) -> None:
        page.until(verdict, f"$('verdict-text').textContent === {json.dumps(verdict)}")

    page.go("#/overview")
    of_nodes = "[...document.querySelectorAll('#nodes .zone')].map((one) => one.innerText).join()"
    primary = "databaseRows.get(1).cells[6].textContent"
    is_plain = f"$('zones-panel').hidden && {of_nodes} === ',,,,' && /^n\\d$/.test({primary})"
    page.until("without the settings, the page has no zone and no choice", is_plain)
    file = cluster.work / "cluster.toml"
    plain = file.read_text()
    chosen = next(name for name in NUMBERS if name != page.run(primary))
    zoned = plain.replace(DATABASE, f'{DATABASE}primary = "{chosen}"\n')
    names = ["north", "north", "north", "south", "coast"]
    for node, zone in zip(NUMBERS, names, strict=False):
        zoned = zoned.replace(f'id = "{node}"\n', f'id = "{node}"\nzone = "{zone}"\n')

    file.write_text(zoned)
    cluster.nodes[NUMBERS[cluster.home]].send_signal(signal.SIGHUP)
    says("The layout is refused")
    page.until("the page says why", f"$('advice').innerText.includes('{cluster.home} has a zone and')")

    reload(zoned)
    rows = "coast|n5|yes|yes|yes\nnorth|n1, n2, n3|no|yes|no: the others are no majority\nsouth|n4|yes|yes|yes"
    page.until("each zone has its answers", f"!$('zones-panel').hidden && {table('zones')} === {json.dumps(rows)}")
    ensure(page.run(of_nodes) == ",".join(names), "each node has its zone")
    page.until("the chosen primary is marked", f"{primary} === '{chosen} chosen'")
    says("Zone north can't be lost")
    ensure(page.nameless() == [], "every control has a name")
    page.look(400, 860, phone=True)
    page.ensure_fits("zones")
    page.look(*LAPTOP)

    markup = "<img src=x>"
    odd = {
        "zones": [{"name": markup, "nodes": ["n1", markup], "sole_copies": 21, "leaves_majority": True}],
        "primaries": [{"db": 1, "node": markup}],
    }
    texts = shown_with(
        page,
        odd,
        f"[{table('zones')}, {of_nodes}, {primary}, $('verdict-text').textContent, document.images.length]",
    )
    wanted = [
        f"{markup}|n1, {markup}|no|no: 21 partitions are only here|yes",
        f"{markup},,,,",
        f"{chosen} {markup} is chosen",
        f"Zone {markup} can't be lost",
        0,
    ]
    ensure(texts == wanted, f"sole copies, a choice that doesn't lead, and names with markup are shown as {texts}")

    reload(plain)
    page.until("the zones and the choice are gone", is_plain)
    page.until("all is back in its place", "cluster.status.partitions.misplaced === 0 && !cluster.status.healing")
    says("Healthy")
