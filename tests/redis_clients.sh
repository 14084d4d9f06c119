#!/usr/bin/env bash
# Compares a cluster of three processes with a real redis-server, and runs real Redis clients against it while a node is killed.
#
#     bash tests/redis_clients.sh [JUMPGATE]        (target/debug/jumpgate)
#
# It installs redis-py, Django, Celery and others from PyPI into a temporary folder. It also needs redis-cli, redis-benchmark and
# redis-server 7.0 (Debian package redis-tools), Laravel (php-cli, php-redis, php-laravel-framework) and Sidekiq (ruby-sidekiq).
# REDIS_8 may name a redis-server 8 (conda-forge has one), for the newer commands.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

jumpgate=$(realpath "${1:-target/debug/jumpgate}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export PYTHONDONTWRITEBYTECODE=1
python3 tests/redis_clients/compare.py "$jumpgate"
python3 tests/redis_clients/compare_pubsub.py "$jumpgate"
python3 tests/redis_clients/compare_blocking.py "$jumpgate"
python3 tests/redis_clients/compare_sentinel.py "$jumpgate"
if [ -x "${REDIS_8:-}" ]; then
    python3 tests/redis_clients/compare_newer.py "$jumpgate" "$REDIS_8"
else
    echo "REDIS_8 names no redis-server of release 8, so compare_newer.py is left out"
fi
python3 tests/redis_clients/held_jobs.py "$jumpgate"
python3 tests/redis_clients/lagging_subscriber.py "$jumpgate"
python3 tests/redis_clients/round_trip.py "$jumpgate" --keys 2000
python3 tests/redis_clients/backups.py "$jumpgate"
python3 tests/redis_clients/import_export.py "$jumpgate"
python3 tests/redis_clients/following.py "$jumpgate"
python3 tests/redis_clients/redis_names.py "$jumpgate"
python3 tests/redis_clients/laravel.py "$jumpgate"

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q --disable-pip-version-check -r tests/redis_clients/requirements.txt
"$work/venv/bin/python" tests/redis_clients/clients.py "$jumpgate" "$work"
"$work/venv/bin/python" tests/redis_clients/replica_port.py "$jumpgate"
"$work/venv/bin/python" tests/redis_clients/caches.py "$jumpgate"
"$work/venv/bin/python" tests/redis_clients/cluster_clients.py "$jumpgate"
"$work/venv/bin/python" tests/redis_clients/applications/scenarios.py "$jumpgate"
"$work/venv/bin/python" tests/redis_clients/applications/sentinel_failover.py "$jumpgate"
"$work/venv/bin/python" tests/redis_clients/applications/shared_cluster.py "$jumpgate"
"$work/venv/bin/python" tests/redis_clients/applications/large_calls.py "$jumpgate" --entries 12000
