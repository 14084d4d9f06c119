"""Celery, RQ and Sidekiq do numbered jobs while the hosts of their store fail. It needs root, for network namespaces.

The exit code is 1 if jumpgate has lost an acknowledged job, or repeated one without a fault, or if a worker has exited
while its own node was sound.
"""

import argparse
import collections
import contextlib
import itertools
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from typing import Any

from tests.harness.ledgers.jobs import read_jobs, undone_jobs
from tests.harness.network import HOSTS, Network, address, restart_in_namespaces
from tests.harness.processes import kill_group
from tests.redis.applications import programs
from tests.redis.applications.stores import CarefulRedis, Jumpgate, RedisWithSentinel, Store, until

# One of RQ's workers does one job at a time.
WORKERS = {"Celery": 1, "RQ": 3, "Sidekiq": 1}
ROLES = ("primary", "backup", "workers' node")
# Sidekiq looks for scheduled jobs every 2.5 to 7.5 s.
QUIET_SECONDS = 20
# Between two rounds of faults. Without it, workers would spend most of their time on starting again.
CALM_SECONDS = 15
# Shorter than jumpgate's patience, as all outages here are.
MAJORITY_SECONDS = 20
# A worker may take so long after the end of a fault to notice it, and to exit.
EXIT_SECONDS = 10


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, file=sys.stderr)


class Witness:
    """Notes which workers had a connection to a host when its fault began or ended.

    Connections to Sentinels don't count.
    """

    def __init__(self, store: Store, workers: list[programs.Worker]) -> None:
        self.store, self.workers, self.hits = store, workers, collections.defaultdict(list)

    def workers_at(self, host: int) -> set[programs.Worker]:
        sockets = subprocess.check_output(["ss", "-Htnp", "dst", f"{address(host)}:{self.store.port}"], text=True)
        sessions = set()
        for process in re.findall(r"pid=(\d+)", sockets):
            with contextlib.suppress(ProcessLookupError):
                sessions.add(os.getsid(int(process)))
        return {worker for worker in self.workers if worker.process.pid in sessions}

    @contextlib.contextmanager
    def fault_of(self, *hosts: int) -> Iterator[None]:
        begun, hit = time.time(), set().union(*map(self.workers_at, hosts))
        yield
        for worker in hit.union(*map(self.workers_at, hosts)):
            self.hits[worker].append((begun, time.time() + EXIT_SECONDS))

    def exits_at_sound_nodes(self, worker: programs.Worker) -> list[float]:
        """The times of those exits that no fault of the worker's own node explains."""
        return [at for at in worker.exits if not any(begun <= at <= end for begun, end in self.hits[worker])]


def host_of(store: Store, witness: Witness, role: str) -> int:
    """While a backup is being replaced, the host after the primary stands in for it."""
    if role == "workers' node":
        return max(HOSTS, key=lambda host: len(witness.workers_at(host)))
    asked = itertools.cycle(HOSTS)
    copies = until("a primary", lambda: store.copies(next(asked)))
    return {"primary": copies[0], "backup": [*copies, copies[0] % 3 + 1][1]}[role]


@contextlib.contextmanager
def paused(store: Store, host: int) -> Iterator[None]:
    store.send(host, signal.SIGSTOP)
    yield
    store.send(host, signal.SIGCONT)


@contextlib.contextmanager
def cut_off(store: Store, host: int) -> Iterator[None]:
    store.network.cut(host, True)
    yield
    store.network.cut(host, False)


@contextlib.contextmanager
def killed(store: Store, host: int) -> Iterator[None]:
    store.end([host])
    yield
    store.start(host)


@contextlib.contextmanager
def silently_dead(store: Store, host: int) -> Iterator[None]:
    store.network.silence(host, True)
    store.end([host])
    yield
    store.network.silence(host, False)
    store.start(host)


def faults(store: Store, witness: Witness) -> Iterator[bool]:
    """In each round each fault hits another role, while the last one heals, except for a second death.

    Then all copies are awaited.
    """
    for round in itertools.count():
        for nth, (fault, seconds) in enumerate({killed: 2.5, paused: 2.5, cut_off: 2.5, silently_dead: 10}.items()):
            if fault is silently_dead:
                # The killed host may have had no quorum to join since. With a second death, most of the data would be
                # gone.
                until("healing", store.is_healed)
            role = ROLES[(round + nth) % 3]
            host = host_of(store, witness, role)
            say(f"the {role}, host {host}, is {fault.__name__.replace('_', ' ')}")
            with witness.fault_of(host), fault(store, host):
                time.sleep(seconds)
        until("healing", store.is_healed)
        if round == 1:
            time.sleep(CALM_SECONDS)
            stays = host_of(store, witness, "workers' node")
            one, other = set(HOSTS) - {stays}
            say(f"all but the workers' node, host {stays}, are away")
            with witness.fault_of(one, other), paused(store, one), cut_off(store, other):
                time.sleep(MAJORITY_SECONDS)
            until("healing", store.is_healed)
        time.sleep(CALM_SECONDS)
        yield round >= 2


def rolling_restarts(store: Store, witness: Witness) -> Iterator[bool]:
    for round in itertools.count():
        host = HOSTS[round % 3]
        say(f"host {host} is restarted")
        with witness.fault_of(host):
            store.end([host], signal.SIGTERM)
            store.start(host)
        until("healing", store.is_healed)
        time.sleep(CALM_SECONDS)
        yield round >= 2


def stops_of_all(store: Store, witness: Witness) -> Iterator[bool]:
    while True:
        time.sleep(CALM_SECONDS)
        say("all hosts are stopped and started")
        with witness.fault_of(*HOSTS):
            store.end(HOSTS, signal.SIGTERM)
            for host in HOSTS:
                store.start(host)
        until("healing", store.is_healed)
        yield True


def no_faults(_store: Store, _witness: Witness) -> Iterator[bool]:
    while True:
        time.sleep(1)
        yield True


MODES = {"calm": no_faults, "faults": faults, "rolling": rolling_restarts, "keep": stops_of_all}
REDIS_SETUPS = {"redis": RedisWithSentinel, "careful-redis": CarefulRedis}


def in_store(store: Any, application: str) -> set[str]:
    """The jobs that the application still has in its queues, or keeps for a later attempt."""
    client, found = store.connect(), set()
    patterns = {"Celery": ["celery", "unacked"], "RQ": ["rq:queue:*", "rq:wip:*", "rq:failed:*", "rq:scheduled:*"]}
    readers = {
        b"list": lambda key: client.lrange(key, 0, -1),
        b"zset": lambda key: client.zrange(key, 0, -1),
        b"hash": client.hvals,
    }
    for pattern in patterns.get(application, ["queue:*", "schedule", "retry"]):
        for key in client.scan_iter(pattern, count=1000):
            # RQ's strings only say since when a job has been in its list of popped ones.
            for member in readers.get(client.type(key), lambda _: ())(key):
                found.update(job.decode() for job in re.findall(rb"\b(?:job|later)-\d+\b", member))
    return found


def drain(ledger: pathlib.Path, applications: Iterable[str]) -> None:
    """Waits until all acknowledged jobs are done, or none has been for a while."""
    left, since = None, time.monotonic()
    while time.monotonic() < since + QUIET_SECONDS and left != 0:
        now = sum(len(undone_jobs(ledger, application)) for application in applications)
        left, since = now, since if now == left else time.monotonic()
        time.sleep(1)


def count(store: Any, ledger: pathlib.Path, application: str, restarts: int) -> tuple[int, int, list[object]]:
    """The numbers of missing and of repeated jobs, and a row of the table."""
    acknowledged, done, kept = (
        read_jobs(ledger, application, "acknowledged"),
        read_jobs(ledger, application, "done"),
        in_store(store, application),
    )
    jobs, later = ({job for job in acknowledged if job.startswith(kind)} for kind in ("job", "later"))
    missing, missing_later = (sorted(it - done.keys() - kept) for it in (jobs, later))
    if missing or missing_later:
        times = [
            f"{job} ({time.strftime('%H:%M:%S', time.localtime(acknowledged[job][0]))})"
            for job in missing + missing_later
        ]
        say(f"{application} lacks {', '.join(times[:10])}")
    wait = max(done[job][0] - acknowledged[job][0] for job in jobs & done.keys())
    twice = sum(len(times) > 1 for times in done.values())
    figures = [
        len(jobs),
        len(missing),
        len(jobs & kept - done.keys()),
        twice,
        f"{wait:.1f} s",
        f"{len(missing_later)} of {len(later)}",
        restarts,
    ]
    return len(missing), twice, [store.name, application, *figures]


def drill(store: Store, mode: str, options: argparse.Namespace) -> list[tuple[bool, list[object]]]:
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: store.end(list(store.processes)))
        for host in HOSTS:
            store.start(host)
        until("the start", store.is_healed)
        workers = {
            it: [programs.Worker(it, store.for_clients, store.work) for _ in range(WORKERS[it])]
            for it in options.applications
        }
        producers = [
            programs.start(it, store.for_clients, store.work, "enqueue", str(options.jobs), str(options.seconds))
            for it in workers
        ]
        all_workers = list(itertools.chain.from_iterable(workers.values()))
        for worker in all_workers:
            stack.callback(worker.end)
        for producer in producers:
            stack.callback(kill_group, producer)
        until("a first job", lambda: all(read_jobs(store.work, application, "done") for application in workers))
        witness = Witness(store, all_workers)
        for has_had_each in MODES[mode](store, witness):
            if has_had_each and all(producer.poll() is not None for producer in producers):
                break
        if any(producer.returncode for producer in producers):
            raise SystemExit("a producer has failed; --logs keeps its log")
        drain(store.work, workers)
        for worker in all_workers:
            worker.end()
        results = []
        for application, own in workers.items():
            for worker in own:
                for at in worker.exits:
                    say(f"a worker of {application} exited at {time.strftime('%H:%M:%S', time.localtime(at))}")
            missing, twice, row = count(store, store.work, application, sum(worker.restarts for worker in own))
            needless = sum(len(witness.exits_at_sound_nodes(worker)) for worker in own)
            results.append((missing + needless > 0 or mode == "calm" and twice > 0, [*row, needless]))
        return results


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="example: python3 -m tests.redis.applications.drill target/release/jumpgate faults redis",
    )
    parser.add_argument("jumpgate", type=os.path.abspath, help="the program")
    parser.add_argument(
        "runs",
        nargs="+",
        choices=[*MODES, *REDIS_SETUPS],
        help="`redis` has the faults of `faults`, with Sentinel; `careful-redis` adds AOF and min-replicas-to-write",
    )
    parser.add_argument("--jobs", type=int, default=20_000, help="for each application (20000)")
    parser.add_argument("--seconds", type=float, default=180, help="the least time for enqueuing them (180)")
    parser.add_argument("--applications", nargs="+", choices=WORKERS, default=list(WORKERS))
    parser.add_argument("--logs", type=pathlib.Path, help="a new folder that keeps all logs")
    options = parser.parse_args()
    if REDIS_SETUPS.keys() & options.runs and not shutil.which("redis-server"):
        parser.error("a run with Redis needs redis-server on the PATH")
    restart_in_namespaces("--net")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    network, has_failed = Network(), False
    columns = [
        "run",
        "store",
        "application",
        "jobs",
        "missing",
        "kept for later",
        "done twice",
        "longest wait",
        "scheduled, missing",
    ]
    columns += ["workers' exits", "at a sound node"]
    print("|", " | ".join(columns), "|\n" + "|---" * len(columns) + "|")
    with tempfile.TemporaryDirectory() as temporary:
        for run in options.runs:
            work = (options.logs or pathlib.Path(temporary)).resolve() / run
            work.mkdir(parents=True)
            store: Store
            if run in REDIS_SETUPS:
                store, mode = REDIS_SETUPS[run](network, work), "faults"
            else:
                store, mode = Jumpgate(network, work, options.jumpgate, run == "keep"), run
            for is_bad, row in drill(store, mode, options):
                print("|", " | ".join(map(str, [mode, *row])), "|", flush=True)
                has_failed |= is_bad and run not in REDIS_SETUPS
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
