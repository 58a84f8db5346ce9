# The service mesh for all Compose projects of a server. You do not need to change this file.
# Save it as meshd/compose.yaml, and run `docker compose up --detach` in that directory. Then write in any project:
#
#     services:
#       shop:
#         labels: {sidecar.istio.io/inject: "true"}
#
# Each service with this label gets a sidecar. Policies are the YAML files in ./mesh.
# Instead, one project can contain the mesh. Its labelled services then also need `depends_on: [mesh-ready]`:
#
#     include: [{path: deploy/compose.yaml, project_directory: .}]
#
# The file .env can set these variables:
#
#     MESHD_ACME                       your email address: public hosts get HTTPS, and you accept Let's Encrypt's terms
#     MESHD_ACME_DNS, MESHD_ACME_DNS_CREDENTIALS  your DNS provider and its token, if the internet cannot reach this machine
#     MESHD_NOTIFY                     the URL of a webhook, such as Slack's, for incidents and failed Rollouts
#     MESHD_HTTP_PORT, MESHD_HTTPS_PORT  the ports of the gateway, if 80 and 443 are not free
#     MESHD_ADDRESS                    the IP address at which other machines of the mesh reach this one
#     MESHD_TUNNEL_ADDRESS             the IP address at which machines behind NAT reach this one
#     MESHD_CONTROL, MESHD_CA_HASH, MESHD_TOKEN  join the mesh of another machine
#     MESHD_TUNNEL                     true: this machine is behind NAT, and joins through a tunnel
#     MESHD_HTTPS_PROXY, MESHD_NO_PROXY  the forward proxy for meshd's own calls, and its exceptions
#     MESHD_ADAPTERS                   the directory with your Python filters, such as ./adapters
#     MESHD_LISTS, MESHD_REDIS_LOGINS  the directory with the files of AccessLists and Passwords; the file with Redis passwords
#     MESHD_CONTROL_CERTIFICATE_TTL    the lifetime of certificates. Other flags of the control plane work in the same way.
#     MESHD_SIDECAR_LIMIT, MESHD_GATEWAY_LIMIT  the limits of proxies. Of their other flags, only _LOG_LEVEL and _LOG_FORMAT work here.
#     MESHD_IMAGE                      another image of meshd
#     MESHD_OPEN_NETWORK               true: containers can reach each other before the agent runs

services:
  # The control plane. Run commands with `docker compose exec mesh meshd check`.
  mesh:
    # `docker load` provides this image. No registry can have a name below .invalid, so nobody else can provide it.
    image: ${MESHD_IMAGE:-meshd.invalid/meshd:0.10.0}
    pull_policy: missing
    # A machine that joins another mesh needs no control plane.
    entrypoint: [sh, -c, 'if [ -n "${MESHD_CONTROL:-}" ] && [ "$$1" = control ]; then exec sleep infinity; fi; exec meshd "$$@"', meshd]
    command: [control, --store, /mesh]
    # Each check costs more than the idle program, so it waits after a success. A longer interval would delay the first one.
    healthcheck:
      test: |
        if [ -e /dev/shm/passed ]; then rm /dev/shm/passed; sleep 50; fi
        [ -n "${MESHD_CONTROL:-}" ] || timeout 10 python3 /opt/meshd/ready.py && : >/dev/shm/passed
      timeout: 70s
      # On a slow machine, `up --wait` would fail.
      start_period: 5m
    environment:
      # Commands such as `meshd apply` write here, so that ./mesh has only your own files.
      MESHD_CONTROL_APPLIED: /var/lib/meshd/applied
      MESHD_CONTROL_DOCKER_NODES: "*"
      MESHD_CONTROL_ACME: ${MESHD_CONTROL_ACME:-${MESHD_ACME:-}}
      MESHD_CONTROL_ACME_DNS: ${MESHD_CONTROL_ACME_DNS:-${MESHD_ACME_DNS:-}}
      MESHD_CONTROL_ACME_DNS_CREDENTIALS: ${MESHD_CONTROL_ACME_DNS_CREDENTIALS:-${MESHD_ACME_DNS_CREDENTIALS:-}}
      MESHD_CONTROL_ACME_DNS_DOMAINS: ${MESHD_CONTROL_ACME_DNS_DOMAINS:-${MESHD_ACME_DNS_DOMAINS:-}}
      MESHD_CONTROL_ACME_DNS_RESOLVER: ${MESHD_CONTROL_ACME_DNS_RESOLVER:-${MESHD_ACME_DNS_RESOLVER:-}}
      MESHD_CONTROL_ACME_DNS_ZONES: ${MESHD_CONTROL_ACME_DNS_ZONES:-${MESHD_ACME_DNS_ZONES:-}}
      MESHD_CONTROL_ACME_DNS_CHECK: ${MESHD_CONTROL_ACME_DNS_CHECK:-${MESHD_ACME_DNS_CHECK:-}}
      MESHD_CONTROL_ACME_DNS_WAIT: ${MESHD_CONTROL_ACME_DNS_WAIT:-${MESHD_ACME_DNS_WAIT:-}}
      MESHD_CONTROL_NOTIFY: ${MESHD_CONTROL_NOTIFY:-${MESHD_NOTIFY:-}}
      # A name without a value gets that of .env. The whole file is not passed, because a project has its own secrets there.
      <<: {
        MESHD_CONTROL_LOG_LEVEL, MESHD_CONTROL_LOG_FORMAT, MESHD_CONTROL_CONSOLE, MESHD_CONTROL_PRIVATE_CONSOLE,
        MESHD_CONTROL_MESH_CONFIG, MESHD_CONTROL_MESH_NETWORKS, MESHD_CONTROL_REGISTRY, MESHD_CONTROL_CLUSTER,
        MESHD_CONTROL_TRUST_DOMAIN, MESHD_CONTROL_CERTIFICATE_TTL, MESHD_CONTROL_BUNDLE_ENDPOINT_ID, MESHD_CONTROL_ABANDON_ROOT,
        MESHD_CONTROL_CA_DIR, MESHD_CONTROL_CA_CERT, MESHD_CONTROL_CA_KEY, MESHD_CONTROL_CA_CHAIN, MESHD_CONTROL_CA_CRL,
        MESHD_CONTROL_VAULT, MESHD_CONTROL_VAULT_LOGIN, MESHD_CONTROL_VAULT_CA, MESHD_CONTROL_VAULT_NAMESPACE, MESHD_CONTROL_VAULT_TTL,
        MESHD_CONTROL_NODE_CA, MESHD_CONTROL_NODE_KUBERNETES, MESHD_CONTROL_NODE_ACCOUNT,
        MESHD_CONTROL_NOTIFY_FILE, MESHD_CONTROL_NOTIFY_CA,
        MESHD_CONTROL_ACME_DIRECTORY, MESHD_CONTROL_ACME_CA_FILE, MESHD_CONTROL_ACME_EAB_KID, MESHD_CONTROL_ACME_EAB_KEY_FILE,
        MESHD_CONTROL_ACME_DNS_CREDENTIALS_FILE, MESHD_CONTROL_ACME_DNS_SECRET }
      HTTPS_PROXY: ${MESHD_HTTPS_PROXY:-}
      NO_PROXY: ${MESHD_NO_PROXY:-}
      # Printed commands need it, because the container does not know the addresses of the machine.
      MESHD_PUBLISHED_ADDRESS: ${MESHD_TUNNEL_ADDRESS:-${MESHD_ADDRESS:-127.0.0.1}}
      # The proxies run in other containers.
      MESHD_TAP_MESH: "true"
      MESHD_WHY_MESH: "true"
    labels: {meshd.dev/role: control, com.centurylinklabs.watchtower.enable: "false"}
    ports:
    - "${MESHD_ADDRESS:-127.0.0.1}:${MESHD_ADDRESS:+15012}:15012"
    - "${MESHD_TUNNEL_ADDRESS:-127.0.0.1}:${MESHD_TUNNEL_ADDRESS:+15012}:15012"
    volumes: ["./mesh:/mesh:ro", "mesh-state:/var/lib/meshd"]
    init: true
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    # So the agent stops last, and can tell `down` from `restart`.
    depends_on: [mesh-agent]

  # The node agent. Only it and its cleaner have privileges and the socket of the engine. They serve no port of the machine.
  mesh-agent:
    image: ${MESHD_IMAGE:-meshd.invalid/meshd:0.10.0}
    pull_policy: missing
    command: [agent, --docker, --control-state, /control/control]
    # The agent renews the time in this file while no labelled container is open. A slow start is no failure.
    # This check also waits after a success. It ends the wait when the time is not renewed.
    healthcheck:
      test: |
        cd /run/meshd-agent
        if [ -e passed ]; then
          rm passed; last=0
          for _ in 1 2 3 4 5 6 7 8 9 10; do read end why <health && [ $$end -gt $$last ] || break; last=$$end; sleep 5; done
        fi
        until [ -e health ]; do sleep 0.1; done
        read end why <health; echo "$$why"; [ $$end -gt $$(date +%s) ] && : >passed
      interval: 3s
      timeout: 1m
    # At `down`, it waits for the applications that are still stopping.
    stop_grace_period: 2m
    environment:
      MESHD_AGENT_CONTROL: ${MESHD_CONTROL:-https://mesh:15012}
      MESHD_AGENT_CA_HASH: ${MESHD_CA_HASH:-}
      MESHD_AGENT_TOKEN: ${MESHD_TOKEN:-}
      MESHD_AGENT_ADVERTISE: ${MESHD_ADDRESS:-}
      MESHD_AGENT_TUNNEL: ${MESHD_TUNNEL:-}
      MESHD_AGENT_TUNNEL_ADDRESS: ${MESHD_TUNNEL_ADDRESS:-}
      MESHD_AGENT_HTTP_PORT: ${MESHD_HTTP_PORT:-80}
      MESHD_AGENT_HTTPS_PORT: ${MESHD_HTTPS_PORT:-443}
      MESHD_AGENT_ADAPTERS: ${MESHD_ADAPTERS:+/adapters}
      MESHD_AGENT_LISTS: ${MESHD_LISTS:+/lists}
      MESHD_AGENT_REDIS_LOGINS: ${MESHD_REDIS_LOGINS:+/redis-logins}
      MESHD_AGENT_LOG_LEVEL:
      MESHD_AGENT_LOG_FORMAT:
      <<: {
        MESHD_SIDECAR_LIMIT, MESHD_SIDECAR_LOG_LEVEL, MESHD_SIDECAR_LOG_FORMAT,
        MESHD_GATEWAY_LIMIT, MESHD_GATEWAY_LOG_LEVEL, MESHD_GATEWAY_LOG_FORMAT }
      MESHD_AGENT_STATE: /agent/state
      HTTPS_PROXY: ${MESHD_HTTPS_PROXY:-}
      NO_PROXY: ${MESHD_NO_PROXY:-}
    labels: {meshd.dev/role: agent, com.centurylinklabs.watchtower.enable: "false"}
    volumes:
    - /var/run/docker.sock:/var/run/docker.sock
    - mesh-state:/control:ro
    - mesh-agent:/agent
    - ${MESHD_ADAPTERS:-/dev/null}:/adapters:ro
    - ${MESHD_LISTS:-/dev/null}:/lists:ro
    - ${MESHD_REDIS_LOGINS:-/dev/null}:/redis-logins:ro
    tmpfs: [/run/meshd-agent, /var/lib/meshd]
    user: "0:0"
    network_mode: host
    pid: host
    # With userns-remap, the engine would not create this container, and nothing would report the reason.
    userns_mode: host
    cap_drop: [ALL]
    cap_add: [NET_ADMIN, NET_BIND_SERVICE, NET_RAW, SYS_ADMIN, SYS_PTRACE, DAC_OVERRIDE]
    security_opt: ["apparmor:unconfined", "label:disable"]
    restart: unless-stopped

  # A service with `depends_on: [mesh-ready]` starts the mesh, also in `docker compose run`, and is closed from its start.
  # This service has no container. With `deploy.replicas` instead of `scale`, Compose would not wait.
  mesh-ready:
    image: ${MESHD_IMAGE:-meshd.invalid/meshd:0.10.0}
    pull_policy: missing
    scale: 0
    depends_on:
      mesh: {condition: service_started}
      mesh-agent: {condition: service_healthy}

networks:
  # Applications can start before the agent. Docker keeps them apart until the agent has captured them.
  default:
    driver_opts: {com.docker.network.bridge.enable_icc: "${MESHD_OPEN_NETWORK:-false}"}
    labels: {meshd.dev/opened-by-agent: "true"}

volumes:
  mesh-state:
  mesh-agent:
