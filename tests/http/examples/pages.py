"""Lets a real browser use a cluster from pages of other origins."""

import contextlib
import http.server
import json
import pathlib
import re
import threading
from collections.abc import Iterator

from tests.harness.checks import Failure, check, ensure
from tests.harness.cluster import Cluster
from tests.harness.credentials import make_token
from tests.harness.processes import ROOT
from tests.harness.waiting import eventually
from tests.http.dashboard import chromium
from tests.http.examples.steps import leader_first, write

# Each step gives its result, or "blocked" if the browser hides it from the page.
STEPS = """(async (node, token) => {
  const ask = (path, method, headers, body) =>
    fetch(node + path, {method, body, headers: {Authorization: `Bearer ${token}`, ...headers}});
  const json = {'Content-Type': 'application/json'};
  const steps = {
    write: async () => (await ask('/v1/kv/a', 'PUT', {'If-None-Match': '*'}, 'one')).headers.get('Jumpgate-Copies'),
    read: async () => (await ask('/v1/kv/a')).text(),
    change: async () => {
      const version = (await ask('/v1/kv/a')).headers.get('ETag');
      return (await ask('/v1/kv/a', 'PUT', {'If-Match': version}, 'two')).status;
    },
    file: async () => (await ask('/v1/files/a', 'PUT', {}, 'file')).status,
    command: async () => (await (await ask('/v1/redis', 'POST', json, '["INCR", "n"]')).json()).result,
    transaction: async () => (await ask('/v1/db/2/redis/multi-exec', 'POST', json, '[["INCR", "n"]]')).json(),
    tokenless: async () => (await fetch(`${node}/v1/kv/a`)).status,
    events: async () => (await ask('/v1/feed/sse')).headers.get('Content-Type'),
    socket: () => new Promise((resolve, reject) => {
      const feed = new WebSocket(`${node.replace('http', 'ws')}/v1/feed`, ['jumpgate.feed', `bearer.${token}`]);
      feed.onmessage = ({data}) => resolve(JSON.parse(data).type);
      feed.onerror = reject;
    }),
    admin: async () => (await ask('/v1/admin/transfer', 'POST', json, '{}')).status,
  };
  const results = {};
  for (const [name, step] of Object.entries(steps)) results[name] = await step().catch(() => 'blocked');
  return results;
})"""
OF_NAMED_PAGE = {
    "write": "2",
    "read": "one",
    "change": 204,
    "file": 201,
    "command": 1,
    "transaction": [{"result": 1}],
    "tokenless": 401,
    "events": "text/event-stream",
    "socket": "live",
    "admin": "blocked",
}
ROWS = "[...document.querySelectorAll('label')].map(row => [row.textContent, row.control.checked])"


class Site(http.server.ThreadingHTTPServer):
    """Serves `page` at every path."""

    page = "<!doctype html><title>Empty</title>"


class PageHandler(http.server.BaseHTTPRequestHandler):
    server: Site

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(self.server.page.encode())

    def log_message(self, *_words: object) -> None:
        pass


@contextlib.contextmanager
def site_and_browser() -> Iterator[tuple[Site, chromium.Browser]]:
    path = chromium.find()
    if path is None:
        raise Failure("Chromium is not installed")
    with Site(("127.0.0.1", 0), PageHandler) as site, contextlib.closing(chromium.Browser(path)) as browser:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        try:
            yield site, browser
        finally:
            site.shutdown()


def visit(browser: chromium.Browser, origin: str) -> None:
    browser.open(origin)
    browser.until("the page has loaded", f"location.origin === '{origin}' && document.readyState === 'complete'")


def origins(program: str, work: pathlib.Path) -> None:
    """a page in [gateway] origins reads, writes and watches with a token; another page can't"""
    token = make_token(program, work / "tokens", "page", "--role", "admin")
    with site_and_browser() as (site, browser):
        named, other = (f"http://{host}:{site.server_port}" for host in ("localhost", "other.localhost"))
        variables = {"JUMPGATE_GATEWAY_ORIGINS": named, "JUMPGATE_SECURITY_TOKENS_FILE": str(work / "tokens")}
        variables["JUMPGATE_REDIS_HTTP"] = "on"
        with Cluster(program, work, has_faults=False, variables=variables) as cluster:
            steps = f"{STEPS}('{cluster.url(1)}', '{token}')"
            visit(browser, other)
            check("another page gets", browser.run(steps), dict.fromkeys(OF_NAMED_PAGE, "blocked"))
            # Its creates succeed, so the other page has stored nothing.
            visit(browser, named)
            check("the named page gets", browser.run(steps), OF_NAMED_PAGE)


def todo(program: str, work: pathlib.Path) -> None:
    """the to-do page shows all changes, overwrites none, and goes on after the leader's death"""

    def wait_for_rows(*rows: list[object]) -> None:
        eventually(lambda: check("the rows", browser.run(ROWS), list(rows)))

    def add(text: str) -> None:
        browser.type("text", text)
        browser.click("add")

    with site_and_browser() as (site, browser):
        origin = f"http://localhost:{site.server_port}"
        with Cluster(program, work, variables={"JUMPGATE_GATEWAY_ORIGINS": origin}) as cluster:
            write(cluster, 1, "todo/0", json.dumps({"text": "tea", "done": False}))
            leader, other, _ = nodes = leader_first(cluster)
            page = (ROOT / "examples/todo.html").read_text()
            site.page = re.sub(r"(?<=const NODES = ).*;", f"{[cluster.url(node) for node in nodes]};", page)
            visit(browser, origin)
            wait_for_rows(["tea", False])
            add("<b>Äpfel</b>")
            wait_for_rows(["tea", False], ["<b>Äpfel</b>", False])

            # A click on a row whose task another client has just changed.
            browser.run("void (window.outdated = document.querySelector('li input'))")
            write(cluster, other, "todo/0", json.dumps({"text": "green tea", "done": False}))
            browser.run("outdated.click()")
            browser.until("the change is refused", "document.getElementById('message').textContent.includes('else')")
            wait_for_rows(["green tea", False], ["<b>Äpfel</b>", False])

            cluster.kill(leader)
            add("milk")
            browser.run("document.querySelector('li input').click()")
            wait_for_rows(["green tea", True], ["<b>Äpfel</b>", False], ["milk", False])
            browser.run("document.querySelector('li button').click()")
            wait_for_rows(["<b>Äpfel</b>", False], ["milk", False])
            check("the stored tasks", len(cluster.wait_for_json("/v1/kv?prefix=todo/", other)["items"]), 2)
            ensure(not browser.complaints, f"the page has errors: {browser.complaints}")
