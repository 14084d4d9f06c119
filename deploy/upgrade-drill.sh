#!/usr/bin/env bash
# Upgrades a cluster of five processes under load and checks that nothing is lost: `deploy/upgrade-drill.sh OLD NEW`.
#
# OLD and NEW are two jumpgate programs, an earlier release and this one. All nodes begin with OLD. They are
# replaced by NEW one by one, with one killed in between, then by OLD, then by NEW again. Then the upgrade is
# finished, and a process of OLD has to be refused. Meanwhile one client writes, one watches every change, and files
# are stored. After each round every record is compared. At the end every acknowledged write has to be there, and the
# watching client has to have seen it.
#
#   KEYS=2000         records to load and compare
#   VALUE_BYTES=1020  the size of each, a multiple of 3
#   PATIENCE=120      seconds until everything has to be in sync after each restart
#   PORT=27100        the first of 15 ports on loopback
#   --drain           drains each node before it is stopped
#   --once            replaces the nodes by NEW only once, for many records
#
# It needs bash and curl. The exit code is 0 if all of that holds, otherwise 1.
set -euo pipefail

say() { printf '%s\n' "$*" >&2; }
die() { say "upgrade-drill: $*"; exit 1; }

drain=""
once=no
programs=()
for argument in "$@"; do
    case "$argument" in
        --help) sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "${BASH_SOURCE[0]}"; exit ;;
        --drain) drain=--drain ;;
        --once) once=yes ;;
        -*) say "upgrade-drill: there is no option $argument; --help lists them"; exit 2 ;;
        *) programs+=("$(realpath "$argument")") ;;
    esac
done
[ "${#programs[@]}" -eq 2 ] || { say "usage: deploy/upgrade-drill.sh OLD NEW [--drain] [--once]"; exit 2; }
old=${programs[0]}
new=${programs[1]}
for one in "$old" "$new"; do "$one" --version >/dev/null || die "$one doesn't run"; done

folder=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
program=$new # asks the cluster
patience=${PATIENCE:-120}
keys=${KEYS:-2000}
value_bytes=${VALUE_BYTES:-1020}
((value_bytes % 3 == 0)) || die "VALUE_BYTES is $value_bytes, which is no multiple of 3"
port=${PORT:-27100}
nodes=(n1 n2 n3 n4 n5)
work=$(mktemp -d)
declare -A pids
helpers=()

# shellcheck source=lib.sh
source "$folder/deploy/lib.sh"

clean_up() {
    : >"$work/stop"
    kill "${helpers[@]}" "${pids[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    rm -rf "$work"
}
trap clean_up EXIT

urls=()
printf '[cluster]\nname = "upgrade-drill"\npartitions = 256\n' >"$work/cluster.toml"
for place in "${!nodes[@]}"; do
    first=$((port + 3 * place))
    printf '[[node]]\nid = "%s"\npulse = "127.0.0.1:%d"\nstream = "127.0.0.1:%d"\ngateway = "127.0.0.1:%d"\n' \
        "${nodes[place]}" "$first" "$((first + 1))" "$((first + 2))" >>"$work/cluster.toml"
    urls+=("http://127.0.0.1:$((first + 2))")
done
JUMPGATE_URL=$(IFS=,; echo "${urls[*]}")
export JUMPGATE_URL

# start NODE PROGRAM
start() {
    "$2" serve --config "$work/cluster.toml" --node "$1" >>"$work/$1.log" 2>&1 &
    pids[$1]=$!
}

stop() {
    kill "$1" "${pids[$2]}"
    wait "${pids[$2]}" 2>/dev/null || true
}

# Restarts a node with the program in $next, for `roll`.
replace() {
    stop -TERM "$1"
    start "$1" "$next"
}

key_and_value() { LC_ALL=C cut -s -d'"' -f4,8 --output-delimiter=' '; }

compare() {
    "$program" export --prefix drill/data/ --timeout 30s 2>/dev/null | key_and_value | LC_ALL=C sort >"$work/found" || true
    local lost
    lost=$(LC_ALL=C comm -23 "$work/loaded" "$work/found" | wc -l)
    [ "$lost" = 0 ] || die "$lost of $keys records are missing or altered $1"
    curl -fsS "${urls[0]}/v1/files/drill/file" | cmp -s - "$work/file" || die "a file is missing or altered $1"
}

write_for_ever() {
    local number=0
    while [ ! -e "$work/stop" ]; do
        number=$((number + 1))
        if "$program" put "drill/live/$number" alive --timeout 10s >/dev/null 2>&1; then
            echo "drill/live/$number"
        else
            echo "drill/live/$number" >>"$work/failed"
        fi
    done
}

say "starting five nodes of $("$old" --version)"
for node in "${nodes[@]}"; do start "$node" "$old"; done
wait_until_whole "at the start" || exit 1
head -c $((keys * value_bytes)) /dev/urandom | base64 -w $((value_bytes / 3 * 4)) \
    | awk '{ printf "{\"key\":\"drill/data/%07d\",\"value\":\"%s\"}\n", NR, $0 }' >"$work/input"
"$program" import "$work/input" >&2
key_and_value <"$work/input" | LC_ALL=C sort >"$work/loaded"
head -c 5000000 /dev/urandom >"$work/file"
curl -fsS -T "$work/file" "${urls[1]}/v1/files/drill/file" >/dev/null
compare "before anything was done"

"$program" watch drill/live/ --json >"$work/watched" 2>"$work/watch.log" &
helpers+=($!)
sleep 1
touch "$work/failed"
write_for_ever >"$work/acknowledged" &
writer=$!
helpers+=("$writer")

round() {
    next=$2
    say "$1"
    roll replace $drain >&2 || die "$1: the cluster was not in sync again"
    compare "after: $1"
}

# Replaces two nodes by NEW and kills another one; then goes back and forth.
back_and_forth() {
    local node
    next=$new
    for node in n1 n2; do
        replace "$node"
        sleep 2
        wait_until_whole "after $node" || exit 1
    done
    say "two nodes run $("$new" --version); n4 is killed"
    stop -KILL n4
    sleep 1
    compare "while n4 is dead"
    start n4 "$old"
    wait_until_whole "after the death of n4" || exit 1
    if "$program" upgrade --finish --yes >/dev/null 2>"$work/refused"; then
        die "the upgrade could be finished while nodes of the earlier release were there"
    fi
    round "all nodes become new" "$new"
    round "all nodes become old again" "$old"
}

if [ "$once" = no ]; then back_and_forth; fi
round "all nodes become new" "$new"
"$program" status | grep -q 'ends the upgrade' || die "status doesn't say that the upgrade can be finished"
"$program" upgrade --finish --yes >&2
compare "after the upgrade was finished"

say "a node of the earlier release comes back"
stop -TERM n5
start n5 "$old"
for _ in $(seq 50); do
    if "$program" status 2>/dev/null | grep -q 'too old to join'; then refused=yes; break; fi
    sleep 0.2
done
[ "${refused:-no}" = yes ] || die "a process that is too old isn't named by status"
stop -TERM n5
start n5 "$new"
sleep 2
wait_until_whole "after n5 came back" || exit 1

: >"$work/stop"
wait "$writer" || true
sleep 1
"$program" export --prefix drill/live/ --timeout 30s 2>/dev/null | key_and_value | cut -d' ' -f1 | LC_ALL=C sort >"$work/kept"
grep -o '"key":"drill/live/[0-9]*"' "$work/watched" | cut -d'"' -f4 | LC_ALL=C sort -u >"$work/seen"
LC_ALL=C sort "$work/acknowledged" >"$work/sorted"
lost=$(LC_ALL=C comm -23 "$work/sorted" "$work/kept" | wc -l)
unseen=$(LC_ALL=C comm -23 "$work/sorted" "$work/seen" | wc -l)
echo "$keys records and a file were compared after each round, nothing missing; of $(wc -l <"$work/sorted") acknowledged writes $lost are missing" \
    "and $unseen were not seen; $(wc -l <"$work/failed") writes failed"
[ "$lost" = 0 ] && [ "$unseen" = 0 ]
