# Five nodes of one image on one network: `docker compose up --detach --wait` (or `docker-compose up -d`).
#
# After a change of the image or this file it recreates all nodes at once. They keep their data in the host's memory
# and continue with it after some seconds. `docker compose build && deploy/rolling-restart.sh` restarts them in turn, so
# that clients notice nothing. Release 0.1.0 keeps nothing: from there use that script, or the cluster is empty.
#
# Node i's gateway is http://127.0.0.1:740i on this machine, the default of the other commands. Redis clients find one
# Redis server at port 746i if cluster.toml sets `redis_standalone`, and a Redis Cluster at 744i if it sets `redis`. All
# nodes read cluster.toml; JUMPGATE_NODE selects the container's node. Peers are names, looked up again when a container
# returns with another address.
#
# Nothing is on disk: if the host fails, or all containers are killed at once, all data is lost. `docker compose down`
# leaves it in the host's memory for the next `up`. To delete it: `sudo rm -r /dev/shm/jumpgate`, with the name of your
# project.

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

# Where nodes keep their data while all of them are stopped: in the host's memory, which the limit below counts, too. Docker
# Desktop has no such folder: set JUMPGATE_KEPT=./kept.
x-kept: &kept
  JUMPGATE_CLUSTER_KEEP: /kept/${COMPOSE_PROJECT_NAME:-jumpgate}

x-node: &node
  <<: *image
  depends_on:
    secret:
      condition: service_completed_successfully
  volumes:
    - ./cluster.toml:/etc/jumpgate/cluster.toml:ro
    - secret:/run/jumpgate:ro
    - ${JUMPGATE_KEPT:-/dev/shm}:/kept
  networks: [cluster]
  # A crashed node restarts empty, and the others fill it. A node that was stopped on purpose stays stopped.
  restart: unless-stopped
  # A stopping node ends within seconds, unless it has the last copy of some data. Then it waits until others have
  # copies: ten minutes suffice for 4 GiB at 100 Mbit/s.
  stop_grace_period: 10m
  # Twice [limits] memory, and 64 MiB more for kept data: up to 1.6 times is for copies of dead nodes, the rest for
  # connections, transfers and the allocator.
  mem_limit: 4160m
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
    environment: {<<: *kept, JUMPGATE_NODE: n1}
    ports: ["127.0.0.1:7401:7501", "127.0.0.1:7441:6379", "127.0.0.1:7461:6380"]

  n2:
    <<: *node
    environment: {<<: *kept, JUMPGATE_NODE: n2}
    ports: ["127.0.0.1:7402:7501", "127.0.0.1:7442:6379", "127.0.0.1:7462:6380"]

  n3:
    <<: *node
    environment: {<<: *kept, JUMPGATE_NODE: n3}
    ports: ["127.0.0.1:7403:7501", "127.0.0.1:7443:6379", "127.0.0.1:7463:6380"]

  n4:
    <<: *node
    environment: {<<: *kept, JUMPGATE_NODE: n4}
    ports: ["127.0.0.1:7404:7501", "127.0.0.1:7444:6379", "127.0.0.1:7464:6380"]

  n5:
    <<: *node
    environment: {<<: *kept, JUMPGATE_NODE: n5}
    ports: ["127.0.0.1:7405:7501", "127.0.0.1:7445:6379", "127.0.0.1:7465:6380"]

  # For a sixth node, copy n5 here and in cluster.toml, with n6 for n5, and the ports 7406, 7446 and 7466. Then:
  #   deploy/rolling-restart.sh && docker compose up -d --no-deps n6 && jumpgate node add n6

networks:
  cluster: {}

volumes:
  secret: {}
