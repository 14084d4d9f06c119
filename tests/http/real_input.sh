#!/usr/bin/env bash
# Imports a dictionary into a real cluster, and exports it before and after nodes are killed.
#
#     [JUMPGATE=PROGRAM] bash tests/http/real_input.sh [FILE]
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
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/harness/cluster.sh
export LC_ALL=C # sorts by bytes, as an export does

records_min=100000
table=""
clock=0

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
            echo "$file"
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

program=${JUMPGATE:-}
for candidate in target/release/jumpgate target/debug/jumpgate; do
    # A program that is older than the source would test other code.
    if [ -z "$program" ] && [ -x "$candidate" ] && [ -z "$(find src crates clients Cargo.lock -newer "$candidate" -print -quit)" ]; then
        program=$candidate
    fi
done
if [ -z "$program" ]; then
    cargo build --release --locked
    program=target/release/jumpgate
fi

words=$(find_words "$@") || { install_words && words=$(find_words); } ||
    fail "there is no word list (package wamerican), and it can't be installed here"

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

export_and_compare() {
    begin
    "$program" export --url "$urls" --output "$work/$1.ndjson" 2>"$work/export.err" || fail "the export failed: $(cat "$work/export.err")"
    row "$2" "$(wc -l <"$work/$1.ndjson")" "$(wc -c <"$work/$1.ndjson")"
    flatten "$work/$1.ndjson" "$work/$1.flat"
    if ! cmp -s "$work/input.flat" "$work/$1.flat"; then
        diff "$work/input.flat" "$work/$1.flat" | head -n 10 >&2 || true
        fail "the export differs from the input: $2"
    fi
    # `flatten` passes over a record with other fields.
    [ "$(wc -l <"$work/$1.ndjson")" -eq "$records" ] || fail "the export has more records than the input: $2"
    # Exports of the same values have the same bytes.
    [ "$1" = first ] || cmp "$work/first.ndjson" "$work/$1.ndjson" || fail "the export differs from the first one: $2"
}

begin
# Long timeouts, so that other work on the machine causes no failover.
JUMPGATE_TIMING_HEARTBEAT=50ms JUMPGATE_TIMING_ELECTION=500ms JUMPGATE_TIMING_LEASE=400ms JUMPGATE_TIMING_DOWN=450ms \
    start_cluster 3
row "three processes are a cluster" 0 0

# ---- in, out, and out again --------------------------------------------------------------------------------------------

begin
imported=$("$program" import --url "$urls" "$work/input.ndjson" 2>"$work/import.err") || fail "the import failed: $(cat "$work/import.err")"
[[ $imported == "imported $records keys"* ]] || fail "it said: $imported"
row "import" "$records" "$(wc -c <"$work/input.ndjson")"
export_and_compare first "export"

leader=$(field leader "$(status)")
kill_node "$leader"
export_and_compare second "export after kill -9 of the leader, $leader"

begin
start_node "$leader"
wait_until "$leader is back and holds its copies" is_whole
row "$leader is started again and filled" "$records" 0
other=n1
[ "$leader" != n1 ] || other=n2
kill_node "$other"
export_and_compare third "export after kill -9 of $other"

printf '\n%-42s %9s %12s %12s\n%s' "$program" records bytes time "$table"
echo "$records records went in and came out the same, three times"
