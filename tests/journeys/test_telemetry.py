"""Istio's task pages on the Telemetry API, and the how-to page: what they write is what proxies count and log."""

from __future__ import annotations

import json
import re
from pathlib import Path

import attrs
import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh as Documents
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import AccessLog, Telemetry
from meshd.protocol.snapshot.route import DirectResponse
from meshd.testing import Mesh
from tests.journeys.bookinfo import add_reviews
from tests.support.builders.documents import documents, problem_lines
from tests.support.builders.resources import mesh_config, resource
from tests.support.builders.snapshots import gateway, route
from tests.support.mesh.engine import RunningProxy
from tests.support.system.http import get
from tests.support.system.pages import example
from tests.support.system.programs import answering, needs_linux, running_gateway

pytestmark = pytest.mark.slow


PAGE = "observe/access-logs.md"
METRICS = example("observe/customize-metrics.md", "tagOverrides", "request_host")
FIELDS = example(PAGE, "defaultProviders: {accessLogging: [json]}")
LOGS = example(PAGE, "name: logs")
PROVIDERS = example(PAGE, "path: /var/lib/meshd/errors.json")
COLLECTORS = example(PAGE, "envoyOtelAls")


def telemetry_resource(name: str, spec: str, namespace: str = "istio-system") -> str:
    return resource("Telemetry", name, f"{{{spec}}}", namespace=namespace)


def overrides(text: str) -> str:
    """A Telemetry of the whole mesh, as the page on metrics has them."""
    spec = f"metrics: [{{providers: [{{name: prometheus}}], overrides: [{text}]}}]"
    return telemetry_resource("task", spec)


async def counted(mesh: Mesh, service: str, name: str = "istio_requests_total") -> list[dict[str, str]]:
    """The labels of a metric's series, on the page of a sidecar."""
    _, page = await mesh.workload(service).sidecar.admin("/stats/prometheus")
    families = text_string_to_metric_families(page.decode())
    return [sample.labels for family in families for sample in family.samples if sample.name == name]


async def test_metrics_are_customised(mesh: Mesh) -> None:
    mesh.service("reviews")
    mesh.service("productpage")
    peers = """{match: {metric: REQUEST_COUNT, mode: CLIENT}, tagOverrides: {to: {value: filter_state.upstream_peer.app}}},
        {match: {metric: REQUEST_COUNT, mode: SERVER}, tagOverrides: {from: {value: "downstream_peer.labels['app'].value"}}},
        {match: {metric: REQUEST_COUNT}, tagOverrides: {grpc_response_status: {operation: REMOVE}}}"""
    await mesh.apply(overrides(peers))
    await mesh.call("productpage", "GET http://reviews/")
    (client,), (server,) = await counted(mesh, "productpage"), await counted(mesh, "reviews")
    assert (client["to"], server["from"]) == ("reviews", "productpage")
    assert "grpc_response_status" not in client.keys() | server.keys()


@pytest.mark.undisturbed(reason="it checks metrics and logs, which begin again after a restart")
async def test_metrics_that_are_disabled_have_no_series(autojump_clock: object, nursery: trio.Nursery) -> None:
    snapshot = gateway(route(DirectResponse(200)))
    proxy = await RunningProxy.start(nursery, snapshot)
    await proxy.get("/")
    assert "istio_requests_total{" in proxy.metrics()
    telemetry = told(overrides("{match: {metric: REQUEST_COUNT}, disabled: true}"))
    proxy.apply(attrs.evolve(snapshot, telemetry=telemetry))
    # What is there already is shown for as long as requests of before may last.
    await trio.sleep(proxy.engine.deps.limits.drain_timeout + 1)
    await proxy.get("/")
    assert "istio_requests_total{" not in proxy.metrics()
    assert 'istio_request_bytes_count{reporter="source"' in proxy.metrics()


async def test_the_metrics_of_the_how_to(mesh: Mesh) -> None:
    add_reviews(mesh, METRICS)
    await mesh.call("productpage", "GET http://reviews/")
    (labels,) = await counted(mesh, "productpage")
    assert labels["request_host"] == "reviews"
    assert "grpc_response_status" not in labels
    assert await counted(mesh, "productpage", "istio_response_bytes_count") == []


def told(*texts: str) -> Telemetry:
    """What the proxy of a workload ``app: curl`` of the namespace default is told by these documents."""
    scope = ProxyAttributes(namespace="default", labels=(("app", "curl"),))
    return compile_snapshot(Documents.of(documents("\n---\n".join(texts))), scope).telemetry


async def logged(nursery: trio.Nursery, *texts: str, direction: Direction = Direction.GATEWAY) -> list[str]:
    """The paths that such a proxy logs, of two requests that are answered 200 and 503."""
    snapshot = gateway(*(route(DirectResponse(code), f"/{code}") for code in (200, 503)))
    listeners = tuple(attrs.evolve(each, direction=direction) for each in snapshot.listeners)
    telemetry = attrs.evolve(told(*texts), access_log=AccessLog(layout="%REQ(:PATH)%"))
    proxy = await RunningProxy.start(nursery, attrs.evolve(snapshot, telemetry=telemetry, listeners=listeners))
    for target in ("/200", "/503"):
        await proxy.get(target, headers=[(b"user-agent", b"Amazon-Route53-Health-Check-Service")])
    await proxy.log_writer.flush()
    return proxy.sink.data.decode().splitlines()


def logging(name: str, text: str, selector: str = "", namespace: str = "default") -> str:
    """A Telemetry as the page on access logs has them."""
    return telemetry_resource(name, f"{selector}accessLogging: [{{providers: [{{name: envoy}}], {text}}}]", namespace)


CURL = "selector: {matchLabels: {app: curl}}, "
EVERYTHING = logging("mesh-default", "disabled: false", namespace="istio-system")


@pytest.mark.undisturbed(reason="it checks metrics and logs, which begin again after a restart")
async def test_access_logs_are_chosen(nursery: trio.Nursery) -> None:
    off = logging("none", "disabled: true", CURL)
    server_off = logging("none", "match: {mode: SERVER}, disabled: true", CURL)
    errors = logging("errors", "filter: {expression: response.code >= 500}", CURL)
    unusual = (
        "response.code >= 400 || xds.cluster_name == 'BlackHoleCluster' || xds.cluster_name == 'PassthroughCluster' "
    )
    health = "!has(request.useragent) || !(request.useragent.startsWith('Amazon-Route53-Health-Check-Service'))"
    assert await logged(nursery, EVERYTHING) == ["/200", "/503"]
    assert await logged(nursery, EVERYTHING, off) == []
    assert await logged(nursery, EVERYTHING, server_off) == ["/200", "/503"]
    assert await logged(nursery, EVERYTHING, server_off, direction=Direction.INBOUND) == []
    assert await logged(nursery, EVERYTHING, errors) == ["/503"]
    assert await logged(nursery, logging("d", f'filter: {{expression: "{unusual}"}}', "", "istio-system")) == ["/503"]
    assert await logged(nursery, logging("d", f'filter: {{expression: "{health}"}}')) == []


@pytest.mark.undisturbed(reason="it checks metrics and logs, which begin again after a restart")
async def test_the_logs_of_the_how_to(nursery: trio.Nursery, tmp_path: Path) -> None:
    assert await logged(nursery, LOGS) == ["/503"]
    path = tmp_path / "errors.json"
    providers = PROVIDERS.replace("/var/lib/meshd/errors.json", str(path))
    assert await logged(nursery, providers) == ["/200", "/503"]
    entry = json.loads(await trio.Path(path).read_text())
    assert (entry["path"], entry["status"]) == ("/503", 503)
    assert "why" in entry


@pytest.mark.undisturbed(reason="it checks metrics and logs, which begin again after a restart")
async def test_the_fields_of_the_how_to(nursery: trio.Nursery) -> None:
    first, _ = [json.loads(line) for line in await logged(nursery, FIELDS)]
    assert (first["method"], first["path"], first["status"], first["tenant"]) == ("GET", "/200", 200, None)


@pytest.mark.undisturbed(reason="it checks metrics and logs, which begin again after a restart")
def test_the_collector_of_the_how_to() -> None:
    assert [each for each in problem_lines(COLLECTORS) if not each.startswith("info")] == []
    logs = told(COLLECTORS).access_logs
    assert logs is not None
    (target,) = logs.client
    assert target.collector is not None
    assert (target.collector.cluster, target.layout) == (
        "outbound|4317||127.0.0.1",
        "%REQ(:METHOD)% %REQ(:PATH)% %RESPONSE_CODE%",
    )
    assert logs.server == logs.client


@needs_linux
@pytest.mark.undisturbed(reason="it checks metrics and logs, which begin again after a restart")
def test_several_processes_count_and_log_as_one(tmp_path: Path) -> None:
    log = tmp_path / "all.json"
    provider = f"{{name: file, envoyFileAccessLog: {{path: {log}, logFormat: {{labels: {{path: '%REQ(:PATH)%'}}}}}}}}"
    settings = mesh_config(f"extensionProviders: [{provider}]")
    tags = "metrics: [{overrides: [{match: {metric: REQUEST_COUNT}, tagOverrides: {path: {value: request.path}}}]}]"
    telemetry = telemetry_resource("all", f"{tags}, accessLogging: [{{providers: [{{name: file}}]}}]")
    config = answering(8080) + settings + telemetry
    with running_gateway(tmp_path, "--workers", "2", config=config) as (program, address, admin):
        for number in range(20):
            get(f"http://{address}/{number % 2}")
        page = get(f"http://{admin}/stats/prometheus")
        counts = [
            line.rpartition(" ")[2] for line in page.splitlines() if re.match(r'istio_requests_total.*path="/', line)
        ]
        assert counts == ["10", "10"], page
        assert program.stop() == 0
    assert sorted(log.read_text().splitlines()) == ['{"path":"/0"}'] * 10 + ['{"path":"/1"}'] * 10
