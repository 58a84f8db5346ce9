"""With transparent capture, a sidecar's Envoy changes a route and its policy together under steady requests."""

from __future__ import annotations

import json
import random
from collections import Counter

import pytest

from tests.kubernetes.fleet import install_mesh
from tests.kubernetes.workloads import APPLICATION, CONTROL, server, template, workload
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import TYPES, envoy_filter
from tests.support.builders.resources import app_service
from tests.support.servers.node import REASON, started

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

CHANGES = 200
WITH_ENVOY = {"meshd.dev/envoy": "true"}
CLIENT = "kubectl -n shop exec client -c web --"
LOCAL = "inbound|8080||"


def change(rng, serial):
    """One resource, because Kubernetes publishes two separately. Its filter denies the path of the protected server."""
    protected, other = rng.sample(["/admin", "/vault"], 2)

    def route(prefix, **action):
        return patch("HTTP_ROUTE", "INSERT_FIRST", {"match": {"prefix": prefix}, **action}, "SIDECAR_INBOUND")

    to_secret = {"cluster": "outbound|80||secret.shop.svc.cluster.local", "prefix_rewrite": f"/v{serial}"}
    otherwise = rng.choice([{"direct_response": {"status": 404}}, {"route": {"cluster": LOCAL}}])
    rule = {"permissions": [{"url_path": {"path": {"prefix": protected}}}], "principals": [{"any": True}]}
    denial = {"@type": f"{TYPES}.http.rbac.v3.RBAC", "rules": {"action": "DENY", "policies": {"closed": rule}}}
    patches = [
        route(protected, route=to_secret),
        route(other, **otherwise),
        patch("HTTP_FILTER", "INSERT_FIRST", {"name": "closed", "typed_config": denial}, "SIDECAR_INBOUND"),
    ]
    is_rejected = 0 < serial < CHANGES and rng.random() < 0.1
    if is_rejected:
        patches.append(route("/rejected", direct_response={"status": 200}, misspelt=serial))
    return envoy_filter(*patches, app="edge"), is_rejected


def test_no_forbidden_request_passes(tmp_path):
    rng = random.Random(1)
    with started(tmp_path) as node:
        install_mesh(node, "envoyImage=docker.io/library/envoy:local")
        node.run("kubectl create namespace shop; kubectl label namespace shop istio-injection=enabled")
        node.run(f"kubectl -n shop create configmap application --from-file={APPLICATION}")
        for name, mode in (("edge", WITH_ENVOY), ("secret", {})):
            node.apply(app_service(name, "{name: http, port: 80, targetPort: 8080}"))
            node.apply(workload("Pod", name, template({"app": name}, server(name), annotations=mode)))
        node.apply(workload("Pod", "client", template({"app": "client"}, server(), annotations=WITH_ENVOY)))
        node.until("kubectl -n shop wait --for=condition=Ready pod --all")
        node.apply(change(rng, 0)[0])
        node.until(f"{CONTROL} meshd wait")
        rejections = 0
        for serial in range(1, CHANGES + 1):
            text, is_rejected = change(rng, serial)
            (tmp_path / f"change-{serial:03}.json").write_text(text.removesuffix("\n---\n"))
            rejections += is_rejected
        urls = "http://edge/admin http://edge/vault http://edge/other"
        # The kubelet rotates the log after 10 MiB, and a later `kubectl logs` has only the last part.
        script = f"""
            kubectl -n shop logs --follow edge -c istio-proxy >edge.log 2>&1 &
            follower=$!
            {CLIENT} python /application/application.py count {urls} >counts.json &
            counter=$!
            for file in change-*.json; do kubectl -n shop apply -f $file >/dev/null; sleep 0.7; done
            {CONTROL} meshd wait
            {CLIENT} python -c 'open("/dev/shm/stop", "w")'
            wait $counter
            kill $follower || true
        """
        done = node.attempt(script, timeout=1200)
        assert done.returncode == 0, done.stdout + done.stderr
    log = (tmp_path / "edge.log").read_text(errors="replace")
    counts = {url: Counter(answers) for url, answers in json.loads((tmp_path / "counts.json").read_text()).items()}
    print(f"{log.count('configuration applied')} changes, {rejections} rejections: {counts}")  # noqa: T201
    assert log.count("configuration applied") > 0.9 * CHANGES
    assert "Envoy rejects the new routes" in log
    assert (counts["http://edge/admin"] + counts["http://edge/vault"]).keys() == {"403", "404", "edge"}
    # While the resource is rejected, its filter is missing, so the whole port refuses requests.
    assert counts["http://edge/other"].keys() <= {"edge", "403"}
