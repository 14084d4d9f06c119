#!/usr/bin/env bash
# Makes the root folder of the image: `deploy/image-root.sh PROGRAM FOLDER` puts the program, its libraries, all
# licences (usr/share/licenses, usr/share/doc), its user and its folders into FOLDER. The Dockerfile and CI use it. It
# needs cargo, to list the dependencies, and root, to change the owner of files.
set -euo pipefail
if [ $# -ne 2 ] || [ ! -f "$1" ]; then
    echo "usage: deploy/image-root.sh PROGRAM FOLDER" >&2
    exit 2
fi
program=$1
mkdir -p "$2"
root=$(cd "$2" && pwd)
mkdir -p "$root/usr/local/bin" "$root/etc/jumpgate" "$root/run/jumpgate" "$root/var/lib/jumpgate" "$root/backups" "$root/tmp"
strip -o "$root/usr/local/bin/jumpgate" "$program"
ldd "$program" | grep -o '/[^ ]*' | xargs -I{} cp -L --parents {} "$root"
echo 'jumpgate:x:65532:65532::/:/nonexistent' >"$root/etc/passwd"
echo 'jumpgate:x:65532:' >"$root/etc/group"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"

bash "$(dirname "${BASH_SOURCE[0]}")/licences.sh" "$root/usr/share/licenses"
for text in /usr/share/doc/{libc6,libgcc-s1}/copyright; do
    if [ -f "$text" ]; then cp -L --parents "$text" "$root"; fi
done

# An empty volume gets the owner and mode of the folder at which it is mounted.
chown 65532:65532 "$root/run/jumpgate" "$root/var/lib/jumpgate" "$root/backups"
chmod 700 "$root/run/jumpgate" "$root/var/lib/jumpgate" "$root/backups"
chmod 1777 "$root/tmp"
