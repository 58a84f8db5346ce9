#!/bin/bash
# A node of tests/support/servers/node.sh, which is in the same directory of the machine, with the pods of BASE/pods.
# It has no API server, which would need too much time on an emulated processor.
# shellcheck source=tests/support/servers/node.sh
source "$(dirname "$(readlink -f "$0")")/node.sh"

kubelet() {
    command kubelet "$1" --pod-manifest-path="$BASE/pods" --client-ca-file= --authentication-token-webhook=false --authorization-mode=AlwaysAllow
}
kube-proxy() { :; }

init() {
    prepare_machine; start_containerd; start_kubelet
    echo "cluster is up"
    while :; do sleep 3600 & wait $!; done
}

main "$@"
