# The project of the random sequences.
include: [{path: deploy/compose.yaml, project_directory: .}]

x-server: &server
  image: busybox:local
  init: true
  restart: unless-stopped
  command: [sh, -c, "echo secret $$HOSTNAME >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
  expose: ["8080"]
  labels: {sidecar.istio.io/inject: "true"}

services:
  web:
    <<: *server
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: web.localhost}
    depends_on: [mesh-ready]
    networks: [default, back]
  # It has only the label, so it starts before the agent.
  db: *server
  tool:
    <<: *server
    profiles: [tools]
    depends_on: [mesh-ready]
    networks: [back]
  # It also calls its own server, which shows that it would notice an open container.
  intruder:
    image: busybox:local
    init: true
    restart: always
    command:
    - sh
    - -c
    - echo public >/tmp/index.html; httpd -p 8080 -h /tmp; exec /usr/bin/python3 /work/intruder.py 10.77.0.0/28 10.78.0.0/28 >>/work/responses
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro", "./work:/work"]
    networks: [default, back]

networks:
  back: {ipam: {config: [{subnet: 10.78.0.0/28}]}}
