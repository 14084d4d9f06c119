#!/usr/bin/env bash
# Recreates all containers of the running Compose project at once, as `docker compose up -d` does after a rebuild, and
# checks that they keep their data: `tests/drills/recreate.sh`.
#
# The image gets a label and its old tag, so Compose takes it for a new one. Every record and every write that is
# acknowledged meanwhile is compared, and a deleted key has to stay deleted.
#
#   KEYS=5000        records to load and compare
#   JUMPGATE=...     the program; by default the one of the path
#   PATIENCE=120     seconds until the cluster has to answer again
#
# It needs bash, a Docker engine and Compose. The exit code is 0 if all data is there, otherwise 1.
set -euo pipefail
# shellcheck source=tests/harness/cluster.sh
source "$(dirname "${BASH_SOURCE[0]}")/../harness/cluster.sh"
# For $default_urls.
# shellcheck source=deploy/lib.sh
source "$repository/deploy/lib.sh"

case "${1:-}" in
    "") ;;
    --help) exit_with_help ;;
    *) say "usage: tests/drills/recreate.sh"; exit 2 ;;
esac
cd "$repository"
project=$(docker inspect "$(compose ps -q n1)" --format '{{index .Config.Labels "com.docker.compose.project"}}') \
    || fail "n1 doesn't run; docker compose up starts the nodes"
exit_with_drill "${JUMPGATE:-jumpgate}" --steps recreate --keys "${KEYS:-5000}" --project "$project" \
    --url "${JUMPGATE_URL:-$default_urls}"
