"""Memory cgroups of version 1 or 2, as children of the one that this process is in."""

import contextlib
import os
import pathlib
import time
from typing import NamedTuple


class NoCgroups(Exception):
    """This process can't make memory cgroups."""


class Usage(NamedTuple):
    """In bytes. Version 2 counts the buffers of sockets in `total`, and so against the limit. Version 1 doesn't."""

    anonymous: int = 0
    total: int = 0
    sockets: int = 0


def numbers(file):
    return {name: int(number) for name, number in map(str.split, file.read_text().splitlines())}


class Group:
    def __init__(self, folder):
        self.folder = folder

    def wrap(self, command):
        """The process enters before it runs the command, which therefore sees the limit from its start."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.folder / "cgroup.procs"), *command]

    def read(self, name):
        return int((self.folder / name).read_text())

    def write(self, name, value):
        (self.folder / name).write_text(str(value))

    def forbid_swap(self, name, value):
        if (self.folder / name).exists():
            self.write(name, value)
        elif len(pathlib.Path("/proc/swaps").read_text().splitlines()) > 1:
            raise NoCgroups("the machine has swap, and its cgroups can't limit that")


class GroupV1(Group):
    def limit(self, size):
        self.write("memory.limit_in_bytes", size)
        self.forbid_swap("memory.memsw.limit_in_bytes", size)
        # Sockets are counted only once they have a limit. This one is never reached.
        with contextlib.suppress(OSError):
            self.write("memory.kmem.tcp.limit_in_bytes", 1 << 40)

    def take_usage(self):
        """`total` is the peak since the last call."""
        total = self.read("memory.max_usage_in_bytes")
        self.write("memory.max_usage_in_bytes", 0)
        return Usage(numbers(self.folder / "memory.stat")["rss"], total, self.read("memory.kmem.tcp.usage_in_bytes"))

    def kills(self):
        return numbers(self.folder / "memory.oom_control")["oom_kill"]


class GroupV2(Group):
    def limit(self, size):
        self.write("memory.max", size)
        self.forbid_swap("memory.swap.max", 0)

    def take_usage(self):
        """`total` is the present one, because kernels before 6.12 can't reset its peak."""
        stat = numbers(self.folder / "memory.stat")
        return Usage(stat["anon"], self.read("memory.current"), stat["sock"])

    def kills(self):
        return numbers(self.folder / "memory.events")["oom_kill"]


def own_group():
    lines = [line.split(":", 2) for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines()]
    paths = {controller: path for _, controllers, path in lines for controller in controllers.split(",")}
    is_v1 = "memory" in paths
    own = pathlib.PurePath(paths.get("memory" if is_v1 else "", "none"))
    for mount in pathlib.Path("/proc/self/mountinfo").read_text().splitlines():
        words = mount.split()
        root, place, kind, options = words[3], words[4], words[words.index("-") + 1], words[-1].split(",")
        if (kind == "cgroup" and "memory" in options if is_v1 else kind == "cgroup2") and own.is_relative_to(root):
            return (GroupV1 if is_v1 else GroupV2)(place / pathlib.Path(own.relative_to(root)))
    raise NoCgroups("no memory cgroup is mounted")


def remove(folder):
    """A group stays busy for a moment after its last process has ended."""
    for _ in range(100):
        with contextlib.suppress(OSError):
            return folder.rmdir()
        time.sleep(0.05)
    folder.rmdir()


def make_child(parent, name, stack):
    child = type(parent)(parent.folder / f"jumpgate-drill-{os.getpid()}-{name}")
    child.folder.mkdir()
    stack.callback(remove, child.folder)
    return child


def hand_down_memory(own, stack):
    """In version 2, only a group without processes can limit its children. So this process steps into a child, too."""
    if "memory" in (own.folder / "cgroup.subtree_control").read_text().split():
        return
    if (own.folder / "cgroup.procs").read_text().split() != [str(os.getpid())]:
        raise NoCgroups(f"{own.folder} has other processes; start the drill with `systemd-run --scope -p Delegate=yes`")
    make_child(own, "clients", stack).write("cgroup.procs", os.getpid())
    stack.callback(own.write, "cgroup.procs", os.getpid())
    own.write("cgroup.subtree_control", "+memory")
    stack.callback(own.write, "cgroup.subtree_control", "-memory")


@contextlib.contextmanager
def limited_groups(names, size):
    """A group for each name, with `size` bytes and no swap. The caller ends their processes before it leaves."""
    with contextlib.ExitStack() as stack:
        try:
            own = own_group()
            if isinstance(own, GroupV2):
                hand_down_memory(own, stack)
            groups = {name: make_child(own, name, stack) for name in names}
            for group in groups.values():
                group.limit(size)
                group.take_usage()
        except OSError as error:
            raise NoCgroups(str(error)) from error
        yield groups
