"""Callers carry out the policies of a waypoint if the sidecars of the service cannot."""

from __future__ import annotations

import pytest

from meshd.errors import MeshdError
from meshd.testing import Mesh
from tests.support.builders.ambient import (
    FROM_WEB,
    SETTING,
    USES,
    policy,
    service,
    targets,
    to,
    waypoint,
)
from tests.support.builders.resources import resource

pytestmark = pytest.mark.slow


def external(mesh: Mesh, protocol: str) -> str:
    server = mesh.service("server", b"hello", sidecar=False, port=80, protocol=protocol, namespace="outside").workload
    ports = [{"name": protocol, "number": 80, "protocol": protocol.upper()}]
    spec = {"hosts": ["api.example"], "ports": ports, "resolution": "STATIC", "endpoints": [{"address": server.ip}]}
    return resource("ServiceEntry", "api", {**spec, "addresses": ["240.0.0.9"]}, labels=USES)


async def test_external_host(mesh: Mesh) -> None:
    mesh.apply(SETTING, waypoint(), external(mesh, "http"))
    mesh.apply(policy("ServiceEntry/api", FROM_WEB | to(paths=["/public"], ports=["80"])))
    mesh.service("web")
    mesh.service("other")
    (await mesh.call("web", "GET http://api.example/public")).expect(status=200)
    (await mesh.call("web", "GET http://api.example/private")).expect(status=403)
    (await mesh.call("other", "GET http://api.example/public")).expect(status=403)
    tokens = {**targets("Gateway/waypoint"), "jwtRules": [{"issuer": "a", "jwksUri": "https://a.example/keys"}]}
    mesh.apply(resource("RequestAuthentication", "a", tokens))
    answer = await mesh.call("web", "GET http://api.example/public")
    assert answer.status == 403
    assert "RequestAuthentication default/a" in answer.reason


async def test_tcp_to_an_external_host(mesh: Mesh) -> None:
    mesh.apply(SETTING, waypoint(), external(mesh, "tcp"), policy("Gateway/waypoint", FROM_WEB))
    received = {}
    for name in ("web", "other"):
        workload = mesh.service(name, binds=("api.example:80",)).workload
        try:
            connection = await workload.connect("api.example:80")
            received[name] = bool(await connection.receive())
        except MeshdError:
            received[name] = False
    assert received == {"web": True, "other": False}


async def test_a_route_does_not_bypass_the_policy(mesh: Mesh) -> None:
    parents = [{"group": "", "kind": "Service", "name": "reviews"}]
    rewrite = {"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/"}}}
    rules = [
        {
            "matches": [{"path": {"value": "/old"}}],
            "filters": [rewrite],
            "backendRefs": [{"name": "reviews", "port": 80}],
        },
        {"backendRefs": [{"name": "canary", "port": 80}]},
    ]
    mesh.apply(SETTING, waypoint(), service("reviews", USES), service("canary", {}))
    mesh.apply(resource("HTTPRoute", "reviews", {"parentRefs": parents, "rules": rules}))
    mesh.apply(policy("Service/reviews", to(paths=["/admin", "/old/admin"]), action="DENY"))
    for name in ("reviews", "canary", "web"):
        mesh.service(name)
    (await mesh.call("web", "GET http://reviews/")).expect(status=200, served_by="canary")
    (await mesh.call("web", "GET http://reviews/old")).expect(status=200, served_by="reviews")
    (await mesh.call("web", "GET http://reviews/admin")).expect(status=403)
    (await mesh.call("web", "GET http://reviews/old/admin")).expect(status=403)
    (await mesh.call("web", "GET http://canary/admin")).expect(status=200)
