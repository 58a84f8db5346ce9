# nginx shares the network of PHP. The proxy of the server is another project, in a common external network.
services:
  db:
    extends: {file: services.yaml, service: mariadb}
    expose: [3306, 33060]
  wordpress:
    extends: {file: services.yaml, service: php}
    environment: {DB_HOST: mysql}
    links: ["db:mysql"]
    networks: {default: , proxy: {aliases: [blog]}}
  web:
    extends: {file: services.yaml, service: base}
    command: bash /project/nginx.sh
    environment: {LOCATIONS: "location / { fastcgi_pass 127.0.0.1:9000; }"}
    network_mode: service:wordpress
  cli:
    extends: {file: services.yaml, service: app}
    profiles: [tools]
    restart: "no"
    command: once
    environment: {NAME: cli, DATABASE_URL: "mysql://db"}
networks:
  proxy: {external: true}
