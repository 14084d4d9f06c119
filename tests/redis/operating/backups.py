"""Takes backups under transfers, moving jobs and faults, and restores each into a cluster of another size.

A restore must have the exact sum of all accounts, and every job once. So many keys lie between the accounts, and
between the lists, that a snapshot reads them in different parts.
"""

import argparse
import collections
import contextlib
import itertools
import pathlib
import random
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence

from tests.harness.cluster import Cluster
from tests.harness.resp import Connection, Reply
from tests.harness.waiting import PATIENCE

ACCOUNTS, JOBS, FILLERS = 40, 3000, 40_000
# Database 0, and one partition of the main key space.
SPACES = ("database", "main")
FAULTS = ("none", "kill the primary", "pause the primary", "kill another node", "stop the primary")


def key(name: str) -> str:
    return f"{{bank}}{name}"


ACCOUNT_KEYS = [key(f"{nth * FILLERS // ACCOUNTS:06}:account") for nth in range(ACCOUNTS)]
LISTS = [key(f"{nth * FILLERS // 3:06}:list") for nth in range(3)]
# A job is in a list or here, where transactions move it. Its members are rows, which a snapshot reads after all keys.
RUNNING = key("running")
TAKE = "local job = redis.call('RPOP', KEYS[1]) if job then redis.call('SADD', KEYS[2], job) end"
FINISH = "local job = redis.call('SPOP', KEYS[2]) if job then redis.call('LPUSH', KEYS[1], job) end"


def connect(cluster: Cluster, space: str, node: int) -> Connection:
    return Connection((cluster.redis_port if space == "main" else cluster.standalone_port)(node))


def insist(cluster: Cluster, space: str, commands: Sequence[Sequence[object]]) -> list[Reply]:
    """For commands that may be repeated."""
    end = time.monotonic() + PATIENCE
    while True:
        with contextlib.closing(connect(cluster, space, 1)) as client:
            replies = client.pipeline(commands)
        errors = [reply.error for reply in replies if reply.error]
        if not errors:
            return replies
        assert time.monotonic() < end, errors[:3]


def fill(cluster: Cluster, space: str) -> None:
    for first in range(0, FILLERS, 1000):
        insist(
            cluster,
            space,
            [["MSET", *(it for nth in range(first, first + 1000) for it in (key(f"{nth:06}"), "x" * 200))]],
        )
    jobs = [["RPUSH", name, *range(nth, JOBS, len(LISTS))] for nth, name in enumerate(LISTS)]
    insist(cluster, space, [["MULTI"], ["DEL", *LISTS], *jobs, *(["SET", it, 1000] for it in ACCOUNT_KEYS), ["EXEC"]])


def step() -> list[Sequence[object]]:
    (payer, payee), amount, (source, target) = (
        random.sample(ACCOUNT_KEYS, 2),
        random.randrange(100),
        random.sample(LISTS, 2),
    )
    return [
        *(["MULTI"], ["DECRBY", payer, amount], ["INCRBY", payee, amount], ["EXEC"]),
        ["BLMOVE", source, target, "RIGHT", "LEFT", 0.01],
        ["EVAL", TAKE if random.random() < 0.52 else FINISH, 2, source, RUNNING],
    ]


def work(cluster: Cluster, space: str, stopping: threading.Event) -> None:
    while not stopping.wait(0.02):
        with (
            contextlib.suppress(OSError),
            contextlib.closing(connect(cluster, space, random.randint(1, cluster.size))) as client,
        ):
            while not stopping.is_set():
                client.pipeline([words for _ in range(4) for words in step()])


def check(cluster: Cluster, space: str) -> tuple[int, ...]:
    """Returns the accounts."""
    reads = [["MGET", *ACCOUNT_KEYS], ["SMEMBERS", RUNNING], *(["LRANGE", it, 0, -1] for it in LISTS)]
    accounts, *places = ([int(it.value) for it in reply.value] for reply in insist(cluster, space, reads))
    assert sum(accounts) == 1000 * ACCOUNTS, f"{space}: the sum is {sum(accounts)}"
    found = collections.Counter(itertools.chain(*places))
    assert not (wrong := {job: found[job] for job in range(JOBS) if found[job] != 1}), (
        f"{space}: jobs and how often: {wrong}"
    )
    assert int(insist(cluster, space, [["DBSIZE"]])[0].value) >= FILLERS + ACCOUNTS
    return tuple(accounts)


def url(cluster: Cluster) -> list[str]:
    return ["--url", ",".join(cluster.url(node) for node in cluster.nodes), "--timeout", "60s"]


def back_up(program: str, cluster: Cluster, folder: pathlib.Path, fault: str) -> str:
    """The fault strikes when the snapshot of database 0, which comes first, is begun and not ended."""
    primary = cluster.primary()
    backup = subprocess.Popen([program, "backup", folder, *url(cluster)], stdout=subprocess.PIPE, text=True)
    while backup.poll() is None and not any(size(it) > 1 << 20 for it in folder.glob("*.new-*")):
        time.sleep(0.001)
    node = primary % cluster.size + 1 if fault == "kill another node" else primary
    if fault.startswith("pause"):
        cluster.pause(node, 1.5)
    elif fault != "none":
        process = cluster.nodes[node]
        (process.terminate if fault.startswith("stop") else process.kill)()
        process.wait()
        cluster.start(node)
    file = backup.communicate()[0].strip()
    assert backup.returncode == 0, f"{fault}: the backup has failed"
    cluster.wait_for_copies()
    return file


def size(path: pathlib.Path) -> int:
    with contextlib.suppress(FileNotFoundError):
        return path.stat().st_size
    return 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jumpgate")
    parser.add_argument("--backups", type=int, default=len(FAULTS), help="how many (%(default)s)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work_folder, contextlib.ExitStack() as stack:
        folders = [pathlib.Path(tempfile.mkdtemp(dir=work_folder)) for _ in range(3)]
        # With three copies, a late node on a busy machine and a killed one lose nothing together.
        cluster = stack.enter_context(
            Cluster(options.jumpgate, folders[0], variables={"JUMPGATE_CLUSTER_REPLICAS": "3"})
        )
        for space in SPACES:
            fill(cluster, space)
        stopping = threading.Event()
        stack.callback(stopping.set)
        for space in SPACES * 2:
            threading.Thread(target=work, args=(cluster, space, stopping), daemon=True).start()
        faults = itertools.islice(itertools.cycle(FAULTS), options.backups)
        files = [(fault, back_up(options.jumpgate, cluster, folders[1], fault)) for fault in faults]
        stopping.set()
        cluster.stop()
        other = stack.enter_context(Cluster(options.jumpgate, folders[2], has_faults=False, size=2))
        states = set()
        for fault, file in files:
            insist(other, "database", [["FLUSHALL"]])
            insist(other, "main", [["DEL", RUNNING, *LISTS, *ACCOUNT_KEYS]])
            subprocess.run(
                [options.jumpgate, "import", file, "--replace", *url(other)], check=True, capture_output=True
            )
            states.update(check(other, space) for space in SPACES)
            print(f"{fault}: the sums are exact, and each job is there once", flush=True)
        assert len(states) > len(files), "the clients have hardly written"


if __name__ == "__main__":
    main()
