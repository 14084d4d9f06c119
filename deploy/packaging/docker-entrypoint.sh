#!/bin/sh
# Starts a container of the image that takes the place of Redis'. It has this name because some Compose files call it.
set -eu
case ${1:-} in
    "" | -* | *.conf) set -- redis-server "$@" ;;
esac
case $1 in
    redis-server | valkey-server) [ "$(id -u)" = 0 ] || exec "$@" ;;
    *)
        # This shell would stay the container's first process, and keep Docker's SIGTERM from the server.
        case "$#:$1 ${2:-} ${3:-}" in "3:sh -c redis-server "* | "3:sh -c valkey-server "*) exec sh -c "exec $3" ;; esac
        exec "$@"
        ;;
esac

# The server runs as the owner of its data, so that Redis' files keep their owner. Docker gives a new folder to root.
if [ "$(stat -c %u /data)" = 0 ] && [ -z "$(ls -A /data)" ]; then
    chown 65532:65532 /data || true
fi
data=/data
[ ! -d /data/jumpgate ] || data=/data/jumpgate
user=$(stat -c %u "$data") group=$(stat -c %g "$data")
[ "$user" != 0 ] || exec "$@"
exec setpriv --reuid "$user" --regid "$group" --clear-groups "$@"
