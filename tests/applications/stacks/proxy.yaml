# The proxy of a server, in front of another project.
services:
  proxy:
    extends: {file: services.yaml, service: nginx}
    environment: {LOCATIONS: "location / { proxy_pass http://blog; }"}
    ports: ["80:80", "443:443", "443:443/udp"]
    networks: [proxy]
networks:
  proxy: {external: true}
