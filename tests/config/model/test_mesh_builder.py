"""What a document is made into is made once."""

from __future__ import annotations

import attrs

from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.yaml.document import Document
from tests.support.builders.documents import documents
from tests.support.counting import counting_lines

ROUTE = Document.of(VirtualService(hosts=("a",)), "route")
SERVICE = Document.of(Service(ports=(ServicePort(80),)), "a")


def test_the_same_document_keeps_what_it_became() -> None:
    builder = MeshBuilder()
    before = builder.build((ROUTE, SERVICE))
    other = Document.of(VirtualService(hosts=("b",)), "other")
    after = builder.build((ROUTE, SERVICE, other))
    assert after.virtual_services[1] is before.virtual_services[0]
    assert after.services[0] is before.services[0]
    changed = builder.build((attrs.evolve(ROUTE, resource=VirtualService(hosts=("c",))), SERVICE))
    assert [rule.resource.hosts for rule in changed.virtual_services] == [("c",)]


def test_it_forgets_what_was_not_used_last_time() -> None:
    builder = MeshBuilder()
    first = builder.build((ROUTE,)).virtual_services[0]
    builder.build(())
    assert builder.build((ROUTE,)).virtual_services[0] is not first


def test_a_copy_changes_by_itself() -> None:
    builder = MeshBuilder()
    before = builder.build((ROUTE, SERVICE))
    copy = builder.copy()
    changed = attrs.evolve(ROUTE, resource=VirtualService(hosts=("c",)))
    after = copy.build((changed, SERVICE))
    assert [rule.resource.hosts for rule in after.virtual_services] == [("c",)]
    assert after.services == before.services
    assert copy.copy().build((changed, SERVICE)).virtual_services[0] is after.virtual_services[0]
    assert builder.build((ROUTE, SERVICE)).virtual_services[0] is before.virtual_services[0]


def services_in(*namespaces: str) -> list[Document]:
    return [attrs.evolve(SERVICE, namespace=namespace) for namespace in namespaces]


def test_a_copy_discovers_only_the_namespace_of_a_change() -> None:
    def work(others: int) -> int:
        builder, kept = MeshBuilder(), services_in(*(f"n{number}" for number in range(others)))
        builder.build((*kept, SERVICE))
        with counting_lines() as lines:
            assert len(builder.copy().build(kept).services) == others
        return sum(count for (file, _), count in lines.items() if file.endswith("dataflow.py"))

    assert work(1) == work(5)


NODE = "{apiVersion: v1, kind: Node, metadata: {name: one, labels: {topology.kubernetes.io/region: %s}}}"
PODS = """
{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {selector: {app: a}, ports: [{port: 80}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: p, labels: {app: a}}
spec: {nodeName: one}
status: {podIP: 10.0.0.1, phase: Running, conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Endpoints
metadata: {name: a}
subsets: [{addresses: [{ip: 10.0.0.1, targetRef: {kind: Pod, name: p, namespace: default}}], ports: [{port: 80}]}]
"""


def test_a_copy_follows_the_nodes_of_pods() -> None:
    builder, pods = MeshBuilder(), documents(PODS)
    before = builder.build((*pods, *documents(NODE % "east")))
    moved = (*pods, *documents(NODE % "west"))
    copy = builder.copy()
    assert dict(copy.build(moved).backends) == dict(Mesh.of(moved).backends) != dict(before.backends)
    without_service = moved[1:]
    assert not copy.copy().build(without_service).backends
