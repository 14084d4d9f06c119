#!/usr/bin/env bash
# Tests /openapi.json with random requests that follow it. No request may cause a server error, and each response has to match its
# description.
#
#     bash tests/http/openapi.sh [JUMPGATE]        (target/debug/jumpgate)
#     SEED=7 EXAMPLES=200 bash tests/http/openapi.sh
#
# The same seed gives the same requests.
#
# The script starts `jumpgate dev` on free ports and sends its requests to the leader. schemathesis generates them. It is installed
# from PyPI into a temporary folder. Administrative requests come last, because
# they may remove nodes. Server-sent events are left out, because their response never ends.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/harness/cluster.sh

program=$(realpath "${1:-target/debug/jumpgate}")
version=4.32.5

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q --disable-pip-version-check "schemathesis==$version"

# Sets $leader to the URL of the leader, once that node knows that it leads.
has_leader() {
    leader=$(field leader_url "$(status)")
    [[ $leader == http* ]] && curl -sf "$leader/leaderz" >/dev/null
}

# With the usual times a busy machine moves the leadership, and the former leader's /leaderz answers 503.
JUMPGATE_TIMING_HEARTBEAT=100ms JUMPGATE_TIMING_ELECTION=2s JUMPGATE_TIMING_LEASE=1800ms JUMPGATE_TIMING_DOWN=30s \
    start_dev
wait_until "a node leads" has_leader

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
