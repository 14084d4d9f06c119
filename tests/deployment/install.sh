#!/usr/bin/env bash
# Installs the committed jumpgate in every way that the manual names, each into a temporary folder. Each installed program
# has to run `jumpgate dev` and keep a value. It takes about half an hour on two cores.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/harness/cluster.sh
# So the installations share their dependencies.
export CARGO_TARGET_DIR=$PWD/target/install

# runs WHAT PROGRAM
runs() {
    program=$2
    start_dev
    "$program" put --url "$urls" --timeout 30s greeting hello >/dev/null || fail "$1 stores no value"
    [ "$("$program" get --url "$urls" greeting)" = hello ]
    stop_node dev
    echo "good: $1"
}

# has_files PREFIX
has_files() {
    grep -q "^ExecStart=$2/bin/jumpgate " "$1/lib/systemd/system/jumpgate.service"
    grep -q "^ExecStart=$2/bin/jumpgate backup " "$1/lib/systemd/system/jumpgate-backup.service"
    cmp deploy/jumpgate-backup.timer "$1/lib/systemd/system/jumpgate-backup.timer"
    cmp cluster.toml "$1/share/doc/jumpgate/cluster.toml"
    bash -n "$1/share/bash-completion/completions/jumpgate"
    [ -s "$1/share/doc/jumpgate/licenses/tokio/LICENSE" ]
}

CARGO_INSTALL_ROOT=$work/path cargo install --path .
runs "cargo install --path ." "$work/path/bin/jumpgate"

CARGO_INSTALL_ROOT=$work/git cargo install --git "file://$PWD"
runs "cargo install --git" "$work/git/bin/jumpgate"

mapfile -t packages < <(bash deploy/package.sh "$work/path/bin/jumpgate")
mkdir "$work/tar"
tar -xzf "${packages[0]}" -C "$work/tar" --strip-components 1
has_files "$work/tar" /usr/local
runs "the tar.gz" "$work/tar/bin/jumpgate"

dpkg-deb -x "${packages[1]}" "$work/deb"
has_files "$work/deb/usr" /usr
runs "the .deb" "$work/deb/usr/bin/jumpgate"

cargo package --locked --workspace
echo "good: cargo package --workspace"
