"""A mesh on plain machines calls the pods of a real API server's cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.servers.kubernetes import Cluster, control_account, kubernetes, needs_kubernetes
from tests.support.system.http import application, source_states, text_or_status
from tests.support.system.namespaces import alone_with
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, finished, running, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_kubernetes]

PLAIN, MESHED = "10.77.3.1", "10.77.3.2"
STORE = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: door}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: ["*"]
  gateways: [door]
  http: [{route: [{destination: {host: web}}]}]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default}
spec: {mtls: {mode: STRICT}}
"""


def test_pods_are_called_with_and_without_a_sidecar(tmp_path: Path) -> None:
    (tmp_path / "kubernetes").mkdir()
    (tmp_path / "mesh").mkdir()
    (tmp_path / "mesh" / "mesh.yaml").write_text(STORE)
    with (
        alone_with(PLAIN, MESHED),
        # Without a way to elsewhere it does not know what to call itself.
        kubernetes(tmp_path / "kubernetes", f"--advertise-address={PLAIN}") as cluster,
        application(PLAIN, 9080, "plain"),
        application("127.0.0.1", 9080, "meshed"),
    ):
        registry = f"kubernetes://{control_account(cluster)}"
        port = free_port()
        console = f"http://127.0.0.1:{port}"
        where = ("--listen", "127.0.0.1:0", "--console", f"127.0.0.1:{port}", "--state", "state")
        with running(tmp_path, "control", "--store", "mesh", "--registry", registry, *where) as control:
            control.wait_for("INFO serving")
            until(lambda: text_or_status(f"{console}/ready").startswith("ready"))
            with running(tmp_path, "gateway", "--port", "80=127.0.0.1:0", *QUIET) as gateway:
                url = "http://" + gateway.wait_for(r"0\.0\.0\.0_80=(\S+)")[1]
                _call_pods(tmp_path, cluster, url)
                cluster.process.kill()
                until(lambda: source_states(console)[registry]["state"] == "failing")
                assert text_or_status(url) == "plain"
                cluster.process.start()
                until(lambda: _lists(cluster))
                until(lambda: text_or_status(url).startswith("status 503"))
            assert source_states(console)[registry]["problem"] == ""
        assert "Traceback" not in control.text


def _call_pods(home: Path, cluster: Cluster, url: str) -> None:
    """One with a sidecar, which takes nothing but mutual TLS, and one without."""
    spec = {"selector": {"app": "web"}, "ports": [{"name": "http", "port": 80, "targetPort": 9080}]}
    cluster.create("/api/v1/namespaces/default/services", "web", spec=spec)
    # Its sidecar stands where the application's port is seen from outside, as capture would have it.
    sidecar = ("sidecar", "--upstream", ":9080", "--inbound", f"{MESHED}:9080", "--outbound", "127.0.0.1:0")
    with running(home, *sidecar, "--service-account", "web", "--label", "app=web", *QUIET) as beside:
        beside.wait_for("ready")
        tls = {"security.istio.io/tlsMode": "istio"}
        cluster.run_pod("meshed", MESHED, node="worker", account="web", app="web", **tls)
        cluster.list_endpoints("web", 9080, meshed=MESHED)
        until(lambda: text_or_status(url) == "meshed")
        code, said = finished(home, "proxy-config", "endpoints", "istio-ingressgateway", "-o", "json")
        assert (code, said.count(MESHED)) == (0, 1), said
    cluster.run_pod("plain", PLAIN, node="worker", app="web")
    cluster.list_endpoints("web", 9080, plain=PLAIN)
    until(lambda: text_or_status(url) == "plain")


def _lists(cluster: Cluster) -> bool:
    """Whether a change can be made again: from now on nobody serves."""
    try:
        cluster.list_endpoints("web", 9080)
    except OSError:
        return False
    return True
