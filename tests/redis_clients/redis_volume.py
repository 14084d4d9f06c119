"""Runs the program under the name `redis-server` on volumes that jobs, operators and units have touched.

python3 tests/redis_clients/redis_volume.py JUMPGATE [REDIS_SERVER]
"""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import time

from checks import check, expect, until
from redis_folder import READY, Folder, kill, run_all
from resp import Connection
from servers import PATIENCE, free_port

HERE = pathlib.Path(__file__).resolve().parent
APPEND_ONLY = ("--appendonly", "yes")
NO_PERSISTENCE = ("--save", "", "--appendonly", "no")
MIB = 1 << 20
# What Debian 12's redis-server.service says about system calls.
DEBIAN_UNIT = """
MemoryDenyWriteExecute=true
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
SystemCallFilter=@system-service
SystemCallFilter=~ @privileged @resources
"""


def store(folder: Folder, value: object, *then: list) -> None:
    """Sets the key `a`, and waits for the journal unless other commands follow."""
    replies = folder.connect().pipeline([["SET", "a", value], *(then or [["WAITAOF", 1, 0, 0]])])
    expect([reply.error for reply in replies if reply.error], [])


def expect_refusal(folder: Folder, *options: str) -> None:
    server = folder.start(*options, says="To start with the file's data")
    expect(("To start with the journal's data" in folder.said(), server.wait()), (True, 2))


def empty(folder: Folder) -> None:
    shutil.rmtree(folder.data)
    folder.data.mkdir()


def a_start_takes_a_save_that_is_newer_than_the_journal(folder: Folder) -> None:
    journal = folder.data / "jumpgate"
    for options in ((), APPEND_ONLY):
        empty(folder)
        server = folder.start(*options)
        store(folder, "old")
        older = shutil.copytree(journal, folder.links / "older")
        store(folder, "saved", ["SAVE"])
        kill(server)
        shutil.rmtree(journal)
        older.rename(journal)
        server = folder.start(*options, says="is newer than the journal")
        expect((folder.cli("get", "a"), any(journal.glob("aside.1/n1.journal.*"))), ((0, "saved"), True))
        store(folder, "later")
        kill(server)
        folder.stop(folder.start(*options))
        expect(folder.ask_copy(folder.data / "dump.rdb", "GET", "a"), b"later")


def another_journal_is_refused_with_both_choices(folder: Folder) -> None:
    journal, dump = folder.data / "jumpgate", folder.data / "dump.rdb"
    server = folder.start()
    store(folder, "other")
    kill(server)
    journal.rename(folder.links / "other")
    server = folder.start()
    store(folder, "saved")
    folder.stop(server)
    shutil.rmtree(journal)
    (folder.links / "other").rename(journal)
    for _ in range(2):
        expect_refusal(folder)
        dump.rename(folder.links / "saved")
        server = folder.start()
        expect(folder.cli("get", "a"), (0, "other"))
        kill(server)
        (folder.links / "saved").rename(dump)
    shutil.rmtree(journal)
    folder.start()
    expect(folder.cli("get", "a"), (0, "saved"))


def a_journal_outlives_more_starts_than_it_has_ancestors(folder: Folder) -> None:
    server = folder.start()
    store(folder, 0, ["SAVE"])
    for start in range(1, 36):
        store(folder, start, ["WAITAOF", 1, 0, 0] if start == 35 else ["PING"])
        kill(server)
        server = folder.start()
    expect(folder.cli("get", "a"), (0, "35"))


def without_persistence_no_value_reaches_a_volume_that_had_a_journal(folder: Folder) -> None:
    for options, end in (((), folder.stop), (APPEND_ONLY, kill)):
        empty(folder)
        server = folder.start(*options)
        store(folder, "stored")
        end(server)
        for _ in range(2):
            server = folder.start(*NO_PERSISTENCE, says="only in memory")
            before = {file: file.read_bytes() for file in folder.data.rglob("*") if file.is_file()}
            expect([folder.cli("get", "a"), folder.cli("set", "a", "private")], [(0, "stored"), (0, "OK")])
            folder.stop(server)
            expect({file: file.read_bytes() for file in folder.data.rglob("*") if file.is_file()} == before, True)
        server = folder.start(*options)
        expect(folder.cli("get", "a"), (0, "stored"))
        kill(server)


def export(folder: Folder, file: pathlib.Path) -> None:
    url = re.search(r"http://\S+", folder.said())[0]
    command = [folder.program, "export", "--url", url, "--format", "rdb", "--output", file]
    subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE)


def a_job_may_refresh_the_dump_but_a_backup_that_is_put_back_is_noticed(folder: Folder) -> None:
    dump, backup = folder.data / "dump.rdb", folder.links / "backup.rdb"
    server = folder.start()
    for refresh in (lambda: export(folder, dump), lambda: folder.cli("--rdb", dump)):
        store(folder, "exported")
        refresh()
        expect(folder.ask_copy(dump, "GET", "a"), b"exported")
        store(folder, "later")
        kill(server)
        server = folder.start()
        expect(folder.cli("get", "a"), (0, "later"))
    export(folder, dump)
    export(folder, backup)
    folder.stop(server)
    expect((folder.data / "before-jumpgate").exists(), False)
    shutil.copy(backup, dump)
    expect_refusal(folder)
    empty(folder)
    server = folder.start()
    store(folder, "of another server")
    kill(server)
    shutil.copy(backup, dump)
    expect_refusal(folder)


def a_stop_has_room_on_a_volume_of_four_times_the_data(folder: Folder) -> None:
    data_bytes = 80 * MIB
    size = f"size={4 * data_bytes + 64 * MIB}"
    if subprocess.run(["mount", "-t", "tmpfs", "-o", size, "none", folder.data], check=False).returncode:
        print("left out: only root can make a small disk")
        return
    folder.stack.callback(subprocess.run, ["umount", "--lazy", folder.data], check=True)
    keys = data_bytes // 8192
    for turn in range(2):
        server = folder.start(*APPEND_ONLY, "--save", "")
        client = folder.connect()
        expect(client.ask("DBSIZE").value, b"%d" % (keys if turn else 0))
        for first in range(0, keys, 512):
            client.pipeline([["SET", nth, os.urandom(8192)] for nth in range(first, first + 512)])
        expect(client.pipeline([["WAITAOF", 1, 0, 0], ["INFO"]])[1].value.count(b"aof_last_write_status:ok"), 1)
        folder.stop(server)
    folder.stop(folder.start(*APPEND_ONLY, "--save", "", real=True))
    expect(folder.ask_copy(folder.data / "dump.rdb", "DBSIZE"), b"%d" % keys)


def start_under(folder: Folder, unit: pathlib.Path, *command: object, says: str, **variables: str) -> subprocess.Popen:
    server = folder.spawn(sys.executable, HERE / "under_unit.py", unit, *command, **variables)
    until("the start", lambda: server.poll() is not None or says in folder.said())
    check(f"the exit code under {unit.name}, after {folder.said()!r}", server.poll(), None)
    return server


def no_unit_kills_the_server_for_a_system_call(folder: Folder) -> None:
    debian = folder.links / "redis-server.service"
    debian.write_text(DEBIAN_UNIT)
    for unit in (debian, HERE / "../../deploy/jumpgate.service"):
        empty(folder)
        [dump] = folder.left_by_redis([["SET", "n", 0], ["SAVE"]])
        if os.geteuid() == 0:
            os.chown(dump, 65534, 65534)
        files = ("--pidfile", "pid", "--logfile", "", "--unixsocket", "socket", "--unixsocketperm", "770")
        for turn, options in enumerate([(), APPEND_ONLY, APPEND_ONLY, NO_PERSISTENCE], 1):
            server = start_under(folder, unit, folder.ours, "--port", folder.port, *files, *options, says=READY)
            replies = folder.connect().pipeline([["EVAL", "return redis.call('INCR', 'n')", 0], ["SAVE"], ["SAVE"]])
            expect([reply.value for reply in replies], [b"%d" % turn, b"OK", b"OK"])
            folder.stop(server)
        port = free_port() + 1
        node = (folder.program, "single", "--http-port", str(port), "--redis-port", folder.port)
        journal = str(folder.data / "node")
        for turn in (1, 2):
            server = start_under(folder, unit, *node, says="http://", JUMPGATE_CLUSTER_JOURNAL=journal)
            expect(folder.connect().pipeline([["INCR", "n"], ["WAITAOF", 1, 0, 0]])[0].value, b"%d" % turn)
            folder.stop(server)


def persistence_of(client: Connection) -> dict:
    return dict(line.split(":") for line in client.ask("INFO", "persistence").value.decode().split() if ":" in line)


def commands_for_persistence_answer_as_in_redis_also_during_a_save(folder: Folder) -> None:
    busy = ("rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled")
    wrong = "SAVE x, BGSAVE x, BGSAVE SCHEDULE x, BGREWRITEAOF x, LASTSAVE x, SHUTDOWN SAVE NOSAVE, SHUTDOWN ABORT"
    cases = [
        f"{wrong}, SHUTDOWN ABORT NOW, MULTI, SAVE, EXEC, MULTI, SHUTDOWN, EXEC, SAVE, INFO",
        "BGSAVE, INFO, BGSAVE, BGSAVE SCHEDULE, BGREWRITEAOF, INFO, BGREWRITEAOF",
        "bgsave schedule, INFO",
        "BGREWRITEAOF, INFO, BGSAVE SCHEDULE, BGSAVE SCHEDULE",
        "BGREWRITEAOF, SAVE",
    ]

    def shown(reply: object) -> object:
        if reply.error or b"rdb_saves" not in reply.value:
            return reply.error or reply.value
        return [name for name in busy if f"{name}:1".encode() in reply.value]

    for options in (APPEND_ONLY, ("--appendonly", "no"), NO_PERSISTENCE):
        lines = [*cases, *["BGREWRITEAOF, BGSAVE"] * (options == APPEND_ONLY)]
        answers = []
        for real in (True, False):
            empty(folder)
            server = folder.start(*options, real=real)
            client = folder.connect()
            answers.append([])
            for line in lines:
                answers[-1].append([shown(reply) for reply in client.pipeline([*map(str.split, line.split(", "))])])
                # Redis begins a scheduled save at its next tick.
                time.sleep(0.3 * real)
                until("the saves", lambda client=client: all(persistence_of(client)[name] == "0" for name in busy))
            answers[-1].append(any(folder.data.glob("appendonlydir/*.base.rdb")))
            kill(server)
        for line, real, ours in zip([*lines, "the append-only file"], *answers, strict=True):
            check(f"{line} with {options}", ours, real)


def a_scheduled_save_has_the_writes_from_before_it(folder: Folder) -> None:
    folder.start(*APPEND_ONLY)
    client = folder.connect()
    last = client.ask("LASTSAVE")
    until("the next second", lambda: int(time.time()) > int(last.value))
    client.pipeline([["BGREWRITEAOF"], ["SET", "a", 1], ["BGSAVE", "SCHEDULE"]])
    until("the save", lambda: client.ask("LASTSAVE") != last)
    expect(persistence_of(client)["rdb_saves"], "2")
    expect(folder.ask_copy(folder.data / "dump.rdb", "GET", "a"), b"1")


if __name__ == "__main__":
    run_all(
        a_start_takes_a_save_that_is_newer_than_the_journal,
        another_journal_is_refused_with_both_choices,
        a_journal_outlives_more_starts_than_it_has_ancestors,
        without_persistence_no_value_reaches_a_volume_that_had_a_journal,
        a_job_may_refresh_the_dump_but_a_backup_that_is_put_back_is_noticed,
        a_stop_has_room_on_a_volume_of_four_times_the_data,
        no_unit_kills_the_server_for_a_system_call,
        commands_for_persistence_answer_as_in_redis_also_during_a_save,
        a_scheduled_save_has_the_writes_from_before_it,
    )
