# Adds FTP to docker-compose.yml. This line in the file .env turns it on:
#
#   COMPOSE_FILE=docker-compose.yml:deploy/compose-ftp.yml
#
# Node i is at ftp://127.0.0.1:742i, and in other containers at ftp://jumpgate:7421. A node tells its client the port for
# each transfer, so every node has ten ports of its own, which are published under the same numbers.

services:
  n1:
    environment: {JUMPGATE_GATEWAY_FTP: "0.0.0.0:7421", JUMPGATE_GATEWAY_FTP_PASSIVE_PORTS: "30010-30019"}
    ports: ["127.0.0.1:7421:7421", "127.0.0.1:30010-30019:30010-30019"]
  n2:
    environment: {JUMPGATE_GATEWAY_FTP: "0.0.0.0:7421", JUMPGATE_GATEWAY_FTP_PASSIVE_PORTS: "30020-30029"}
    ports: ["127.0.0.1:7422:7421", "127.0.0.1:30020-30029:30020-30029"]
  n3:
    environment: {JUMPGATE_GATEWAY_FTP: "0.0.0.0:7421", JUMPGATE_GATEWAY_FTP_PASSIVE_PORTS: "30030-30039"}
    ports: ["127.0.0.1:7423:7421", "127.0.0.1:30030-30039:30030-30039"]
  n4:
    environment: {JUMPGATE_GATEWAY_FTP: "0.0.0.0:7421", JUMPGATE_GATEWAY_FTP_PASSIVE_PORTS: "30040-30049"}
    ports: ["127.0.0.1:7424:7421", "127.0.0.1:30040-30049:30040-30049"]
  n5:
    environment: {JUMPGATE_GATEWAY_FTP: "0.0.0.0:7421", JUMPGATE_GATEWAY_FTP_PASSIVE_PORTS: "30050-30059"}
    ports: ["127.0.0.1:7425:7421", "127.0.0.1:30050-30059:30050-30059"]
