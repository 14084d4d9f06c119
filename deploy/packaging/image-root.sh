#!/usr/bin/env bash
# Makes the root folder of the image: `deploy/packaging/image-root.sh PROGRAM FOLDER` puts the program, its libraries,
# all licences (usr/share/licenses, usr/share/doc), its user and its folders into FOLDER. The Dockerfile and
# deploy/quick-image.sh use it. It needs cargo, to list the dependencies, and root, to change the owner of files. A
# second folder gets what the variant for Redis' Compose files adds: a shell, and the tools that its entry point and
# common health checks use.
set -euo pipefail
if [ $# -lt 2 ] || [ $# -gt 3 ] || [ ! -f "$1" ]; then
    echo "usage: deploy/packaging/image-root.sh PROGRAM FOLDER [SHELL_FOLDER]" >&2
    exit 2
fi
program=$1
mkdir -p "$2"
root=$(cd "$2" && pwd)
mkdir -p "$root/usr/local/bin" "$root/etc/jumpgate" "$root/run/jumpgate" "$root/var/lib/jumpgate" "$root/backups" "$root/data" "$root/tmp"
strip -o "$root/usr/local/bin/jumpgate" "$program"
for name in {redis,valkey}-{server,cli}; do ln -s jumpgate "$root/usr/local/bin/$name"; done
ldd "$program" | grep -o '/[^ ]*' | xargs -I{} cp -L --parents {} "$root"
echo 'jumpgate:x:65532:65532::/:/nonexistent' >"$root/etc/passwd"
echo 'jumpgate:x:65532:' >"$root/etc/group"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"

bash "$(dirname "${BASH_SOURCE[0]}")/licences.sh" "$root/usr/share/licenses"
for text in /usr/share/doc/{libc6,libgcc-s1}/copyright; do
    if [ -f "$text" ]; then cp -L --parents "$text" "$root"; fi
done

# An empty volume gets the owner and mode of the folder at which it is mounted.
chown 65532:65532 "$root/run/jumpgate" "$root/var/lib/jumpgate" "$root/backups" "$root/data"
chmod 700 "$root/run/jumpgate" "$root/var/lib/jumpgate" "$root/backups"
chmod 1777 "$root/tmp"

[ $# = 3 ] || exit 0
install -D "$(dirname "${BASH_SOURCE[0]}")/docker-entrypoint.sh" "$3/usr/local/bin/docker-entrypoint.sh"
install -D "$(command -v dash)" "$3/bin/sh"
for tool in cat chown env grep id ls setpriv sleep stat timeout; do install -D "$(command -v "$tool")" "$3/usr/bin/$tool"; done
ldd "$3"/usr/bin/* | grep -o '=> /[^ ]*' | cut -c 4- | sort -u | xargs -I{} cp -L --parents {} "$3"
for text in /usr/share/doc/{dash,coreutils,grep,util-linux,libcap-ng0,libpcre2-8-0,libselinux1}/copyright /usr/share/common-licenses/*; do
    if [ -f "$text" ]; then cp -L --parents "$text" "$3"; fi
done
