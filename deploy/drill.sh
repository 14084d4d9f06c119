#!/usr/bin/env bash
# Breaks a running cluster in several ways and checks its promises: `deploy/drill.sh [OPTION] [STEP...]`.
#
# The nodes are the containers of a running Compose project (docker-compose.yml). Without a Docker engine the drill
# starts processes instead. It needs bash and the program of its own release: `jumpgate` on the path, JUMPGATE=path, or a
# copy from a container. Keys below drill/ remain.
#
#   --containers, --processes     choose the kind of nodes
#   --help                        this text
#
# Steps, in the default order. Those in brackets take longer and have to be named:
#
#   kill                          kills as many nodes at once as the others can do without, and not the leader
#   pause                         pauses a node
#   cut                           cuts a node off the network
#   leader                        kills the leader
#   leaders-half                  kills as many, with the leader
#   roll                          restarts all nodes in turn (deploy/rolling-restart.sh)
#   [roll-drain]                  the same with --drain
#   [scale]                       adds a sixth container and removes it again (containers only)
#
#   KEYS=5000                     records to load and compare (1020 bytes each)
#   AWAY=5                        seconds for which a node stays paused or cut off
#   PATIENCE=120                  seconds until everything has to be in sync again
#   COMPOSE_PROJECT_NAME=…        the project; by default the name of the repository's folder
#   NODES=5                       the number of processes
#   JUMPGATE_URL=…                the containers' gateways, separated by commas
#
# A client writes small keys all the time. "no write for" is the longest time between two acknowledged writes. A write
# counts as failed after 10 s of retries, which must not happen in a planned restart. The other nodes have to notice each
# fault. During it, and again after its repair, every record and every acknowledged write is exported and compared. The
# exit code is 0 if all of that holds, otherwise 1. Processes get separate network namespaces if this user may create
# them (unshare, nsenter, ip). Otherwise they share loopback, and can't be cut off.
set -euo pipefail
# shellcheck source=tests/harness/cluster.sh
source "$(dirname "${BASH_SOURCE[0]}")/../tests/harness/cluster.sh"
# For $default_urls.
# shellcheck source=deploy/lib.sh
source "$repository/deploy/lib.sh"

kind=""
steps=""
for argument in "$@"; do
    case "$argument" in
        --containers | --processes) kind=${argument#--} ;;
        --help) exit_with_help ;;
        kill | pause | cut | leader | leaders-half | roll | roll-drain | scale) steps+=${steps:+,}$argument ;;
        *) say "drill: $argument is neither an option nor a step; --help lists them"; exit 2 ;;
    esac
done
if [ -z "$kind" ] && ! docker info >/dev/null 2>&1; then
    kind=processes
    say "no Docker engine answers: containers are skipped, and the nodes are processes"
fi
program=${JUMPGATE:-$(command -v jumpgate || true)}
options=(--steps "${steps:-kill,pause,cut,leader,leaders-half,roll}" --keys "${KEYS:-5000}" --size 1020 --away "${AWAY:-5}s")

if [ "$kind" != processes ]; then
    project=${COMPOSE_PROJECT_NAME:-$(basename "$repository" | tr '[:upper:]' '[:lower:]' | tr -cd 'a-z0-9_-')}
    n1=$(docker ps -aq --filter "label=com.docker.compose.project=$project" --filter label=com.docker.compose.service=n1)
    [ -n "$n1" ] || fail "the project $project has no containers n1, n2, n3 …; start them with docker compose up, or try --processes"
    if [ -z "$program" ]; then
        program=$work/jumpgate
        docker cp "$n1:/usr/local/bin/jumpgate" "$program" >/dev/null
    fi
    exit_with_drill "$program" "${options[@]}" --project "$project" --url "${JUMPGATE_URL:-$default_urls}"
fi

[ -n "$program" ] || fail "there is no jumpgate on the path; JUMPGATE=path names one"
# Restarts this script in a network namespace of its own.
if [ -z "${DRILL_NETWORK:-}" ]; then
    for own in "unshare --net" "unshare --user --map-root-user --net"; do
        read -ra own <<<"$own"
        if "${own[@]}" ip link add name probe type bridge 2>/dev/null; then
            rmdir "$work"
            DRILL_NETWORK=yes exec "${own[@]}" bash "$0" "$@" --processes
        fi
    done
fi
count=${NODES:-5}
if [ "${DRILL_NETWORK:-}" = yes ]; then
    [ "$count" -le "$(grep -c '^\[\[node\]\]' "$repository/cluster.toml")" ] || fail "cluster.toml has fewer than $count nodes"
    # The containers' configuration, with addresses instead of names.
    sed -E 's/"n([0-9]+):/"10.0.0.\1:/; s#http://127.0.0.1:740([0-9])#http://10.0.0.\1:7501#' "$repository/cluster.toml" \
        | awk -v count="$count" '/^\[\[node\]\]/ { node++ } node <= count' >"$work/cluster.toml"
    "$program" secret "$work/secret" 2>/dev/null
    # No other machine reaches these namespaces.
    export JUMPGATE_SECURITY_SECRET_FILE=$work/secret JUMPGATE_SECURITY_OPEN=on
    options+=(--namespaces)
else
    "$program" dev --nodes "$count" --port 17400 --print-config >"$work/cluster.toml"
fi
exit_with_drill "$program" "${options[@]}" --config "$work/cluster.toml"
