#!/usr/bin/env bash
# Runs real Redis clients against a cluster of three processes, while a node is killed.
#
#     bash tests/redis_clients.sh [JUMPGATE]        (target/debug/jumpgate)
#
# It installs redis-py, Django and cachelib from PyPI into a temporary folder. It also needs redis-cli, redis-benchmark and
# redis-server (Debian package redis-tools), and compares the server's answers with the cluster's.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

jumpgate=$(realpath "${1:-target/debug/jumpgate}")
packages=(redis==8.2.1 Django==5.2.20 cachelib==0.17.2)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q --disable-pip-version-check "${packages[@]}"
"$work/venv/bin/python" tests/redis_clients/clients.py "$jumpgate" "$work"
