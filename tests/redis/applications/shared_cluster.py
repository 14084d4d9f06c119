"""Celery, Django's sessions and a cache share one cluster, each with a token for its own database.

    python3 -m tests.redis.applications.shared_cluster JUMPGATE

The cache is written far beyond its limit while each node is killed in turn. Then all nodes die, and a backup is
restored. No job and no session may be missing, and no token may reach the database of another.
"""

import contextlib
import ftplib
import io
import itertools
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence

import django
from django.conf import settings

from tests.harness.checks import check
from tests.harness.cluster import Cluster
from tests.harness.credentials import make_token
from tests.harness.http_client import fetch
from tests.harness.ledgers.jobs import read_jobs
from tests.harness.processes import kill_group
from tests.harness.resp import Connection
from tests.redis.applications import programs
from tests.redis.applications.stores import until

PROGRAM, NODES = sys.argv[1], (1, 2, 3)
DATABASES = {"jobs": 0, "sessions": 1, "cache": 2}
CACHE_BYTES, PAGE_BYTES = 4 << 20, 20_000
WAITING_JOBS, VISIBILITY_TIMEOUT = 200, 5
SETTINGS = """
[database.0]
name = "jobs"
memory = "16MiB"
queues = ["celery"]

[database.1]
name = "sessions"
when_full = "refuse"

[database.2]
name = "cache"
memory = "4MiB"
when_full = "evict"

[database.3]
memory = "1MiB"
"""


class SharedCluster(Cluster):
    def settings(self, *options: str) -> str:
        return super().settings("--ftp", *options) + SETTINGS

    def kill_and_start(self, nodes: Sequence[int]) -> None:
        for node in nodes:
            self.kill(node)
        time.sleep(1)
        for node in nodes:
            self.start(node)
        self.wait_for_copies()


def make_tokens(file: pathlib.Path) -> dict[str, str]:
    roles = {
        "admin": ["--role", "admin"],
        **{name: ["--role", "write", "--db", str(db)] for name, db in DATABASES.items()},
    }
    return {name: make_token(PROGRAM, file, name, *options) for name, options in roles.items()}


def jumpgate(owner: str, *words: object) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "JUMPGATE_TOKEN": tokens[owner], "JUMPGATE_URL": ",".join(map(cluster.url, NODES))}
    return subprocess.run([PROGRAM, *map(str, words)], env=environment, capture_output=True, text=True, check=False)


def metrics(owner: str, node: int) -> dict[str, float]:
    login = {"Authorization": f"Bearer {tokens[owner]}"}
    lines = fetch(cluster.url(node) + "/metrics", login, timeout=10).decode().splitlines()
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))}


def start_django() -> None:
    def cache(owner: str) -> dict[str, object]:
        options = {
            "CLIENT_CLASS": "django_redis.client.SentinelClient",
            "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
            "SENTINELS": [("127.0.0.1", cluster.sentinel_port(node)) for node in NODES],
            "PASSWORD": tokens[owner],
        }
        return {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": f"redis://mymaster/{DATABASES[owner]}",
            "OPTIONS": options,
        }

    settings.configure(
        SECRET_KEY="for a test",
        CACHES={"default": cache("cache"), "sessions": cache("sessions")},
        SESSION_CACHE_ALIAS="sessions",
    )
    django.setup()


class Site(threading.Thread):
    """Logs users in, and caches pages without an expiry. It notes what was acknowledged."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.sessions, self.cached_bytes, self.has_ended = {}, 0, threading.Event()
        self.start()

    def run(self) -> None:
        for user in itertools.count():
            if self.has_ended.wait(0.005):
                return
            # During a failover a request may fail.
            with contextlib.suppress(Exception):
                session = SessionStore()
                session["user"] = user
                session.save()
                self.sessions[session.session_key] = user
                cache.set(f"page:{user}", os.urandom(PAGE_BYTES), timeout=None)
                self.cached_bytes += PAGE_BYTES

    def check_sessions(self, when: str) -> None:
        missing = [key for key, user in self.sessions.items() if SessionStore(key).get("user") != user]
        check(f"the sessions that are missing {when}", missing, [])


def jobs(kind: str) -> set[str]:
    return set(read_jobs(ledger, "Celery", kind))


def await_progress(site: Site) -> None:
    done, cached_bytes = len(jobs("done")), site.cached_bytes
    until("more work", lambda: len(jobs("done")) >= done + 20 and site.cached_bytes >= cached_bytes + 2 * CACHE_BYTES)


def check_commands(owner: str, other: int) -> None:
    """`owner` tries each command that can name or touch another database."""
    refused = [
        ["SELECT", other],
        ["FLUSHALL"],
        ["SWAPDB", DATABASES[owner], other],
        ["MOVE", "own", other],
        ["COPY", "own", "own", "DB", other],
        ["EVAL", f"redis.call('SELECT', {other}) return redis.call('KEYS', '*')", 0],
        ["EVAL", "return redis.call('FLUSHALL')", 0],
        ["EVAL", f"return redis.call('COPY', 'own', 'own', 'DB', {other})", 0],
        ["MONITOR"],
        ["SLOWLOG", "GET"],
        ["PSYNC", "?", -1],
    ]
    with contextlib.closing(Connection(cluster.standalone_port(1))) as client:
        check(
            "the login",
            [
                it.error
                for it in client.pipeline([["AUTH", tokens[owner]], ["SELECT", DATABASES[owner]], ["SET", "own", 1]])
            ],
            [""] * 3,
        )
        check(f"the commands that {owner} may send", [words for words in refused if not client.ask(*words).error], [])
        transaction = client.pipeline([["MULTI"], ["SELECT", other], ["KEYS", "*"], ["EXEC"]])
        check("whether a transaction is refused", bool(transaction[-1].error), True)
        check(
            "whether INFO tells of the other database",
            f"db{other}:".encode() in client.ask("INFO", "keyspace").value,
            False,
        )
        users = {word for word in client.ask("CLIENT", "LIST").value.decode().split() if word.startswith("user=")}
        check("the users in CLIENT LIST", users, {f"user={owner}"})


def check_tools(owner: str, other: int) -> None:
    exported = jumpgate(owner, "export", "--db", DATABASES[owner])
    check(
        f"the export of {owner}",
        (exported.returncode, {json.loads(line)["db"] for line in exported.stdout.splitlines()}),
        (0, {DATABASES[owner]}),
    )
    for words in (
        ["export", "--db", other],
        ["export"],
        ["export", "--format", "rdb"],
        ["backup", ledger / "refused"],
        ["list", "--db", other],
    ):
        answer = jumpgate(owner, *words)
        check(
            f"whether {owner} is refused {words}",
            (answer.returncode != 0, "celery" in answer.stdout and owner != "jobs"),
            (True, False),
        )
    check(f"the metrics of database {other}", [name for name in metrics(owner, 1) if f'db="{other}"' in name], [])


def check_overfull_queue() -> None:
    """A backup may have more jobs than their database's limit. They are restored, but no client gets that much room."""
    with contextlib.closing(Connection(cluster.standalone_port(1))) as client:
        job, count = "j" * 10_000, 140
        client.pipeline([["AUTH", tokens["admin"]], ["SELECT", 4], ["RPUSH", "q", *[job] * count], ["SELECT", 3]])
        restore = ["import", jumpgate("admin", "backup", ledger / "overfull").stdout.strip(), "--from-db", 4, "--db", 3]
        check(
            "whether the dry run warns", "more than its limit" in jumpgate("admin", *restore, "--dry-run").stderr, True
        )
        check(
            "the restored jobs",
            (jumpgate("admin", *restore).returncode, client.ask("LLEN", "q").value),
            (0, b"%d" % count),
        )
        check("the error of a push", client.ask("RPUSH", "q", job).error[:3], "OOM")
        client.ask("DEL", "q")
        script = "redis.call('DEL', 'other') return redis.call('RPUSH', 'q', ARGV[1])"
        pushed = sum(not client.ask("EVAL", script, 0, job).error for _ in range(count))
        check(f"whether a script has stopped a tenth beyond the limit, after {pushed} jobs", 90 < pushed < 120, True)


def check_ftp(owner: str) -> None:
    with ftplib.FTP(timeout=10) as ftp:
        ftp.connect("127.0.0.1", cluster.ftp_port(1))
        ftp.login(owner, tokens[owner])
        for attempt in (
            ftp.nlst,
            lambda: ftp.storbinary("STOR file", io.BytesIO(b"text")),
            lambda: ftp.retrlines("RETR file"),
        ):
            with contextlib.suppress(ftplib.error_perm):
                attempt()
                sys.exit(f"{owner} reaches the files")


with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
    ledger = pathlib.Path(work)
    tokens = make_tokens(ledger / "tokens")
    # With three copies, a late node on a busy machine and a killed one lose nothing together.
    variables = {
        "JUMPGATE_SECURITY_TOKENS_FILE": str(ledger / "tokens"),
        "JUMPGATE_CLUSTER_PARTITIONS": "64",
        "JUMPGATE_CLUSTER_REPLICAS": "3",
    }
    cluster = stack.enter_context(SharedCluster(PROGRAM, work, variables=variables))
    start_django()
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import cache

    os.environ.update(PASSWORD=tokens["jobs"], VISIBILITY_TIMEOUT=str(VISIBILITY_TIMEOUT))
    store = ",".join(f"127.0.0.1:{cluster.sentinel_port(node)}" for node in NODES)
    with contextlib.ExitStack() as running:
        running.callback(programs.Worker("Celery", store, ledger).end)
        producer, site = programs.start("Celery", store, ledger, "enqueue", "100000", "2500"), Site()
        running.callback(kill_group, producer)
        running.callback(site.has_ended.set)
        await_progress(site)
        for node in NODES:
            cluster.kill_and_start([node])
            await_progress(site)
        site.has_ended.set()
        site.join()
        kill_group(producer)
        # A worker may have exited in a failover. Celery looks for the jobs that it had taken when another worker
        # starts.
        time.sleep(VISIBILITY_TIMEOUT)
        running.callback(programs.Worker("Celery", store, ledger).end)
        until("the end of all jobs", lambda: jobs("acknowledged") <= jobs("done"))
    site.check_sessions("after the failovers")
    print(
        f"3 failovers: {len(jobs('acknowledged'))} jobs are done, {len(site.sessions)} sessions are there, "
        f"{site.cached_bytes >> 20} MiB were cached"
    )

    for kind in ("acknowledged", "done"):
        (ledger / f"celery.{kind}").unlink()
    check(
        "the producer's exit code", programs.start("Celery", store, ledger, "enqueue", str(WAITING_JOBS), "0").wait(), 0
    )
    seen = [metrics("admin", node) for node in NODES]
    queued = seen[0]['jumpgate_queue_length{db="0",name="jobs",key="celery"}']
    check("whether the metrics have the waiting jobs", queued >= WAITING_JOBS, True)
    check(
        "whether the cache is full",
        0.9 < seen[0]['jumpgate_database_bytes{db="2",name="cache"}'] / CACHE_BYTES < 1.05,
        True,
    )
    evicted = {
        name: sum(it[f'jumpgate_database_evicted_keys_total{{db="{db}",name="{name}"}}'] for it in seen)
        for name, db in DATABASES.items()
    }
    check("the databases with evictions", [name for name, keys in evicted.items() if keys], ["cache"])
    backup = jumpgate("admin", "backup", ledger / "backups")
    check(f"the backup's exit code ({backup.stderr})", backup.returncode, 0)
    cluster.kill_and_start(NODES)
    check("the keys after the death of all nodes", jumpgate("admin", "export").stdout, "")
    restored = jumpgate("admin", "import", backup.stdout.strip())
    check(f"the restore's exit code ({restored.stderr})", restored.returncode, 0)
    until("a connection for sessions", lambda: SessionStore().exists("none") is False)

    for owner, other in itertools.permutations(DATABASES, 2):
        check_commands(owner, DATABASES[other])
        check_tools(owner, DATABASES[other])
    check_ftp("cache")
    check_overfull_queue()
    until("cache.clear()", lambda: cache.clear() or not cache.keys("*"))
    site.check_sessions("after the restore and cache.clear()")
    stack.callback(programs.Worker("Celery", store, ledger).end)
    until("the end of the restored jobs", lambda: jobs("acknowledged") <= jobs("done"))
    print(
        f"a restore: {len(jobs('acknowledged'))} jobs are done, all sessions are there, "
        "and no token has reached another's database"
    )
