#!/usr/bin/env bash
# Turns on FTP in the Compose project as the manual says, uploads a file at each node, and downloads it at the next:
# `tests/drills/compose_ftp.sh`. Compose's variables choose the project and its image. The project keeps running.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/harness/cluster.sh

switch=$(grep -o -m 1 'COMPOSE_FILE=[^` ]*' docs/reference/ftp.md)
export "${switch?}"
compose up -d --no-build
seq 200000 >"$work/numbers"

ftp() { curl --silent --show-error --max-time 30 "$@" 2>"$work/curl.err"; }
for node in 1 2 3 4 5; do
    wait_until "n$node takes an upload" ftp --upload-file "$work/numbers" "ftp://127.0.0.1:742$node/$node"
done
# The uploads have used EPSV. After PASV, curl connects to the same host too.
for node in 1 2 3 4 5; do
    wait_until "the file of n$node is read" ftp --disable-epsv -o "$work/read" "ftp://127.0.0.1:742$((node % 5 + 1))/$node"
    cmp "$work/numbers" "$work/read"
done
say "FTP works at all five nodes"
