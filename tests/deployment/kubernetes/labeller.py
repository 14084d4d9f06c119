"""Runs the labeller against a mock of a slow or overloaded API server.

    python3 -m tests.deployment.kubernetes.labeller JUMPGATE

It needs a mount namespace, for a pod's service account and the names of the pods. Without one it ends with 3.
"""

import contextlib
import json
import os
import select
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.harness.checks import Failure
from tests.harness.command_line import is_chosen
from tests.harness.waiting import until

PATIENCE_S = 60
IN_SERVICE, IS_PRIMARY = "jumpgate/in-primary-service", "jumpgate/primary"
UNSHARE = ["unshare", "--mount", *([] if os.getuid() == 0 else ["--map-root-user"])]
AS_POD = """mount -t tmpfs tmpfs /var/run && mkdir -p /var/run/secrets/kubernetes.io &&
    ln -s "$0" /var/run/secrets/kubernetes.io/serviceaccount && mount --bind "$0/hosts" /etc/hosts && exec "$@" """


class World:
    """What the mocks answer, and what they have seen. The labeller's pod is `a`."""

    def __init__(self, primary: str) -> None:
        self.primary, self.labels, self.log = primary, {}, None
        # Takes the labels of a PATCH, and returns the seconds that the admission webhook takes.
        self.webhook = lambda _: 0
        self.refusals = 0
        self.patches = []

    def until(self, what: str, has_happened: Callable[[], object]) -> None:
        try:
            until(what, has_happened, patience=PATIENCE_S)
        except Failure as failure:
            raise Failure(f"{failure}\n{self.log.read_text()}") from None


class Mock(BaseHTTPRequestHandler):
    """Answers as the API server, and as the nodes."""

    def do_GET(self) -> None:
        if "/pods/" in self.path:
            status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
            return self.answer(
                200, json.dumps({"metadata": {"labels": {IN_SERVICE: "true", IS_PRIMARY: "true"}}, "status": status})
            )
        location = {
            "partition": 0,
            "primary": self.server.world.primary,
            "in_sync": [],
            "learners": [],
            "owners": [],
            "lost": False,
        }
        return self.answer(200, json.dumps(location))

    def do_PATCH(self) -> None:
        world = self.server.world
        labels = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["metadata"]["labels"]
        world.patches.append((time.monotonic(), labels))
        if len(world.patches) <= world.refusals:
            self.answer(
                429, "Too many requests, please try again later.\n", {"Retry-After": "3", "Content-Type": "text/plain"}
            )
        # The API server drops the change of a client that hangs up.
        elif not select.select([self.connection], [], [], world.webhook(labels))[0]:
            world.labels = labels
            self.answer(200, "{}")

    def answer(self, status: int, body: str, headers: dict | None = None) -> None:
        self.send_response(status)
        for name, value in {"Content-Type": "application/json", "Content-Length": len(body), **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        pass


@contextlib.contextmanager
def labeller(world: World) -> Iterator[None]:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        account = Path(folder)
        new = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out ca.crt -subj /CN=api"
        )
        subprocess.run(
            [*new.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=account, check=True, capture_output=True
        )
        for name, text in {"token": "a-token", "namespace": "shop", "hosts": "127.0.0.1 a.nodes b.nodes\n"}.items():
            (account / name).write_text(text)
        api, nodes = (stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Mock)) for _ in range(2))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(account / "ca.crt", account / "key")
        api.socket = context.wrap_socket(api.socket, server_side=True)
        for server in (api, nodes):
            server.world = world
            threading.Thread(target=server.serve_forever, daemon=True).start()
            stack.callback(server.shutdown)
        variables = {
            "PATH": os.environ["PATH"],
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": str(api.server_port),
        }
        command = [sys.argv[1], "kubernetes", "label", "a", "--url", f"http://nodes:{nodes.server_port}"]
        world.log = account / "log"
        with world.log.open("w") as log:
            process = subprocess.Popen([*UNSHARE, "sh", "-c", AS_POD, account, *command], env=variables, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)
        yield


def a_slow_webhook_only_delays_the_labels() -> None:
    world = World("a")
    world.webhook = lambda labels: 4 if labels[IS_PRIMARY] == "true" else 0
    with labeller(world):
        world.until("the pod has the primary's label", lambda: world.labels.get(IS_PRIMARY) == "true")


def a_pod_stays_in_the_service_for_a_while_after_it_has_lost_the_primarys_label() -> None:
    world = World("a")
    with labeller(world):
        world.until("the pod has the primary's label", lambda: world.labels.get(IS_PRIMARY) == "true")
        world.webhook = lambda labels: 3 if labels[IN_SERVICE] == "true" else 0
        world.primary = "b"
        world.until("it steps aside", lambda: world.labels[IN_SERVICE] == "false")
        last = max(nth for nth, (_, labels) in enumerate(world.patches) if labels[IS_PRIMARY] == "true")
        aside_at = next(at for at, labels in world.patches if labels[IN_SERVICE] == "false")
        assert aside_at - world.patches[last + 1][0] >= 3 + 3, world.patches


def a_step_aside_is_given_up_when_its_reason_has_gone() -> None:
    world = World("b")
    world.webhook = lambda labels: 30 if labels[IN_SERVICE] == "false" else 0
    with labeller(world):
        world.until(
            "it begins to step aside", lambda: any(labels[IN_SERVICE] == "false" for _, labels in world.patches)
        )
        world.primary = "a"
        world.until("the pod has the primary's label", lambda: world.labels[IS_PRIMARY] == "true")
        assert "out of the Service" not in world.log.read_text(), world.log.read_text()


def an_overloaded_server_gets_the_pause_that_it_asks_for() -> None:
    world = World("a")
    world.refusals = 1
    with labeller(world):
        world.until("the labels are written", lambda: world.labels)
        assert world.patches[1][0] - world.patches[0][0] >= 3, world.patches
        assert "may be wrong" not in world.log.read_text(), world.log.read_text()


if __name__ == "__main__":
    if subprocess.run([*UNSHARE, "true"], check=False).returncode != 0:
        sys.exit(3)
    for test in (
        a_slow_webhook_only_delays_the_labels,
        a_pod_stays_in_the_service_for_a_while_after_it_has_lost_the_primarys_label,
        a_step_aside_is_given_up_when_its_reason_has_gone,
        an_overloaded_server_gets_the_pause_that_it_asks_for,
    ):
        if is_chosen(test.__name__):
            test()
            print(f"ok: {test.__name__}", flush=True)
