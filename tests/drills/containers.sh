#!/usr/bin/env bash
# Runs the drills of containers with an image, in a Compose project of its own:
# `tests/drills/containers.sh IMAGE PROGRAM`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/harness/cluster.sh
export JUMPGATE_IMAGE=$1 COMPOSE_PROJECT_NAME=jumpgate-ci JUMPGATE_CLUSTER_JOURNAL=
program=$2

remove_project() {
    docker rm -f "$COMPOSE_PROJECT_NAME-one" >/dev/null 2>&1 || true
    COMPOSE_PROFILES=backup compose down --volumes
    rm -rf "/dev/shm/$COMPOSE_PROJECT_NAME"
}

# Repeats a command until its output has a line that matches: wait_for_line PATTERN COMMAND...
wait_for_line() {
    local end=$((SECONDS + 60)) said
    until said=$("${@:2}" 2>&1) && grep -qE "$1" <<<"$said"; do
        [ "$SECONDS" -lt "$end" ] || { echo "${*:2} says $said, not $1" >&2; return 1; }
        sleep 0.5
    done
}
inspect() { docker inspect "$(compose ps -q "$1")" --format "$2"; }

# The host is sent to published ports, and another container to the nodes' names.
redis_addresses() {
    local in_n1
    wait_for_line '^746[1-5]$' redis-cli -p 7481 sentinel get-master-addr-by-name mymaster
    wait_for_line ' 127.0.0.1:7445@' redis-cli -p 7441 cluster nodes
    wait_for_line '^PONG$' redis-cli -p 7461 ping
    [ "$(id -u)" = 0 ] || return 0
    in_n1=(nsenter --net --target "$(inspect n1 '{{.State.Pid}}')" redis-cli)
    in_n1+=(-h "$(inspect n2 '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}')")
    wait_for_line '^n[1-5]$' "${in_n1[@]}" -p 26379 sentinel get-master-addr-by-name mymaster
    wait_for_line ' n5:6379@' "${in_n1[@]}" -p 6379 cluster nodes
}

# With the journal, a write outlasts the death of all nodes.
all_killed() {
    local nodes
    JUMPGATE_CLUSTER_JOURNAL=/var/lib/jumpgate compose up -d --no-build
    wait_for_line '^OK$' redis-cli -p 7461 set journalled yes
    wait_for_line '^1$' sh -c 'redis-cli -p 7461 waitaof 1 2 5000 | head -n 1'
    mapfile -t nodes < <(compose ps -q n1 n2 n3 n4 n5)
    docker kill "${nodes[@]}" >/dev/null
    docker start "${nodes[@]}" >/dev/null
    wait_for_line '^yes$' redis-cli -p 7462 get journalled
}

# The profile takes a backup, and the command in the Compose file restores it.
restored() {
    local file
    wait_for_line '^OK$' redis-cli -p 7461 set saved yes
    COMPOSE_PROFILES=backup compose up -d --no-build --no-deps backup
    wait_for_line '/backups/.*\.backup$' compose logs backup
    file=$(compose logs backup 2>&1 | grep -o '/backups/.*\.backup$')
    wait_for_line '^OK$' redis-cli -p 7461 flushdb
    compose run --rm --no-deps -T backup import "$file" --db 0
    wait_for_line '^yes$' redis-cli -p 7462 get saved
    wait_for_line '^last backup: ' "$program" status
}

# The line of the manual gives a healthy node. So does a node that listens only on its container's own address.
one_node() {
    local name=$COMPOSE_PROJECT_NAME-one folder=$work/one
    docker run -d --name "$name" -p 127.0.0.1::6379 "$JUMPGATE_IMAGE" single --listen 0.0.0.0 >/dev/null
    wait_for_line '^OK$' redis-cli -p "$(docker port "$name" 6379/tcp | cut -d : -f 2)" set greeting hello
    wait_for_line '^hello$' docker exec "$name" jumpgate get greeting --db 0
    wait_for_line '^healthy$' docker inspect "$name" --format '{{.State.Health.Status}}'
    docker rm -f "$name" >/dev/null
    mkdir "$folder"
    printf '[[node]]\nid = "n1"\npulse = "127.0.0.1:8501"\nstream = "127.0.0.1:9501"\ngateway = "own:7600"\n' >"$folder/cluster.toml"
    chmod -R a+rX "$folder"
    docker run -d --name "$name" --hostname own -e JUMPGATE_NODE=n1 -e JUMPGATE_CLUSTER_KEEP=off -e JUMPGATE_SECURITY_OPEN=on \
        -v "$folder:/etc/jumpgate:ro" "$JUMPGATE_IMAGE" >/dev/null
    wait_for_line '^healthy$' docker inspect "$name" --format '{{.State.Health.Status}}'
    docker rm -f "$name" >/dev/null
}

remove_project
trap 'remove_project; rm -rf "$work"' EXIT
one_node
compose up -d --no-build
docker cp "$(compose ps -q n1):/usr/share/licenses/jumpgate/LICENSE-MIT" - >/dev/null
redis_addresses
JUMPGATE=$2 KEYS=2000 AWAY=2 timeout 600 bash deploy/drill.sh --containers
JUMPGATE=$2 timeout 300 bash tests/drills/recreate.sh
all_killed
restored
timeout 300 bash tests/drills/compose_ftp.sh
remove_project
trap clean_up EXIT
timeout 400 bash tests/drills/bad_input.sh "$1"
