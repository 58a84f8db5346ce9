#!/bin/bash
# A real Kubernetes cluster with IPv4 and IPv6. Each node has network, mount, PID, UTS, IPC and cgroup namespaces of its
# own. The cluster has no route out, and changes no setting of the machine.
#   BASE=DIRECTORY [NODE=2] node.sh up | run COMMAND... | reboot | down
# Node 1 has the API server. Node 2 is optional: it starts after node 1, and ends before it. `down` kills a node.
# It needs root, writable cgroups, and in PATH the programs that tests/support/servers/node.py lists.
set -euo pipefail
SELF=$(readlink -f "$0")
BASE=${BASE:?set BASE to a writable directory}
NODE=${NODE:-1}
CLUSTER=meshd-$(cksum <<<"$BASE" | cut -d' ' -f1)
D=$BASE/node$NODE NS=$CLUSTER-node$NODE OWN=10.200.0.$NODE
FIRST=$BASE/node1 IP=10.200.0.1 P=$BASE/node1/etc/pki
# With GOGC=400, the API server and kubectl need a fifth less CPU time.
ENV=(env -i "BASE=$BASE" "NODE=$NODE" "PATH=$PATH:/usr/sbin" "HOME=$BASE/home" "KUBECONFIG=$FIRST/etc/admin.conf" LANG=C.UTF-8 GOGC=400)
HIERARCHIES="cpu cpuacct cpuset memory devices freezer blkio pids systemd unified"
SCOPE=/sys/fs/cgroup/$NS.scope; [ ! -d /run/systemd/system ] || SCOPE=/sys/fs/cgroup/system.slice/$NS.scope
CGROUP_VERSION=1; [ ! -e /sys/fs/cgroup/cgroup.controllers ] || CGROUP_VERSION=2

retry() { for _ in $(seq 600); do "$@" >/dev/null 2>&1 && return; sleep 0.3; done; echo "gave up: $*" >&2; return 1; }

make_cgroups() {
    : >"$D/cgroups"
    for h in $HIERARCHIES; do  # A subtree below the caller's own cgroup, so the caller's limits still apply.
        case $h in unified) key='' ;; systemd) key=name=systemd ;; *) key=$h ;; esac
        parent=/sys/fs/cgroup/$h$(awk -F: -v k="$key" '$2 == k {print $3}' /proc/self/cgroup)
        own=${parent%/}/$NS
        mkdir "$own" && echo "$own" >>"$D/cgroups"
        if [ "$h" = cpuset ]; then cat "$parent/cpuset.cpus" >"$own/cpuset.cpus"; cat "$parent/cpuset.mems" >"$own/cpuset.mems"; fi
        if [ "$h" = cpu ]; then echo 4096 >"$own/cpu.shares"; fi  # By default, all its processes together would count as one.
    done
}

delegate() { sed -E 's/[^ ]+/+&/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control"; }  # CGROUP

up() {
    mkdir -p "$D"/{etc,log,varlib,varlog,opt,libexec,cni,pv} "$BASE/home"
    ip netns add "$NS"
    if [ "$NODE" = 2 ]; then
        ip -n "$CLUSTER-node1" link add to-node2 type veth peer name node0 address 02:00:0a:c8:00:02 netns "$NS"
        ip -n "$CLUSTER-node1" link set to-node2 master node0 up
    fi
    local scope=()
    if [ $CGROUP_VERSION = 1 ]; then
        make_cgroups
    elif [ -d /run/systemd/system ]; then  # Only a group without processes can have controllers for its children, so the caller's own group is of no use.
        scope=(systemd-run --quiet --collect --scope --unit="$NS" --slice=system.slice -p Delegate=yes -p TasksMax=infinity -p CPUWeight=400 unshare --cgroup)
    else  # A container that sees the host's cgroups, such as a job on GitHub.
        delegate /sys/fs/cgroup
        mkdir "$SCOPE"; echo "$SCOPE" >"$D/cgroups"; echo 400 >"$SCOPE/cpu.weight"
        # shellcheck disable=SC2016
        scope=(sh -ec 'echo $$ >"$0/cgroup.procs"; exec unshare --cgroup "$@"' "$SCOPE")
    fi
    rm -f "$D/log/node.log"
    setsid "${scope[@]}" "${ENV[@]}" bash "$SELF" enter >"$D/log/node.log" 2>&1 </dev/null &
    echo $! >"$D/pid"
    while kill -0 "$(cat "$D/pid")"; do  # The node ends if one of its steps gives up.
        if grep -qs '^cluster is up' "$D/log/node.log"; then return; fi
        sleep 0.5
    done
    tail -n 20 "$D/log/node.log" >&2
    return 1
}

enter() {
    local cgroup=()
    if [ $CGROUP_VERSION = 1 ]; then
        while read -r own; do echo $$ >"$own/cgroup.procs"; done <"$D/cgroups"
        cgroup=(--cgroup)
    else  # The scope is already the root of the cgroup namespace.
        mkdir "$SCOPE/init"; echo $$ >"$SCOPE/init/cgroup.procs"
        delegate "$SCOPE"
    fi
    exec nsenter --net="/run/netns/$NS" unshare --mount --propagation private --pid --fork --kill-child \
        --mount-proc --uts --ipc "${cgroup[@]}" bash "$SELF" init
}

image() {  # NAME DIRECTORY COMMAND-AS-JSON: a docker-archive from a directory
    local t; t=$(mktemp -d -p "$D")
    tar -C "$2" -cf "$t/layer.tar" .
    printf '{"architecture":"amd64","os":"linux","config":{"Env":["PATH=/bin"],"Cmd":%s},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$3" "$(sha256sum <"$t/layer.tar" | cut -c1-64)" >"$t/config.json"
    printf '[{"Config":"config.json","RepoTags":["%s"],"Layers":["layer.tar"]}]' "$1" >"$t/manifest.json"
    tar -C "$t" -cf - manifest.json config.json layer.tar | ctr -n k8s.io images import -
    rm -r "$t"
}

make_busybox() {  # DIRECTORY
    local R=$1; rm -rf "$R"; mkdir -p "$R"/{bin,etc,tmp}; chmod 1777 "$R/tmp"; cp /usr/bin/busybox "$R/bin/" 2>/dev/null || cp /bin/busybox "$R/bin/"
    for a in $("$R/bin/busybox" --list); do [ "$a" = busybox ] || ln -s busybox "$R/bin/$a"; done
}

mount_cgroups() {
    if [ $CGROUP_VERSION = 2 ]; then mount -t cgroup2 cgroup2 /sys/fs/cgroup; return; fi
    mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
    for h in $HIERARCHIES; do
        mkdir "/sys/fs/cgroup/$h"
        case $h in
            unified) mount -t cgroup2 cgroup2 "/sys/fs/cgroup/$h" ;;
            systemd) mount -t cgroup -o none,name=systemd cgroup "/sys/fs/cgroup/$h" ;;
            *) mount -t cgroup -o "$h" cgroup "/sys/fs/cgroup/$h" ;;
        esac
    done
}

prepare_machine() {
    hostname "node$NODE"
    mount -t sysfs sysfs /sys
    mount_cgroups
    mount -t tmpfs tmpfs /run
    mount --bind "$D/varlib" /var/lib; mount --bind "$D/varlog" /var/log; mount --bind "$D/opt" /opt
    # With systemd-resolved, this file is a link into /run.
    [ -e /etc/resolv.conf ] || [[ $(readlink -m /etc/resolv.conf) != /run/* ]] || install -D /dev/null "$(readlink -m /etc/resolv.conf)"
    echo "nameserver $IP" >"$D/etc/resolv.conf"; mount --bind "$D/etc/resolv.conf" /etc/resolv.conf
    printf '127.0.0.1 localhost\n%s node%s\n' "$OWN" "$NODE" >"$D/etc/hosts"; mount --bind "$D/etc/hosts" /etc/hosts
    # The kubelet would set vm.overcommit_memory and kernel.panic for the whole machine.
    # It gets plain files with the values that it wants instead.
    for p in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
        f=$D/etc/sysctl-$(basename "${p%=*}"); echo "${p#*=}" >"$f"; mount --bind "$f" "/proc/sys/${p%=*}"
    done
    mount --make-rshared /  # only inside this namespace: it was made private before

    ip link set lo up
    if [ "$NODE" = 1 ]; then ip link add node0 address 02:00:0a:c8:00:01 type bridge; fi
    ip addr add "$OWN/24" dev node0; ip addr add "fd00:200::$NODE/64" dev node0 nodad; ip link set node0 up
    ip route add 10.96.0.0/16 dev node0; ip route add fd00:96::/112 dev node0
    local other=$((3 - NODE))
    ip route add "10.244.$other.0/24" via "10.200.0.$other"; ip route add "fd00:244:$other::/64" via "fd00:200::$other"
    sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.bridge.bridge-nf-call-ip{,6}tables=1
}

start_api_server() {
    cat >"$D/etc/kubeadm.yaml" <<E
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $IP}
nodeRegistration: {name: node1, criSocket: "unix:///run/containerd/containerd.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short)
certificatesDir: $P
networking: {serviceSubnet: 10.96.0.0/16}
E
    kubeadm init phase certs all --config "$D/etc/kubeadm.yaml" >/dev/null
    kubeadm init phase kubeconfig all --config "$D/etc/kubeadm.yaml" --kubeconfig-dir "$D/etc" >/dev/null
    cp "$D/etc/super-admin.conf" "$D/etc/admin.conf"

    # As Talos does, it limits pods by default. As GKE does, it allows the priorities of the system only with a quota.
    cat >"$D/etc/admission.yaml" <<E
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration: {apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration, defaults: {enforce: baseline}}
- name: ResourceQuota
  configuration:
    apiVersion: apiserver.config.k8s.io/v1
    kind: ResourceQuotaConfiguration
    limitedResources:
    - resource: pods
      matchScopes: [{scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}]
E
    etcd --data-dir /var/lib/etcd --unsafe-no-fsync >"$D/log/etcd.log" 2>&1 &
    # OpenShift checks the permissions for ownerReferences.
    kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=$IP --service-cluster-ip-range=10.96.0.0/16,fd00:96::/112 \
        --admission-control-config-file="$D/etc/admission.yaml" --default-unreachable-toleration-seconds=5 \
        --feature-gates=MutatingAdmissionPolicy=true --runtime-config=admissionregistration.k8s.io/v1beta1=true \
        --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction,OwnerReferencesPermissionEnforcement \
        --allow-privileged --client-ca-file="$P/ca.crt" \
        --tls-cert-file="$P/apiserver.crt" --tls-private-key-file="$P/apiserver.key" --kubelet-preferred-address-types=InternalIP \
        --kubelet-client-certificate="$P/apiserver-kubelet-client.crt" --kubelet-client-key="$P/apiserver-kubelet-client.key" \
        --service-account-issuer=https://kubernetes.default.svc.cluster.local --service-account-key-file="$P/sa.pub" \
        --service-account-signing-key-file="$P/sa.key" >"$D/log/apiserver.log" 2>&1 &
}

start_containerd() {
    for registry in docker.io registry.example.com; do  # Pulls go to a closed local port, never to a real registry.
        mkdir -p "$D/etc/registries/$registry"; printf 'server = "http://127.0.0.1:5000"\n[host."http://127.0.0.1:5000"]\n' >"$D/etc/registries/$registry/hosts.toml"
    done
    cat >"$D/etc/containerd.toml" <<E
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/pause:local"
  restrict_oom_score_adj = true  # works without CAP_SYS_RESOURCE
  disable_apparmor = true
  cni = {bin_dir = "/usr/lib/cni", conf_dir = "$D/cni"}
  registry = {config_path = "$D/etc/registries"}
E
    cat >"$D/cni/10.conflist" <<E
{"cniVersion": "0.4.0", "name": "k8s", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
 "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.244.$NODE.0/24"}], [{"subnet": "fd00:244:$NODE::/64"}]]}}]}
E
    containerd --config "$D/etc/containerd.toml" >"$D/log/containerd.log" 2>&1 &
    retry ctr version
    local R=$D/busybox; make_busybox "$R"
    image busybox:local "$R" '["sh"]'
    image pause:local "$R" '["sh","-c","trap exit TERM; sleep 2147483647 & wait"]'
    if [ -e "$BASE/envoy" ]; then  # at the same path as in Envoy's own image
        install -D -m 755 "$BASE/envoy" "$R/usr/local/bin/envoy"
        image envoy:local "$R" '["sh"]'
    fi
}

start_controllers() {
    retry kubectl get --raw /readyz
    kubectl create clusterrolebinding apiserver-kubelet --clusterrole=system:kubelet-api-admin --user=kube-apiserver-kubelet-client || true
    kube-controller-manager --kubeconfig="$D/etc/controller-manager.conf" --leader-elect=false --use-service-account-credentials \
        --service-account-private-key-file="$P/sa.key" --root-ca-file="$P/ca.crt" --secure-port=0 \
        --flex-volume-plugin-dir="$D/libexec" --node-monitor-grace-period=30s >"$D/log/controller-manager.log" 2>&1 &
    kube-scheduler --kubeconfig="$D/etc/scheduler.conf" --leader-elect=false --secure-port=0 >"$D/log/scheduler.log" 2>&1 &
}

start_kubelet() {
    if [ "$NODE" = 2 ]; then
        kubeadm kubeconfig user --config "$FIRST/etc/kubeadm.yaml" --client-name system:node:node2 --org system:nodes >"$D/etc/kubelet.conf"
    fi
    cat >"$D/etc/kubelet.yaml" <<E
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $P/ca.crt}}
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true  # never write a sysctl
oomScoreAdj: 0
nodeLeaseDurationSeconds: 16  # renewed every 4 s, for the short grace period of the controller
maxOpenFiles: $(ulimit -Hn)
volumePluginDir: $D/libexec
evictionHard: {memory.available: "0%", nodefs.available: "0%", nodefs.inodesFree: "0%", imagefs.available: "0%"}
imageGCHighThresholdPercent: 100
E
    kubelet --config="$D/etc/kubelet.yaml" --kubeconfig="$D/etc/kubelet.conf" --node-ip="$OWN,fd00:200::$NODE" >"$D/log/kubelet.log" 2>&1 &
    kube-proxy --kubeconfig="$FIRST/etc/admin.conf" --cluster-cidr=10.244.0.0/16,fd00:244::/32 --oom-score-adj=0 --conntrack-max-per-core=0 \
        --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0 >"$D/log/proxy.log" 2>&1 &
}

add_dns_and_volumes() {
    printf '.:53 {\n bind %s\n errors\n kubernetes cluster.local in-addr.arpa {\n  kubeconfig %s %s\n  pods insecure\n }\n}\n' \
        $IP "$D/etc/admin.conf" "$(kubectl config current-context)" >"$D/etc/Corefile"
    coredns -conf "$D/etc/Corefile" >"$D/log/coredns.log" 2>&1 &
    {
        cat <<E
---
{apiVersion: v1, kind: Service, metadata: {name: kube-dns, namespace: kube-system},
 spec: {clusterIP: 10.96.0.10, ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [{addresses: [$IP]}],
 metadata: {name: kube-dns, namespace: kube-system, labels: {kubernetes.io/service-name: kube-dns}},
 ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer,
 metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}
E
        for n in 1 2; do
            mkdir -p "$D/pv/$n"
            echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: pv$n}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
 storageClassName: local, local: {path: $D/pv/$n}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions:
 [{key: kubernetes.io/hostname, operator: In, values: [node1]}]}]}}}}"
        done
    } | kubectl apply -f - >/dev/null
}

init() {
    prepare_machine
    if [ "$NODE" = 1 ]; then
        start_api_server; start_containerd; start_controllers; start_kubelet; add_dns_and_volumes
    else
        start_containerd; start_kubelet
    fi
    retry kubectl wait --for=condition=Ready "node/node$NODE" --timeout=1s
    echo "cluster is up"
    while :; do sleep 3600 & wait $!; done
}

node_pid() { pgrep -P "$(cat "$D/pid")"; }

down() {
    [ -e "/run/netns/$NS" ] || return 0
    # The other node gets no answer from now on, not even the end of its connections.
    if [ "$NODE" = 2 ]; then ip -n "$CLUSTER-node1" link delete to-node2 || true; fi
    if pid=$(node_pid); then kill -KILL "$pid"; fi  # PID 1 of the node: the kernel ends all its processes
    for _ in $(seq 30); do kill -0 "$(cat "$D/pid")" 2>/dev/null || break; sleep 1; done
    if [ $CGROUP_VERSION = 1 ] || [ ! -d /run/systemd/system ]; then
        while read -r own; do retry find "$own" -depth -type d -exec rmdir {} + || true; done <"$D/cgroups"
    else  # systemd removes an empty scope by itself, but the next `up` must not come earlier.
        systemctl stop "$NS.scope" 2>/dev/null || true
    fi
    ip netns delete "$NS"
}

main() {
    case ${1:-} in
        up | enter | init | down) "$1" ;;
        reboot) down; up ;;
        run) shift; exec nsenter --target "$(node_pid)" --net --mount --pid --uts --ipc env --chdir="$PWD" "${ENV[@]}" "$@" ;;
        *) sed -n 2,6p "$SELF"; exit 2 ;;
    esac
}

# tests/support/servers/docker.sh uses the same machine for Docker.
if [ "${BASH_SOURCE[0]}" = "$0" ]; then main "$@"; fi
