"""The console."""

import json

from tests.harness.checks import ensure
from tests.http.dashboard.nodes import NUMBERS, NamedNodes
from tests.http.dashboard.page import MARKUP, Page

# Redis' groups of the commands that work on keys.
GROUPS = {"string", "bitmap", "hyperloglog", "hash", "list", "set", "sorted-set", "geo", "stream", "generic"}
# These need a connection of their own.
NOT_OVER_HTTP = {"BLPOP", "BRPOP", "BLMPOP", "BZMPOP", "BZPOPMAX", "BZPOPMIN", "WAIT", "WAITAOF", "RESTORE-ASKING"}
WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"


def send(page: Page, typed: str) -> None:
    page.until("the console is ready", "!session.isBusy && location.hash.includes('db=')")
    page.type("console-input", typed)
    page.enter()


def last_reply(page: Page) -> str:
    page.until("the reply has come", "!session.isBusy")
    return page.run("$('console-log').lastChild.lastChild.textContent")


def run(page: Page, typed: str) -> str:
    send(page, typed)
    return last_reply(page)


def commands(page: Page, cluster: NamedNodes) -> None:
    """Commands are quoted and answered as in redis-cli. A flush asks first, with the count."""
    page.go("#/console?db=0")
    for typed, wanted in [
        ("select 13", "OK"),
        (r'SET "a b" "\xc3\xa9\n\"\\x41"', "OK"),
        ("get 'a b'", r'"é\n\"\\x41"'),
        (f"ECHO '{MARKUP}'", json.dumps(MARKUP)),
        ("ECHO 山田\u3000太郎", '"山田\u3000太郎"'),
        ("TYPE 'a b'", "string"),
        ("GET missing", "(nil)"),
        ("INCRBY big 9007199254740993", "(integer) 9007199254740993"),
        ("RPUSH list OK 2", "(integer) 2"),
        ("EVAL \"return {redis.call('LRANGE', 'list', 0, -1),\n{}}\" 0", '1) 1) "OK"\n   2) "2"\n2) (empty array)'),
        ("MULTI\nSET n 1\nINCR n\nEXEC", "1) OK\n2) (integer) 2"),
        ("GET list\nDEL n", f"(error) {WRONG_TYPE}\nNot run: the 1 command after it."),
    ]:
        reply = run(page, typed)
        ensure(reply == wanted, f"{typed} is answered with {reply!r}")
    page.is_at("#/console?db=13")
    page.ensure_unhurt()
    ensure(cluster.run(13, ("MGET", "a b", "n")) == ['é\n"\\x41'.encode(), b"2"], "the commands ran in database 13")
    cluster.run(13, ("SET", "binary", b"\xac\x00"))
    ensure(run(page, "GET binary") == r'"\xac\x00"', "a binary reply has escapes")
    ensure("redis_version:" in run(page, "INFO server").split("\n")[1], "INFO has its lines")
    send(page, 'SET n "open')
    page.says("console-hint", "A quote isn't closed")
    send(page, "BLMOVE nothing list LEFT LEFT 0")
    page.says("console-run", "Stop")
    page.press("Escape", 27)
    ensure(last_reply(page).startswith("The outcome is unknown: the wait was stopped."), "a wait can be stopped")
    send(page, "flushdb\nSET after 1")
    page.decline("Delete 5 keys")
    ensure(last_reply(page).startswith("Cancelled."), "the flush is cancelled")
    ensure(cluster.run(13, ("DBSIZE",)) == b"5", "neither it nor the line after it has run")
    send(page, "FLUSHALL")
    page.decline("Flush all databases?")
    send(page, "flushdb")
    page.agree("Flush database 13?")
    ensure(last_reply(page) == "OK" and cluster.run(13, ("DBSIZE",)) == b"0", "the database is flushed")


def typing(page: Page, cluster: NamedNodes) -> None:
    """The console shows the syntax of each command, completes names, and has a history that outlasts a reload."""
    run(page, "PING earlier")
    run(page, "AUTH secret")
    ensure("secret" not in page.text("console-log"), "a password isn't shown")
    page.load(cluster.url(NUMBERS[cluster.home]) + "/#/console?db=13")
    page.type("console-input", "zinc")
    page.press("Tab", 9)
    page.says("console-hint", "ZINCRBY key increment member")
    for key, code, wanted in [("Up", 38, "PING earlier"), ("Up", 38, "flushdb"), ("Down", 40, "PING earlier")]:
        page.press(f"Arrow{key}", code)
        ensure(page.run("$('console-input').value") == wanted, f"the history has {wanted}")
    page.press("ArrowDown", 40)
    ensure(page.run("$('console-input').value") == "ZINCRBY ", "what was being typed comes back")
    page.type("console-input", "")
    docs = cluster.run(0, ("COMMAND", "DOCS"))
    groups = {name.decode().upper(): facts[-1].decode() for name, facts in zip(docs[::2], docs[1::2], strict=True)}
    known = set(page.run("[...SYNTAX.keys()]")) - {"CLEAR", "HELP"}
    missing = {name for name, group in groups.items() if group in GROUPS} - known - NOT_OVER_HTTP
    ensure(not missing and known <= groups.keys(), f"syntax.js lacks {missing}, and invents {known - groups.keys()}")
