# Adds a new mesh to a compose.yaml with the services shop (port 8080) and ratings (port 9000).
# These sidecars need no privileges. The usual way is a label: see docs/install/compose.md.
x-meshd: &meshd
  image: meshd.invalid/meshd:0.10.0
  pull_policy: missing
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  tmpfs: [/tmp]
  environment: {MESHD_RUNTIME_DIR: /tmp/meshd}
  healthcheck: {test: [CMD, python3, /opt/meshd/ready.py], interval: 10s, start_period: 20s}
x-network: &network
  image: meshd.invalid/meshd:0.10.0
  pull_policy: missing
  entrypoint: [sleep, infinity]
  init: true
  restart: unless-stopped
  healthcheck: {disable: true}
x-application: &application
  restart: unless-stopped
  environment: {http_proxy: "http://127.0.0.1:15001", no_proxy: "localhost,127.0.0.1"}
x-sidecar: &sidecar
  <<: *meshd
  depends_on:
    mesh-tokens: {condition: service_completed_successfully}

services:
  mesh-control:
    <<: *meshd
    command: [control, --store, /etc/meshd/store]
    volumes: ["./mesh:/etc/meshd/store:ro", "mesh-control:/var/lib/meshd"]

  mesh-tokens:   # creates the secret with which each sidecar joins the mesh
    <<: *meshd
    restart: "no"
    healthcheck: {disable: true}
    entrypoint:
    - sh
    - -euc
    - |
      meshd ca show --pem --state /var/lib/meshd/control > /tokens/root.pem
      for service in shop ratings; do
        meshd token create --state /var/lib/meshd/control --service-account "$$service" --ttl 1h > "/tokens/$$service"
      done
    volumes: ["mesh-control:/var/lib/meshd", "mesh-tokens:/tokens"]
    depends_on:
      mesh-control: {condition: service_healthy}

  shop-network:
    <<: *network
    networks:
      default: {aliases: [shop]}   # other containers and Prometheus still find the name shop
  shop:   # Compose adds these settings to your service
    <<: *application
    network_mode: service:shop-network
  shop-sidecar:
    <<: *sidecar
    network_mode: service:shop-network
    command: [sidecar, --service, shop, --upstream, ":8080", --state, /var/lib/meshd/proxy,
      --control, "https://mesh-control:15012", --trust-bundle, /tokens/root.pem, --token-file, /tokens/shop]
    volumes: ["mesh-tokens:/tokens:ro", "shop-sidecar:/var/lib/meshd"]

  ratings-network:
    <<: *network
    networks:
      default: {aliases: [ratings]}
  ratings:
    <<: *application
    network_mode: service:ratings-network
  ratings-sidecar:
    <<: *sidecar
    network_mode: service:ratings-network
    command: [sidecar, --service, ratings, --upstream, ":9000", --state, /var/lib/meshd/proxy,
      --control, "https://mesh-control:15012", --trust-bundle, /tokens/root.pem, --token-file, /tokens/ratings]
    volumes: ["mesh-tokens:/tokens:ro", "ratings-sidecar:/var/lib/meshd"]

volumes:
  mesh-control:
  mesh-tokens:
  shop-sidecar:
  ratings-sidecar:
