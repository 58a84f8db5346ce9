"""The clusters of Ingresses for ingress-nginx."""

from __future__ import annotations

from meshd.protocol.snapshot.cluster import Balancing, Discovery
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.resources import resource
from tests.support.mesh.nginx import SETTING, ingress

SERVICE = resource("Service", "web", "{ports: [{name: http, port: 9080}], %s}")


def clusters(spec: str, *ingresses: str) -> list:
    snapshot = compiled(SETTING + SERVICE % spec + "".join(ingresses), GATEWAY)
    return [each for each in snapshot.clusters if "|nginx" in each.name]


def test_the_settings_of_one_ingress_do_not_affect_another() -> None:
    annotations = {"proxy-connect-timeout": "30", "load-balance": "ewma", "backend-protocol": "GRPC"}
    found = clusters("selector: {app: web}", ingress(), ingress(annotations, "/b", name="b"))
    assert sorted((each.limits.connect_timeout, each.balancing, each.http2) for each in found) == [
        (5.0, Balancing.ROUND_ROBIN, False),
        (30.0, Balancing.LEAST_REQUEST, True),
    ]


def test_external_names_and_headless_services() -> None:
    [external] = clusters("type: ExternalName, externalName: b.test", ingress())
    assert (external.discovery, external.service) == (Discovery.DNS, "b.test")
    [headless] = clusters("clusterIP: None, selector: {app: web}", ingress())
    assert headless.discovery is Discovery.ENDPOINTS


def test_an_external_login_service_needs_a_valid_certificate() -> None:
    found = clusters("selector: {app: web}", ingress({"auth-url": "https://login.test/check"}))
    [login] = [each for each in found if each.service == "login.test"]
    assert (login.discovery, login.port) == (Discovery.DNS, 443)
    assert (login.tls.sni, login.tls.insecure_skip_verify) == ("login.test", False)
