# A job that must succeed first, workers with the image of the web service, profiles, mail, and metrics by UDP.
x-sentry: &sentry
  extends: {file: services.yaml, service: app}
  expose: [9000]
  depends_on:
    upgrade: {condition: service_completed_successfully}
    redis: {condition: service_healthy}
services:
  postgres:
    extends: {file: services.yaml, service: postgres}
    healthcheck: {test: pg_isready -h localhost, interval: 1m, start_period: 3m, start_interval: 2s}
  redis:
    extends: {file: services.yaml, service: redis}
    healthcheck: {test: redis-cli ping, interval: 1m, start_period: 3m, start_interval: 2s}
  memcached:
    extends: {file: services.yaml, service: memcached}
    healthcheck: {test: echo version | busybox nc -w 1 127.0.0.1 11211, interval: 1m, start_period: 3m, start_interval: 2s}
  smtp:
    extends: {file: services.yaml, service: postfix}
  statsd:
    extends: {file: services.yaml, service: app}
    command: serve 8125/udp
  upgrade:
    <<: *sentry
    restart: "no"
    command: once
    environment: {NAME: upgrade, DATABASE_URL: "postgres://postgres@postgres/postgres"}
    depends_on: {postgres: {condition: service_healthy}}
  web:
    <<: *sentry
    command: serve 9000
    environment: {NAME: web, CACHE_URL: "memcached://memcached:11211", JOBS_URL: "queue://redis", METRICS_URL: "udp://statsd:8125"}
    healthcheck: {test: "curl -f 127.0.0.1:9000/health", interval: 1m, start_period: 3m, start_interval: 2s}
  worker:
    <<: *sentry
    command: work
    environment: {NAME: worker, QUEUE: redis, MAIL_URL: "smtp://smtp"}
  replays:
    <<: *sentry
    profiles: [feature-complete]
    command: work
    environment: {NAME: replays, QUEUE: redis}
  nginx:
    extends: {file: services.yaml, service: nginx}
    environment: {LOCATIONS: "location / { proxy_pass http://web:9000; }"}
    ports: ["9000:80/tcp"]
    depends_on: [web]
