"""Runs the snippets of docs/guides/client-recipes.md and docs/operating/proxies.md, with a password and TLS.

    python3 -m tests.deployment.recipes PROGRAM [CASE...]

Each case gets the three nodes of docs/operating/production.md. Its client stores and reads a word, or has a job return
it. Then the primary's node is killed, and the same client does so again. A recipe without a case must say "untested".

It needs root for its namespaces, a Python 3.11 with the libraries of tests/redis/requirements.txt, and the
programs redis-cli, sidekiq, haproxy and nginx.
"""

import contextlib
import os
import pathlib
import ssl
import subprocess
import sys
import tempfile
import urllib.request

from tests.deployment.recipes.pages import PRODUCTION, RECIPES
from tests.deployment.recipes.snippets import PROXY, Case, cases, check_marks
from tests.harness.cluster import Cluster
from tests.harness.network import restart_in_namespaces
from tests.harness.processes import exit_at_signals, kill_group

HOSTS = f"127.0.0.1 n1 localhost\n127.0.0.2 n2\n127.0.0.3 n3\n127.0.0.9 {PROXY}\n"


class Nodes(Cluster):
    def settings(self, *options: str) -> str:
        return pathlib.Path("cluster.toml").read_text().replace("/var/lib/jumpgate", str(self.work / "journal"))

    def url(self, node: int) -> str:
        return f"https://n{node}:7501"


def set_up(program: str) -> None:
    """Makes the hosts, the configuration, the certificates and the tokens in the current folder."""
    pathlib.Path("hosts").write_text(HOSTS)
    subprocess.run(["sh", "-ec", "ip link set lo up; mount --bind hosts /etc/hosts"], check=True)
    settings, secrets, *_ = PRODUCTION.blocks("Set up three servers")
    settings = settings.replace("10.0.0.", "n").replace("/etc/jumpgate", os.getcwd())
    assert RECIPES.code("Client recipes").splitlines()[-1] in settings, "the pages differ in the patience"
    pathlib.Path("cluster.toml").write_text(f'{settings}\n[gateway]\nhosts = ["{PROXY}"]\n')
    script = f"""jumpgate() {{ "$0" "$@"; }}; HOME=$PWD
        {secrets}
        cp certificates/authority.pem .
        cp certificates/gateway.key store.key
        cat certificates/gateway.pem store.key > store.pem"""
    subprocess.run(["bash", "-ec", script, program], check=True)
    trust = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile="authority.pem"))
    urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({}), trust))


def primary() -> int:
    command = "redis-cli --tls --cacert authority.pem -h n1 -p 26379 sentinel get-master-addr-by-name mymaster"
    host, _port = subprocess.check_output(command.split(), text=True).split()
    return int(host.removeprefix("n"))


def run(program: str, case: Case, folder: pathlib.Path) -> bool:
    for name, text in case.files.items():
        pathlib.Path(name).write_text(text)
    with contextlib.ExitStack() as stack:
        log = stack.enter_context(open(folder / "client.log", "ab"))
        nodes = stack.enter_context(Nodes(program, folder, variables=case.variables))
        if case.service:
            # As a service manager does, because a worker may exit when its node fails.
            loop = f"while true; do {case.service}; sleep 1; done"
            service = subprocess.Popen(["sh", "-c", loop], stdout=log, stderr=log, start_new_session=True)
            stack.callback(kill_group, service)
        command = ["timeout", "300", *case.client]
        client = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, start_new_session=True
        )
        stack.callback(kill_group, client)

        def echoes(word: str) -> bool:
            assert client.stdin and client.stdout
            print(word, file=client.stdin, flush=True)
            return f"{word}\n" in client.stdout

        if not echoes("before"):
            return False
        nodes.kill(primary())
        return echoes("after")


def main(program: str, *chosen: str) -> None:
    restart_in_namespaces("--net", "--mount")
    exit_at_signals()
    program = os.path.abspath(program)
    failed = 0
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        set_up(program)
        known = cases(pathlib.Path("app.token").read_text().strip())
        check_marks(set(known))
        for name in chosen or known:
            folder = pathlib.Path(tempfile.mkdtemp(dir=work))
            if run(program, known[name], folder):
                print(f"ok: {name}", flush=True)
            else:
                failed += 1
                print(f"FAILED: {name}\n{(folder / 'client.log').read_text()[-3000:]}", flush=True)
    print(f"{len(chosen or known) - failed} passed, {failed} failed")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main(*sys.argv[1:])
