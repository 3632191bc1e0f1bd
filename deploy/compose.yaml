# docker compose -f deploy/compose.yaml up
# The first start logs the password of the user admin, once. The ports are bound to loopback only.
services:
  millrace:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      MILLRACE_MEMORY: 256MiB
      # The host that Kafka's clients are sent to. For clients in other containers, use millrace.
      MILLRACE_ADVERTISE: 127.0.0.1
    ports:
      - 127.0.0.1:9090:9090
      - 127.0.0.1:12345:12345
      - 127.0.0.1:10080:10080
      - 127.0.0.1:10081:10081
      - 127.0.0.1:9092:9092
    volumes:
      - data:/data
    stop_grace_period: 30s
    restart: unless-stopped
volumes:
  data:
