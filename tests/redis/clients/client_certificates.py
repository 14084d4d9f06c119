"""Real clients with a good, a missing, an expired and a foreign certificate, at three nodes and under Redis' name.

python3 -m tests.redis.clients.client_certificates JUMPGATE
"""

import contextlib
import os
import pathlib
import re
import socket
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.harness.checks import check, expect
from tests.harness.cluster import Cluster
from tests.harness.credentials import make_token
from tests.harness.processes import execute
from tests.harness.waiting import PATIENCE, until
from tests.redis.redis_server.folder import Folder, run_all

PROGRAM = os.path.realpath(sys.argv[1])
NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
# What the log says about each kind of client.
STRANGERS = {None: "has shown no certificate", "expired": "has expired", "foreign": "from another authority"}


def run(*command: object) -> subprocess.CompletedProcess:
    return subprocess.run([*map(str, command)], capture_output=True, text=True, check=False, timeout=PATIENCE)


def must(*command: object) -> str:
    """The output of a command that must succeed."""
    return execute(*command, timeout=PATIENCE).stdout


class Certificates:
    """The gateways' certificate, and those of clients. Clients have an authority of their own."""

    def __init__(self, work: pathlib.Path) -> None:
        self.work = work
        (work / "any.toml").write_text(must(PROGRAM, "dev", "--print-config"))
        must(PROGRAM, "cert", "--config", work / "any.toml", "--out", work / "gateways")
        self.authority, self.gateway, self.gateway_key = (
            work / "gateways" / name for name in ("authority.pem", "gateway.pem", "gateway.key")
        )
        self.of_clients = work / "good/authority.pem"
        for name in ("good", "foreign"):
            line = must(PROGRAM, "cert", "--out", work / name, "--client", "app")
            expect(line, f'tls_client_authority = "{work / name}/authority.pem"\n')
        self.sign("expired", self.of_clients, work / "good/authority.key", days=-1)

    def sign(self, client: str, issuer: pathlib.Path, issuer_key: pathlib.Path, days: int, signs: bool = False) -> None:
        """Makes the files of a new client."""
        (self.work / client).mkdir()
        certificate, key = self.files(client)
        request, uses = self.work / "request", self.work / "uses"
        uses.write_text("basicConstraints=critical,CA:TRUE\n" if signs else "extendedKeyUsage=clientAuth\n")
        must("openssl", "req", *NEW_KEY, "-subj", f"/CN={client}", "-keyout", key, "-out", request)
        signer = ["-CA", issuer, "-CAkey", issuer_key, "-extfile", uses]
        must("openssl", "x509", "-req", "-in", request, *signer, "-days", days, "-out", certificate)

    def files(self, client: str) -> tuple[pathlib.Path, pathlib.Path]:
        return self.work / client / "client-app.pem", self.work / client / "client-app.key"

    def options(self, client: str | None, prefix: str = "--") -> list:
        own = [f"{prefix}cert", self.files(client)[0], f"{prefix}key", self.files(client)[1]] if client else []
        return ["--cacert", self.authority, *own]

    def context(self, client: str | None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.authority)
        if client:
            context.load_cert_chain(*self.files(client))
        return context

    def redis_cli(self, client: str | None, port: object, *words: object, program: object = "redis-cli") -> str:
        return run(program, "--tls", *self.options(client), "-p", port, *words).stdout.strip()

    def redis_py(self, client: str | None, port: int, password: str | None = None) -> bool:
        """Whether it gets in."""
        own = dict(zip(("ssl_certfile", "ssl_keyfile"), self.files(client), strict=True)) if client else {}
        options = {"ssl": True, "ssl_ca_certs": self.authority, "password": password, "retry": Retry(NoBackoff(), 0)}
        try:
            with redis.Redis("127.0.0.1", port, **options, **own) as connection:
                return connection.ping()
        except redis.ConnectionError:
            return False

    def curl(self, client: str | None, *words: object) -> subprocess.CompletedProcess:
        return run("curl", "-sS", "--fail-with-body", "--noproxy", "*", *self.options(client), *words)


class Secured(Cluster):
    def __init__(self, work: pathlib.Path, made: Certificates, size: int, **variables: str) -> None:
        self.made = made
        self.token = make_token(PROGRAM, work / "tokens", "operator", "--role", "admin")
        files = {"TLS_CERT": made.gateway, "TLS_KEY": made.gateway_key, "TLS_AUTHORITY": made.authority}
        files |= {"TLS_CLIENT_AUTHORITY": made.of_clients, "TOKENS_FILE": work / "tokens"}
        variables |= {f"JUMPGATE_SECURITY_{name}": str(path) for name, path in files.items()}
        super().__init__(PROGRAM, work, has_faults=False, variables=variables, size=size)

    def settings(self, *options: str) -> str:
        return super().settings("--ftp", *options).replace("http://", "https://")

    def url(self, node: int) -> str:
        return super().url(node).replace("http", "https")

    def wait(self, node: int, path: str) -> None:
        """As a balancer or Kubernetes asks: without a certificate."""
        until(f"{path} of n{node}", lambda: self.made.curl(None, self.url(node) + path).returncode == 0)

    def jumpgate(self, client: str | None, node: int, *words: object) -> subprocess.CompletedProcess:
        return run(
            PROGRAM, *words, "--url", self.url(node), "--token", self.token, *self.made.options(client, "--client-")
        )

    def gets_in(self, client: str | None, node: int = 1) -> dict[str, bool]:
        made, login = self.made, ("--no-auth-warning", "-a", self.token)
        http = ("--oauth2-bearer", self.token, f"{self.url(node)}/v1/cluster")
        ftp = ("--ssl-reqd", "-u", f"any:{self.token}", f"ftp://127.0.0.1:{self.ftp_port(node)}/")
        return {
            "redis-cli": made.redis_cli(client, self.standalone_port(node), *login, "ping") == "PONG",
            "redis-cli, cluster port": made.redis_cli(client, self.redis_port(node), *login, "ping") == "PONG",
            "redis-cli, Sentinel": made.redis_cli(client, self.sentinel_port(node), "ping") == "PONG",
            "redis-py": made.redis_py(client, self.standalone_port(node), self.token),
            "curl": made.curl(client, *http).returncode == 0,
            "curl, HTTP/1.1 and TLS 1.2": made.curl(client, "--http1.1", "--tls-max", "1.2", *http).returncode == 0,
            "curl, FTP": made.curl(client, *ftp).returncode == 0,
            "curl, FTP and TLS 1.2": made.curl(client, "--tls-max", "1.2", *ftp).returncode == 0,
            "jumpgate": self.jumpgate(client, node, "put", "a", "1").returncode == 0,
        }

    def expect(self, client: str | None, gets_in: bool, node: int = 1) -> None:
        wrong = [name for name, has_got_in in self.gets_in(client, node).items() if has_got_in != gets_in]
        check(f"the clients that {'fail' if gets_in else 'get in'} with the certificate {client}", wrong, [])


@contextlib.contextmanager
def secured(size: int, **variables: str) -> Iterator[Secured]:
    with tempfile.TemporaryDirectory() as folder:
        work = pathlib.Path(folder).resolve()
        with Secured(work, Certificates(work), size, **variables) as cluster:
            yield cluster


def only_a_good_certificate_opens_a_connection(cluster: Secured) -> None:
    cluster.expect("good", True)
    for client, reason in STRANGERS.items():
        cluster.expect(client, False)
        until(f"a line with {reason!r}", lambda reason=reason: reason in cluster.log(1))
        check(f"the number of lines with {reason!r}", cluster.log(1).count(reason), 1)
    for client, reason in STRANGERS.items():
        # The command knows that nothing was written, and why.
        said = cluster.jumpgate(client, 1, "put", "a", "2").stderr
        check(said, (reason if client else "show a certificate") in said and "not known" not in said, True)
    for path in ("/", "/metrics", "/openapi.json"):
        expect("certificate-required" in cluster.made.curl(None, cluster.url(1) + path).stdout, True)
    plain = f"http://127.0.0.1:{cluster.http_port(1)}/v1/cluster"
    expect("certificate-required" in cluster.made.curl(None, "--oauth2-bearer", cluster.token, plain).stdout, True)
    expect(cluster.jumpgate(None, 1, "health").stdout, "ready\n")


def ftp_logs_its_refusals(cluster: Secured) -> None:
    cluster.made.curl("expired", "--ssl-reqd", f"ftp://127.0.0.1:{cluster.ftp_port(2)}/")
    until("a line of the log", lambda: STRANGERS["expired"] in cluster.log(2))


def tokens_still_give_the_rights(cluster: Secured) -> None:
    expect("401" in cluster.made.curl("good", f"{cluster.url(1)}/v1/kv/a").stderr, True)
    expect(cluster.made.redis_cli("good", cluster.standalone_port(1), "get", "a").split()[0], "NOAUTH")


def nodes_relay_with_their_own_certificate(cluster: Secured) -> None:
    for node in cluster.nodes:
        # curl follows no redirect.
        ask = ("--oauth2-bearer", cluster.token, "-o", os.devnull, "-w", "%{http_code}")
        expect(
            cluster.made.curl(
                "good", *ask, "-X", "POST", f"{cluster.url(node)}/v1/admin/nodes/n2/drain?dry_run=true"
            ).stdout,
            "200",
        )
        expect(cluster.made.curl("good", *ask, f"{cluster.url(node)}/v1/cluster?node=n{node % 3 + 1}").stdout, "200")


def no_session_outlasts_its_certificate(cluster: Secured) -> None:
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        context, session = cluster.made.context("good"), None
        context.maximum_version = version
        for _ in range(2):
            plain = socket.create_connection(("127.0.0.1", cluster.sentinel_port(1)), PATIENCE)
            with context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as connection:
                connection.sendall(b"PING\r\n")
                expect((connection.recv(7), connection.session_reused), (b"+PONG\r\n", False))
                session = connection.session


def the_authority_is_replaced_while_nodes_run(cluster: Secured) -> None:
    file = cluster.made.of_clients
    file.write_text("rubbish")
    until("a warning", lambda: "tls_client_authority: " in cluster.log(1))
    cluster.expect("good", True)
    file.write_text((cluster.work / "foreign/authority.pem").read_text())
    until("the change", lambda: "the authority of clients' certificates has changed" in cluster.log(1))
    cluster.expect("foreign", True)
    cluster.expect("good", False)
    metrics = cluster.made.curl("foreign", "--oauth2-bearer", cluster.token, f"{cluster.url(1)}/metrics").stdout
    expect('{setting="security.tls_client_authority"}' in metrics, True)


def an_optional_certificate_may_be_missing_but_not_bad() -> None:
    with secured(1, JUMPGATE_SECURITY_TLS_CLIENT_CERTIFICATE="optional") as cluster:
        for client, gets_in in (("good", True), (None, True), ("expired", False), ("foreign", False)):
            cluster.expect(client, gets_in)


def settings_that_would_keep_no_client_out_are_named() -> None:
    with tempfile.TemporaryDirectory() as folder:
        made = Certificates(pathlib.Path(folder).resolve())
        tls = f'tls_cert = "{made.gateway}"\ntls_key = "{made.gateway_key}"\n'
        authority = f'tls_client_authority = "{made.of_clients}"\n'
        nodes = "[[node]]" + (made.work / "any.toml").read_text().split("[[node]]", 1)[1]
        for settings, code, words in (
            (authority, 2, "needs tls_cert"),
            (f'{tls}tls_client_certificate = "required"\n', 2, "needs tls_client_authority"),
            (f'{tls}tls_client_authority = "{made.work}/none"\n', 2, "tls_client_authority: "),
            (f'{tls}{authority}[gateway]\nhttp = "on"\n', 0, "clients without TLS need no certificate"),
        ):
            (made.work / "cluster.toml").write_text(f'[cluster]\nkeep = "off"\n[security]\n{settings}{nodes}')
            done = run(PROGRAM, "check", "--config", made.work / "cluster.toml")
            check(done.stderr, (done.returncode, words in done.stderr), (code, True))


def an_authority_that_would_admit_nobody_is_refused() -> None:
    with tempfile.TemporaryDirectory() as folder:
        made = Certificates(pathlib.Path(folder).resolve())
        authority, curve = made.work / "other.pem", ["-newkey", "ec", "-pkeyopt"]
        tls = f'tls_cert = "{made.gateway}"\ntls_key = "{made.gateway_key}"\ntls_client_authority = "{authority}"\n'
        nodes = "[[node]]" + (made.work / "any.toml").read_text().split("[[node]]", 1)[1]
        (made.work / "cluster.toml").write_text(f'[cluster]\nkeep = "off"\n[security]\n{tls}{nodes}')
        for options, words in (
            ([*curve, "ec_paramgen_curve:P-521"], "key of another type"),
            (["-newkey", "rsa-pss"], "key of another type"),
            (["-newkey", "rsa:1024"], "key of another type"),
            ([*NEW_KEY, "-sha512"], "SHA-512"),
            ([*NEW_KEY, "-addext", "nameConstraints=permitted;URI:.example.org"], "URIs"),
            ([*NEW_KEY, "-addext", "nameConstraints=permitted;DNS:example.org"], None),
            ([*curve, "ec_paramgen_curve:P-384", "-sha384"], None),
            (["-newkey", "rsa:2048", "-sha512"], None),
            (["-newkey", "ed25519"], None),
        ):
            files = ["-nodes", "-keyout", made.work / "other.key", "-out", authority]
            must("openssl", "req", "-x509", *options, "-subj", "/CN=other", *files)
            done = run(PROGRAM, "check", "--config", made.work / "cluster.toml")
            is_named = not words or (words in done.stderr and "CN=other" in done.stderr)
            check(f"{options}: {done.stderr}", (done.returncode, is_named), (2 if words else 0, True))


def redis_settings_let_in_the_clients_that_redis_does(folder: Folder) -> None:
    made = Certificates(folder.links.resolve())
    usual = (
        "--port",
        "0",
        "--tls-port",
        folder.port,
        "--tls-cert-file",
        made.gateway,
        "--tls-key-file",
        made.gateway_key,
    )
    # A self-signed certificate admits itself. If it is no authority, it admits none that it signs.
    both = made.work / "both.pem"
    both.write_text(made.of_clients.read_text())
    for name, constraints in (("self-signed", "TRUE,pathlen:1"), ("no-authority", "FALSE"), ("last", "TRUE,pathlen:0")):
        (made.work / name).mkdir()
        own, key = made.files(name)
        files = ["-addext", f"basicConstraints=critical,CA:{constraints}", "-keyout", key, "-out", own]
        must("openssl", "req", "-x509", *NEW_KEY, "-subj", f"/CN={name}", *files)
        both.write_text(both.read_text() + own.read_text())
    made.sign("forged", *made.files("no-authority"), days=3650)
    # Below "last" there may be no further authority.
    made.sign("direct", *made.files("last"), days=1)
    for name, root in (("chained", "self-signed"), ("too-deep", "last")):
        made.sign(f"above-{name}", *made.files(root), days=1, signs=True)
        made.sign(name, *made.files(f"above-{name}"), days=1)
        leaf, issuer = made.files(name)[0], made.files(f"above-{name}")[0]
        # As `cat cert.pem fullchain.pem` writes it.
        leaf.write_text(leaf.read_text() * 2 + issuer.read_text())
    welcome = ("good", "self-signed", "no-authority", "direct", "chained")
    clients = (*welcome, "forged", "too-deep", *STRANGERS)
    for real in (True, False):
        server = folder.start(*usual, "--tls-ca-cert-file", both, real=real)
        for client in clients:
            answers = [
                made.redis_cli(client, folder.port, "ping", program=cli) == "PONG"
                for cli in ("redis-cli", folder.links / "redis-cli")
            ]
            check(
                f"who gets in with {client}",
                [*answers, made.redis_py(client, int(folder.port))],
                [client in welcome] * 3,
            )
        if not real:
            # The node's own HTTP port is no way around it.
            address = re.search(r"https://(\S+)", folder.said())[1]
            expect("certificate-required" in made.curl(None, f"http://{address}/v1/db/0/kv/a").stdout, True)
            must(PROGRAM, "health", "--url", f"http://{address}")
            must(PROGRAM, "status", "--url", f"https://{address}", *made.options("good", "--client-"))
            expect(made.redis_cli("good", folder.port, "save"), "OK")
        folder.stop(server)
    # As with 0.6.0, these start without a usable authority, and serve every client.
    for value in ("optional", "no"):
        server = folder.start(*usual, "--tls-auth-clients", value, "--tls-ca-cert-file", "none")
        expect([made.redis_cli(client, folder.port, "ping") for client in clients], ["PONG"] * len(clients))
        folder.stop(server)
    for options, words in (
        (("--tls-ca-cert-dir", "."), "tls-ca-cert-dir"),
        (("--tls-auth-clients", "maybe"), "yes, no or optional"),
    ):
        expect(folder.start(*usual, *options, says=words).wait(), 2)


if __name__ == "__main__":
    with secured(3) as three:
        for test in (
            only_a_good_certificate_opens_a_connection,
            ftp_logs_its_refusals,
            tokens_still_give_the_rights,
            nodes_relay_with_their_own_certificate,
            no_session_outlasts_its_certificate,
            the_authority_is_replaced_while_nodes_run,
        ):
            test(three)
            print(f"ok: {test.__name__}", flush=True)
    for test in (
        an_optional_certificate_may_be_missing_but_not_bad,
        settings_that_would_keep_no_client_out_are_named,
        an_authority_that_would_admit_nobody_is_refused,
    ):
        test()
        print(f"ok: {test.__name__}", flush=True)
    run_all(redis_settings_let_in_the_clients_that_redis_does)
