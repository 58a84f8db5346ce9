"""The table of ``tests/support/instances/table.py`` on a real node."""

from functools import partial

import pytest

from tests.kubernetes.workloads import CONTROL, deployment, install
from tests.support.instances.table import KUBERNETES, REPLICAS, ROWS, expect_agreement, rollouts
from tests.support.servers.node import REASON, started

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

# The file stays after a restart of the container.
SERVER = "trap exit TERM; httpd -f -p 8080 & until [ -f /tmp/event ]; do sleep 1; done; "
ENDS = {"crash": "rm /tmp/event; exit 3", "oom-kill": "exec tail /dev/zero", "two-killed": "kill -9 $!; wait $!"}
FIELDS = {
    "oom-kill": {"resources": {"limits": {"memory": "16Mi"}}},
    "never-ready": {"readinessProbe": {"tcpSocket": {"port": 9}}},
}
EVENTS = """
pods() { kubectl get pods -l "app in ($1)" -o jsonpath='{.items[*].metadata.name}'; }
for pod in $(pods crash,oom-kill,two-killed); do kubectl exec $pod -c app -- touch /tmp/event; done
pod=$(pods eviction)
echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'$pod'"}}' |
  kubectl create --raw /api/v1/namespaces/default/pods/$pod/eviction -f -
kubectl delete pod -l app=re-creation --wait=false
sidecar=$(kubectl get pod $(pods killed-sidecar) -o json | jq -r '.. | select(.containerID? and .name == "istio-proxy").containerID')
ctr -n k8s.io tasks kill --signal KILL ${sidecar#*//}
"""


def deploy(node, cases):
    for case in cases:
        node.apply(deployment(case, SERVER + ENDS.get(case, ""), REPLICAS[case], **FIELDS.get(case, {})), "default")
        node.run(f"kubectl expose deployment {case} --port 8080")
    node.until(f"kubectl rollout status deployment {' '.join(case for case in cases if case != 'never-ready')}")


def test_all_readers_agree(tmp_path):
    with started(tmp_path) as node:
        install(node)
        credential = node.until(f"{CONTROL} meshd operator add reader --role viewer").strip()
        console = f"curl -sf -H 'Authorization: Bearer {credential}' http://"
        address = "$(kubectl -n meshd-system get service meshd-control -o jsonpath={.spec.clusterIP}):15014"
        expect = partial(
            expect_agreement,
            KUBERNETES,
            run=lambda command: node.until(f"{CONTROL} meshd {command} || true", r"\A[\[{]"),
            console=lambda path: node.until(f"{console}{address}'{path}'"),
        )
        node.apply(rollouts(), "default")
        deploy(node, ["reboot"])
        expect(["reboot"])
        node.control("reboot")
        node.until("kubectl get pods -l app=reboot --no-headers", r"2/2 +Running +[1-9]")
        expect(["reboot"])
        deploy(node, [case for case in ROWS if case != "reboot"])
        node.run(EVENTS)
        node.until("kubectl get pods -l app=killed-sidecar --no-headers", r"2/2 +Running +1")
        node.until("kubectl get pods -o jsonpath='{..deletionTimestamp}'", r"\A\Z")
        expect(ROWS)
        # Only an event of the pod has the result of its probe.
        node.until(f"{CONTROL} meshd status", "never-ready.*: Readiness probe failed")
