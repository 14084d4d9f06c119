"""A network namespace for the drill, and a firewall in it."""

import contextlib
import ctypes
from collections.abc import Iterator

from harness.tools import Failure, execute

CLONE_NEWNET = 0x40000000
TABLE = "inet recovery_drill"


def isolate() -> str | None:
    """Moves this process into a new namespace. Returns why it can't have a firewall, if so."""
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
