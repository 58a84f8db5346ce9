# The stacks extend these services. Each stands for a public image, and `expose` for the EXPOSE of that image.
services:
  base:
    image: applications:local
    init: true
    volumes: [".:/project:ro"]
    restart: unless-stopped
    stop_grace_period: 1s
  postgres:
    extends: base
    expose: [5432]
    environment: {PGDATA: /tmp/data}
    # As in the public image, root prepares the directory, and the server runs as another user.
    command:
      - bash
      - -ec
      - |
        runuser -u postgres -- initdb --no-sync --auth trust --locale C
        echo 'host all all all trust' >>$$PGDATA/pg_hba.conf
        exec setpriv --reuid postgres --regid postgres --clear-groups postgres -h '*' -k /tmp -c fsync=off
  mariadb:
    extends: base
    expose: [3306]
    command:
      - bash
      - -ec
      - |
        install --directory --owner mysql /run/mysqld
        echo "create user app identified by 'secret';" >/tmp/user.sql
        exec mariadbd --user mysql --bind-address 0.0.0.0 --init-file /tmp/user.sql
  redis:
    extends: base
    expose: [6379]
    user: redis
    command: redis-server --protected-mode no --save ""
  memcached:
    extends: base
    expose: [11211]
    user: memcache
    command: memcached
  nginx:
    extends: base
    expose: [80]
    command: bash /project/nginx.sh
  php:
    extends: base
    expose: [9000]
    command:
      - bash
      - -ec
      - |
        printf '[global]\nerror_log = /proc/self/fd/2\n[www]\nuser = www-data\nlisten = 9000\npm = static\npm.max_children = 2\nclear_env = no\n' >/tmp/fpm.conf
        exec php-fpm8.4 --nodaemonize --fpm-config /tmp/fpm.conf
  postfix:
    extends: base
    expose: [25]
    command:
      - bash
      - -ec
      - |
        postconf myhostname=mail.test mydestination=mail.test inet_protocols=ipv4 maillog_file=/var/log/mail
        postconf -F '*/*/chroot=n'
        exec postfix start-fg
  app:
    extends: base
    user: "1000:1000"
    entrypoint: [python3, /project/app.py]
