"""Screenshots of every view: empty, full, on a phone, and in an outage."""

import json
import pathlib
import random
import shutil
import socket
import time

from tests.harness.checks import ensure
from tests.http.dashboard import console, faults, files
from tests.http.dashboard.nodes import NUMBERS, Load, NamedNodes
from tests.http.dashboard.page import LAPTOP, Page

PICTURE_BYTES_MAX = 100 << 10
VIEWS = {
    "overview": "#/overview",
    "keys": "#/keys?db=1",
    "string": "#/keys?db=1&match=*207&key=session:1207",
    "hash": "#/keys?db=0&key=user:1207",
    "list": "#/keys?db=0&key=queue:mail",
    "new": "#/keys?db=0&new=key",
    "files": "#/files?path=reports/",
    "changes": "#/changes",
    "console": "#/console?db=0",
    "clients": "#/clients",
    "usage": "#/usage?db=1",
}
# The pictures of docs/images, and which screenshot each one is.
MANUAL = {
    "dashboard-light.png": "full-overview.png",
    "dashboard-dark.png": "dark-overview.png",
    "dashboard-keys-light.png": "full-edit.png",
    "dashboard-keys-dark.png": "dark-edit.png",
    "dashboard-console.png": "full-console.png",
    "dashboard-phone.png": "phone-overview.png",
    "dashboard-advice.png": "outage-overview.png",
}


def store_application(cluster: NamedNodes) -> list[socket.socket]:
    """Stores the keys and files of a shop. Returns the connections of its workers."""
    session = {"user": 1207, "name": "Ada", "cart": [{"item": "tea", "count": 2}], "is_member": True}
    cluster.run(1, *(("SET", f"session:{nth}", json.dumps(session), "EX", 1800) for nth in range(2400)))
    cluster.run(3, *(("SET", f"page:{nth}", "p" * 2000, "EX", 600) for nth in range(300)))
    user = {"name": "Ada", "email": "ada@example.com", "plan": "team", "visits": 42, "joined": "2026-03-14"}
    user["settings"] = '{"theme":"dark","digest":"weekly"}'
    fields = [word for pair in user.items() for word in pair]
    cluster.run(
        0,
        *(("HSET", f"user:{nth}", *fields) for nth in range(1204, 1211)),
        ("RPUSH", "queue:mail", *(json.dumps({"job": "welcome", "user": nth}) for nth in range(340))),
        ("ZADD", "scheduled", *range(56)),
        ("ZADD", "leaderboard", 310, "ada", 275, "grace", 120, "alan"),
        ("SADD", "features", "search", "export"),
        ("SET", "rate:10.0.4.17", 12, "EX", 3000),
        ("SET", "config:banner", "Free shipping until Friday"),
        ("CONFIG", "SET", "slowlog-log-slower-than", 0),
        ("KEYS", "user:*"),
        ("CONFIG", "SET", "slowlog-log-slower-than", 9_000_000),
    )
    for name, size in [("2026/q4.pdf", 900), ("orders.csv", 2_100_000), ("summary.pdf", 184_000), ("notes.txt", 310)]:
        cluster.put(f"/v1/files/reports/{name}", random.randbytes(size))
    waits = [("BLPOP", "jobs", "0"), ("SUBSCRIBE", "news")]
    return [cluster.redis(name, 0, ("CLIENT", "SETNAME", "worker"), wait) for name in NUMBERS for wait in waits]


def take_all(page: Page, folder: pathlib.Path, state: str) -> None:
    for name, address in VIEWS.items():
        page.go(address)
        if name == "console":
            page.click("console-clear")
        if name == "console" and state != "empty":
            for typed in ["HMGET user:1207 name plan", "ZRANGE leaderboard 0 1 REV WITHSCORES", "INCR orders:count"]:
                console.run(page, typed)
            page.type("console-input", "SET greeting hello ")
        if name == "usage" and state != "empty":
            page.click("usage-measure")
            page.until("it is measured", "$('usage-stop').hidden")
        # Nothing is checked here. The pause lets answers arrive, and changes fill their list.
        time.sleep(6 if state == "outage" else 1.5)
        page.run("scrollTo(0, 0); document.activeElement.blur()")
        page.picture(folder / f"{state}-{name}.png")
        if name == "hash" and "Edit" in page.buttons():
            page.click_label("Edit plan")
            page.picture(folder / f"{state}-edit.png")
            page.click("member-cancel")
            page.click("detail-delete")
            page.picture(folder / f"{state}-question.png")
            page.decline("Delete")
        if name == "files" and state in ("full", "phone"):
            files.limit_uploads(page, 300_000)
            files.choose_file(page, "video.mp4", bytes(3_000_000))
            page.until("the bar has moved", "document.querySelector('progress').value > 0.2")
            page.picture(folder / f"{state}-upload.png")
            page.click_label("Cancel video.mp4")
            page.click_label("Dismiss video.mp4")
            files.limit_uploads(page, -1)


def take(page: Page, cluster: NamedNodes, folder: pathlib.Path) -> None:
    """Writes all screenshots into `folder`, and those of the manual into its folder `manual`."""
    (folder / "manual").mkdir(parents=True, exist_ok=True)
    page.load(cluster.url(NUMBERS[cluster.home]))
    take_all(page, folder, "empty")
    workers = store_application(cluster)
    traffic = Load(cluster, 0.04)
    try:
        page.load(cluster.url(NUMBERS[cluster.home]))
        page.until("the charts have lines", "load.samples.length > 12")
        page.look(400, 800, phone=True, scale=1.5)
        take_all(page, folder, "phone")
        for state in ["full", "dark"]:
            page.look(*LAPTOP, dark=state == "dark")
            take_all(page, folder, state)
        page.look(*LAPTOP)
        faults.advice(page, cluster)
        take_all(page, folder, "outage")
    finally:
        traffic.stop()
        for worker in workers:
            worker.close()
    for name, source in MANUAL.items():
        ensure((folder / source).stat().st_size < PICTURE_BYTES_MAX, f"{source} is too large; is Pillow installed?")
        shutil.copy(folder / source, folder / "manual" / name)
