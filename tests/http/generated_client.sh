#!/usr/bin/env bash
# Generates a Python client from a node's /openapi.json, and stores and reads a value and a file with it.
#
#     bash tests/http/generated_client.sh [JUMPGATE]        (target/debug/jumpgate)
#
# openapi-python-client is installed from PyPI into a temporary folder, unless VENV names a folder that has it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/harness/cluster.sh

program=$(realpath "${1:-target/debug/jumpgate}")
venv=${VENV:-$work/venv}
[ -d "$venv" ] || python3 -m venv "$venv"
"$venv/bin/pip" install -q --disable-pip-version-check openapi-python-client==0.29.1

start_dev
url=http://127.0.0.1:$((port + 1))
wait_until "the cluster is ready" curl -sf -o /dev/null "$url/readyz/copies"
cd "$work"
curl -sSf "$url/openapi.json" >openapi.json
echo '{"post_hooks": []}' >generator.json
"$venv/bin/openapi-python-client" generate --path openapi.json --config generator.json --meta none \
    --output-path generated >generator.err 2>&1 || fail "no client was generated"

"$venv/bin/python" - "$url" <<'PYTHON' || fail "the generated client doesn't work"
import io
import json
import pathlib
import sys

from generated import Client
from generated.api.databases import get_value_in_database, put_value_in_database
from generated.api.files import get_file, put_file
from generated.api.values import get_value, list_values, put_value
from generated.types import File

paths = json.loads(pathlib.Path("openapi.json").read_text())["paths"].values()
described = [operation for path in paths for operation in path.values() if "operationId" in operation]
modules = list(pathlib.Path("generated/api").glob("*/[a-z]*.py"))
assert len(modules) == len(described), f"it has {len(modules)} of {len(described)} operations"

client = Client(sys.argv[1], timeout=60)
value = bytes(range(256))
for put, get, place, content in [
    (put_value, get_value, ["users/ü 1"], value),
    (put_value_in_database, get_value_in_database, [3, "a"], value),
    (put_file, get_file, ["docs/large.bin"], value * 5000),
]:
    stored = put.sync_detailed(*place, client=client, body=File(io.BytesIO(content)), timeout="30s")
    assert stored.status_code == 201, stored
    assert get.sync(*place, client=client, timeout="30s").payload.read() == content, place
assert [item.key for item in list_values.sync(client=client, timeout="30s").items] == ["files/docs/large.bin", "users/ü 1"]
assert get_value.sync("missing", client=client, timeout="30s").status == 404
print(f"a generated client with {len(modules)} operations stores and reads values and files")
PYTHON
