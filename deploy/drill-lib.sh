# What the drills of this folder share: `source` it. They prepare a cluster's files, and `jumpgate drill` does the rest.
# shellcheck shell=bash disable=SC2034 # what is used elsewhere

say() { printf '%s\n' "$*" >&2; }
die() { say "$(basename "$0" .sh): $*"; exit 1; }
help() { sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"; exit; }

folder=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# For $default_urls.
# shellcheck source=lib.sh
source "$folder/deploy/lib.sh"

# Whether a program has the options for these scripts, which releases before 0.3.0 lack.
can_drill() { "$1" drill --steps kill --help >/dev/null 2>&1; }

# Runs the drill and exits with 0 or 1: drill PROGRAM OPTION... After a signal it still repairs what it has broken.
drill() {
    can_drill "$1" || die "$1 doesn't run, or is older than this script; JUMPGATE=path names another program"
    # A closed terminal would kill it at once. It gets the SIGTERM below instead.
    (trap '' HUP && exec "$1" drill --repository "$folder" --patience "${PATIENCE:-120}s" "${@:2}") &
    trap 'kill $! 2>/dev/null; wait; exit 1' HUP INT TERM
    wait $! || exit 1
    exit 0
}
