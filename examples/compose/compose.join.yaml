# Adds the service shop (port 8080) on the machine 10.0.0.5 to the mesh whose control plane runs on 10.0.0.1.
# Copy this file as compose.mesh.yaml, and replace HASH and TOKEN. These sidecars need no privileges. The usual way is a label: see docs/install/compose.md.
services:
  shop-network:   # holds the network that shop and its sidecar share
    image: meshd.invalid/meshd:0.10.0
    pull_policy: missing
    entrypoint: [sleep, infinity]
    init: true
    restart: unless-stopped
    healthcheck: {disable: true}
    networks:
      default: {aliases: [shop]}
    ports: ["10.0.0.5:15006:15006"]   # the internal address of this machine

  shop:   # Compose adds these settings to your service
    restart: unless-stopped
    environment: {http_proxy: "http://127.0.0.1:15001", no_proxy: "localhost,127.0.0.1"}
    network_mode: service:shop-network

  shop-sidecar:
    image: meshd.invalid/meshd:0.10.0
    pull_policy: missing
    restart: unless-stopped
    stop_grace_period: 30s
    read_only: true
    tmpfs: [/tmp]
    environment: {MESHD_RUNTIME_DIR: /tmp/meshd}
    healthcheck: {test: [CMD, python3, /opt/meshd/ready.py], interval: 10s, start_period: 20s}
    network_mode: service:shop-network
    command: [sidecar, --service, shop, --upstream, ":8080", --state, /var/lib/meshd/proxy, --advertise, 10.0.0.5,
      --control, "https://10.0.0.1:15012", --ca-hash, "sha256:HASH", --token, TOKEN]
    volumes: ["shop-sidecar:/var/lib/meshd"]

volumes:
  shop-sidecar:
