# Five nodes of one image on one network: `docker compose up --detach --wait` (or `docker-compose up -d`).
#
# After a change of the image or this file it recreates all nodes at once. They keep their data in the volume `journal`
# and continue with it after some seconds. `docker compose build && deploy/rolling-restart.sh` restarts them in turn, so
# that clients notice nothing. Release 0.1.0 keeps nothing: from there use that script, or the cluster is empty.
#
# Node i has these addresses. In the project's network, the name `jumpgate` stands for all nodes that run.
#
#                       on this machine    in another container
#   HTTP                127.0.0.1:740i     jumpgate:7501
#   one Redis server    127.0.0.1:746i     jumpgate:6380
#   a Redis Sentinel    127.0.0.1:748i     jumpgate:26379
#   a Redis Cluster     127.0.0.1:744i     jumpgate:6379
#
# Most Redis applications need 6380, not 6379: the Redis Cluster has the keys of HTTP, and no databases.
#
# All nodes read cluster.toml; JUMPGATE_NODE selects the container's node. Peers are names, looked up again when a
# container returns with another address.
#
# The data outlasts a stop and a reboot; in the volume it is unencrypted. But if the host fails, or all containers are killed
# at once, all data is lost. This line in the file .env turns on the journal (docs/operating/journal.md), which prevents that:
#
#   JUMPGATE_CLUSTER_JOURNAL=/var/lib/jumpgate
#
# This one takes a backup every day (docs/operating/backups.md), in the volume `backups`:
#
#   COMPOSE_PROFILES=backup
#
# And this one adds FTP (docs/reference/ftp.md), at 127.0.0.1:742i:
#
#   COMPOSE_FILE=docker-compose.yml:deploy/compose-ftp.yml
#
# `docker compose down` leaves the data for the next `up`. To delete it, with the backups: `docker compose down --volumes`.

x-image: &image
  image: ${JUMPGATE_IMAGE:-jumpgate}
  build:
    context: .
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true", "label:disable"] # with SELinux, nodes could read no file of the host
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

# Where nodes keep their data while all of them are stopped: in the volume. An image of 0.7.0 or earlier uses the host's
# /dev/shm instead, so a start takes over what is there, and leaves a link for the way back. JUMPGATE_KEPT names a folder on the
# host's disk that replaces both. Docker Desktop needs that: JUMPGATE_KEPT=./kept.
x-kept: &kept
  JUMPGATE_CLUSTER_KEEP: /kept/${COMPOSE_PROJECT_NAME:-jumpgate}
  JUMPGATE_CLUSTER_KEEP_ON_DISK: /var/lib/jumpgate
  # Empty is off. Releases before 0.4.0 only warn of this variable.
  JUMPGATE_CLUSTER_JOURNAL: ${JUMPGATE_CLUSTER_JOURNAL:-}

# Settings for clients. They aren't in cluster.toml, because earlier releases would refuse that file; of these
# variables they only warn. Clients on this machine are given the published ports, and other containers the nodes' names.
x-clients: &clients
  JUMPGATE_REDIS_STANDALONE: "6380"
  JUMPGATE_REDIS_SENTINEL: "26379"
  JUMPGATE_REDIS_CLUSTER: "6379"
  JUMPGATE_REDIS_ADVERTISE_STANDALONE: "7461"
  JUMPGATE_REDIS_ADVERTISE_SENTINEL: "7481"
  JUMPGATE_REDIS_ADVERTISE_CLUSTER: "7441"
  JUMPGATE_REDIS_DIRECT_NEIGHBOURS: "on"
  JUMPGATE_REDIS_SENTINEL_NAMES: ${JUMPGATE_REDIS_SENTINEL_NAMES:-} # mymaster by default
  JUMPGATE_REDIS_OWN_SLOTS_ONLY: ${JUMPGATE_REDIS_OWN_SLOTS_ONLY:-} # "off" serves plain clients at the cluster port
  # Clients need no token, because the ports are published only on the host's loopback. Set [security] tokens_file before
  # you publish them further.
  JUMPGATE_SECURITY_OPEN: "on"

x-node: &node
  <<: *image
  depends_on:
    secret:
      condition: service_completed_successfully
  volumes:
    - ./cluster.toml:/etc/jumpgate/cluster.toml:ro
    - secret:/run/jumpgate:ro
    - ${JUMPGATE_KEPT:-/dev/shm}:/kept
    - journal:/var/lib/jumpgate # each node has files of its own in it
  networks:
    cluster:
      aliases: [jumpgate]
  # The first process of a container misses a SIGTERM that comes before its handler, such as a stop right after a start.
  init: true
  # A crashed node restarts, and the others fill it. After a reboot, nodes start with Docker's engine. A node that was
  # stopped on purpose, also by `docker kill`, stays stopped.
  restart: unless-stopped
  # A stopping node ends within seconds, unless it has the last copy of some data. Then it waits until others have
  # copies: ten minutes suffice for 4 GiB at 100 Mbit/s.
  stop_grace_period: 10m
  # A node takes 40 to 65 % of this for data. The rest is for copies of dead nodes, clients and the allocator.
  mem_limit: 5200m
  pids_limit: 256
  # Open files are limited by the engine, whose default suffices. Otherwise set ulimits: {nofile: 65536}.

services:
  # Makes the nodes' shared secret once, and keeps it in a volume.
  secret:
    <<: *image
    command: ["secret", "/run/jumpgate/secret"]
    network_mode: none
    volumes:
      - secret:/run/jumpgate
    healthcheck:
      disable: true

  n1:
    <<: *node
    environment: {<<: [*kept, *clients], JUMPGATE_NODE: n1}
    ports: ["127.0.0.1:7401:7501", "127.0.0.1:7441:6379", "127.0.0.1:7461:6380", "127.0.0.1:7481:26379"]

  n2:
    <<: *node
    environment: {<<: [*kept, *clients], JUMPGATE_NODE: n2}
    ports: ["127.0.0.1:7402:7501", "127.0.0.1:7442:6379", "127.0.0.1:7462:6380", "127.0.0.1:7482:26379"]

  n3:
    <<: *node
    environment: {<<: [*kept, *clients], JUMPGATE_NODE: n3}
    ports: ["127.0.0.1:7403:7501", "127.0.0.1:7443:6379", "127.0.0.1:7463:6380", "127.0.0.1:7483:26379"]

  n4:
    <<: *node
    environment: {<<: [*kept, *clients], JUMPGATE_NODE: n4}
    ports: ["127.0.0.1:7404:7501", "127.0.0.1:7444:6379", "127.0.0.1:7464:6380", "127.0.0.1:7484:26379"]

  n5:
    <<: *node
    environment: {<<: [*kept, *clients], JUMPGATE_NODE: n5}
    ports: ["127.0.0.1:7405:7501", "127.0.0.1:7445:6379", "127.0.0.1:7465:6380", "127.0.0.1:7485:26379"]

  # For a sixth node, copy n5 here and in cluster.toml, with n6 for n5, and the ports 7406, 7446, 7466 and 7486. Then:
  #   deploy/rolling-restart.sh && docker compose up -d --no-deps n6 && jumpgate node add n6

  # Restore with: docker compose run --rm --no-deps backup import /backups/FILE
  backup:
    <<: *image
    profiles: [backup]
    command: ["backup", "/backups", "--every", "${JUMPGATE_BACKUP_EVERY:-24h}", "--retain", "${JUMPGATE_BACKUP_RETAIN:-14}"]
    environment:
      JUMPGATE_URL: http://n1:7501,http://n2:7501,http://n3:7501,http://n4:7501,http://n5:7501
      JUMPGATE_TOKEN: ${JUMPGATE_BACKUP_TOKEN:-}
      TMPDIR: /backups
    volumes:
      - ${JUMPGATE_BACKUPS:-backups}:/backups # a folder of the host must belong to the user 65532
    networks: [cluster]
    init: true
    restart: unless-stopped
    healthcheck:
      disable: true

networks:
  cluster: {}

volumes:
  secret: {}
  journal: {}
  backups: {}
