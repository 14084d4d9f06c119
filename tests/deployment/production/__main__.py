"""Types the commands of docs/operating/production.md on three Debian servers with systemd, and then restores a backup.

    python3 -m tests.deployment.production PACKAGE.deb

The servers are containers on a network without a way out. It needs root, Docker and debootstrap.
"""

import contextlib
import re
import subprocess
import sys
import textwrap
import time
from typing import Any

from tests.harness.processes import ROOT

NAME, SERVERS = "jumpgate-production", (1, 2, 3)
# systemd needs to write to the container's own cgroups, and to make mount namespaces.
SYSTEMD = ["--cap-add", "SYS_ADMIN", "--security-opt", "apparmor=unconfined", "--cgroupns", "private"]
SYSTEMD += ["--tmpfs", "/run", "--tmpfs", "/run/lock", "-e", "container=docker"]
BOOT = (
    "for it in $(awk '$2 ~ /^.sys.fs.cgroup/ {print $2}' /proc/mounts); do mount -o remount,bind,rw $it; done; "
    "exec /lib/systemd/systemd"
)


def docker(*words: object, **options: Any) -> bytes:
    return subprocess.run(["docker", *map(str, words)], check=True, stdout=subprocess.PIPE, **options).stdout


def on(server: int, script: str, fails: bool = False) -> str:
    """The output of a script that root types in /etc/jumpgate."""
    command = [
        "docker",
        "exec",
        "-i",
        "-e",
        "HOME=/root",
        f"{NAME}-{server}",
        "bash",
        "-ec",
        f"cd /etc/jumpgate 2>/dev/null || cd; {script}",
    ]
    ended = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
        check=False,
    )
    assert (ended.returncode != 0) == fails, f"{script} ended with {ended.returncode}:\n{ended.stdout}"
    return ended.stdout


def until(server: int, script: str) -> None:
    on(server, f"for _ in $(seq 60); do ({script}) && exit; sleep 1; done; journalctl -u jumpgate -n 20; exit 1")


def blocks(page: str) -> list[str]:
    text = (ROOT / "docs/operating" / page).read_text()
    return [textwrap.dedent(block).replace("sudo ", "") for block in re.findall(r"```\w+\n(.*?) *```", text, re.DOTALL)]


def start_servers(stack: contextlib.ExitStack) -> None:
    if not docker("images", "-q", NAME):
        folder = ROOT / "target/debian-server"
        subprocess.run(
            ["debootstrap", "--variant=minbase", "--include=systemd,curl,redis-tools", "bookworm", folder],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        docker("import", "-", NAME, input=subprocess.check_output(["tar", "-C", folder, "-c", "."]))
    docker("network", "create", "--internal", "--subnet", "10.0.0.0/24", "--gateway", "10.0.0.254", NAME)
    stack.callback(docker, "network", "rm", NAME)
    for server in SERVERS:
        docker(
            "run",
            "-d",
            "--name",
            f"{NAME}-{server}",
            "--network",
            NAME,
            "--ip",
            f"10.0.0.{server}",
            *SYSTEMD,
            NAME,
            "sh",
            "-c",
            BOOT,
        )
        stack.callback(docker, "rm", "-f", f"{NAME}-{server}")


def main(package: str) -> None:
    install, configuration, secrets, start, look, back_up, restart = blocks("production.md")
    with contextlib.ExitStack() as stack:
        start_servers(stack)
        for server in SERVERS:
            until(server, "test -d /run/systemd/system")
            docker("cp", package, f"{NAME}-{server}:/root/")
            on(server, install)
        on(1, f"cat > cluster.toml <<'END'\n{configuration}END\n{secrets}")
        for server in SERVERS[1:]:
            docker("cp", "-", f"{NAME}-{server}:/etc", input=docker("cp", f"{NAME}-1:/etc/jumpgate", "-"))
        forgetful = start.replace(" certificates/*.key", "").partition("systemctl")[0]
        assert "gateway.key can't be used" in on(1, forgetful, fails=True)
        assert "4GB" in on(1, "echo JUMPGATE_LIMITS_MEMORY=4GB >> node; jumpgate check", fails=True)
        assert "DOES NOT FIT" in on(1, "echo JUMPGATE_LIMITS_MEMORY=8GiB > node; jumpgate check", fails=True)
        assert "/dev/shm/jumpgate" in on(1, "echo > node; mkdir -m 700 /dev/shm/jumpgate; jumpgate check", fails=True)
        assert "ReadWritePaths=/srv" in on(
            1, "rmdir /dev/shm/jumpgate; JUMPGATE_CLUSTER_JOURNAL=/srv jumpgate check", fails=True
        )
        for server in SERVERS:
            on(server, start.replace("=n1", f"=n{server}"))
        time.sleep(5)
        said = on(1, look)
        assert "all full" in said and "journal: every write" in said and said.endswith("PONG\n"), said
        print("ok: three servers with TLS, passwords and journals")

        as_operator = "".join(line for line in look.splitlines(True) if line.startswith("export"))
        on(1, f"{as_operator} jumpgate put greeting hello --db 3\n{back_up}")
        for server in SERVERS:
            on(server, restart.replace("10.0.0.1", f"10.0.0.{server}"))
        docker("kill", *(f"{NAME}-{server}" for server in SERVERS))
        docker("start", f"{NAME}-1", f"{NAME}-2")
        until(1, f"{as_operator} jumpgate get greeting --db 3")
        print("ok: restarts, and the death of all servers")

        on(1, f"{as_operator} jumpgate delete greeting --db 3")
        on(1, f"{blocks('restoring.md')[0]} jumpgate import /var/lib/jumpgate-backups/*.backup --merge --db 3")
        assert on(1, f"{as_operator} jumpgate get greeting --db 3") == "hello"
        print("ok: a backup of the timer's service, and its restore")

        on(2, "mv tokens away; systemctl restart jumpgate; sleep 3; mv away tokens")
        on(2, restart.partition("\n")[2].replace("10.0.0.1", "10.0.0.2"))
        print("ok: a start that was refused is tried again")


if __name__ == "__main__":
    main(*sys.argv[1:])
