#!/usr/bin/env bash
# Upgrades a cluster of five processes under load and checks that nothing is lost: `tests/drills/upgrade.sh OLD NEW`.
#
# OLD and NEW are two jumpgate programs, an earlier release and this one. All nodes begin with OLD. They are
# replaced by NEW one by one, with one killed in between, then by OLD, then by NEW again. Then the upgrade is
# finished, and a process of OLD has to be refused. Meanwhile one client writes, one watches every change, and a file
# is stored. After each round every record is compared. At the end every acknowledged write has to be there, and the
# watching client has to have seen it.
#
# From 0.4.0 on the nodes write journals, and are all killed at once four times: NEW starts with the journals of OLD,
# then OLD with those of NEW, and NEW with its own before and after the upgrade is finished.
#
#   KEYS=2000         records to load and compare
#   VALUE_BYTES=1020  the size of each
#   PATIENCE=120      seconds until everything has to be in sync after each restart
#   PORT=27100        the first of 15 ports on loopback
#   JUMPGATE=…        the program that runs the drill if NEW is older than 0.3.0; by default the one on the path
#   --drain           drains each node before it is stopped
#   --once            replaces the nodes by NEW only once, for many records
#
# It needs bash and curl. The exit code is 0 if all of that holds, otherwise 1.
set -euo pipefail
# shellcheck source=tests/harness/cluster.sh
source "$(dirname "${BASH_SOURCE[0]}")/../harness/cluster.sh"

options=()
step=upgrade
programs=()
for argument in "$@"; do
    case "$argument" in
        --help) exit_with_help ;;
        --drain) options+=(--drain) ;;
        --once) step=upgrade-once ;;
        -*) say "upgrade: there is no option $argument; --help lists them"; exit 2 ;;
        *) programs+=("$(realpath "$argument")") ;;
    esac
done
[ "${#programs[@]}" -eq 2 ] || { say "usage: tests/drills/upgrade.sh OLD NEW [--drain] [--once]"; exit 2; }
for one in "${programs[@]}"; do "$one" --version >&2 || fail "$one doesn't run"; done

# Only settings that OLD knows.
printf '[cluster]\nname = "upgrade-drill"\npartitions = 256\n' >"$work/cluster.toml"
if [[ $("${programs[0]}" --version) != *" 0."[123].* ]]; then
    mkdir "$work/journals"
    printf 'journal = "%s"\n' "$work/journals" >>"$work/cluster.toml"
    options+=(--journals)
fi
for node in 1 2 3 4 5; do
    first=$((${PORT:-27100} + 3 * (node - 1)))
    printf '[[node]]\nid = "n%d"\npulse = "127.0.0.1:%d"\nstream = "127.0.0.1:%d"\ngateway = "127.0.0.1:%d"\n' \
        "$node" "$first" "$((first + 1))" "$((first + 2))" >>"$work/cluster.toml"
done

program=${programs[1]}
can_drill "$program" || program=${JUMPGATE:-jumpgate}
exit_with_drill "$program" --steps "$step" "${options[@]}" --old "${programs[0]}" --program "${programs[1]}" \
    --config "$work/cluster.toml" --keys "${KEYS:-2000}" --size "${VALUE_BYTES:-1020}"
