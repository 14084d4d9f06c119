# The ways in which applications' Compose files use Redis' image.
version: "3.8"
x-common: &common
  image: ${IMAGE}
  network_mode: none
x-often: &often {interval: 1s, retries: 60}
services:
  plain:
    <<: *common
    volumes: ["${FOLDER}/new:/data"]
    healthcheck: {<<: *often, test: [CMD, redis-cli, ping]}
  used-before:
    <<: *common
    command: --save 60 1 --loglevel warning
    volumes: ["${FOLDER}/old:/data"]
    healthcheck: {<<: *often, test: "redis-cli get greeting | grep hello || exit 1"}
  in-a-shell:
    <<: *common
    command: [sh, -c, "valkey-server --appendonly yes --requirepass $$PASSWORD"]
    environment: {PASSWORD: s3cret}
    healthcheck: {<<: *often, test: '[ "$$(valkey-cli -a "$$PASSWORD" ping)" = PONG ]'}
  with-a-file:
    <<: *common
    command: [redis-server, /etc/redis.conf]
    volumes: ["${FOLDER}/redis.conf:/etc/redis.conf:ro"]
    read_only: true
    user: "65532"
    healthcheck: {<<: *often, test: [CMD, redis-cli, -p, "6380", --raw, incr, ping]}
