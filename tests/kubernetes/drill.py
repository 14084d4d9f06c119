"""The steps of run.sh, inside the cluster of cluster.sh: `drill.py [PART...]`. Each part has a namespace.

    install    the defaults, on one machine; the commands of the notes work, and clients need the password
    life       under a queue, and as an arbitrary user: an upgrade from RELEASED and back, the journal, scaling both ways and by a rollback, a drain,
               the death of all pods, and a backup with its restore
    tls        scaling with TLS; without a leader, no pod goes
    outage     an upgrade lets pods start that had no machine, while the cluster has no quorum
    down       an upgrade that begins while one pod is down loses no job
    template   syncs as by Argo CD, with `helm template`, keep the generated secrets
    manifest   a cluster of the released deploy/kubernetes.yaml takes today's
"""

import base64
import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from jobs import Client, Queue

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm"
NEW, RELEASED = "jumpgate-drill:new", "jumpgate-drill:released"
PATIENCE_S = 600
# What the journal may lose at the death of all nodes.
JOURNAL_S = 2
# As OpenShift gives them.
USER = 1000680000
AS_USER = ",".join(f"podSecurityContext.{it}" for it in (f"runAsUser={USER}", "runAsGroup=0", f"fsGroup={USER}"))
TOLERATING = """--set-json 'tolerations=[{"operator": "Exists"}]'"""


def run(command, stdin=None, fails=False):
    """The output of a command; with `fails`, its errors."""
    ended = subprocess.run(shlex.split(command), input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE_S)
    assert (ended.returncode != 0) == fails, f"{command} ended with {ended.returncode}:\n{ended.stdout}{ended.stderr}"
    return ended.stderr if fails else ended.stdout


def until(what, found):
    end, error = time.monotonic() + PATIENCE_S, None
    while time.monotonic() < end:
        try:
            if value := found():
                return value
        except AssertionError as failure:
            error = failure
        time.sleep(1)
    raise AssertionError(f"it did not happen: {what}; {error}")


def get(what):
    return json.loads(run(f"kubectl get {what} -o json"))


def pods():
    return get("pods -l app.kubernetes.io/name=jumpgate")["items"]


def jumpgate(arguments):
    return run(f"kubectl exec jumpgate-0 -- jumpgate {arguments}")


def status():
    return json.loads(jumpgate("status --json"))


def secret(key):
    return base64.b64decode(get("secret jumpgate-auth")["data"][key]).decode()


def helm(command, fails=False):
    return run(f"helm {command}" + f" --timeout {PATIENCE_S}s" * ("--timeout" not in command), fails=fails)


def upgrade(values, flags="--wait", fails=False):
    return helm(f"upgrade jumpgate {CHART} --reuse-values --set {values} {flags}", fails)


def settle(nodes, image=NEW):
    """Waits until so many pods run the newest template, and are the cluster."""

    def is_settled():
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
def step(name, queue=None):
    """Afterwards the queue works, and has lost nothing."""
    began = time.monotonic()
    yield
    figures = ""
    if queue:
        before = len(queue.done)
        until("jobs are done", lambda: len(queue.done) > before + 20)
        lost = queue.lost()
        assert not lost, f"{name}: {len(lost)} jobs are lost, such as {min(lost)}"
        figures = f"; {len(queue.acknowledged)} jobs so far, none lost; longest pause {queue.longest_pause(began):.1f} s"
    print(f"  ok: {name} ({time.monotonic() - began:.0f} s{figures})", flush=True)


def signal_nodes(number, names=None):
    """Signals the nodes' processes. This PID namespace has only those of the cluster."""
    assert b"cluster.sh\0control" in Path("/proc/1/cmdline").read_bytes(), "this isn't the cluster of cluster.sh"
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "cmdline").read_bytes().startswith(b"/usr/local/bin/jumpgate\0serve\0"):
                name = re.search(rb"JUMPGATE_NODE=([^\0]+)", (process / "environ").read_bytes())[1].decode()
                found += [int(process.name)] if names is None or name in names else []
    for process in found:
        os.kill(process, number)
    return len(found)


def make_volumes(count):
    """Folders that every machine sees, like volumes on a network."""
    for _ in range(count):
        folder = Path(tempfile.mkdtemp(prefix="volume-", dir=Path(os.environ["KUBECONFIG"]).parent))
        os.chown(folder, USER, USER)
        spec = {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": str(folder)}}
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"generateName": "volume-"}, "spec": spec}
        run("kubectl create -f -", json.dumps(volume))


# -------------------------------------------------------------------------------------------------------------- the parts


def install():
    with step("helm install, on one machine"):
        run("kubectl cordon m2")
        notes = helm(f"install jumpgate {CHART} --set image={NEW}")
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


def life():
    helm(f"install jumpgate {CHART} --wait --set image={RELEASED},toolsImage={NEW},{AS_USER}")
    queue = Queue("jumpgate.life", secret("password"))
    with step("the released image", queue):
        settle(3, RELEASED)
    for part in (upgrades, journal, scaling, faults, backups, no_journal):
        part(queue)
    queue.ended.set()


def upgrades(queue):
    with step("a new image", queue):
        upgrade(f"image={NEW}")
        settle(3)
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


def journal(queue):
    with step("the journal is turned on", queue):
        make_volumes(6)
        upgrade("journal.enabled=true,toolsImage=jumpgate-drill:none", "--timeout 10s", fails=True)
        assert "volumeClaimTemplates" not in get("statefulset jumpgate")["spec"], "a hook that failed has changed the StatefulSet"
        upgrade("journal.enabled=true")
        settle(3)
        until("all is on disks", lambda: len(status()["journal"]["nodes"]) == 3 and status()["journal"]["behind_ms"])


def scaling(queue):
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


def faults(queue):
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


def backups(queue):
    # A restore brings back only what was there before the backup.
    with step("a backup, FLUSHDB, and the restore", queue), queue.producing:
        upgrade("backup.enabled=true")
        file = until("a backup", lambda: re.search(r"/backups/.*\.backup", run("kubectl logs deployment/jumpgate-backup")))[0]
        Client("jumpgate.life", secret("admin-token")).insist("FLUSHDB")
        assert queue.lost(), "the flush has taken nothing"
        run("kubectl delete pods -l app.kubernetes.io/name=jumpgate-backup")
        until("a new pod names the file", lambda: file in run("kubectl logs deployment/jumpgate-backup"))
        run(f"kubectl exec deployment/jumpgate-backup -- jumpgate import {file} --merge")


def no_journal(queue):
    with step("the journal is turned off", queue):
        upgrade("journal.enabled=false")
        settle(3)
        assert not status().get("journal", {}).get("nodes")


def tls():
    with step("nodes=4, with TLS and a password of one's own"):
        helm(f"install jumpgate {CHART} --wait --set image={NEW},tls.enabled=true,auth.password=drill-password")
        jumpgate("put greeting hello --db 0")
        upgrade("nodes=4")
        settle(4)
        with tempfile.NamedTemporaryFile() as authority:
            Path(authority.name).write_bytes(base64.b64decode(get("secret jumpgate-tls")["data"]["ca.crt"]))
            ask = f"redis-cli --tls --cacert {authority.name} -h jumpgate.tls -p 6380 -a drill-password get greeting"
            until("a Redis client reads", lambda: run(ask) == "hello\n")
    with step("without a leader, no pod goes"):
        # Two of four nodes stay away. The hook's pod tolerates the cordon.
        run("kubectl cordon m1 m2")
        signal_nodes(signal.SIGKILL, ["jumpgate-0", "jumpgate-1"])
        run("kubectl delete pods jumpgate-0 jumpgate-1 --grace-period 1")
        upgrade("nodes=3", TOLERATING, fails=True)
        assert "the pods stay" in run("kubectl logs job/jumpgate-shrink") and get("statefulset jumpgate")["spec"]["replicas"] == 4
        run("kubectl uncordon m1 m2")


def outage():
    make_volumes(3)
    helm(f"install jumpgate {CHART} --wait --set image={NEW},journal.enabled=true,{AS_USER}")
    with step("an upgrade gives two pending pods a toleration"):
        jumpgate("put greeting hello --db 0")
        time.sleep(JOURNAL_S)
        run("kubectl cordon m1 m2")
        signal_nodes(signal.SIGKILL, ["jumpgate-0", "jumpgate-1"])
        run("kubectl delete pods jumpgate-0 jumpgate-1 --grace-period 1")
        until("both are pending", lambda: [pod["status"]["phase"] for pod in pods()] == ["Pending", "Pending", "Running"])
        upgrade("nodes=3", f"--wait {TOLERATING}")
        settle(3)
        assert jumpgate("get greeting --db 0") == "hello"
        run("kubectl uncordon m1 m2")


def down():
    helm(f"install jumpgate {CHART} --wait --set image={NEW}")
    queue = Queue("jumpgate.down", secret("password"))
    # Kubernetes stops the last pod although the first is down, and no journal has the data.
    with step("an upgrade while a pod has no machine", queue):
        run("kubectl cordon m1 m2")
        run("kubectl delete pod jumpgate-0 --grace-period 1")
        until("it is pending", lambda: [pod["status"]["phase"] for pod in pods()] == ["Pending", "Running", "Running"])
        upgrade("nodes=3", f"--wait {TOLERATING}")
        settle(3)
        run("kubectl uncordon m1 m2")
    queue.ended.set()


def template():
    def sync(values):
        """The hooks by their weights, then the rest."""
        text = run(f"helm template jumpgate {CHART} --namespace template --set image={NEW},tls.enabled=true,{values}")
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


def manifest():
    def apply(text, image):
        """The five nodes have to share two small machines."""
        text = re.sub(r"image: jumpgate #.*", f"image: {image}", text)
        text = re.sub(r"requests: \{cpu: .*", "requests: {cpu: 100m, memory: 256Mi}", text)
        run("kubectl apply -f -", re.sub(r"      affinity:\n(        .*\n)+", "", text))

    run(f"kubectl create secret generic jumpgate-secret --from-literal secret={os.urandom(16).hex()}")
    apply(run(f"git -C {ROOT} show 0c5d4394:deploy/kubernetes.yaml"), RELEASED)
    run(f"kubectl rollout status statefulset jumpgate --timeout {PATIENCE_S}s")
    queue = Queue("jumpgate.manifest")
    with step("the released manifest", queue):
        pass
    with step("today's manifest", queue):
        apply((ROOT / "deploy/kubernetes.yaml").read_text(), NEW)
        settle(5)
    queue.ended.set()


def main():
    parts = {part.__name__: part for part in (install, life, tls, outage, down, template, manifest)}
    for name in sys.argv[1:] or parts:
        print(f"{name}:", flush=True)
        run(f"kubectl create namespace {name}")
        run(f"kubectl config set-context --current --namespace {name}")
        try:
            parts[name]()
        except AssertionError:
            for command in ("get pods -o wide", "logs --prefix --tail 15 --ignore-errors -l app.kubernetes.io/name"):
                subprocess.run(["kubectl", *command.split()], check=False)
            raise
        run("kubectl delete statefulsets,deployments,jobs --all")
        run("kubectl delete pods --all --grace-period 1")


if __name__ == "__main__":
    main()
