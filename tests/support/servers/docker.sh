#!/bin/bash
# A real Docker engine on the machine of tests/support/servers/node.sh, which has namespaces of its own and no route out.
#   BASE=DIRECTORY [NODE=2] docker.sh up | run COMMAND... | reboot | down
# Machine 1 has the address 10.200.0.1, and machine 2 has 10.200.0.2. When dockerd ends, it starts again.
# It needs root, writable cgroups, and in PATH the programs that tests/support/servers/docker.py lists.
# Programs in BASE/nodeN/bin precede those in PATH, and each start of dockerd reads BASE/nodeN/etc/daemon.json.
# shellcheck source=tests/support/servers/node.sh
source "$(dirname "$(readlink -f "$0")")/node.sh"
ENV+=("PATH=$D/bin:$PATH:/usr/sbin")

run_dockerd() {
    [ -e "$D/etc/daemon.json" ] || echo '{}' >"$D/etc/daemon.json"
    while :; do  # Pulls go to a closed local port, never to a real registry.
        HTTP_PROXY=http://127.0.0.1:9 HTTPS_PROXY=http://127.0.0.1:9 dockerd --config-file "$D/etc/daemon.json" \
            --containerd /run/containerd/containerd.sock --exec-opt native.cgroupdriver=cgroupfs || sleep 1
    done
}

init() {
    prepare_machine
    for p in kernel vm fs; do mount --bind -o ro /proc/sys/$p /proc/sys/$p; done  # dockerd would change them for the whole machine.
    mkdir -p "$D/bin" "$HOME/.docker/cli-plugins"
    printf '#!/bin/sh\nexit 1\n' >"$D/bin/modprobe"; chmod +x "$D/bin/modprobe"
    ln -sf "$(command -v docker-compose)" "$HOME/.docker/cli-plugins/"
    # Docker 20.10 writes its key there.
    mkdir -p "$D/etc/docker"; [ ! -d /etc/docker ] || mount --bind "$D/etc/docker" /etc/docker
    printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"]\n' >"$D/etc/containerd.toml"
    containerd --config "$D/etc/containerd.toml" >"$D/log/containerd.log" 2>&1 &
    retry ctr version
    run_dockerd >"$D/log/dockerd.log" 2>&1 &
    retry docker info
    make_busybox "$D/busybox"
    docker image inspect busybox:local >/dev/null 2>&1 || tar -C "$D/busybox" -c . | docker import --change 'ENV PATH=/bin' - busybox:local
    echo "cluster is up"
    while :; do sleep 3600 & wait $!; done
}

main "$@"
