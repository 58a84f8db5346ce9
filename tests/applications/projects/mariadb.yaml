services:
  db:
    command: |
      install --directory --owner mysql /run/mysqld
      trap 'mariadb-admin shutdown; exit' TERM
      mariadbd --user mysql --bind-address 0.0.0.0 &
      sleep infinity & wait
  shop: {}
  other: {}
