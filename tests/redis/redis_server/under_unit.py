"""Runs a command under the filters of system calls that systemd makes of a unit, and without capabilities.

python3 -m tests.redis.redis_server.under_unit UNIT_FILE COMMAND...

It needs libseccomp, and systemd-analyze for the groups of calls.
"""

import ctypes
import errno
import mmap
import os
import pathlib
import socket
import subprocess
import sys

ALLOW = 0x7FFF0000
KILL_PROCESS = 0x80000000
FAIL_WITH = 0x00050000
IS_EQUAL = 4
HAS_BITS = 7
PR_CAPBSET_DROP = 24
CAPABILITIES = 64
ADDRESS_FAMILIES = 46

seccomp = ctypes.CDLL("libseccomp.so.2")
seccomp.seccomp_init.restype = ctypes.c_void_p


class Comparison(ctypes.Structure):
    _fields_ = (("argument", ctypes.c_uint), ("how", ctypes.c_int), ("a", ctypes.c_uint64), ("b", ctypes.c_uint64))


def read_groups() -> dict[str, list[str]]:
    groups = {}
    listed = subprocess.check_output(["systemd-analyze", "syscall-filter"], text=True, stderr=subprocess.DEVNULL)
    for block in listed.split("\n\n"):
        words = [line.strip() for line in block.splitlines() if line.strip() and not line.strip().startswith("#")]
        if words:
            groups[words[0]] = words[1:]
    return groups


def calls_of(names: list[str], groups: dict[str, list[str]]) -> set[str]:
    return set().union(*(calls_of(groups[name], groups) if name.startswith("@") else {name} for name in names))


def load(otherwise: int, rules: list[tuple[int, str, list[Comparison]]]) -> None:
    context = ctypes.c_void_p(seccomp.seccomp_init(ctypes.c_uint32(otherwise)))
    for action, call, comparisons in rules:
        # A negative number is a call of another architecture.
        if (number := seccomp.seccomp_syscall_resolve_name(call.encode())) >= 0:
            array = (Comparison * len(comparisons))(*comparisons)
            if seccomp.seccomp_rule_add_array(context, ctypes.c_uint32(action), number, len(array), array):
                sys.exit(f"the rule for {call} is refused")
    if seccomp.seccomp_load(context):
        sys.exit("the filter is refused")


def main() -> None:
    unit, *command = sys.argv[1:]
    settings = [line.partition("=")[::2] for line in pathlib.Path(unit).read_text().splitlines()]
    groups = read_groups()
    allowed = calls_of(["@default"], groups)
    refusals = []
    for name, value in settings:
        if name == "SystemCallFilter":
            named = calls_of(value.removeprefix("~").split(), groups)
            allowed = allowed - named if value.startswith("~") else allowed | named
        elif name == "RestrictAddressFamilies":
            others = set(range(ADDRESS_FAMILIES)) - {getattr(socket, family) for family in value.split()}
            refusals += [(FAIL_WITH | errno.EAFNOSUPPORT, "socket", [Comparison(0, IS_EQUAL, n)]) for n in others]
        elif name == "MemoryDenyWriteExecute":
            for call, bits in (("mmap", mmap.PROT_WRITE | mmap.PROT_EXEC), ("mprotect", mmap.PROT_EXEC)):
                refusals.append((FAIL_WITH | errno.EPERM, call, [Comparison(2, HAS_BITS, bits, bits)]))
    for capability in range(CAPABILITIES):
        ctypes.CDLL(None).prctl(PR_CAPBSET_DROP, capability, 0, 0, 0)
    load(ALLOW, refusals)
    load(KILL_PROCESS, [(ALLOW, call, []) for call in allowed])
    os.execv(command[0], command)


if __name__ == "__main__":
    main()
