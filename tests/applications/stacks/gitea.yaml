# SSH and HTTP in one container, and a runner in the network of the machine, which uses the published port.
services:
  server:
    extends: {file: services.yaml, service: base}
    container_name: gitea
    command: [bash, -ec, "mkdir -p /run/sshd; /usr/sbin/sshd; exec python3 /project/app.py serve 3000"]
    environment: {NAME: gitea, DATABASE_URL: "postgres://postgres@db:5432/postgres"}
    ports: ["3000:3000", "222:22"]
    depends_on: [db]
    networks: [gitea]
  db:
    extends: {file: services.yaml, service: postgres}
    networks: [gitea]
  runner:
    extends: {file: services.yaml, service: app}
    command: serve 8088
    environment: {NAME: runner, GITEA_URL: "http://127.0.0.1:3000/"}
    network_mode: host
    depends_on: [server]
networks:
  gitea: {external: false}
