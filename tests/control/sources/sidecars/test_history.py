"""Callers never return to plain text when a sidecar stops, for each source of instances."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.sources.instances import CONSUL, NOMAD, Instance, Registry, service_documents
from meshd.control.sources.sidecars.merge import NO_SIDECAR, SidecarMergeCache
from meshd.control.sources.tombstone_file import ServiceMemory
from tests.config.model.discovery import test_kubernetes as kubernetes
from tests.control.sources.test_consul_catalog import ONE, TWO, registered

FIRST, SECOND = registered("10.0.0.1", 9080), registered("10.0.0.2", 21007)[:1]
THREE = attrs.evolve(ONE, id="three", address="10.0.0.3")


class Plane:
    """The parts of a control plane between its sources and its mesh."""

    def __init__(self, state: Path, registry: Registry = CONSUL) -> None:
        self.registry, self.host = registry, registry.host_of("reviews")
        self.memory = ServiceMemory(state / "services.json")
        self.memory.load()
        self._cache = SidecarMergeCache(self.memory.sidecars)
        self.mesh = Mesh()

    def publish(self, documents: tuple[Document, ...], host: str) -> set[str]:
        """The endpoints of port 80."""
        self.mesh = Mesh.of(self.memory.complete(self._cache.of(documents, ())))
        self.memory.learn(self.mesh)
        # A remembered service has its own name as an endpoint, which the compiler leaves out.
        backends = (each for each in dict(self.mesh.backends[host, "default"])[80] if each.host != host)
        return {f"{'mtls' if each.mtls else 'plain'} {each.host}:{each.port}" for each in backends}

    def called(self, instances: tuple[Instance, ...], *sidecars: Document) -> set[str]:
        documents = service_documents(self.registry, f"{self.registry.name}://", instances)
        return self.publish((*documents, *sidecars), self.host)

    @property
    def findings(self) -> list[str]:
        return [each.message for each in self.memory.findings if self.host in each.resource]

    async def save_after(self, change: Callable[[], object]) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.memory.run)
            await trio.sleep(1)
            change()
            await trio.sleep(1)
            nursery.cancel_scope.cancel()


@pytest.fixture(params=[CONSUL, NOMAD], ids=lambda each: each.name)
def plane(tmp_path: Path, request: pytest.FixtureRequest) -> Plane:
    return Plane(tmp_path, request.param)


def test_an_instance_gets_no_requests_while_its_sidecar_is_stopped(plane: Plane) -> None:
    assert plane.called((ONE,)) == {"plain 10.0.0.1:9080"}
    assert plane.called((ONE,), *FIRST) == {"mtls 10.0.0.1:15006"}
    assert plane.called((ONE,)) == set()
    assert plane.mesh.unwell[plane.host, "default"] == NO_SIDECAR
    (finding,) = plane.findings
    assert "10.0.0.1:9080" in finding
    assert f"`meshd forget {plane.host}`" in finding
    assert plane.called((ONE,), *FIRST) == {"mtls 10.0.0.1:15006"}
    assert plane.findings == []


def test_a_service_moves_into_the_mesh_one_instance_after_the_other(plane: Plane) -> None:
    assert plane.called((ONE, TWO), *FIRST) == {"mtls 10.0.0.1:15006", "plain 10.0.0.2:21007"}
    assert plane.called((ONE, TWO)) == {"plain 10.0.0.2:21007"}
    assert plane.called((ONE, TWO), *SECOND) == {"mtls 10.0.0.2:15006"}
    assert plane.called((ONE, TWO)) == set()


def test_a_new_instance_waits_for_its_sidecar(plane: Plane) -> None:
    plane.called((ONE,), *FIRST)
    assert plane.called((ONE, THREE), *FIRST) == {"mtls 10.0.0.1:15006"}
    assert plane.called(()) == set()
    assert plane.called((attrs.evolve(THREE, trouble="it is starting"),)) == set()
    assert plane.findings == []
    assert plane.called((THREE,)) == set()


def test_a_tag_allows_plain_text_for_one_instance(plane: Plane) -> None:
    plane.called((ONE,), *FIRST)
    tagged = attrs.evolve(THREE, tags=("security.istio.io/tlsMode|disabled",))
    assert plane.called((ONE, tagged)) == {"plain 10.0.0.3:9080"}


def test_only_the_full_name_allows_plain_text_again(plane: Plane) -> None:
    plane.called((ONE,), *FIRST)
    documents = service_documents(plane.registry, f"{plane.registry.name}://", (ONE,))
    assert plane.publish(documents, plane.host) == set()
    assert plane.memory.forget("reviews", "default") == "reviews.default.svc.cluster.local"
    assert plane.publish(documents, plane.host) == set()
    assert plane.memory.forget(plane.host, "default") == plane.host
    assert plane.publish(documents, plane.host) == {"plain 10.0.0.1:9080"}
    assert plane.findings == []


def test_the_registry_may_have_the_port_of_the_sidecar(plane: Plane) -> None:
    assert plane.called((attrs.evolve(ONE, port=15006),), *FIRST) == {"mtls 10.0.0.1:15006"}
    assert {each.app_port for _, found in plane.mesh.backends[plane.host, "default"] for each in found} == {9080}


async def test_a_restart_of_the_control_plane_opens_nothing(tmp_path: Path, autojump_clock: MockClock) -> None:
    first = Plane(tmp_path)
    await first.save_after(lambda: first.called((ONE, TWO), *FIRST))
    assert Plane(tmp_path).called((ONE, TWO, THREE)) == {"plain 10.0.0.2:21007"}


async def test_a_pod_without_injection_keeps_the_port_of_its_sidecar(tmp_path: Path, autojump_clock: MockClock) -> None:
    def cluster(name: str) -> tuple[Document, ...]:
        endpoints = kubernetes.part(kubernetes.endpoint("10.0.0.1", name))
        return tuple(kubernetes.documents(kubernetes.SERVICE + endpoints + kubernetes.pod(name, "10.0.0.1")))

    host, first = kubernetes.HOST, Plane(tmp_path)
    assert first.publish(cluster("a"), host) == {"plain 10.0.0.1:9080"}
    await first.save_after(lambda: first.publish((*cluster("a"), FIRST[0]), host))
    for plane in (first, Plane(tmp_path)):
        assert plane.publish(cluster("a"), host) == {"mtls 10.0.0.1:15006"}
        # Another pod has got the address.
        assert plane.publish(cluster("b"), host) == {"plain 10.0.0.1:9080"}
        assert plane.memory.sidecars.pods == {}
