# Fixed addresses, aliases, a resolver for all containers, `until ping`, and a service in the network of the machine.
services:
  unbound-mailcow:
    extends: {file: services.yaml, service: base}
    command: bash /project/unbound.sh 53
    tty: true
    networks: {mailcow-network: {ipv4_address: 10.22.1.254, aliases: [unbound]}}
  mysql-mailcow:
    extends: {file: services.yaml, service: mariadb}
    ports: ["127.0.0.1:13306:3306"]
    networks: {mailcow-network: {aliases: [mysql]}}
  redis-mailcow:
    extends: {file: services.yaml, service: redis}
    ports: ["127.0.0.1:7654:6379"]
    sysctls: [net.core.somaxconn=4096]
    networks: {mailcow-network: {ipv4_address: 10.22.1.249, aliases: [redis]}}
  php-fpm-mailcow:
    extends: {file: services.yaml, service: php}
    environment: {DB_HOST: mysql}
    dns: [10.22.1.254]
    networks: {mailcow-network: {aliases: [phpfpm]}}
  postfix-mailcow:
    extends: {file: services.yaml, service: postfix}
    ports: ["25:25", "465:465", "587:587"]
    dns: [10.22.1.254]
    networks: {mailcow-network: {ipv4_address: 10.22.1.253, aliases: [postfix]}}
  nginx-mailcow:
    extends: {file: services.yaml, service: nginx}
    command: [bash, -c, "for each in phpfpm redis; do until ping -c1 $$each; do sleep 1; done; done; exec bash /project/nginx.sh"]
    environment: {LOCATIONS: "location / { fastcgi_pass phpfpm:9000; }"}
    ports: [":80:80", ":443:443"]
    dns: [10.22.1.254]
    depends_on: [php-fpm-mailcow, redis-mailcow]
    networks: {mailcow-network: {aliases: [nginx]}}
  netfilter-mailcow:
    extends: {file: services.yaml, service: app}
    command: serve 8099
    # It reads the bans from Redis, at the fixed address and not at the published port.
    environment: {NAME: netfilter, REDIS_URL: "redis://10.22.1.249"}
    network_mode: host
networks:
  mailcow-network:
    driver: bridge
    driver_opts: {com.docker.network.bridge.name: br-mailcow}
    enable_ipv6: true
    ipam: {driver: default, config: [{subnet: 10.22.1.0/24}, {subnet: "fd22:1::/64"}]}
