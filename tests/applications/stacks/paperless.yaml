# No health checks. The web server starts as root, and changes to the user that its owner has chosen.
services:
  broker:
    extends: {file: services.yaml, service: redis}
  db:
    extends: {file: services.yaml, service: postgres}
  webserver:
    extends: {file: services.yaml, service: base}
    command:
      - bash
      - -ec
      - |
        until </dev/tcp/db/5432; do sleep 1; done
        exec setpriv --reuid $$USERMAP_UID --regid $$USERMAP_UID --clear-groups python3 /project/app.py serve 8000
    ports: ["8000:8000"]
    environment:
      NAME: paperless
      USERMAP_UID: 1337
      BROKER_URL: redis://broker:6379
      DATABASE_URL: postgres://postgres@db/postgres
      GOTENBERG_URL: http://gotenberg:3000/
      TIKA_URL: http://tika:9998/
    depends_on: [db, broker, gotenberg, tika]
  gotenberg:
    extends: {file: services.yaml, service: app}
    command: serve 3000
    expose: [3000]
    environment: {NAME: gotenberg}
  tika:
    extends: {file: services.yaml, service: app}
    command: serve 9998
    expose: [9998]
    environment: {NAME: tika}
