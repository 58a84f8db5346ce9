# The attributes of docs/reference/compose.md that concern the capture, in one healthy stack.
include: [{path: deploy/compose.yaml, project_directory: .}]

x-server: &server
  image: busybox:local
  pull_policy: never
  init: true
  command: [httpd, -f, -p, "8080", -h, /www]
  volumes: ["./index.cgi:/www/cgi-bin/index.cgi:ro", "./work:/work"]
  expose: [8080]
  labels: {sidecar.istio.io/inject: "true"}
  depends_on: [mesh-ready]

services:
  # A worker with the ports of a server.
  client:
    <<: *server
    command: [sh, -c, "until ping -c1 -W1 primary; do sleep 1; done; touch /work/started; exec sleep 9999"]
    expose: [8080, 9000-9002, 443/udp]
    group_add: ["1337"]
    read_only: true
    restart: unless-stopped
    cgroup_parent: /clients
    dns: [10.77.0.250]
    dns_search: [corp.test]
    dns_opt: ["ndots:2"]
    sysctls: {net.ipv4.conf.all.rp_filter: 1, net.ipv6.conf.all.disable_ipv6: 1, net.ipv4.ip_local_port_range: 1024 65000}
    post_start: [{command: [sh, -c, "wget -qO /work/post_start http://primary:8080/"]}]
    pre_stop: [{command: [sh, -c, "wget -qO /work/pre_stop http://primary:8080/"]}]
    depends_on: {mesh-ready: {condition: service_started}, primary: {condition: service_healthy}}
  # It gives the names of services to other containers.
  legacy:
    <<: *server
    environment: {NAME: legacy}
    user: "1337"
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    links: ["replica:primary"]
    extra_hosts: ["client:10.77.0.200", "host.docker.internal:host-gateway"]
  primary:
    <<: *server
    environment: {NAME: primary}
    restart: always
    ports: ["18080:8080", "127.0.0.1:18053:53/udp"]
    labels:
      sidecar.istio.io/inject: "true"
      meshd.dev/permissive-ports: "8080"
      traffic.sidecar.istio.io/excludeInboundPorts: 53/udp
    healthcheck: {test: [CMD, wget, -qO-, "http://primary:8080/"], interval: 5s, timeout: 20s}
  replica:
    <<: *server
    environment: {NAME: replica}
    container_name: My_Replica
    hostname: second
    domainname: corp.test
    sysctls: {net.ipv4.conf.all.rp_filter: 1}
    networks: {default: {aliases: [reader, db.example.test], ipv4_address: 10.77.0.100, mac_address: "02:00:00:00:00:42"}}
  part:
    <<: *server
    environment: {NAME: part}
    command: [httpd, -f, -p, "8081", -h, /www]
    expose: []
    network_mode: service:replica
    pid: service:replica
  app.test:
    <<: *server
    environment: {NAME: app.test}
    pid: host
    uts: host
    ipc: host
    tty: true
    networks: [default, six]
  # The client can reach only another container with this name.
  hidden:
    <<: *server
    environment: {NAME: hidden}
    command: [httpd, -f, -p, "[::]:8080", -h, /www]
    networks: [six]
  outside:
    <<: *server
    environment: {NAME: outside}
    container_name: hidden
    labels: {}
    networks: {default: {ipv4_address: 10.77.0.200}}
  job:
    <<: *server
    command: [sh, -c, "wget -qO /work/job http://replica:8080/; sleep 3"]
    depends_on: [mesh-ready, replica]

networks:
  six:
    internal: true
    enable_ipv4: false
    enable_ipv6: true
    ipam: {config: [{subnet: "fd00:77::/64"}]}
