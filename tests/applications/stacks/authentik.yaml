# The server has TLS of its own. Server and worker connect at once, because they wait for healthy databases.
x-authentik: &authentik
  extends: {file: services.yaml, service: app}
  user: root
  depends_on:
    postgresql: {condition: service_healthy}
    redis: {condition: service_healthy}
services:
  postgresql:
    extends: {file: services.yaml, service: postgres}
    environment: {POSTGRES_USER: postgres}
    healthcheck: {test: "pg_isready -h localhost -U $${POSTGRES_USER}", interval: 1m, start_period: 3m, start_interval: 2s}
  redis:
    extends: {file: services.yaml, service: redis}
    healthcheck: {test: redis-cli ping | grep PONG, interval: 1m, start_period: 3m, start_interval: 2s}
  server:
    <<: *authentik
    command: serve 9000 9443 9300
    ports: ["${COMPOSE_PORT_HTTP:-9000}:9000", "${COMPOSE_PORT_HTTPS:-9443}:9443"]
    environment: {NAME: authentik, DATABASE_URL: "postgres://postgres@postgresql/postgres", JOBS_URL: "queue://redis"}
  worker:
    <<: *authentik
    command: migrate work
    environment: {NAME: worker, QUEUE: redis, DATABASE_URL: "postgres://postgres@postgresql/postgres"}
