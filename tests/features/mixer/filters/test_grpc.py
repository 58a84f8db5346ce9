"""Adapters of Mixer's that are programs of their own: asked, told, and what comes of their answers."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest
import trio

from meshd.features.mixer.filters.filter import make_mixer_filter
from meshd.features.mixer.model.descriptors import Variety
from meshd.net.grpc.wire import Code
from meshd.net.memory import StaticResolver
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.matches import Step
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.testing import Mesh
from tests.features.mixer.builders import HTTPBIN_ENTRY, HTTPBIN_GATEWAY, MODEL, POLICY, program, settings, template
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.corpus import corpus_path
from tests.support.builders.exchanges import exchange
from tests.support.builders.resources import mixer_rule, resource
from tests.support.fakes import backends as fakes
from tests.support.mesh.engine import RunningProxy

pytestmark = pytest.mark.slow


KEYVAL = template("keyval", Variety.CHECK_WITH_OUTPUT, {"key": (1, "string")}, {"value": (2, "string")})
REQUEST, RESPONSE = KEYVAL.find("Request"), KEYVAL.find("Response")
HANDLER = """
apiVersion: config.istio.io/v1alpha2
kind: handler
metadata: {name: keyval, namespace: istio-system}
spec:
  adapter: keyval
  connection: {address: "keyval:9070", timeout: 2s}
  params: {table: {jason: admin}}
---
apiVersion: config.istio.io/v1alpha2
kind: instance
metadata: {name: keyval, namespace: istio-system}
spec:
  template: keyval
  params: {key: 'request.headers["user"] | ""'}
"""
RULE = """
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: keyval, namespace: istio-system}
spec:
  actions:
  - {handler: keyval.istio-system, instances: [keyval], name: x}
  requestHeaderOperations:
  - {name: user-group, values: [x.output.value]}
  responseHeaderOperations:
  - {name: x-known-as, values: [x.output.value]}
"""


def joined(*texts: str) -> str:
    return "\n---\n".join(texts)


def documents(name: str, descriptor: str, config: str = "") -> str:
    """A template and its adapter."""
    adapter = resource("adapter", name, f"{{templates: [{name}], config: '{config}'}}", namespace="istio-system")
    return resource("template", name, f"{{descriptor: {descriptor}}}", namespace="istio-system") + adapter


def look_up(request: Any) -> Any:
    """The program of Istio's samples."""
    table = dict(settings_of(request).table)
    answer = RESPONSE()
    if request.instance.key not in table:
        answer.result.status.code = Code.NOT_FOUND
        reply = KEYVAL.find(f"{POLICY}.DirectHttpResponse")(body=f"<error_detail>{request.instance.key}</error_detail>")
        answer.result.status.details.add().Pack(reply)
        return answer
    answer.output.value = table[request.instance.key]
    answer.result.valid_duration.seconds = 5
    return answer


ADAPTER = documents("keyval", KEYVAL.descriptor, settings("keyval", {"table": (1, "map<string, string>")}))
PARAMS = template("params", Variety.CHECK, {}, Params={"table": (1, "map<string, string>")}).find("Params")


def settings_of(request: Any) -> Any:
    """What its handler says."""
    assert request.adapter_config.type_url == "type.googleapis.com/keyval.Params"
    return PARAMS.FromString(request.adapter_config.value)


def with_adapter(mesh: Mesh, decide: Callable[[Any], Any] = look_up, *, ours: bool = True) -> list[Any]:
    """A mesh with the program; returns what it is asked."""
    asked: list[Any] = []

    def note(request: Any) -> Any:
        asked.append(request)
        return decide(request)

    if ours:
        mesh.apply(ADAPTER)
    mesh.apply(HANDLER)
    mesh.apply(RULE)
    mesh.service("keyval", program(REQUEST, note), namespace="istio-system", port=9070, protocol="grpc")
    mesh.service("httpbin", 200)
    mesh.service("caller")
    return asked


async def get(mesh: Mesh, user: str) -> Any:
    return await mesh.call("caller", "GET http://httpbin/headers", headers={"user": user})


@pytest.mark.parametrize("ours", [True, pytest.param(False, marks=pytest.mark.corpus)])
async def test_what_a_program_gives_back_becomes_a_header(mesh: Mesh, ours: bool) -> None:
    if not ours:
        samples = ("keyval-template.yaml", "keyval.yaml")
        mesh.load(*(corpus_path(f"istio-1.4.0/samples/httpbin/policy/{each}") for each in samples))
    asked = with_adapter(mesh, ours=ours)
    answer = await get(mesh, "jason")
    assert (answer.status, answer.headers["x-known-as"]) == (200, "admin")
    (seen,) = mesh.services["httpbin"].requests
    assert seen.headers["user-group"] == "admin"
    (request,) = asked
    assert (request.instance.key, request.instance.name) == ("jason", "keyval.instance.istio-system")
    refused = await get(mesh, "anna")
    assert (refused.status, refused.body) == (404, b"<error_detail>anna</error_detail>")


async def test_answers_are_kept_as_long_as_they_say(mesh: Mesh) -> None:
    asked = with_adapter(mesh)
    for _ in range(3):
        assert (await get(mesh, "jason")).status == 200
    assert len(asked) == 1
    assert {each.headers["user-group"] for each in mesh.services["httpbin"].requests} == {"admin"}
    await mesh.sleep(5.1)
    await get(mesh, "jason")
    assert [each.instance.key for each in asked] == ["jason"] * 2
    assert asked[0].dedup_id != asked[1].dedup_id
    await get(mesh, "anna")
    await get(mesh, "anna")
    assert len(asked) == 4, "what holds for no time is not kept"


async def test_uses_are_counted(mesh: Mesh) -> None:
    def twice(request: Any) -> Any:
        answer = look_up(request)
        answer.result.valid_use_count = 2
        return answer

    asked = with_adapter(mesh, twice)
    for _ in range(5):
        await get(mesh, "jason")
    assert len(asked) == 3


async def test_without_an_answer_nobody_passes(mesh: Mesh, caplog: pytest.LogCaptureFixture) -> None:
    with_adapter(mesh, lambda _: None)
    answer = await get(mesh, "jason")
    assert (answer.status, answer.body) == (503, b"UNAVAILABLE")
    assert "keyval.handler.istio-system of rule istio-system/keyval at keyval:9070 did not respond" in answer.reason
    (line,) = [each for each in caplog.records if each.name == "meshd.policy.mixer.grpc"]
    assert (line.rule, line.handler) == ("istio-system/keyval", "keyval.handler.istio-system")
    _, page = await mesh.services["httpbin"].sidecar.admin("/stats/prometheus")
    counted = b'{rule="istio-system/keyval",handler="keyval.handler.istio-system",outcome="failed"} 1'
    assert b"meshd_mixer_adapter_calls_total" + counted in page


MESH = resource("ConfigMap", "istio", '{mesh: "policyCheckFailOpen: true"}', namespace="istio-system")


async def test_policies_may_fail_open(mesh: Mesh) -> None:
    mesh.apply(MESH)
    with_adapter(mesh, lambda _: None)
    assert (await get(mesh, "jason")).status == 200
    (seen,) = mesh.services["httpbin"].requests
    assert "user-group" not in seen.headers


REROUTE = """
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: keyval, namespace: istio-system}
spec:
  match: source.labels["istio"] == "ingressgateway"
  actions:
  - {handler: keyval.istio-system, instances: [keyval]}
  requestHeaderOperations:
  - {name: ":path", values: ['"/status/418"']}
"""


async def test_a_gateway_routes_by_what_a_rule_has_made_of_the_path(mesh: Mesh) -> None:
    with_adapter(mesh)
    mesh.apply(REROUTE)
    gateway = mesh.gateway()
    mesh.apply(HTTPBIN_GATEWAY)
    assert (await gateway.call("GET", "http://shop.example/headers", headers={"user": "jason"})).status == 418
    assert (await gateway.call("GET", "http://shop.example/headers", headers={"user": "anna"})).status == 404


QUOTA = template("quota", Variety.QUOTA, {"dimensions": (1, f"map<string, {POLICY}.Value>")})
COUNTED = (
    resource(
        "handler", "bank", '{adapter: quota, connection: {address: "bank.istio-system:9070"}}', namespace="istio-system"
    )
    + resource(
        "instance", "coins", "{template: quota, params: {dimensions: {path: request.path}}}", namespace="istio-system"
    )
    + mixer_rule("coins", "bank", "coins", namespace="istio-system")
    + resource("QuotaSpec", "coins", "{rules: [{quotas: [{charge: 2, quota: coins}]}]}")
    + """
apiVersion: config.istio.io/v1alpha2
kind: QuotaSpecBinding
metadata: {name: coins}
spec: {quotaSpecs: [{name: coins, namespace: default}], services: [{name: httpbin, namespace: default}]}
"""
)


async def test_a_program_keeps_the_quotas(mesh: Mesh) -> None:
    left = 5

    def grant(request: Any) -> Any:
        nonlocal left
        ((name, asked),) = request.quota_request.quotas.items()
        assert (name, asked.best_effort) == (request.instance.name, False)
        assert request.instance.dimensions["path"].string_value == "/"
        answer = QUOTA.find(f"{MODEL}.QuotaResult")()
        if asked.amount <= left:
            left -= asked.amount
            answer.quotas[name].granted_amount = asked.amount
        else:
            answer.quotas[name].granted_amount = 0
        return answer

    mesh.apply(documents("quota", QUOTA.descriptor))
    mesh.apply(COUNTED)
    mesh.service("bank", program(QUOTA.find("Request"), grant), namespace="istio-system", port=9070, protocol="grpc")
    mesh.service("httpbin", 200)
    mesh.service("caller")
    answers = [await mesh.call("caller", "GET http://httpbin/") for _ in range(3)]
    assert [each.status for each in answers] == [200, 200, 429]
    assert answers[2].body == b"RESOURCE_EXHAUSTED:Quota is exhausted for: coins"


METRIC = template(
    "metric",
    Variety.REPORT,
    {
        "value": (1, f"{POLICY}.Value"),
        "dimensions": (2, f"map<string, {POLICY}.Value>"),
        "monitored_resource_type": (3, "string"),
    },
)
TOLD = (
    resource("handler", "statistics", '{adapter: metric.istio-system, connection: {address: "statistics:9070"}}')
    + """
apiVersion: config.istio.io/v1alpha2
kind: instance
metadata: {name: requests}
spec:
  template: metric.istio-system
  params: {value: "1", dimensions: {code: response.code, from: 'source.workload.name | "unknown"'}}
"""
    + mixer_rule("requests", "statistics", "requests", 'context.reporter.kind == "inbound"')
)


async def test_a_program_is_told_of_answered_requests_in_batches(mesh: Mesh) -> None:
    heard: list[Any] = []

    def hear(request: Any) -> Any:
        heard.append([(each.dimensions["code"].int64_value, each.value.int64_value) for each in request.instances])
        return METRIC.find(f"{MODEL}.ReportResult")()

    mesh.apply(documents("metric", METRIC.descriptor))
    mesh.apply(TOLD)
    mesh.service("statistics", program(METRIC.find("Request"), hear), port=9070, protocol="grpc")
    mesh.service("httpbin", [200, 404, 200])
    mesh.service("caller")
    for _ in range(3):
        await mesh.call("caller", "GET http://httpbin/")
    await mesh.sleep(10)
    assert heard == [[(200, 1), (404, 1), (200, 1)]], "what tells of them is not told of itself"


async def test_a_program_outside_the_mesh_is_found_by_its_name(nursery: trio.Nursery, autojump_clock: object) -> None:
    handler = HANDLER.replace("keyval:9070", "adapter.example.com:9070")
    snapshot = compiled(joined(ADAPTER, handler, RULE, HTTPBIN_GATEWAY, HTTPBIN_ENTRY), GATEWAY)
    proxy = await RunningProxy.start(nursery, snapshot, resolver=StaticResolver({"adapter.example.com": ("10.0.0.9",)}))
    httpbin = await proxy.upstream("10.0.0.1:80", "httpbin")
    answer = RESPONSE()
    answer.output.value = "admin"
    response = fakes.grpc_answer(answer.SerializeToString())
    adapter = await proxy.upstream("10.0.0.9:9070", "adapter", response)
    assert (await proxy.client.get(proxy.address("0.0.0.0_80"), "/headers")).status == 200
    (asked,), (seen,) = adapter.requests, httpbin.requests
    assert (asked.target, asked.authority) == (KEYVAL.method.encode(), b"adapter.example.com:9070")
    assert (asked.version, asked.headers.get(b"grpc-timeout")) == ("HTTP/2", b"2000m")
    assert seen.headers.get(b"user-group") == b"admin"


def test_an_explanation_tells_of_it_and_asks_nobody() -> None:
    (rules,) = (
        each
        for listener in compiled(joined(ADAPTER, HANDLER, RULE, HTTPBIN_GATEWAY), GATEWAY).listeners
        for chain in listener.every_chain
        for each in (chain.http.filters if chain.http is not None else ())
        if isinstance(each, MixerRules)
    )
    steps: list[Step] = []
    assert make_mixer_filter(rules, FilterContext(random.Random())).explain(exchange(), steps.append) is None
    assert steps[-1].because == "keyval.handler.istio-system at keyval:9070 decides; `meshd explain` does not call it"


@pytest.mark.corpus
async def test_istios_metrics_for_a_program(mesh: Mesh) -> None:
    heard: list[Any] = []

    def hear(request: Any) -> Any:
        heard.extend(request.instances)
        return METRIC.find(f"{MODEL}.ReportResult")()

    names = ("name", "instance_name", "kind")
    params = {each: (number, "string") for number, each in enumerate(names, 1)} | {
        "label_names": (4, "repeated string")
    }
    config = settings("prometheus", {"metrics": (1, "repeated Metric")}, Metric=params)
    adapter = resource(
        "adapter", "prometheus-nosession", {"templates": ["metric"], "config": config}, namespace="istio-system"
    )
    mesh.apply(documents("metric", METRIC.descriptor), adapter)
    mesh.load(corpus_path("istio-1.4.0/samples/bookinfo/policy/prometheus-oop-rule.yaml"))
    sink = program(METRIC.find("Request"), hear)
    mesh.service("prometheusadapter", sink, namespace="istio-system", port=8080, protocol="grpc")
    mesh.service("reviews", v1=200)
    mesh.service("caller")
    await mesh.call("caller", "GET http://reviews/")
    await mesh.sleep(3)
    sides = {each.dimensions["reporter"].string_value: each.dimensions for each in heard}
    assert sides.keys() == {"source", "destination"}
    for response in sides.values():
        assert response["source_workload"].string_value == "caller"
        assert response["destination_service"].string_value == "reviews.default.svc.cluster.local"
        assert response["response_code"].int64_value == 200
    assert sides["destination"]["connection_security_policy"].string_value == "mutual_tls"


@pytest.mark.parametrize(
    ("authentication", "tls"),
    [
        ("tls: {caCertificates: /ca}", UpstreamTls(TlsMode.SIMPLE, sni="a.example.com", ca_certificates="/ca")),
        ("mutual: {serverName: b}", UpstreamTls(TlsMode.ISTIO_MUTUAL, sni="b", trust_domains=("cluster.local",))),
        (
            "mutual: {privateKey: /k, clientCertificate: /c}",
            UpstreamTls(TlsMode.MUTUAL, sni="a.example.com", client_certificate="/c", private_key="/k"),
        ),
    ],
)
def test_how_a_program_is_spoken_to(authentication: str, tls: UpstreamTls) -> None:
    handler = HANDLER.replace("keyval:9070", "a.example.com:1").replace(
        "timeout: 2s", f"authentication: {{{authentication}}}"
    )
    snapshot = compiled(joined(ADAPTER, handler, RULE))
    (cluster,) = (each for each in snapshot.clusters if each.name.startswith("adapter|"))
    assert (cluster.name, cluster.http2, cluster.tls) == ("adapter|1||a.example.com", True, tls)
