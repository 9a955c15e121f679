# Turns off TLS and authentication in compose.yaml. Anybody who can reach the ports, including every
# container in the project's network, can then read and change all data. To use it, run this in this
# folder:
#   echo COMPOSE_FILE=compose.yaml:insecure.yaml >> .env
x-node: &node
  environment:
    KVORUM_SECURE: ""
  # This list replaces the one in compose.yaml.
  command:
    - --data=/var/lib/kvorum/node
    - --admin=127.0.0.1:7490
    - --http=0.0.0.0:7480
    - --allow-insecure-network

services:
  first: *node
  second: *node
  third: *node
  node4: *node
  node5: *node
  node6: *node
  node7: *node
  node8: *node
  node9: *node
