"""What a power cut leaves of a node's folder. It goes by the record of syncs.c, not by the node's word."""

import contextlib
import os
import pathlib
import random

from tests.harness.processes import execute

SECTOR = 512


def build_library(work: pathlib.Path) -> pathlib.Path:
    library = work / "syncs.so"
    execute("cc", "-shared", "-fPIC", "-O1", "-Wall", "-o", library, pathlib.Path(__file__).with_name("syncs.c"))
    return library


class Disk:
    """What is unsynced stays so if only the process dies: a later power cut can still take it."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder, self.record, self.deleted = folder, folder.with_suffix(".syncs"), folder.with_suffix(".deleted")
        folder.mkdir(mode=0o700)
        self.deleted.mkdir()
        self.record.touch()
        # What is safe: the inode of each name, and the bytes of each inode.
        self.names, self.synced = {}, {}
        self.syncs = 0
        self.allowed_aside = set()

    def allow_setting_aside(self) -> None:
        """The node may set aside the files that it has now."""
        self.allowed_aside |= {f"{name}.aside" for name in self.sizes()}

    def sizes(self) -> dict[str, int]:
        """Of each file but the promise, and those that are rightly set aside. The node may be running."""
        sizes = {}
        for file in self.folder.iterdir():
            with contextlib.suppress(FileNotFoundError):
                if file.suffix != ".promise" and file.name not in self.allowed_aside:
                    sizes[file.name] = file.stat().st_size
        return sizes

    def read_record(self, until: float) -> None:
        """After a kill. Syncs that returned later than `until` don't count."""
        # The kill may have torn the last line. That sync hasn't returned.
        for kind, seconds, *words in map(str.split, self.record.read_text().split("\n")[:-1]):
            self.syncs += 1
            if float(seconds) > until:
                continue
            if kind == "folder":
                self.names = dict(zip(words[1::2], map(int, words[::2]), strict=False))
            else:
                self.synced[int(words[0])] = int(words[1])
        self.record.write_text("")
        for file in self.deleted.iterdir():
            if int(file.name) not in self.names.values():
                self.synced.pop(int(file.name), None)
                file.unlink()

    def lose_power(self) -> list[tuple[str, str]]:
        """Returns what it has done, as pairs of a kind and the details."""
        done = []
        for file in sorted(self.folder.iterdir()):
            # Mostly, because a name may reach the disk without a sync. A file that is set aside stays as evidence.
            if self.names.get(file.name) != file.stat().st_ino and file.suffix != ".aside" and random.random() < 0.7:
                file.unlink()
                done.append(("removed", file.name))
        for name, inode in self.names.items():
            if (file := self.deleted / str(inode)).exists():
                if random.random() < 0.5 and not (self.folder / name).exists():
                    file.rename(self.folder / name)
                    done.append(("brought back", name))
                else:
                    file.unlink()
        for file in sorted(self.folder.iterdir()):
            status = file.stat()
            if (synced := self.synced.get(status.st_ino, 0)) < status.st_size:
                kind, where = random.choice((cut, zero))(file, synced, status.st_size)
                done.append((kind, f"{file.name}, of whose {status.st_size} bytes {synced} were synced, at {where}"))
        left = {file.name: file.stat() for file in self.folder.iterdir()}
        self.names = {name: status.st_ino for name, status in left.items()}
        self.synced = {status.st_ino: status.st_size for status in left.values()}
        return done


def cut(file: pathlib.Path, synced: int, size: int) -> tuple[str, int]:
    end = random.choice((synced, random.randrange(synced, size)))
    os.truncate(file, end)
    return "cut", end


def zero(file: pathlib.Path, synced: int, size: int) -> tuple[str, list[int]]:
    """A disk writes sectors in any order, so sound ones may follow a hole."""
    sectors = range(synced // SECTOR * SECTOR, size, SECTOR)
    holes = sorted(random.sample(sectors, min(len(sectors), random.choice((1, 3, 30)))))
    with open(file, "r+b") as opened:
        for hole in holes:
            start = opened.seek(max(hole, synced))
            opened.write(bytes(min(hole + SECTOR, size) - start))
    return "zeroed", holes
