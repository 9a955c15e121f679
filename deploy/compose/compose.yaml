# A cluster of containers on one machine. In this folder:
#   docker compose up --detach --wait    # Start three nodes.
#   ./scale 5                            # Add two nodes. ./scale 3 removes them again.
# Each node has its own volume, so stop, restart, down and up keep the data. Only
# `docker compose down --volumes` deletes it.
# The nodes require TLS and authentication. The cluster file is created once, in the volume `founding`.
# Commands that you run with `docker compose exec first kvorum ...` use it, and so have administrator rights.
name: kvorum

x-node: &node
  image: kvorum # Only the service "found" builds it, because concurrent builds of one image fail.
  pull_policy: never
  init: true # As process 1, the node would miss a signal that arrives while it is starting.
  restart: unless-stopped
  stop_grace_period: 60s
  depends_on:
    found: {condition: service_completed_successfully}
  environment:
    KVORUM_SECURE: /founding/cluster.pem
  # Each node is named after its host name. A node that is not in the topology file joins the cluster.
  entrypoint:
    - sh
    - -c
    - >-
      exec kvorum serve --name=$$HOSTNAME --topology=/founding/topology.json
      --join=first:7401,second:7401,third:7401 --listen=$$HOSTNAME:7401 "$$@"
    - node
  command:
    - --data=/var/lib/kvorum/node
    - --admin=127.0.0.1:7490
    - --http=0.0.0.0:7480
    - --secure=/founding/cluster.pem

services:
  found: # Writes the cluster file and the initial topology on the first start, and then exits.
    <<: *node
    build: {context: ../.., dockerfile: deploy/Containerfile}
    pull_policy: missing
    restart: "no"
    depends_on: {}
    environment: {}
    entrypoint:
      - sh
      - -c
      - >-
        test -e /var/lib/kvorum/cluster.pem || kvorum secure init /var/lib/kvorum/cluster.pem || exit;
        test -e /var/lib/kvorum/topology.json || { kvorum init /var/lib/kvorum/new.json --force
        --node=first=first:7401 --node=second=second:7401 --node=third=third:7401 &&
        mv /var/lib/kvorum/new.json /var/lib/kvorum/topology.json; }
    command: []
    volumes: ["founding:/var/lib/kvorum"]

  first:
    <<: *node
    hostname: first
    ports: ["127.0.0.1:7480:7480"]
    volumes: ["founding:/founding:ro", "first:/var/lib/kvorum"]
  second: {<<: *node, hostname: second, volumes: ["founding:/founding:ro", "second:/var/lib/kvorum"]}
  third: {<<: *node, hostname: third, volumes: ["founding:/founding:ro", "third:/var/lib/kvorum"]}

  # These nodes run only if COMPOSE_PROFILES names them. ./scale sets that variable in the file .env.
  node4: {<<: *node, hostname: node4, profiles: [node4], volumes: ["founding:/founding:ro", "node4:/var/lib/kvorum"]}
  node5: {<<: *node, hostname: node5, profiles: [node5], volumes: ["founding:/founding:ro", "node5:/var/lib/kvorum"]}
  node6: {<<: *node, hostname: node6, profiles: [node6], volumes: ["founding:/founding:ro", "node6:/var/lib/kvorum"]}
  node7: {<<: *node, hostname: node7, profiles: [node7], volumes: ["founding:/founding:ro", "node7:/var/lib/kvorum"]}
  node8: {<<: *node, hostname: node8, profiles: [node8], volumes: ["founding:/founding:ro", "node8:/var/lib/kvorum"]}
  node9: {<<: *node, hostname: node9, profiles: [node9], volumes: ["founding:/founding:ro", "node9:/var/lib/kvorum"]}

volumes: {founding: , first: , second: , third: , node4: , node5: , node6: , node7: , node8: , node9: }
