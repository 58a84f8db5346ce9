# Two databases with `_` in their names. The application migrates them directly after its start.
services:
  plausible_db:
    extends: {file: services.yaml, service: postgres}
    healthcheck: {test: pg_isready -h localhost, interval: 1m, start_period: 3m, start_interval: 2s}
  plausible_events_db:
    extends: {file: services.yaml, service: app}
    command: serve 8123
    expose: [8123, 9000, 9009]
    environment: {NAME: events}
    healthcheck: {test: "curl -f http://127.0.0.1:8123/health", interval: 1m, start_period: 3m, start_interval: 2s}
  plausible:
    extends: {file: services.yaml, service: app}
    command: migrate serve 8000
    ports: ["127.0.0.1:8000:8000"]
    environment:
      NAME: plausible
      DATABASE_URL: postgres://postgres:secret@plausible_db:5432/postgres
      EVENTS_URL: http://plausible_events_db:8123/
    depends_on:
      plausible_db: {condition: service_healthy}
      plausible_events_db: {condition: service_healthy}
