#!/usr/bin/env bash
# Counts the core's instructions for each operation, and compares them with benches/baseline.txt. They hardly depend on the
# machine, and not at all on its other work, so a change of a few per cent is visible.
#
#   benches/instructions.sh            compare; fails if an operation takes over 5 % more than the baseline
#   benches/instructions.sh --update   write a new baseline, for a commit that says why
#
# Needs valgrind (Debian: valgrind). The baseline is for one version of rustc. With another version nothing is compared,
# and the exit code is 3.
set -euo pipefail
cd "$(dirname "$0")/.."

baseline=benches/baseline.txt
few=1000 many=11000 worse=5

command -v valgrind >/dev/null || { echo "valgrind is missing" >&2; exit 2; }
rustc=$(rustc --version)
if [ "${1:-}" != --update ] && ! grep -qxF "# $rustc" "$baseline"; then
    echo "instructions were not compared, because the baseline is of$(grep -m 1 '^# rustc' "$baseline" | tr -d '#'), and this is $rustc"
    exit 3
fi

# Optimized like the installed program.
program=$(cargo build --locked --profile dist -p jumpgate-workloads --bench instructions --message-format=json-render-diagnostics </dev/null |
    sed -n 's/.*"name":"instructions".*"executable":"\([^"]*\)".*/\1/p' | tail -n 1)
[ -x "$program" ] || { echo "the program was not built" >&2; exit 1; }

# Instructions that the program takes for $2 times the operation $1. The environment is always the same, because its size moves
# the stack.
count() {
    env -i valgrind --tool=cachegrind --cache-sim=no --cachegrind-out-file=/dev/null "$program" "$1" "$2" 2>&1 |
        awk '/I *refs:/ { gsub(",", "", $NF); print $NF }'
}

measure() {
    local operation before after
    for operation in $("$program"); do
        before=$(count "$operation" "$few")
        after=$(count "$operation" "$many")
        echo "$operation $(((after - before) / (many - few)))"
    done
}

if [ "${1:-}" = --update ]; then
    {
        echo "# Instructions per operation; benches/instructions.sh --update writes this file."
        echo "# $rustc"
        measure
    } >"$baseline.new"
    mv "$baseline.new" "$baseline"
    cat "$baseline"
    exit
fi

# The columns: operation, instructions now, in the baseline, difference in percent.
measure | awk -v worse=$worse -v baseline="$baseline" '
    BEGIN { while ((getline line < baseline) > 0) if (line !~ /^#/) { split(line, field, " "); known[field[1]] = field[2] } }
    !($1 in known) { printf "%-36s %8d, which is not in the baseline\n", $1, $2; missing++; next }
    {
        percent = 100 * ($2 - known[$1]) / known[$1]
        printf "%-36s %8d %8d %+6.1f %%%s\n", $1, $2, known[$1], percent, (percent > worse ? "  WORSE" : "")
        if (percent > worse) failed++
    }
    END {
        if (missing) print "write the baseline anew: benches/instructions.sh --update"
        if (failed) print failed " operations take more than " worse " % more instructions than the baseline says"
        exit failed + missing > 0
    }'
