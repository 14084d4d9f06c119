"""The view of files."""

import json
import pathlib
import random
from urllib.parse import quote

from tests.harness.checks import ensure
from tests.harness.waiting import until
from tests.http.dashboard.nodes import NamedNodes
from tests.http.dashboard.page import MARKUP, Page


def choose_file(page: Page, name: str, content: bytes) -> None:
    """Picks a file in the dialog of the button Upload."""
    file = pathlib.Path(page.profile) / name
    file.write_bytes(content)
    chooser = page.ask("Runtime.evaluate", expression="$('files-chooser')")["result"]["objectId"]
    page.ask("DOM.setFileInputFiles", files=[str(file)], objectId=chooser)


def downloaded(page: Page, name: str) -> bytes:
    """Waits for a download, and takes it away."""
    file = page.saved / name
    # Chromium takes the name with an empty file, before the content gets it.
    until(f"{name} has content", lambda: file.exists() and file.stat().st_size > 0)
    content = file.read_bytes()
    file.unlink()
    return content


def limit_uploads(page: Page, bytes_per_second: int) -> None:
    limits = {"downloadThroughput": -1, "uploadThroughput": bytes_per_second}
    page.ask("Network.emulateNetworkConditions", offline=False, latency=0, **limits)


def browse(page: Page, cluster: NamedNodes) -> None:
    """Files are uploaded with progress, browsed, downloaded whole and deleted. None is replaced unasked."""
    content, path = random.randbytes(2_000_000), "/v1/files/my%20docs%20%23%3F/report.bin"
    page.click("files-tab")
    page.says("files-note", "There are no files yet.")
    page.click("files-folder")
    page.type("dialog-input", "my docs #?")
    page.enter()
    page.says("files-note", "This folder is empty.")
    # At this speed the upload is still under way when it is cancelled.
    limit_uploads(page, 10_000)
    choose_file(page, "report.bin", content)
    page.until("the bar has moved", "((share) => share > 0 && share < 1)(document.querySelector('progress').value)")
    page.click_label("Cancel report.bin")
    page.says("transfers", "Cancelled.")
    limit_uploads(page, -1)
    ensure(cluster.get(path) is None, "a cancelled upload stores nothing")
    choose_file(page, "report.bin", content)
    page.says("files", "report.bin1.9 MiB")
    ensure(cluster.get(path) == content, "the file is stored")
    page.click_label("Download report.bin")
    ensure(downloaded(page, "report.bin") == content, "the download is the file")

    folder = page.run("location.hash")
    page.go(f"#/keys?db=main&key={quote('files/my docs #?/report.bin')}")
    page.says("detail-facts", "file1.9 MiB")
    ensure(not page.buttons() & {"Save", "Delete…", "Expiry…"}, "a manifest can't be edited")
    page.click("detail-download")
    ensure(downloaded(page, "report.bin") == content, "the download of its key is the file, too")
    page.click("detail-folder")
    page.is_at(folder)

    choose_file(page, "report.bin", b"mine")
    page.says("dialog", "Replace my docs #?/report.bin?")
    cluster.put(path, b"theirs")
    page.click("dialog-yes")
    page.says("transfers", "another client has written this file meanwhile")
    page.says("files", "report.bin6 B")
    page.run("for (const button of $('transfers').querySelectorAll('button')) button.click()")
    page.click_label("Delete report.bin")
    cluster.put(path, b"theirs again")
    page.agree("Delete my docs #?/report.bin?")
    page.says("files-news", "has changed since it was listed")
    ensure(cluster.get(path) == b"theirs again", "the other client's file stays")
    choose_file(page, "report.bin", b"mine")
    page.agree("Replace")
    page.says("files", "report.bin4 B")
    page.click_label("Delete report.bin")
    page.agree("Delete my docs #?/report.bin?")
    page.says("files-note", "This folder is empty.")
    ensure(cluster.get(path) is None, "the file is gone")

    cluster.put(f"/v1/files/{quote(MARKUP)}/{quote(MARKUP)}", MARKUP.encode())
    page.click_link("files-path", "Files")
    page.click_label("Delete my docs #?")
    page.agree("Only an empty folder")
    page.shows("files", [f"{MARKUP}/||"])
    page.click_link("files", f"{MARKUP}/")
    page.says("files-path", MARKUP)
    page.says("files", f"{MARKUP}{len(MARKUP)} B")
    page.ensure_unhurt()
    page.run("history.back()")
    page.until("Back leads up", f"$('files').textContent === {json.dumps(MARKUP + '/Delete')}")
