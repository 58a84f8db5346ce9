"""Istio 1.4's policies with real traffic: what its task pages promise, from its own samples where they are."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from tests.support.builders.configurations import PRODUCTPAGE_INGRESS
from tests.support.builders.corpus import corpus_path
from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import joined, mixer_rule, resource

pytestmark = pytest.mark.slow


SAMPLES = "istio-1.4.0/samples/bookinfo/policy"


async def bookinfo(mesh: Mesh, *samples: str) -> None:
    for name in samples:
        mesh.load(corpus_path(f"{SAMPLES}/{name}"))
    mesh.service("productpage", labels={"version": "v1"})
    mesh.service("reviews", v1=200, v3=200)
    mesh.service("ratings", labels={"version": "v1"})


@pytest.mark.corpus
@pytest.mark.parametrize("form", ["", "-crd"])
async def test_denials(mesh: Mesh, form: str) -> None:
    await bookinfo(mesh, f"mixer-rule-deny-label{form}.yaml")
    assert (await mesh.call("reviews-v1", "GET http://ratings/")).status == 200
    refused = await mesh.call("reviews-v3", "GET http://ratings/")
    kind = ".denier" if form else ""
    problem_lines = f"PERMISSION_DENIED:denyreviewsv3handler{kind}.default:Not allowed"
    assert (refused.status, refused.body.decode()) == (403, problem_lines)


@pytest.mark.corpus
@pytest.mark.parametrize("form", ["", "-crd"])
async def test_white_lists(mesh: Mesh, form: str) -> None:
    await bookinfo(mesh, f"mixer-rule-deny-whitelist{form}.yaml")
    assert (await mesh.call("reviews-v1", "GET http://ratings/")).status == 200
    refused = await mesh.call("reviews-v3", "GET http://ratings/")
    assert refused.status == 403
    assert refused.body.endswith(b":v3 is not whitelisted")
    assert (await mesh.call("ratings", "GET http://reviews/")).status == 200


@pytest.mark.corpus
async def test_white_lists_of_addresses(mesh: Mesh) -> None:
    await bookinfo(mesh, "mixer-rule-deny-ip.yaml")
    gateway = mesh.gateway()
    mesh.apply(PRODUCTPAGE_INGRESS)
    refused = await gateway.call("GET", "http://shop.example/")
    assert refused.status == 403
    assert b"is not whitelisted" in refused.body
    assert (await mesh.call("reviews-v1", "GET http://productpage/")).status == 200


@pytest.mark.corpus
async def test_denials_of_who_comes_by_the_gateway(mesh: Mesh) -> None:
    await bookinfo(mesh, "mixer-rule-ingress-denial.yaml")
    gateway = mesh.gateway()
    mesh.apply(PRODUCTPAGE_INGRESS)
    statuses = [
        (await gateway.call("GET", "http://shop.example/", headers={"x-user": who})).status for who in ("john", "anna")
    ]
    assert statuses == [403, 200]


@pytest.mark.corpus
async def test_quotas(mesh: Mesh) -> None:
    await bookinfo(mesh, "mixer-rule-productpage-ratelimit.yaml")

    async def ask(service: str, address: str = "10.0.0.9") -> int:
        answer = await mesh.call("ratings", f"GET http://{service}/", headers={"x-forwarded-for": address})
        if answer.status != 200:
            assert answer.body == b"RESOURCE_EXHAUSTED:Quota is exhausted for: requestcountquota"
        return answer.status

    assert [await ask("productpage") for _ in range(4)] == [200, 200, 429, 429]
    assert await ask("productpage", "10.0.0.10") == 200, "it is counted for itself"
    assert [await ask("reviews") for _ in range(3)] == [200] * 3, "nothing binds it to the quota"
    await mesh.sleep(5.2)
    assert [await ask("productpage") for _ in range(3)] == [200, 200, 429]


RULE = """
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: headers}
spec:
  match: destination.service.name == "reviews" && (request.headers["x-keep"] | "") == ""
  requestHeaderOperations:
  - {name: X-Caller, values: ['source.principal | "nobody"']}
  - {name: x-extra, values: ['"a"', 'request.path'], operation: APPEND}
  - {name: x-secret, operation: REMOVE}
  responseHeaderOperations:
  - {name: x-served, values: ['destination.labels["version"]']}
"""


async def test_headers(mesh: Mesh) -> None:
    mesh.apply(RULE)
    mesh.service("caller")
    reviews = mesh.service("reviews", v2=200)
    headers = {"x-secret": "1", "x-extra": "0", "x-caller": "forged"}
    answer = await mesh.call("caller", "GET http://reviews/a", headers=headers)
    assert answer.headers["x-served"] == "v2"
    (seen,) = reviews.requests
    assert seen.headers["x-caller"] == "cluster.local/ns/default/sa/caller"
    assert "x-secret" not in seen.headers
    assert [value for name, value in seen.headers.items() if name == "x-extra"] != []
    kept = await mesh.call("caller", "GET http://reviews/a", headers={"x-keep": "1", "x-secret": "1"})
    assert "x-served" not in kept.headers
    assert reviews.requests[-1].headers["x-secret"] == "1"


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ("kind: rule\nspec: {match: 'request.path'}", "the expression has the type STRING and must be BOOL"),
        ("kind: rule\nspec: {match: 'request.size == \"a\"'}", "character 17: == needs INT64"),
        ("kind: rule\nspec: {actions: [{handler: x}]}", "needs instances"),
        ("kind: rule\nspec: {}", "it has no effect: set actions"),
        ("kind: handler\nspec: {compiledAdapter: dennier}", "there is no adapter 'dennier': meshd has denier"),
        ("kind: handler\nspec: {compiledAdapter: opa}", "does not support Mixer's adapter opa yet"),
        ("kind: handler\nspec: {compiledAdapter: listchecker, params: {overides: [a]}}", 'did you mean "overrides"'),
        ("kind: listchecker\nspec: {entryType: IP_ADDRESSES, overrides: [a]}", "is not an address block"),
        ("kind: listchecker\nspec: {providerUrl: ftp://a/}", "is not a URL of a list"),
        ("kind: listchecker\nspec: {providerUrl: http://a/, refreshInterval: 10ms}", "must be at least 1s"),
        ("kind: listchecker\nspec: {providerUrl: http://a/, ttl: 5s}", "ttl must not be shorter than refreshInterval"),
        ("kind: instance\nspec: {compiledTemplate: listentry, params: {value: a.b}}", "there is no attribute a.b"),
        ("kind: denier\nspec: {status: {code: 99}}", "99 is not a gRPC status"),
    ],
)
def test_what_is_refused(document: str, message: str) -> None:
    text = f"apiVersion: config.istio.io/v1alpha2\nmetadata: {{name: x}}\n{document}"
    assert any(message in each for each in problem_lines(text)), problem_lines(text)


LATER = joined(
    resource("denier", "refuse", "{status: {code: 7}}"),
    resource("checknothing", "anything", None),
    mixer_rule("refuse", "refuse.denier", "anything.checknothing", 'source.labels["team"] == "blue"'),
)


async def test_callers_that_were_connected_before_have_their_labels_too(mesh: Mesh) -> None:
    mesh.service("reviews", labels={"team": "blue"})
    mesh.service("ratings")
    assert (await mesh.call("reviews", "GET http://ratings/")).status == 200
    await mesh.apply(LATER)
    assert (await mesh.call("reviews", "GET http://ratings/")).status == 403
