services:
  etcd:
    scale: 3
    command: |
      until getent hosts app-etcd-{1,2,3} >/tmp/members; do sleep 0.5; done
      name=$(grep "^$(hostname -i) " /tmp/members | grep -o 'app-etcd-.')
      exec etcd --name $name --listen-client-urls http://0.0.0.0:2379 --listen-peer-urls http://0.0.0.0:2380 \
        --advertise-client-urls http://$name:2379 --initial-advertise-peer-urls http://$name:2380 \
        --initial-cluster app-etcd-1=http://app-etcd-1:2380,app-etcd-2=http://app-etcd-2:2380,app-etcd-3=http://app-etcd-3:2380
