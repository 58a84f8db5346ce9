# The servers learn each other's addresses from the first one.
services:
  nats:
    scale: 3
    command: exec nats-server --http_port 8222 --cluster_name shop --cluster nats://0.0.0.0:6222 --routes nats://app-nats-1:6222
