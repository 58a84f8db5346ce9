"""Endpoints that an operator wrote, and that name the application behind a sidecar."""

from __future__ import annotations

from pathlib import Path

import pytest
from trio.testing import MockClock

from meshd.config.yaml.document import Document
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Discovery
from tests.support.builders.compiled import cluster, compiled
from tests.support.builders.documents import documents
from tests.support.builders.workloads import FIRST, HOST, SidecarPipeline, endpoint, endpoint_slice, pod, registered

PLAIN, MTLS = {"plain 10.0.0.1:9080"}, {"mtls 10.0.0.1:15006"}


def resource(kind: str, content: str) -> str:
    version = "networking.istio.io/v1" if kind.endswith("Entry") else "v1"
    return f"{{apiVersion: {version}, kind: {kind}, metadata: {{name: reviews}}, {content}}}\n---\n"


def service_entry(content: str) -> str:
    ports = "[{number: 80, name: http, protocol: HTTP}]"
    return resource("ServiceEntry", f"spec: {{hosts: [{HOST}], location: MESH_INTERNAL, ports: {ports}, {content}}}")


def workload_entry(address: str = "10.0.0.1", port: int = 9080, labels: str = "") -> str:
    spec = f"{{address: {address}, ports: {{http: {port}}}, labels: {{app: reviews, {labels}}}}}"
    return resource("WorkloadEntry", f"spec: {spec}")


SERVICE = resource("Service", "spec: {selector: {app: reviews}, ports: [{port: 80, name: http, targetPort: 9080}]}")
ENDPOINTS = resource("Endpoints", "subsets: [{addresses: [{ip: 10.0.0.1}], ports: [{name: http, port: 9080}]}]")
LISTED = service_entry("resolution: STATIC, endpoints: [{address: 10.0.0.1, ports: {http: 9080}}]")
SELECTING = service_entry("resolution: STATIC, workloadSelector: {labels: {app: reviews}}")
WRITTEN = {
    "Endpoints": SERVICE + ENDPOINTS,
    "EndpointSlice": SERVICE + endpoint_slice(endpoint("10.0.0.1")),
    "WorkloadEntry": SERVICE + workload_entry(),
    "WorkloadEntry of a ServiceEntry": SELECTING + workload_entry(),
    "ServiceEntry": SERVICE + LISTED,
}


def called(pipeline: SidecarPipeline, text: str, *sidecars: Document) -> set[str]:
    """The endpoints of port 80. A written Service replaces the generated one."""
    written = documents(text)
    keys = {each.key for each in written}
    return pipeline.publish((*written, *(each for each in sidecars if each.key not in keys)), HOST)


@pytest.mark.parametrize("text", WRITTEN.values(), ids=WRITTEN)
async def test_plain_text_ends_with_the_first_sidecar(text: str, tmp_path: Path, autojump_clock: MockClock) -> None:
    first = SidecarPipeline(tmp_path)
    assert called(first, text) == PLAIN
    await first.save_after(lambda: called(first, text, *FIRST))
    assert called(first, text, *FIRST) == MTLS
    assert first.memory.findings == ()
    for pipeline in (first, SidecarPipeline(tmp_path)):
        assert called(pipeline, text) == set()
        (finding,) = pipeline.memory.findings
        assert "10.0.0.1:9080" in finding.message
        assert f"`meshd forget {HOST}`" in finding.message
        assert pipeline.memory.forget(HOST, "default") == HOST
        assert called(pipeline, text) == PLAIN


def test_endpoints_do_not_open_a_remembered_service(tmp_path: Path) -> None:
    pipeline = SidecarPipeline(tmp_path)
    assert called(pipeline, ENDPOINTS, *FIRST) == MTLS
    assert called(pipeline, ENDPOINTS) == set()


def test_an_endpoint_that_changes_to_the_application_is_closed(tmp_path: Path) -> None:
    pipeline, others = SidecarPipeline(tmp_path), (*documents(SERVICE), FIRST[0])
    assert pipeline.publish((*others, *documents(workload_entry("10.0.0.2"))), HOST) == MTLS | {"plain 10.0.0.2:9080"}
    assert pipeline.publish((*others, *documents(workload_entry())), HOST) == MTLS


def test_loopback_is_the_machine_of_the_control_plane(tmp_path: Path) -> None:
    pipeline, text = SidecarPipeline(tmp_path), SERVICE + workload_entry("127.0.0.2")
    assert called(pipeline, text, *registered("127.0.0.1", 9080)) == {"mtls 127.0.0.1:15006"}
    assert called(pipeline, text) == set()


@pytest.mark.parametrize(
    ("entry", "port"),
    [(workload_entry(port=9081), 9081), (workload_entry(labels="security.istio.io/tlsMode: disabled"), 9080)],
    ids=["another application", "label"],
)
def test_other_endpoints_stay(entry: str, port: int, tmp_path: Path) -> None:
    pipeline = SidecarPipeline(tmp_path)
    assert called(pipeline, SERVICE + entry, *FIRST) == MTLS | {f"plain 10.0.0.1:{port}"}
    assert called(pipeline, SERVICE + entry) == {f"plain 10.0.0.1:{port}"}
    assert pipeline.memory.findings == ()


def test_a_pod_in_a_file_keeps_the_port_of_its_sidecar(tmp_path: Path) -> None:
    pipeline, text = SidecarPipeline(tmp_path), SERVICE + pod("a", "10.0.0.1")
    assert called(pipeline, text, *FIRST) == MTLS
    assert called(pipeline, text) == MTLS


def test_a_service_that_does_not_select_the_sidecar_never_uses_it(tmp_path: Path) -> None:
    pipeline = SidecarPipeline(tmp_path)
    assert called(pipeline, LISTED, *FIRST) == PLAIN
    assert called(pipeline, LISTED) == PLAIN


# The limits that the threat model states.


@pytest.mark.parametrize("sidecars", [FIRST[:1], ()], ids=["running", "stopped"])
def test_calls_to_an_address_never_use_the_sidecar(sidecars: tuple[Document, ...]) -> None:
    for text, name in (
        (service_entry("resolution: NONE"), names.outbound_cluster(80, "", HOST)),
        (SERVICE, names.PASSTHROUGH),
    ):
        snapshot = compiled((*documents(text), *sidecars))
        found = cluster(snapshot, name)
        assert (found.discovery, found.tls) == (Discovery.ORIGINAL_DESTINATION, None)
        assert not any("10.0.0.1" in each.name for each in snapshot.listeners)


def test_the_address_of_a_headless_service_is_known_only_while_its_sidecar_runs() -> None:
    service = documents(resource("Service", "spec: {clusterIP: None, selector: {app: reviews}, ports: [{port: 9080}]}"))
    assert any("10.0.0.1" in each.name for each in compiled((*service, FIRST[0])).listeners)
    assert not any("10.0.0.1" in each.name for each in compiled(tuple(service)).listeners)
