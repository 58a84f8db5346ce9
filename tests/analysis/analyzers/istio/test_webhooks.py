"""Webhooks of injection and of a control plane elsewhere."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.webhooks import check_external_control_plane, check_injectors, selector_matches
from meshd.config.kinds.fields import freeze
from tests.support.builders.analyzers import service, sorted_findings, summaries

ISTIOD = service("istiod", "{port: 443}", namespace="istio-system")


def webhook(
    name: str,
    selectors: str = "",
    *,
    hook: str = "inject.istio.io",
    client: str = "service: {name: istiod, namespace: istio-system}",
    labels: str = "",
    kind: str = "MutatingWebhookConfiguration",
) -> str:
    return (
        f"apiVersion: admissionregistration.k8s.io/v1\nkind: {kind}\n"
        f"metadata: {{name: {name}, labels: {{{labels}}}}}\n"
        f"webhooks:\n- {{name: {hook}, clientConfig: {{{client}}}, {selectors}}}\n"
    )


LEGACY = "namespaceSelector: {matchLabels: {istio-injection: enabled}}"
CANARY = "namespaceSelector: {matchLabels: {istio.io/rev: canary}}"
NOT_LEGACY = (
    "namespaceSelector: {matchExpressions: [{key: istio.io/rev, operator: In, values: [canary]}, "
    "{key: istio-injection, operator: DoesNotExist}]}"
)


def test_one_injector_for_one_pod() -> None:
    assert summaries(check_injectors, ISTIOD, webhook("one", LEGACY), webhook("two", NOT_LEGACY)) == []


def test_two_injectors_for_one_pod() -> None:
    found = sorted_findings(check_injectors, ISTIOD, webhook("one", LEGACY), webhook("two", CANARY))
    assert [(each.code, each.resource) for each in found] == [
        ("IST0139", "MutatingWebhookConfiguration one"),
        ("IST0139", "MutatingWebhookConfiguration two"),
    ]
    assert "two/inject.istio.io" in found[0].message


def test_a_webhook_without_selectors_takes_everything() -> None:
    assert len(summaries(check_injectors, ISTIOD, webhook("one"), webhook("two", LEGACY))) == 2


def test_webhooks_of_others_are_nobodys_business() -> None:
    assert summaries(check_injectors, webhook("one", hook="a.example.com"), webhook("two", hook="b.example.com")) == []
    by_label = webhook("one", hook="a.example.com", labels="istio.io/rev: canary")
    assert summaries(check_injectors, by_label) == ["IST0139 MutatingWebhookConfiguration one 5"]


def test_the_service_behind() -> None:
    [finding] = sorted_findings(check_injectors, webhook("one"))
    assert "istio-system/istiod" in finding.message
    assert summaries(check_injectors, webhook("one", client="url: 'https://a.example.com'")) == []


@pytest.mark.parametrize(
    ("kind", "name", "expected"),
    [
        ("ValidatingWebhookConfiguration", "istiod-default-validator", 1),
        ("ValidatingWebhookConfiguration", "istio-validator-external-istiod", 1),
        ("ValidatingWebhookConfiguration", "gatekeeper", 0),
        ("MutatingWebhookConfiguration", "istio-sidecar-injector-external-istiod", 1),
        ("MutatingWebhookConfiguration", "cert-manager", 0),
    ],
)
def test_whose_address_is_looked_at(kind: str, name: str, expected: int) -> None:
    assert len(summaries(check_external_control_plane, webhook(name, kind=kind, client=""))) == expected


@pytest.mark.parametrize(
    ("client", "code"),
    [
        ("", "IST0163"),
        ("service: {name: istiod, namespace: istio-system}", None),
        ("url: 'https://istiod.example.com:15017/inject'", None),
        ("url: 'https://10.0.0.1:15017/inject'", "IST0164"),
        ("url: 'https://[::1]:15017/inject'", "IST0164"),
        ("url: 'https://istiod:15017/inject'", None),
        ("url: 'https://[::1/inject'", "IST0163"),
        ("url: 'https://istiod:port/inject'", "IST0163"),
        ("url: 'istiod.example.com/inject'", None),
        ("url: ''", None),
    ],
)
def test_addresses(client: str, code: str | None) -> None:
    source = webhook("istio-sidecar-injector", client=client)
    assert [each.code for each in sorted_findings(check_external_control_plane, source)] == ([code] if code else [])


LABELS = {"a": "b", "c": ""}


@pytest.mark.parametrize(
    ("selector", "expected"),
    [
        (None, True),
        ({}, True),
        ({"matchLabels": {"a": "b"}}, True),
        ({"matchLabels": {"a": "x"}}, False),
        ({"matchLabels": {"a": "b", "x": "y"}}, False),
        ({"matchLabels": "nonsense"}, False),
        ({"matchExpressions": [{"key": "a", "operator": "In", "values": ["x", "b"]}]}, True),
        ({"matchExpressions": [{"key": "x", "operator": "In", "values": ["x"]}]}, False),
        ({"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["b"]}]}, False),
        ({"matchExpressions": [{"key": "x", "operator": "NotIn", "values": ["b"]}]}, True),
        ({"matchExpressions": [{"key": "c", "operator": "Exists"}]}, True),
        ({"matchExpressions": [{"key": "c", "operator": "DoesNotExist"}]}, False),
        ({"matchExpressions": [{"key": "x", "operator": "DoesNotExist"}]}, True),
        ({"matchExpressions": [{"key": "x", "operator": "Magic"}]}, False),
        ({"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "x", "operator": "Exists"}]}, False),
    ],
)
def test_selectors(selector: object, expected: bool) -> None:
    assert selector_matches(freeze(selector), LABELS) is expected
