"""What holds for every view: it works by keyboard, at 400 pixels, and in both themes."""

import json

from tests.harness.checks import ensure
from tests.http.dashboard.nodes import NamedNodes
from tests.http.dashboard.page import LAPTOP, Page

# An address of each view and editor, and an element that shows when it has its data. Earlier steps have stored those.
VIEWS = {
    "#/overview": "#databases a",
    "#/keys?db=7": "#keys a",
    "#/keys?db=7&key=a": "#editor-json",
    "#/keys?db=5&key=zset": "#members-rows button",
    "#/keys?db=5&new=key": "#new-form",
    "#/files": "#files a",
    "#/changes?db=14": "#feed-note",
    "#/console?db=0": "#console-input",
    "#/clients": "#slow-note",
    "#/usage?db=7": "#usage-note",
}

# The texts, swatches and cells of the map that are red.
RED = """(() => { const isRed = ([r, g, b]) => r > g + 60 && r > b + 50 && g < b + 30;
    const parts = (colour) => colour.match(/[\\d.]+/g).map(Number);
    const red = [...document.body.querySelectorAll('*')].filter((one) => one.checkVisibility()
        && ['color', 'backgroundColor'].some((name) => isRed(parts(getComputedStyle(one)[name]))));
    const { data } = $('map').getContext('2d').getImageData(0, 0, $('map').width, $('map').height);
    for (let at = 0; at < data.length; at += 4) if (isRed(data.slice(at, at + 3))) return ['the map'];
    return red.map((one) => one.outerHTML.slice(0, 80)); })()"""

# The texts whose contrast is below the 4.5 of WCAG's level AA.
FAINT = """(() => { const parts = (colour) => colour.match(/[\\d.]+/g).map(Number);
    const linear = (value) => (value <= 10 ? value / 3294 : ((value / 255 + 0.055) / 1.055) ** 2.4);
    const light = ([r, g, b]) => 0.2126 * linear(r) + 0.7152 * linear(g) + 0.0722 * linear(b) + 0.05;
    const back = (one) => { const colour = parts(getComputedStyle(one).backgroundColor);
        return colour[3] === 0 ? back(one.parentElement) : colour; };
    const isFaint = (one) => { const ratio = light(parts(getComputedStyle(one).color)) / light(back(one));
        return Math.max(ratio, 1 / ratio) < 4.5; };
    const hasText = (one) => [...one.childNodes].some((node) => node.data?.trim());
    return [...document.body.querySelectorAll('*')].filter((one) => one.checkVisibility() && hasText(one))
        .filter(isFaint).map((one) => one.outerHTML.slice(0, 80)); })()"""


def show(page: Page, address: str) -> None:
    page.go(address)
    page.until(f"{address} has its data", f"document.querySelector({json.dumps(VIEWS[address])}).checkVisibility()")


def screens(page: Page, _cluster: NamedNodes) -> None:
    """The overview fits a laptop, with its changes in sight. All views fit a phone, and nothing healthy is red."""
    page.go("#/overview")
    page.says("verdict-text", "Healthy")
    ensure(page.run("$('databases').rows.length") > 6, "the overview has more than it can show at once")
    ensure(page.run("document.documentElement.scrollHeight <= innerHeight"), "the overview fits")
    page.until("changes are in sight", "$('feed').children[4].getBoundingClientRect().bottom < innerHeight")
    for address in VIEWS:
        show(page, address)
        for width, dark in [(400, True), (LAPTOP[0], False)]:
            page.look(width, LAPTOP[1], dark=dark)
            page.ensure_fits(address)
            ensure(page.run(RED) == [], f"in {address} of a healthy cluster, {page.run(RED)} are red")
            ensure(page.run(FAINT) == [], f"in {address}, {page.run(FAINT)} are hard to read")
    hues = page.run("Array.from({ length: 56 }, (_, nth) => Number(/\\d+/.exec(colourOf(nth + 8))))")
    ensure(all(60 < hue < 300 for hue in hues), "no node of a large cluster is red")


def keyboard(page: Page, cluster: NamedNodes) -> None:
    """Every control has a name, and Tab reaches it. A member is edited without a mouse."""
    controls = """[...document.querySelectorAll('a[href], button, input, select, textarea, [tabindex="0"]')]
        .filter((one) => !one.disabled && one.checkVisibility() && !one.closest('#feed li, #queues'))"""
    for address in VIEWS:
        show(page, address)
        ensure(page.nameless() == [], f"in {address}, these have no name: {page.nameless()}")
        # Each change is a link, and they keep coming.
        page.run("pauseFeed(true); $('feed').replaceChildren(); $('skip').focus()")
        page.run("""window.reached = new Set([$('skip')]);
            document.addEventListener('focusin', window.onReached ??= ({ target }) => reached.add(target))""")
        for _ in range(page.run(f"{controls}.length + $('queues').rows.length")):
            page.press("Tab", 9)
        missed = page.run(f"{controls}.filter((one) => !reached.has(one)).map((one) => one.outerHTML.slice(0, 80))")
        ensure(missed == [], f"in {address}, Tab doesn't reach {missed}")
    page.run("pauseFeed(false)")

    show(page, "#/overview")
    page.run("$('map').focus()")
    page.press("ArrowRight", 39)
    page.press("ArrowDown", 40)
    page.until("the cell under the cursor is told", "/^Partition \\d+: led by n/.test($('map-info').textContent)")
    ensure(page.run("getComputedStyle(document.activeElement).outlineStyle") == "solid", "the focus is seen")

    page.go("#/keys?db=5")
    page.until(
        "the keys are listed", "$('keys').textContent.includes('zset') && ($('keys').querySelector('a').focus(), true)"
    )
    page.press("ArrowDown", 40)
    page.press("ArrowDown", 40)
    page.enter()
    page.says("members-rows", "zoe")
    for _ in range(20):
        if page.run("document.activeElement.ariaLabel") != "Edit Bob":
            page.press("Tab", 9)
    page.enter()
    page.until("the form has the focus", "document.activeElement === $('member-value')")
    page.ask("Input.insertText", text="by")
    page.ask("Input.dispatchKeyEvent", type="keyDown", key="Enter", windowsVirtualKeyCode=13, modifiers=2)
    page.says("detail-note", "Saved.")
    ensure(cluster.run(5, ("ZSCORE", "zset", "Bobby")) == b"0.1", "the edit is stored")
