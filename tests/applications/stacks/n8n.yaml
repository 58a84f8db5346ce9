# The queue mode: two workers with the image of the main service, and a runner that calls a port that nothing declares.
x-n8n: &n8n
  extends: {file: services.yaml, service: app}
  expose: [5678]
  depends_on:
    postgres: {condition: service_healthy}
    redis: {condition: service_healthy}
services:
  postgres:
    extends: {file: services.yaml, service: postgres}
    healthcheck: {test: pg_isready -h localhost, interval: 1m, start_period: 3m, start_interval: 2s}
  redis:
    extends: {file: services.yaml, service: redis}
    healthcheck: {test: [CMD, redis-cli, ping], interval: 1m, start_period: 3m, start_interval: 2s}
  n8n:
    <<: *n8n
    command: serve 5678 5679
    ports: ["5678:5678"]
    environment: {NAME: n8n, JOBS_URL: "queue://redis"}
  n8n-worker:
    <<: *n8n
    command: migrate work
    deploy: {replicas: 2}
    environment: {NAME: worker, QUEUE: redis, DATABASE_URL: "postgres://postgres@postgres/postgres"}
  n8n-runner:
    extends: {file: services.yaml, service: app}
    command: serve 5680
    environment: {NAME: runner, BROKER_URL: "http://n8n:5679/health"}
    depends_on: [n8n]
