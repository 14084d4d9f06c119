#!/usr/bin/env bash
# Takes the Compose project of release 0.7.0 to today's files and IMAGE, through a reboot, and back:
# `tests/drills/compose_upgrade.sh IMAGE RELEASED`. RELEASED is the program of 9c1e87f8. Each step replaces all nodes at once,
# and every key has to remain. It needs root, and the project's ports.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/harness/cluster.sh
[ $# = 2 ] || exit_with_help
export COMPOSE_PROJECT_NAME=jumpgate-upgrade COMPOSE_FILE=$work/docker-compose.yml JUMPGATE_CLUSTER_JOURNAL=
new_image=$1
released_image=$COMPOSE_PROJECT_NAME:released
nodes=(n1 n2 n3 n4 n5)
# Each step adds so many keys to the main key space, and to database 0.
keys=200
steps=0

remove_project() {
    compose down --volumes --timeout 0 >/dev/null 2>&1
    rm -rf "/dev/shm/$COMPOSE_PROJECT_NAME"
}

released_files() { git archive 9c1e87f8 docker-compose.yml cluster.toml | tar -x -C "$work"; }
todays_files() { cp docker-compose.yml cluster.toml "$work"; }

# Runs Compose, and keeps its output for a failure.
quietly() { compose "$@" >"$work/compose.err" 2>&1 || fail "compose $* has failed"; }

# The documented command, with this image.
up() {
    local before
    before=$(compose ps -q "${nodes[@]}")
    chmod a+r "$work/cluster.toml"
    export JUMPGATE_IMAGE=$1
    quietly up -d --no-build
    [ "$(compose ps -q "${nodes[@]}" | grep -cvxF "$before")" = 5 ] || fail "not all containers were replaced"
}

reboot() {
    quietly stop
    rm -r "/dev/shm/$COMPOSE_PROJECT_NAME"
    quietly start "${nodes[@]}"
}

has_copies() { curl -fs --fail-early -m 5 "http://127.0.0.1:740[1-5]/readyz/copies" >/dev/null; }
keys_of() { echo "http://127.0.0.1:7401/v1/{kv,db/0/kv}/step$1-[1-$keys]"; }

# Requires the keys of all earlier steps, and adds further ones: check WHAT
check() {
    local step found
    wait_until "all nodes have their copies after $1" has_copies
    for step in $(seq "$steps"); do
        found=$(curl -s --retry 5 -w '\n' "$(keys_of "$step")" | grep -cx "value$step") || true
        [ "$found" = $((2 * keys)) ] || fail "after $1, $found of the $((2 * keys)) keys of step $step remain"
    done
    say "ok: $1, with all $((2 * keys * steps)) keys"
    steps=$((steps + 1))
    curl -fsS --fail-early --retry 5 -X PUT --data-binary "value$steps" "$(keys_of "$steps")" >/dev/null
}

released_files
remove_project
trap 'remove_project; docker rmi "$released_image" >/dev/null; rm -rf "$work"' EXIT
bash deploy/quick-image.sh "$2" "$released_image" >/dev/null

up "$released_image"
check "the start of 0.7.0"
todays_files
up "$new_image"
check "the upgrade"
reboot
check "a reboot"
released_files
up "$released_image"
check "the way back"

# Files and image may change at different times.
todays_files
up "$released_image"
check "today's files, before the image is built"
up "$new_image"
check "the new image"
up "$released_image"
check "the way back with the image alone"
