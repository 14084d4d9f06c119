# The gateways of the Compose project, and the steps of rolling-restart.sh: `source` it. $program is the jumpgate to
# use, "${nodes[@]}" names all nodes, and $patience is the time-out in seconds.
# shellcheck shell=bash disable=SC2034,SC2120,SC2154 # what is set, given and used elsewhere

# The gateways of the Compose project.
default_urls=http://127.0.0.1:7401,http://127.0.0.1:7402,http://127.0.0.1:7403,http://127.0.0.1:7404,http://127.0.0.1:7405
# While HTTPS is being enabled, some of them have it already.
if [ -n "${JUMPGATE_CACERT:-}" ]; then default_urls=${default_urls//http:/https:},$default_urls; fi

# Whether every node is a voter with all its copies, also in its journal, as seen by the first gateway that answers,
# or the one in --url. Nodes that aren't members of the cluster, or that it doesn't know yet, don't count.
whole() {
    "$program" status --json --timeout 2s "$@" 2>/dev/null | awk -v nodes="${nodes[*]}" '
        { value = $2; gsub(/[",]/, "", value) }
        $1 == "\"total\":" && total == "" { total = value + 0 }
        $1 == "\"full\":" && full == "" { full = value + 0 }
        $1 == "\"name\":" { name = value }
        $1 == "\"role\":" { node = name; takes_part[node] = value ~ /^(leader|follower)$/ }
        $1 == "\"voter\":" { votes[node] = value == "true" }
        $1 == "\"outside\":" { outside[node] = value == "true" }
        /"draining": true/ || /"learning": [1-9]/ || /"awaited_disks":/ { missing++ }
        END {
            count = split(nodes, all, " ")
            for (place = 1; place <= count; place++) {
                node = all[place]
                if (!(node in takes_part)) continue
                if (!outside[node] && !(takes_part[node] && votes[node])) missing++
            }
            exit !(total > 0 && total == full && count > 0 && !missing)
        }'
}

# Whether a configured node isn't a member of the cluster. Nodes that still run with an older configuration don't name it.
outside() {
    "$program" status --json --timeout 2s 2>/dev/null | awk -v node="\"$1\"," '
        $1 == "\"name\":" { name = $2; named++ }
        $1 == "\"role\":" { is_it = name == node; known += is_it }
        is_it && /"outside": true/ { found = 1 }
        END { exit !(found || named && !known) }'
}

# Fails if the cluster isn't completely in sync within $patience. $1 describes the moment, $2 is the restarted node. A
# script may define `explain NODE`, to say more about that node, and `ended NODE`, to give up early if it doesn't stay
# up.
wait_until_whole() {
    local end=$((SECONDS + patience)) why="" node=${2:-}
    until whole; do
        if [ "$SECONDS" -ge "$end" ]; then
            why="the cluster is not in sync after $patience s"
        elif [ -n "$node" ] && declare -F ended >/dev/null && ended "$node"; then
            why="$node doesn't stay up"
        fi
        if [ -n "$why" ]; then
            echo "$why: $1; nothing more is restarted" >&2
            "$program" status --timeout 2s 2>&1 >/dev/null | tail -n 2 >&2 || true
            if [ -n "$node" ] && declare -F explain >/dev/null; then explain "$node" >&2; fi
            return 1
        fi
        sleep 0.5
    done
}

# Restarts all nodes in turn: roll RESTART [--drain]. RESTART is a command that restarts the node in its argument.
roll() {
    local restart=$1 drain=${2:-} node start
    wait_until_whole "before the first node" || return 1
    for node in "${nodes[@]}"; do
        start=$SECONDS
        if outside "$node"; then
            "$restart" "$node" || return 1
            echo "$node restarted; it doesn't belong to the cluster: jumpgate node add $node"
            continue
        fi
        if [ "$drain" = --drain ]; then
            timeout "$patience" "$program" node drain "$node" --yes --wait >/dev/null || {
                echo "$node still holds copies after $patience s, and keeps running with them" >&2
                "$program" node add "$node" --yes >/dev/null || echo "undo the drain: jumpgate node add $node" >&2
                return 1
            }
        fi
        "$restart" "$node" || return 1
        # The state from before the restart must not count.
        sleep 2
        if [ "$drain" = --drain ]; then
            until "$program" node add "$node" --yes >/dev/null; do
                sleep 1
                [ $((SECONDS - start)) -lt "$patience" ] || return 1
            done
        fi
        wait_until_whole "after $node" "$node" || return 1
        echo "$node restarted and in sync, $((SECONDS - start)) s"
    done
}
