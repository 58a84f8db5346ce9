"""Chromium browses a Vite application while its Deployment is updated, also through Envoy."""

from __future__ import annotations

from datetime import datetime

import pytest

from meshd import __version__
from tests.kubernetes.shop import SHOP, SYSTEM, gateway_url
from tests.kubernetes.workloads import CONTROL, template, workload
from tests.support.builders.resources import resource
from tests.support.servers import node
from tests.support.sites.builds import SERVERS, VERSIONS, build_site
from tests.support.sites.releases import release_all

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(2400)]


def deployment(directory, version):
    """The pods listen at the port of the Service in ``SHOP``."""
    web = {
        "name": "web",
        "image": node.IMAGE,
        "command": ["python", *SERVERS["vite"].format(port=8080, directory=f"/site/{version}").split()],
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 2, "timeoutSeconds": 10},
        "volumeMounts": [{"name": "site", "mountPath": "/site"}],
    }
    volumes = [{"name": "site", "hostPath": {"path": str(directory)}}]
    return workload(
        "Deployment",
        "reviews",
        template({"app": "reviews", "version": version}, web, volumes=volumes),
        selector={"matchLabels": {"app": "reviews"}},
    )


def last_stop(cluster):
    """When a ReplicaSet has last deleted a pod."""
    events = "kubectl -n shop get events --field-selector reason=SuccessfulDelete"
    times = cluster.run(events + " -o jsonpath='{.items[*].lastTimestamp}'")
    return datetime.fromisoformat(max(times.split())).timestamp()


@pytest.mark.skipif(bool(node.REASON), reason=node.REASON)
@pytest.mark.parametrize("envoy", ["false", "true"])
def test_a_site_on_a_node(tmp_path, envoy):
    build_site("vite", tmp_path / "site")
    for version in VERSIONS:
        (tmp_path / f"{version}.json").write_text(deployment(tmp_path / "site", version))
    values = f"image={node.IMAGE},envoyImage=docker.io/library/envoy:local,gateway.envoy={envoy}"
    values += ",control.replicas=1,gateway.replicas=1"
    with node.started(tmp_path) as cluster:
        cluster.run(node.blocks("install", "2. Install the mesh")[0])
        cluster.until(
            f"helm upgrade --install meshd meshd-chart-{__version__}.tgz --namespace meshd-system --set {values}"
        )
        cluster.run("kubectl create namespace shop; kubectl label namespace shop istio-injection=enabled")
        # The pods mount the site from the node.
        cluster.run("kubectl label namespace shop pod-security.kubernetes.io/enforce=privileged")
        cluster.until(f"{SYSTEM} rollout status deployment")
        cluster.apply(f"{SHOP}---\n{resource('Rollout', 'reviews', '{stepDuration: 10s}', namespace='shop')}")
        cluster.run("kubectl -n shop apply -f v1.json")
        url = gateway_url(cluster)
        cluster.until(f"curl --silent {url}", "<title>v1")
        status = f"{CONTROL} meshd rollout status reviews --namespace shop"
        update = "kubectl -n shop rollout status deployment/reviews"
        wait = f"if [ $TAG = bad ]; then {status} --wait --version bad; else {update}; {status}; fi"
        release_all(cluster, url, f"kubectl -n shop apply -f $TAG.json; {wait}", lambda: last_stop(cluster))
