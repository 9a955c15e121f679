# The DynamoDB API in one container, in place of a dynamodb-local service. In this folder:
#   docker compose --file dynamodb.yaml up --detach --wait
# Other services of the project use http://dynamodb:8000, and the host uses http://127.0.0.1:8000.
# There is no TLS and no authentication, so anybody who can reach the port can read and change all data.
name: kvorum-dynamodb

services:
  dynamodb:
    image: kvorum-dynamodb
    build: {context: ../.., dockerfile: deploy/Containerfile, target: dynamodb}
    init: true # As process 1, the node would miss a signal that arrives while it is starting.
    command:
      - --load=/tables
      # To find mistakes in your program, add --strict.
      # To keep the tables across restarts, add --data=/var/lib/kvorum and a named volume there.
    ports: ["127.0.0.1:8000:8000"]
    volumes: ["./tables:/tables:ro"]
    # The image's health check passes once the tables are loaded.
    healthcheck: {interval: 2s}
