"""The editors of hashes, lists, sets and sorted sets."""

from urllib.parse import quote

from tests.harness.checks import ensure
from tests.http.dashboard.nodes import NamedNodes
from tests.http.dashboard.page import MARKUP, Page

DB = 5
CHANGED = "it has changed since it was read"


def open_collection(page: Page, db: int | str, key: str | bytes) -> None:
    page.go(f"#/keys?db={db}")
    page.go(f"#/keys?db={db}&key={quote(key, safe='')}")
    page.until(f"{key!r} is open", "$('members').checkVisibility()")


def submit(page: Page, note: str, **fields: str) -> None:
    """Fills in the open form, and saves it. A form that is refused is closed."""
    for name, text in fields.items():
        page.type(f"member-{name}", text)
    page.click("member-save")
    page.says("detail-note", note)
    if page.run("$('member-form').checkVisibility()"):
        page.click("member-cancel")


def add(page: Page, note: str = "Added.", **fields: str) -> None:
    page.click("member-add")
    submit(page, note, **fields)


def change(page: Page, name: str, note: str = "Saved.", **fields: str) -> None:
    page.click_label(f"Edit {name}")
    submit(page, note, **fields)


def remove(page: Page, name: str, note: str = "Removed.") -> None:
    page.click_label(f"Remove {name}")
    page.agree(name)
    page.says("detail-note", note)


def hashes(page: Page, cluster: NamedNodes) -> None:
    """Fields are added, edited and removed. Binary bytes, line ends, expiries and other clients' changes stay."""
    key = b"hash\xff"
    cluster.run(DB, ("HSET", key, MARKUP, MARKUP, b"\xff%41", b"\xac\\x41\x00", "mail", "a\r\nb", "visits", 1))
    open_collection(page, DB, key)
    page.shows("members-rows", [f"{MARKUP}|{MARKUP}", r"\xff%41|\xac\x5cx41\x00", "mail|a ↵ b", "visits|1"])
    page.ensure_unhurt()
    cluster.run(DB, ("HINCRBY", key, "visits", 1), ("HEXPIRE", key, 900, "FIELDS", 1, "mail"))
    remove(page, "visits", CHANGED)
    page.click_label("Edit visits")
    page.type("member-value", "mine")
    page.click("member-save")
    page.says("detail-note", CHANGED)
    ensure(cluster.run(DB, ("HGET", key, "visits")) == b"2", "the other change stays")
    page.click("detail-reload")
    page.says("members-rows", "visits2")
    submit(page, "Saved.")
    change(page, "mail", value="a\nb\n100%25")
    page.click_label(r"Edit \xff%41")
    submit(page, "Saved.", value=page.run("$('member-value').value") + r"é\xfe")
    add(page, "this field exists already", field="visits", value="0")
    add(page, field="", value="")
    remove(page, MARKUP)
    stored = cluster.run(DB, ("HGETALL", key))
    wanted = {b"\xff%41": b"\xac\\x41\x00\xc3\xa9\xfe", b"mail": b"a\r\nb\r\n100%25", b"visits": b"mine", b"": b""}
    ensure(dict(zip(stored[::2], stored[1::2], strict=True)) == wanted, f"the hash has {stored}")
    ensure(int(cluster.run(DB, ("HTTL", key, "FIELDS", 1, "mail"))[0]) > 0, "the edited field still expires")


def lists(page: Page, cluster: NamedNodes) -> None:
    """A list is paged in order. An edit hits the item that was shown, or is refused."""
    jobs = [f"job {nth}" for nth in range(130)]
    cluster.run(DB, ("RPUSH", "list", *jobs, "job 101"))
    rows = [f"{nth}|{job}" for nth, job in enumerate([*jobs, "job 101"])]
    open_collection(page, DB, "list")
    for button, shown in [
        ("next", rows[50:100]),
        ("previous", rows[:50]),
        ("next", rows[50:100]),
        ("next", rows[100:]),
    ]:
        page.click(f"members-{button}")
        page.shows("members-rows", shown)
    change(page, "job 120", value="edited")
    remove(page, "job 101")
    add(page, value="last")
    page.click("member-add")
    page.choose("member-end", "start")
    submit(page, "Added.", value="first")
    wanted = ["first", *jobs[:101], *jobs[102:120], "edited", *jobs[121:], "job 101", "last"]
    ensure(cluster.run(DB, ("LRANGE", "list", 0, -1)) == [job.encode() for job in wanted], "the list has the edits")
    cluster.run(DB, ("LPOP", "list"))
    change(page, "job 10", value="moved")
    cluster.run(DB, ("LPOP", "list"))
    remove(page, "job 11")
    ensure(cluster.run(DB, ("LRANGE", "list", 8, 10)) == [b"job 9", b"moved", b"job 12"], "edits follow their items")
    cluster.run(DB, ("LPOP", "list"))
    change(page, "job 1", CHANGED, value="too late")
    page.click("detail-delete")
    page.agree("Delete list?")
    page.agree("It has changed since it was read.")
    page.says("keys-news", "list is deleted.")
    ensure(cluster.run(DB, ("EXISTS", "list")) == b"0", "the list is gone")


def repeated(page: Page, cluster: NamedNodes) -> None:
    """If the browser repeats a request by itself, a list changes once. An equal item is never edited by mistake."""
    cluster.run(DB, ("RPUSH", "twins", "a", "a", "a"))
    open_collection(page, DB, "twins")
    page.run("""window.realFetch = fetch; window.fetch = async (url, options) => {
        if (url.endsWith('/redis')) await realFetch(url, options);
        return realFetch(url, options); }""")
    remove(page, "a", CHANGED)
    page.click("detail-reload")
    page.shows("members-rows", ["0|a", "1|a"])
    add(page, CHANGED, value="b")
    page.run("void (window.fetch = realFetch)")
    ensure(
        cluster.run(
            DB,
            ("LRANGE", "twins", 0, -1),
        )
        == [b"a", b"a", b"b"],
        "each edit has happened once",
    )
    cluster.run(DB, ("LPUSH", "twins", "first"))
    page.click("detail-reload")
    page.says("members-rows", "first")
    page.click_label("Edit a")
    page.type("member-value", "typed")
    remove(page, "first")
    page.click("member-save")
    page.says("detail-note", CHANGED)
    cluster.run(DB, ("DEL", "twins"))
    page.click("detail-reload")
    page.says("detail-note", "There is no such key")
    ensure(page.run("isMemberEdited() && $('member-value').value === 'typed'"), "the text outlasts its key")
    page.click("member-cancel")


def sets(page: Page, cluster: NamedNodes) -> None:
    """A set is made in the main key space. Its only member is edited, and the key keeps its expiry."""
    page.go("#/keys?db=main&new=key")
    page.type("new-key", "tags")
    page.choose("new-kind", "set")
    page.type("new-value", "tea")
    page.type("new-ttl", "3h")
    page.click("new-save")
    change(page, "tea", value="milk")
    page.says("detail-facts", "expires in 3 h")
    add(page, value="")
    change(page, '""', "this member exists already", value="milk")
    page.shows("members-rows", ["milk", '""'])
    remove(page, "milk")
    remove(page, '""', "so it is gone")
    ensure(cluster.get("/v1/members/tags") is None, "the set is gone")


def sorted_sets(page: Page, cluster: NamedNodes) -> None:
    """Scores and members are edited. A stream is only shown."""
    cluster.run(
        DB, ("ZADD", "zset", "inf", "ann", 0.1, "bob", 1e30, b"\xfe", 7, "eve"), ("XADD", "log", "1-1", "a", "b")
    )
    open_collection(page, DB, "zset")
    cluster.run(DB, ("ZINCRBY", "zset", 1, "eve"))
    change(page, "eve", CHANGED, score="0")
    change(page, "bob", "A score is a number", score="high")
    change(page, "bob", value="Bob")
    change(page, r"\xfe", score="-2")
    remove(page, "ann")
    add(page, "this member exists already", value="eve", score="1")
    add(page, value="zoe", score="9.5")
    stored = cluster.run(DB, ("ZRANGE", "zset", 0, -1, "WITHSCORES"))
    ensure(stored == [b"\xfe", b"-2", b"Bob", b"0.1", b"eve", b"8", b"zoe", b"9.5"], f"the sorted set has {stored}")
    open_collection(page, DB, "log")
    page.says("members-rows", "1-1a: b")
    ensure(not page.buttons() & {"Edit", "Remove"}, "a stream has no editor")
