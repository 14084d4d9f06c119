"""Checks what the Helm chart renders, without a Kubernetes. tests/deployment/check.sh runs it.

python3 -m tests.deployment.kubernetes.rendered JUMPGATE
"""

import base64
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml

from tests.harness.processes import ROOT

ALL_PODS = "zones.enabled=true,primaryService.enabled=true,backup.enabled=true"


def render(values: str) -> list[dict]:
    command = ["helm", "template", "store", ROOT / "deploy/helm", "--kube-version", "1.34.0", "--set", values]
    return [document for document in yaml.safe_load_all(subprocess.check_output(command)) if document]


def resources(values: str) -> dict:
    """Those of each container, by the names of its pod and of itself."""
    found = {}
    for document in render(values):
        pod = document.get("spec", {}).get("template", {}).get("spec", {})
        for container in pod.get("initContainers", []) + pod.get("containers", []):
            found[document["metadata"]["name"], container["name"]] = container["resources"]
    return found


def every_container_follows_the_class_of_the_nodes() -> None:
    for values, is_guaranteed in (
        ("cpu=1,resources.limits.cpu=1000m", True),
        ("resources.limits.cpu=100m", True),
        (
            "resources.limits.cpu=2,resources.requests.cpu=2,resources.limits.memory=2Gi,resources.requests.memory=2048Mi",
            True,
        ),
        ("cpu=1,resources.limits.cpu=1,resources.requests.memory=500M", False),
        ("resources.limits.cpu=2", False),
        ("nodes=3", False),
    ):
        others = resources(f"{ALL_PODS},{values}")
        del others["store", "jumpgate"]
        assert {("store", "zone"), ("store", "label")} < others.keys(), others
        for name, own in others.items():
            assert (own["requests"] == own["limits"] and "cpu" in own["limits"]) == is_guaranteed, (values, name, own)


def the_resources_of_every_container_can_be_set() -> None:
    parts = ("resources", "zones.resources", "primaryService.resources", "backup.resources", "jobs.resources")
    for name, own in resources(",".join([ALL_PODS, *(f"{part}.limits.cpu=7" for part in parts)])).items():
        assert own["limits"]["cpu"] == 7, (name, own)


def run_first_hook(values: str) -> subprocess.CompletedProcess:
    """Runs the first job of an upgrade as Kubernetes would, with its volumes below a temporary folder."""
    documents = [document for document in render(values) if "pre-upgrade" in annotation(document, "hook")]
    documents.sort(key=lambda document: int(annotation(document, "hook-weight") or 0))
    job = next(document for document in documents if document["kind"] == "Job")
    earlier = documents[: documents.index(job)]
    secrets = {document["metadata"]["name"]: document["data"] for document in earlier if document["kind"] == "Secret"}
    pod = job["spec"]["template"]["spec"]
    [container] = pod["containers"]
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    with tempfile.TemporaryDirectory() as root:

        def moved(text: str) -> str:
            return re.sub(r'(^|")/', rf"\1{root}/", text, flags=re.MULTILINE)

        for mount in container["volumeMounts"]:
            folder, volume = Path(moved(mount["mountPath"])), volumes[mount["name"]]
            folder.mkdir(parents=True)
            for name, data in ({} if "emptyDir" in volume else secrets[volume["secret"]["secretName"]]).items():
                text = base64.b64decode(data).decode()
                (folder / name).write_text(moved(text) if name == "cluster.toml" else text)
                (folder / name).chmod(volume["secret"]["defaultMode"])
        variables = {variable["name"]: moved(variable.get("value", "a-pod")) for variable in container.get("env", [])}
        command = [sys.argv[1], *map(moved, container["args"])]
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False, timeout=60)


def annotation(document: dict, name: str) -> str:
    return document["metadata"].get("annotations", {}).get(f"helm.sh/{name}", "")


def an_upgrade_fails_with_a_setting_from_which_no_node_starts() -> None:
    tls = "tls.enabled=true,tls.clientCertificates=required,settings.JUMPGATE_GATEWAY_HTTP=off"
    all_files = f"{ALL_PODS},journal.enabled=true,{tls}"
    volume = "extraVolumes[0].name=own,extraVolumeMounts[0].name=own,extraVolumeMounts[0].mountPath=/own"
    # The hook doesn't wait for a volume that no setting names, because the upgrade may be about to make it.
    unnamed = f"{volume},extraVolumes[0].secret.secretName=later"
    named = f"{volume},extraVolumes[0].emptyDir.medium=Memory"
    for values in (
        "settings.JUMPGATE_DATABASE_0_MEMORY=1GiB",
        "volumes=false",
        all_files,
        unnamed,
        f"{named},settings.JUMPGATE_CLUSTER_KEEP=/own",
    ):
        ended = run_first_hook(values)
        assert ended.returncode == 0, (values, ended.stderr)
    # Only the nodes can have these files, so a check would fail.
    for values in (
        f"{volume},extraVolumes[0].persistentVolumeClaim.claimName=held,settings.JUMPGATE_SECURITY_TOKENS_FILE=/own/a",
        "podAnnotations.inject=yes,settings.JUMPGATE_SECURITY_TOKENS_FILE=/injected/tokens",
        "podLabels.inject=yes,extraEnv[0].name=JUMPGATE_SECURITY_TOKENS_FILE,extraEnv[0].value=/injected/tokens",
    ):
        assert "store-check" not in [document["metadata"]["name"] for document in render(values)], values
    for values, words in (
        ("settings.JUMPGATE_DATABASE_0_MEMORY=much", "memory"),
        ("settings.JUMPGATE_LIMITS_WHEN_FULL=evicted", "when_full"),
        ("settings.JUMPGATE_LIMITS_THREADS=many", "JUMPGATE_LIMITS_THREADS"),
        ("settings.JUMPGATE_REDIS_REPLICA=6380", "6380"),
        ("extraEnv[0].name=JUMPGATE_LOG_FORMAT,extraEnv[0].value=xml", "JUMPGATE_LOG_FORMAT"),
        ("settings.JUMPGATE_SECURITY_TOKENS_FILE=/misspelt/tokens", "misspelt"),
        ("podAnnotations.inject=yes,settings.JUMPGATE_LIMITS_THREADS=many", "JUMPGATE_LIMITS_THREADS"),
        ("auth.tokens={app write no-hash}", "tokens"),
    ):
        ended = run_first_hook(values)
        assert ended.returncode != 0 and words in ended.stderr, (values, ended.stderr)


def nodes_of(values: str) -> dict:
    """The spec of the StatefulSet."""
    [nodes] = [document["spec"] for document in render(values) if document["kind"] == "StatefulSet"]
    return nodes


def a_new_installation_survives_a_stop_of_all_pods_and_the_death_of_a_machine() -> None:
    nodes = nodes_of("nodes=3")
    pod = nodes["template"]["spec"]
    [claim], [container] = nodes["volumeClaimTemplates"], pod["containers"]
    [folder] = [mount["mountPath"] for mount in container["volumeMounts"] if mount["name"] == claim["metadata"]["name"]]
    [keep] = [variable["value"] for variable in container["env"] if variable["name"] == "JUMPGATE_CLUSTER_KEEP"]
    assert Path(keep).is_relative_to(folder), (keep, folder)
    [rule] = pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert rule["topologyKey"] == "kubernetes.io/hostname"


def pods_without_volumes_are_told_so_unless_they_would_misread_it() -> None:
    for values, expected in (
        ("image=jumpgate", ["off"]),
        ("image=jumpgate:0.7.0", []),
        ("settings.JUMPGATE_CLUSTER_KEEP=/own", ["/own"]),
        ("extraEnv[0].name=JUMPGATE_CLUSTER_KEEP,extraEnv[0].value=/own", ["/own"]),
    ):
        nodes = nodes_of(f"volumes=false,{values}")
        variables = nodes["template"]["spec"]["containers"][0]["env"]
        found = [variable["value"] for variable in variables if variable["name"] == "JUMPGATE_CLUSTER_KEEP"]
        assert found == expected and "volumeClaimTemplates" not in nodes, (values, found)


def the_production_values_give_the_journal_what_the_chart_asks_for() -> None:
    factor = re.search(r"or ([0-9.]+) times `memory`", (ROOT / "deploy/helm/values.yaml").read_text())[1]
    values = yaml.safe_load(
        re.search(r"```yaml\n(.*?)```", (ROOT / "docs/operating/kubernetes.md").read_text(), re.DOTALL)[1]
    )
    memory, journal = (int(size.removesuffix("Gi")) for size in (values["memory"], values["journal"]["size"]))
    assert journal >= float(factor) * memory, values


if __name__ == "__main__":
    every_container_follows_the_class_of_the_nodes()
    the_resources_of_every_container_can_be_set()
    an_upgrade_fails_with_a_setting_from_which_no_node_starts()
    a_new_installation_survives_a_stop_of_all_pods_and_the_death_of_a_machine()
    pods_without_volumes_are_told_so_unless_they_would_misread_it()
    the_production_values_give_the_journal_what_the_chart_asks_for()
