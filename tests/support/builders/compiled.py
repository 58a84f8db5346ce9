"""Compiles documents to the snapshot of a proxy, and finds its parts by name."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, TypeVar

from meshd.analysis.explain.decision import Decision, Verdict
from meshd.analysis.explain.hops import decide_all
from meshd.analysis.explain.request import Call
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.policies.extensions import compile_extensions
from meshd.config.compiler.snapshot import compile_halves, compile_snapshot
from meshd.config.compiler.view import ProxyView
from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.chains import ConnectionProperties, describe_match, select_chain
from meshd.protocol.snapshot.cluster import Cluster, Endpoint
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.filters import Authorization
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import SecretRef, Snapshot, Telemetry
from meshd.protocol.snapshot.route import Forward, Route, VirtualHost
from tests.support.builders.documents import LOADER, documents

SIDECAR = ProxyAttributes()
GATEWAY = ProxyAttributes(kind="gateway", namespace="istio-system", labels=(("istio", "ingressgateway"),))


def compiled(text: str | tuple[Document, ...], scope: ProxyAttributes = SIDECAR) -> Snapshot:
    """Documents (or their YAML) as one proxy's snapshot."""
    return compile_snapshot(Mesh.of(documents(text) if isinstance(text, str) else text), scope)


def render(snapshot: Snapshot) -> dict[str, Any]:
    """Everything in a snapshot, by kind and name."""
    codecs = Codecs()

    def plain(kind: Any, value: Any, *without: str) -> Any:
        written = codecs.of(kind).write(value)
        assert isinstance(written, dict)
        return {key: each for key, each in written.items() if key not in without}

    return {
        "listeners": {
            each.name: plain(Listener, each, "name", "chains")
            | {"chains": {label: plain(FilterChain, chain, "name") for label, chain in labelled(each.chains)}}
            for each in snapshot.listeners
        },
        "routes": {
            table.name: {host.name: plain(VirtualHost, host, "name") for host in table.virtual_hosts}
            for table in snapshot.route_tables
        },
        "clusters": {each.name: plain(Cluster, each, "name") for each in snapshot.clusters},
        "endpoints": {
            group.cluster: [plain(Endpoint, each) for each in group.endpoints] for group in snapshot.endpoints
        },
        "secrets": {each.name: plain(SecretRef, each, "name")["version"] for each in snapshot.secrets},
        "telemetry": plain(Telemetry, snapshot.telemetry),
    }


def labelled(chains: tuple[FilterChain, ...]) -> Iterator[tuple[str, FilterChain]]:
    """Chains with a name for each: what it matches is part of it where several share theirs."""
    shared = Counter(each.name for each in chains)
    for each in chains:
        yield each.name if shared[each.name] == 1 else f"{each.name}, {describe_match(each.match)}", each


def virtual_host(snapshot: Snapshot, table: str, name: str) -> VirtualHost:
    """A virtual host, by its table and name."""
    (found,) = (
        host for each in snapshot.route_tables if each.name == table for host in each.virtual_hosts if host.name == name
    )
    return found


def routes(snapshot: Snapshot, table: str, name: str) -> tuple[Route, ...]:
    """The routes of a virtual host."""
    return virtual_host(snapshot, table, name).routes


def shares(route: Route) -> dict[str, int]:
    """Clusters and weights of a route that forwards."""
    assert isinstance(route.action, Forward)
    return {each.cluster: each.weight for each in route.action.clusters}


def cluster(snapshot: Snapshot, name: str) -> Cluster:
    """A cluster by name."""
    (found,) = (each for each in snapshot.clusters if each.name == name)
    return found


def endpoints(snapshot: Snapshot, name: str) -> tuple[Endpoint, ...]:
    """The endpoints of a cluster."""
    (found,) = (each for each in snapshot.endpoints if each.cluster == name)
    return found.endpoints


def listener(snapshot: Snapshot, name: str) -> Listener:
    """A listener by name."""
    (found,) = (each for each in snapshot.listeners if each.name == name)
    return found


def chain(snapshot: Snapshot, listener_name: str, name: str) -> FilterChain:
    """A filter chain by name."""
    (found,) = (each for each in listener(snapshot, listener_name).chains if each.name == name)
    return found


def authorization(snapshot: Snapshot, listener_name: str, name: str) -> Authorization:
    """The authorization of a chain."""
    found = chain(snapshot, listener_name, name)
    filters = found.http.filters if found.http is not None else found.filters
    (only,) = filters
    assert isinstance(only, Authorization)
    return only


Spec = TypeVar("Spec")


def http_filter(
    kind: type[Spec], mesh: Mesh, trust_domains: tuple[str, ...] = (), *, tokens: bool = False
) -> Spec | None:
    """The filter of this type for the workload ``app: web`` in the namespace ``default``."""
    view = ProxyView(mesh, ProxyAttributes(namespace="default", labels=(("app", "web"),)), MeshDataflow())
    compiled = compile_extensions(view, trust_domains, tokens=tokens)
    return next((each for each in compiled.http if isinstance(each, kind)), None)


MESH_TCP = ("istio",)


def selected_chain(snapshot: Snapshot, port: int, *, tls: bool, protocols: tuple[str, ...] = ()) -> str:
    """``http CLUSTER``, ``tcp CLUSTER``, with ``mtls`` in front when it is terminated; "" when refused."""
    connection = ConnectionProperties(port, "", "tls" if tls else "raw_buffer", protocols)
    chain = select_chain(listener(snapshot, "virtualInbound"), connection)
    if chain is None:
        return ""
    terminated = "mtls " if chain.tls is not None else ""
    if chain.http is not None:
        return f"{terminated}http {chain.http.route_table}"
    assert chain.tcp is not None
    return f"{terminated}tcp {chain.tcp.clusters[0][0]}"


REVIEWS_SIDECAR = ProxyAttributes(labels=(("app", "reviews"),), address="10.0.0.2")


def compile_for(proxy: ProxyAttributes, text: str, others: tuple[Any, ...]) -> Snapshot:
    """The text may have invalid resources, which the loader replaces with substitutes."""
    loaded = (each.document or each.stand_in for each in read_entries(LOADER, text, "test.yaml"))
    return compile_snapshot(Mesh.of((*others, *filter(None, loaded))), proxy)


def is_refused(snapshot: Snapshot, direction: Direction, call: Call) -> bool:
    return all(decision.verdict is not Verdict.ALLOW for decision in decide_all(snapshot, direction, call))


def compiled_halves(mesh, scope, flow):
    return [each and each.snapshot for each in compile_halves(mesh, scope, flow)]


def decide(snapshot: Snapshot, direction: Direction, call: Call) -> Decision:
    """A proxy's decision for the largest share of the calls."""
    return decide_all(snapshot, direction, call)[0]
