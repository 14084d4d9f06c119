"""Starts a real Redis and the program under its name with the same settings, and in the ways of launchers.

python3 -m tests.redis.redis_server.settings JUMPGATE [REDIS_SERVER]

SEEDS is the number of generated command lines and files.
"""

import contextlib
import os
import random
import re
import shutil
import signal
import socket
import subprocess
from http.client import HTTPConnection

from tests.harness.checks import check, expect
from tests.harness.cluster import free_port
from tests.harness.credentials import certificates
from tests.harness.processes import kill
from tests.harness.resp import Connection
from tests.harness.waiting import PATIENCE, until
from tests.redis.redis_server.folder import READY, Folder, run_all

PASSWORD = "s3cret wörd"
# Settings, each with some of its lists of values.
SETTINGS = {
    "save": [[""], ['""'], ["''"], ["60", "1"], ["900 1 300 10"], ["60"]],
    "databases": [["16"]],
    "timeout": [["0"]],
    "masterauth": [["a b"], ["--x"]],
    "syslog-ident": [["it's"], ["#"]],
    "client-output-buffer-limit": [["normal", "0", "0", "0"], ["pubsub 32mb 8mb 60"]],
    "bind": [["127.0.0.1"], ["127.0.0.1 -::1"], ["*", "-::*"]],
    "maxmemory": [["64mb"], ["1G"], ["100000000"], ["1.5gb"]],
    "maxmemory-policy": [["allkeys-lru"], ["VOLATILE-LRU"], ["lru"]],
    "appendonly": [["yes"], ["No"], ["true"]],
    "dbfilename": [["my dump.rdb"]],
    "rename-command": [["KEYS", ""], ["keys", "k"], ["DEBUG", ""], ["KEYZ", ""], ["KEYS", "GET"]],
}


def generate(seed: int) -> tuple[bytes, list[str]]:
    """A file and options, one of which names the password. Some values are missing, as for an empty variable."""
    rng = random.Random(seed)
    settings = [(name, rng.choice(SETTINGS[name])) for name in rng.choices([*SETTINGS, "save", "save"], k=3)]
    settings = [(name, rng.choice([values] * 12 + [[], [], [*values, "more"]])) for name, values in settings]
    settings.insert(rng.randrange(4), ("requirepass", [PASSWORD]))
    lines = [rng.choice([b"", b"# Gr\xf6\xdfe", b"  # it's"]), b"maxmemory 32mb"]
    options = []
    for name, values in settings:
        word = rng.choice([name, name.upper()])
        quoted = [value if value.isalnum() else '"' + value.replace('"', r"\x22") + '"' for value in values]
        if rng.random() < 0.3:
            lines.append(rng.choice(" \t").join([word, *quoted]).encode())
        else:
            options += rng.choice([[f"--{word}", *values]] * 4 + [[" ".join([f"--{word}", *quoted])]])
    return rng.choice([b"\n", b"\r\n"]).join(lines), options


def behaviour(folder: Folder, arguments: list, real: bool) -> list | None:
    """What clients see of the settings; None if the server doesn't start."""
    shutil.rmtree(folder.data)
    folder.data.mkdir()
    server = folder.start(*arguments, real=real, says="")
    if server.poll() is not None:
        return None
    names = ["save", "maxmemory", "maxmemory-policy", "dbfilename"]
    with contextlib.closing(Connection(int(folder.port))) as client:
        commands = [["DBSIZE"], ["AUTH", PASSWORD], ["KEYS", "*"], ["K", "*"]]
        replies = client.pipeline([*commands, *(["CONFIG", "GET", name] for name in names)])
    kill(server)
    return [reply.error[:6] or reply for reply in replies]


def settings_are_read_as_by_redis(folder: Folder) -> None:
    file = folder.links / "redis.conf"
    for seed in range(int(os.environ.get("SEEDS", "80"))):
        text, options = generate(seed)
        file.write_bytes(text)
        real, ours = (behaviour(folder, [file, "--port", folder.port, *options], real) for real in (True, False))
        what = f"seed {seed}, with {text} and {options}, after {folder.said()!r}"
        check(f"whether the password is shown for {what}", "s3cret" in folder.said(), False)
        if ours:
            check(f"the answer without the password for {what}", ours[0], "NOAUTH")
        # Some that Redis refuses do no harm, and release 0.5.0 has taken them.
        if real and real[0] == "NOAUTH":
            check(what, ours, real)


def answer_at(host: str, port: str) -> bytes | None:
    with contextlib.suppress(OSError), contextlib.closing(Connection(int(port), host)) as client:
        return client.ask("PING").value[:6]
    return None


def the_addresses_are_those_of_redis(folder: Folder) -> None:
    binds = [[], ["127.0.0.2", "127.0.0.3"], ["*"], ["127.0.0.1", "-::1", "-203.0.113.7"]]
    with contextlib.suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        binds += [["::"], ["::1", "127.0.0.2"]]
    for bind in binds:
        answers = []
        for real in (False, True):
            server = folder.start("--save", "", "--protected-mode", "no", *["--bind", *bind] * bool(bind), real=real)
            answers.append([answer_at(host, folder.port) for host in ("127.0.0.1", "127.0.0.2", "127.0.0.3", "::1")])
            kill(server)
        check(f"the answers with bind {bind}", *answers)


def an_option_without_its_value_or_a_missing_address_is_a_warning(folder: Folder) -> None:
    password = ("--requirepass", "s3cret")
    file = folder.links / "redis.conf"
    file.write_text("masterauth\nrequirepass s3cret")
    port = ("--port", folder.port)
    for arguments, named in (
        ([*port, *password, "--masterauth"], "masterauth"),
        (["--masterauth", *password], "masterauth"),
        (["--logfile", "--appendonly", "yes", *password], "logfile"),
        (["--daemonize", "", *password], "daemonize"),
        (["--supervised", "", *password], "supervised"),
        ([file], "masterauth"),
        (["--bind", "127.0.0.1", "fe80::1", *password], "bind: [fe80::1]"),
        (["--bind", "127.0.0.1", "203.0.113.7", *password], "bind: 203.0.113.7"),
    ):
        server = folder.start(*arguments, says=f"warning: {named}")
        expect([folder.cli("ping")[1][:6], folder.cli("-a", "s3cret", "ping")[1]], ["NOAUTH", "PONG"])
        kill(server)
    for arguments in ([*port, "--masterauth", "--requirepass"], ["--bind", "203.0.113.7", "--unixsocket", "socket"]):
        expect(folder.start(*arguments, says="").wait(PATIENCE) != 0, True)


def protected_mode_keeps_other_machines_out(folder: Folder) -> None:
    # In a network of its own, the machine can have an address that isn't one of loopback.
    if subprocess.run(["unshare", "--net", "ip", "link"], capture_output=True, check=False).returncode != 0:
        print("no network namespace can be made, so the next test is left out")
        return
    script = """ip link set lo up; ip address add 192.0.2.1/32 dev lo
        timeout 60 "$0" --save '' "$@" >/dev/null 2>&1 & until redis-cli ping >/dev/null 2>&1; do sleep 0.05; done
        redis-cli -h 192.0.2.1 ping; kill $!"""
    cases = [([], b"DENIED"), (["--protected-mode", "no"], b"PONG"), (["--requirepass", "a"], b"NOAUTH")]
    for options, answer in cases:
        command = ["unshare", "--net", "sh", "-c", script, folder.ours, *options]
        expect(subprocess.check_output(command, cwd=folder.data, timeout=PATIENCE).split()[:1], [answer])


def servers_that_start_together_all_run(folder: Folder) -> None:
    first = free_port(4) + 1
    for _ in range(40):
        with contextlib.ExitStack() as stack:
            servers = []
            for port in range(first, first + 4):
                command = [folder.ours, "--save", "", "--port", str(port), "--dir", folder.data]
                process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
                servers.append(stack.enter_context(process))
                stack.callback(process.kill)
            expect([any(READY in line for line in server.stdout) for server in servers], [True] * 4)


def end(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


def a_daemon_returns_and_ends_on_shutdown(folder: Folder) -> None:
    files = ("--pidfile", "pid", "--logfile", "log", "--unixsocket", "socket", "--dir", folder.data)
    command = [folder.ours, "--daemonize", "yes", "--port", folder.port, *files]
    subprocess.run(command, capture_output=True, timeout=PATIENCE, check=True)
    pid = int(re.search(r"process_id:(\d+)", folder.cli("info")[1])[1])
    folder.stack.callback(end, pid)
    expect(int((folder.data / "pid").read_text()), pid)
    until("the line in the log", lambda: READY in (folder.data / "log").read_text())
    expect(b"is taken" in subprocess.run(command, capture_output=True, check=False).stderr, True)
    expect(folder.cli("shutdown"), (0, ""))
    expect([(folder.data / name).exists() for name in ("pid", "socket", "dump.rdb")], [False, False, True])


def systemd_is_told_when_the_server_is_ready(folder: Folder) -> None:
    for name in (str(folder.links / "notify"), f"@{folder.links}"):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.bind(name.replace("@", "\0"))
            systemd.settimeout(PATIENCE)
            folder.stop(folder.start("--supervised", "systemd", "--daemonize", "yes", NOTIFY_SOCKET=name))
            expect([systemd.recv(100).split()[-1] for _ in range(2)], [b"READY=1", b"STOPPING=1"])


def the_version_is_that_of_redis(folder: Folder) -> None:
    folder.start()
    version = re.search(r"redis_version:(\S+)", folder.cli("info")[1])[1]
    for name in ("redis-server", "redis-cli"):
        printed = subprocess.check_output([folder.links / name, "--version"], text=True)
        expect(re.search(r"\d+(\.\d+)+", printed)[0], version)


def renamed_commands_have_only_their_new_names(folder: Folder) -> None:
    pairs = [("FLUSHALL", ""), ("FLUSHDB", "wipe"), ("INCR", "up"), ("CONFIG", "c"), ("c", "settings")]
    options = ["--appendonly", "yes", *(word for pair in pairs for word in ("--rename-command", *pair))]
    lines = "FLUSHALL, flushdb, WIPE, INCR n, up n, CONFIG GET port, c GET port, settings GET port"
    commands = [line.split() for line in f"{lines}, MULTI, up n, EXEC, MULTI, FLUSHALL, EXEC".split(", ")]
    commands += [["EVAL", "return redis.call(unpack(ARGV))", 0, *words] for words in commands[:5]]
    answers = []
    for real in (True, False):
        server = folder.start(*options, real=real)
        expect(folder.cli("get", "n")[1], "" if real else "1")
        answers.append([reply.error[:19] or reply for reply in folder.connect().pipeline(commands)])
        if real:
            folder.stop(server)
    expect(*reversed(answers))
    batch = b"*3\r\n$15\r\njumpgate.follow\r\n$0\r\n\r\n$1\r\nx\r\n*1\r\n$7\r\nFLUSHDB\r\n"
    http = HTTPConnection(re.search(r"http://(\S+)", folder.said())[1])
    http.request("POST", "/v1/db/1/follow", batch)
    expect(b"rename-command" in http.getresponse().read(), True)
    http.request("POST", "/v1/db/0/redis", b'["up", "n"]')
    expect(b"redis-http-off" in http.getresponse().read(), True)


def the_tls_port_allows_only_tls(folder: Folder) -> None:
    authority, certificate, key = certificates(folder.links)
    secured = str(free_port() + 1)
    options = ("--tls-port", secured, "--tls-cert-file", certificate, "--tls-key-file", key)
    expect(folder.start(*options, says="tls-auth-clients no").wait(), 2)
    for port in ("0", folder.port):
        server = folder.start(*options, "--tls-auth-clients", "no", "--port", port)
        expect(subprocess.check_output(["redis-cli", "--tls", "--cacert", authority, "-p", secured, "ping"]), b"PONG\n")
        expect("TLS only" in folder.cli("-p", secured, "ping")[1], True)
        expect(folder.cli("ping"), (1, "") if port == "0" else (0, "PONG"))
        folder.stop(server)


if __name__ == "__main__":
    run_all(
        settings_are_read_as_by_redis,
        the_addresses_are_those_of_redis,
        an_option_without_its_value_or_a_missing_address_is_a_warning,
        protected_mode_keeps_other_machines_out,
        servers_that_start_together_all_run,
        a_daemon_returns_and_ends_on_shutdown,
        systemd_is_told_when_the_server_is_ready,
        the_version_is_that_of_redis,
        renamed_commands_have_only_their_new_names,
        the_tls_port_allows_only_tls,
    )
