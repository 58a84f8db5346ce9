"""What Istio 1.4's rules are told of requests that were answered: metrics and log lines, by its own samples too."""

from __future__ import annotations

import json

import attrs
import pytest
import trio

from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.root import AccessLog, Snapshot, Telemetry
from meshd.testing import Mesh
from tests.support.builders.compiled import compiled
from tests.support.builders.corpus import corpus_path
from tests.support.builders.resources import joined, mixer_rule, resource
from tests.support.builders.snapshots import forward, gateway, route, tcp
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import RunningProxy

pytestmark = pytest.mark.slow


SAMPLES = "istio-1.4.0/samples/bookinfo/telemetry"


async def page(mesh: Mesh, service: str, name: str) -> dict[str, str]:
    """The samples of a metric on a sidecar's page, by their labels."""
    _, text = await mesh.services[service].sidecar.admin("/stats/prometheus")
    lines = [line for line in text.decode().splitlines() if line.startswith(f"{name}{{")]
    return {line.rpartition(" ")[0].removeprefix(name): line.rpartition(" ")[2] for line in lines}


@pytest.mark.corpus
async def test_both_sides_count_requests(mesh: Mesh) -> None:
    mesh.load(corpus_path(f"{SAMPLES}/metrics.yaml"))
    mesh.service("caller")
    mesh.service("reviews", v1=200)
    assert (await mesh.call("caller", "GET http://reviews/")).status == 200
    for service, reporter in (("reviews", "server"), ("caller", "client")):
        labels = f'{{reporter="{reporter}",source="caller",destination="reviews-v1",message="twice the fun!"}}'
        assert await page(mesh, service, "istio_double_request_count") == {labels: "2"}


@pytest.mark.corpus
async def test_both_sides_count_the_bytes_of_connections(mesh: Mesh) -> None:
    mesh.load(corpus_path(f"{SAMPLES}/tcp-metrics.yaml"))
    ratings = mesh.service("ratings", labels={"version": "v2"}, binds=["mongodb:27017"]).workload
    mesh.service("mongodb", protocol="tcp", port=27017, v1=b"answer")
    connection = await ratings.connect("mongodb:27017")
    await connection.send(b"hello")
    assert await connection.receive() == b"answer"
    connection.close()
    await mesh.sleep(1)
    labels = '{source_service="ratings-v2",source_version="v2",destination_version="v1"}'
    for service in ("ratings", "mongodb"):
        assert await page(mesh, service, "istio_mongo_sent_bytes") == {labels: "6"}
        assert await page(mesh, service, "istio_mongo_received_bytes") == {labels: "5"}


@pytest.mark.corpus
async def test_attributes_of_kubernetes(mesh: Mesh) -> None:
    mesh.load(corpus_path("istio-1.4.0/samples/bookinfo/policy/mixer-rule-kubernetesenv-telemetry.yaml"))
    mesh.service("caller")
    mesh.service("reviews", v1=200)
    await mesh.call("caller", "GET http://reviews/")
    ((labels, count),) = (await page(mesh, "reviews", "istio_kube_request_count")).items()
    assert count == "1"
    assert 'response_code="200"' in labels
    assert 'source_workload="caller"' in labels
    assert 'destination_owner="unknown"' in labels


def metric(*names: str, kind: str = "COUNTER", **dimensions: str) -> str:
    """A metric with its rule."""
    labels = ", ".join(f"{name}: '{text}'" for name, text in dimensions.items())
    instance = f"{{compiledTemplate: metric, params: {{value: response.size, dimensions: {{{labels}}}}}}}"
    listed = f"{{name: sizes, instance_name: sizes.instance.default, kind: {kind}, label_names: [{', '.join(names)}]}}"
    handler = f"{{compiledAdapter: prometheus, params: {{metrics: [{listed}]}}}}"
    rule = mixer_rule("sizes", "sizes", "sizes", 'context.reporter.kind == "inbound"')
    return resource("instance", "sizes", instance) + resource("handler", "sizes", handler) + rule


async def test_a_metric_may_be_defined_anew(mesh: Mesh) -> None:
    mesh.service("caller")
    mesh.service("app", "12345")
    mesh.apply(metric("code", code="response.code"))
    await mesh.call("caller", "GET http://app/")
    assert await page(mesh, "app", "istio_sizes") == {'{code="200"}': "5"}
    mesh.apply(metric("code", "to", kind="GAUGE", code="response.code", to="destination.service.name"))
    await mesh.call("caller", "GET http://app/")
    assert await page(mesh, "app", "istio_sizes") == {'{code="200",to="app"}': "5"}


APP = "127.0.0.1:9080"
SENDER = Peer(workload="ingress", namespace="edge", labels=(("app", "ingress"),))
LOG = """
apiVersion: config.istio.io/v1alpha2
kind: logentry
metadata: {name: newlog, namespace: istio-system}
spec:
  severity: 'conditional(response.code == 404, "warning", "info")'
  timestamp: request.time
  variables:
    source: source.labels["app"] | source.workload.name | "unknown"
    user: source.user | "unknown"
    path: request.path
    responseCode: response.code | 0
    responseSize: response.size | 0
    latency: response.duration | "0ms"
---
apiVersion: config.istio.io/v1alpha2
kind: stdio
metadata: {name: log, namespace: istio-system}
spec: {severity_levels: {warning: 1}, outputAsJson: true, outputLevel: WARNING}
---
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: log, namespace: istio-system}
spec: {actions: [{handler: log.stdio, instances: [newlog.logentry]}]}
"""


async def logging_proxy(nursery: trio.Nursery, snapshot: Snapshot, *texts: str) -> RunningProxy:
    """A proxy whose log has only what these documents want there."""
    reports = compiled("---".join(texts)).telemetry.mixer
    assert reports is not None
    telemetry = Telemetry(SENDER, AccessLog(enabled=False), mixer=reports)
    return await RunningProxy.start(nursery, attrs.evolve(snapshot, telemetry=telemetry))


async def test_lines_in_the_log(nursery: trio.Nursery, autojump_clock: object) -> None:
    snapshot = gateway(route(forward("app")), endpoints={"app": [APP]})
    proxy = await logging_proxy(nursery, snapshot, LOG)
    upstream = await proxy.upstream(APP, "app")
    upstream.script(answer(200), answer(404, b"none"))
    await proxy.get("/fine")
    await proxy.get("/none")
    (line,) = await proxy.logs()
    assert line["time"].startswith("2027-01-15T08:00:0")
    del line["time"]
    assert list(line.items()) == [
        ("level", "warn"),
        ("instance", "newlog.logentry.istio-system"),
        ("latency", "0s"),
        ("path", "/none"),
        ("responseCode", 404),
        ("responseSize", 4),
        ("source", "ingress"),
        ("user", "unknown"),
    ]


BYTES = joined(
    resource("metric", "sent", "{value: connection.sent.bytes | 0, dimensions: {event: 'connection.event'}}"),
    resource("stdio", "log", "{outputAsJson: false}"),
    mixer_rule("log", "log", "sent", 'context.protocol == "tcp"'),
)


async def test_connections_of_opaque_bytes(nursery: trio.Nursery, autojump_clock: object) -> None:
    proxy = await logging_proxy(nursery, tcp(("app", 1), endpoints={"app": [APP]}), BYTES)
    await proxy.upstream(APP, "app")
    assert (await proxy.get()).status == 200
    await proxy.engine.drain(0.1)
    await trio.sleep(1)
    await proxy.log_writer.flush()
    moment, level, instance, values = proxy.sink.data.decode().split("\t")
    assert (moment[-1], level, instance) == ("Z", "info", "sent.metric.default")
    labels = json.loads(values)
    assert labels["value"] > 0
    assert labels["event"] == "close"
