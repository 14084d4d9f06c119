"""Runs the program under the name `redis-server` on volumes that jobs, operators and units have touched.

python3 -m tests.redis.redis_server.volume JUMPGATE [REDIS_SERVER]
"""

import itertools
import os
import pathlib
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

from tests.harness.checks import check, expect
from tests.harness.cluster import free_port
from tests.harness.processes import ROOT, kill
from tests.harness.resp import Connection
from tests.harness.waiting import PATIENCE, until
from tests.redis.redis_server.folder import READY, Folder, run_all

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


def shut_down_without_save(folder: Folder, server: subprocess.Popen) -> None:
    expect((folder.cli("shutdown", "nosave"), server.wait(PATIENCE)), ((0, ""), 0))


def expect_start_with(folder: Folder, value: str, *options: str) -> subprocess.Popen:
    server = folder.start(*options)
    expect(folder.cli("get", "a"), (0, value))
    return server


def mount(folder: Folder, path: pathlib.Path, size: int) -> bool:
    if subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size},mode=755", "none", path], check=False).returncode:
        print("left out: only root can make a small disk")
        return False
    folder.stack.callback(subprocess.run, ["umount", "--lazy", path], check=True)
    return True


def fill(disk: pathlib.Path) -> pathlib.Path:
    with (disk / "filler").open("wb") as filler:
        subprocess.run(["cat", "/dev/zero"], stdout=filler, stderr=subprocess.DEVNULL, check=False)
    return disk / "filler"


def until_journal_has_caught_up(journal: pathlib.Path) -> None:
    """After a kill before that, the next start waits for `jumpgate recover`."""
    promise, behind = journal / "n1.journal.promise", journal / "n1.journal.behind"
    until("the journal's promise", lambda: promise.exists() and not behind.exists())


def kill_points(folder: Folder) -> Iterator[dict]:
    """Variables that kill a server at its first, second and each later change of a name, once $ARMED exists."""
    library = folder.links / "kill_at_step.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, HERE / "kill_at_step.c"], check=True)
    for step in itertools.count(1):
        yield {"LD_PRELOAD": str(library), "ARMED": str(folder.links / "armed"), "KILL_AT_STEP": str(step)}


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


def a_kill_during_the_load_of_a_newer_save_costs_nothing(folder: Folder) -> None:
    server = folder.start(*APPEND_ONLY)
    store(folder, "old")
    older = shutil.copytree(folder.data / "jumpgate", folder.links / "older")
    store(folder, "saved", ["SAVE"])
    kill(server)
    shutil.rmtree(folder.data / "jumpgate")
    older.rename(folder.data / "jumpgate")
    before = folder.data.rename(folder.links / "before")
    (folder.links / "armed").touch()
    for variables in kill_points(folder):
        shutil.copytree(before, folder.data)
        if folder.start(*APPEND_ONLY, says="", **variables).poll() is None:
            break
        kill(expect_start_with(folder, "saved", *APPEND_ONLY))
        shutil.rmtree(folder.data)
    expect(int(variables["KILL_AT_STEP"]) > 3, True)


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


def appendonly_starts_with_what_was_saved_without_it(folder: Folder) -> None:
    for options, has_journal in (((), True), (NO_PERSISTENCE, True), (NO_PERSISTENCE, False)):
        empty(folder)
        server = folder.start(*APPEND_ONLY)
        store(folder, "old")
        folder.stop(server)
        if not has_journal:
            shutil.rmtree(folder.data / "jumpgate")
        server = folder.start(*options)
        store(folder, "new", ["SAVE"])
        folder.stop(server)
        folder.stop(folder.start(*NO_PERSISTENCE))
        kill(expect_start_with(folder, "new", *APPEND_ONLY))


def a_cache_with_another_file_does_not_take_the_journal_for_good(folder: Folder) -> None:
    for first in (["SAVE"], ["PING"]):
        empty(folder)
        server = folder.start()
        store(folder, "old", first)
        store(folder, "new")
        kill(server)
        kill(folder.start(*NO_PERSISTENCE, "--dbfilename", "cache.rdb"))
        kill(expect_start_with(folder, "new"))


def without_persistence_a_full_volume_serves_what_its_journal_had(folder: Folder) -> None:
    if not mount(folder, folder.data, 64 * MIB):
        return
    for end, says in ((folder.stop, "only in memory"), (kill, "goes on with the journal")):
        server = folder.start()
        store(folder, says)
        end(server)
        filler = fill(folder.data)
        server = folder.start(*NO_PERSISTENCE, says=says)
        expect(folder.cli("get", "a"), (0, says))
        filler.unlink()
        folder.stop(server)
        kill(expect_start_with(folder, says, *NO_PERSISTENCE))
        expect("only in memory" in folder.said(), True)


def a_signal_waits_for_room_if_the_journal_lacks_writes(folder: Folder) -> None:
    journal = folder.links / "journal"
    journal.mkdir()
    for disks, code in (([journal], 0), ([journal, folder.data], 1)):
        # On new disks the server has no old files to delete.
        if not mount(folder, journal, 64 * MIB) or not mount(folder, folder.data, 64 * MIB):
            return
        server = folder.start("--stop-writes-on-bgsave-error", "no", JUMPGATE_CLUSTER_JOURNAL=str(journal))
        fillers = [fill(disk) for disk in disks]
        store(folder, code, ["SET", "long", os.urandom(MIB)])
        server.terminate()
        until("the warning", lambda: "doesn't end yet" in folder.said())
        expect(("DB saved on disk" in folder.said(), "on no disk" in folder.said()), (code == 0, False))
        for filler in fillers:
            filler.unlink()
        expect(server.wait(PATIENCE), code)
        server = folder.start(JUMPGATE_CLUSTER_JOURNAL=str(journal))
        expect(folder.cli("get", "a"), (0, str(code)))
        folder.stop(server)


def writes_stop_on_a_full_volume_as_in_redis(folder: Folder) -> None:
    if not mount(folder, folder.data, 64 * MIB):
        return
    script = ["EVAL", "return redis.call(ARGV[1], KEYS[1])", 1, "a"]
    commands = [["SET", "a", 2], ["GET", "a"], ["PING"], ["PUBLISH", "news", 1], [*script, "get"], [*script, "del"]]
    commands += [["SCRIPT", "LOAD", "return 1"], ["MULTI"], ["DEL", "a"], ["EXEC"], ["MULTI"], ["GET", "a"], ["EXEC"]]
    answers = []
    for real in (True, False):
        server = folder.start(*APPEND_ONLY, "--stop-writes-on-bgsave-error", "no", real=real)
        client = folder.connect()
        expect(client.ask("SET", "a", 1).value, b"OK")
        filler = fill(folder.data)
        until("the refusal", lambda client=client: client.ask("SET", "long", os.urandom(10_000)).error)
        replies = [client.ask(*command) for command in commands]
        answers.append([reply.error.split(":")[0] if reply.error else reply for reply in replies])
        filler.unlink()
        until("the next write", lambda client=client: not client.ask("SET", "a", 3).error)
        kill(server)
        subprocess.run(["find", folder.data, "-mindepth", "1", "-delete"], check=True)
    for command, real, ours in zip(commands, *answers, strict=True):
        check(f"the reply to {command}", ours, real)


def mount_thin(folder: Folder, block_bytes: int) -> pathlib.Path | None:
    """Puts `folder.data` on an ext4 that is larger than its pool, and returns the pool. If that is full, syncs fail."""
    pool = folder.links / "pool"
    pool.mkdir()
    if not mount(folder, pool, 64 * MIB):
        return None
    # The first 16 MiB have the file system's own records, which must not fail.
    script = """truncate --size 200M "$0" &&
        mkfs.ext4 -q -b "$2" -J size=4,location=4M -E lazy_itable_init=0,lazy_journal_init=0 "$0" &&
        fallocate --length 16M "$0" && mount -o loop "$0" "$1"
    """
    if subprocess.run(["sh", "-c", script, pool / "image", folder.data, str(block_bytes)], check=False).returncode:
        print("left out: this machine can't mount an ext4 in a file")
        return None
    folder.stack.callback(subprocess.run, ["umount", "--lazy", folder.data], check=True)
    return pool


def expect_synced_keys(folder: Folder, block_bytes: int, fail_a_sync: Callable[[Connection], list[str]]) -> None:
    """Restarts a node on a thin volume after `fail_a_sync`, which returns the keys that it has synced."""
    pool = mount_thin(folder, block_bytes)
    if not pool:
        return
    # `single` goes straight to its journal. `redis-server` first compares that with its saves, which empties the cache.
    http_port = str(int(folder.port) + 1)
    single = (folder.program, "single", "--redis-port", folder.port, "--http-port", http_port)
    server = folder.spawn(*single, JUMPGATE_CLUSTER_JOURNAL="journal")
    until("the start", lambda: folder.cli("set", "first", "1") == (0, "OK"))
    client = folder.connect()
    keys = [f"synced/{nth}" for nth in range(1000)]
    client.pipeline([*(["SET", key, 1] for key in keys), ["WAITAOF", 1, 0, 0]])
    filler = fill(pool)
    # The checkpoints of an idle server still find room.
    os.truncate(filler, filler.stat().st_size - MIB // 4)
    keys += fail_a_sync(client)
    until("the failed sync", lambda: b"aof_last_write_status:err" in client.ask("INFO").value)
    kill(server)
    filler.unlink()
    folder.spawn(*single, JUMPGATE_CLUSTER_JOURNAL="journal")
    until("the advice", lambda: "jumpgate recover" in folder.said())
    recover = [folder.program, "recover", "--yes", "--url", f"http://127.0.0.1:{http_port}"]
    subprocess.run(recover, check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE)
    until("the database", lambda: not folder.cli("dbsize")[1].startswith(("LOADING", "UNAVAILABLE")))
    expect(folder.cli("exists", *keys), (0, str(len(keys))))


def a_failed_sync_costs_nothing_that_was_synced(folder: Folder) -> None:
    def write_long_value(client: Connection) -> list[str]:
        expect(client.ask("SET", "long", os.urandom(4 * MIB)).value, b"OK")
        return []

    expect_synced_keys(folder, 4096, write_long_value)


def a_block_that_failed_costs_no_synced_block_of_its_page(folder: Folder) -> None:
    def write_until_one_fails(client: Connection) -> list[str]:
        def is_synced(key: str) -> bool:
            _, synced = client.pipeline([["SET", key, "x" * 400], ["WAITAOF", 1, 0, 5000]])
            return not synced.error and int(synced.value[0].value) == 1

        return list(itertools.takewhile(is_synced, (f"last/{nth}" for nth in itertools.count())))

    expect_synced_keys(folder, 1024, write_until_one_fails)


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
    expect([kept.name for kept in (folder.data / "before-jumpgate").iterdir()], ["last-export"])
    shutil.copy(backup, dump)
    expect_refusal(folder)
    empty(folder)
    server = folder.start()
    store(folder, "of another server")
    kill(server)
    shutil.copy(backup, dump)
    expect_refusal(folder)


def an_export_that_is_put_back_is_refused_or_kept(folder: Folder) -> None:
    dump, backup = folder.data / "dump.rdb", folder.links / "backup.rdb"
    ends = (kill, lambda server: shut_down_without_save(folder, server), None)
    for end, is_saved in itertools.product(ends, (True, False)):
        empty(folder)
        server = folder.start()
        store(folder, "precious")
        folder.cli("--rdb", backup)
        # An export has its time in seconds.
        time.sleep(1.1 * is_saved)
        store(folder, "spoiled", ["SAVE"] if is_saved else ["WAITAOF", 1, 0, 0])
        if end:
            end(server)
        time.sleep(0.05)
        shutil.copy(backup, dump)
        if end and is_saved:
            expect_refusal(folder)
            continue
        folder.stop(folder.start() if end else server)
        [kept] = (folder.data / "before-jumpgate").rglob("dump.rdb")
        expect(kept.read_bytes(), backup.read_bytes())


def a_job_may_rename_its_export_after_a_restart(folder: Folder) -> None:
    ends = [(kill, kill), (folder.stop, kill), (kill, lambda server: shut_down_without_save(folder, server))]
    for end, last_end in ends:
        empty(folder)
        server = folder.start()
        store(folder, "exported")
        export(folder, folder.data / "temporary")
        store(folder, "later")
        end(server)
        server = folder.start()
        arrived = (folder.data / "temporary").rename(folder.data / "dump.rdb").stat().st_ctime_ns
        journal = folder.data / "jumpgate"
        until("the server's look", lambda journal=journal, arrived=arrived: journal.stat().st_mtime_ns >= arrived)
        last_end(server)
        kill(expect_start_with(folder, "later"))


def a_kill_during_a_stop_leaves_an_export_that_starts(folder: Folder) -> None:
    armed = folder.links / "armed"
    for variables in kill_points(folder):
        empty(folder)
        server = folder.start(**variables)
        store(folder, "saved", ["SAVE"])
        store(folder, "exported")
        export(folder, folder.data / "dump.rdb")
        armed.touch()
        server.terminate()
        if server.wait(PATIENCE) == 0:
            break
        armed.unlink()
        kill(expect_start_with(folder, "exported"))
    expect(int(variables["KILL_AT_STEP"]) > 3, True)


def an_export_before_or_after_a_start_on_a_full_volume_starts(folder: Folder) -> None:
    if not mount(folder, folder.data, 64 * MIB):
        return
    server = folder.start()
    store(folder, "stored", ["SAVE"])
    export(folder, folder.data / "dump.rdb")
    kill(server)
    filler = fill(folder.data)
    server = expect_start_with(folder, "stored")
    filler.unlink()
    until_journal_has_caught_up(folder.data / "jumpgate")
    kill(server)
    server = expect_start_with(folder, "stored")
    until_journal_has_caught_up(folder.data / "jumpgate")
    kill(server)
    fill(folder.data)
    server = expect_start_with(folder, "stored")
    export(folder, folder.links / "export.rdb")
    kill(server)
    filler.unlink()
    shutil.copy(folder.links / "export.rdb", folder.data / "dump.rdb")
    server = folder.spawn(folder.ours, "--port", folder.port)
    until("the start", lambda: server.poll() is not None or "continues with its journal" in folder.said())
    expect(server.poll(), None)


def a_stop_has_room_on_a_volume_of_four_times_the_data(folder: Folder) -> None:
    data_bytes = 80 * MIB
    if not mount(folder, folder.data, 4 * data_bytes + 64 * MIB):
        return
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
    for unit in (debian, ROOT / "deploy/jumpgate.service"):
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
        a_kill_during_the_load_of_a_newer_save_costs_nothing,
        another_journal_is_refused_with_both_choices,
        a_journal_outlives_more_starts_than_it_has_ancestors,
        without_persistence_no_value_reaches_a_volume_that_had_a_journal,
        appendonly_starts_with_what_was_saved_without_it,
        a_cache_with_another_file_does_not_take_the_journal_for_good,
        without_persistence_a_full_volume_serves_what_its_journal_had,
        a_signal_waits_for_room_if_the_journal_lacks_writes,
        writes_stop_on_a_full_volume_as_in_redis,
        a_failed_sync_costs_nothing_that_was_synced,
        a_block_that_failed_costs_no_synced_block_of_its_page,
        a_job_may_refresh_the_dump_but_a_backup_that_is_put_back_is_noticed,
        an_export_that_is_put_back_is_refused_or_kept,
        a_job_may_rename_its_export_after_a_restart,
        a_kill_during_a_stop_leaves_an_export_that_starts,
        an_export_before_or_after_a_start_on_a_full_volume_starts,
        a_stop_has_room_on_a_volume_of_four_times_the_data,
        no_unit_kills_the_server_for_a_system_call,
        commands_for_persistence_answer_as_in_redis_also_during_a_save,
        a_scheduled_save_has_the_writes_from_before_it,
    )
