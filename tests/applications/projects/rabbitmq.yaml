services:
  rabbit1: &node
    hostname: rabbit1
    user: rabbitmq
    environment: {LANG: C.UTF-8}
    command: |
      install --mode 600 <(echo secret) ~/.erlang.cookie
      exec rabbitmq-server
  rabbit2: {<<: *node, hostname: rabbit2}
  client: {}
