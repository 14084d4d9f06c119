"""The costliest request of each HTTP route that takes or returns much."""

import base64
import struct
from collections.abc import Callable

from tests.drills.costly_requests.commands import GREEDY, REGISTER, code
from tests.drills.costly_requests.row import MIB, Request, Row
from tests.drills.small_containers.crowd import http_request
from tests.harness.resp import command

VALUE_BYTES_MAX = 8 * MIB
JSON_BYTES_MAX = 16 * MIB
PARTS_BYTES_MAX = 44 * MIB
FORM_BYTES_MAX = MIB
JSON = "application/json"
BAD = "HTTP 400"
# An error that quotes this character writes six.
UNPRINTABLE = b"\x7f"
OBJECTS = b'{"":0},'

# The routes that take no body, and whose answers don't grow with the data or with a request.
SHORT = """
    deleteValue headValue headFile deleteFile cluster readMemoryUse listClients listQueues countCommands getSettings
    reload countKeys clusterMap listHeld limits locate metrics alive ready filled servesReads leads openapi dashboard
"""
ADMIN = "transferLeadership addNode drainNode removeNode init unsafeRecover acceptLoss deleteSetAside finishUpgrade"


def sent(line: str, body: bytes = b"", kind: str = JSON, *headers: str) -> bytes:
    method, path = line.split()
    return http_request(method, path, f"Content-Type: {kind}", f"Content-Length: {len(body)}", *headers) + body


def filled(
    line: str, form: str, filler: bytes, bytes_max: int, refusal: str | None = None, kind: str = JSON
) -> Request:
    """A request whose body is `form`, with `filler` repeated in the place of the dots. `#` in it is a counter."""
    before, after = (part.encode() for part in form.split("..."))

    def make(divisor: int) -> bytes:
        room = bytes_max // divisor - len(form)
        if b"#" in filler:
            each = filler.replace(b"#", b"%06x")
            middle = b"".join(each % number for number in range(max(1, room // len(each % 0))))
        else:
            middle = filler * max(1, room // len(filler))
        return sent(line, before + middle.removesuffix(b",") + after, kind)

    return Request(f"{line} {form.replace('...', repr(filler)[2:-1][:30] + '...')}", make, refusal)


def made(line: str, what: str, body: Callable[[int], bytes], kind: str = "application/octet-stream") -> Request:
    return Request(f"{line} {what}", lambda divisor: sent(line, body(divisor), kind))


def read(path: str, *headers: str) -> Request:
    return Request(f"GET {path}", lambda _: http_request("GET", path, *headers))


def row(covers: str, *requests: Request, data: str = "") -> Row:
    return Row(covers.split(), requests, data.split(), is_http=True)


def batch(form: str, filler: bytes, refusal: str | None = None) -> Request:
    return filled("POST /v1/db/0/batch", form, filler, JSON_BYTES_MAX, refusal)


def part(route: str, kind: str, members: str, filler: bytes, refusal: str | None = None) -> Request:
    form = f'{{"parts":[{{"key_base64":"YQ","type":"{kind}","members":[{members}]}}]}}'
    return filled(f"POST /v1/db/0/{route}", form, filler, PARTS_BYTES_MAX, refusal)


def encoded_part(divisor: int) -> bytes:
    """A list of empty members, in bincode."""
    count = 3_000_000 // divisor
    return b"\2YQ\1\0\xfc" + struct.pack("<I", count) + b"\0\0" * count + bytes(5)


def followed(divisor: int) -> bytes:
    return command("jumpgate.follow", "", "") + command("DEL", "") * (10 * MIB // divisor)


def commands(route: str, form: str, filler: bytes, bytes_max: int = JSON_BYTES_MAX) -> Request:
    return filled(f"POST /v1/db/0/redis{route}", form, filler, bytes_max)


def posted_form(route: str, form: str, refusal: str | None = None) -> Request:
    return filled(f"POST /v1/{route}", form, b"?", FORM_BYTES_MAX, refusal, "application/x-www-form-urlencoded")


def library(text: str) -> bytes:
    return f"#!lua name=large\n{REGISTER} {text}".encode()


WEBSOCKET = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
KEY = f"Sec-WebSocket-Key: {base64.b64encode(bytes(16)).decode()}"
PUT = '{"ops":[{"op":"put","key":"a",%s}]}'
GET_VALUES = b'{"op":"get","key":"value1"},'

ROWS = [
    row(
        "putValue createValue restoreString",
        made("PUT /v1/db/0/kv/new", "value", lambda divisor: bytes(VALUE_BYTES_MAX // divisor)),
        made("POST /v1/db/0/kv/created", "value", lambda divisor: bytes(VALUE_BYTES_MAX // divisor)),
        made("POST /v1/db/0/strings/restore?key_bytes=1", "string", lambda divisor: b"x" * (128 * MIB // divisor)),
    ),
    row(
        "getValue readString",
        read("/v1/db/0/kv/string"),
        read("/v1/db/0/kv/long"),
        made("POST /v1/db/0/strings/read", "long", lambda _: b"long"),
        data="string long",
    ),
    row(
        "changeValue",
        filled("PATCH /v1/db/0/kv/new", '{"append_text":"..."}', b"x" * 50 + b"\\n", JSON_BYTES_MAX),
        filled("PATCH /v1/db/0/kv/new", '{"ttl":"..."}', UNPRINTABLE, JSON_BYTES_MAX, BAD),
        filled("PATCH /v1/db/0/kv/new", '{"...":0}', UNPRINTABLE, JSON_BYTES_MAX, BAD),
        filled("PATCH /v1/db/0/kv/new", '{"add":...e1}', b"1", JSON_BYTES_MAX, BAD),
    ),
    row(
        "batch",
        batch('{"ops":[[...]]}', OBJECTS, BAD),
        batch('{"ops":[{"$serde_json::private::RawValue":"[...0]"}]}', OBJECTS.replace(b'"', b'\\"') + b" ", BAD),
        batch('{"ops":"..."}', UNPRINTABLE, BAD),
    ),
    row(
        "batch",
        batch(PUT % '"value":"..."', b"AAA\\/"),
        batch(PUT % '"value":"","if_match":[...]', OBJECTS),
        batch(PUT % '"value":"","headers":{...}', b'"#":"",'),
        batch(PUT % '"value":"","ttl_ms":"..."', UNPRINTABLE),
        batch(PUT % '"value":"","content_type":"..."', UNPRINTABLE),
    ),
    row(
        "batch",
        filled("POST /v1/db/0/batch", '{"ops":[...]}', GET_VALUES, 1000 * len(GET_VALUES)),
        data="values",
    ),
    row(
        "restore merge",
        part("restore", "zset", '{"text":"","score":[...]}', OBJECTS, BAD),
        part("restore", "stream", '{"group":{"last_id":"0","name":[...]}}', OBJECTS, BAD),
        part("restore", "list", '"..."', UNPRINTABLE, BAD),
        part("restore", "stream", '{"id":"1-1","fields":[...]}', b"{},", BAD),
        part("merge", "list", "...", b'{"text":""},'),
        part("merge", "list", '{"text":"..."}', b"x" * 50 + b"\\n"),
    ),
    row("restore", made("POST /v1/db/0/restore", "encoded", encoded_part, "application/vnd.jumpgate.part")),
    row(
        "restoreStringParts",
        filled(
            "POST /v1/db/0/strings/parts", '{"parts":[{"key_base64":"YQ","pieces":[...]}]}', b'{"value":""},', 44 * MIB
        ),
        filled("POST /v1/db/0/strings/parts", '{"parts":[...]}', b'["",0,[]],', PARTS_BYTES_MAX),
    ),
    row("followBatch", made("POST /v1/db/0/follow", "short commands", followed)),
    row(
        "runCommand",
        commands("", '["DEL",...]', b"0,"),
        commands("", '["RPUSH","new",...]', b'"\\n",'),
        commands("", '["SET","new","..."]', b"x" * 50 + b"\\n"),
    ),
    row(
        "runCommand",
        commands("", '["MGET",...]', b'"page",'),
        commands("", '["GET","controls"...]', b" ", 99),
        data="page controls",
    ),
    row("runPipeline", commands("/pipeline", "[...]", b'["GET","page"],', 16 * 15), data="page ballast"),
    row(
        "runPipeline runTransaction",
        commands("/pipeline", "[...]", b"[0],"),
        commands("/pipeline", "[...]", b'["PING"],'),
        commands("/pipeline", "[...]", b'["GET","text"],'),
        commands("/multi-exec", "[...]", b'["GET","text"],'),
        data="text",
    ),
    row(
        "listValues getMembers",
        read("/v1/db/0/kv?values=true&limit=10000", "Accept-Encoding: gzip"),
        read("/v1/db/0/kv?values=true&limit=10000&prefix=string"),
        read("/v1/db/0/members/wide?limit=10000"),
        read("/v1/db/0/members/job?limit=10000"),
        read("/v1/db/0/members/stream?limit=10000"),
        data="string wide job stream",
    ),
    row(
        "searchKeys measureKeys deleteValues",
        read("/v1/db/0/kv?values=true&limit=10000"),
        read("/v1/db/0/search?match=*9*9*9*9*&limit=10000"),
        read("/v1/db/0/usage"),
        Request("DELETE /v1/db/0/kv", lambda _: http_request("DELETE", "/v1/db/0/kv?prefix=%7B&limit=10000")),
        data="keys",
    ),
    row(
        "listLongKeys searchLongKeys measureLongKeys getMembersOfLongKey readBackupExcerpt noteBackup",
        posted_form("db/0/list", "prefix=..."),
        posted_form("db/0/search", "match=..."),
        posted_form("db/0/usage", "prefix=..."),
        posted_form("db/0/members", "key=...", "HTTP 404"),
        posted_form("backup/excerpt", "partition=0&db=0&prefix=..."),
        posted_form("backup/done", "keys=...", BAD),
    ),
    row(
        "readBackupPart readBackupExcerpt",
        made("POST /v1/backup/part", "", lambda _: b"partition=PARTITION"),
        made("POST /v1/backup/excerpt", "", lambda _: b"partition=PARTITION&db=0"),
        data="values",
    ),
    row(
        "feed feedEvents",
        read("/v1/db/0/feed?since=0&values=true", *WEBSOCKET, KEY),
        read("/v1/db/0/feed/sse?since=0&values=true"),
        data="string values",
    ),
    row(
        "putFile getFile listFiles",
        made("PUT /v1/files/large", "file", lambda divisor: bytes(32 * MIB // divisor)),
        read("/v1/files/large"),
        read("/v1/files/?limit=10000"),
    ),
    row(
        "storeLibrary",
        made("POST /v1/functions", "code", lambda divisor: library(code(divisor))),
        made("POST /v1/functions", "greedy", lambda divisor: library(GREEDY % (8 * MIB // divisor))),
    ),
    row("listLibraries", read("/v1/functions"), data="libraries"),
    row(
        ADMIN,
        filled("POST /v1/admin/init?dry_run=true", '{"without":[...]}', b'"",', VALUE_BYTES_MAX, "HTTP 4"),
        filled("POST /v1/admin/transfer?dry_run=true", '{"to":"..."}', UNPRINTABLE, VALUE_BYTES_MAX, "HTTP 4"),
    ),
]
