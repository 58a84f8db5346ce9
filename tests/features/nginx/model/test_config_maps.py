"""The protections in the ConfigMap of ingress-nginx close the Ingresses of its class."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.unsupported import unenforced
from meshd.config.model.unsupported.parts import ACCEPT_UNENFORCED
from meshd.control.sources.kubernetes.cache import is_relevant_object
from meshd.features.nginx.model.config_maps import is_read_by_controller, protecting_keys
from tests.support.builders.documents import documents
from tests.support.builders.resources import mesh_config, resource
from tests.support.mesh.nginx import SETTING, ingress, serve

LABELS = {"app.kubernetes.io/name": "ingress-nginx"}
LOGIN = {"server-snippet": "auth_jwt on;"}
ACCEPTS = {ACCEPT_UNENFORCED: "true"}
CLOSED = {"MD0160 ConfigMap", "MD0160 Ingress"}
WARNED = {"Warning ConfigMap"}


def settings(data: Any, name: str = "ingress-nginx-controller", namespace: str = "ingress-nginx", **more: Any) -> str:
    return resource("ConfigMap", name, data, namespace=namespace, **more)


def controller(kind: str) -> str:
    return resource(kind, "controller", {}, namespace="edge", labels=LABELS)


def installed_in(namespace: str) -> str:
    annotations = {"meta.helm.sh/release-namespace": namespace}
    return resource("IngressClass", "nginx", {"controller": "k8s.io/ingress-nginx"}, annotations=annotations)


def test_the_keys_for_which_an_invalid_configmap_closes() -> None:
    lists = ["whitelist-source-range", "denylist-source-range", "block-cidrs", "block-user-agents", "block-referers"]
    data = {
        "global-auth-url": "http://login.test/check",
        "use-forwarded-headers": "true",
        **dict.fromkeys(lists, "10.0.0.0/8"),
        **dict.fromkeys(("http-snippet", "server-snippet", "location-snippet"), "deny all;"),
        "enable-modsecurity": "true",
        "plugins": "login",
        "bind-address": "10.0.0.1",
    }
    assert protecting_keys(data) == sorted(data)
    assert not protecting_keys({"enable-modsecurity": "false", "global-auth-url": "", "global-auth-method": "GET"})


ELSEWHERE = settings(LOGIN, namespace="edge")
CASES = {
    "usual name": (settings(LOGIN), CLOSED),
    "label": (settings(LOGIN, name="other", namespace="kube-system", labels=LABELS), CLOSED),
    "another ConfigMap": (settings(LOGIN, name="other"), set()),
    "tenant": (ELSEWHERE, WARNED),
    "pod of a tenant": (ELSEWHERE + controller("Pod"), WARNED),
    "deployment of a tenant": (ELSEWHERE + controller("Deployment"), WARNED),
    "release": (ELSEWHERE + installed_in("edge"), CLOSED),
    "release elsewhere": (ELSEWHERE + installed_in("ingress-nginx"), WARNED),
    "accepted": (settings(LOGIN, annotations=ACCEPTS), {"MD0161 ConfigMap"}),
    "other keys": (settings({"use-gzip": "true", "hsts": "false", "worker-processes": "2", "unknown": "1"}), set()),
    "keys without effect": (settings({"enable-opentelemetry": "true"}), WARNED),
    "ports": (settings({"22": "default/git:22"}, name="ingress-nginx-tcp", labels=LABELS), WARNED),
    "the chart's keys": (settings({"allow-snippet-annotations": "false"}), set()),
    "no keys": (settings(None), set()),
}


@pytest.mark.parametrize("case", CASES)
def test_findings(case: str) -> None:
    text, expected = CASES[case]
    found = [
        f"{'Warning' if each.level.value == 'Warning' else each.code} {each.resource.partition(' ')[0]}"
        for each in unenforced(AnalyzerContext(documents(SETTING + ingress() + text)))
    ]
    assert sorted(found) == sorted(expected)


@pytest.mark.parametrize(("namespace", "closed"), [("edge", True), ("ingress-nginx", False)])
def test_the_setting_names_the_trusted_namespaces(namespace: str, *, closed: bool) -> None:
    text = mesh_config("ingressNginx: {controllerNamespaces: [edge]}")
    found = unenforced(AnalyzerContext(documents(text + ingress() + settings(LOGIN, namespace=namespace))))
    assert any(each.resource.startswith("Ingress ") for each in found) == closed


def test_the_configmap_needs_the_setting() -> None:
    assert not [*unenforced(AnalyzerContext(documents(ingress() + settings(LOGIN))))]


def test_the_control_plane_keeps_the_configmap() -> None:
    listed = (
        {"name": "rke2-ingress-nginx-controller"},
        {"name": "a", "labels": LABELS},
        {"name": "a-headers"},
        {"name": "a"},
    )
    assert [is_relevant_object("ConfigMap", {"metadata": each, "data": LOGIN}) for each in listed] == [
        True,
        True,
        True,
        False,
    ]


@pytest.mark.slow
async def test_the_gateway_refuses_requests_until_the_loss_is_accepted(mesh) -> None:
    accepted = ingress(name="open", host="b.test").replace(
        '"annotations": {', f'"annotations": {{"{ACCEPT_UNENFORCED}": "true"'
    )
    gateway = await serve(mesh, ingress(), accepted, settings(LOGIN))
    assert [(await gateway.call(f"GET http://{each}.test/")).status for each in "ab"] == [403, 200]
    await mesh.apply(settings(LOGIN, annotations=ACCEPTS), ELSEWHERE)
    assert (await gateway.call("GET http://a.test/")).status == 200


@pytest.mark.slow
async def test_an_invalid_configmap_also_closes(mesh) -> None:
    mesh.put(SETTING + ingress() + settings({"enable-modsecurity": True, "hsts": ["no text"]}))
    mesh.service("web")
    assert (await mesh.gateway().call("GET http://a.test/")).status == 403


def test_the_config_maps_that_a_controller_reads_without_labels() -> None:
    assert [is_read_by_controller(each, {}) for each in ("tcp-services", "my-headers", "other")] == [True, True, False]
