"""A control plane whose store is a real Kubernetes API server."""

from __future__ import annotations

import json
from pathlib import Path
from urllib.error import HTTPError

import pytest
import yaml

from tests.support.builders.resources import HTTP_GATEWAY, direct_response
from tests.support.servers.kubernetes import MANIFESTS, SERVICES, Cluster, apply_file, control_account, needs_kubernetes
from tests.support.system.http import ready_console, source_states, text_or_status
from tests.support.system.programs import QUIET, finished, running, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_kubernetes]

ISTIO = "/apis/networking.istio.io/v1/namespaces/default"


@pytest.mark.undisturbed(reason="it changes its cluster until the end; test_restarts_real.py has such restarts")
def test_what_is_applied_to_a_cluster_is_live(cluster: Cluster, tmp_path: Path) -> None:
    cluster.define_kinds("istio.io", "meshd.dev")
    store = f"kubernetes://{control_account(cluster)}"
    with running_control(tmp_path, "--store", store) as control:
        console = ready_console(control)
        with running(tmp_path, "gateway", "--port", "80=127.0.0.1:0", *QUIET) as gateway:
            until(lambda: cluster.apply(yaml.safe_load(HTTP_GATEWAY)), ignoring=HTTPError)
            url = "http://" + gateway.wait_for(r"0\.0\.0\.0_80=(\S+)")[1]
            assert source_states(console)["kubernetes"]["problem"] == "", "it may see all that it looks for"
            _live(cluster, url)
            _services(cluster, tmp_path)
            _operators(cluster, tmp_path, url)
            cluster.process.kill()
            until(lambda: source_states(console)["kubernetes"]["state"] == "failing")
            assert text_or_status(url) == "second"
            cluster.process.start()
            # It serves Istio's kinds later than its own.
            until(lambda: cluster.ask("GET", f"{ISTIO}/virtualservices"), ignoring=OSError)
            cluster.ask("DELETE", f"{ISTIO}/virtualservices/answer")
            until(lambda: text_or_status(url) == "status 404")
            assert source_states(console)["kubernetes"]["state"] == "working"
        assert control.stop() == 0


def _live(cluster: Cluster, url: str) -> None:
    """An object, and its change, reach the proxy."""
    made = cluster.ask("POST", f"{ISTIO}/virtualservices", direct_response("first"))
    until(lambda: text_or_status(url) == "first")
    changed = direct_response("second")
    changed["metadata"]["resourceVersion"] = made["metadata"]["resourceVersion"]
    cluster.ask("PUT", f"{ISTIO}/virtualservices/answer", changed)
    until(lambda: text_or_status(url) == "second")


def _operators(cluster: Cluster, home: Path, url: str) -> None:
    """They change the cluster as they do a directory, once the control plane may."""
    code, text = finished(home, "get", "vs", "answer", "-o", "yaml")
    assert (code, yaml.safe_load(text)["spec"]) == (0, direct_response("second")["spec"])
    assert "VirtualService default/answer" in finished(home, "history", "-o", "json")[1]
    (home / "route.yaml").write_text(json.dumps(direct_response("third")))
    (home / "present.yaml").write_text(json.dumps(direct_response("second")))
    assert finished(home, "wait", "-f", "present.yaml")[0] == 0
    code, text = finished(home, "wait", "-f", "route.yaml", "--timeout", "1")
    assert (code, "does not have VirtualService default/answer as in your files" in text) == (1, True), text
    code, text = finished(home, "diff", "-f", "route.yaml")
    assert (code, "+        string: third" in text, "MD0132" in text) == (1, True, True), text
    code, text = finished(home, "apply", "-f", "route.yaml")
    assert (code, "has no permission to patch virtualservices" in text) == (1, True), text
    apply_file(cluster, MANIFESTS.parents[1] / "deploy" / "editing.yaml")
    code, text = finished(home, "apply", "-f", "route.yaml")
    # A program has written it before: the one that runs this test.
    assert (code, "Python-urllib also writes this field, with another value" in text) == (1, True), text
    code, text = finished(home, "apply", "-f", "route.yaml", "--force", "--wait")
    assert (code, text_or_status(url)) == (0, "third"), text
    code, text = finished(home, "rollback", "--wait")
    assert (code, text_or_status(url)) == (0, "second"), text
    newest, change, *_ = json.loads(finished(home, "history", "-o", "json")[1])
    assert (newest["how"][:8], change["by"], change["how"]) == ("rollback", "owner", "apply")


def _services(cluster: Cluster, home: Path) -> None:
    """A Service is one of the mesh from then on, and until it is deleted."""

    def known() -> bool:
        return "shop.default.svc.cluster.local" in finished(home, "explain", "http://shop:8080/")[1]

    assert not known()
    cluster.create(SERVICES, "shop", spec={"ports": [{"name": "http", "port": 8080}]})
    until(known)
    service = "{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {ports: [{name: http, port: 8080}]}}"
    (home / "service.yaml").write_text(service)
    code, text = finished(home, "wait", "-f", "service.yaml", "--timeout", "5")
    assert code == 0, text
    cluster.ask("DELETE", f"{SERVICES}/shop")
    until(lambda: not known())
