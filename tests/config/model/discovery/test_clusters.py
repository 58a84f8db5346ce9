"""What several clusters have in common, and what each has for itself."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.analyzers.registry import analyze
from meshd.analysis.describe.workloads import endpoint_lines as endpoints_of
from meshd.analysis.explain.config import MeshConfiguration
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.documents.source import OPERATOR_RANK, REGISTRY_RANK, Entry, SourceSet
from meshd.config.kinds.kubernetes import EndpointSlice
from meshd.config.kinds.mesh.config import ServiceSettings, Settings
from meshd.config.model.discovery.clusters import is_local
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from tests.support.builders.compiled import endpoints
from tests.support.builders.documents import documents
from tests.support.builders.resources import mesh_config

WEB = "outbound|80||web.default.svc.cluster.local"
CLUSTER = "topology.istio.io/cluster"
OPEN = ServiceSettings(Settings(clusterLocal=False), ("*.kube-system.svc.cluster.local",))
OWN = ServiceSettings(Settings(clusterLocal=True), ("*.shop.svc.cluster.local",))
EXCEPT = ServiceSettings(Settings(clusterLocal=False), ("web.shop.svc.cluster.local",))


@pytest.mark.parametrize(
    ("host", "settings", "local"),
    [
        ("web.default.svc.cluster.local", (), False),
        ("kubernetes.default.svc.cluster.local", (), True),
        ("dns.kube-system.svc.cluster.local", (), True),
        ("dns.kube-system.svc.cluster.local", (OPEN,), False),
        ("web.shop.svc.cluster.local", (OWN,), True),
        ("web.shop.svc.cluster.local", (OWN, EXCEPT), False),
        ("db.shop.svc.cluster.local", (OWN, EXCEPT), True),
    ],
)
def test_what_clusters_keep_to_themselves(host: str, settings: tuple[ServiceSettings, ...], local: bool) -> None:
    assert is_local(host, settings) is local


def cluster(name: str, address: str, pod: str, namespace: str = "default", more: str = "") -> SourceSet:
    """A cluster with the Service ``web``, as its source publishes it; "" is the control plane's own."""
    text = f"""
apiVersion: v1
kind: Service
metadata: {{name: web, namespace: {namespace}}}
spec: {{clusterIP: {address}, ports: [{{name: tcp, port: 80}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: web{name}, namespace: {namespace}, labels: {{kubernetes.io/service-name: web}}}}
addressType: IPv4
endpoints: [{{addresses: [{pod}]}}]
ports: [{{name: tcp, port: 8080}}]
{more}"""
    found = [in_cluster(each, name) for each in documents(text)]
    rank = REGISTRY_RANK if name else OPERATOR_RANK
    return SourceSet(
        name or "store", tuple(Entry(each.key, each, rank=rank, file=f"{name}{each.name}") for each in found)
    )


def in_cluster(document: Document, name: str) -> Document:
    resource = document.resource
    if isinstance(resource, EndpointSlice):
        resource = attrs.evolve(resource, cluster=name)
    return attrs.evolve(document, resource=resource, cluster=name)


def joined(*sets: SourceSet) -> Mesh:
    return Mesh.of(combine_sources(apply_source_set({}, each) for each in sets).documents, home="east")


def seen(mesh: Mesh, name: str, host: str = "web.default.svc.cluster.local") -> tuple[list[str], list[str]]:
    """Where a proxy of a cluster listens for a service, and whom it calls."""
    snapshot = compile_snapshot(mesh, ProxyAttributes(labels=((CLUSTER, name),) if name else ()))
    listening = [each.name.partition("_")[0] for each in snapshot.listeners if each.name.endswith("_80")]
    return listening, [each.host for each in endpoints(snapshot, f"outbound|80||{host}")]


def test_a_service_has_an_address_in_each_cluster_and_the_endpoints_of_all() -> None:
    mesh = joined(cluster("", "10.96.0.1", "10.1.0.1"), cluster("west", "10.96.0.2", "10.2.0.1"))
    both = ["10.1.0.1", "10.2.0.1"]
    assert seen(mesh, "") == seen(mesh, "east") == (["10.96.0.1"], both)
    assert seen(mesh, "west") == (["10.96.0.2"], both)


def test_another_clusters_address_takes_nobodys_place() -> None:
    own = cluster("", "10.96.0.1", "10.1.0.1", "shop")
    mesh = joined(own, cluster("west", "10.96.0.1", "10.2.0.1"))
    assert [service.addresses for service in mesh.services] == [("10.96.0.1",)] * 2
    (listening, called), from_there = seen(mesh, ""), seen(mesh, "west")
    assert (called, from_there) == (["10.2.0.1"], (["10.96.0.1"], ["10.2.0.1"]))
    assert seen(mesh, "", "web.shop.svc.cluster.local")[1] == ["10.1.0.1"]
    made_up, kept = sorted(listening, reverse=True)
    assert (kept, made_up.rpartition(".")[0].startswith("240.241.")) == ("10.96.0.1", True)


def test_what_is_local_is_called_within_each_cluster() -> None:
    hosts = "serviceSettings: [{settings: {clusterLocal: true}, hosts: ['*.default.svc.cluster.local']}]"
    settings = mesh_config(hosts)
    mesh = joined(cluster("", "10.96.0.1", "10.1.0.1", more=settings), cluster("west", "10.96.0.2", "10.2.0.1"))
    assert seen(mesh, "")[1] == ["10.1.0.1"]
    assert seen(mesh, "west")[1] == ["10.2.0.1"]


def test_a_subset_can_be_a_cluster() -> None:
    rule = f"""
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: web}}
spec:
  host: web
  subsets: [{{name: here, labels: {{{CLUSTER}: east}}}}, {{name: there, labels: {{{CLUSTER}: west}}}}]
"""
    mesh = joined(cluster("", "10.96.0.1", "10.1.0.1", more=rule), cluster("west", "10.96.0.2", "10.2.0.1"))
    snapshot = compile_snapshot(mesh, ProxyAttributes())
    assert snapshot.telemetry.node.cluster == "east"
    assert [each.peer.cluster for each in endpoints(snapshot, WEB)] == ["east", "west"]
    found = {
        subset: [each.host for each in endpoints(snapshot, f"outbound|80|{subset}|web.default.svc.cluster.local")]
        for subset in ("here", "there")
    }
    assert found == {"here": ["10.1.0.1"], "there": ["10.2.0.1"]}


def test_who_joins_does_not_change_what_a_service_is() -> None:
    older, newer = cluster("north", "10.96.0.1", "10.1.0.1"), cluster("west", "10.96.0.2", "10.2.0.1")
    at = {"north": "2026-01-01T00:00:00Z", "west": "2026-02-01T00:00:00Z"}
    dated = [
        SourceSet(
            each.name,
            tuple(
                attrs.evolve(entry, document=attrs.evolve(entry.document, creation_timestamp=at[each.name]))
                for entry in each.entries
                if entry.document is not None
            ),
        )
        for each in (newer, older)
    ]
    (service,) = joined(*dated).services
    assert service.addresses == ("10.96.0.1",)


def test_a_service_that_differs_between_clusters_is_told() -> None:
    documents_of = lambda *sets: combine_sources(apply_source_set({}, each) for each in sets).documents  # noqa: E731
    same = documents_of(cluster("", "10.96.0.1", "10.1.0.1"), cluster("west", "10.96.0.2", "10.2.0.1"))
    assert [each for each in analyze(same) if each.code == "IST0170"] == []
    other = documents_of(cluster("", "10.96.0.1", "10.1.0.1"), cluster("west", "None", "10.2.0.1"))
    (finding,) = (each for each in analyze(other) if each.code == "IST0170")
    assert finding.message == "this service differs in west: one is headless"
    own = (cluster(name, at, "10.1.0.1", "kube-system") for name, at in (("", "10.96.0.1"), ("west", "None")))
    assert [each for each in analyze(documents_of(*own)) if each.code == "IST0170"] == []


def test_descriptions_say_in_which_cluster_somebody_is() -> None:
    sets = cluster("", "10.96.0.1", "10.1.0.1"), cluster("west", "10.96.0.2", "10.1.0.1")
    config = MeshConfiguration.of(
        combine_sources(apply_source_set({}, each) for each in sets).documents, complete=True, home="east"
    )
    (service,) = config.mesh.services
    assert [(each.address, each.cluster) for each in endpoints_of(config, service)] == [
        ("10.1.0.1:8080", "east"),
        ("10.1.0.1:8080", "west"),
    ]


def test_each_cluster_has_its_own_by_a_name_that_several_have() -> None:
    def named(name: str, pod: str) -> SourceSet:
        found = cluster(name, "None", pod)
        return attrs.evolve(found, entries=tuple(map(with_hostname, found.entries)))

    def with_hostname(entry: Entry) -> Entry:
        document = entry.document
        assert document is not None
        if not isinstance(document.resource, EndpointSlice):
            return entry
        members = tuple(attrs.evolve(each, hostname="db-0") for each in document.resource.endpoints)
        return attrs.evolve(
            entry, document=attrs.evolve(document, resource=attrs.evolve(document.resource, endpoints=members))
        )

    mesh = joined(named("", "10.1.0.1"), named("west", "10.2.0.1"))

    def known(name: str) -> dict[str, str]:
        snapshot = compile_snapshot(mesh, ProxyAttributes(labels=((CLUSTER, name),)))
        return {each.host: each.hostname for each in endpoints(snapshot, WEB)}

    assert known("east") == {"10.1.0.1": "db-0", "10.2.0.1": ""}
    assert known("west") == {"10.1.0.1": "", "10.2.0.1": "db-0"}
