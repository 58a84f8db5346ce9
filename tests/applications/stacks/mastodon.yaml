# The databases are only in an internal network. The worker has the image and the exposed port of the web service.
x-mastodon: &mastodon
  extends: {file: services.yaml, service: app}
  expose: [3000]
  networks: [external_network, internal_network]
  depends_on: [db, redis]
services:
  db:
    extends: {file: services.yaml, service: postgres}
    networks: [internal_network]
    healthcheck: {test: [CMD, pg_isready, -h, localhost], interval: 1m, start_period: 3m, start_interval: 2s}
  redis:
    extends: {file: services.yaml, service: redis}
    networks: [internal_network]
    healthcheck: {test: [CMD, redis-cli, ping], interval: 1m, start_period: 3m, start_interval: 2s}
  web:
    <<: *mastodon
    command: serve 3000
    ports: ["127.0.0.1:3000:3000"]
    environment: {NAME: web, DATABASE_URL: "postgres://postgres@db/postgres", JOBS_URL: "queue://redis"}
    healthcheck: {test: "curl -f localhost:3000/health", interval: 1m, start_period: 3m, start_interval: 2s}
  streaming:
    <<: *mastodon
    command: serve 4000
    ports: ["127.0.0.1:4000:4000"]
    environment: {NAME: streaming, REDIS_URL: "redis://redis"}
    healthcheck: {test: "curl -f localhost:4000/health", interval: 1m, start_period: 3m, start_interval: 2s}
  sidekiq:
    <<: *mastodon
    entrypoint: [bash, -c, "until redis-cli -h redis ping; do sleep 1; done; exec python3 /project/app.py work"]
    environment: {NAME: sidekiq, QUEUE: redis, DATABASE_URL: "postgres://postgres@db/postgres"}
    healthcheck: {test: "pgrep -f '^python3.*work'", interval: 1m, start_period: 3m, start_interval: 2s}
networks:
  external_network:
  internal_network: {internal: true}
