"""Memory cgroups of version 1 or 2, as children of the one that this process is in."""

import abc
import contextlib
import os
import pathlib
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple


class NoCgroups(Exception):
    """This process can't make memory cgroups."""


class Usage(NamedTuple):
    """In bytes. Version 2 counts the buffers of sockets in `total`, and so against the limit. Version 1 doesn't."""

    anonymous: int = 0
    total: int = 0
    sockets: int = 0


class Group(abc.ABC):
    """A memory cgroup of either version."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder

    @abc.abstractmethod
    def limit(self, size: int) -> None:
        """Allows its processes `size` bytes, and no swap."""

    @abc.abstractmethod
    def take_usage(self) -> Usage:
        """What its processes use."""

    @abc.abstractmethod
    def kills(self) -> int:
        """How many of its processes the kernel has killed for lack of memory."""

    def wrap(self, command: Sequence[str]) -> list[str]:
        """A command that enters the group and then runs `command`, which therefore sees the limit from its start."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.folder / "cgroup.procs"), *command]

    def read(self, name: str) -> int:
        """The number in one of the group's files."""
        return int((self.folder / name).read_text())

    def read_table(self, name: str) -> dict[str, int]:
        """The numbers of a file that has a name and a number on each line."""
        return {key: int(number) for key, number in map(str.split, (self.folder / name).read_text().splitlines())}

    def write(self, name: str, value: object) -> None:
        """Sets one of the group's files."""
        (self.folder / name).write_text(str(value))

    def forbid_swap(self, name: str, value: int) -> None:
        """Sets the file that limits swap. A machine without swap needs no such file."""
        if (self.folder / name).exists():
            self.write(name, value)
        elif len(pathlib.Path("/proc/swaps").read_text().splitlines()) > 1:
            raise NoCgroups("the machine has swap, and its cgroups can't limit that")


class GroupV1(Group):
    """A cgroup of version 1."""

    def limit(self, size: int) -> None:
        self.write("memory.limit_in_bytes", size)
        self.forbid_swap("memory.memsw.limit_in_bytes", size)
        # Sockets are counted only once they have a limit. This one is never reached.
        with contextlib.suppress(OSError):
            self.write("memory.kmem.tcp.limit_in_bytes", 1 << 40)

    def take_usage(self) -> Usage:
        """`total` is the peak since the last call."""
        total = self.read("memory.max_usage_in_bytes")
        self.write("memory.max_usage_in_bytes", 0)
        return Usage(self.read_table("memory.stat")["rss"], total, self.read("memory.kmem.tcp.usage_in_bytes"))

    def kills(self) -> int:
        return self.read_table("memory.oom_control")["oom_kill"]


class GroupV2(Group):
    """A cgroup of version 2."""

    def limit(self, size: int) -> None:
        self.write("memory.max", size)
        self.forbid_swap("memory.swap.max", 0)

    def take_usage(self) -> Usage:
        """`total` is the present one, because kernels before 6.12 can't reset its peak."""
        stat = self.read_table("memory.stat")
        return Usage(stat["anon"], self.read("memory.current"), stat["sock"])

    def kills(self) -> int:
        return self.read_table("memory.events")["oom_kill"]


@contextlib.contextmanager
def limited_groups(nodes: Iterable[int], size: int) -> Iterator[dict[int, Group]]:
    """A group for each node, with `size` bytes and no swap. The caller ends their processes before it leaves."""
    with contextlib.ExitStack() as stack:
        try:
            own = own_group()
            if isinstance(own, GroupV2):
                delegate_memory(own, stack)
            groups = {node: make_child(own, str(node), stack) for node in nodes}
            for group in groups.values():
                group.limit(size)
                group.take_usage()
        except OSError as error:
            raise NoCgroups(str(error)) from error
        yield groups


def own_group() -> Group:
    """The group that this process is in."""
    lines = [line.split(":", 2) for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines()]
    paths = {controller: path for _, controllers, path in lines for controller in controllers.split(",")}
    is_v1 = "memory" in paths
    own = pathlib.PurePath(paths.get("memory" if is_v1 else "", "none"))
    for mount in pathlib.Path("/proc/self/mountinfo").read_text().splitlines():
        words = mount.split()
        root, mount_point, kind, options = words[3], words[4], words[words.index("-") + 1], words[-1].split(",")
        if (kind == "cgroup" and "memory" in options if is_v1 else kind == "cgroup2") and own.is_relative_to(root):
            folder = pathlib.Path(mount_point, own.relative_to(root))
            return GroupV1(folder) if is_v1 else GroupV2(folder)
    raise NoCgroups("no memory cgroup is mounted")


def delegate_memory(own: Group, stack: contextlib.ExitStack) -> None:
    """In version 2, only a group without processes can limit its children. So this process steps into a child, too."""
    if "memory" in (own.folder / "cgroup.subtree_control").read_text().split():
        return
    if (own.folder / "cgroup.procs").read_text().split() != [str(os.getpid())]:
        raise NoCgroups(f"{own.folder} has other processes; start the drill with `systemd-run --scope -p Delegate=yes`")
    make_child(own, "clients", stack).write("cgroup.procs", os.getpid())
    stack.callback(own.write, "cgroup.procs", os.getpid())
    own.write("cgroup.subtree_control", "+memory")
    stack.callback(own.write, "cgroup.subtree_control", "-memory")


def make_child(parent: Group, name: str, stack: contextlib.ExitStack) -> Group:
    """A group below `parent`, which `stack` removes."""
    child = type(parent)(parent.folder / f"jumpgate-drill-{os.getpid()}-{name}")
    child.folder.mkdir()
    stack.callback(remove, child.folder)
    return child


def remove(folder: pathlib.Path) -> None:
    """Removes a group. It stays busy for a moment after its last process has ended."""
    for _ in range(100):
        with contextlib.suppress(OSError):
            folder.rmdir()
            return
        time.sleep(0.05)
    folder.rmdir()
