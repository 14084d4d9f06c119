"""Through HAProxy, BullMQ lists all its workers, and coredis' cache hits and hears of changes.

python3 -m tests.redis.clients.balancer JUMPGATE
"""

import asyncio
import sys
import tempfile
from collections.abc import Awaitable, Callable

import bullmq
import coredis
from coredis.patterns.cache import LRUCache

from tests.harness.checks import check, ensure
from tests.harness.cluster import Cluster, free_port
from tests.harness.processes import require, running
from tests.harness.resp import ask
from tests.harness.waiting import PATIENCE, eventually

WORKERS = 5


async def until(condition: Callable[[], Awaitable[bool]]) -> None:
    async with asyncio.timeout(PATIENCE):
        while not await condition():
            await asyncio.sleep(0.02)


async def bullmq_lists_all_workers(port: int, _cluster: Cluster) -> None:
    async def work(_job: bullmq.Job, _token: str) -> None:
        pass

    options = {"connection": {"host": "127.0.0.1", "port": port}}
    workers = [bullmq.Worker("mail", work, {**options, "name": f"worker{nth}"}) for nth in range(WORKERS)]
    # Their connections go to all nodes.
    queues = [bullmq.Queue("mail", options) for _ in range(6)]

    async def are_all_listed() -> bool:
        lists = [await queue.get_workers() for queue in queues]
        expected = {worker.clientName for worker in workers}
        return all({client["rawname"] for client in clients} == expected for clients in lists)

    await until(are_all_listed)
    check("the nodes of the workers", len({client["laddr"] for client in await queues[0].get_workers()}), 3)
    await workers.pop().close(force=True)
    await until(are_all_listed)
    for each in (*workers, *queues):
        await each.close()


async def coredis_caches_values(port: int, cluster: Cluster) -> None:
    cache = LRUCache()
    async with coredis.Redis("127.0.0.1", port, cache=cache) as client:
        for value in (b"1", b"2", b"3"):
            ask(cluster.standalone_port(int(value)), "SET", "greeting", value)

            async def is_read_from_cache(value: bytes = value) -> bool:
                hits = cache.stats.hits.total()
                return await client.get("greeting") == value and cache.stats.hits.total() > hits

            await until(is_read_from_cache)
        tracking = [found for found in await client.client_list() if "t" in found["flags"]]
        target = await client.client_list(identifiers=[await client.client_getredir()])
        ensure(any(found["laddr"] != target[0]["laddr"] for found in tracking), "all connections had one node")


def main() -> None:
    with tempfile.TemporaryDirectory() as work, Cluster(sys.argv[1], work, False) as cluster:
        port = free_port() + 1
        lines = ["listen redis", "mode tcp", "balance roundrobin", "maxconn 100", f"bind 127.0.0.1:{port}"]
        lines += [f"timeout {kind} 60s" for kind in ("connect", "client", "server")]
        lines += [f"server n{node} 127.0.0.1:{cluster.standalone_port(node)}" for node in cluster.nodes]
        (cluster.work / "haproxy.cfg").write_text("\n".join(lines) + "\n")
        with running(require("haproxy"), "-f", cluster.work / "haproxy.cfg"):
            eventually(lambda: ask(port, "PING"))
            for test in (bullmq_lists_all_workers, coredis_caches_values):
                asyncio.run(test(port, cluster))
                print("ok:", test.__name__.replace("_", " "), flush=True)


if __name__ == "__main__":
    main()
