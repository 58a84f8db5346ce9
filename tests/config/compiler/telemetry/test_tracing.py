"""Which proxies trace, what, and whom they tell: by Telemetry, by the mesh's defaults, by a ProxyConfig."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.cluster import Discovery, Endpoint, TlsMode
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.tracing import Form, Naming, Propagation, Tag, TagKind, Tracing
from tests.config.compiler.cases import JAEGER, tracing_mesh
from tests.support.builders.compiled import GATEWAY, compiled, endpoints
from tests.support.builders.documents import documents as read
from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document, resource

SIDECAR = ProxyAttributes(labels=(("app", "web"),), app_ports=(8080,), name="web-1")


def telemetry(entry: str, name: str = "t", namespace: str = "istio-system", more: str = "") -> str:
    """A Telemetry with one entry."""
    return resource("Telemetry", name, f"{{tracing: [{entry}]{more}}}", namespace=namespace)


def of(snapshot: Snapshot, *directions: Direction) -> Tracing | None:
    """How all HTTP chains of some listeners trace."""
    found = {
        next((each for each in chain.http.filters if isinstance(each, Tracing)), None)
        for listener in snapshot.listeners
        if listener.direction in directions
        for chain in listener.every_chain
        if chain.http is not None
    }
    (one,) = {each and attrs.evolve(each, operation="") for each in found}
    return one


def sent(text: str, scope: ProxyAttributes = SIDECAR) -> Tracing | None:
    """Requests that a sidecar sends."""
    return of(compiled(text, scope), Direction.OUTBOUND)


def served(text: str, scope: ProxyAttributes = SIDECAR) -> Tracing | None:
    """Requests that a sidecar is sent."""
    return of(compiled(text, scope), Direction.INBOUND)


def test_nobody_traces_unless_told_to() -> None:
    assert (sent(tracing_mesh()), served(tracing_mesh())) == (None, None)


def test_the_default_provider() -> None:
    text = tracing_mesh("defaultProviders: {tracing: [otel]}")
    found = sent(text)
    assert found is not None
    collector = found.collector
    assert (collector.form, collector.cluster, collector.host) == (Form.OTLP_HTTP, f"outbound|4318||{JAEGER}", JAEGER)
    assert (collector.path, collector.timeout) == ("/v1/traces", 3.0)
    assert (found.per_ten_thousand, found.client, found.tries, found.propagation) == (100, True, False, Propagation.W3C)
    other = served(text)
    assert other is not None
    assert (other.client, other.tries, other.collector) == (False, False, collector)
    gateway = of(compiled(text, GATEWAY), Direction.GATEWAY)
    assert gateway is not None
    assert (gateway.client, gateway.tries) == (False, True)


def test_inbound_spans_are_called_after_the_service() -> None:
    snapshot = compiled(tracing_mesh("defaultProviders: {tracing: [otel]}"), SIDECAR)
    (inbound,) = (each for each in snapshot.listeners if each.name == "virtualInbound")
    names = {
        spec.operation
        for chain in inbound.every_chain
        if chain.http is not None
        for spec in chain.http.filters
        if isinstance(spec, Tracing)
    }
    assert names == {"web.default.svc.cluster.local:80/*", ""}


def test_the_more_special_telemetry_counts_field_by_field() -> None:
    text = tracing_mesh("defaultProviders: {tracing: [zip]}")
    text += telemetry("{randomSamplingPercentage: 50, customTags: {a: {literal: {value: x}}, b: {header: {name: h}}}}")
    found = sent(text + telemetry("{providers: [{name: otel}], randomSamplingPercentage: 0}", "own", "default"))
    assert found is not None
    assert (found.provider, found.per_ten_thousand) == ("otel", 0)
    assert found.tags == (Tag("a", TagKind.LITERAL, "x"), Tag("b", TagKind.HEADER, "h"))
    own = telemetry(
        "{customTags: {c: {literal: {value: z}}}}", "web", "default", ", selector: {matchLabels: {app: web}}"
    )
    found = sent(text + own)
    assert found is not None
    assert (found.provider, found.per_ten_thousand, found.tags) == ("zip", 5000, (Tag("c", TagKind.LITERAL, "z"),))


def test_either_side_alone() -> None:
    base = tracing_mesh("defaultProviders: {tracing: [otel]}")
    text = base + telemetry("{match: {mode: CLIENT}, disableSpanReporting: true}")
    assert sent(text) is None
    assert served(text) is not None
    text = base + telemetry("{match: {mode: SERVER}, randomSamplingPercentage: 7.5}")
    shares = [each and each.per_ten_thousand for each in (sent(text), served(text))]
    assert shares == [100, 750]


def test_every_switch_of_a_telemetry() -> None:
    switches = "useRequestIdForTraceSampling: false, enableIstioTags: false, disableContextPropagation: true"
    found = sent(tracing_mesh() + telemetry(f"{{providers: [{{name: otel}}], {switches}}}"))
    assert found is not None
    assert (found.by_request_id, found.istio_tags, found.propagates) == (False, False, False)


def test_tags() -> None:
    tags = (
        "customTags: {zone: {environment: {name: ZONE, defaultValue: a}}, known: {environment: {name: TIER}},"
        ' told: {formatter: {value: "%REQ(X-USER)%"}}, broken: {formatter: {value: "%NOTHING%"}}}'
    )
    text = tracing_mesh("defaultConfig: {proxyMetadata: {TIER: gold}}") + telemetry(
        f"{{providers: [{{name: otel}}], {tags}}}"
    )
    found = sent(text)
    assert found is not None
    assert found.tags == (
        Tag("known", TagKind.LITERAL, "gold"),
        Tag("told", TagKind.FORMAT, "%REQ(X-USER)%"),
        Tag("zone", TagKind.ENVIRONMENT, "ZONE", "a"),
    )


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    "given",
    ["defaultProviders: {tracing: [nobody]}", "defaultProviders: {tracing: [prometheus]}", "enableTracing: true"],
)
def test_who_cannot_be_told_is_not(given: str) -> None:
    assert sent(tracing_mesh(given)) is None


def test_zipkin_and_its_headers() -> None:
    more = (
        f"{{name: z, zipkin: {{service: {JAEGER}, port: 9411, path: /spans, enable64bitTraceId: true, maxTagLength: 9,"
        " traceContextOption: USE_B3_WITH_W3C_PROPAGATION,"
        " headers: [{name: x-a, value: b}, {name: authorization, envName: TOKEN}]}}"
    )
    found = sent(tracing_mesh("defaultProviders: {tracing: [z]}", more))
    assert found is not None
    assert (found.propagation, found.long_ids, found.longest_path) == (Propagation.B3_AND_W3C, False, 9)
    collector = found.collector
    assert (collector.form, collector.path, collector.headers) == (Form.ZIPKIN, "/spans", (("x-a", "b"),))
    assert collector.headers_from_environment == (("authorization", "TOKEN"),)


def test_grpc_to_an_address_outside_the_mesh() -> None:
    provider = "{name: o, opentelemetry: {service: 10.1.2.3, port: 4317, resourceDetectors: {environment: {}}}}"
    snapshot = compiled(tracing_mesh("defaultProviders: {tracing: [o]}", provider), SIDECAR)
    found = of(snapshot, Direction.OUTBOUND)
    assert found is not None
    assert (found.collector.form, found.collector.host, found.environment) == (Form.OTLP_GRPC, "10.1.2.3:4317", True)
    (cluster,) = (each for each in snapshot.clusters if each.name == found.collector.cluster)
    assert (cluster.discovery, cluster.http2, cluster.tls) == (Discovery.ENDPOINTS, True, None)
    assert endpoints(snapshot, cluster.name) == (Endpoint("10.1.2.3", 4317),)


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("address", "cluster"),
    [
        ("jaeger.tools:9411", f"outbound|9411||{JAEGER}"),
        ("zipkin.example.com:9411", "outbound|9411||zipkin.example.com"),
        ("$(HOST_IP):9411", "outbound|9411||127.0.0.1"),
    ],
)
def test_what_a_proxy_config_says(address: str, cluster: str) -> None:
    given = f'zipkin: {{address: "{address}"}}, sampling: 25, maxPathTagLength: 64, customTags: {{a: {{literal: {{value: x}}}}}}'
    settings = f"defaultConfig: {{meshId: m, tracingServiceName: CANONICAL_NAME_ONLY, tracing: {{{given}}}}}"
    found = sent(tracing_mesh(settings))
    assert found is not None
    assert (found.collector.form, found.collector.cluster, found.propagation) == (Form.ZIPKIN, cluster, Propagation.B3)
    assert (found.per_ten_thousand, found.longest_path, found.tags) == (2500, 64, (Tag("a", TagKind.LITERAL, "x"),))
    assert (found.mesh, found.naming) == ("m", Naming.CANONICAL)
    assert sent(tracing_mesh(f"enableTracing: false, {settings}")) is None
    gateway = of(compiled(tracing_mesh(settings), GATEWAY), Direction.GATEWAY)
    assert gateway is not None
    assert not gateway.tries


def test_tls_towards_such_a_collector() -> None:
    given = 'zipkin: {address: "10.0.0.1:9411"}, tlsSettings: {mode: SIMPLE, sni: z}'
    snapshot = compiled(tracing_mesh(f"defaultConfig: {{tracing: {{{given}}}}}"), SIDECAR)
    (cluster,) = (each for each in snapshot.clusters if each.name == "outbound|9411||10.0.0.1")
    assert cluster.tls is not None
    assert (cluster.tls.mode, cluster.tls.sni) == (TlsMode.SIMPLE, "z")


def test_its_name_by_opentelemetrys_conventions() -> None:
    provider = f"{{name: o, opentelemetry: {{service: {JAEGER}, port: 4317, serviceAttributeEnrichment: OTEL_SEMANTIC_CONVENTIONS}}}}"
    text = tracing_mesh("defaultProviders: {tracing: [o]}", provider)
    found = [
        sent(text, scope)
        for scope in (SIDECAR, ProxyAttributes(labels=(("app.kubernetes.io/name", "shop"),), name="x"))
    ]
    assert [each and each.service for each in found] == ["web-1", "shop"]


def test_a_tag_that_cannot_be_made_is_told_of() -> None:
    tag = "{tracing: [{customTags: {a: {formatter: {value: '%NOTHING%'}}}}]}"
    (line,) = problem_lines(document("Telemetry", tag))
    assert "spec.tracing[0].customTags.a.formatter.value: %NOTHING% is not supported" in line
    assert line.endswith("; spans do not get this tag")


def test_proxies_share_what_does_not_depend_on_them() -> None:
    flow, documents = MeshDataflow(), Mesh.of(read(tracing_mesh("defaultProviders: {tracing: [otel]}")))
    one, other = (compile_snapshot(documents, scope, flow) for scope in (SIDECAR, ProxyAttributes(name="other")))
    outbound = [[each for each in found.listeners if each.direction is Direction.OUTBOUND] for found in (one, other)]
    assert all(mine is theirs for mine, theirs in zip(*outbound, strict=True))
