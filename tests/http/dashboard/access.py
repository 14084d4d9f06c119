"""A single node with tokens: what each token is offered, a very large collection, and the route that is off."""

import contextlib
import pathlib
import subprocess
from collections.abc import Sequence
from typing import Any

from tests.harness import http_client
from tests.harness.checks import ensure
from tests.harness.cluster import Cluster
from tests.harness.resp import Connection
from tests.http.dashboard import console, files, keys, members
from tests.http.dashboard.nodes import REDIS_HTTP, plain
from tests.http.dashboard.page import STARTED, Page

TOKENS = {
    "admin": ["--role", "admin"],
    "reader": ["--role", "read"],
    "writer": ["--role", "write"],
    "shop": ["--role", "write", "--db", "2", "--prefix", "shop:"],
}
SETTING = 'Set http = "on" in the table [redis]'


class GuardedNode(Cluster):
    """One node that requires tokens. `tokens` has them by name."""

    def __init__(self, program: str, work: pathlib.Path) -> None:
        work.mkdir()
        make = [program, "token", "--file", str(work / "tokens"), "--name"]
        self.tokens = {
            name: subprocess.run([*make, name, *options], check=True, capture_output=True, text=True).stdout.strip()
            for name, options in TOKENS.items()
        }
        super().__init__(program, work, has_faults=False, variables={REDIS_HTTP: "on"}, size=1)

    def settings(self, *options: str) -> str:
        return super().settings(*options) + f'\n[security]\ntokens_file = "{self.work / "tokens"}"\n'

    def run(self, db: int, *commands: Sequence[object]) -> Any:
        """Runs commands in a database, and returns the last reply."""
        with contextlib.closing(Connection(self.standalone_port(1))) as connection:
            replies = connection.pipeline([("AUTH", self.tokens["admin"]), ("SELECT", db), *commands])
        return [plain(reply) for reply in replies][-1]


def sign_in(page: Page, node: GuardedNode, name: str, address: str) -> None:
    page.run("location.protocol === 'about:' || sessionStorage.clear()")
    page.load(f"{node.url(1)}/{address}", ready="access.isTokenAsked")
    page.type("token", node.tokens[name])
    page.enter()
    page.until("the token is accepted", STARTED)


def tokens(page: Page, node: GuardedNode) -> None:
    """A token is offered only what it may do. Files travel with it, too."""
    node.run(2, ("MSET", "shop:name", "tea", "other", ""), ("HSET", "shop:cart", "tea", 1))
    headers = {"authorization": f"Bearer {node.tokens['admin']}"}
    ensure(http_client.request(node.http_port(1), "PUT", "/v1/files/a.html", b"<b>", headers).status == 201, "a file")
    page.load(node.url(1), ready="access.isTokenAsked")
    page.type("token", "wrong")
    page.enter()
    page.says("token-note", "The token was refused.")

    sign_in(page, node, "reader", "#/keys?db=2&key=shop:name")
    page.says("keys-note", "3 keys.")
    page.says("detail-facts", "string")
    ensure(page.buttons() == {"Search", "Reload", "Download", "Close"}, f"a reader of a string has {page.buttons()}")
    ensure(page.run("$('editor-value').readOnly"), "a reader can't type a value")
    members.open_collection(page, 2, "shop:cart")
    ensure(page.buttons() == {"Search", "Reload", "Close"}, f"a reader of a hash has {page.buttons()}")
    page.go("#/keys?db=2&new=key")
    ensure(page.buttons() == {"Search"}, f"a reader with the address of a new key has {page.buttons()}")
    page.click("files-tab")
    page.click_label("Download a.html")
    ensure(files.downloaded(page, "a.html") == b"<b>", "the download has the token")
    ensure(page.buttons() == {"Reload", "Download"}, f"a reader of files has {page.buttons()}")
    page.click("console-tab")
    ensure(console.run(page, "GET shop:name") == '"tea"', "a reader's console reads")
    ensure(console.run(page, "DEL shop:name").startswith("(error) NOPERM"), "and doesn't write")
    page.click("sign-out")
    page.until("the token is forgotten", "access.isTokenAsked && sessionStorage.length === 0")

    sign_in(page, node, "writer", "#/files")
    page.says("files", "a.html")
    files.choose_file(page, "b.txt", b"")
    page.says("files", "b.txt0 B")
    page.go("#/keys?db=2")
    page.says("keys-note", "3 keys.")
    ensure(page.buttons() == {"Search", "New key", "Delete all…"}, f"a writer, who can't flush, has {page.buttons()}")

    sign_in(page, node, "shop", "#/keys")
    keys.listed(page, "2 keys.", ["shop:cart", "shop:name"])
    ensure(page.run("$('keys-space').length === 1 && $('files-tab').hidden"), "only its database is offered")
    members.open_collection(page, 2, "shop:cart")
    members.change(page, "tea", value="2")
    page.click("overview-tab")
    page.says("feed", "shop:cart")


def million(page: Page, node: GuardedNode) -> None:
    """A sorted set with a million members opens with one small request, is paged, and edited."""
    for start in range(0, 1_000_000, 100_000):
        parts = (range(at, at + 10_000) for at in range(start, start + 100_000, 10_000))
        node.run(0, *(("ZADD", "big", *(word for nth in part for word in (nth, nth))) for part in parts))
    sign_in(page, node, "admin", "#/keys?db=0")
    page.says("keys", "1,000,000 items")
    page.run("performance.clearResourceTimings()")
    page.click_link("keys", "big")
    page.shows("members-rows", [f"{nth}|{nth}|{nth}" for nth in range(50)])
    entries = "performance.getEntriesByType('resource').filter((one) => one.name.includes('/v1/db/0/'))"
    sizes = page.run(f"{entries}.map((one) => one.decodedBodySize)")
    ensure(len(sizes) == 1 and sizes[0] < 10_000, f"opening it has read {sizes} bytes")
    page.click("members-next")
    members.change(page, "77", value="edited")
    page.says("members-rows", "77edited77")
    ensure(node.run(0, ("ZCARD", "big")) == b"1000000", "no member has come or gone")


def route_off(page: Page, node: GuardedNode) -> None:
    """Without `[redis] http`, the console and the editors name that setting. Strings can still be edited."""
    node.kill(1)
    node.environment[REDIS_HTTP] = "off"
    node.start(1)
    node.wait_for_copies()
    node.run(0, ("HSET", "hash", "a", 1), ("SET", "text", "one"))
    sign_in(page, node, "admin", "#/console?db=0")
    page.says("console-off", SETTING)
    members.open_collection(page, 0, "hash")
    page.says("members-off", SETTING)
    page.says("keys-note", "2 keys.")
    ensure(not page.buttons() & {"Edit", "Remove", "Add field", "Flush…"}, f"it offers {page.buttons()}")
    keys.open_string(page, 0, "text")
    keys.save(page, "two")
