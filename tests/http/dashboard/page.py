"""The dashboard in a browser, used as a person does: a click reaches only what is in sight."""

import json
import pathlib
from typing import Any

from tests.harness.checks import ensure
from tests.http.dashboard.chromium import Browser

# What the browser's own bars leave of a small laptop's screen.
LAPTOP = (1280, 720)
# The page knows the cluster and the token, and its view shows data.
STARTED = "typeof feed.root === 'string'"
MARKUP = '<img src=x onerror="window.hurt=1"><b>bold'


def table(body: str) -> str:
    """An expression for the texts of a table: a line for each row, with bars between the cells that aren't buttons."""
    return (
        f"[...$('{body}').rows].map((row) => [...row.cells].filter((cell) => !cell.matches('.actions'))"
        ".map((cell) => cell.textContent).join('|')).join('\\n')"
    )


class Page(Browser):
    """`writes` has the URLs of the requests that may have changed data. Downloads go to the folder `saved`."""

    def __init__(self, path: str) -> None:
        self.writes: list[str] = []
        super().__init__(path)
        self.saved = pathlib.Path(self.profile) / "saved"
        self.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(self.saved))
        self.look(*LAPTOP)

    def _on_message(self, message: dict[str, Any]) -> None:
        super()._on_message(message)
        if message.get("method") == "Network.requestWillBeSent":
            request = message["params"]["request"]
            is_command = "/redis" in request["url"] and "PING" not in request.get("postData", "")
            if is_command or request["method"] in ("PUT", "PATCH", "DELETE"):
                self.writes.append(request["url"])

    def load(self, url: str, ready: str = STARTED) -> None:
        """Loads the page anew, and waits until it shows data."""
        self.open("about:blank")
        self.until("the old page is gone", "location.href === 'about:blank'")
        self.open(url)
        self.until("the page has started", ready)

    def leave(self) -> None:
        """Closes the page, and forgets the hosts that it has asked."""
        self.open("about:blank")
        self.until("the page is gone", "location.href === 'about:blank'")
        self.hosts.clear()

    def go(self, address: str) -> None:
        """Follows a link to an address."""
        self.run(f"""location.hash === {json.dumps(address)} || new Promise((done) => {{
            addEventListener('hashchange', () => done(), {{ once: true }});
            location.hash = {json.dumps(address)}; }})""")

    def is_at(self, address: str) -> None:
        self.until(f"the address is {address}", f"location.hash === {json.dumps(address)}")

    def click(self, element: str) -> None:
        self.click_on(f"$({json.dumps(element)})")

    def click_label(self, label: str) -> None:
        """Clicks the button of a row, by the name that it has for screen readers."""
        self.click_on(f"[...document.querySelectorAll('button')].find((one) => one.ariaLabel === {json.dumps(label)})")

    def click_link(self, within: str, words: str) -> None:
        self.click_on(
            f"[...$('{within}').querySelectorAll('a')].find((one) => one.textContent === {json.dumps(words)})"
        )

    def click_on(self, expression: str) -> None:
        """Waits until an element is enabled and nothing covers it, and clicks it."""
        self.until(
            f"{expression} can be clicked",
            f"""(() => {{ const target = {expression};
            target.scrollIntoView({{ block: 'center' }});
            const {{ x, y, width, height }} = target.getClientRects()[0];
            const hit = document.elementFromPoint(x + width / 2, y + height / 2);
            if (target.disabled || !target.contains(hit)) return false;
            target.focus(); target.click();
            return true; }})()""",
        )

    def type(self, element: str, text: str) -> None:
        self.until(f"{element} is in sight", f"$('{element}').checkVisibility()")
        super().type(element, text)

    def enter(self) -> None:
        self.ask("Input.dispatchKeyEvent", type="keyDown", key="Enter", windowsVirtualKeyCode=13, text="\r")
        self.ask("Input.dispatchKeyEvent", type="keyUp", key="Enter", windowsVirtualKeyCode=13)

    def choose(self, element: str, value: str) -> None:
        self.run(f"$('{element}').value = {json.dumps(value)}; $('{element}').dispatchEvent(new Event('change'))")

    def says(self, element: str, words: str) -> None:
        """Waits until an element is in sight, and has these words."""
        shown = f"$('{element}').checkVisibility() && $('{element}').textContent"
        self.until(f"{element} says {words!r}", f"({shown} || '').includes({json.dumps(words)})")

    def shows(self, body: str, rows: list[str]) -> None:
        """Waits until a table has these rows."""
        self.until(f"{body} has {rows[:3]}", f"{table(body)} === {json.dumps(chr(10).join(rows))}")

    def agree(self, question: str) -> None:
        self.says("dialog", question)
        self.click("dialog-yes")

    def decline(self, question: str) -> None:
        self.says("dialog", question)
        self.press("Escape", 27)
        self.until("the question is gone", "!$('dialog').open")

    def buttons(self) -> set[str]:
        """The labels of the view's buttons that are in sight."""
        found = "[...$('main').querySelectorAll('button')].filter((one) => one.checkVisibility())"
        return set(self.run(f"{found}.map((one) => one.textContent)"))

    def ensure_fits(self, what: str) -> None:
        """Neither the page nor a table scrolls sideways."""
        wide = self.run("""[document.documentElement, ...document.querySelectorAll('.scroll, .panel')]
            .filter((one) => one.scrollWidth > one.clientWidth + 1)
            .map((one) => one.id || one.outerHTML.slice(0, 90))""")
        ensure(wide == [], f"{what}: too wide for {self.run('innerWidth')} pixels are {wide}")

    def ensure_unhurt(self) -> None:
        """No markup of a name or a value has become part of the page."""
        is_whole = "window.hurt === undefined && !document.querySelector('img, main b:not(#map-summary b)')"
        ensure(self.run(is_whole), "a user's text has become markup")
