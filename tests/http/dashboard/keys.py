"""The list of keys, its addresses, and the editor of strings."""

import gzip
import json
from urllib.parse import quote

from tests.harness.checks import ensure
from tests.http.dashboard.files import downloaded
from tests.http.dashboard.nodes import NUMBERS, NamedNodes
from tests.http.dashboard.page import MARKUP, Page


def open_string(page: Page, db: int | str, key: str | bytes) -> None:
    page.go(f"#/keys?db={db}")
    page.go(f"#/keys?db={db}&key={quote(key, safe='')}")
    page.until(f"{key!r} is open", "$('editor').checkVisibility()")


def save(page: Page, text: str, note: str = "Saved on") -> None:
    page.type("editor-value", text)
    page.click("editor-save")
    page.says("detail-note", note)


def search_for(page: Page, words: str) -> None:
    page.type("keys-prefix", words)
    page.enter()


def listed(page: Page, note: str, names: list[str]) -> None:
    shown = "[$('keys-note'), ...$('keys').querySelectorAll('a')].map((one) => one.textContent)"
    wanted = json.dumps([note, *names])
    page.until(f"{note} {names[:3]}", f"JSON.stringify({shown}) === JSON.stringify({wanted})")


def addresses(page: Page, cluster: NamedNodes) -> None:
    """A view, a filter and a key each have an address. Back works, and asks before it discards an edit."""
    cluster.run(8, ("MSET", "cart:1", "tea", "user:1", "ann", "user:2 & #?%", "bob"))
    page.go("#/overview")
    page.click_link("databases", "database 8")
    listed(page, "3 keys.", ["cart:1", "user:1", "user:2 & #?%"])
    search_for(page, "user:*")
    page.is_at("#/keys?db=8&match=user:*")
    page.click_link("keys", "user:2 & #?%")
    page.until("it is open", "$('editor-value').value === 'bob'")
    bookmark = page.run("location.href")
    page.type("editor-value", "unsaved")
    page.run("history.back()")
    page.decline("Discard your changes?")
    page.until("the edit stays", f"location.href === {json.dumps(bookmark)} && $('editor-value').value === 'unsaved'")
    page.click("console-tab")
    page.click("keys-tab")
    page.until("also in another view", "$('editor').checkVisibility() && $('editor-value').value === 'unsaved'")
    page.click("detail-close")
    page.agree("Discard your changes?")
    page.says("detail-empty", "Choose a key")
    search_for(page, "cart")
    listed(page, "1 key.", ["cart:1"])
    page.run("history.back()")
    listed(page, "2 keys.", ["user:1", "user:2 & #?%"])
    ensure(page.run("$('keys-prefix').value") == "user:*", "the field has the earlier filter")
    page.load(bookmark)
    page.until("a bookmark opens the key", "$('editor-value').value === 'bob'")
    listed(page, "2 keys.", ["user:1", "user:2 & #?%"])
    page.go("#/nonsense?db=%zz")
    page.says("nodes-title", "Nodes")


def edit(page: Page, cluster: NamedNodes) -> None:
    """A key is created, changed and deleted. A change is refused if another client was faster."""
    path = "/v1/kv/edited%2Fa%20%C3%BC"
    page.go("#/keys?db=main&match=edited/")
    page.click("key-new")
    page.type("new-key", "edited/a ü")
    page.type("new-value", "first\nline")
    page.type("new-ttl", "soon")
    page.click("new-save")
    page.says("detail-note", "Write an expiry such as")
    page.type("new-ttl", "2h")
    page.click("new-save")
    page.says("detail-facts", "expires in 2 h")
    ensure(cluster.get(path) == b"first\nline", "the new key is there")
    page.click("detail-expiry")
    page.type("dialog-input", "")
    page.enter()
    page.says("detail-facts", "no expiry")
    save(page, "second")
    ensure(cluster.get(path) == b"second" and not page.run("isEdited()"), "the change is there")
    cluster.put(path, b"theirs")
    save(page, "mine", "it has changed since it was read")
    ensure(cluster.get(path) == b"theirs", "the other change stays")
    page.click("detail-reload")
    page.agree("Discard your changes?")
    page.until("the other value is shown", "$('editor-value').value === 'theirs'")
    page.click("detail-delete")
    page.decline("Delete edited/a ü?")
    ensure(cluster.get(path) == b"theirs", "nothing is deleted without consent")
    page.click("detail-delete")
    page.agree("Delete edited/a ü?")
    page.says("keys-news", "is deleted")
    ensure(cluster.get(path) is None, "it is gone")


def text(page: Page, cluster: NamedNodes) -> None:
    """Text keeps its line ends. Binary and long values are shown, and can't be saved."""
    for stored, shown, typed, saved in [
        (b"a\r\nb\r\n", "a\nb\n", "a\nnew\nb\n", b"a\r\nnew\r\nb\r\n"),
        (b"\xef\xbb\xbfa\r\nb\nc\rd", "\ufeffa\nb\nc\nd", "\ufeffa\nB\nc\nd", b"\xef\xbb\xbfa\r\nB\nc\rd"),
        (b"a\r\nb\nc\r\n", "a\nb\nc\n", "0\na\nb\nc\n1\n", b"0\r\na\r\nb\nc\r\n1\r\n"),
    ]:
        cluster.put("/v1/kv/lines", stored)
        open_string(page, "main", "lines")
        ensure(page.run("$('editor-value').value") == shown, f"{stored!r} is shown as text")
        save(page, typed)
        ensure(cluster.get("/v1/kv/lines") == saved, f"{stored!r} became {cluster.get('/v1/kv/lines')!r}")
    for stored, shown in [(gzip.compress(b"packed"), "packed"), (b"no gzip", "")]:
        cluster.put("/v1/kv/lines", stored, {"content-encoding": "gzip"})
        open_string(page, "main", "lines")
        ensure(page.run("$('editor-value').value") == shown, "an encoded value is shown decoded")
        ensure(page.buttons() & {"Save", "Delete…"} == {"Delete…"}, "it can be deleted, but not saved decoded")
    for stored, start in [(b"\xac\xed\x00", "0000  ac ed 00"), ("é".encode() * 600_000, "ééé")]:
        cluster.put("/v1/kv/lines", stored)
        open_string(page, "main", "lines")
        ensure(page.run("$('editor-value').value").startswith(start), f"the value begins with {start}")
        ensure("Save" not in page.buttons(), "a part of a value can't replace it")
    page.click("detail-download")
    ensure(downloaded(page, "lines") == stored, "the download is the whole value")


def formatted(page: Page, cluster: NamedNodes) -> None:
    """JSON is shown indented with its own numbers and order, and stored as typed."""
    stored = r"""{"id":12345678901234567890, "2":1.10,"1":[1e400,-0,{}],"id":"<b>\u00e9\",:{\\"}"""
    lines = ["{", '  "id": 12345678901234567890,', '  "2": 1.10,', '  "1": [', "    1e400,", "    -0,", "    {}"]
    indented = "\n".join([*lines, "  ],", r'''  "id": "<b>\u00e9\",:{\\"''', "}"])
    cluster.put("/v1/db/7/kv/a?ttl=1h", stored.encode())
    cluster.run(7, ("RPUSH", "jobs", stored, "{no json}"))
    open_string(page, 7, "a")
    page.says("editor-json", indented)
    ensure(not page.run("isEdited()"), "looking changes nothing")
    page.click("editor-format")
    ensure(page.run("document.activeElement.value") == stored, "the stored text is edited")
    page.type("editor-value", stored.replace("1.10", "1.20"))
    page.click("editor-format")
    ensure(page.text("editor-json") == indented.replace("1.10", "1.20"), "the edit is shown indented")
    # As if the editor had been open for half an hour.
    page.run("detail.endsAt -= 1800e3")
    page.click("editor-save")
    page.says("detail-note", "Saved on")
    ensure(cluster.get("/v1/db/7/kv/a") == stored.replace("1.10", "1.20").encode(), "only the edit is stored")
    ensure(0 < int(cluster.run(7, ("TTL", "a"))) < 2700, "saving hasn't prolonged the key")
    page.click_link("keys", "jobs")
    page.click_on("$('members-rows').querySelector('summary')")
    page.says("members-rows", indented)
    ensure(page.run("formattedJson('['.repeat(2000) + ']'.repeat(2000))") is None, "deep JSON is left as it is")


def hostile(page: Page, cluster: NamedNodes) -> None:
    """A key and a value with markup are shown as text. The page's policy stops other scripts."""
    cluster.put(f"/v1/kv/{quote(MARKUP, safe='')}", MARKUP.encode(), {"content-type": "text/html"})
    page.go(f"#/keys?db=main&match={quote(MARKUP)}")
    page.click_link("keys", MARKUP)
    page.until("it is shown as it is", f"$('editor-value').value === {json.dumps(MARKUP)}")
    page.click("detail-delete")
    page.decline(f"Delete {MARKUP}?")
    page.ensure_unhurt()
    ensure(page.complaints == [], f"the page logged errors: {page.complaints}")
    cluster.put("/v1/kv/script.js", b"window.hurt=1", {"content-type": "text/javascript"})
    page.run("""new Promise((done) => { const one = document.createElement('script');
        one.textContent = 'window.hurt=1';
        const other = document.createElement('script'); other.src = '/v1/kv/script.js';
        other.onerror = other.onload = done;
        document.body.append(one, other); })""")
    page.ensure_unhurt()
    page.complaints.clear()


def odd_names(page: Page, cluster: NamedNodes) -> None:
    """Empty and binary keys are shown with escapes, and edited. Very long ones are paged."""
    names = {
        "": "(the empty key)",
        "a%0A%E2%80%AEb": r"a\x0a\xe2\x80\xaeb",
        "b%5Cxff%E2%80%8B%20": r"b\x5cxff\xe2\x80\x8b\x20",
        "%AC%ED%00%3Cb%3E%5C": r"\xac\xed\x00<b>\x5c",
    }
    for name in names:
        cluster.put(f"/v1/db/3/kv/{name}", b"first")
    page.go("#/keys?db=3")
    listed(page, "4 keys.", list(names.values()))
    for name, shown in names.items():
        page.click_link("keys", shown)
        page.says("detail-title", shown)
        save(page, "second")
        ensure(cluster.get(f"/v1/db/3/kv/{name}") == b"second", "the change is there")
    # The cursor after such a key is too long for a URL.
    cluster.run(4, *(("SET", f"{nth:02}" + "k" * 65000, "") for nth in range(51)))
    page.choose("keys-space", "/v1/db/4")
    page.until("long keys are cut", "!$('keys-next').disabled && $('keys').textContent.length < 20000")
    page.click("keys-next")
    page.says("keys-note", "Page 2.")
    page.click_on("$('keys').querySelector('a')")
    page.says("detail-note", "too long")
    cluster.run(4, ("FLUSHDB",))


def search(page: Page, cluster: NamedNodes) -> None:
    """Patterns find their keys, also a few among many. A search can be stopped, and goes on."""
    pairs = [word for nth in range(12000) for word in (f"session:{nth:05}", "")] + ["cart:7", "", "user:7", ""]
    cluster.run(6, *(("MSET", *pairs[at : at + 4000]) for at in range(0, len(pairs), 4000)))
    page.go("#/keys?db=6&match=session:*")
    page.says("keys-count", "12,002 in database 6")
    listed(page, "Page 1.", [f"session:{nth:05}" for nth in range(50)])
    page.click("keys-next")
    listed(page, "Page 2.", [f"session:{nth:05}" for nth in range(50, 100)])
    page.click("keys-previous")
    page.says("keys-note", "Page 1.")
    search_for(page, "*:7")
    listed(page, "2 keys.", ["cart:7", "user:7"])
    page.run("$('keys-form').requestSubmit(); $('keys-stop').click()")
    listed(page, "Stopped after 10,000 keys. Next goes on.", ["cart:7"])
    page.click("keys-next")
    listed(page, "Page 2.", ["user:7"])
    search_for(page, "*:8")
    listed(page, r"No key matches that pattern. In a pattern, \* \? and \[ stand for these characters.", [])
    page.go("#/keys?db=main&match=scr?pt.*")
    listed(page, "1 key.", ["script.js"])
    page.says("keys-count", " in the main key space")


def removal(page: Page, cluster: NamedNodes) -> None:
    """Deleting many keys and flushing ask first, with the count. Only the keys that were counted go."""
    cluster.run(
        10, ("MSET", *(word for nth in range(1200) for word in (f"old:{nth}", "")), "kept", "", b"old:\xff", "")
    )
    page.go("#/keys?db=10&match=old:*")
    page.says("keys-note", "Page 1.")
    page.click("keys-delete")
    page.decline("Delete 1,201 keys?")
    ensure(cluster.run(10, ("DBSIZE",)) == b"1202", "nothing is deleted without consent")
    page.click("keys-delete")
    page.says("dialog", "old:0\nold:1\nold:10\n")
    cluster.run(10, ("MSET", "old:7", "changed", "old:new", ""), ("DEL", "old:8"))
    page.click("dialog-yes")
    page.says("keys-news", "Deleted 1,199 keys. Kept 1 that had changed meanwhile.")
    search_for(page, "")
    listed(page, "3 keys.", ["kept", "old:7", "old:new"])
    page.click("keys-flush")
    page.decline("Flush database 10?")
    ensure(cluster.run(10, ("DBSIZE",)) == b"3", "nothing is flushed without consent")
    page.click("keys-flush")
    page.agree("Delete 3 keys")
    listed(page, "This key space has no keys.", [])
    ensure(cluster.get("/v1/db/3/kv/") is not None, "other databases keep their keys")


def removal_of_all(page: Page, cluster: NamedNodes) -> None:
    """Deleting all keys of the main key space covers the binary ones, which have a listing of their own."""
    paths = ["/v1/kv/text", "/v1/binary/kv/%FF"]
    for path in paths:
        cluster.put(path, b"1")
    page.load(cluster.url(NUMBERS[cluster.home]))
    page.go("#/keys?db=main")
    listed(page, "1 key.", ["text"])
    page.click("keys-delete")
    page.agree("Delete 2 keys?")
    page.says("keys-news", "Deleted 2 keys.")
    ensure([cluster.get(path) for path in paths] == [None, None], "no key is left")
