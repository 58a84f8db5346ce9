# A service and a client, each with a sidecar, and their control plane.
#
#   docker compose -f examples/containers/compose.yaml up --build --detach
#   docker compose -f examples/containers/compose.yaml exec client \
#     python3 -c 'import urllib.request as web; print(web.urlopen("http://hello/").read().decode())'
name: meshd

x-meshd: &meshd
  build: ../..
  image: meshd.invalid/meshd
  restart: unless-stopped
  # A proxy lets requests end before it stops.
  stop_grace_period: 30s
  read_only: true
  tmpfs: [/tmp]
  # Instead of /run/meshd, which would have to be a tmpfs of the image's user; Podman makes none.
  environment: {MESHD_RUNTIME_DIR: /tmp/meshd}
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  control:
    <<: *meshd
    command: [control, --store, /etc/meshd/store]
    volumes:
    - ./mesh:/etc/meshd/store:ro
    - control:/var/lib/meshd

  # A token for each sidecar, valid once; made anew by every `up`, and needed by sidecars that are new.
  tokens:
    <<: *meshd
    restart: "no"
    healthcheck: {disable: true}
    entrypoint:
    - sh
    - -euc
    - |
      meshd ca show --pem --state /var/lib/meshd/control > /tokens/root.pem
      for service in hello client; do
        meshd token create --state /var/lib/meshd/control --service-account "$$service" --ttl 1h > "/tokens/$$service"
      done
    volumes:
    - control:/var/lib/meshd
    - tokens:/tokens
    depends_on:
      control: {condition: service_healthy}

  hello:
    image: python:3.13-slim
    command: [python3, /hello.py, "8080"]
    volumes: ["../quickstart/hello.py:/hello.py:ro"]

  hello-sidecar:
    <<: *meshd
    # One network for both: the application listens on loopback, and nobody gets to it but by its sidecar.
    network_mode: service:hello
    command: [sidecar, --upstream, ":8080", --service, hello, --control, "https://control:15012",
      --trust-bundle, /tokens/root.pem, --token-file, /tokens/hello]
    volumes: [tokens:/tokens:ro, hello:/var/lib/meshd]
    depends_on:
      tokens: {condition: service_completed_successfully}

  client:
    image: python:3.13-slim
    command: [sleep, infinity]
    init: true
    environment: {http_proxy: "http://127.0.0.1:15001"}

  client-sidecar:
    <<: *meshd
    network_mode: service:client
    command: [sidecar, --service, client, --control, "https://control:15012",
      --trust-bundle, /tokens/root.pem, --token-file, /tokens/client]
    volumes: [tokens:/tokens:ro, client:/var/lib/meshd]
    depends_on:
      tokens: {condition: service_completed_successfully}

volumes:
  control:
  tokens:
  hello:
  client:
