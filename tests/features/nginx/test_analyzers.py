"""Annotations without effect, and address lists that trust the client."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.features.nginx.analyzers import (
    annotations_without_effect,
    lists_that_trust_clients,
)
from tests.support.builders.documents import documents
from tests.support.builders.resources import ingress_policy, mesh_config
from tests.support.mesh.nginx import SETTING, config_map, ingress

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


def unused(*ingresses: str) -> list[str]:
    findings = annotations_without_effect(AnalyzerContext(documents(SETTING + "".join(ingresses))))
    return [f"{each.level.value} {each.message.split()[0].partition('/')[2]}" for each in findings]


CANARY = {"canary": "true", "canary-weight": "10"}


@pytest.mark.parametrize(
    ("annotations", "expected"),
    [
        (OFFICE, []),
        ({"whitelist-source-ranges": "192.0.2.0/24"}, ["Warning whitelist-source-ranges"]),
        ({"ip-whitelist": "192.0.2.0/24"}, ["Warning ip-whitelist"]),
        ({"atuh-url": "http://a.test"}, ["Warning atuh-url"]),
        ({"rate-limit": "10"}, ["Warning rate-limit"]),
        ({"allowlist-source-range": ""}, ["Warning allowlist-source-range"]),
        ({"auth-secret": "users"}, ["Warning auth-secret"]),
        ({"auth-signin": "https://a.test"}, ["Warning auth-signin"]),
        ({"auth-tls-verify-client": "on"}, ["Warning auth-tls-verify-client"]),
        ({"auth-tls-verify-client": "off"}, ["Info auth-tls-verify-client"]),
        ({"enable-owasp-core-rules": "true"}, ["Warning enable-owasp-core-rules"]),
        ({**OFFICE, "whitelist-source-range": "192.0.2.1"}, ["Warning whitelist-source-range"]),
        ({"proxy-body-sise": "1m"}, ["Info proxy-body-sise"]),
        ({"cors-allowed-origins": "*"}, ["Info cors-allowed-origins"]),
        ({"proxy-buffering": "on"}, ["Info proxy-buffering"]),
        ({"canary": "false", "canary-weight": "10"}, ["Info canary-weight"]),
    ],
)
def test_an_annotation_without_effect(annotations, expected) -> None:
    assert unused(ingress(annotations)) == expected


@pytest.mark.parametrize(("main", "level"), [({}, "Warning"), (OFFICE, "Info")])
def test_a_canary_has_only_the_protection_of_its_main_ingress(main, level) -> None:
    assert unused(ingress(main), ingress({**CANARY, **OFFICE}, name="canary")) == [f"{level} allowlist-source-range"]


@pytest.mark.parametrize(("secret", "expected"), [("first", []), ("second", ["Warning auth-tls-secret"])])
def test_a_host_has_the_annotation_of_its_oldest_ingress(secret, expected) -> None:
    older = ingress({"auth-tls-secret": "default/first"}, name="a")
    assert unused(older, ingress({"auth-tls-secret": f"default/{secret}"}, "/b", name="b")) == expected


def test_the_annotations_for_another_controller_are_not_judged() -> None:
    assert unused(ingress({"auth-secret": "users"}, ingressClassName="other")) == []
