#!/usr/bin/env python3
"""Tests the dashboard in a real browser, with a cluster of real processes that loses its leader.

    python3 tests/dashboard/run.py [--jumpgate target/debug/jumpgate] [--pictures docs/images]

Five nodes run under light load. A headless Chromium opens the page of one of them:

    tunnel    through a forwarded port, the page has all nodes' load, clients and slow commands, and opens on the database with keys
    load      the page shows a healthy cluster, sends requests to its nodes only, and logs no error
    reach     every control has a name, and the keyboard reaches all of them
    live      a change made elsewhere appears
    edit      a key is created, changed and deleted; a change is refused if another client was faster
    hostile   a key and a value with markup are shown as text; a stored page can't run scripts
    database  it is listed; its binary keys are shown with escapes, edited, paged and followed
    members   collections are listed and shown, a list is paged in order, and one is deleted
    search    patterns find their keys, also a few among many; a search can be stopped and goes on
    json      values and members are shown indented with their own numbers and order; an edit changes nothing else
    waiting   workers and subscribers of all nodes are counted, also in a database without keys
    queues    the longest lists, sorted sets and streams of all databases are shown, without RQ's records, and with their trend
    usage     the largest keys, the prefixes and the busiest keys are measured; a primary shows the requests that it is forwarded
    narrow    on a phone, neither the page nor the table of databases scrolls sideways
    gossip    a follower that was last heard of through others is healthy, unlike a silent leader
    zones     zones and a chosen primary are refused, come into force and go again; each zone says whether it can be lost
    leader    the leader is killed: the page names the new one
    moved     the page's own node is killed: the page moves to another node and keeps its list of events
    advice    three of five nodes restart: the page says what `jumpgate status` says, and no partition counts as whole
    outage    the remaining copies of databases die, too: no database looks healthy, or vanishes

With --pictures it skips most checks, and writes dashboard-light.png, -dark.png, -phone.png and -advice.png to that folder.
Pillow makes them smaller, if it is installed.
"""

import argparse
import base64
import contextlib
import http.client
import json
import os
import random
import select
import shutil
import signal
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))
sys.path.append(str(Path(__file__).resolve().parents[1] / "redis_clients"))
import chromium  # noqa: E402
import servers  # noqa: E402
from chromium import Browser, Failure  # noqa: E402
from resp import Connection  # noqa: E402

NODES = 5
# The number of each node, by the name that the page shows.
NUMBERS = {f"n{nth}": nth for nth in range(1, NODES + 1)}
PICTURE_BYTES_MAX = 200 << 10
PATIENCE_S = 90
DATABASE = '[database.1]\nname = "sessions"\nmemory = "64MiB"\n'


class Cluster(servers.Cluster):
    """The methods of this class take a node's name, and the inherited ones its number."""

    def __init__(self, program):
        super().__init__(program, tempfile.mkdtemp(prefix="jumpgate-dashboard-"), size=NODES)

    def settings(self):
        # Long timeouts, so that other work on the machine causes no failover.
        return super().settings() + '\n[timing]\nheartbeat = "50ms"\nelection = "800ms"\nlease = "600ms"\ndown = "700ms"\n' + DATABASE

    def ask(self, name, method, path, body=None, headers=None):
        connection = http.client.HTTPConnection("127.0.0.1", self.http_port(NUMBERS[name]), timeout=15)
        try:
            connection.request(method, path, body, headers or {})
            answer = connection.getresponse()
            return answer.status, answer.read()
        except OSError:
            return 0, b""
        finally:
            connection.close()

    def redis(self, name, db, *commands):
        """A connection to a node's standalone port that has sent these commands. It doesn't read their answers."""
        connection = socket.create_connection(("127.0.0.1", self.standalone_port(NUMBERS[name])))
        for words in [("SELECT", str(db)), *commands]:
            connection.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in map(str.encode, words)))
        return connection

    def until(self, what, found):
        end = time.monotonic() + PATIENCE_S
        while time.monotonic() < end:
            value = found()
            if value:
                return value
            time.sleep(0.05)
        raise Failure(f"it did not happen in {PATIENCE_S} s: {what}")

    def status(self, name):
        status, body = self.ask(name, "GET", "/v1/cluster")
        return json.loads(body) if status == 200 else {}

    def alive(self):
        return [name for name, nth in NUMBERS.items() if self.nodes[nth].poll() is None]


class Load:
    """Light traffic through every node, for the charts and the feed."""

    def __init__(self, cluster, pause_s):
        self.cluster, self.pause_s, self.ended = cluster, pause_s, threading.Event()
        self.threads = [threading.Thread(target=self.run, args=(nth,), daemon=True) for nth in range(1, NODES + 1)]
        for thread in self.threads:
            thread.start()

    def run(self, nth):
        chance, connection = random.Random(nth), None
        kinds = [("users", "application/json"), ("sessions", "application/json"), ("carts", "text/plain"), ("pages", "text/html")]
        while not self.ended.wait(self.pause_s * chance.uniform(0.3, 1.7)):
            area, content_type = chance.choice(kinds)
            path = f"/v1/kv/{area}%2F{chance.randrange(4000):04}"
            try:
                connection = connection or http.client.HTTPConnection("127.0.0.1", self.cluster.http_port(nth), timeout=10)
                if chance.random() < 0.35:
                    if area == "sessions":
                        path += "?ttl=30m"
                    body = os.urandom(chance.choice([60, 200, 900, 6000])).hex()
                    connection.request("PUT", path, body, {"content-type": content_type})
                elif chance.random() < 0.04:
                    connection.request("DELETE", path)
                else:
                    connection.request("GET", path)
                connection.getresponse().read()
            except (OSError, http.client.HTTPException):
                connection = None
                self.ended.wait(0.5)

    def stop(self):
        self.ended.set()
        for thread in self.threads:
            thread.join(timeout=20)


class Tunnel(socketserver.ThreadingTCPServer):
    """Forwards a port of its own to `port`, as `kubectl port-forward` does."""

    daemon_threads = True

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), None)
        self.port = port
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, near, _):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as far:
            while data := (source := select.select([near, far], [], [])[0][0]).recv(1 << 16):
                (far if source is near else near).sendall(data)


def check(is_so, what):
    if not is_so:
        raise Failure(what)


def events(browser):
    return browser.text("events")


def leader(browser):
    return browser.run("cluster.status?.leader")


# -------------------------------------------------------------------------------------------------------------- the steps


def table(body):
    """An expression for the texts of a table: a line for each row, with bars between the cells."""
    return f"[...document.querySelectorAll('#{body} tr')].map((row) => [...row.cells].map((cell) => cell.textContent).join('|')).join('\\n')"


def tunnel(browser, cluster, home):
    elsewhere, forwarded = next(name for name in NUMBERS if name != home), Tunnel(cluster.http_port(NUMBERS[home]))
    host = f"127.0.0.1:{forwarded.server_address[1]}"
    browser.open(f"http://{host}")
    browser.until("the main key space is empty", "document.getElementById('keys-note').textContent === 'This key space has no keys.'")
    slow = [("CONFIG", "SET", "slowlog-log-slower-than", "0"), ("SET", "<b>session</b>", "1"), ("CONFIG", "SET", "slowlog-log-slower-than", "9000000")]
    with cluster.redis(elsewhere, 1, ("CLIENT", "SETNAME", "<i>worker"), *slow, ("BLPOP", "jobs", "0")):
        browser.until("the page goes to the database", "document.getElementById('keys').textContent.includes('<b>session</b>')")
        browser.until("its name and state are shown", f"/^database 1 sessions\\|1\\|.*\\|serves$/.test({table('databases')})")
        browser.until("every node's requests are counted", f"load.now.size === {NODES} && load.unread.length === 0")
        client = f"127.0.0.1 <i>worker|–|–|{elsewhere}:{cluster.standalone_port(NUMBERS[elsewhere])}|1 sessions|1|1|0"
        browser.until("another node's client is shown", f"{table('clients')} === {json.dumps(client)}")
        browser.until("and its slow command", f"{table('slow')}.includes('|{elsewhere}|<i>worker|SET <b>session</b> 1|')")
    check(browser.hosts == {host} and not browser.run("document.querySelector('#nodes a[href]')"), "the page uses only the tunnel")
    check(cluster.ask(home, "DELETE", "/v1/db/1/kv/%3Cb%3Esession%3C%2Fb%3E")[0] == 204, "the key is deleted")
    browser.open("about:blank")
    browser.until("the page is gone", "location.href === 'about:blank'")
    browser.hosts.clear()
    forwarded.shutdown()


def load(browser, cluster, home):
    browser.open(cluster.url(NUMBERS[home]))
    browser.until("the cluster is healthy", "document.getElementById('verdict-text').textContent === 'Healthy'")
    check(browser.run("document.querySelectorAll('#nodes tr').length") == NODES, "a row for each node")
    colours = """(() => { const map = document.getElementById('map'), pen = map.getContext('2d');
        const seen = new Set(), { data } = pen.getImageData(0, 0, map.width, map.height);
        for (let at = 0; at < data.length; at += 4) if (data[at + 3] > 0) seen.add(data.slice(at, at + 3).join());
        return seen.size; })()"""
    browser.until("the map has a colour for each node", f"{colours} >= {NODES}")
    browser.until("every node's requests are counted", f"load.now.size === {NODES}")
    check(browser.run("load.unread.length") == 0, "every node can be asked from this page")


def reach(browser):
    nameless = browser.nameless()
    check(not nameless, f"controls without a name: {nameless}")
    browser.run("document.activeElement.blur()")
    wanted = browser.run("""[...document.querySelectorAll('a[href], button, input, select, textarea, [tabindex="0"]')]
        .filter((one) => !one.disabled && one.offsetParent !== null || one.matches('.skip')).length""")
    browser.run("window.reached = new Set()")
    for _ in range(wanted + 8):
        browser.press("Tab", 9)
        browser.run("reached.add(document.activeElement)")
    found = browser.run("[...reached].filter((one) => one !== document.body).length")
    check(found >= wanted, f"the keyboard gets to {found} of {wanted} controls")
    browser.run("document.getElementById('map').focus()")
    browser.press("ArrowRight", 39)
    browser.press("ArrowDown", 40)
    browser.until("the cell under the cursor is told", "/^Partition \\d+: led by n/.test(document.getElementById('map-info').textContent)")
    ring = browser.run("getComputedStyle(document.activeElement).outlineStyle")
    check(ring == "solid", f"the focus is seen ({ring})")
    browser.run("document.activeElement.blur()")


def live(browser, cluster, home):
    elsewhere = next(name for name in cluster.alive() if name != home)
    browser.until("the feed is live", "feed.cursor !== '' && document.getElementById('feed-note').textContent === ''")
    browser.type("feed-prefix", "live/")
    browser.until("the feed is live again", "feed.prefix === 'live/' && feed.cursor !== ''")
    check(cluster.ask(elsewhere, "PUT", "/v1/kv/live%2Fone", b"1")[0] == 201, "a write through another node")
    browser.until("the change is shown", "document.getElementById('feed').textContent.includes('live/one')")
    browser.type("feed-filter", "two")
    browser.until("the filter hides it", "[...document.querySelectorAll('#feed li')].every((line) => line.hidden)")
    browser.type("feed-filter", "")
    browser.type("feed-prefix", "")
    browser.until("the feed shows all again", "feed.prefix === '' && feed.cursor !== ''")


def edit(browser, cluster, home):
    elsewhere = next(name for name in cluster.alive() if name != home)
    path = "/v1/kv/edited%2Fa%20%C3%BC"
    browser.click("key-new")
    browser.type("editor-key", "edited/a ü")
    browser.type("editor-value", "first\nline")
    browser.type("editor-ttl", "2h")
    browser.click("editor-save")
    browser.until("it is saved", "document.getElementById('editor-note').textContent.startsWith('Saved')")
    check(cluster.ask(elsewhere, "GET", path) == (200, b"first\nline"), "the new key is there")
    browser.type("editor-value", "second")
    browser.click("editor-save")
    cluster.until("the change is there", lambda: cluster.ask(elsewhere, "GET", path) == (200, b"second"))
    browser.until("it says so", "!isEdited()")
    # Another client is faster.
    check(cluster.ask(elsewhere, "PUT", path, b"theirs")[0] == 204, "a write by another client")
    browser.type("editor-value", "mine")
    browser.click("editor-save")
    browser.until("it is refused", "document.getElementById('editor-note').textContent.includes('Another client has changed it')")
    check(cluster.ask(elsewhere, "GET", path) == (200, b"theirs"), "the other change stays")
    browser.click("editor-reload")
    browser.until("the other value is shown", "document.getElementById('editor-value').value === 'theirs'")
    browser.type("keys-prefix", "edited/")
    browser.run("document.getElementById('keys-form').requestSubmit()")
    browser.until("it is listed", "document.getElementById('keys').textContent.includes('edited/a ü')")
    browser.click("editor-delete")
    check(cluster.ask(elsewhere, "GET", path)[0] == 200, "one press deletes nothing")
    browser.click("editor-delete")
    browser.until("it is deleted", "document.getElementById('keys-note').textContent.includes('is deleted')")
    check(cluster.ask(elsewhere, "GET", path)[0] == 404, "it is gone")
    browser.type("keys-prefix", "")
    browser.run("document.getElementById('keys-form').requestSubmit()")
    browser.until("all keys are listed", "document.querySelectorAll('#keys tr').length > 5 && !document.getElementById('keys-next').disabled")
    browser.click("keys-next")
    browser.until("there is a second page", "document.getElementById('keys-note').textContent.startsWith('page 2')")
    browser.click("keys-previous")
    browser.until("and back", "document.getElementById('keys-note').textContent.startsWith('page 1')")


def hostile(browser, cluster, home):
    markup = "<img src=x onerror=\"window.hurt=1\"><script>window.hurt=1</script>"
    key = "hostile%2F" + "".join(f"%{byte:02x}" for byte in markup.encode())
    check(cluster.ask(home, "PUT", f"/v1/kv/{key}", markup.encode(), {"content-type": "text/html"})[0] == 201, "a hostile key")
    browser.type("keys-prefix", "hostile/")
    browser.run("document.getElementById('keys-form').requestSubmit()")
    browser.until("it is listed as it is", f"document.getElementById('keys').textContent.includes({json.dumps(markup)})")
    browser.run("document.querySelector('#keys button').click()")
    browser.until("it is shown as it is", f"document.getElementById('editor-value').value === {json.dumps(markup)}")
    check(browser.run("window.hurt === undefined"), "markup of a key or a value has run")
    browser.click("editor-close")
    browser.type("keys-prefix", "")
    browser.run("document.getElementById('keys-form').requestSubmit()")
    browser.until("all keys are listed", "document.querySelectorAll('#keys tr').length > 5")
    # The page's policy has to stop a script that was inserted into the page, and one that is loaded from a stored value.
    check(browser.complaints == [], f"the page logged errors: {browser.complaints}")
    check(cluster.ask(home, "PUT", "/v1/kv/script.js", b"window.hurt=1", {"content-type": "text/javascript"})[0] in (201, 204), "a script")
    browser.run("""new Promise((done) => { const one = document.createElement('script'); one.textContent = 'window.hurt=1';
        const other = document.createElement('script'); other.src = '/v1/kv/script.js'; other.onerror = other.onload = done;
        document.body.append(one, other); })""")
    check(browser.run("window.hurt === undefined"), "the policy lets a foreign script run")
    browser.complaints.clear()


def choose(browser, element, value):
    browser.run(f"""(() => {{ const select = document.getElementById({json.dumps(element)});
        select.value = {json.dumps(value)}; select.dispatchEvent(new Event('change')); }})()""")


def database(browser, cluster, home):
    choose(browser, "feed-space", "/v1/db/3")
    browser.until("the feed of the database is live", "feed.root === '/v1/db/3' && feed.cursor !== ''")
    names = {"": "(the empty key)", "a%0A%E2%80%AEb": r"a\x0a\xe2\x80\xaeb", "%AC%ED%00%3Cb%3E%5C": r"\xac\xed\x00<b>\x5c"}
    for name in names:
        check(cluster.ask(home, "PUT", f"/v1/db/3/kv/{name}", b"first")[0] == 201, "a key in a database")
    shown = json.dumps(list(names.values()))
    texts = "JSON.stringify([...document.querySelectorAll('{}')].map((one) => one.textContent){}) === JSON.stringify({})"
    browser.until("the changes are shown", texts.format("#feed .text", ".reverse()", shown))
    browser.until("the database is listed", "databaseRows.get(3)?.cells[1].textContent === '3'")
    browser.run("databaseRows.get(3).querySelector('button').click()")
    browser.until("its keys are listed", texts.format("#keys button", "", shown))
    for nth, name in enumerate(names):
        browser.run(f"document.querySelectorAll('#keys button')[{nth}].click()")
        browser.until("the key is open", f"document.getElementById('editor-title').textContent === {json.dumps(names[name] + ' in database 3')}")
        browser.type("editor-value", "second")
        browser.click("editor-save")
        browser.until("it is saved", "document.getElementById('editor-note').textContent.startsWith('Saved')")
        check(cluster.ask(home, "GET", f"/v1/db/3/kv/{name}") == (200, b"second"), "the change is there")
    browser.click("editor-close")
    # The cursor after such a key is too long for a URL.
    puts = [{"op": "put", "key": f"{nth:02}" + "k" * 65000, "value": ""} for nth in range(16)]
    for put in puts:
        batch = cluster.ask(home, "POST", "/v1/db/4/batch", json.dumps({"ops": [put]}), {"content-type": "application/json"})
        check(batch[0] == 200, f"a long key: {batch}")
    choose(browser, "keys-space", "/v1/db/4")
    browser.until("long keys are cut", "!document.getElementById('keys-next').disabled && document.getElementById('keys').textContent.length < 9000")
    browser.click("keys-next")
    browser.until("there is a second page", "document.getElementById('keys-note').textContent.startsWith('page 2')")
    browser.run("document.querySelector('#keys button').click()")
    browser.until("such a key can't be opened", "document.getElementById('keys-note').textContent.includes('too long')")
    choose(browser, "feed-space", "/v1")
    choose(browser, "keys-space", "/v1")
    browser.until("the main keys are listed", "document.querySelectorAll('#keys tr').length > 5")


def members(browser, cluster, home):
    choose(browser, "feed-space", "/v1/db/5")
    browser.until("the feed of the database is live", "feed.root === '/v1/db/5' && feed.cursor !== ''")
    collections = {
        "hash": [{"field": "name", "text": "<b>Zoë</b>"}, {"field_base64": "/w==", "value": "rO0="}],
        "list": [{"text": f"job {nth}"} for nth in range(130)],
        "set": [{"text": ""}, {"text": "tea"}],
        "zset": [{"text": "ann", "score": "inf"}, {"text": "bob", "score": 1.5}],
    }
    parts = [{"key_base64": base64.b64encode(kind.encode()).decode(), "type": kind, "members": given} for kind, given in collections.items()]
    restored = cluster.ask(home, "POST", "/v1/db/5/restore", json.dumps({"parts": parts}))
    check(restored[1].count(b"204") == 4, f"the collections are stored: {restored}")
    browser.until("their changes are shown", "document.querySelectorAll('#feed .change').length === 4")
    choose(browser, "keys-space", "/v1/db/5")
    browser.until("they are listed", "/hash of 2.*list of 130.*set of 2.*sorted set of 2/.test(document.getElementById('keys').textContent)")

    def shows(what, rows):
        cells = "[...document.querySelectorAll('#members-rows tr')].map((row) => [...row.cells].map((cell) => cell.textContent))"
        browser.until(what, f"!document.getElementById('members').hidden && JSON.stringify({cells}) === JSON.stringify({json.dumps(rows)})")

    jobs = [[str(nth), f"job {nth}"] for nth in range(130)]
    tables = {0: [["name", "<b>Zoë</b>"], [r"\xff", r"\xac\xed"]], 2: [['""'], ["tea"]], 3: [["0", "bob", "1.5"], ["1", "ann", "inf"]], 1: jobs[:50]}
    for nth, rows in tables.items():
        browser.run(f"document.querySelectorAll('#keys button')[{nth}].click()")
        shows("a collection is shown", rows)
    for button, rows in [("next", jobs[50:100]), ("next", jobs[100:]), ("previous", jobs[50:100])]:
        browser.click(f"members-{button}")
        shows("the list is paged", rows)
    check(browser.nameless() == [], "every control has a name")
    browser.click("members-delete")
    browser.click("members-delete")
    browser.until("it is deleted", "document.getElementById('keys-note').textContent === 'list is deleted.'")
    check(cluster.ask(home, "GET", "/v1/db/5/members/list")[0] == 404, "the list is gone")
    choose(browser, "feed-space", "/v1")
    choose(browser, "keys-space", "/v1")


def find(browser, space, words):
    choose(browser, "keys-space", space)
    browser.type("keys-prefix", words)
    browser.run("document.getElementById('keys-form').requestSubmit()")


def listed(browser, note, names):
    shown = "[document.getElementById('keys-note'), ...document.querySelectorAll('#keys button')].map((one) => one.textContent)"
    browser.until(f"{note} {names}", f"JSON.stringify({shown}) === JSON.stringify({json.dumps([note, *names])})")


def search(browser, cluster, home):
    pairs = [word for nth in range(12000) for word in (f"session:{nth:05}", "")]
    with cluster.redis(home, 6, *(("MSET", *pairs[at:at + 4000]) for at in range(0, len(pairs), 4000)), ("MSET", "cart:7", "", "user:7", "")):
        choose(browser, "keys-space", "/v1/db/6")
        browser.until("its keys are counted", "document.getElementById('keys-count').textContent === '12,002 in database 6'")
    find(browser, "/v1/db/6", "session:*")
    listed(browser, "page 1.", [f"session:{nth:05}" for nth in range(15)])
    browser.click("keys-next")
    listed(browser, "page 2.", [f"session:{nth:05}" for nth in range(15, 30)])
    find(browser, "/v1/db/6", "*:7")
    listed(browser, "page 1.", ["cart:7", "user:7"])
    browser.run("document.getElementById('keys-form').requestSubmit(); document.getElementById('keys-stop').click()")
    listed(browser, "Stopped after 10,000 keys. Next goes on.", ["cart:7"])
    browser.click("keys-next")
    listed(browser, "page 2.", ["user:7"])
    find(browser, "/v1/db/6", "*:8")
    listed(browser, "No key matches that pattern.", [])
    find(browser, "/v1", "scr?pt.*")
    listed(browser, "page 1.", ["script.js"])
    browser.until("the main keys are counted", "/^[\\d,]+ in the main key space$/.test(document.getElementById('keys-count').textContent)")


def formatted(browser, cluster, home):
    stored = r'''{"id":12345678901234567890, "2":1.10,"1":[1e400,-0,{}],"id":"<b>\u00e9\",:{\\"}'''
    lines = ["{", '  "id": 12345678901234567890,', '  "2": 1.10,', '  "1": [', "    1e400,", "    -0,", "    {}", "  ],", r'''  "id": "<b>\u00e9\",:{\\"''', "}"]
    indented = "\n".join(lines)
    check(cluster.ask(home, "PUT", "/v1/db/7/kv/a?ttl=1h", stored.encode())[0] == 201, "a value in JSON")
    with cluster.redis(home, 7, ("RPUSH", "jobs", stored, "{no json}")):
        cluster.until("the list is there", lambda: cluster.ask(home, "GET", "/v1/db/7/members/jobs")[0] == 200)
    find(browser, "/v1/db/7", "")
    listed(browser, "page 1.", ["a", "jobs"])
    browser.run("document.querySelector('#keys button').click()")
    browser.until("it is indented", f"document.getElementById('editor-json').innerText === {json.dumps(indented)}")
    check(not browser.run("isEdited()") and browser.nameless() == [], "looking changes nothing")
    browser.click("editor-format")
    check(browser.run("document.activeElement.value") == stored, "the stored text is edited")
    browser.type("editor-value", stored.replace("1.10", "1.20"))
    browser.click("editor-format")
    check(browser.text("editor-json") == indented.replace("1.10", "1.20"), "the edit is shown indented")
    # As if the editor had been open for half an hour.
    browser.run("editor.ttl.endsAt -= 1800e3")
    browser.click("editor-save")
    browser.until("it is saved", "document.getElementById('editor-note').textContent.startsWith('Saved')")
    check(cluster.ask(home, "GET", "/v1/db/7/kv/a") == (200, stored.replace("1.10", "1.20").encode()), "only the edit is stored")
    left_ms = json.loads(cluster.ask(home, "GET", "/v1/db/7/kv")[1])["items"][0]["expires_in_ms"]
    check(left_ms < 2700e3, f"saving has prolonged the key to {left_ms} ms")
    browser.run("document.querySelectorAll('#keys button')[1].click()")
    unfolded = "[...document.querySelectorAll('#members-rows .json')].map((one) => one.textContent).join('|')"
    browser.until("the member that is JSON unfolds", f"{unfolded} === {json.dumps(indented)}")
    browser.click("members-close")
    check(browser.run("formattedJson('['.repeat(2000) + ']'.repeat(2000))") is None, "deep JSON is left as it is")


def waiting(browser, cluster, home):
    def row(texts):
        cells = "[...databaseRows.get(9).cells].slice(0, 7).map((cell) => cell.textContent).join('|')"
        browser.until(f"the row has {texts}", f"{cells} === 'database 9|0|0|0 B|{texts}|{primary}'")

    primary = json.loads(cluster.ask(home, "GET", "/v1/db/9/locate/jobs")[1])["primary"]
    clients = [cluster.redis(name, 9, ("BLPOP", "jobs", "0")) for name in ["n1", "n2", "n2"]]
    clients += [cluster.redis(name, 9, ("SUBSCRIBE", "news")) for name in ["n1", "n3"]]
    row("3|2")
    clients.pop().close()
    clients.pop(0).close()
    row("2|1")
    for client in clients:
        client.close()
    browser.until("the row is gone", "!databaseRows.has(9)")


def queues(browser, cluster, home):
    commands = [("RPUSH", "<b>mail", *map(str, range(1500))), ("ZADD", "later", *map(str, range(600))), ("SADD", "tags", *map(str, range(2000)))]
    with cluster.redis(home, 1, *commands, ("ZADD", "rq:finished:default", *map(str, range(4000)))):
        rows = "<b>mail|1 sessions|list|1,500|steady\nlater|1 sessions|sorted set|300|steady\n"
        browser.until("the longest come first", f"{table('queues')}.startsWith({json.dumps(rows)})")
    with cluster.redis(home, 1, ("RPUSH", "<b>mail", *map(str, range(500))), ("ZPOPMIN", "later", "100")):
        trends = r"/^<b>mail.*2,000.grows [\d.]+.s\nlater.*200.drains [\d.]+.s/"
        browser.until("one grows, and one drains", f"{trends}.test({table('queues')})")


def usage(browser, cluster):
    primary = json.loads(cluster.ask("n1", "GET", "/v1/db/11/locate/any")[1])["primary"]
    other = next(name for name in NUMBERS if name != primary)
    client, ended = Connection(cluster.standalone_port(NUMBERS[other])), threading.Event()
    client.ask("SELECT", 11)
    client.pipeline([("SET", f"<i>page:{nth}", "p" * 100) for nth in range(4500)] + [("RPUSH", "mail", *["m" * 1000] * 200)])

    def count_visits():
        while not ended.wait(0.1):
            client.pipeline([("INCR", "visits")] * 100)

    visitor = threading.Thread(target=count_visits)
    visitor.start()
    try:
        browser.until("the database is offered", "[...$('usage-space').options].some((one) => one.value === '/v1/db/11')")
        browser.run("$('usage-space').value = '/v1/db/11'; $('usage-space').dispatchEvent(new Event('change'))")
        browser.click("usage-measure")
        browser.until("the busiest key is named", f"{table('usage-busiest')}.startsWith('visits|')")
        check(browser.run(table("usage-largest")).startswith("mail|list of 200|"), "the list is the largest key")
        check(browser.run(table("usage-prefixes")).startswith("<i>page:*|4,500|"), "the prefix has the keys of all steps")
        browser.until("the primary shows the work", f"Number(rows.get('{primary}').cells.rate.textContent.replace(',', '')) > 300")
    finally:
        ended.set()
        visitor.join()
    client.ask("FLUSHDB")
    client.close()


def narrow(browser):
    browser.look(400, 860, phone=True)
    fits = "[document.documentElement, document.querySelector('.databases .scroll')].every((one) => one.scrollWidth <= one.clientWidth)"
    browser.until("all fits", f"innerWidth === 400 && {fits}")
    browser.look(1280, 1000)
    find(browser, "/v1", "")


def gossip(browser):
    health = """(() => {{ const {{ status }} = cluster;
        const node = status.nodes.find((one) => one.name !== status.node && (one.name === status.leader) === {});
        const late = {{ ...node, last_heard_ms: 900, workers_stalled_ms: null, learning: 0, peers: [] }};
        return healthOf(late, status)[0]; }})()"""
    check(browser.run(health.format("false")) == "good", "a follower that this follower hears of late is healthy")
    check(browser.run(health.format("true")) == "warn", "a silent leader is not")


def shown_with(browser: Browser, layout: dict, expression: str) -> object:
    """The value of an expression while the page shows a layout that no healthy cluster has."""
    return browser.run(f"""(() => {{ const real = cluster.status;
        const show = (status) => {{ cluster.status = status; showNodes(status); showZones(status); showDatabases(); showVerdict(); }};
        show({{ ...real, layout: {json.dumps(layout)} }});
        try {{ return {expression}; }} finally {{ show(real); }} }})()""")


def zones(browser: Browser, cluster: Cluster, home: str) -> None:
    def reload(text: str) -> None:
        file.write_text(text)
        command = [cluster.program, "reload", "--url", cluster.url(NUMBERS[home])]
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        check(ended.returncode == 0, f"the reload failed: {ended.stdout}{ended.stderr}")

    def says(verdict: str) -> None:
        browser.until(verdict, f"$('verdict-text').textContent === {json.dumps(verdict)}")

    of_nodes = "[...document.querySelectorAll('#nodes .zone')].map((one) => one.innerText).join()"
    primary = "databaseRows.get(1).cells[6].textContent"
    is_plain = f"$('zones-panel').hidden && {of_nodes} === ',,,,' && /^n\\d$/.test({primary})"
    check(browser.run(is_plain), "without the settings, the page has no zone and no choice")
    file = cluster.work / "cluster.toml"
    plain = file.read_text()
    chosen = next(name for name in NUMBERS if name != browser.run(primary))
    zoned = plain.replace(DATABASE, f'{DATABASE}primary = "{chosen}"\n')
    names = ["north", "north", "north", "south", "coast"]
    for node, zone in zip(NUMBERS, names):
        zoned = zoned.replace(f'id = "{node}"\n', f'id = "{node}"\nzone = "{zone}"\n')

    file.write_text(zoned)
    cluster.nodes[NUMBERS[home]].send_signal(signal.SIGHUP)
    says("The layout is refused")
    browser.until("the page says why", f"$('advice').innerText.includes('{home} has a zone and')")

    reload(zoned)
    rows = "coast|n5|yes|yes|yes\nnorth|n1, n2, n3|no|yes|no: the others are no majority\nsouth|n4|yes|yes|yes"
    browser.until("each zone has its answers", f"!$('zones-panel').hidden && {table('zones')} === {json.dumps(rows)}")
    check(browser.run(of_nodes) == ",".join(names), "each node has its zone")
    browser.until("the chosen primary is marked", f"{primary} === '{chosen} chosen'")
    says("Zone north can't be lost")
    check(browser.nameless() == [], "every control has a name")
    narrow(browser)

    markup = "<img src=x>"
    odd = {"zones": [{"name": markup, "nodes": ["n1", markup], "sole_copies": 21, "leaves_majority": True}], "primaries": [{"db": 1, "node": markup}]}
    texts = shown_with(browser, odd, f"[{table('zones')}, {of_nodes}, {primary}, $('verdict-text').textContent, document.images.length]")
    wanted = [f"{markup}|n1, {markup}|no|no: 21 partitions are only here|yes", f"{markup},,,,", f"{chosen} {markup} is chosen", f"Zone {markup} can't be lost", 0]
    check(texts == wanted, f"sole copies, a choice that doesn't lead, and names with markup are shown as {texts}")

    reload(plain)
    browser.until("the zones and the choice are gone", is_plain)
    browser.until("all is back in its place", "cluster.status.partitions.misplaced === 0 && !cluster.status.healing")
    says("Healthy")


def leader_dies(browser, cluster):
    before = leader(browser)
    cluster.kill(NUMBERS[before])
    browser.until("the page names another leader", f"cluster.status.leader && cluster.status.leader !== {json.dumps(before)}")
    browser.until("the change is told", f"/Leader {before} → n\\d, term/.test(document.getElementById('events').textContent)")
    browser.until("the dead node is shown as dead", f"rows.get({json.dumps(before)}).line.className === 'dead'")
    check(browser.run("cluster.failedSince") is None, "the page's own node still answers")
    return before


def own_node_dies(browser, cluster, home):
    cluster.kill(NUMBERS[home])
    browser.until("the page says so", "!document.getElementById('banner').hidden")
    browser.until("it has gone to another node", f"!location.origin.endsWith(':{cluster.http_port(NUMBERS[home])}')")
    browser.until("it shows the cluster there", "cluster.status !== null && cluster.status.leader !== null")
    browser.until("it remembers what happened", f"/{home}, the node of this page, does not answer/.test(document.getElementById('events').textContent)")
    check(browser.run("location.hash") == "", "the story is not left in the address")


def advice(browser, cluster):
    for name in NUMBERS.keys() - cluster.alive():
        cluster.start(NUMBERS[name])
    cluster.until("all have their copies", lambda: all(cluster.ask(name, "GET", "/readyz/copies")[0] == 200 for name in NUMBERS))

    def holders():
        place = json.loads(cluster.ask("n1", "GET", "/v1/db/3/locate/key")[1])
        voters = [node for node in cluster.status("n1")["nodes"] if node["voter"]]
        return len(voters) == NODES and not place["learners"] and sorted(place["in_sync"]) == sorted(place["owners"]) and place["owners"]

    restarted = cluster.until("database 3 is at its owners", holders)
    survivor = next(name for name in NUMBERS if name not in restarted)
    browser.open(cluster.url(NUMBERS[survivor]))
    browser.until("the cluster needs no advice", "cluster.status?.quorum && document.getElementById('advice').hidden")
    for name in restarted:
        cluster.nodes[NUMBERS[name]].kill()
    for name in restarted:
        cluster.nodes[NUMBERS[name]].wait()
        cluster.start(NUMBERS[name])
    browser.until("restarted nodes don't count", "document.getElementById('facts').textContent.includes('Nodes2 of 5, 3 restarted')")
    browser.until("it names the cure", "/^jumpgate unsafe-recover --url http/.test(document.querySelector('#advice code')?.textContent)")
    browser.until("it names the database", "/no complete copy.*database[^:]*\\b3\\b/.test(document.querySelector('#advice p').textContent)")
    browser.until("nothing is whole", "/^0 whole.* [1-9]\\d* without a copy$/.test(document.getElementById('map-summary').innerText.replace(/\\s+/g, ' '))")

    def says_the_same():
        said = subprocess.run([cluster.program, "status", "--url", cluster.url(NUMBERS[survivor])], capture_output=True, text=True).stdout
        return set(browser.run("[...document.querySelectorAll('#advice p')].map((line) => line.textContent)")) <= set(said.splitlines())

    cluster.until("`jumpgate status` has the page's lines", says_the_same)


def outage(browser, cluster):
    shown = browser.run("[...databaseRows.keys()].length")
    for name in set(NUMBERS) - {browser.run("cluster.own")}:
        cluster.kill(NUMBERS[name])
    browser.until("the other nodes are dead", f"cluster.status.nodes.filter(isDead).length === {NODES - 1}")
    states = "[...databaseRows].filter(([db]) => db !== MAIN).map(([, row]) => row.cells[8].className)"
    browser.until("all databases are in trouble", f"databaseRows.has(3) && databaseRows.size >= {shown - 1} && {states}.every((it) => it === 'state bad')")
    dead = "cluster.status.nodes.filter(isDead).map((node) => node.name)"
    check(browser.run(f"[...databaseRows.values()].every((row) => !{dead}.includes(row.cells[6].textContent))"), "no dead node is a primary")


# ------------------------------------------------------------------------------------------------------------------ the whole run


def whole_page(browser, width, height, phone=False, scale=1, dark=False):
    browser.look(width, height, dark=dark, scale=scale, phone=phone)
    browser.run("document.activeElement.blur(); window.scrollTo(0, 0); new Promise((done) => setTimeout(done, 600))")


def pose(browser, cluster, home):
    """Stores the keys of an application. Returns the connections of its workers."""
    users = [("SET", f"session:{nth}", json.dumps({"user": nth, "cart": [7, 12]}), "EX", "1800") for nth in range(2400)]
    clients = [cluster.redis(home, 0, ("SELECT", "1"), *users, ("HSET", "user:1207", "name", "Ada"))]
    clients += [cluster.redis(home, 0, ("RPUSH", "mail", *map(str, range(340))), ("ZADD", "scheduled", *map(str, range(56))))]
    clients += [cluster.redis(home, 3, *(("SET", f"page:{nth}", "p" * 2000, "EX", "600") for nth in range(300)))]
    for name in cluster.alive():
        clients += [cluster.redis(name, 0, ("BLPOP", "jobs", "0")) for _ in range(2)] + [cluster.redis(name, 0, ("SUBSCRIBE", "news"))]
    cluster.until("the keys are there", lambda: cluster.ask(home, "GET", "/v1/db/1/members/user:1207")[0] == 200)
    # A new page, so that the charts don't show the steps.
    browser.run("window.isOld = true; location.reload()")
    browser.until("the page has loaded again", "!window.isOld && keys.isAsked")
    find(browser, "/v1/db/1", "*207")
    return clients


def take(browser, folder, name, **look):
    whole_page(browser, **look)
    size = browser.picture(folder / name)
    check(size < PICTURE_BYTES_MAX, f"{name} has {size} bytes")
    print(f"  {folder / name}: {size >> 10} KiB")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--jumpgate", default="target/debug/jumpgate")
    parser.add_argument("--pictures", type=Path)
    parser.add_argument("--seconds", type=float, default=0, help="load before the first picture, for the charts")
    arguments = parser.parse_args()
    path = chromium.find()
    if path is None:
        raise SystemExit("Chromium is not installed")
    began = time.monotonic()
    cluster = Cluster(arguments.jumpgate)
    traffic = browser = None
    try:
        browser = Browser(path)
        browser.look(1280, 1000)
        home = next(node["name"] for node in cluster.status("n1")["nodes"] if node["role"] == "follower")
        tunnel(browser, cluster, home)
        print("  ok: tunnel", flush=True)
        traffic = Load(cluster, 0.02 if arguments.pictures else 0.1)
        cluster.until("the main key space has keys", lambda: json.loads(cluster.ask(home, "GET", "/v1/kv")[1]).get("items"))
        steps = [
            ("load", lambda: load(browser, cluster, home)), ("reach", lambda: reach(browser)),
            ("live", lambda: live(browser, cluster, home)), ("edit", lambda: edit(browser, cluster, home)),
            ("hostile", lambda: hostile(browser, cluster, home)), ("database", lambda: database(browser, cluster, home)),
            ("members", lambda: members(browser, cluster, home)), ("search", lambda: search(browser, cluster, home)),
            ("json", lambda: formatted(browser, cluster, home)), ("waiting", lambda: waiting(browser, cluster, home)),
            ("queues", lambda: queues(browser, cluster, home)), ("usage", lambda: usage(browser, cluster)),
            ("narrow", lambda: narrow(browser)), ("gossip", lambda: gossip(browser)), ("zones", lambda: zones(browser, cluster, home)),
        ]
        # The nodes would go on showing the odd queues of the later steps, also after a flush.
        for name, step in steps[:1] if arguments.pictures else steps:
            step()
            print(f"  ok: {name}", flush=True)
        if arguments.pictures:
            clients = pose(browser, cluster, home)  # noqa: F841
            time.sleep(max(arguments.seconds, 5))
            browser.until("the cluster is healthy", "document.getElementById('verdict-text').textContent === 'Healthy'")
            take(browser, arguments.pictures, "dashboard-light.png", width=1280, height=1000)
            take(browser, arguments.pictures, "dashboard-phone.png", width=400, height=860, phone=True, scale=1.5)
            browser.look(1280, 1000, dark=True)
        leader_dies(browser, cluster)
        print("  ok: leader", flush=True)
        if arguments.pictures:
            time.sleep(2)
            take(browser, arguments.pictures, "dashboard-dark.png", width=1280, height=1000, dark=True)
        own_node_dies(browser, cluster, home)
        print("  ok: moved", flush=True)
        advice(browser, cluster)
        print("  ok: advice", flush=True)
        if arguments.pictures:
            take(browser, arguments.pictures, "dashboard-advice.png", width=1360, height=800)
        outage(browser, cluster)
        print("  ok: outage", flush=True)
        foreign = browser.hosts - {f"127.0.0.1:{cluster.http_port(nth)}" for nth in range(1, NODES + 1)}
        check(not foreign, f"the page sent requests to {foreign}")
        check(browser.complaints == [], f"the page logged errors: {browser.complaints}")
    except Failure as failure:
        print(f"the dashboard: {failure}", file=sys.stderr)
        if browser:
            print(f"errors of the page: {sorted(set(browser.complaints))[:5]}", file=sys.stderr)
            browser.picture(cluster.work / "failed.png")
            print(f"a picture: {cluster.work / 'failed.png'}; logs beside it", file=sys.stderr)
        return 1
    finally:
        if traffic:
            traffic.stop()
        if browser:
            browser.close()
        cluster.stop()
    shutil.rmtree(cluster.work, ignore_errors=True)
    print(f"The dashboard was looked at in {time.monotonic() - began:.0f} s.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
