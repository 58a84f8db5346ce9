services:
  redis:
    scale: 2
    command: |
      until getent hosts app-redis-1; do sleep 0.5; done
      getent hosts $(hostname -i) app-redis-1 | cut -d' ' -f1 | uniq -d | grep . || replica="--replicaof app-redis-1 6379"
      exec redis-server --protected-mode no $replica
  sentinel:
    command: |
      until master=$(getent hosts app-redis-1) && redis-cli -h app-redis-1 ping; do sleep 0.5; done
      printf 'sentinel monitor main %s 6379 1\nsentinel down-after-milliseconds main 8000\n' ${master%% *} >/tmp/sentinel.conf
      exec redis-sentinel /tmp/sentinel.conf
