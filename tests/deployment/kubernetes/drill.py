"""The steps of run.sh, inside the cluster of cluster.sh. Each part has a namespace.

python3 -m tests.deployment.kubernetes.drill [PART...]

install    the defaults want three machines; on one, the commands of the notes work, clients need the password, and
           the data outlasts a stop of all pods
life       under a queue, and as an arbitrary user: an upgrade from the released chart and back, volumes, the journal,
           scaling both ways and by a rollback, a drain, the death of all pods, and a backup with its restore
tls        scaling with TLS; without a leader, no pod goes
settings   an upgrade with a wrong setting fails and changes nothing; all pods keep the class Guaranteed; client
           certificates are turned on, and the probes, the labellers, the backups and the jobs go on
outage     an upgrade lets pods start that had no machine, while the cluster has no quorum
down       an upgrade that begins while one pod is down loses no job, with volumes and without
template   syncs as by Argo CD, with `helm template`, keep the generated secrets
manifest   a cluster of the released deploy/kubernetes.yaml takes today's
zones      a cluster of RELEASED takes the zones of its machines; a pod that moves, a machine without a zone, and a
           Kubernetes that doesn't answer
primary    new connections through the primary's service, while the primary is changed, deleted, killed and frozen, and
           while labellers fail; a changed limit keeps the pods
"""

import base64
import contextlib
import hashlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.deployment.kubernetes.connections import Connections
from tests.deployment.kubernetes.jobs import Client, Queue
from tests.harness import waiting
from tests.harness.checks import Failure
from tests.harness.processes import ROOT

CHART = ROOT / "deploy/helm"
NEW, RELEASED = "jumpgate-drill:new", "jumpgate-drill:released"
RELEASED_COMMIT = "9c1e87f8"
PATIENCE_S = 600
ZONE = "topology.kubernetes.io/zone"
# What the journal may lose at the death of all nodes.
JOURNAL_S = 2
# As OpenShift gives them.
USER = 1000680000
AS_USER = ",".join(f"podSecurityContext.{it}" for it in (f"runAsUser={USER}", "runAsGroup=0", f"fsGroup={USER}"))
# There are only two machines.
SHARING = "spread.machines=preferred"
TOLERATING = """--set-json 'tolerations=[{"operator": "Exists"}]'"""


def run(command: str, stdin: str | None = None, fails: bool = False) -> str:
    """The output of a command; with `fails`, its errors."""
    ended = subprocess.run(
        shlex.split(command), input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE_S, check=False
    )
    assert (ended.returncode != 0) == fails, f"{command} ended with {ended.returncode}:\n{ended.stdout}{ended.stderr}"
    return ended.stderr if fails else ended.stdout


def until(what: str, found: Callable[[], Any]) -> Any:
    return waiting.until(what, found, pause=1, patience=PATIENCE_S, despite=(AssertionError, Failure))


def get(what: str) -> Any:
    return json.loads(run(f"kubectl get {what} -o json"))


def pods() -> Any:
    return get("pods -l app.kubernetes.io/name=jumpgate")["items"]


def jumpgate(arguments: str) -> str:
    return run(f"kubectl exec jumpgate-0 -- jumpgate {arguments}")


def status() -> Any:
    return json.loads(jumpgate("status --json"))


def secret(key: str) -> str:
    return base64.b64decode(get("secret jumpgate-auth")["data"][key]).decode()


def helm(command: str, fails: bool = False) -> str:
    return run(f"helm {command}" + f" --timeout {PATIENCE_S}s" * ("--timeout" not in command), fails=fails)


def install_chart(values: str) -> None:
    """Installs today's chart and image, as an arbitrary user."""
    make_volumes(5)
    helm(f"install jumpgate {CHART} --wait --set image={NEW},{SHARING},{AS_USER},{values}")


def install_released_chart(values: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        run(f"git -C {ROOT} archive --output {folder}/deploy.tar {RELEASED_COMMIT} deploy")
        run(f"tar -x -C {folder} -f {folder}/deploy.tar")
        helm(f"install jumpgate {folder}/deploy/helm --wait --set image={RELEASED},{values}")


def has_volumes() -> bool:
    return "volumeClaimTemplates" in get("statefulset jumpgate")["spec"]


def stop_all_pods() -> None:
    """As the shutdown of all machines does. The pods then get new containers."""
    before = status()["cluster_id"]
    run("kubectl delete pods -l app.kubernetes.io/name=jumpgate")
    settle(get("statefulset jumpgate")["spec"]["replicas"])
    assert status()["cluster_id"] != before, "the pods have not stopped together"


def upgrade(values: str, flags: str = "--wait", fails: bool = False) -> str:
    return helm(f"upgrade jumpgate {CHART} --reuse-values --set {values} {flags}", fails)


def settle(nodes: int, image: str = NEW) -> None:
    """Waits until so many pods run the newest template, and are the cluster."""

    def is_settled() -> bool:
        newest, found = get("statefulset jumpgate")["status"].get("updateRevision"), pods()
        for pod in found:
            assert pod["metadata"]["labels"]["controller-revision-hash"] == newest, "an old pod"
            assert pod["spec"]["containers"][0]["image"] == image, "another image"
            assert "deletionTimestamp" not in pod["metadata"], "a pod ends"
            assert [it["ready"] for it in pod["status"].get("containerStatuses", [])] == [True], "a pod isn't ready"
        said = status()
        is_whole = said["partitions"]["full"] == said["partitions"]["total"] and said["replicas"] == nodes // 2 + 1
        return len(found) == nodes and is_whole and [node["voter"] for node in said["nodes"]] == [True] * nodes

    until(f"{nodes} nodes of {image}", is_settled)


@contextlib.contextmanager
def step(name: str, queue: Queue | None = None) -> Iterator[None]:
    """Afterwards the queue works, and has lost nothing."""
    began = time.monotonic()
    yield
    figures = ""
    if queue:
        before = len(queue.done)
        until("jobs are done", lambda: len(queue.done) > before + 20)
        lost = queue.lost()
        assert not lost, f"{name}: {len(lost)} jobs are lost, such as {min(lost)}"
        figures = (
            f"; {len(queue.acknowledged)} jobs so far, none lost; longest pause {queue.longest_pause(began):.1f} s"
        )
    print(f"  ok: {name} ({time.monotonic() - began:.0f} s{figures})", flush=True)


def processes(start: str, variable: str | None = None, names: Sequence[str] | None = None) -> list[int]:
    """Those whose command line begins so, and whose variable is one of the names.

    This PID namespace has only those of the cluster.
    """
    assert b"cluster.sh\0control" in Path("/proc/1/cmdline").read_bytes(), "this isn't the cluster of cluster.sh"
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "cmdline").read_bytes().startswith(start.replace(" ", "\0").encode()):
                variables = (process / "environ").read_text().split("\0")
                found += (
                    [int(process.name)] if names is None or any(f"{variable}={it}" in variables for it in names) else []
                )
    return found


def nodes_processes(names: Sequence[str] | None = None) -> list[int]:
    return processes("/usr/local/bin/jumpgate serve ", "JUMPGATE_NODE", names)


def labellers(names: Sequence[str] | None = None) -> list[int]:
    return processes("/usr/local/bin/jumpgate kubernetes label ", "POD", names)


def signal_all(number: int, found: list[int]) -> int:
    for process in found:
        os.kill(process, number)
    return len(found)


def signal_nodes(number: int, names: Sequence[str] | None = None) -> int:
    return signal_all(number, nodes_processes(names))


@contextlib.contextmanager
def frozen(found: list[int]) -> Iterator[None]:
    """The same processes must still be there at the end."""
    assert signal_all(signal.SIGSTOP, found), "no such process"
    try:
        yield
    finally:
        signal_all(signal.SIGCONT, found)


def make_volumes(count: int) -> None:
    """Folders that every machine sees, like volumes on a network."""
    for _ in range(count):
        folder = Path(tempfile.mkdtemp(prefix="volume-", dir=Path(os.environ["KUBECONFIG"]).parent))
        # The parts run as different users, and Kubernetes doesn't give a folder of the host to a pod's group.
        folder.chmod(0o777)
        spec = {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": str(folder)}}
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"generateName": "volume-"}, "spec": spec}
        run("kubectl create -f -", json.dumps(volume))


# -------------------------------------------------------------------------------------------------------------- the
# parts


def install() -> None:
    make_volumes(3)
    with step("by default no two nodes share a machine, also after an upgrade"):
        helm(f"install jumpgate {CHART} --set image={NEW}")
        helm(f"upgrade jumpgate {CHART} --set image={NEW}")
        until("one pod has no machine", lambda: "anti-affinity" in run("kubectl get events"))
        until("two have one", lambda: sorted(pod["spec"].get("nodeName", "") for pod in pods()) == ["", "m1", "m2"])
        assert "required" in json.dumps(get("statefulset jumpgate")["spec"]["template"]["spec"]["affinity"])
        assert has_volumes()
        helm("uninstall jumpgate --wait")
        until("the pods are gone", lambda: not pods())
    with step("helm install, on one machine"):
        run("kubectl cordon m2")
        notes = helm(f"install jumpgate {CHART} --set image={NEW},{SHARING}")
        commands = [line.strip() for line in notes.splitlines() if line.startswith("  kubectl ")]
        password, _, _, greeting, state = (run(f"sh -ec {shlex.quote(command)}") for command in commands)
        assert greeting == "hello" and "all full" in state, (greeting, state)
        host = re.search(r"redis://:PASSWORD@(.*):6380", notes)[1]
        assert Client(host, password).insist("GET", "greeting") == b"hello"
        assert Client(host, None).ask("GET", "greeting") is None
        # This process is in another namespace, as far as names go.
        master = run(f"redis-cli -h {host} -p 26379 sentinel get-master-addr-by-name mymaster").split()[0]
        assert Client(master, password).insist("GET", "greeting") == b"hello"
        run("kubectl uncordon m2")
    with step("an upgrade without a change keeps the pods and the password"):
        before = [pod["metadata"]["uid"] for pod in pods()]
        upgrade("nodes=3", "--wait --wait-for-jobs")
        assert [pod["metadata"]["uid"] for pod in pods()] == before and secret("password") == password
    with step("a stop of all pods"):
        stop_all_pods()
        assert jumpgate("get greeting --db 0") == "hello"


def life() -> None:
    install_released_chart(AS_USER)
    queue = Queue("jumpgate.life", secret("password"))
    with step("the released image", queue):
        settle(3, RELEASED)
    for part in (upgrades, volumes, journal, scaling, faults, backups, no_journal):
        part(queue)
    queue.ended.set()


def upgrades(queue: Queue) -> None:
    with step("a new chart and image, whose defaults leave the pods without volumes, and on shared machines", queue):
        helm(f"upgrade jumpgate {CHART} --wait --set image={NEW},{AS_USER}")
        settle(3)
        assert not has_volumes()
    with step("helm rollback", queue):
        helm("rollback jumpgate --wait")
        settle(3, RELEASED)
    with step("the new image again, and upgrade --finish", queue):
        upgrade(f"image={NEW}")
        settle(3)
        level = status()["level"]
        jumpgate("upgrade --finish --yes")
        until("the level rises", lambda: status()["level"] > level)
    with step("a rollback after that stops at the first pod", queue):
        helm("rollback jumpgate")
        until("the cluster refuses it", lambda: status()["nodes"][2].get("too_old"))
        upgrade(f"image={NEW}")
        settle(3)


def volumes(queue: Queue) -> None:
    with step("volumes are turned on", queue):
        make_volumes(6)
        upgrade("volumes=true,toolsImage=jumpgate-drill:none", "--timeout 10s", fails=True)
        assert not has_volumes(), "a hook that failed has changed the StatefulSet"
        upgrade("volumes=true")
        settle(3)
    with step("a stop of all pods", queue):
        stop_all_pods()


def journal(queue: Queue) -> None:
    with step("the journal is turned on", queue):
        upgrade("journal.enabled=true,volumes=auto")
        settle(3)
        until("all is on disks", lambda: len(status()["journal"]["nodes"]) == 3 and status()["journal"]["behind_ms"])


def scaling(queue: Queue) -> None:
    with step("nodes=5", queue):
        upgrade("nodes=5")
        settle(5)
    with step("an upgrade undoes half a removal", queue):
        jumpgate("node remove jumpgate-4 --yes --wait")
        upgrade("nodes=5")
        settle(5)
    with step("nodes=3", queue):
        upgrade("nodes=3", "")
        # The pods go only now, and their nodes have left already.
        said = until("a status", status)
        assert all(node["outside"] and node["in_sync"] == 0 for node in said["nodes"][3:]), said
        settle(3)
    with step("helm rollback, to 5 nodes with their old volumes", queue):
        helm("rollback jumpgate --wait")
        settle(5)
    with step("helm rollback, to 3 nodes", queue):
        helm("rollback jumpgate --wait")
        settle(3)


def faults(queue: Queue) -> None:
    with step("a drain", queue):
        machines = [pod["spec"]["nodeName"] for pod in pods()]
        machine = max(machines, key=machines.count)
        run(f"kubectl drain {machine} --timeout {PATIENCE_S}s")
        settle(3)
        assert all(pod["spec"]["nodeName"] != machine for pod in pods())
        run(f"kubectl uncordon {machine}")
    with step("the death of all pods", queue):
        cluster, died_at = status()["cluster_id"], time.monotonic()
        assert signal_nodes(signal.SIGKILL) == 3
        run("kubectl delete pods -l app.kubernetes.io/name=jumpgate --grace-period 1")
        settle(3)
        assert status()["cluster_id"] != cluster
        for job in [job for job, at in queue.lost().items() if died_at - JOURNAL_S < at < died_at + JOURNAL_S]:
            print(f"  job {job} was in the journal's last seconds, and is lost")
            del queue.acknowledged[job]


def backups(queue: Queue) -> None:
    # A restore brings back only what was there before the backup.
    with step("a backup, FLUSHDB, and the restore", queue), queue.producing:
        upgrade("backup.enabled=true")
        file = until(
            "a backup", lambda: re.search(r"/backups/.*\.backup", run("kubectl logs deployment/jumpgate-backup"))
        )[0]
        Client("jumpgate.life", secret("admin-token")).insist("FLUSHDB")
        assert queue.lost(), "the flush has taken nothing"
        run("kubectl delete pods -l app.kubernetes.io/name=jumpgate-backup")
        until("a new pod names the file", lambda: file in run("kubectl logs deployment/jumpgate-backup"))
        run(f"kubectl exec deployment/jumpgate-backup -- jumpgate import {file} --merge")


def no_journal(queue: Queue) -> None:
    with step("the journal is turned off", queue):
        upgrade("journal.enabled=false")
        settle(3)
        assert not status().get("journal", {}).get("nodes") and has_volumes()
    with step("volumes are turned off", queue):
        upgrade("volumes=false")
        settle(3)
        assert not has_volumes()


def lose_two_pods() -> None:
    """Their nodes die without a handover, and their successors stay pending."""
    run("kubectl cordon m1 m2")
    # The kubelet might start a killed node again before its pod is deleted. That node would then stop in order.
    signal_nodes(signal.SIGSTOP, ["jumpgate-0", "jumpgate-1"])
    run("kubectl delete pods jumpgate-0 jumpgate-1 --grace-period 1")


def tls() -> None:
    with step("nodes=4, with TLS and a password of one's own"):
        install_chart("volumes=false,tls.enabled=true,auth.password=drill-password")
        jumpgate("put greeting hello --db 0")
        upgrade("nodes=4")
        settle(4)
        with tempfile.NamedTemporaryFile() as authority:
            Path(authority.name).write_bytes(base64.b64decode(get("secret jumpgate-tls")["data"]["ca.crt"]))
            ask = f"redis-cli --tls --cacert {authority.name} -h jumpgate.tls -p 6380 -a drill-password get greeting"
            until("a Redis client reads", lambda: run(ask) == "hello\n")
    with step("without a leader, no pod goes"):
        # Two of four nodes stay away. The hook's pod tolerates the cordon.
        lose_two_pods()
        upgrade("nodes=3", TOLERATING, fails=True)
        assert (
            "the pods stay" in run("kubectl logs job/jumpgate-shrink")
            and get("statefulset jumpgate")["spec"]["replicas"] == 4
        )
        run("kubectl uncordon m1 m2")


def settings() -> None:
    label_machines()
    values = "tls.enabled=true,zones.enabled=true,primaryService.enabled=true,journal.enabled=true,"
    values += "cpu=300m,resources.limits.cpu=300m"
    install_chart(f"auth.password=drill-password,{values}")
    with step("the helpers keep the class Guaranteed"):
        assert [pod["status"]["qosClass"] for pod in pods()] == ["Guaranteed"] * 3
    for flags in ("", "--atomic"):
        with step(f"an upgrade with a wrong setting fails {flags}"):
            before = get("configmap jumpgate")["data"], pod_ids()
            upgrade("settings.JUMPGATE_DATABASE_0_MEMORY=much", flags, fails=True)
            assert "[database.0] memory" in run("kubectl logs job/jumpgate-check")
            assert (get("configmap jumpgate")["data"], pod_ids()) == before
    with step("client certificates are turned on"):
        jumpgate("put greeting hello --db 0")
        upgrade("tls.clientCertificates=required,backup.enabled=true")
        settle(3)
        until("only the primary is in its service", lambda: endpoints() == [primary_of(0)])
        until("a backup", lambda: re.search(r"/backups/.*\.backup", run("kubectl logs deployment/jumpgate-backup")))
        with tempfile.TemporaryDirectory() as folder:
            for name, key in (("tls", "ca.crt"), ("client-tls", "tls.crt"), ("client-tls", "tls.key")):
                Path(folder, key).write_bytes(base64.b64decode(get(f"secret jumpgate-{name}")["data"][key]))
            ask = f"redis-cli --tls --cacert {folder}/ca.crt -h jumpgate.settings -p 6380 -a drill-password"
            until(
                "a Redis client reads",
                lambda: run(f"{ask} --cert {folder}/tls.crt --key {folder}/tls.key get greeting") == "hello\n",
            )
            run(f"{ask} get greeting", fails=True)
    with step("nodes=4, with client certificates"):
        upgrade("nodes=4")
        settle(4)


def outage() -> None:
    install_chart("journal.enabled=true")
    with step("an upgrade gives two pending pods a toleration"):
        jumpgate("put greeting hello --db 0")
        time.sleep(JOURNAL_S)
        lose_two_pods()
        until(
            "both are pending", lambda: [pod["status"]["phase"] for pod in pods()] == ["Pending", "Pending", "Running"]
        )
        upgrade("nodes=3", f"--wait {TOLERATING}")
        settle(3)
        assert jumpgate("get greeting --db 0") == "hello"
        run("kubectl uncordon m1 m2")


def down() -> None:
    # Kubernetes stops the last pod although the first is down, and no journal has the data.
    def upgrade_without_first_pod() -> None:
        run("kubectl cordon m1 m2")
        run("kubectl delete pod jumpgate-0 --grace-period 1")
        until("it is pending", lambda: [pod["status"]["phase"] for pod in pods()] == ["Pending", "Running", "Running"])
        upgrade("nodes=3", f"--wait {TOLERATING}")
        settle(3)
        run("kubectl uncordon m1 m2")

    install_chart("nodes=3")
    queue = Queue("jumpgate.down", secret("password"))
    with step("an upgrade while a pod has no machine", queue):
        upgrade_without_first_pod()
    with step("the same without volumes", queue):
        upgrade("volumes=false", "--wait --set-json tolerations=[]")
        settle(3)
        upgrade_without_first_pod()
    queue.ended.set()


def template() -> None:
    def sync(values: str) -> tuple[Any, dict[str, Any]]:
        """The hooks by their weights, then the rest."""
        values = f"image={NEW},{SHARING},tls.enabled=true,{values}"
        text = run(f"helm template jumpgate {CHART} --namespace template --set {values}")
        waves = {}
        for document in text.split("\n---\n"):
            weight = re.search(r'hook-weight"?: ?"(-?\d+)"', document)
            waves.setdefault(int(weight[1]) if weight else int("helm.sh/hook" not in document), []).append(document)
        rest, hooks = waves.pop(1), ["\n---\n".join(waves[weight]) for weight in sorted(waves)]
        for wave in hooks:
            for job in re.findall(r"job.batch/\S+", run("kubectl apply -f -", wave)):
                run(f"kubectl wait {job} --for condition=complete --timeout {PATIENCE_S}s")
        run("kubectl delete -f -", "\n---\n".join(hooks))
        run("kubectl apply -f -", "\n---\n".join(rest))
        settle(3)
        return rest, {name: get(f"secret jumpgate-{name}")["data"] for name in ("secret", "auth", "tls")}

    make_volumes(3)
    with step("the first sync, whose hooks run before the install"):
        first = sync("nodes=3")
        jumpgate("put greeting hello --db 0")
    with step("a second sync changes nothing"):
        assert sync("nodes=3") == first
    with step("a given password replaces the generated one"):
        rest, secrets = sync("auth.password=given")
        assert rest != first[0], "Argo CD would see no reason to sync"
        changed = {key for name, data in secrets.items() for key in data if data[key] != first[1][name][key]}
        assert changed == {"password", "tokens"}, changed
        until("the nodes take it", lambda: jumpgate("get greeting --db 0 --token given") == "hello")
        assert jumpgate("get greeting --db 0") == "hello"


def manifest() -> None:
    def apply(text: str, image: str, fails: bool = False) -> None:
        """The five nodes have to share two small machines."""
        text = re.sub(r"image: jumpgate #.*", f"image: {image}", text)
        text = re.sub(r"requests: \{cpu: .*", "requests: {cpu: 100m, memory: 256Mi}", text)
        run("kubectl apply -f -", re.sub(r"      affinity:\n(        .*\n)+", "", text), fails)

    run(f"kubectl create secret generic jumpgate-secret --from-literal secret={os.urandom(16).hex()}")
    apply(run(f"git -C {ROOT} show {RELEASED_COMMIT}:deploy/kubernetes.yaml"), RELEASED)
    run(f"kubectl rollout status statefulset jumpgate --timeout {PATIENCE_S}s")
    # Nodes without tokens accept any password, so the clients get theirs first.
    password = os.urandom(16).hex()
    tokens = f"--from-literal 'tokens=operator admin sha256:{hashlib.sha256(password.encode()).hexdigest()}'"
    run(f"kubectl create secret generic jumpgate-auth {tokens} --from-literal admin-token={password}")
    queue = Queue("jumpgate.manifest", password)
    with step("the released manifest", queue):
        pass
    todays = (ROOT / "deploy/kubernetes.yaml").read_text()
    with step("Kubernetes refuses today's manifest, and the pods stay", queue):
        before = pod_ids()
        apply(todays, NEW, fails=True)
        assert pod_ids() == before
    with step("today's manifest, by the steps of the manual", queue):
        make_volumes(5)
        run("kubectl delete statefulset jumpgate --cascade=orphan")
        apply(todays, NEW)
        for ordinal in range(5):
            run(f"kubectl delete pod jumpgate-{ordinal}")
            until("it is back", lambda: len(pods()) == 5)
            run(f"kubectl wait pod jumpgate-{ordinal} --for condition=Ready --timeout {PATIENCE_S}s")
        settle(5)
    with step("a stop of all pods", queue):
        stop_all_pods()
    queue.ended.set()


def pod_ids() -> list[Any]:
    """They change with a new pod, and with a new process of its node."""
    return [(pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["containerID"]) for pod in pods()]


def label_machines() -> None:
    for machine in ("m1", "m2"):
        run(f"kubectl label node {machine} {ZONE}=of-{machine} --overwrite")


def await_zones() -> None:
    """Waits until the zones in force are those of the pods' machines, and each partition has a copy in both."""

    def is_in_force() -> bool:
        wanted, layout = {}, status().get("layout")
        for pod in pods():
            wanted.setdefault(f"of-{pod['spec'].get('nodeName')}", []).append(pod["metadata"]["name"])
        assert layout and not layout["refusals"] and not layout["is_changing"], layout
        assert {zone["name"]: zone["nodes"] for zone in layout["zones"]} == wanted, (layout, wanted)
        return [zone["sole_copies"] for zone in layout["zones"]] == [0, 0]

    until("the zones are those of the machines", is_in_force)


def zones() -> None:
    def log() -> str:
        return run("kubectl logs jumpgate-1 -c zone")

    label_machines()
    install_released_chart("settings.JUMPGATE_CLUSTER_REPLICAS=2")
    queue = Queue("jumpgate.zones", secret("password"))
    with step("a new image, with zones and the primary's service", queue):
        upgrade(f"image={NEW},zones.enabled=true,primaryService.enabled=true")
        settle(3)
        jumpgate("upgrade --finish --yes")
        until("the service leads to the primary", lambda: endpoints() == [primary_of(0)])
        await_zones()
        said = jumpgate("status")
        assert re.search(r"zone of-m. \(jumpgate-.\) can be lost", said), said
        assert re.search(r"WARNING: zone of-m. \(jumpgate-., jumpgate-.\) can't be lost", said), said
        for process in nodes_processes():
            assert "serviceaccount" not in Path(f"/proc/{process}/mounts").read_text(), "a node has a token"
    with step("a pod moves to the other zone", queue):
        machines = [pod["spec"]["nodeName"] for pod in pods()]
        machine = max(machines, key=machines.count)
        run(f"kubectl cordon {machine}")
        run(f"kubectl delete pod jumpgate-{machines.index(machine)}")
        settle(3)
        run(f"kubectl uncordon {machine}")
        await_zones()
    with step("a node is killed while the API server doesn't answer", queue):
        client = Client(get("pod jumpgate-1")["status"]["podIP"], secret("password"))
        with frozen(processes("kube-apiserver ")):
            assert signal_nodes(signal.SIGKILL, ["jumpgate-1"]) == 1
            until("it serves again", lambda: client.ask("LLEN", "jobs"))
        settle(3)
        await_zones()
    with step("a pod that starts again keeps its zone if Kubernetes refuses", queue):
        run("kubectl delete clusterrolebinding jumpgate-zones.zones.jumpgate")
        # Kubernetes starts all containers again when the process that holds the pod's network dies.
        network = os.readlink(f"/proc/{nodes_processes(['jumpgate-1'])[0]}/ns/net")
        assert (
            signal_all(
                signal.SIGKILL, [it for it in processes("/pause") if os.readlink(f"/proc/{it}/ns/net") == network]
            )
            == 1
        )
        until("it says so", lambda: "keeps the zone" in log())
        settle(3)
        await_zones()
    with step("a new pod waits for its zone", queue):
        run("kubectl delete pod jumpgate-1")
        until("it says why", lambda: "waiting" in log() and "403" in log())
        upgrade("nodes=3")
        settle(3)
        await_zones()
    with step("a machine without a zone moves nothing, and the status says so", queue):
        before = [(zone["name"], zone["nodes"]) for zone in status()["layout"]["zones"]]
        run(f"kubectl label nodes --all {ZONE}-")
        run("kubectl delete pod jumpgate-1")
        settle(3)
        assert "has no label" in log()
        refusals = until("a refusal", lambda: status()["layout"]["refusals"])
        assert "jumpgate-1" in refusals[0], refusals
        assert [(zone["name"], zone["nodes"]) for zone in status()["layout"]["zones"]] == before
        label_machines()
        run("kubectl delete pod jumpgate-1")
        settle(3)
        await_zones()
    with step("both are turned off", queue):
        upgrade("zones.enabled=false,primaryService.enabled=false")
        settle(3)
        until("no zone is in force", lambda: "layout" not in status())
    queue.ended.set()
    run(f"kubectl label nodes --all {ZONE}-")


def endpoints() -> list[Any]:
    """The ready pods of the primary's service."""
    slices = get("endpointslices -l kubernetes.io/service-name=jumpgate-primary")["items"]
    return sorted(
        it["targetRef"]["name"] for part in slices for it in part["endpoints"] or [] if it["conditions"]["ready"]
    )


def primary_of(database: int) -> str:
    return json.loads(jumpgate(f"locate any --db {database} --json"))["primary"]


def memory_limits() -> list[int]:
    """A node tells only its own."""
    said = [json.loads(run(f"kubectl exec jumpgate-{slot} -- jumpgate status --json")) for slot in range(3)]
    return [own["nodes"][slot]["memory_limit_bytes"] for slot, own in enumerate(said)]


def await_primary(name: str, database: int = 0, nodes: int = 3) -> None:
    settle(nodes)
    until(f"{name} is the primary", lambda: primary_of(database) == name)
    until(f"the service leads only to {name}", lambda: endpoints() == [name])


def primary() -> None:
    label_machines()
    values = "zones.enabled=true,primaryService.enabled=true,settings.JUMPGATE_REDIS_PRIMARY=jumpgate-1"
    install_chart(values)
    with step("the service leads to the chosen primary"):
        await_primary("jumpgate-1")
        await_zones()
    password = secret("password")
    queue = Queue("jumpgate-primary.primary", password)
    direct, ordinary = (Connections(f"{name}.primary", password) for name in ("jumpgate-primary", "jumpgate"))

    @contextlib.contextmanager
    def connecting(name: str, may_fail: bool = False) -> Iterator[None]:
        began = time.monotonic()
        with step(name, queue):
            yield
            ended = time.monotonic()
            until("a new connection finds a node", lambda: direct.has_worked_since(ended))
            print(f"    jumpgate-primary: {direct.describe(began)}\n    jumpgate: {ordinary.describe(began)}")
            assert may_fail or not direct.failures(began), direct.failures(began)[:5]

    for part in (planned_changes, dead_primaries, dead_labellers, new_pods):
        part(connecting)
    for loop in (queue, direct, ordinary):
        loop.ended.set()
    with step("TLS is turned on"), tempfile.NamedTemporaryFile() as authority:
        upgrade("tls.enabled=true")
        await_primary("jumpgate-0", database=1, nodes=4)
        Path(authority.name).write_bytes(base64.b64decode(get("secret jumpgate-tls")["data"]["ca.crt"]))
        ask = f"curl -fsS --cacert {authority.name} -H 'Authorization: Bearer {password}' https://jumpgate-primary.primary:7501/v1/cluster"
        until("the primary answers by the service's name", lambda: json.loads(run(ask))["node"] == "jumpgate-0")
    run(f"kubectl label nodes --all {ZONE}-")


def planned_changes(connecting: Callable[..., Any]) -> None:
    with connecting("another primary and another limit, without new pods"):
        before = pod_ids()
        assert 200 << 20 not in memory_limits()
        upgrade("settings.JUMPGATE_REDIS_PRIMARY=jumpgate-2,settings.JUMPGATE_LIMITS_MEMORY=200MiB")
        await_primary("jumpgate-2")
        until("all nodes have the limit", lambda: memory_limits() == [200 << 20] * 3)
        assert pod_ids() == before
    with connecting("the primary's pod is deleted"):
        run("kubectl delete pod jumpgate-2")
        await_primary("jumpgate-2")


def dead_primaries(connecting: Callable[..., Any]) -> None:
    with connecting("the primary is killed", may_fail=True):
        before = pod_ids()
        assert signal_nodes(signal.SIGKILL, ["jumpgate-2"]) == 1
        until("it starts again", lambda: pod_ids() != before)
        await_primary("jumpgate-2")
    # Unlike a killed process, it stays away.
    with connecting("the primary is frozen", may_fail=True):
        with frozen(nodes_processes(["jumpgate-2"])):
            until("the service leads to the next primary", lambda: endpoints() in (["jumpgate-0"], ["jumpgate-1"]))
        await_primary("jumpgate-2")


def dead_labellers(connecting: Callable[..., Any]) -> None:
    with connecting("all labellers are killed", may_fail=True):
        before = labellers()
        assert signal_all(signal.SIGKILL, before) == 3
        until("they start again", lambda: len(set(labellers()) - set(before)) == 3)
        time.sleep(5)  # They step in first.
        await_primary("jumpgate-2")
    # Kubernetes waits before a second restart.
    with connecting("the primary's labeller stays dead", may_fail=True):
        assert signal_all(signal.SIGKILL, labellers(["jumpgate-2"])) == 1
        until("the others step in", lambda: endpoints() == ["jumpgate-0", "jumpgate-1"])
        await_primary("jumpgate-2")
    with (
        connecting("the primary's pod is deleted while only one other labeller lives"),
        frozen(labellers(["jumpgate-0"])),
    ):
        run("kubectl delete pod jumpgate-2")
        await_primary("jumpgate-2")
    with connecting("the frozen labeller goes on"):
        time.sleep(5)  # A request that was under way ends as a doubt, so it steps in first.
        await_primary("jumpgate-2")
    with connecting("the primary changes while no label can"):
        run("kubectl delete rolebinding jumpgate-nodes")
        jumpgate("node drain jumpgate-2 --yes --wait")
        assert primary_of(0) != "jumpgate-2" and endpoints() == ["jumpgate-2"]
    with connecting("the service's only pod is deleted while no label can change", may_fail=True):
        run("kubectl delete pod jumpgate-2")
        until("the new pod is in the service", lambda: endpoints() == ["jumpgate-2"])
    with connecting("labels can change again"):
        upgrade("nodes=3")
        await_primary("jumpgate-2")


def new_pods(connecting: Callable[..., Any]) -> None:
    # Meanwhile old and new labellers follow different primaries.
    with connecting("a rolling restart, for another database"):
        upgrade("primaryService.database=1,settings.JUMPGATE_DATABASE_1_PRIMARY=jumpgate-0")
        await_primary("jumpgate-0", database=1)
    with connecting("nodes=4"):
        upgrade("nodes=4")
        await_primary("jumpgate-0", database=1, nodes=4)
        await_zones()


def main() -> None:
    parts = {
        part.__name__: part for part in (install, life, tls, settings, outage, down, template, manifest, zones, primary)
    }
    for name in sys.argv[1:] or parts:
        print(f"{name}:", flush=True)
        run(f"kubectl create namespace {name}")
        run(f"kubectl config set-context --current --namespace {name}")
        try:
            parts[name]()
        except (AssertionError, Failure):
            for command in ("get pods -o wide", "logs --prefix --tail 15 --ignore-errors -l app.kubernetes.io/name"):
                subprocess.run(["kubectl", *command.split()], check=False)
            raise
        run("kubectl delete statefulsets,deployments,jobs --all")
        run("kubectl delete pods --all --grace-period 1")


if __name__ == "__main__":
    main()
