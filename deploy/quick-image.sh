#!/usr/bin/env bash
# Makes the image from an existing program in seconds, without a base image: `deploy/quick-image.sh PROGRAM TAG [TARGET]`.
# It uses the Dockerfile's stages after the build; the target `redis` is the variant for Redis' Compose files. The program
# must fit this machine's libraries, which go into the image. It needs root.
set -euo pipefail
if [ $# -lt 2 ] || [ $# -gt 3 ] || [ ! -f "$1" ]; then
    echo "usage: deploy/quick-image.sh PROGRAM TAG [TARGET]" >&2
    exit 2
fi
folder=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/context"
bash "$folder/deploy/packaging/image-root.sh" "$1" "$work/image" "$work/shell"
# An archive keeps the owners of files; a copied folder would belong to root.
for part in image shell; do tar -C "$work/$part" -cf "$work/context/$part.tar" .; done
sed -e '/^ARG RUNTIME_IMAGE/p; /^FROM \${RUNTIME_IMAGE}/,$!d' -e 's|^COPY --from=build /\(.*\) /|ADD \1.tar /|' \
    "$folder/Dockerfile" >"$work/context/Dockerfile"
docker build -q -t "$2" ${3:+--target "$3"} "$work/context"
