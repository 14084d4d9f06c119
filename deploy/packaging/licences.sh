#!/usr/bin/env bash
# Copies the licences of the program and of all that it is built from into a folder:
# `deploy/packaging/licences.sh FOLDER`. It needs cargo, to list the dependencies.
set -euo pipefail
if [ $# -ne 1 ]; then
    echo "usage: deploy/packaging/licences.sh FOLDER" >&2
    exit 2
fi
mkdir -p "$1/jumpgate"
licences=$(cd "$1" && pwd)
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
cp LICENSE* "$licences/jumpgate"
shopt -s nullglob nocaseglob
# Only cargo knows where the crates are: in its registry, or in a folder of vendored ones.
folders=$(cargo metadata --locked --format-version 1 --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" |
    grep -o '"manifest_path":"[^"]*"' | sed 's|^"manifest_path":"||; s|/Cargo.toml"$||')

# folder_of NAME VERSION. `cargo vendor` leaves the version out of the name of a crate's newest folder.
folder_of() {
    local folder unversioned=
    while read -r folder; do
        if [ "${folder##*/}" = "$1-$2" ]; then
            echo "$folder"
            return
        elif [ "${folder##*/}" = "$1" ] && [ -e "$folder/.cargo-checksum.json" ]; then
            unversioned=$folder
        fi
    done <<<"$folders"
    [ -n "$unversioned" ] || { echo "cargo names no folder for the crate $1 $2" >&2; return 1; }
    echo "$unversioned"
}

# crates EDGES lists the names and versions of the dependencies. Those of this workspace are followed by their folders.
crates() { cargo tree --locked --edges "$1" --prefix none --format '{p}' | grep -v -e ' (/' -e '^$' | sort -u; }

crates normal | while read -r name version _; do
    folder=$(folder_of "$name" "${version#v}")
    texts=("$folder"/{license,licence,copying,copyright,notice,unlicense}*)
    if [ "${#texts[@]}" -gt 0 ]; then
        mkdir -p "$licences/$name"
        cp -r "${texts[@]}" "$licences/$name"
    fi
done
# Lua is compiled from its sources, and its licence is the end of a header.
folder=$(folder_of lua-src "$(crates normal,build | sed -n 's/^lua-src v\([^ ]*\)$/\1/p')")
mkdir -p "$licences/lua"
sed -n '/^\* Copyright (C)/,/SOFTWARE\.$/s/^\* \{0,1\}//p' "$folder"/lua-5.1.*/lua.h >"$licences/lua/COPYRIGHT"
# Most licences are the same few texts.
find "$licences" -type f -exec sha256sum {} + | sort | while read -r hash text; do
    if [ "$hash" = "${last:-}" ]; then ln -f "$kept" "$text"; else last=$hash kept=$text; fi
done
