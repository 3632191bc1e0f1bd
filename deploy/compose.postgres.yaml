# docker compose -f deploy/compose.postgres.yaml up
# A cluster to try on one machine: three nodes and PostgreSQL. It has no authentication, so its ports are bound to loopback.
#
#   Millrace and Pravega  pravega://127.0.0.1:9090     HTTP     http://127.0.0.1:10080
#   Kafka                 127.0.0.1:9092               Console  http://127.0.0.1:10081
#
# Kafka's clients in other containers of this project connect to node1:19092.
name: millrace-postgres

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  depends_on:
    postgres: { condition: service_healthy }
  # A node hands its containers over, and then redirects clients for 25 s.
  stop_grace_period: 60s
  restart: unless-stopped

x-settings: &settings
  MILLRACE_CLUSTER: postgres://millrace@postgres:5432/millrace
  PGPASSWORD: &password millrace-secret
  MILLRACE_INSECURE: "true"
  # Clients on this machine are sent here, so each node has ports of its own. Nodes use MILLRACE_PEER_HOST instead.
  MILLRACE_ADVERTISE: 127.0.0.1

services:
  node1:
    <<: *node
    environment:
      <<: *settings
      MILLRACE_NODE_NAME: node1
      MILLRACE_PEER_HOST: node1
      MILLRACE_KAFKA_LISTENER: 19092=node1:19092
    ports:
      - 127.0.0.1:9090:9090
      - 127.0.0.1:12345:12345
      - 127.0.0.1:9092:9092
      - 127.0.0.1:10080:10080
      - 127.0.0.1:10081:10081
  node2:
    <<: *node
    environment:
      <<: *settings
      MILLRACE_NODE_NAME: node2
      MILLRACE_PEER_HOST: node2
      MILLRACE_KAFKA_LISTENER: 19092=node2:19092
      MILLRACE_CONTROLLER_PORT: 9190
      MILLRACE_SEGMENT_STORE_PORT: 12445
      MILLRACE_KAFKA_PORT: 9192
    ports:
      - 127.0.0.1:9190:9190
      - 127.0.0.1:12445:12445
      - 127.0.0.1:9192:9192
  node3:
    <<: *node
    environment:
      <<: *settings
      MILLRACE_NODE_NAME: node3
      MILLRACE_PEER_HOST: node3
      MILLRACE_KAFKA_LISTENER: 19092=node3:19092
      MILLRACE_CONTROLLER_PORT: 9290
      MILLRACE_SEGMENT_STORE_PORT: 12545
      MILLRACE_KAFKA_PORT: 9292
    ports:
      - 127.0.0.1:9290:9290
      - 127.0.0.1:12545:12545
      - 127.0.0.1:9292:9292

  postgres:
    image: postgres:17
    environment:
      POSTGRES_USER: millrace
      POSTGRES_PASSWORD: *password
      POSTGRES_DB: millrace
    volumes:
      - database:/var/lib/postgresql/data
    # Over TCP, because the image first runs a temporary server that has only a Unix socket.
    healthcheck: { test: [CMD, pg_isready, --host=127.0.0.1, --username=millrace], interval: 2s, retries: 30 }
    restart: unless-stopped

volumes:
  database:
