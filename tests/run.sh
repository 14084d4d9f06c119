#!/usr/bin/env bash
# Builds and runs the tests. It needs only cargo.
#
#   tests/run.sh                      all tests but those that take long
#   tests/run.sh --include-ignored    those too
#   tests/run.sh raft::               the tests whose names contain this
#
# `cargo test` runs the same tests, one program after another. But tests with sockets mostly wait, and simulations only
# need processors. So here the simulations run meanwhile, at the lowest priority, where they don't delay a node's heartbeats.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
case ${1:-} in -h | --help) exec sed -n '2,/^set /s/^# \?//p' tests/run.sh ;; esac

cargo_test=(cargo test --locked)
logs=$(mktemp -d)
simulations=""
trap '[ -z "$simulations" ] || kill -- "-$simulations" 2>/dev/null; rm -rf "$logs"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# The folder of its package and the file of each test program, on a line each.
"${cargo_test[@]}" --no-run --message-format json-render-diagnostics |
    sed -n 's|.*"manifest_path":"\([^"]*\)/Cargo.toml".*"profile":{[^}]*"test":true}.*"executable":"\([^"]*\)".*|\1\t\2|p' |
    sort >"$logs/programs"
with_sockets=$'/(clients/rust|crates/gateway|crates/tools|tests/support|tests/drills/faults)\t'
awk -F '\t' -v root="$(pwd -P)" -v others="$with_sockets" -v logs="$logs" \
    '{ print >(logs ($1 == root || $0 ~ others ? "/with-sockets" : "/without-sockets")) }' "$logs/programs"

# run_programs LIST THREADS ARGUMENT...
run_programs() {
    local folder program
    while IFS=$'\t' read -r folder program; do
        printf '\n     Running %s\n' "${program##*/}"
        (cd "$folder" && RUST_TEST_THREADS=$2 exec "$program" "${@:3}" </dev/null) || echo "${program##*/}" >>"$logs/failed"
    done <"$logs/$1"
}

started=$SECONDS
set -m # A process group of their own, which the trap can end.
(
    chrt --idle --pid 0 "$BASHPID" || renice -n 19 "$BASHPID" || true
    run_programs without-sockets "$(nproc)" "$@"
    "${cargo_test[@]}" --doc --no-fail-fast -- "$@" </dev/null || echo "the examples in comments" >>"$logs/failed"
) >"$logs/simulations" 2>&1 &
simulations=$!
set +m

run_programs with-sockets "${RUST_TEST_THREADS:-$(($(nproc) * 2))}" "$@" 2>&1 | tee "$logs/sockets"
printf '\nThe simulations and the other tests without sockets:\n'
tail -n +1 --follow --sleep-interval 0.2 --pid "$simulations" "$logs/simulations"
wait "$simulations"
simulations=""

awk -v seconds=$((SECONDS - started)) '/^test result: / { passed += $4; failed += $6; ignored += $8 }
    END { printf "\n%d passed, %d failed, %d skipped in %d s\n", passed, failed, ignored, seconds }' "$logs/sockets" "$logs/simulations"
if [ -s "$logs/failed" ]; then
    sed 's/^/failed: /' "$logs/failed"
    exit 1
fi
