"""Ingresses of a class that does not exist, or with other problems."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.ingress import lists_that_trust_clients, missing_classes
from tests.support.builders.documents import documents
from tests.support.builders.resources import ingress_policy, mesh_config, resource
from tests.support.mesh.nginx import config_map, ingress

CLASS = resource("IngressClass", "mesh", "{controller: istio.io/ingress-controller}")
INGRESS = resource("Ingress", "shop", "{%s}", annotations="{%s}")


@pytest.mark.parametrize(
    ("before", "annotations", "spec", "found"),
    [
        (CLASS, "", "ingressClassName: mash", "Warning: use mesh"),
        ("", "", "ingressClassName: mash", "Info: create it with the controller istio.io/ingress-controller"),
        (CLASS, "", "ingressClassName: mesh", ""),
        (CLASS, "kubernetes.io/ingress.class: nginx", "ingressClassName: mash", ""),
        (CLASS, "", "", ""),
        ("", "", "ingressClassName: nginx", "Info: set ingressNginx: {className: nginx} in MeshConfig"),
    ],
)
def test_a_class_that_does_not_exist(before: str, annotations: str, spec: str, found: str) -> None:
    findings = [*missing_classes(AnalyzerContext(documents(before + INGRESS % (annotations, spec))))]
    assert [f"{each.level.value}: {each.message.rpartition('should, ')[2]}" for each in findings] == (
        [found] if found else []
    )


OFFICE = {"allowlist-source-range": "192.0.2.0/24"}
FORWARDED = {"use-forwarded-headers": "true", "allow-snippet-annotations": "true", "annotations-risk-level": "Critical"}


@pytest.mark.parametrize(
    ("annotations", "keys", "hops", "count"),
    [
        (OFFICE, FORWARDED, 0, 1),
        ({"denylist-source-range": "192.0.2.1"}, {"enable-real-ip": "true"}, 0, 1),
        ({"configuration-snippet": "allow 192.0.2.1; deny all;"}, FORWARDED, 0, 1),
        ({"configuration-snippet": "deny all;"}, FORWARDED, 0, 0),
        ({}, FORWARDED, 0, 0),
        (OFFICE, {}, 0, 0),
        (OFFICE, FORWARDED, 1, 0),
        (OFFICE, {**FORWARDED, "proxy-real-ip-cidr": "10.0.0.0/8"}, 0, 0),
        (OFFICE, {**FORWARDED, "use-proxy-protocol": "true"}, 0, 0),
    ],
)
def test_an_address_list_that_trusts_the_client(annotations, keys, hops, count) -> None:
    settings = mesh_config(f"{{ingressNginx: {{}}, defaultConfig: {{gatewayTopology: {{numTrustedProxies: {hops}}}}}}}")
    context = AnalyzerContext(documents(settings + config_map(keys) + ingress(annotations)))
    assert [each.code for each in lists_that_trust_clients(context)] == ["MD0252"] * count


@pytest.mark.parametrize(
    ("kind", "fields", "count"),
    [
        ("AccessList", "entries: [192.0.2.1]", 1),
        ("AccessList", "by: source.ip, entries: [192.0.2.1]", 0),
        ("AuthorizationPolicy", "rules: [{from: [{source: {remoteIpBlocks: [192.0.2.1]}}]}]", 1),
        ("AuthorizationPolicy", "rules: [{from: [{source: {ipBlocks: [192.0.2.1]}}]}]", 0),
    ],
)
def test_a_policy_that_trusts_the_client(kind, fields, count) -> None:
    text = mesh_config("ingressNginx: {}") + ingress() + ingress_policy(kind, "p", fields)
    for keys, expected in ((FORWARDED, count), ({**FORWARDED, "proxy-real-ip-cidr": "10.0.0.0/8"}, 0)):
        assert len([*lists_that_trust_clients(AnalyzerContext(documents(text + config_map(keys))))]) == expected
