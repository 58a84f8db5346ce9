# Names with dots, read-only containers, media by UDP at a published port, and a STUN server outside the project.
services:
  web:
    extends: {file: services.yaml, service: nginx}
    environment:
      # nginx resolves a name in a variable for each request.
      LOCATIONS: "location / { resolver 127.0.0.11; set $$xmpp xmpp.meet.jitsi; proxy_pass http://$$xmpp:5280; }"
    ports: ["8000:80", "8443:443"]
    networks: [meet.jitsi]
    depends_on: [jvb]
  prosody:
    extends: {file: services.yaml, service: app}
    command: serve 5222 5280
    read_only: true
    expose: ["5222", "5269", "5347", "5280"]
    environment: {NAME: prosody}
    labels: {service: jitsi-prosody}
    networks: {meet.jitsi: {aliases: [xmpp.meet.jitsi]}}
  jicofo:
    extends: {file: services.yaml, service: app}
    command: serve 8888
    read_only: true
    ports: ["127.0.0.1:8888:8888"]
    environment: {NAME: jicofo, XMPP_URL: "http://xmpp.meet.jitsi:5222/"}
    networks: [meet.jitsi]
    depends_on: [prosody]
  jvb:
    extends: {file: services.yaml, service: app}
    command: serve 8080 10000/udp 10001/udp
    read_only: true
    ports: ["10000-10001:10000-10001/udp", "127.0.0.1:8080:8080"]
    environment: {NAME: jvb, STUN_URL: "udp://198.51.100.1:3478", XMPP_URL: "http://xmpp.meet.jitsi:5222/"}
    networks: [meet.jitsi]
    depends_on: [prosody]
  stun:
    extends: {file: services.yaml, service: app}
    command: serve 3478/udp
    environment: {UDP_ADDRESS: 198.51.100.1}
    network_mode: host
networks:
  meet.jitsi:
