"""Live changes, on the overview and in their own view."""

import json

from tests.harness.checks import ensure
from tests.http.dashboard.nodes import NamedNodes
from tests.http.dashboard.page import MARKUP, Page

LINES = "[...$('feed').children].filter((line) => !line.hidden).map((line) => line.textContent.slice(8)).join('|')"


def is_live(page: Page, root: str, prefix: str = "") -> None:
    page.until(f"the feed of {root} is live", f"feed.prefix === '{prefix}' && feed.watchers.get('{root}').isLive")


def live(page: Page, cluster: NamedNodes) -> None:
    """Changes of all key spaces appear on the overview. Their own view has filters with addresses, and pauses."""
    page.go("#/overview")
    is_live(page, "/v1/db/0")
    cluster.run(0, ("HSET", MARKUP, "a", 1))
    page.says("feed", f"changedb 0{MARKUP}")
    page.says("feed", "putmain")
    page.ensure_unhurt()

    page.click("changes-tab")
    page.choose("feed-space", "/v1/db/12")
    page.type("feed-prefix", "live/")
    page.is_at("#/changes?db=12&prefix=live/")
    is_live(page, "/v1/db/12", "live/")
    for command in [("SET", "live/one", 1), ("SET", "other", 1), ("SET", "live/two", 2), ("DEL", "live/one")]:
        cluster.run(12, command)
    everything = json.dumps("deletedb 12live/one|putdb 12live/two|putdb 12live/one")
    page.until("the changes are shown", f"{LINES} === {everything}")
    page.type("feed-filter", "two")
    page.until("the filter hides the others", f"{LINES} === 'putdb 12live/two'")
    page.run("history.back()")
    page.until("Back shows them again", f"{LINES} === {everything}")
    page.click("feed-pause")
    page.says("feed-note", "Paused.")
    cluster.run(12, ("SET", "live/three", 3))
    page.until("the change has come", "feed.waiting.length === 1")
    ensure(page.run(f"drawFeed(), {LINES} === {everything}"), "a paused list stands still")
    page.click("feed-pause")
    page.click_link("feed", "live/three")
    page.until("a change leads to its key", "$('editor').checkVisibility() && $('editor-value').value === '3'")
