# DNS by UDP and TCP at a published port. It forwards to a resolver that declares no port.
services:
  pihole:
    extends: {file: services.yaml, service: base}
    # This image exposes UDP ports for DHCP and NTP, which the stack does not use.
    image: pihole:local
    container_name: pihole
    hostname: pi.hole
    command:
      - bash
      - -ec
      - |
        dnsmasq --no-resolv --cache-size=0 --address=/ads.test/0.0.0.0 --server="$$FTLCONF_dns_upstreams"
        exec python3 /project/app.py serve 80
    environment: {NAME: pihole, FTLCONF_dns_upstreams: "10.53.0.3#5335"}
    ports: ["53:53/tcp", "53:53/udp", "80:80/tcp"]
    cap_add: [NET_ADMIN, SYS_NICE]
    healthcheck: {test: "dig +norecurse +retry=0 @127.0.0.1 ads.test", interval: 1m, start_period: 3m, start_interval: 2s}
    networks: {dns: {ipv4_address: 10.53.0.2}}
    depends_on: [unbound]
  unbound:
    extends: {file: services.yaml, service: base}
    command: bash /project/unbound.sh 5335
    networks: {dns: {ipv4_address: 10.53.0.3}}
networks:
  dns:
    ipam: {config: [{subnet: 10.53.0.0/24}]}
