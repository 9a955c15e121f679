# Adds TLS and authentication to compose.yaml. Before the first start, run this in this folder:
#   echo COMPOSE_FILE=compose.yaml:tls.yaml >> .env
# The cluster file is created once, in the volume `founding`. Commands that you run with
# `docker compose exec first kvorum ...` use it, and so have administrator rights.
x-node: &node
  depends_on:
    keys: {condition: service_completed_successfully}
  environment:
    KVORUM_SECURE: /founding/cluster.pem
  # This list replaces the one in compose.yaml, which has --allow-insecure-network.
  command:
    - --data=/var/lib/kvorum/node
    - --admin=127.0.0.1:7490
    - --http=0.0.0.0:7480
    - --secure=/founding/cluster.pem

services:
  keys: # Creates cluster.pem on the first start, and then exits.
    image: kvorum
    pull_policy: never
    depends_on:
      found: {condition: service_completed_successfully}
    entrypoint:
      - sh
      - -c
      - test -e /var/lib/kvorum/cluster.pem || kvorum secure init /var/lib/kvorum/cluster.pem
    command: []
    volumes: ["founding:/var/lib/kvorum"]

  first: *node
  second: *node
  third: *node
  node4: *node
  node5: *node
  node6: *node
  node7: *node
  node8: *node
  node9: *node
