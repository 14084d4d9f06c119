# The library of the shell tests and drills: `source` it. It starts a cluster of $program, or lets `jumpgate drill` break
# one. The configuration and the logs are in $work. When the script ends, the nodes are killed and $work is removed.
# shellcheck shell=bash disable=SC2154 # the script sets $program

repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
work=$(mktemp -d)
# The running processes by name: n1, n2, … or dev.
declare -A pids=()

say() { printf '%s\n' "$*" >&2; }

# Prints the comment at the top of the script, and ends it.
exit_with_help() {
    sed -n '2,/^set/{/^set/d;s/^# \{0,1\}//p}' "$0"
    exit
}

# Ends the script with a message and the ends of all logs.
fail() {
    say "$(basename "$0" .sh): $*"
    local log
    for log in "$work"/*.err; do
        [ -s "$log" ] || continue
        say "---- the end of ${log##*/}"
        tail -n 20 "$log" >&2
    done
    exit 1
}

clean_up() {
    local status=$? name
    for name in "${!pids[@]}"; do kill_node "$name"; done
    rm -rf "$work"
    exit "$status"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# Sets $size, $port and $urls for a cluster on free ports: choose_ports NODES. Node i has its gateway at $port + i. The ports
# are below those for outgoing connections. Otherwise such a connection could take the port of a dead node.
choose_ports() {
    local above node wanted
    size=$1
    for _ in $(seq 100); do
        port=$((4000 + RANDOM % 950))
        wanted=""
        # The gateway, FTP, three ports for Redis clients, pulse and stream. The kernel lists ports in hexadecimal.
        for above in 0 20 40 60 80 1000 2000; do
            for node in $(seq "$size"); do wanted+=$(printf '|%04X' $((port + above + node))); done
        done
        urls=$(seq -s , -f 'http://127.0.0.1:%g' $((port + 1)) $((port + size)))
        grep -qE "^ *[0-9]+: [0-9A-F]+:(${wanted#|}) " /proc/net/tcp* /proc/net/udp* || return 0
    done
    fail "no free ports were found"
}

# Starts a process for each node and waits until the cluster is whole: start_cluster NODES [OPTION OF DEV]...
# The variables JUMPGATE_* of this call go into the configuration, so they also hold for nodes that start again.
start_cluster() {
    local node
    choose_ports "$1"
    "$program" dev --print-config --nodes "$size" --port "$port" "${@:2}" >"$work/cluster.toml"
    for node in $(seq "$size"); do start_node "n$node"; done
    wait_until "the cluster is founded" is_whole
}

start_node() {
    "$program" serve --config "$work/cluster.toml" --node "$1" >>"$work/$1.out" 2>>"$work/$1.err" &
    pids[$1]=$!
}

# Starts three nodes in one process, which is called dev, and doesn't wait for them. $program must be an absolute path.
start_dev() {
    choose_ports 3
    (cd "$work" && exec "$program" dev --port "$port") >"$work/dev.out" 2>"$work/dev.err" &
    pids[dev]=$!
}

# Tells a process to stop, and fails unless it ends with 0.
stop_node() {
    kill "${pids[$1]}"
    wait "${pids[$1]}" || fail "$1 ended with $?"
    unset "pids[$1]"
}

kill_node() {
    kill -9 "${pids[$1]}" 2>/dev/null || true
    wait "${pids[$1]}" 2>/dev/null || true
    unset "pids[$1]"
}

# Repeats a command until it succeeds: wait_until WHAT COMMAND... Fails after a minute, or when a node ends by itself.
wait_until() {
    local end=$((SECONDS + 60)) name
    until "${@:2}"; do
        for name in "${!pids[@]}"; do
            kill -0 "${pids[$name]}" 2>/dev/null || fail "$name ended by itself"
        done
        [ "$SECONDS" -lt "$end" ] || fail "after 60 s it had not happened: $1; status: $(status)"
        sleep 0.1
    done
}

status() { "$program" status --json --timeout 2s --url "$urls" 2>/dev/null || true; }

# The first value of a field in a status: field NAME STATUS
field() { sed -n "s/^ *\"$1\": \"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}\$/\1/p" <<<"$2" | head -n 1; }

# Counts the places where a field of a status has a value: count NAME VALUE STATUS
count() { grep -cE "\"$1\": $2,?\$" <<<"$3" || true; }

# Whether there is a quorum, all nodes vote, every partition has all its copies, and every node holds some of them. A copy
# that is still being filled doesn't count.
is_whole() {
    local now total
    now=$(status)
    total=$(field total "$now")
    [ -n "$total" ] && [ "$total" -gt 0 ] && [ "$(field full "$now")" = "$total" ] && [ "$(field quorum "$now")" = true ] &&
        [ "$(count voter true "$now")" -eq "$size" ] && [ "$(count role '"(leader|follower)"' "$now")" -eq "$size" ] &&
        [ "$(count learning 0 "$now")" -eq "$size" ] && [ "$(count in_sync 0 "$now")" -eq 0 ]
}

# Docker Compose, as a plugin or as a program of its own.
compose() { if docker compose version >/dev/null 2>&1; then docker compose "$@"; else docker-compose "$@"; fi; }

# Whether a program has the options of `jumpgate drill` that scripts use. Releases before 0.3.0 lack them.
can_drill() { "$1" drill --steps kill --help >/dev/null 2>&1; }

# Runs `jumpgate drill`, and ends the script with 0 or 1: exit_with_drill PROGRAM OPTION... After a signal the drill
# still repairs what it has broken.
exit_with_drill() {
    can_drill "$1" || fail "$1 doesn't run, or is older than this script; JUMPGATE=path names another program"
    # A closed terminal would kill it at once. It gets the SIGTERM below instead.
    (trap '' HUP && exec "$1" drill --repository "$repository" --patience "${PATIENCE:-120}s" "${@:2}") &
    trap 'kill $! 2>/dev/null; wait; exit 1' HUP INT TERM
    wait $! || exit 1
    exit 0
}
