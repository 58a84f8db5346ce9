"""``meshd check`` names the pods whose calls got worse, and not their callers."""

import re

import pytest

from tests.kubernetes.workloads import CONTROL, deployment, install
from tests.support.servers.incidents import REPLICAS, SERVER, VISITOR, Timeline, expect_three_incidents
from tests.support.servers.node import REASON, blocks, started
from tests.support.servers.webhook import PATH, RECEIVER, SEARCH_VISITOR, Webhook, crashing_server

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]


def test_three_incidents_at_once(tmp_path):
    with started(tmp_path) as node:
        install(node)
        for name, count in REPLICAS.items():
            node.apply(deployment(name, SERVER, count), "default")
            node.run(f"kubectl expose deployment {name} --port 8080")
        node.until("kubectl rollout status deployment")
        node.apply(deployment("visitor", VISITOR), "default")
        expect_three_incidents(
            node, f"{CONTROL} meshd", lambda name, file: f"kubectl exec deployment/{name} -c app -- touch {file}"
        )


def test_the_facts_of_the_kubelet_need_no_calls(tmp_path):
    serve = "exec httpd -f -p 8080 -h /tmp"
    probe = {"exec": {"command": ["test", "!", "-f", "/tmp/unready"]}, "periodSeconds": 2, "timeoutSeconds": 10}
    deployments = {
        "web": deployment("web", serve),
        "loop": deployment("loop", "sleep 3; exec tail /dev/zero", resources={"limits": {"memory": "16Mi"}}),
        "typo": deployment("typo", serve, image="busybox:missing", imagePullPolicy="Never"),
        "unready": deployment("unready", serve, readinessProbe=probe),
    }
    with started(tmp_path) as node:
        install(node)
        for name, document in deployments.items():
            node.apply(document, "default")
            node.run(f"kubectl expose deployment {name} --port 8080")
        timeline = Timeline(node, f"{CONTROL} meshd")
        node.until("kubectl rollout status deployment web unready")
        node.run("kubectl exec deployment/unready -c app -- touch /tmp/unready")
        node.run("kubectl delete pod -l app=web --wait=false")
        timeline.until(lambda: all(map(timeline.of, ("loop", "typo", "unready"))))
        assert re.search(r"(?s)crash loop .*OOMKilled with exit code 137", timeline.of("loop"))
        assert re.search(r"(?s)^error .* no instance has worked .*ErrImageNeverPull", timeline.of("typo"))
        assert "the readiness probe of the container app fails" in timeline.of("unready")

        node.run("kubectl scale deployment web --replicas 0")
        # The kubelet's pause grows beyond a minute.
        timeline.wait(150)
        node.apply(deployment("loop", serve), "default")
        node.run("kubectl scale deployment typo --replicas 0")
        node.run("kubectl exec deployment/unready -c app -- rm /tmp/unready")
        timeline.until(lambda: not any(map(timeline.of, deployments)))
        assert timeline.changes == {name: ["begin", "end"] for name in ("loop", "typo", "unready")}


@pytest.mark.timeout(1500)
def test_two_control_planes_post_a_crash_loop_at_its_start_and_at_its_end(tmp_path):
    with started(tmp_path) as node:
        node.apply(deployment("receiver", RECEIVER), "default")
        node.run("kubectl expose deployment receiver --port 8080")
        install(node, replicas=2, notifySecret="meshd-notify")
        # The control planes have started without the Secret.
        (tmp_path / "url").write_text(f"http://receiver.default.svc.cluster.local:8080{PATH}\n")
        node.run(blocks("../observe/notifications", "Set the webhook")[1])
        # The kubelet's pause grows to 80 seconds.
        for name, script in {"web": SERVER, "search": crashing_server(5)}.items():
            node.apply(deployment(name, script), "default")
            node.run(f"kubectl expose deployment {name} --port 8080")
        node.until("kubectl rollout status deployment")
        node.apply(deployment("visitor", SEARCH_VISITOR), "default")
        webhook = Webhook(node, f"{CONTROL} meshd", lambda name: f"kubectl exec deployment/{name} -c app --")
        webhook.start_crash_loop()
        # The sender's successor knows no calls from before the incident.
        deleted = node.run(f"kubectl -n meshd-system delete pod --field-selector status.podIP={webhook.senders[-1]}")
        assert "meshd-control" in deleted
        webhook.expect_end(timeout=700)
