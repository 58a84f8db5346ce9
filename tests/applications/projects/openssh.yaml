# Both containers have the host key of the image, so the client logs in with it.
services:
  server:
    command: |
      mkdir -p /run/sshd ~/.ssh
      cp /etc/ssh/ssh_host_ed25519_key.pub ~/.ssh/authorized_keys
      exec /usr/sbin/sshd -D -e
  client: {}
