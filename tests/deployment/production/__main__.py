"""Types the commands of docs/operating/production.md on three Debian servers with systemd, and then restores a backup.

    python3 -m tests.deployment.production PACKAGE.deb RELEASED

Then three servers with the package of 0.7.0 are upgraded, rebooted and taken back. RELEASED is the program of 9c1e87f8.
The servers are containers on a network without a way out. It needs root, Docker and debootstrap.
"""

import contextlib
import re
import subprocess
import sys
import tempfile
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.harness.processes import ROOT

NAME, SERVERS = "jumpgate-production", (1, 2, 3)
RELEASED_COMMIT = "9c1e87f8"
# Each step of the upgrade adds so many keys to the main key space, and to database 0.
KEYS = 200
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


def share_configuration() -> None:
    for server in SERVERS[1:]:
        docker("cp", "-", f"{NAME}-{server}:/etc", input=docker("cp", f"{NAME}-1:/etc/jumpgate", "-"))


def follow_the_page(package: str) -> None:
    install, configuration, secrets, start, look, back_up, restart = blocks("production.md")
    with contextlib.ExitStack() as stack:
        start_servers(stack)
        for server in SERVERS:
            until(server, "test -d /run/systemd/system")
            docker("cp", package, f"{NAME}-{server}:/root/")
            on(server, install)
        on(1, f"cat > cluster.toml <<'END'\n{configuration}END\n{secrets}")
        share_configuration()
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


def released_package(program: str, folder: str) -> Path:
    """Packs `program` with the unit and the scripts of its release."""
    files = subprocess.check_output(["git", "-C", ROOT, "archive", RELEASED_COMMIT])
    subprocess.run(["tar", "-x", "-C", folder], input=files, check=True)
    subprocess.run(["bash", f"{folder}/deploy/package.sh", program], check=True, stdout=subprocess.DEVNULL)
    [package] = Path(folder, "target/packages").glob("*.deb")
    return package


def restart_all_at_once() -> None:
    # Nodes have to stop within two seconds of each other, and `docker exec` may take longer.
    script = f"while [ $(date +%s) -lt {int(time.time()) + 5} ]; do sleep 0.05; done; systemctl restart jumpgate"
    with ThreadPoolExecutor(len(SERVERS)) as pool:
        list(pool.map(lambda server: on(server, script), SERVERS))


def reboot_all() -> None:
    """At this signal systemd stops all services, and halts. A container starts with an empty /dev/shm."""
    containers = [f"{NAME}-{server}" for server in SERVERS]
    for server in SERVERS:
        on(server, "touch /dev/shm/before-the-reboot")
    docker("kill", "--signal", "RTMIN+3", *containers)
    docker("wait", *containers, timeout=300)
    docker("start", *containers)
    for server in SERVERS:
        on(server, "test ! -e /dev/shm/before-the-reboot")


class Keys:
    """Those that the steps so far have written."""

    CURL = "curl -sS --retry 5 --cacert certificates/authority.pem --oauth2-bearer $(cat app.token)"

    def __init__(self) -> None:
        self.steps = 0

    def urls(self, step: int) -> str:
        return f"'https://10.0.0.1:7501/v1/{{kv,db/0/kv}}/step{step}-[1-{KEYS}]'"

    def check_and_add(self, what: str, version: str) -> None:
        """All nodes have to run `version`, with all keys."""
        for server in SERVERS:
            until(server, f"curl -fs --cacert certificates/authority.pem https://10.0.0.{server}:7501/readyz/copies")
            assert f'version="{version}"' in on(server, f"{self.CURL} https://10.0.0.{server}:7501/metrics")
        for step in range(self.steps):
            found = on(1, f"{self.CURL} -w '\\n' {self.urls(step)}").splitlines().count(f"value{step}")
            assert found == 2 * KEYS, f"after {what}, {found} of the {2 * KEYS} keys of step {step} remain"
        print(f"ok: {what}, with all {2 * KEYS * self.steps} keys")
        on(1, f"{self.CURL} -f --fail-early -X PUT --data-binary value{self.steps} {self.urls(self.steps)}")
        self.steps += 1


def upgrade_and_go_back(package: str, released_program: str) -> None:
    _, configuration, secrets, start, _, _, restart = blocks("production.md")

    def install(name: str) -> str:
        for server in SERVERS:
            on(server, f"dpkg -i /root/{name}.deb")
        return on(1, "jumpgate --version").split()[1]

    def restart_in_turn() -> None:
        for server in SERVERS:
            on(server, restart.replace("10.0.0.1", f"10.0.0.{server}"))

    with contextlib.ExitStack() as stack:
        released = released_package(released_program, stack.enter_context(tempfile.TemporaryDirectory()))
        start_servers(stack)
        for server in SERVERS:
            until(server, "test -d /run/systemd/system")
            docker("cp", released, f"{NAME}-{server}:/root/released.deb")
            docker("cp", package, f"{NAME}-{server}:/root/new.deb")
        version = install("released")
        without_journal = re.sub(r"(?m)^journal = .*\n", "", configuration)
        on(1, f"cat > cluster.toml <<'END'\n{without_journal}END\n{secrets}\ncp ~/app.token .")
        share_configuration()
        for server in SERVERS:
            on(server, start.replace("=n1", f"=n{server}"))
        keys = Keys()
        keys.check_and_add("the start of 0.7.0", version)

        for setup, journal in (("the unit's defaults", ""), ("the journal", "/var/lib/jumpgate")):
            for server in SERVERS:
                on(server, f"echo JUMPGATE_CLUSTER_JOURNAL={journal} >> node")
            for how, restart_nodes in (("in turn", restart_in_turn), ("at once", restart_all_at_once)):
                version = install("new")
                restart_nodes()
                keys.check_and_add(f"an upgrade {how}, with {setup}", version)
                reboot_all()
                keys.check_and_add("a reboot of all servers", version)
                version = install("released")
                restart_nodes()
                keys.check_and_add(f"the way back {how}", version)


def main(package: str, released_program: str) -> None:
    follow_the_page(package)
    upgrade_and_go_back(package, released_program)


if __name__ == "__main__":
    main(*sys.argv[1:])
