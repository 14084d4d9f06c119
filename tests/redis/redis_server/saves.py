"""Backs up the program under the name `redis-server` as Redis' users do, and lets a real Redis load what it has saved.

python3 -m tests.redis.redis_server.saves JUMPGATE [REDIS_SERVER]
"""

import contextlib
import itertools
import os
import pathlib
import re
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from tests.harness.checks import check, expect
from tests.harness.cluster import Cluster
from tests.harness.credentials import make_token
from tests.harness.processes import ROOT, kill
from tests.harness.resp import Connection
from tests.harness.waiting import PATIENCE, until
from tests.redis.redis_server.folder import Folder, run_all

HERE = pathlib.Path(__file__).resolve().parent
APPEND_ONLY = ("--appendonly", "yes", "--save", "")


def run_guide(folder: Folder, heading: str, **variables: str) -> None:
    """Runs the commands under a heading of the guide."""
    guide = (ROOT / "docs/guides/coming-from-redis.md").read_text()
    script = re.search(f"# {heading}\n.*?```sh\n(.*?)```", guide, re.DOTALL)[1].replace("6379", folder.port)
    environment = os.environ | variables | {"PATH": f"{folder.links}:{os.environ['PATH']}"}
    subprocess.run(["sh", "-ec", script], cwd=folder.data, env=environment, check=True)


def empty(folder: Folder) -> None:
    shutil.rmtree(folder.data)
    folder.data.mkdir()


def the_usual_backups_have_todays_data(folder: Folder) -> None:
    [dump] = folder.left_by_redis([["RPUSH", "orders", 0], ["SAVE"]])
    folder.start()
    client = folder.connect()
    client.ask("RPUSH", "orders", *range(999))
    last = client.ask("LASTSAVE")
    until("the next second", lambda: int(time.time()) > int(last.value))
    started, second = client.pipeline([["BGSAVE"], ["BGSAVE"]])
    until("the save", lambda: client.ask("LASTSAVE") != last)
    expect(folder.ask_copy(dump, "LLEN", "orders"), b"1000")
    expect((started.value, second.error), (b"Background saving started", "ERR Background save already in progress"))
    expect(b"/".join(client.ask("CONFIG", "GET", name).value[1].value for name in ("dir", "dbfilename")), bytes(dump))
    client.pipeline([["XADD", "log", "*", "a", 1], ["SAVE"]])
    expect(folder.ask_copy(dump, "XLEN", "log"), b"1")
    client.pipeline([["LPOP", "orders"], ["CONFIG", "SET", "save", "1 1"]])
    until("the timed save", lambda: b"rdb_changes_since_last_save:0" in client.ask("INFO").value)
    expect(folder.ask_copy(dump, "LLEN", "orders"), b"999")


def a_stop_saves_when_redis_would(folder: Folder) -> None:
    settings = [[], ["--save", ""], ["--shutdown-on-sigterm", "nosave"]]
    for options, stop in itertools.product(settings, ["", "shutdown", "shutdown save", "shutdown nosave"]):
        saved = []
        for real in (True, False):
            empty(folder)
            server = folder.start(*options, real=real)
            folder.cli("set", "a", "1")
            if stop:
                expect(folder.cli(*stop.split()), (0, ""))
            else:
                folder.stop(server)
            saved.append(((folder.data / "dump.rdb").exists(), server.wait(PATIENCE)))
        check(f"the file and the exit code with {options} and {stop!r}", *reversed(saved))


def a_save_that_fails_says_so(folder: Folder) -> None:
    server = folder.start()
    client = folder.connect()
    (folder.data / "dump.rdb").mkdir()
    _, save, shutdown, info = client.pipeline([["SET", "a", 1], ["SAVE"], ["SHUTDOWN"], ["INFO"]])
    expect(["is not saved" in reply.error for reply in (save, shutdown)], [True, True])
    expect(b"rdb_last_bgsave_status:err" in info.value, True)
    server.terminate()
    expect(server.wait(PATIENCE), 1)
    folder.start()
    expect(folder.cli("get", "a"), (0, "1"))


def write_until_closed(client: Connection, database: int, acknowledged: list) -> None:
    with contextlib.suppress(OSError):
        client.ask("SELECT", database)
        while True:
            word = os.urandom(8)
            if not client.ask("RPUSH", "written", word).error:
                acknowledged.append(word)


def a_volume_goes_back_and_forth_under_writes(folder: Folder) -> None:
    for options in ((), APPEND_ONLY):
        empty(folder)
        acknowledged = {0: [], 5: []}
        for turn, real in enumerate([True, False, True, False, True]):
            if turn == 3:
                expect(folder.start(*options, says="move the journal").wait(), 2)
                run_guide(folder, "Back to Redis")
            server = folder.start(*options, real=real)
            for database, words in acknowledged.items():
                found = folder.connect().pipeline([["SELECT", database], ["LRANGE", "written", 0, -1]])[1].value
                stored = {reply.value for reply in found}
                check(f"lost and doubled in turn {turn}", (set(words) - stored, len(found) - len(stored)), (set(), 0))
            with ThreadPoolExecutor() as pool:
                for database, words in acknowledged.items():
                    goal = len(words) + 200
                    pool.submit(write_until_closed, folder.connect(), database, words)
                    until("the writes", lambda words=words, goal=goal: len(words) > goal)
                folder.stop(server)


def a_kill_at_any_step_of_a_save_costs_nothing(folder: Folder) -> None:
    library = folder.links / "kill_at_step.so"
    armed = folder.links / "armed"
    subprocess.run(["cc", "-shared", "-fPIC", "-Wall", "-Werror", "-o", library, HERE / "kill_at_step.c"], check=True)
    originals = folder.left_by_redis([["INCR", "n"], ["SAVE"]], *APPEND_ONLY, "--appendfsync", "always")
    server = folder.start(*APPEND_ONLY)
    folder.connect().pipeline([["INCR", "n"], ["WAITAOF", 1, 0, 0]])
    kill(server)
    before = shutil.copytree(folder.data, folder.links / "before")
    for step in itertools.count(1):
        shutil.rmtree(folder.data)
        shutil.copytree(before, folder.data)
        server = folder.start(*APPEND_ONLY, LD_PRELOAD=str(library), ARMED=str(armed), KILL_AT_STEP=str(step))
        armed.touch()
        server.terminate()
        if server.wait(PATIENCE) == 0:
            break
        armed.unlink()
        expect(folder.ask_copy(folder.data / "dump.rdb", "GET", "n") in (b"1", b"2"), True)
        expect(folder.start(*APPEND_ONLY, real=True, says="later writes in its journal").wait(), 1)
        folder.stop(folder.start(*APPEND_ONLY))
        expect((folder.files_of_redis("before-jumpgate"), [*folder.data.rglob("*.new-*")]), (originals, []))
        real = folder.start(*APPEND_ONLY, real=True)
        check(f"the count after a kill at step {step}", folder.cli("get", "n"), (0, "2"))
        kill(real)
    check(f"whether {step - 1} steps are all of a save", step > 10, True)


def fetch(file: pathlib.Path, *options: object) -> subprocess.CompletedProcess:
    """Runs Redis' own `redis-cli --rdb`."""
    command = ["redis-cli", *map(str, options), "--rdb", file]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=PATIENCE)


def a_file_comes_through_a_socket_with_any_password(folder: Folder) -> None:
    login = ("-s", folder.links / "socket", "-a", "schön lang")
    file = folder.links / "fetched.rdb"
    folder.start("--port", "0", "--unixsocket", login[1], "--requirepass", login[3])
    folder.cli(*login, "setrange", "long", "1000000", "x")
    expect([fetch(file, *options).returncode for options in (login[:2], login)], [1, 0])
    expect(folder.ask_copy(file, "STRLEN", "long"), b"1000001")
    file.unlink()
    # Redis would refuse this library, so the file can't be whole.
    library = "#!lua name=a\nlocal floor = math.floor redis.register_function('f', function() return floor(1) end)"
    expect(folder.cli(*login, "function", "load", library), (0, "a"))
    expect((folder.cli(*login, "--rdb", file)[0], file.exists()), (1, False))
    expect(fetch(file, *login).returncode, 1)
    expect(subprocess.run(["redis-check-rdb", file], capture_output=True, check=False).returncode, 1)


def one_node_becomes_three_whose_admin_gets_a_file(folder: Folder) -> None:
    tokens = folder.links / "tokens"
    admin, writer = (make_token(folder.program, tokens, role, "--role", role) for role in ("admin", "write"))
    variables = {"JUMPGATE_SECURITY_TOKENS_FILE": str(tokens), "JUMPGATE_GATEWAY_FOLLOWERS": "redirect"}
    cluster = folder.stack.enter_context(Cluster(folder.program, folder.links, has_faults=False, variables=variables))
    folder.start()
    folder.connect().pipeline([["MSET", *range(2000)], ["SELECT", 9], ["RPUSH", "jobs", 1, 2]])
    urls = ",".join(map(cluster.url, cluster.nodes))
    run_guide(folder, "From one node to three", JUMPGATE_URL=urls, JUMPGATE_TOKEN=admin)
    for node in cluster.nodes:
        file = folder.links / f"{node}.rdb"
        port = cluster.standalone_port(node)
        expect("NOPERM" in fetch(file, "-p", port, "-a", writer).stderr, True)
        expect(fetch(file, "-p", port, "-a", admin).returncode, 0)
        expect(re.findall(rb"db\d+:keys=\d+", folder.ask_copy(file, "INFO")), [b"db0:keys=1000", b"db9:keys=1"])
    others = [["PSYNC", "?", -1], ["SYNC"], ["SAVE"], ["SHUTDOWN"]]
    replies = Connection(port).pipeline([["AUTH", admin], ["REPLCONF", "capa", "eof"], *others])
    expect([reply.error[:19] for reply in replies[2:]], ["ERR unknown command"] * 4)


def appendonly_is_switched_as_in_redis(folder: Folder) -> None:
    server = folder.start()
    replies = folder.connect().pipeline([["CONFIG", "GET", "appendonly"], ["CONFIG", "SET", "appendonly", "yes"]])
    expect([replies[0].value[1].value, replies[1].value, folder.cli("incr", "a")], [b"no", b"OK", (0, "1")])
    folder.stop(server)
    real = folder.start(*APPEND_ONLY, real=True)
    expect(folder.cli("get", "a"), (0, "1"))
    folder.stop(real)
    empty(folder)
    server = folder.start(*APPEND_ONLY)
    folder.connect().pipeline([["SET", "a", 2], ["WAITAOF", 1, 0, 0]])
    kill(server)
    folder.stop(folder.start())
    folder.start(*APPEND_ONLY, real=True)
    expect(folder.cli("get", "a"), (0, "2"))


def a_refused_config_set_changes_nothing(folder: Folder) -> None:
    folder.start("--save", "")
    client = folder.connect()
    client.pipeline([["SET", nth, "v" * 10_000] for nth in range(1000)])
    names = ["maxmemory", "maxmemory-policy", "save", "appendonly"]
    before = client.ask("CONFIG", "GET", *names)
    evicting = ["maxmemory", "2mb", "maxmemory-policy", "allkeys-lru"]
    refused = [["save", "60"], ["save", "9 9", "appendonly", "yes"]]
    for words in [*(evicting + rest for rest in refused), ["save", "9 9", "maxmemory", "1"]]:
        expect(client.ask("CONFIG", "SET", *words).error[:21], "ERR CONFIG SET failed")
        check(f"the settings after {words}", client.ask("CONFIG", "GET", *names), before)
    expect(client.ask("DBSIZE").value, b"1000")


def a_save_leaves_the_journal_its_room(folder: Folder) -> None:
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=56m", "none", folder.data], check=False).returncode:
        print("left out: only root can make a small disk")
        return
    folder.stack.callback(subprocess.run, ["umount", "--lazy", folder.data], check=True)
    folder.start(*APPEND_ONLY)
    client = folder.connect()
    expect(client.pipeline([["SET", "a", 1], ["SAVE"]])[1].value, b"OK")
    client.pipeline([["SET", nth, os.urandom(1000)] for nth in range(6000)])
    expect("the journal's room" in client.ask("SAVE").error, True)
    expect(folder.ask_copy(folder.data / "dump.rdb", "DBSIZE"), b"1")


if __name__ == "__main__":
    run_all(
        the_usual_backups_have_todays_data,
        a_stop_saves_when_redis_would,
        a_save_that_fails_says_so,
        a_save_leaves_the_journal_its_room,
        appendonly_is_switched_as_in_redis,
        a_refused_config_set_changes_nothing,
        a_volume_goes_back_and_forth_under_writes,
        a_kill_at_any_step_of_a_save_costs_nothing,
        a_file_comes_through_a_socket_with_any_password,
        one_node_becomes_three_whose_admin_gets_a_file,
    )
