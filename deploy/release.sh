#!/usr/bin/env bash
# Makes all that a release consists of, for this machine's processor, in target/release-files: the tar.gz, the .deb, both images as
# archives, the Helm chart, the licences, a bill of materials and checksums. It publishes nothing.
#
#   deploy/release.sh            builds the program with the profile `dist`, from a clone without changes
#   deploy/release.sh PROGRAM    packs a program that is built already
#
# It needs root, Docker, helm, and Debian's packages dpkg-dev and python3.
set -euo pipefail
# That of RHEL 9.
oldest_glibc=2.34
if [ $# -gt 1 ] || { [ $# = 1 ] && [ ! -f "$1" ]; }; then
    sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "${BASH_SOURCE[0]}"
    [ "$1" = --help ] && exit || exit 2
fi
fail() { echo "release.sh: $1" >&2 && exit 1; }
program=${1:+$(realpath "$1")}
cd "$(dirname "${BASH_SOURCE[0]}")/.."
for tool in cargo docker dpkg-shlibdeps helm objdump python3; do command -v "$tool" >/dev/null || fail "$tool is missing"; done
[ "$(id -u)" = 0 ] || fail "only root can make the images"
docker info >/dev/null || fail "no Docker engine answers"
if [ -z "$program" ]; then
    [ -z "$(git status --porcelain)" ] || fail "the clone has changes that aren't committed"
    cargo build --locked --profile dist
    program=$(realpath "${CARGO_TARGET_DIR:-target}/dist/jumpgate")
fi

version=$("$program" --version | cut -d ' ' -f 2)
grep -qx "appVersion: $version" deploy/helm/Chart.yaml || fail "the chart's appVersion isn't $version"
needed=$(objdump -p "$program" | sed -n 's/.* GLIBC_\([0-9.]*\)$/\1/p' | sort -V | tail -n 1)
printf '%s\n' "$needed" "$oldest_glibc" | sort -VC || fail "the program needs glibc $needed, not $oldest_glibc; build it on Debian 12 or Ubuntu 22.04"

out=target/release-files name=jumpgate-$version-linux-$(uname -m)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
rm -rf "$out"
mkdir -p "$out"
bash deploy/package.sh "$program" | xargs cp -t "$out"

bash deploy/quick-image.sh "$program" "jumpgate:$version" >/dev/null
bash deploy/quick-image.sh "$program" "jumpgate-redis:$version" redis >/dev/null
docker save "jumpgate:$version" | gzip >"$out/$name.image.tar.gz"
docker save "jumpgate-redis:$version" | gzip >"$out/$name.redis-image.tar.gz"

cp -rL deploy/helm "$work/jumpgate"
sed -i "s/^image: jumpgate$/&:$version/" "$work/jumpgate/values.yaml"
helm package "$work/jumpgate" --destination "$out" >/dev/null

bash deploy/packaging/licences.sh "$work/licenses"
tar -C "$work" --owner 0 --group 0 -czf "$out/$name.licenses.tar.gz" licenses
python3 deploy/packaging/bill-of-materials.py >"$out/$name.cdx.json"

(cd "$out" && sha256sum -- *) >"$work/sums"
cp "$work/sums" "$out/$name.sha256"
printf '%s\n' "$out"/*
