# Each service has a `container_name`. The server starts before its databases, and waits for them.
services:
  immich-server:
    extends: {file: services.yaml, service: app}
    container_name: immich_server
    entrypoint: [bash, -c, "until pg_isready -U postgres -h database; do sleep 1; done; exec python3 /project/app.py serve 2283"]
    ports: ["2283:2283"]
    environment:
      NAME: immich
      DATABASE_URL: postgres://postgres@immich_postgres/postgres
      LEARNING_URL: http://immich-machine-learning:3003/
      REDIS_URL: redis://redis
    depends_on: [redis, database]
    healthcheck: {test: "curl -f http://localhost:2283/health", interval: 1m, start_period: 3m, start_interval: 2s}
  immich-machine-learning:
    extends: {file: services.yaml, service: app}
    container_name: immich_machine_learning
    command: serve 3003
    environment: {NAME: learning}
    healthcheck: {test: "curl -f http://localhost:3003/health", interval: 1m, start_period: 3m, start_interval: 2s}
  redis:
    extends: {file: services.yaml, service: redis}
    container_name: immich_redis
    healthcheck: {test: redis-cli ping, interval: 1m, start_period: 3m, start_interval: 2s}
  database:
    extends: {file: services.yaml, service: postgres}
    container_name: immich_postgres
    shm_size: 128mb
