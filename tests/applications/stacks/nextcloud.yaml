# A proxy with TLS in a network of its own, nginx, FastCGI, and a cron container with the image of the application.
services:
  db:
    extends: {file: services.yaml, service: mariadb}
  redis:
    extends: {file: services.yaml, service: redis}
  app:
    extends: {file: services.yaml, service: php}
    environment: {DB_HOST: db}
    depends_on: [db, redis]
  cron:
    extends: {file: services.yaml, service: php}
    command: busybox crond -f -c /tmp
    depends_on: [db, redis]
  web:
    extends: {file: services.yaml, service: nginx}
    environment: {LOCATIONS: "location / { fastcgi_pass app:9000; }"}
    depends_on: [app]
    networks: [proxy-tier, default]
  proxy:
    extends: {file: services.yaml, service: nginx}
    environment: {LOCATIONS: "location / { proxy_pass http://web; }"}
    ports: ["80:80", "443:443"]
    labels: [example.test/proxy]
    depends_on: [web]
    networks: [proxy-tier]
networks:
  proxy-tier:
