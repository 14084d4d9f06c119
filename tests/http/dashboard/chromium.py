"""Drives a headless Chromium with the DevTools protocol over two pipes. It needs Python's standard library only."""

import base64
import json
import os
import pathlib
import queue
import shutil
import subprocess
import tempfile
import threading
from typing import Any

from tests.harness.checks import Failure, ensure
from tests.harness.waiting import until

NAMES = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable", "chrome"]
PATIENCE_S = 90


def find() -> str | None:
    """The path of an installed Chromium, or None."""
    return os.environ.get("CHROMIUM") or next((path for path in map(shutil.which, NAMES) if path), None)


def shrink(file: pathlib.Path) -> None:
    """Makes a picture's file smaller, if Pillow is installed. 256 colours are enough for a page."""
    try:
        from PIL import Image
    except ImportError:
        return
    with Image.open(file) as picture:
        small = picture.convert("RGB").quantize(256, Image.Quantize.MAXCOVERAGE, dither=Image.Dither.NONE)
    small.save(file, optimize=True)


class Browser:
    """A browser with one page. `complaints` has the page's errors, and `hosts` the hosts that it sent requests to."""

    def __init__(self, path: str) -> None:
        self.profile = tempfile.mkdtemp(prefix="jumpgate-dashboard-")
        for_browser, self._commands = os.pipe()
        self._answers, from_browser = os.pipe()
        arguments = [
            "--headless=new",
            "--remote-debugging-pipe",
            f"--user-data-dir={self.profile}",
            "--no-first-run",
            "--no-default-browser-check",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--disable-extensions",
            "--mute-audio",
            "--hide-scrollbars",
            "--force-color-profile=srgb",
            "about:blank",
        ]
        if os.geteuid() == 0:
            arguments.insert(0, "--no-sandbox")
        # Chromium reads commands from descriptor 3 and writes its answers to descriptor 4.
        shell = f'exec "$0" "$@" 3<&{for_browser} 4>&{from_browser}'
        self.process = subprocess.Popen(
            ["bash", "-c", shell, path, *arguments],
            pass_fds=(for_browser, from_browser),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(for_browser)
        os.close(from_browser)
        self._next, self._waiting, self._lock = 1, {}, threading.Lock()
        self._session = None
        self.complaints, self.hosts = [], set()
        threading.Thread(target=self._read, daemon=True).start()
        pages = self.ask("Target.getTargets")["targetInfos"]
        page = next(target for target in pages if target["type"] == "page")["targetId"]
        self._session = self.ask("Target.attachToTarget", targetId=page, flatten=True)["sessionId"]
        for domain in ["Page", "Runtime", "Network", "Log"]:
            self.ask(f"{domain}.enable")

    def _read(self) -> None:
        rest = b""
        while True:
            part = os.read(self._answers, 1 << 16)
            if not part:
                return
            *messages, rest = (rest + part).split(b"\0")
            for message in messages:
                self._on_message(json.loads(message))

    def _on_message(self, message: dict[str, Any]) -> None:
        if "id" in message:
            with self._lock:
                waiting = self._waiting.pop(message["id"], None)
            if waiting:
                waiting.put(message)
            return
        method, parameters = message.get("method"), message.get("params", {})
        if method == "Runtime.exceptionThrown":
            details = parameters["exceptionDetails"]
            self.complaints.append(details.get("exception", {}).get("description") or details["text"])
        elif method == "Log.entryAdded" and parameters["entry"]["source"] in ("security", "violation", "javascript"):
            self.complaints.append(parameters["entry"]["text"])
        elif method == "Network.requestWillBeSent":
            url = parameters["request"]["url"]
            if url.split(":")[0] in ("http", "https"):
                self.hosts.add(url.split("/")[2])

    def ask(self, method: str, **parameters: object) -> Any:
        answer = queue.Queue()
        with self._lock:
            number, self._next = self._next, self._next + 1
            self._waiting[number] = answer
        message = {"id": number, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._commands, json.dumps(message).encode() + b"\0")
        try:
            found = answer.get(timeout=PATIENCE_S)
        except queue.Empty:
            raise Failure(f"Chromium did not answer {method}") from None
        if "error" in found:
            raise Failure(f"{method}: {found['error']}")
        return found["result"]

    def open(self, url: str) -> None:
        self.ask("Page.navigate", url=url)

    def run(self, expression: str) -> Any:
        """The value of an expression in the page."""
        found = self.ask("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in found:
            details = found["exceptionDetails"]
            raise Failure(f"{expression}: {details.get('exception', {}).get('description', details['text'])}")
        return found["result"].get("value")

    def until(self, what: str, expression: str, patience_s: float = PATIENCE_S) -> Any:
        """Waits until an expression is true, and returns its value.

        An error is no failure, because the page may still load.
        """

        def attempt() -> Any:
            value = self.run(expression)
            ensure(value, f"{expression} is {value!r}")
            return value

        return until(what, attempt, pause=0.05, patience=patience_s, despite=(Failure,))

    def text(self, element: str) -> str:
        return self.run(f"document.getElementById({json.dumps(element)}).textContent")

    def click(self, element: str) -> None:
        self.until(f"{element} is enabled", f"!document.getElementById({json.dumps(element)}).disabled")
        self.run(f"document.getElementById({json.dumps(element)}).click()")

    def type(self, element: str, text: str) -> None:
        """Replaces the text of a field."""
        self.run(
            f"(() => {{ const field = document.getElementById({json.dumps(element)}); "
            "field.focus(); field.select(); })()"
        )
        if text:
            self.ask("Input.insertText", text=text)
        else:
            self.press("Delete", 46)

    def press(self, key: str, code: int) -> None:
        for kind in ["keyDown", "keyUp"]:
            self.ask("Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode=code)

    def look(self, width: int, height: int, dark: bool = False, scale: float = 1, phone: bool = False) -> None:
        """Sets the size of the window, and the preferred colour scheme."""
        self.ask(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=scale, mobile=phone
        )
        scheme = "dark" if dark else "light"
        self.ask("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def picture(self, file: pathlib.Path) -> int:
        """Saves a screenshot. Returns the size of the file in bytes."""
        data = base64.b64decode(self.ask("Page.captureScreenshot", format="png")["data"])
        with open(file, "wb") as out:
            out.write(data)
        shrink(file)
        return os.path.getsize(file)

    def nameless(self) -> list[str]:
        """The roles of controls that have no name for a screen reader."""
        nodes = self.ask("Accessibility.getFullAXTree")["nodes"]
        controls = ["button", "link", "textbox", "combobox", "application"]
        kinds = [
            (node.get("role", {}).get("value"), node.get("name", {}).get("value"))
            for node in nodes
            if not node.get("ignored")
        ]
        return [kind for kind, name in kinds if kind in controls and not name]

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        for descriptor in (self._commands,):
            os.close(descriptor)
        shutil.rmtree(self.profile, ignore_errors=True)
