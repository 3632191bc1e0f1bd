# docker compose -f deploy/compose.yaml up
# A cluster to try on one machine: three nodes, MinIO, Prometheus and Grafana. It has no authentication, so its ports are
# bound to loopback.
#
#   Millrace and Pravega  pravega://127.0.0.1:9090     Console     http://127.0.0.1:10081
#   Kafka                 127.0.0.1:9092               Grafana     http://127.0.0.1:3000
#   HTTP                  http://127.0.0.1:10080       Prometheus  http://127.0.0.1:9099
#
# Kafka's clients in other containers of this project connect to node1:19092.
name: millrace

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  depends_on:
    minio: { condition: service_healthy }
  # A node hands its containers over, and then redirects clients for 25 s.
  stop_grace_period: 60s
  restart: unless-stopped

x-settings: &settings
  MILLRACE_CLUSTER: archive
  MILLRACE_ARCHIVE: s3://millrace
  MILLRACE_JOURNAL_INTERVAL: 10ms
  MILLRACE_INSECURE: "true"
  # Clients on this machine are sent here, so each node has ports of its own. Nodes use MILLRACE_PEER_HOST instead.
  MILLRACE_ADVERTISE: 127.0.0.1
  AWS_ENDPOINT_URL: http://minio:9000
  AWS_REGION: us-east-1
  AWS_ACCESS_KEY_ID: &user millrace
  AWS_SECRET_ACCESS_KEY: &password millrace-secret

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

  minio:
    # This is conda-forge's build of MinIO, which the tests use too.
    build:
      dockerfile_inline: |
        FROM mambaorg/micromamba:2
        USER root
        RUN micromamba install --yes --name base --channel conda-forge minio-server minio-client
        ENV PATH=/opt/conda/bin:/usr/bin:/bin
    # A directory in MinIO's volume is a bucket.
    entrypoint: [sh, -c, mkdir -p /data/millrace && exec minio server /data --address 0.0.0.0:9000]
    environment:
      MINIO_ROOT_USER: *user
      MINIO_ROOT_PASSWORD: *password
      MINIO_BROWSER: "off"
      MINIO_UPDATE: "off"
    volumes:
      - bucket:/data
    healthcheck: { test: [CMD, mc, ready, local], interval: 2s, retries: 30 }
    restart: unless-stopped

  prometheus:
    image: prom/prometheus:v3.5.0
    ports:
      - 127.0.0.1:9099:9090
    configs:
      - { source: prometheus, target: /etc/prometheus/prometheus.yml }
      - { source: alerts, target: /etc/prometheus/alerts.yaml }
    restart: unless-stopped

  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/millrace.json
    ports:
      - 127.0.0.1:3000:3000
    configs:
      - { source: datasource, target: /etc/grafana/provisioning/datasources/prometheus.yaml }
      - { source: dashboards, target: /etc/grafana/provisioning/dashboards/millrace.yaml }
      - { source: dashboard, target: /etc/grafana/dashboards/millrace.json }
    restart: unless-stopped

configs:
  prometheus:
    content: |
      global: { scrape_interval: 5s, evaluation_interval: 15s }
      rule_files: [alerts.yaml]
      scrape_configs:
        - job_name: millrace
          static_configs:
            - targets: ['node1:10080', 'node2:10080', 'node3:10080']
  alerts:
    file: prometheus-alerts.yaml
  datasource:
    content: |
      apiVersion: 1
      datasources:
        - { name: Prometheus, type: prometheus, access: proxy, url: 'http://prometheus:9090', isDefault: true }
  dashboards:
    content: |
      apiVersion: 1
      providers:
        - { name: Millrace, type: file, options: { path: /etc/grafana/dashboards } }
  dashboard:
    file: grafana-dashboard.json

volumes:
  bucket:
