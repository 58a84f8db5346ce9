"""A mesh on plain machines calls the pods of a real API server's cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.builders.resources import HTTP_GATEWAY, peer_authentication, route_to
from tests.support.servers.kubernetes import Cluster, control_account, kubernetes, needs_kubernetes
from tests.support.system.http import application, ready_console, source_states, text_or_status
from tests.support.system.namespaces import alone_with
from tests.support.system.programs import QUIET, finished, running, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_kubernetes]

PLAIN, MESHED = "10.77.3.1", "10.77.3.2"
STORE = HTTP_GATEWAY + route_to("web", "*", "web", gateway="door") + peer_authentication("{mtls: {mode: STRICT}}")


@pytest.mark.undisturbed(reason="it changes its cluster until the end; test_restarts_real.py has such restarts")
@pytest.mark.long
def test_pods_are_called_with_and_without_a_sidecar(tmp_path: Path) -> None:
    with (
        alone_with(PLAIN, MESHED),
        # Without a way to elsewhere it does not know what to call itself.
        kubernetes(tmp_path / "kubernetes", f"--advertise-address={PLAIN}") as cluster,
        application(PLAIN, 9080, "plain"),
        application("127.0.0.1", 9080, "meshed"),
    ):
        registry = f"kubernetes://{control_account(cluster)}"
        with running_control(tmp_path, "--registry", registry, config=STORE) as control:
            console = ready_console(control)
            with running(tmp_path, "gateway", "--port", "80=127.0.0.1:0", *QUIET) as gateway:
                url = "http://" + gateway.wait_for(r"0\.0\.0\.0_80=(\S+)")[1]
                _call_pods(tmp_path, cluster, url)
                cluster.process.kill()
                until(lambda: source_states(console)[registry]["state"] == "failing")
                assert text_or_status(url) == "plain"
                cluster.process.start()
                until(lambda: cluster.list_endpoints("web", 9080) is None, ignoring=OSError)
                until(lambda: text_or_status(url).startswith("status 503"))
            assert source_states(console)[registry]["problem"] == ""


def _call_pods(home: Path, cluster: Cluster, url: str) -> None:
    """One with a sidecar, which takes nothing but mutual TLS, and one without."""
    spec = {"selector": {"app": "web"}, "ports": [{"name": "http", "port": 80, "targetPort": 9080}]}
    cluster.create("/api/v1/namespaces/default/services", "web", spec=spec)
    # Its sidecar stands where the application's port is seen from outside, as capture would have it.
    sidecar = ("sidecar", "--upstream", ":9080", "--inbound", f"{MESHED}:9080", "--outbound", "127.0.0.1:0")
    with running(home, *sidecar, "--service-account", "web", "--label", "app=web", *QUIET) as beside:
        beside.wait_for("INFO ready")
        tls = {"security.istio.io/tlsMode": "istio"}
        cluster.run_pod("meshed", MESHED, node="worker", account="web", app="web", **tls)
        cluster.list_endpoints("web", 9080, meshed=MESHED)
        until(lambda: text_or_status(url) == "meshed")
        code, said = finished(home, "proxy-config", "endpoints", "istio-ingressgateway", "-o", "json")
        assert (code, said.count(MESHED)) == (0, 1), said
    cluster.run_pod("plain", PLAIN, node="worker", app="web")
    cluster.list_endpoints("web", 9080, plain=PLAIN)
    until(lambda: text_or_status(url) == "plain")
