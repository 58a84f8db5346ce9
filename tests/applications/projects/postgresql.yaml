# The container db1 continues after the end of its server.
services:
  db1:
    user: postgres
    environment: {PGDATA: /tmp/data, PGHOST: /tmp}
    command: |
      [ -d $PGDATA ] || { initdb --no-sync --auth trust; echo 'host all,replication all samenet trust' >>$PGDATA/pg_hba.conf; }
      trap 'pg_ctl stop --mode fast; exit' TERM
      pg_ctl start -o "-h '*' -k /tmp -c cluster_name=db1"
      sleep infinity & wait
  db2:
    user: postgres
    environment: {PGDATA: /tmp/data, PGHOST: /tmp}
    command: |
      until pg_basebackup --host db1 --pgdata $PGDATA --write-recovery-conf --checkpoint fast --no-sync; do sleep 0.5; done
      exec postgres -h '*' -k /tmp -c cluster_name=db2
  client: {}
