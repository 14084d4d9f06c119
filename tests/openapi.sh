#!/usr/bin/env bash
# Tests /openapi.json with random requests that follow it. No request may cause a server error, and each response has to match its
# description.
#
#     bash tests/openapi.sh [JUMPGATE]        (target/debug/jumpgate)
#     SEED=7 EXAMPLES=200 bash tests/openapi.sh
#
# The same seed gives the same requests.
#
# The script starts `jumpgate dev` on free ports and sends its requests to the leader. schemathesis generates them. It is installed
# from PyPI into a temporary folder. Administrative requests come last, because
# they may remove nodes. Server-sent events are left out, because their response never ends.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

jumpgate=$(realpath "${1:-target/debug/jumpgate}")
version=4.32.5
work=$(mktemp -d)
server=""

clean_up() {
    local status=$?
    if [ -n "$server" ]; then kill "$server" 2>/dev/null || true; fi
    wait 2>/dev/null || true
    rm -rf "$work"
    exit "$status"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q --disable-pip-version-check "schemathesis==$version"

# The first of four free ports in a row. The nodes take the other three.
port=$(python3 - <<'PYTHON'
import random, socket
while True:
    first = random.randrange(10000, 30000)
    try:
        sockets = []
        for port in range(first, first + 4):
            sockets.append(socket.socket())
            sockets[-1].bind(("127.0.0.1", port))
        print(first)
        break
    except OSError:
        pass
PYTHON
)
# With the usual times a busy machine moves the leadership, and the former leader's /leaderz answers 503.
JUMPGATE_TIMING_HEARTBEAT=100ms JUMPGATE_TIMING_ELECTION=2s JUMPGATE_TIMING_LEASE=1800ms JUMPGATE_TIMING_DOWN=30s \
    "$jumpgate" dev --nodes 3 --port "$port" >"$work/dev.log" 2>&1 &
server=$!
leader=""
for _ in $(seq 300); do
    leader=$(curl -s "http://127.0.0.1:$((port + 1))/v1/cluster" | python3 -c 'import json, sys; print(json.load(sys.stdin)["leader_url"] or "")' 2>/dev/null || true)
    if [ -n "$leader" ] && curl -sf "$leader/leaderz" >/dev/null; then break; fi
    leader=""
    sleep 0.1
done
if [ -z "$leader" ]; then
    cat "$work/dev.log" >&2
    exit 1
fi

cd "$work" # schemathesis writes to the current directory

# A read returns the content type that the write gave. A random value with the type JSON would rarely be valid JSON, and a file with
# that type would look like the entries of a folder. So every value is stored as bytes.
cat >"$work/hooks.py" <<'PYTHON'
import schemathesis


@schemathesis.hook
def before_call(context, case, kwargs):
    if case.method in ("PUT", "POST") and case.path.endswith(("/kv/{key}", "/v1/files/{path}")):
        case.headers["Content-Type"] = "application/octet-stream"
PYTHON
export SCHEMATHESIS_HOOKS=hooks PYTHONPATH=$work

# The excluded checks need more than a schema can say: which values are refused, and in what order they are checked.
draw() {
    "$work/venv/bin/st" run "$leader/openapi.json" --max-examples "${EXAMPLES:-40}" --seed "${SEED:-1}" \
        --request-timeout 60 --generation-database none --warnings off \
        --exclude-checks unsupported_method,positive_data_acceptance,negative_data_rejection,missing_required_header "$@"
}
draw --exclude-path-regex '^/v1/admin|/feed'
# Some of these move the leadership, and then there is none for a moment. That may take longer than their `timeout`.
printf '[checks.not_a_server_error]\nexpected-statuses = ["2xx", "3xx", "4xx", "503", "504"]\n' >schemathesis.toml
draw --include-path-regex '^/v1/admin|/feed$'
