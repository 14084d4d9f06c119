#!/usr/bin/env bash
# Copies the licences of the program and of all that it is built from into a folder: `deploy/licences.sh FOLDER`. It needs
# cargo, to list the dependencies.
set -euo pipefail
if [ $# -ne 1 ]; then
    echo "usage: deploy/licences.sh FOLDER" >&2
    exit 2
fi
mkdir -p "$1/jumpgate"
licences=$(cd "$1" && pwd)
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cp LICENSE* "$licences/jumpgate"
shopt -s nullglob nocaseglob
cargo tree --locked --edges normal --prefix none --format '{p}' | sort -u | while read -r name version _; do
    texts=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${version#v}"/{license,licence,copying,copyright,notice,unlicense}*)
    if [ "${#texts[@]}" -gt 0 ]; then
        mkdir -p "$licences/$name"
        cp -r "${texts[@]}" "$licences/$name"
    fi
done
# Lua is compiled from its sources, and its licence is the end of a header.
header=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/lua-src-*/lua-5.1.*/lua.h)
mkdir -p "$licences/lua"
sed -n '/^\* Copyright (C)/,/SOFTWARE\.$/s/^\* \{0,1\}//p' "${header[0]}" >"$licences/lua/COPYRIGHT"
# Most licences are the same few texts.
find "$licences" -type f -exec sha256sum {} + | sort | while read -r hash text; do
    if [ "$hash" = "${last:-}" ]; then ln -f "$kept" "$text"; else last=$hash kept=$text; fi
done
