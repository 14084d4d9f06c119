"""Makes programs of the snippets. A client reads words, and prints each when it has come back from the cluster."""

import dataclasses
import os
import re
import shlex
import sys

from tests.deployment.recipes.pages import PROXIES, RECIPES

PROXY = "store.example.com"
SECURITY = "Password and TLS"
NO_RECIPES = {"Client recipes", "Python", "Node.js", SECURITY}

PYTHON_CLIENT = """
import sys, time, traceback
from recipe import echo

for word in map(str.strip, sys.stdin):
    for _ in range(30):
        try:
            assert echo(word) == word
            break
        except Exception:
            traceback.print_exc(limit=-1, chain=False)
            time.sleep(1)
    else:
        sys.exit(1)
    print(word, flush=True)
"""
STORE = """
def echo(word):
    store.set("word", word)
    return store.get("word").decode()
"""
CELERY = """
@app.task
def job(word):
    return word

def echo(word):
    return job.delay(word).get(timeout=20)
"""
RQ = """
import datetime

def echo(word):
    job = queue.enqueue_in(datetime.timedelta(seconds=1), "builtins.str", word)  # The scheduler has its own connection.
    return job.latest_result(timeout=20).return_value
"""
SIDEKIQ = """
class Echo
  include Sidekiq::Worker
  def perform(word) = Sidekiq.redis { |store| store.rpush(word, word) }
end

if __FILE__ == $PROGRAM_NAME
  $stdout.sync = true
  $stdin.each_line(chomp: true) do |word|
    attempts = 0
    begin
      Echo.perform_async(word)
      puts Sidekiq.redis { |store| store.lpop(word) } || raise("no job has run")
    rescue => error
      warn error.inspect
      sleep 1
      (attempts += 1) < 60 ? retry : abort
    end
  end
end
"""
# A proxy takes the nodes in turn, so six connections in a row only succeed if it avoids the dead one.
THROUGH_TCP = """
import redis

def echo(word):
    for _ in range(6):
        with redis.Redis(proxy, password=token, ssl=True, ssl_ca_certs="authority.pem", retry=None) as store:
            store.set("word", word)
            assert store.get("word").decode() == word
    return word
"""
THROUGH_HTTP = """
import contextlib, http.client, ssl

trust = ssl.create_default_context(cafile="authority.pem")
upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"}

def ask(method, path, body=None, headers={}):
    with contextlib.closing(http.client.HTTPSConnection(proxy, context=trust)) as connection:
        connection.request(method, path, body, {"Authorization": f"Bearer {token}", **headers})
        answer = connection.getresponse()
        assert answer.status < 300, (answer.status, answer.read())
        return answer.status, answer.read().decode()

def echo(word):
    for _ in range(6):
        ask("PUT", "/v1/kv/a//b", word)
        assert ask("GET", "/v1/kv/a%2F%2Fb") == (200, word)
        assert '"a//b"' in ask("GET", "/v1/kv?prefix=a")[1], "the proxy has changed the key"
        assert ask("GET", "/v1/feed", headers={**upgrade, "Sec-WebSocket-Key": "A" * 22 + "=="})[0] == 101
    return word
"""


@dataclasses.dataclass
class Case:
    files: dict[str, str]
    client: tuple[str, ...] = (sys.executable, "-B", "-c", PYTHON_CLIENT)
    service: str = ""
    """The shell's command for a worker or a proxy."""
    variables: dict[str, str] = dataclasses.field(default_factory=dict)
    """Further settings of the nodes."""


def check_marks(run: set[str]) -> None:
    recipes = {name for name in RECIPES.sections if RECIPES.blocks(name)} - NO_RECIPES
    rows = RECIPES.rows(SECURITY)
    for name in recipes - run:
        assert "untested" in RECIPES.sections[name], f"the recipe for {name} is neither run nor marked as untested"
    for name in rows.keys() - run:
        assert "untested" in rows[name], f"the row for {name} is neither run nor marked as untested"


def row(library: str) -> list[str]:
    """The pieces of code that add a password and TLS."""
    return re.findall("`(.*?)`", RECIPES.rows(SECURITY)[library])


def replace(text: str, old: str, new: str) -> str:
    assert old in text, f"the page no longer has {old!r}"
    return text.replace(old, new)


def with_python_row(library: str) -> str:
    """The library's recipe with the row for redis-py."""
    definition, for_sentinels, dictionary, for_master, method = row("redis-py")
    common = replace(RECIPES.code("Python"), f"{dictionary} = {{", f"{dictionary} = {{{for_sentinels}, ")
    recipe = replace(RECIPES.code(library), f'{method}("mymaster", ', f'{method}("mymaster", {for_master}, ')
    return f"{definition}\n{common}{recipe}"


def rq_with_tls() -> str:
    name, base = row("RQ")
    return re.sub(rf"class {name}\(.*\)", f"class {name}({base})", with_python_row("RQ"))


def celery_with_tls() -> str:
    """The lines for TLS take the place of those that set the same variables."""
    secure = RECIPES.code(SECURITY)
    replaced = tuple(re.findall(r"^\w+ = ", secure, re.MULTILINE))
    imports, rest = RECIPES.code("Celery").split("\n\n", 1)
    others = [line for line in rest.splitlines() if not line.startswith(replaced)]
    return "\n".join([RECIPES.code("Python"), imports, secure, *others])


def proxy_settings(heading: str) -> str:
    """The section's last snippet with this test's folder and addresses: the proxy shares its machine with the nodes."""
    settings = re.sub("/etc/(nginx|haproxy)", os.getcwd(), PROXIES.blocks(heading)[-1])
    return settings.replace("10.0.0.", "127.0.0.").replace("bind :", f"bind {PROXY}:")


def cases(token: str) -> dict[str, Case]:
    given = f'token = "{token}"\nproxy = "{PROXY}"\n'
    python = f"{shlex.quote(sys.executable)} -B"
    rq, rq_worker = rq_with_tls().rstrip().rsplit("\n", 1)
    sidekiq = replace(RECIPES.code("Sidekiq"), "redis = {", f"redis = {{{row('Sidekiq')[0]}, ")
    folders = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    nginx = f"daemon off; user root; pid pid; events {{}} http {{ access_log off; {folders} {proxy_settings('nginx')}}}"
    plain = {"JUMPGATE_GATEWAY_HTTP": "on"}
    return {
        "redis-py": Case({"recipe.py": given + with_python_row("redis-py") + STORE}),
        "Celery": Case(
            {"recipe.py": given + celery_with_tls() + CELERY},
            service=f"{python} -m celery --app recipe worker --concurrency 1",
        ),
        "RQ": Case(
            {"recipe.py": given + rq + RQ, "worker.py": f"from recipe import *\n{rq_worker}"},
            service=f"{python} worker.py",
        ),
        "Sidekiq": Case(
            {"recipe.rb": f'require "sidekiq"\n{given}{sidekiq}{SIDEKIQ}'},
            client=("ruby", "recipe.rb"),
            service="sidekiq --require ./recipe.rb",
        ),
        "nginx": Case(
            {"recipe.py": given + THROUGH_HTTP, "nginx.conf": nginx},
            service='nginx -e stderr -p "$PWD" -c nginx.conf',
            variables=plain,
        ),
        "HAProxy": Case(
            {"recipe.py": given + THROUGH_HTTP, "haproxy.cfg": proxy_settings("HAProxy")},
            service="haproxy -f haproxy.cfg",
            variables=plain,
        ),
        "HAProxy for Redis": Case(
            {"recipe.py": given + THROUGH_TCP, "haproxy.cfg": proxy_settings("Redis clients")},
            service="haproxy -f haproxy.cfg",
        ),
    }
