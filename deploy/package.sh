#!/usr/bin/env bash
# Makes a tar.gz and a .deb in target/packages, each with the program, the systemd units, an example configuration,
# completions for bash, zsh and fish, the manual and all licences. It needs Debian's package dpkg-dev.
#
#   deploy/package.sh            builds the program with the profile `dist`, in about ten minutes
#   deploy/package.sh PROGRAM    packs a program that is built already
#
# The program needs a C library that is at least as new as this machine's.
set -euo pipefail
umask 022
if [ $# -gt 1 ] || { [ $# = 1 ] && [ ! -f "$1" ]; }; then
    sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "${BASH_SOURCE[0]}"
    [ "$1" = --help ] && exit || exit 2
fi
command -v dpkg-shlibdeps >/dev/null || { echo "dpkg-shlibdeps is missing: install Debian's package dpkg-dev" >&2; exit 1; }
program=${1:+$(realpath "$1")}
cd "$(dirname "${BASH_SOURCE[0]}")/.."
if [ -z "$program" ]; then
    cargo build --locked --profile dist
    program=$(realpath "${CARGO_TARGET_DIR:-target}/dist/jumpgate")
fi
version=$("$program" --version | cut -d ' ' -f 2)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p target/packages

# fill FOLDER PREFIX ZSH_FOLDER: the files of an installation below PREFIX.
fill() {
    local docs=$1/share/doc/jumpgate unit
    mkdir -p "$1"/{bin,lib/systemd/system} "$1"/share/{bash-completion/completions,fish/vendor_completions.d,"zsh/$3"} "$docs"
    strip -o "$1/bin/jumpgate" "$program"
    for unit in jumpgate.service jumpgate-backup.service jumpgate-backup.timer; do
        sed "s|/usr/local/bin/|$2/bin/|" "deploy/$unit" >"$1/lib/systemd/system/$unit"
    done
    "$program" completions bash >"$1/share/bash-completion/completions/jumpgate"
    "$program" completions fish >"$1/share/fish/vendor_completions.d/jumpgate.fish"
    "$program" completions zsh >"$1/share/zsh/$3/_jumpgate"
    cp -r README.md CHANGELOG.md SECURITY.md cluster.toml docs "$docs"
    cp LICENSE "$docs/copyright"
    bash deploy/packaging/licences.sh "$docs/licenses"
}

name=jumpgate-$version-linux-$(uname -m)
fill "$work/$name" /usr/local site-functions
tar -C "$work" --owner 0 --group 0 -czf "target/packages/$name.tar.gz" "$name"
echo "target/packages/$name.tar.gz"

fill "$work/deb/usr" /usr vendor-completions
mkdir -p "$work/deb/DEBIAN" "$work/deb/etc/jumpgate" "$work/debian"
touch "$work/debian/control" # dpkg-shlibdeps asks for it
depends=$(cd "$work" && dpkg-shlibdeps -O deb/usr/bin/jumpgate | sed 's/^shlibs:Depends=//')
architecture=$(dpkg --print-architecture)
cat >"$work/deb/DEBIAN/control" <<END
Package: jumpgate
Version: $version
Architecture: $architecture
Maintainer: The jumpgate project
Installed-Size: $(du -sk "$work/deb" | cut -f 1)
Depends: $depends, passwd
Section: database
Priority: optional
Description: distributed in-memory key-value datastore
 A cluster keeps every acknowledged write, and survives losing half of its
 servers. Clients use HTTP, WebSocket, FTP or the protocol of Redis.
END
# It starts and restarts nothing: the data is in memory, so an operator upgrades one node at a time.
cat >"$work/deb/DEBIAN/postinst" <<'END'
#!/bin/sh
set -e
if [ "$1" = configure ]; then
    getent passwd jumpgate >/dev/null || useradd --system --user-group --no-create-home --shell /usr/sbin/nologin jumpgate
    if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
fi
END
cat >"$work/deb/DEBIAN/prerm" <<'END'
#!/bin/sh
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then systemctl disable --now jumpgate jumpgate-backup.timer || true; fi
END
chmod 755 "$work"/deb/DEBIAN/{postinst,prerm}
dpkg-deb --root-owner-group --build "$work/deb" "target/packages/jumpgate_${version}_$architecture.deb" >/dev/null
echo "target/packages/jumpgate_${version}_$architecture.deb"
