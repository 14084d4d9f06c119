#!/usr/bin/env bash
# Imports a dictionary into a real cluster, and exports it before and after nodes are killed.
#
#     bash tests/real_input.sh [FILE]
#
# FILE has one word on each line. By default it is Debian's word list (package wamerican), which is installed if possible.
# Three `jumpgate serve` processes hold the words:
#
#   import, export
#   kill -9 of the leader, export
#   restart of that node, wait until its copies are complete, kill -9 of another node, export
#
# Every export has to equal the input. The script ends with a table of times and sizes.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export LC_ALL=C # sorts by bytes, as an export does

records_min=100000
work=$(mktemp -d)
declare -A pids=()
table=""
clock=0

say() { printf '%s\n' "$*"; }

fail() {
    say "real input: $*" >&2
    local log
    for log in "$work"/*.err; do
        [ -s "$log" ] || continue
        say "---- the end of ${log##*/}" >&2
        tail -n 20 "$log" >&2
    done
    exit 1
}

clean_up() {
    local status=$?
    local name
    for name in "${!pids[@]}"; do
        kill -9 "${pids[$name]}" 2>/dev/null || true
    done
    wait 2>/dev/null || true
    rm -rf "$work"
    exit "$status"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# The time in milliseconds.
now_ms() {
    local seconds=$EPOCHREALTIME
    printf '%d' $((${seconds%.*} * 1000 + 10#${seconds#*.} / 1000))
}

begin() { clock=$(now_ms); }

# Adds a row to the table: step, records, bytes.
row() { table+=$(printf '%-42s %9d %12d %9d ms' "$1" "$2" "$3" $(($(now_ms) - clock)))$'\n'; }

find_words() {
    local file
    for file in "$@" /usr/share/dict/american-english /usr/share/dict/words; do
        if [ -s "$file" ]; then
            say "$file"
            return
        fi
    done
    return 1
}

install_words() {
    local root=()
    if [ "$(id -u)" -ne 0 ]; then
        command -v sudo >/dev/null && sudo -n true 2>/dev/null || return 1
        root=(sudo -n)
    fi
    command -v apt-get >/dev/null || return 1
    { "${root[@]}" apt-get update -qq && "${root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq wamerican; } \
        </dev/null >/dev/null 2>&1
}

# Writes the records of an export or an import as "key<TAB>value", sorted by bytes. This doesn't use the program, because its
# output is what is tested. No record has a character that JSON escapes.
flatten() {
    sed -n 's/^{"key":"\([^"]*\)","value":"\([^"]*\)"}$/\1\t\2/p' "$1" | sort >"$2"
}

# ---- the program and its input -----------------------------------------------------------------------------------------

program=""
for candidate in "${JUMPGATE:-}" target/release/jumpgate target/debug/jumpgate; do
    # A program that is older than the source would test other code.
    if [ -n "$candidate" ] && [ -x "$candidate" ] && [ -z "$(find src crates clients Cargo.lock -newer "$candidate" -print -quit)" ]; then
        program=$candidate
        break
    fi
done
if [ -z "$program" ]; then
    cargo build --release --locked
    program=target/release/jumpgate
fi

words=$(find_words "$@") || { install_words && words=$(find_words); } || {
    say "there is no word list (package wamerican), and it can't be installed here"
    exit 1
}

# Each word becomes a record. Its value is the word's line with its number, in base64.
begin
awk 'NF && !seen[$0]++ { printf "%d %s\n", NR, $0 }' "$words" >"$work/lines"
records=$(wc -l <"$work/lines")
[ "$records" -ge "$records_min" ] || fail "$words has $records different words; at least $records_min are needed"
if grep -q '["\\[:cntrl:]]' "$work/lines"; then fail "$words has characters that JSON escapes"; fi
awk '
    BEGIN {
        digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
        for (byte = 1; byte < 256; byte++) number[sprintf("%c", byte)] = byte
    }
    {
        count = length($0); encoded = ""
        for (at = 1; at <= count; at += 3) {
            one = number[substr($0, at, 1)]
            two = at + 1 <= count ? number[substr($0, at + 1, 1)] : 0
            three = at + 2 <= count ? number[substr($0, at + 2, 1)] : 0
            encoded = encoded substr(digits, int(one / 4) + 1, 1) substr(digits, (one % 4) * 16 + int(two / 16) + 1, 1)
            encoded = encoded (at + 1 <= count ? substr(digits, (two % 16) * 4 + int(three / 64) + 1, 1) : "=")
            encoded = encoded (at + 2 <= count ? substr(digits, three % 64 + 1, 1) : "=")
        }
        printf "{\"key\":\"%s\",\"value\":\"%s\"}\n", substr($0, index($0, " ") + 1), encoded
    }' "$work/lines" >"$work/input.ndjson"
# Compares the encoder above with the system's base64.
for line in 1 2 3 "$((records / 2))" "$records"; do
    expected=$(sed -n "${line}p" "$work/lines" | tr -d '\n' | base64 -w 0)
    grep -qF "\"value\":\"$expected\"}" <(sed -n "${line}p" "$work/input.ndjson") || fail "record $line is not what it should be"
done
flatten "$work/input.ndjson" "$work/input.flat"
[ "$(wc -l <"$work/input.flat")" -eq "$records" ] || fail "the input has other records than $words"
row "$words as records" "$records" "$(wc -c <"$work/input.ndjson")"

# ---- the cluster -------------------------------------------------------------------------------------------------------

start() {
    "$program" serve --config "$work/cluster.toml" --node "$1" >>"$work/$1.out" 2>>"$work/$1.err" &
    pids[$1]=$!
}

kill_hard() {
    kill -9 "${pids[$1]}" 2>/dev/null || true
    wait "${pids[$1]}" 2>/dev/null || true
    unset "pids[$1]"
}

status() { "$program" status --json --timeout 2s --url "$urls" 2>/dev/null || true; }

wait_until_whole() {
    local what=$1 end=$(($(now_ms) + 60000)) name
    while ! is_whole; do
        for name in "${!pids[@]}"; do
            kill -0 "${pids[$name]}" 2>/dev/null || fail "$name ended by itself"
        done
        [ "$(now_ms)" -lt "$end" ] || fail "after 60 s it had not happened: $what; status: $(status)"
        sleep 0.1
    done
}

# Counts the places where a field of the status has a value.
count() { grep -cE "\"$1\": $2,?\$" <<<"$3" || true; }

field() { sed -n "s/^ *\"$1\": \"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}\$/\1/p" <<<"$2" | head -n 1; }

# Whether there is a quorum, all three nodes vote, every partition has all its copies, and every node holds some of them. A copy
# that is still being filled doesn't count.
is_whole() {
    local now total
    now=$(status)
    total=$(field total "$now")
    [ -n "$total" ] && [ "$total" -gt 0 ] && [ "$(field full "$now")" = "$total" ] && [ "$(field quorum "$now")" = true ] &&
        [ "$(count voter true "$now")" -eq 3 ] && [ "$(count role '"(leader|follower)"' "$now")" -eq 3 ] &&
        [ "$(count learning 0 "$now")" -eq 3 ] && [ "$(count in_sync 0 "$now")" -eq 0 ]
}

export_and_compare() {
    begin
    "$program" export --url "$urls" --output "$work/$1.ndjson" 2>"$work/export.err" || fail "the export failed: $(cat "$work/export.err")"
    row "$2" "$(wc -l <"$work/$1.ndjson")" "$(wc -c <"$work/$1.ndjson")"
    flatten "$work/$1.ndjson" "$work/$1.flat"
    if ! cmp -s "$work/input.flat" "$work/$1.flat"; then
        diff "$work/input.flat" "$work/$1.flat" | head -n 10 >&2 || true
        fail "the export differs from the input: $2"
    fi
    # Exports of the same values have the same bytes.
    [ "$1" = first ] || cmp "$work/first.ndjson" "$work/$1.ndjson" || fail "the export differs from the first one: $2"
}

# The ports are below those for outgoing connections. Otherwise such a connection could take the port of a dead node.
for attempt in 1 2 3 4 5; do
    port=$((4000 + RANDOM % 950))
    "$program" dev --print-config --port "$port" >"$work/cluster.toml"
    # Long timeouts, so that other work on the machine causes no failover.
    printf '\n[timing]\nheartbeat = "50ms"\nelection = "500ms"\nlease = "400ms"\ndown = "450ms"\n' >>"$work/cluster.toml"
    urls="http://127.0.0.1:$((port + 1)),http://127.0.0.1:$((port + 2)),http://127.0.0.1:$((port + 3))"
    begin
    for node in n1 n2 n3; do start "$node"; done
    sleep 0.3
    taken=""
    for node in n1 n2 n3; do
        grep -q 'is taken' "$work/$node.err" && taken=yes
    done
    [ -n "$taken" ] || break
    for node in n1 n2 n3; do kill_hard "$node"; rm "$work/$node.err"; done
    [ "$attempt" -lt 5 ] || fail "no free ports were found"
done
wait_until_whole "the cluster is founded"
row "three processes are a cluster" 0 0

# ---- in, out, and out again --------------------------------------------------------------------------------------------

begin
imported=$("$program" import --url "$urls" "$work/input.ndjson" 2>"$work/import.err") || fail "the import failed: $(cat "$work/import.err")"
[[ $imported == "imported $records keys"* ]] || fail "it said: $imported"
row "import" "$records" "$(wc -c <"$work/input.ndjson")"
export_and_compare first "export"

leader=$(field leader "$(status)")
kill_hard "$leader"
export_and_compare second "export after kill -9 of the leader, $leader"

begin
start "$leader"
wait_until_whole "$leader is back and holds its copies"
row "$leader is started again and filled" "$records" 0
other=n1
[ "$leader" != n1 ] || other=n2
kill_hard "$other"
export_and_compare third "export after kill -9 of $other"

printf '\n%-42s %9s %12s %12s\n%s' "$program" records bytes time "$table"
say "$records records went in and came out the same, three times"
