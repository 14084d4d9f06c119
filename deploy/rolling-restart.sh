#!/usr/bin/env bash
# Restarts the nodes of a Compose project in turn, each after the previous one is in sync. With a new image under the
# same name that is an upgrade: `docker compose build && deploy/rolling-restart.sh`. All members of the cluster
# have to run. An invalid configuration is found before any node is restarted.
#
#   --drain             moves a node's copies to others first, and back afterwards: slower, but no copy is ever missing
#   PATIENCE=300        seconds for each node; after a time-out the script ends with 1 and restarts no further node
#   COMPOSE, JUMPGATE   the commands: docker compose (or docker-compose), jumpgate (or a copy from a container)
#   JUMPGATE_URL=…      the gateways, separated by commas
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

case "${1:-}" in
    "" | --drain) ;;
    --help) sed -n '2,/^set/s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"; exit ;;
    *) echo "usage: deploy/rolling-restart.sh [--drain]" >&2; exit 2 ;;
esac
program=${JUMPGATE:-$(command -v jumpgate || true)}
patience=${PATIENCE:-300}
if [ -z "${COMPOSE:-}" ]; then
    if docker compose version >/dev/null 2>&1; then COMPOSE="docker compose"; else COMPOSE=docker-compose; fi
fi
read -ra compose <<<"$COMPOSE"

# shellcheck source=deploy/lib.sh
source deploy/lib.sh
export JUMPGATE_URL=${JUMPGATE_URL:-$default_urls}

nodes=()
for service in $("${compose[@]}" config --services | grep -E '^n[0-9]+$' | sort); do
    if [ -n "$("${compose[@]}" ps -q "$service" 2>/dev/null)" ]; then nodes+=("$service"); fi
done
[ "${#nodes[@]}" -gt 0 ] || { echo "no node of this project runs; docker compose up starts them" >&2; exit 1; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
container() { "${compose[@]}" ps -q "$1" 2>/dev/null; }
if [ -z "$program" ]; then
    program=$work/jumpgate
    docker cp "$(container "${nodes[0]}"):/usr/local/bin/jumpgate" "$program" >/dev/null
fi
"$program" --version >/dev/null || { echo "$program can't be run: JUMPGATE=path names another one" >&2; exit 1; }

# Checks the configuration with the new image. The name of this node is wrong on purpose, and has to be the only
# error.
said=$("${compose[@]}" run --rm --no-deps -T -e JUMPGATE_NODE=none "${nodes[0]}" 2>&1) || true
known=$(sed -n 's/.*there is no node "none"; the nodes are //p' <<<"$said" | tr -d '\r')
if [ -z "$known" ]; then
    printf '%s\nthe new containers could not start with this configuration; no node was touched\n' "$(tail -n 5 <<<"$said")" >&2
    exit 1
fi
for node in "${nodes[@]}"; do
    case ", $known," in
        *", $node,"*) ;;
        *) echo "cluster.toml has no $node, but $known; no node was touched" >&2; exit 1 ;;
    esac
done

# With one node down already, a restart might stop the last one that makes a majority.
for node in ${known//,/ }; do
    case " ${nodes[*]} " in
        *" $node "*) ;;
        *) outside "$node" || {
            echo "$node doesn't run: start it, or remove it with \`jumpgate node remove $node\`; no node was touched" >&2
            exit 1
        } ;;
    esac
done

# Recreates the container, so that a new image or configuration takes effect. The node hands over what it leads while
# it stops.
recreate() { "${compose[@]}" up -d --no-deps --force-recreate "$1" >"$work/said" 2>&1 || { cat "$work/said" >&2; return 1; }; }

# Whether a node's container has ended, even after restarts; and its last log lines.
ended() {
    local state
    state=$(docker inspect "$(container "$1")" --format '{{.State.Status}} {{.RestartCount}}' 2>/dev/null) || return 1
    [ "${state% *}" = exited ] || [ "${state#* }" -ge 3 ]
}
explain() {
    echo "the last lines of $1:"
    docker logs --tail 5 "$(container "$1")" 2>&1
}

roll recreate "$@"
