"""A chart with a frontend, an API, a worker and a migration hook, with the defaults of Rollouts and of Helm."""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.kubernetes.fleet import VISITOR, install_mesh
from tests.support.servers.node import REASON, started

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

SERVER = r"""
cd /tmp; mkdir cgi-bin; touch ready
cat >cgi-bin/order <<'END'
#!/bin/sh
status=200
case ",$ROUTES," in *",${PATH_INFO:-/},"*) ;; *) status=404 ;; esac
[ -z "$CALLS" ] || timeout 5 wget -qO- "http://$API_SERVICE_HOST/cgi-bin/order$CALLS" >/dev/null 2>&1 || status=500
printf 'HTTP/1.0 %s Done\r\n\r\n%s' "${STATUS:-$status}" "$TAG"
END
chmod +x cgi-bin/order; trap exit TERM; httpd -f -p 8080 & wait
"""
SITE = """
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: web},
 spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: [shop.test]}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: web},
 spec: {hosts: [shop.test], gateways: [web], http: [{route: [{destination: {host: web}}]}]}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: migrate, annotations: {helm.sh/hook: pre-upgrade}},
 spec: {template: {metadata: {labels: {app: api}},
  spec: {restartPolicy: Never, containers: [{name: migrate, image: "busybox:local", command: ["true"]}]}}}}
"""


def manifest(kind, name, spec):
    version = {"Deployment": "apps/v1", "Service": "v1", "Rollout": "meshd.dev/v1"}[kind]
    return json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})


def deployment(name, app, container, replicas=1):
    env = [{"name": "TAG", "value": f"{{{{ .Values.{name} }}}}"}]
    env += [{"name": key, "value": f"{{{{ .Values.{name}{key} }}}}"} for key in ("ROUTES", "CALLS", "STATUS")]
    labels = {"app": app, "component": name}
    metadata = {"labels": labels, "annotations": {"sidecar.istio.io/proxyCPU": "30m"}}
    pod = {
        "metadata": metadata,
        "spec": {"containers": [{"name": name, "image": "busybox:local", "env": env} | container]},
    }
    return manifest("Deployment", name, {"replicas": replicas, "selector": {"matchLabels": labels}, "template": pod})


def templates():
    server = {
        "command": ["sh", "-c", SERVER],
        "ports": [{"name": "http", "containerPort": 8080}],
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}, "periodSeconds": 3, "timeoutSeconds": 10},
        "lifecycle": {"preStop": {"sleep": {"seconds": 5}}},
    }
    yield SITE
    # As in many charts, the selector of the API's Service also matches the worker and the migration.
    yield deployment("worker", "api", {"command": ["sh", "-c", "trap exit TERM; sleep 1d & wait"]})
    for name, replicas in (("web", 1), ("api", 2)):
        yield deployment(name, name, server, replicas)
        yield manifest(
            "Service", name, {"selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]}
        )
        # A busy machine delays one pod more than another.
        yield manifest("Rollout", name, {"maxLatencyFactor": 1000})


class Shop:
    def __init__(self, node):
        self.node, self.log = node, node.directory / "calls"
        self.values = dict.fromkeys(("web", "api", "worker"), "v1") | {
            "webROUTES": "/",
            "webCALLS": "/old",
            "apiROUTES": "/old",
        }

    def upgrade(self, flags="", **values):
        """Return whether Helm has succeeded."""
        self.values |= values
        (self.node.directory / "shop/values.yaml").write_text(json.dumps(self.values))
        began = time.monotonic()
        done = self.node.attempt(f"helm upgrade --install shop ./shop -n shop --wait {flags}", timeout=900)
        print(values, f"{time.monotonic() - began:.0f} s", done.stderr, self.status())  # noqa: T201 - for `pytest -s`
        return done.returncode == 0

    def status(self):
        return self.node.run("kubectl -n shop get rollouts.meshd.dev -o wide; kubectl -n shop get pods")

    def failures(self):
        return [call for call in self.log.read_text().splitlines() if not call.startswith("200 ")]


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with started(tmp_path_factory.mktemp("node")) as node, ThreadPoolExecutor(2) as pool:
        install_mesh(node)
        node.run(
            "mkdir -p shop/templates; kubectl create namespace shop; kubectl label ns shop istio-injection=enabled"
        )
        node.run("cat >shop/Chart.yaml", "{apiVersion: v2, name: shop, version: 1.0.0}")
        node.run("cat >shop/templates/all.yaml", "\n---\n".join(templates()))
        shop = Shop(node)
        assert shop.upgrade()
        gateway = node.get("service meshd-gateway -n meshd-system")["spec"]["clusterIP"]
        node.until(f"curl -sf -H 'Host: shop.test' http://{gateway}/cgi-bin/order")
        shop.log.write_text("")
        for _ in range(2):
            pool.submit(node.attempt, f"{sys.executable} {VISITOR} {gateway} shop.test {shop.log}", timeout=1800)
        try:
            yield shop
        finally:
            shop.log.unlink()


def test_a_good_upgrade_needs_only_wait(shop):
    assert shop.upgrade(web="v2", api="v2", worker="v2"), shop.status()
    assert not shop.failures()


def test_a_bad_api_is_kept_out(shop):
    assert not shop.upgrade("--timeout 2m", api="v3", worker="v3", apiSTATUS="500")
    shop.node.run("kubectl -n shop wait rollouts.meshd.dev/api --for=condition=Failed --timeout=20s")
    shop.node.run("kubectl -n shop rollout status deployment/worker --timeout=20s")
    assert len(shop.failures()) <= 30
    assert shop.upgrade(api="v2", worker="v2", apiSTATUS="")


def test_a_frontend_that_needs_the_new_api_only_takes_longer(shop):
    assert shop.upgrade("--timeout 10m", web="v4", api="v4", webCALLS="/new", apiROUTES="/old,/new"), shop.status()
    assert "one more try" in shop.node.run("kubectl -n shop get events --field-selector involvedObject.name=web")
