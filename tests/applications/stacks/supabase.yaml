# A chain of health checks, of which some call their own service by its name. One container has a dot in its name.
x-database: &database postgres://postgres:secret@db:5432/postgres
services:
  db:
    extends: {file: services.yaml, service: postgres}
    container_name: supabase-db
    healthcheck: {test: pg_isready -h localhost, interval: 1m, start_period: 3m, start_interval: 2s}
  analytics:
    extends: {file: services.yaml, service: app}
    container_name: supabase-analytics
    command: migrate serve 4000
    environment: {NAME: analytics, DATABASE_URL: *database}
    healthcheck: {test: "curl -f http://localhost:4000/health", interval: 1m, start_period: 3m, start_interval: 2s}
    depends_on: {db: {condition: service_healthy}}
  studio:
    extends: {file: services.yaml, service: app}
    container_name: supabase-studio
    command: serve 3000
    environment: {NAME: studio, LOGS_URL: "http://analytics:4000/"}
    healthcheck: {test: "curl -f http://studio:3000/", interval: 1m, start_period: 3m, start_interval: 2s}
    depends_on: {analytics: {condition: service_healthy}}
  realtime:
    extends: {file: services.yaml, service: app}
    container_name: realtime-dev.supabase-realtime
    command: migrate serve 4000
    environment: {NAME: realtime, DATABASE_URL: *database}
    depends_on: {analytics: {condition: service_healthy}}
  kong:
    extends: {file: services.yaml, service: nginx}
    container_name: supabase-kong
    environment:
      LOCATIONS: >-
        location / { proxy_pass http://studio:3000; }
        location /realtime { proxy_pass http://realtime-dev.supabase-realtime:4000; }
    ports: ["8000:80/tcp", "8443:443/tcp"]
    depends_on: {studio: {condition: service_healthy}, realtime: {condition: service_started}}
