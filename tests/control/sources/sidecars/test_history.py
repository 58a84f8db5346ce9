"""Callers never return to plain text when a sidecar stops, for each source of instances."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest
from trio.testing import MockClock

from meshd.config.yaml.document import Document
from meshd.control.sources.instances import CONSUL, NOMAD, service_documents
from meshd.control.sources.sidecars.merge import NO_SIDECAR
from tests.support.builders.documents import documents
from tests.support.builders.workloads import (
    FIRST,
    HOST,
    ONE,
    SECOND,
    SERVICE,
    TWO,
    SidecarPipeline,
    endpoint,
    endpoint_slice,
    pod,
)

THREE = attrs.evolve(ONE, id="three", address="10.0.0.3")


@pytest.fixture(params=[CONSUL, NOMAD], ids=lambda each: each.name)
def pipeline(tmp_path: Path, request: pytest.FixtureRequest) -> SidecarPipeline:
    return SidecarPipeline(tmp_path, request.param)


def test_an_instance_gets_no_requests_while_its_sidecar_is_stopped(pipeline: SidecarPipeline) -> None:
    assert pipeline.called((ONE,)) == {"plain 10.0.0.1:9080"}
    assert pipeline.called((ONE,), *FIRST) == {"mtls 10.0.0.1:15006"}
    assert pipeline.called((ONE,)) == set()
    assert pipeline.mesh.health_problems[pipeline.host, "default"] == NO_SIDECAR
    (finding,) = pipeline.findings
    assert "10.0.0.1:9080" in finding
    assert f"`meshd forget {pipeline.host}`" in finding
    assert pipeline.called((ONE,), *FIRST) == {"mtls 10.0.0.1:15006"}
    assert pipeline.findings == []


def test_a_service_moves_into_the_mesh_one_instance_after_the_other(pipeline: SidecarPipeline) -> None:
    assert pipeline.called((ONE, TWO), *FIRST) == {"mtls 10.0.0.1:15006", "plain 10.0.0.2:21007"}
    assert pipeline.called((ONE, TWO)) == {"plain 10.0.0.2:21007"}
    assert pipeline.called((ONE, TWO), *SECOND) == {"mtls 10.0.0.2:15006"}
    assert pipeline.called((ONE, TWO)) == set()


def test_a_new_instance_waits_for_its_sidecar(pipeline: SidecarPipeline) -> None:
    pipeline.called((ONE,), *FIRST)
    assert pipeline.called((ONE, THREE), *FIRST) == {"mtls 10.0.0.1:15006"}
    assert pipeline.called(()) == set()
    assert pipeline.called((attrs.evolve(THREE, problem="it is starting"),)) == set()
    assert pipeline.findings == []
    assert pipeline.called((THREE,)) == set()


def test_a_tag_allows_plain_text_for_one_instance(pipeline: SidecarPipeline) -> None:
    pipeline.called((ONE,), *FIRST)
    tagged = attrs.evolve(THREE, tags=("security.istio.io/tlsMode|disabled",))
    assert pipeline.called((ONE, tagged)) == {"plain 10.0.0.3:9080"}


def test_only_the_full_name_allows_plain_text_again(pipeline: SidecarPipeline) -> None:
    pipeline.called((ONE,), *FIRST)
    documents = service_documents(pipeline.registry, f"{pipeline.registry.name}://", (ONE,))
    assert pipeline.publish(documents, pipeline.host) == set()
    assert pipeline.memory.forget("reviews", "default") == "reviews.default.svc.cluster.local"
    assert pipeline.publish(documents, pipeline.host) == set()
    assert pipeline.memory.forget(pipeline.host, "default") == pipeline.host
    assert pipeline.publish(documents, pipeline.host) == {"plain 10.0.0.1:9080"}
    assert pipeline.findings == []


def test_the_registry_may_have_the_port_of_the_sidecar(pipeline: SidecarPipeline) -> None:
    assert pipeline.called((attrs.evolve(ONE, port=15006),), *FIRST) == {"mtls 10.0.0.1:15006"}
    assert {each.app_port for _, found in pipeline.mesh.backends[pipeline.host, "default"] for each in found} == {9080}


async def test_a_restart_of_the_control_plane_opens_nothing(tmp_path: Path, autojump_clock: MockClock) -> None:
    first = SidecarPipeline(tmp_path)
    await first.save_after(lambda: first.called((ONE, TWO), *FIRST))
    assert SidecarPipeline(tmp_path).called((ONE, TWO, THREE)) == {"plain 10.0.0.2:21007"}


async def test_a_pod_without_injection_keeps_the_port_of_its_sidecar(tmp_path: Path, autojump_clock: MockClock) -> None:
    def cluster(name: str) -> tuple[Document, ...]:
        endpoints = endpoint_slice(endpoint("10.0.0.1", name))
        return tuple(documents(SERVICE + endpoints + pod(name, "10.0.0.1")))

    host, first = HOST, SidecarPipeline(tmp_path)
    assert first.publish(cluster("a"), host) == {"plain 10.0.0.1:9080"}
    await first.save_after(lambda: first.publish((*cluster("a"), FIRST[0]), host))
    for pipeline in (first, SidecarPipeline(tmp_path)):
        assert pipeline.publish(cluster("a"), host) == {"mtls 10.0.0.1:15006"}
        # Another pod has got the address.
        assert pipeline.publish(cluster("b"), host) == {"plain 10.0.0.1:9080"}
        assert pipeline.memory.sidecars.pods == {}
