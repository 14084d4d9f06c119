#!/usr/bin/env bash
# Starts the services of compose.yml with an image of the target `redis`: `tests/redis/redis_server/image/run.sh IMAGE`.
# It needs root.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../../.."
source tests/harness/cluster.sh
export IMAGE=$1 FOLDER=$work COMPOSE_PROJECT_NAME=jumpgate-redis-image-$$
export COMPOSE_FILE=tests/redis/redis_server/image/compose.yml
trap 'compose logs; compose down --volumes; rm -rf "$FOLDER"' EXIT

# A volume as Redis' image leaves it.
mkdir "$FOLDER/old"
python3 -B -c 'import sys
from tests.harness.real_redis import RealServer
from tests.harness.resp import Connection
real = RealServer(sys.argv[1])
Connection(real.port).pipeline([["SET", "greeting", "hello"], ["SAVE"]])
real.stop()' "$FOLDER/old"
chmod 600 "$FOLDER/old/dump.rdb"
chown -R 999:999 "$FOLDER/old"
printf 'port 6380\nmaxmemory 0\nmaxmemory-policy volatile-lru\n' >"$FOLDER/redis.conf"

states() { compose ps -q | xargs docker inspect --format "$1" | sort -u; }
for _ in first second; do
    compose up -d
    end=$((SECONDS + 60))
    until [ "$(states '{{.State.Health.Status}}')" = healthy ]; do
        [ "$SECONDS" -lt "$end" ] || { states '{{.Name}} {{.State.Health.Status}}'; exit 1; }
        sleep 0.5
    done
    compose stop
    [ "$(states '{{.State.ExitCode}}')" = 0 ] || { states '{{.Name}} ended with {{.State.ExitCode}}'; exit 1; }
done
[ "$(stat -c %u "$FOLDER"/{new/jumpgate,old/jumpgate,old/dump.rdb} | xargs)" = "65532 999 999" ]
