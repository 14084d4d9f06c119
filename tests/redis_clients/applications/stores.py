"""The two stores of the drill, each on three hosts. A host is a network namespace that ends with the drill."""

import json
import secrets
import signal
import subprocess
import time
import urllib.request

import redis

HOSTS = (1, 2, 3)
CLIENTS = 100
PATIENCE = 120.0


def address(host):
    return f"10.77.0.{host}"


def until(what, has_happened):
    """The first result of `has_happened` that is true. It may fail meanwhile."""
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        try:
            if result := has_happened():
                return result
        except (OSError, LookupError, redis.RedisError):
            pass
        time.sleep(0.05)
    raise TimeoutError(f"{what} hasn't happened")


class Network:
    """Three hosts on a bridge. The caller has a network namespace of its own, where the clients run."""

    def __init__(self):
        self.holders = {}
        self.ip(None, "link set lo up", "link add hosts type bridge", f"address add {address(CLIENTS)}/24 dev hosts", "link set hosts up")
        for host in HOSTS:
            holder = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
            self.holders[host] = subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            self.holders[host].stdout.readline()
            self.ip(None, f"link add h{host} type veth peer name eth0 netns {self.holders[host].pid}")
            self.ip(None, f"link set h{host} master hosts up")
            self.ip(host, "link set lo up", f"address add {address(host)}/24 dev eth0", "link set eth0 up")

    def on(self, host):
        return ["nsenter", "--net", "--target", str(self.holders[host].pid)] if host else []

    def ip(self, host, *commands):
        subprocess.run([*self.on(host), "ip", "-batch", "-"], input="\n".join(commands).encode(), check=True)

    def cut(self, host, is_cut):
        """Packets between `host` and the other hosts vanish. Clients still reach all."""
        for other in set(HOSTS) - {host}:
            for one, to in ((host, other), (other, host)):
                self.lose(one, to, is_cut)

    def silence(self, host, is_silent):
        """All packets from and to `host` vanish, also those of clients."""
        self.cut(host, is_silent)
        self.lose(None, host, is_silent)
        self.lose(host, CLIENTS, is_silent)

    def lose(self, host, to, is_lost):
        """No error tells the sender, as one would if the link were down."""
        nowhere = f"replace {address(to)} dev {'eth0' if host else 'hosts'} lladdr 02:00:00:00:00:00 nud permanent"
        self.ip(host, f"neighbour {nowhere}" if is_lost else f"neighbour flush to {address(to)} nud all")


class Store:
    """The processes of each host. The applications know all three Sentinels, which lead them to `port`."""

    for_clients = ",".join(f"{address(host)}:26379" for host in HOSTS)
    port = 6379

    def __init__(self, network, work):
        self.network, self.work, self.processes = network, work, {}

    def start(self, host):
        with open(self.work / f"host{host}.log", "ab") as log:
            start = lambda command: subprocess.Popen([*self.network.on(host), *command], cwd=self.work, stdout=log, stderr=log)
            self.processes[host] = [start(command) for command in self.commands(host)]

    def send(self, host, number):
        for process in self.processes[host]:
            process.send_signal(number)

    def end(self, hosts, number=signal.SIGKILL):
        for host in hosts:
            self.send(host, number)
        for host in hosts:
            for process in self.processes.pop(host):
                process.wait()


class Jumpgate(Store):
    """Default settings but for the patience, and a folder for `keep`."""

    name = "jumpgate"

    def __init__(self, network, work, program, keeps):
        super().__init__(network, work)
        self.program = program
        (work / "secret").touch(0o600)
        (work / "secret").write_text(secrets.token_hex(32))
        (work / "kept").mkdir()
        settings = ['[cluster]\nname = "jobs"', 'keep = "kept"' * keeps, '[security]\nsecret_file = "secret"', '[redis]\npatience = "30s"']
        ports = {"pulse": 8401, "stream": 9401, "gateway": 7401, "redis_standalone": self.port, "redis_sentinel": 26379}
        for host in HOSTS:
            settings += [f'[[node]]\nid = "n{host}"', *(f'{name} = "{address(host)}:{port}"' for name, port in ports.items())]
        (work / "cluster.toml").write_text("\n".join(settings))

    def commands(self, host):
        return [[self.program, "serve", "--config", str(self.work / "cluster.toml"), "--node", f"n{host}"]]

    def get(self, host, path):
        return urllib.request.urlopen(f"http://{address(host)}:7401{path}", timeout=2).read()

    def copies(self, host):
        """The primary of database 0 and its backups, as `host` knows them."""
        found = json.loads(self.get(host, "/v1/db/0/locate/any"))
        names = sorted(found["in_sync"], key=lambda name: name != found["primary"])
        return [int(name[1:]) for name in names] if found["primary"] else []

    def is_healed(self):
        return all(self.get(host, "/readyz/copies") is not None and len(self.copies(host)) >= 2 for host in HOSTS)

    def connect(self):
        return redis.Redis(address(1), self.port)


class RedisWithSentinel(Store):
    """A master, two replicas and three Sentinels, without persistence. A failover begins after 1 s instead of 30."""

    name = "Redis with Sentinel"

    def commands(self, host):
        common = ["--protected-mode", "no", "--dir", str(self.work)]
        sentinel = self.work / f"sentinel{host}.conf"
        if sentinel.exists():
            # If it came back empty while it is still the master, its replicas would be emptied, too.
            other = host % 3 + 1
            master = until("a failover", lambda: next((it for it in self.copies(other)[:1] if it != host), None))
        else:
            master = 1
            settings = [f"monitor mymaster {address(1)} 6379 2", "down-after-milliseconds mymaster 1000", "failover-timeout mymaster 3000"]
            sentinel.write_text("".join(f"sentinel {line}\n" for line in settings))
        copy = self.work / f"copy{host}.rdb"
        copy.unlink(missing_ok=True)
        server = ["redis-server", "--save", "", "--dbfilename", copy.name, "--repl-diskless-sync-delay", "0", *common]
        return [server + ["--replicaof", address(master), "6379"] * (master != host), ["redis-server", str(sentinel), "--sentinel", *common]]

    def copies(self, host):
        sentinel = redis.Redis(address(host), 26379, socket_timeout=2)
        master = int(sentinel.sentinel_master("mymaster")["ip"].rpartition(".")[2])
        return [master, *sorted(set(HOSTS) - {master})]

    def is_healed(self):
        masters = {self.copies(host)[0] for host in HOSTS}
        info = redis.Redis(address(min(masters)), socket_timeout=2).info("replication")
        known = redis.Redis(address(1), 26379).sentinel_master("mymaster")
        has_replicas = all(info[f"slave{nth}"]["state"] == "online" for nth in (0, 1))
        return len(masters) == 1 and has_replicas and known["num-slaves"] >= 2 and known["num-other-sentinels"] == 2

    def connect(self):
        return redis.Redis(address(self.copies(1)[0]))
