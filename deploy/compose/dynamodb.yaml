# The DynamoDB API in one container, in place of a dynamodb-local service. In this folder:
#   docker compose --file dynamodb.yaml up --detach --wait
# Other services of the project use http://dynamodb:8000, and the host uses http://127.0.0.1:8000.
# There is no TLS and no authentication, so anybody who can reach the port can read and change all data.
name: kvorum-dynamodb

services:
  dynamodb:
    image: kvorum
    build: {context: ../.., dockerfile: deploy/Containerfile}
    init: true # As process 1, the node would miss a signal that arrives while it is starting.
    entrypoint: [kvorum, dynamodb]
    command:
      - --listen=0.0.0.0:8000
      - --allow-insecure-network
      - --load=/tables
      # To keep the tables across restarts, add --data=/var/lib/kvorum and a named volume there.
    ports: ["127.0.0.1:8000:8000"]
    volumes: ["./tables:/tables:ro"]
    # The image's health check passes once the tables are loaded.
    healthcheck: {interval: 2s}
