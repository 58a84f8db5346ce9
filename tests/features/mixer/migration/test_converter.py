"""What comes out of a conversion does what went in: the same requests, before and after."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
import yaml

from meshd.config.kinds.problems import Level
from meshd.config.validation.registry import validate
from meshd.config.yaml.loader import Loader
from meshd.features.mixer.migration.converter import Text, convert
from meshd.features.mixer.migration.results import ConversionEffect
from meshd.testing import Mesh
from tests.support.builders.configurations import (
    MIXER_ADAPTERS,
    MIXER_RULE,
    PRODUCTPAGE_INGRESS,
    converted,
    converted_yaml,
    mixer_denial,
)
from tests.support.builders.corpus import corpus_path
from tests.support.builders.resources import joined, mixer_rule, resource

pytestmark = pytest.mark.slow

MIXER = "config.istio.io/v1alpha2"


def listed(value: str, entries: str, *, refuses: bool = False, type: str = "STRINGS") -> str:
    params = f"{{overrides: {entries}, blacklist: {str(refuses).lower()}, entryType: {type}}}"
    made = resource("handler", "list", f"{{compiledAdapter: listchecker, params: {params}}}", api=MIXER)
    made += resource("instance", "list", f"{{compiledTemplate: listentry, params: {{value: '{value}'}}}}", api=MIXER)
    return made + MIXER_RULE % ("listed", """'destination.labels["app"] == "reviews"'""", "list", "list")


def errors(text: str) -> list[str]:
    """What keeps documents out."""
    found = [each for each in Loader().load(text, "new.yaml") if each.document is not None or each.problems]
    problems = [
        problem for each in found for problem in (*each.problems, *(validate(each.document) if each.document else ()))
    ]
    return [problem.message for problem in problems if problem.level is Level.ERROR]


CALLS: Sequence[tuple[str, str, dict[str, str]]] = (
    ("productpage", "GET http://reviews/", {}),
    ("productpage", "GET http://reviews/admin/x?y=1", {"user": "anna"}),
    ("productpage", "POST http://reviews/", {"user": "john"}),
    ("ratings", "GET http://reviews/", {"user": "john"}),
    ("ratings", "GET http://reviews/admin", {}),
    ("productpage", "GET http://ratings/", {}),
)


@pytest.mark.parametrize(
    "document",
    [
        mixer_denial('request.headers["user"] == "john"'),
        mixer_denial('destination.labels["app"] == "reviews" && source.user == "cluster.local/ns/default/sa/ratings"'),
        mixer_denial('(source.user | "") != "cluster.local/ns/default/sa/ratings" && request.method != "POST"'),
        mixer_denial('match(request.path, "/admin*") || (request.headers["user"] | "nobody") == "nobody"'),
        mixer_denial(
            'request.path == "/admin" || request.url_path.endsWith("x") || destination.labels["app"] == "ratings"'
        ),
        mixer_denial('destination.service.host == "reviews.default.svc.cluster.local" && connection.mtls'),
        listed('request.headers["user"]', "[john, anna]"),
        listed('request.headers["user"]', "[john]", refuses=True),
        listed("source.ip", "[10.0.1.2/32]", type="IP_ADDRESSES"),
        listed('source.ip | ip("0.0.0.0")', "[10.0.1.2/32]", refuses=True, type="IP_ADDRESSES"),
    ],
)
@pytest.mark.sample(3)
async def test_the_same_requests_get_the_same_statuses(mesh: Mesh, document: str) -> None:
    for name in ("productpage", "reviews", "ratings"):
        mesh.service(name)

    async def statuses(configuration: str) -> list[int]:
        assert [finding for finding in mesh.put(configuration, "policy.yaml") if finding.level.value == "Error"] == []
        await mesh.settled()
        return [(await mesh.call(caller, line, headers=headers)).status for caller, line, headers in CALLS]

    before = await statuses(document)
    conversion = converted(document)
    assert conversion.exact, conversion.notes
    assert {each["apiVersion"] for each in conversion.documents} == {"security.istio.io/v1"}
    assert await statuses(converted_yaml(conversion)) == before
    assert set(before) == {200, 403}


async def test_who_comes_by_the_gateway_is_refused_there(mesh: Mesh) -> None:
    mesh.service("productpage")
    mesh.service("reviews")
    gateway = mesh.gateway()
    mesh.apply(PRODUCTPAGE_INGRESS)
    match = '(source.labels["istio"] | "") == "ingressgateway" && (request.headers["user"] | "") == "john"'
    document = mixer_denial(match).replace("metadata: {", "metadata: {namespace: istio-system, ")
    conversion = converted(document)
    assert conversion.exact
    for configuration in (document, converted_yaml(conversion)):
        mesh.put(configuration, "policy.yaml")
        await mesh.settled()
        found = [
            (await gateway.call("GET", "http://shop.example/", headers={"user": user})).status
            for user in ("john", "anna")
        ]
        found.append((await mesh.call("reviews", "GET http://productpage/", headers={"user": "john"})).status)
        assert found == [403, 200, 200]


DEPLOYMENT = resource(
    "Deployment", "%s", "{template: {metadata: {labels: {app: %s, version: v1}}, spec: {serviceAccountName: %s}}}"
)


async def test_labels_of_callers_become_accounts_where_nobody_else_has_them(mesh: Mesh) -> None:
    for name in ("productpage", "reviews", "ratings"):
        mesh.service(name)
    document = mixer_denial('source.labels["app"] == "ratings" && destination.labels["app"] == "reviews"')
    own = [DEPLOYMENT % (name, name, name) for name in ("productpage", "ratings")]
    conversion = converted(document, *own)
    assert conversion.exact
    for configuration in (document, converted_yaml(conversion)):
        mesh.put(configuration, "policy.yaml")
        await mesh.settled()
        found = [(await mesh.call(who, "GET http://reviews/")).status for who in ("productpage", "ratings")]
        assert found == [200, 403]
    shared = converted(document, *own, DEPLOYMENT % ("other", "other", "ratings"))
    assert "other workloads also have default/ratings" in str(shared.notes)


QUOTA = joined(
    """
apiVersion: config.istio.io/v1alpha2
kind: memquota
metadata: {name: limits}
spec: {quotas: [{name: calls.quota.default, maxAmount: 3, validDuration: 60s}]}
---
apiVersion: config.istio.io/v1alpha2
kind: quota
metadata: {name: calls}
spec: {dimensions: {user: 'request.headers["user"] | "unknown"', version: 'destination.labels["version"] | "none"'}}
""",
    resource("QuotaSpec", "each", "{rules: [{quotas: [{charge: 1, quota: calls}]}]}"),
    resource("QuotaSpecBinding", "each", "{quotaSpecs: [{name: each}], services: [{name: reviews}]}"),
    mixer_rule("limited", "limits.memquota", "calls.quota"),
)


async def test_a_quota_becomes_a_limit(mesh: Mesh) -> None:
    mesh.service("productpage")
    mesh.service("reviews")
    conversion = converted(QUOTA)
    (limit,) = conversion.documents
    assert limit["spec"]["limits"] == [{"requests": 3, "per": "minute", "by": ["request.headers[user]"]}]
    # Room comes back in another way.
    assert [remark.effect for remark in conversion.notes] == [ConversionEffect.DIFFERS]
    for configuration in (QUOTA, converted_yaml(conversion)):
        mesh.put(configuration, "policy.yaml")
        await mesh.settled()
        users = ["anna"] * 4 + ["john"]
        found = [(await mesh.call("productpage", "GET http://reviews/", headers={"user": each})) for each in users]
        assert [answer.status for answer in found] == [200, 200, 200, 429, 200]


HEADERS = """
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: groups}
spec:
  match: 'destination.labels["app"] == "reviews" && request.headers["user"] == "jason"'
  requestHeaderOperations:
  - {name: x-group, values: ['"admin"']}
  - {name: x-from, values: ['request.method + " " + request.host']}
  - {name: x-debug, operation: REMOVE}
  responseHeaderOperations:
  - {name: x-seen, operation: APPEND, values: ['"100%"']}
"""


async def test_operations_on_headers_become_a_header_policy(mesh: Mesh) -> None:
    mesh.service("productpage")
    reviews = mesh.service("reviews")
    conversion = converted(HEADERS)
    assert [document["kind"] for document in conversion.documents] == ["HeaderPolicy"]
    assert conversion.exact
    for configuration in (HEADERS, converted_yaml(conversion)):
        mesh.put(configuration, "policy.yaml")
        await mesh.settled()
        sent = {"user": "jason", "x-debug": "1", "x-group": "forged"}
        answer = await mesh.call("productpage", "GET http://reviews/", headers=sent)
        answer.expect(status=200, headers={"x-seen": "100%"})
        got = reviews.requests[-1].headers
        assert (got["x-group"], got["x-from"], got.get("x-debug")) == ("admin", "GET reviews", None)


async def test_a_new_path_becomes_a_rewrite(mesh: Mesh) -> None:
    """Istio's task page "Control Headers and Routing": whom a header names is led to another route."""
    mesh.service("productpage")
    reviews = mesh.service("reviews")
    path, host = """{name: ":path", values: ['"/status/418"']}""", """{name: host, values: ['"tea"']}"""
    conversion = converted(HEADERS.replace("""{name: x-group, values: ['"admin"']}""", f"{path}\n  - {host}"))
    assert conversion.documents[0]["spec"]["rules"][0]["rewrite"]["authority"] == "tea"
    await mesh.apply(converted_yaml(conversion))
    for user, path in (("jason", "/status/418"), ("anna", "/headers")):
        await mesh.call("productpage", "GET http://reviews/headers", headers={"user": user})
        assert reviews.requests[-1].path == path


def test_a_list_that_is_fetched_becomes_an_access_list() -> None:
    document = listed("origin.ip", "[10.0.0.0/8]", refuses=True, type="IP_ADDRESSES")
    conversion = converted(document.replace("blacklist:", "providerUrl: https://lists.example/bad, blacklist:"))
    (found,) = conversion.documents
    assert found["kind"] == "AccessList"
    assert found["spec"] == {
        "selector": {"matchLabels": {"app": "reviews"}},
        "action": "DENY",
        "by": "remote.ip",
        "entries": ["10.0.0.0/8"],
        "url": "https://lists.example/bad",
        "refresh": "60s",
    }
    assert errors(converted_yaml(conversion)) == []


@pytest.mark.parametrize(
    ("document", "why"),
    [
        (mixer_denial('source.labels["version"] == "v3"'), "identify them by service account"),
        (mixer_denial('"^/a".matches(request.path)'), "uses matches"),
        (
            MIXER_ADAPTERS.replace("code: 7", "code: 16") + MIXER_RULE % ("denied", '"true"', "refuse", "anything"),
            "code 16",
        ),
        (listed('request.headers["user"]', '["a.*"]', type="REGEX"), "regular expressions"),
    ],
)
def test_what_cannot_be_said_stays_as_it_was(document: str, why: str) -> None:
    conversion = converted(document)
    (remark,) = [each for each in conversion.notes if each.effect is not ConversionEffect.NOTE]
    assert (remark.effect, conversion.exact) == (ConversionEffect.STAYS, False)
    assert why in remark.message
    assert str(remark).startswith("1.yaml:")
    kept = [each for each in yaml.safe_load_all(document) if each]
    assert all(each in kept for each in conversion.documents)
    assert {each["kind"] for each in conversion.documents} == {"rule", "handler", "instance"}


def test_connections_without_http_are_left_alone() -> None:
    everywhere = mixer_denial('request.headers["user"] == "john"')
    (policy,) = converted(everywhere).documents
    assert policy["spec"]["rules"][0]["to"] == [{"operation": {"notPorts": ["27017"]}}]
    alone = convert([Text("policy.yaml", everywhere)], namespace="default", root_namespace="istio-system")
    assert not alone.exact
    assert "also pass the Services" in str(alone.notes)


SAMPLES = "istio-1.4.0/samples/bookinfo/policy"


@pytest.mark.corpus
def test_every_sample_of_istio_is_accounted_for() -> None:
    paths = sorted(corpus_path(SAMPLES).glob("mixer-*.yaml"))
    assert paths
    for path in paths:
        conversion = converted(path.read_text())
        assert conversion.documents or any(each.effect is ConversionEffect.LOST for each in conversion.notes), path.name
        assert conversion.notes, path.name
        assert errors(converted_yaml(conversion)) == [], path.name
