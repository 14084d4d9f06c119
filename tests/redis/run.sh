#!/usr/bin/env bash
# Compares a cluster of three processes with a real redis-server, and runs real Redis clients against it while a node is killed.
#
#     bash tests/redis/run.sh [JUMPGATE]        (target/debug/jumpgate)
#
# It installs redis-py, Django, Celery and others from PyPI into a temporary folder. It also needs redis-cli, redis-benchmark and
# redis-server 7.0 (Debian package redis-tools), Laravel (php-cli, php-redis, php-laravel-framework) and Sidekiq (ruby-sidekiq).
# REDIS_8 may name a redis-server 8 (conda-forge has one), for the newer commands.
#
# With the right to make network namespaces, JOBS programs run at once, each with its own ports: by default one for each processor.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

jumpgate=$(realpath "${1:-target/debug/jumpgate}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export PYTHONDONTWRITEBYTECODE=1
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q --disable-pip-version-check -r tests/redis/requirements.txt

jobs_max=${JOBS:-$(nproc)}
isolated=(unshare --net sh -c 'ip link set lo up && exec "$@"' sh)
if ! "${isolated[@]}" true 2>/dev/null; then
    jobs_max=1
    isolated=()
fi

# run MODULE ARGUMENT...: prints its output in one piece, and notes a failure.
run() {
    local log=$work/$1.log started=$SECONDS outcome=passed
    # A job of a script would ignore Ctrl-C, and so would the servers that it starts.
    if ! env --default-signal=INT,QUIT "${isolated[@]}" timeout --foreground --signal INT --kill-after 10 600 \
        "$work/venv/bin/python" -m "tests.redis.$1" "$jumpgate" "${@:2}" >"$log" 2>&1; then
        outcome=FAILED
        printf '\nFAILED: %s\n%s\n' "$1" "$(tail -n 10 "$log")" >>"$work/failed"
    fi
    printf '\n-- %s %s in %d s\n%s\n' "$1" "$outcome" $((SECONDS - started)) "$(<"$log")"
}

start() {
    while [ "$(jobs -pr | wc -l)" -ge "$jobs_max" ]; do sleep 0.1; done
    run "$@" &
}

start applications.scenarios
start applications.sentinel_failover
start applications.shared_cluster
start applications.large_calls --entries 12000
start replies.compare
start replies.short_scripts
start replies.compare_pubsub
start replies.compare_blocking
start replies.compare_sentinel
start replies.compare_nodes
start replies.compare_info
if [ -x "${REDIS_8:-}" ]; then
    start replies.compare_newer "$REDIS_8"
else
    echo "REDIS_8 names no redis-server of release 8, so replies.compare_newer is left out"
fi
start clients.pipelines
start operating.held_jobs
start operating.neighbours
start operating.steering
start operating.shared_settings
start operating.looking
start applications.incident
start clients.lagging_subscriber
start moving.round_trip --keys 2000
start operating.backups
start moving.import_export
start moving.following
start redis_server.names
start redis_server.saves
start redis_server.settings
start redis_server.volume
start clients.client_certificates
start clients.laravel
start clients.failover "$work"
start clients.replica_port
start clients.caches
start clients.cluster_mode
wait

if [ -s "$work/failed" ]; then
    cat "$work/failed"
    exit 1
fi
