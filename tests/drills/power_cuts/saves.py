"""Cuts the power of the program under the name `redis-server` right after a save. Its files lose what wasn't synced.

python3 -m tests.drills.power_cuts.saves JUMPGATE
"""

import math

from tests.drills.power_cuts.disks import Disk, build_library
from tests.harness.checks import check, expect
from tests.harness.processes import ROOT, execute, kill
from tests.harness.waiting import until
from tests.redis.redis_server.folder import Folder, run_all

CUTS = 12


def cut_power(*disks: Disk) -> None:
    for disk in disks:
        disk.read_record(math.inf)
        check(f"whether a sync in {disk.folder} was recorded", disk.syncs > 0, True)
        disk.lose_power()


def a_power_cut_takes_nothing_that_was_saved(folder: Folder) -> None:
    files, journal = Disk(folder.links / "files"), Disk(folder.links / "journal")
    variables = {"JUMPGATE_CLUSTER_JOURNAL": str(journal.folder), "LD_PRELOAD": str(build_library(folder.links))}
    for cut in range(CUTS):
        server = folder.start("--dir", files.folder, **variables)
        client = folder.connect()
        check(f"the count after {cut} cuts", client.ask("INCR", "n").value, b"%d" % (cut + 1))
        if cut % 3:
            expect(client.ask("SAVE").value, b"OK")
        else:
            client.ask("BGSAVE")
            until("the save", lambda client=client: b"rdb_saves:1" in client.ask("INFO").value)
        kill(server)
        cut_power(files, journal)
    check("the journals that were set aside", [*journal.folder.glob("aside.*")], [])


def a_save_counts_although_the_journal_has_failed(folder: Folder) -> None:
    files = Disk(folder.links / "files")
    faults = folder.links / "faults.so"
    execute("cc", "-shared", "-fPIC", "-o", faults, ROOT / "tests/processes/disks.c")
    # The faults strike only below the folder `data`.
    variables = {
        "JUMPGATE_CLUSTER_JOURNAL": str(folder.data / "journal"),
        "LD_PRELOAD": f"{build_library(folder.links)} {faults}",
        "FAULTS": str(folder.links),
    }
    server = folder.start("--dir", files.folder, "--stop-writes-on-bgsave-error", "no", **variables)
    client = folder.connect()
    client.pipeline([["INCR", "n"], ["WAITAOF", 1, 0, 0]])
    (folder.links / "full").touch()
    expect([reply.value for reply in client.pipeline([["INCR", "n"], ["SAVE"]])], [b"2", b"OK"])
    kill(server)
    cut_power(files)
    (folder.links / "full").unlink()
    folder.start("--dir", files.folder, **variables, says="is newer than the journal")
    expect(folder.cli("get", "n"), (0, "2"))


if __name__ == "__main__":
    run_all(a_power_cut_takes_nothing_that_was_saved, a_save_counts_although_the_journal_has_failed)
