"""Networks that lose packets: a firewall on loopback, and hosts on a bridge. Both need root, for namespaces."""

import contextlib
import ctypes
import os
import subprocess
import sys
from collections.abc import Iterator

from tests.harness.checks import Failure
from tests.harness.processes import execute

CLONE_NEWNET = 0x40000000
TABLE = "inet jumpgate_drill"
# It is set in the environment of a program that has started again in namespaces.
HAS_NAMESPACES = "DRILL_HAS_NAMESPACES"
HOSTS = (1, 2, 3)
# The number in the address of the caller, whose namespace has the bridge and the clients.
CLIENTS = 100


def isolate() -> str | None:
    """Moves this process into a new network namespace if it can. Returns why it can't have a firewall, if so."""
    try:
        # A child tries first, because there is no way back from a namespace without loopback.
        execute("unshare", "-n", "ip", "link", "set", "lo", "up")
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "no network namespace")
        execute("ip", "link", "set", "lo", "up")
        with dropped_input([1]):
            return None
    except (Failure, OSError) as error:
        return str(error).splitlines()[-1]


def restart_in_namespaces(*options: str) -> None:
    """Starts this program again under `unshare` with these options, and returns only there."""
    if HAS_NAMESPACES not in os.environ:
        command = ["unshare", *options, sys.executable, *sys.orig_argv[1:]]
        os.execvpe("unshare", command, {**os.environ, HAS_NAMESPACES: "1"})


@contextlib.contextmanager
def dropped_input(ports: list[int]) -> Iterator[None]:
    """Drops what is sent to these ports. Use it only if `isolate` has succeeded."""
    listed = ", ".join(map(str, ports))
    rules = f"udp dport {{ {listed} }} drop; tcp dport {{ {listed} }} drop;"
    execute("nft", f"table {TABLE} {{ chain input {{ type filter hook input priority 0; {rules} }}; }}")
    try:
        yield
    finally:
        execute("nft", f"delete table {TABLE}")


class Network:
    """The `HOSTS` on a bridge. Each is a network namespace that ends with this process.

    The caller must have a network namespace of its own, and runs the clients there.
    """

    def __init__(self) -> None:
        # A namespace lasts as long as a process is in it.
        self.holders: dict[int, subprocess.Popen[bytes]] = {}
        self.ip(CLIENTS, "link set lo up", "link add hosts type bridge")
        self.ip(CLIENTS, f"address add {address(CLIENTS)}/24 dev hosts", "link set hosts up")
        for host in HOSTS:
            command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
            holder = self.holders[host] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            assert holder.stdout
            holder.stdout.readline()
            self.ip(CLIENTS, f"link add h{host} type veth peer name eth0 netns {holder.pid}")
            self.ip(CLIENTS, f"link set h{host} master hosts up")
            self.ip(host, "link set lo up", f"address add {address(host)}/24 dev eth0", "link set eth0 up")

    def on(self, host: int) -> list[str]:
        """The words before a command that is to run on `host`."""
        return [] if host == CLIENTS else ["nsenter", "--net", "--target", str(self.holders[host].pid)]

    def ip(self, host: int, *commands: str) -> None:
        """Runs commands of the program `ip` on `host`."""
        subprocess.run([*self.on(host), "ip", "-batch", "-"], input="\n".join(commands).encode(), check=True)

    def cut(self, host: int, is_cut: bool) -> None:
        """Packets between `host` and the other hosts vanish. Clients still reach all."""
        for other in set(HOSTS) - {host}:
            self.lose(host, other, is_cut)
            self.lose(other, host, is_cut)

    def silence(self, host: int, is_silent: bool) -> None:
        """All packets from and to `host` vanish, also those of clients."""
        self.cut(host, is_silent)
        self.lose(CLIENTS, host, is_silent)
        self.lose(host, CLIENTS, is_silent)

    def lose(self, sender: int, receiver: int, is_lost: bool) -> None:
        """Packets in one direction vanish. No error tells the sender, as one would if the link were down."""
        if is_lost:
            device = "hosts" if sender == CLIENTS else "eth0"
            nowhere = "lladdr 02:00:00:00:00:00 nud permanent"
            self.ip(sender, f"neighbour replace {address(receiver)} dev {device} {nowhere}")
        else:
            self.ip(sender, f"neighbour flush to {address(receiver)} nud all")


def address(host: int) -> str:
    """The IP address of a host in a `Network`."""
    return f"10.77.0.{host}"
