#!/usr/bin/env bash
# Tries each file that deploy/release.sh has made, outside of the clone. It needs root, Docker and helm.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/harness/cluster.sh
cp target/release-files/* "$work"
cd "$work"
sha256sum --check --quiet ./*.sha256

mkdir tar
tar -xzf jumpgate-*-linux-"$(uname -m)".tar.gz -C tar --strip-components 1
dpkg-deb -x ./*.deb deb
for program in "$work/tar/bin/jumpgate" "$work/deb/usr/bin/jumpgate"; do
    start_dev
    "$program" put --url "$urls" --timeout 30s greeting hello >/dev/null
    [ "$("$program" get --url "$urls" greeting)" = hello ]
    stop_node dev
    echo "good: ${program#"$work"/}"
done

# in_image ARCHIVE COMMAND...: the container has to keep a value.
in_image() {
    local image container said
    image=$(docker load -q -i "$1" | sed 's/^Loaded image: //')
    container=$(docker run -d --network none "$image" "${@:2}")
    for _ in $(seq 60); do
        docker exec "$container" redis-cli -e set greeting hello >/dev/null 2>&1 && break
        sleep 0.5
    done
    said=$(docker exec "$container" redis-cli get greeting || true)
    docker rm -fv "$container" >/dev/null
    [ "$said" = hello ] || fail "$image keeps no value"
    echo "good: $image"
}
in_image ./*.image.tar.gz single
in_image ./*.redis-image.tar.gz

version=$("$program" --version | cut -d ' ' -f 2)
helm template store ./*.tgz --kube-version 1.34.0 | grep -F "image: jumpgate:$version" >/dev/null
tar -tzf ./*.licenses.tar.gz licenses/tokio/LICENSE >/dev/null
grep -q '"pkg:cargo/tokio@' ./*.cdx.json
echo "good: the chart, the licences and the bill of materials"
