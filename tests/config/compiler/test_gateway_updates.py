"""Changes that affect more than their own hosts. ``test_excerpts.py`` tries random ones."""

import pytest

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.model.mesh import Mesh, MeshBuilder
from tests.support.builders.compiled import compiled_halves
from tests.support.builders.documents import documents_by_key
from tests.support.builders.random_mesh import EDIT_SCOPES
from tests.support.builders.resources import joined, resource


def gateway(name, *hosts, protocol="HTTP", **server):
    port = {"number": 80 if protocol == "HTTP" else 90, "name": "p", "protocol": protocol}
    servers = [{"port": port, "hosts": hosts} | server]
    return resource("Gateway", name, {"selector": {"istio": "ingressgateway"}, "servers": servers})


def route(name, host, to="shop", kind="http", bound="g"):
    rules = [{"route": [{"destination": {"host": to}}]}]
    return resource("VirtualService", name, {"hosts": [host], "gateways": [bound], kind: rules})


def service(name, **spec):
    return resource("Service", name, {"ports": [{"port": 8080, "name": "http"}], **spec})


OTHER = route("other", "other.example")
REDIRECT = gateway("r", "a.example", "b.example", "c.example", tls={"httpsRedirect": True})
CASES = {
    "the first route": ([gateway("g", "*")], route("a", "a.example")),
    "the last route": ([gateway("g", "*"), route("a", "a.example")], route("a", "a.example", bound="x")),
    "a wildcard for a listed host": (
        [gateway("g", "a.example"), route("w", "*"), route("a", "a.example")],
        route("a", "a.example", "db"),
    ),
    "a new host below a wildcard": (
        [gateway("g", "a.example", "b.example"), route("w", "*")],
        route("b", "b.example", "db"),
    ),
    "a host that another Gateway redirects": ([gateway("g", "*"), REDIRECT, OTHER], route("b", "b.example")),
    "a redirected host that loses its route": (
        [
            gateway("g", "*"),
            REDIRECT,
            gateway("s", "d.example", tls={"httpsRedirect": True}),
            OTHER,
            route("d", "d.example"),
        ],
        route("d", "d.example", bound="x"),
    ),
    "the target of an alias": (
        [
            gateway("g", "*"),
            service("alias", type="ExternalName", externalName="new.default.svc.cluster.local"),
            route("a", "a.example", "alias"),
        ],
        service("new"),
    ),
    "a route to an alias": (
        [gateway("g", "*"), OTHER, service("alias", type="ExternalName", externalName="db.default.svc.cluster.local")],
        route("a", "a.example", "alias"),
    ),
    "a TCP route": (
        [gateway("g", "*", protocol="TCP"), route("a", "a.example", kind="tcp")],
        route("a", "a.example", "db", "tcp"),
    ),
    "a cluster that another host still uses": (
        [gateway("g", "*"), OTHER, route("a", "a.example")],
        route("a", "a.example", "db"),
    ),
    "a service for all clusters": (
        [gateway("g", "*", protocol="TLS", tls={"mode": "AUTO_PASSTHROUGH"})],
        service("new"),
    ),
}


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(("resources", "change"), CASES.values(), ids=CASES)
def test_a_change_gives_the_result_of_a_new_compilation(resources, change):
    present = documents_by_key(joined(service("shop"), service("db"), *resources))
    builder, flow = MeshBuilder(), MeshDataflow()
    assert len(present) == len(resources) + 2
    before = compiled_halves(builder.build(present.values()), EDIT_SCOPES[2], flow)
    present |= documents_by_key(change)
    after = compiled_halves(builder.build(present.values()), EDIT_SCOPES[2], flow)
    assert before != after == compiled_halves(Mesh.of(present.values()), EDIT_SCOPES[2], MeshDataflow())
