"""Proxies load the keys of an issuer in the mesh with mutual TLS."""

from __future__ import annotations

import json

import pytest

from meshd.protocol.messages.docker import service_address
from meshd.testing import respond
from tests.support.builders.compiled import SIDECAR, compiled
from tests.support.builders.resources import app_service, peer_authentication, resource
from tests.support.builders.tokens import Signer

ENTRY = "{hosts: [%s], location: MESH_INTERNAL, resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]}"
CONTAINER = {"clusterIP": service_address("nas.lan.svc.cluster.local"), "ports": [{"name": "http", "port": 80}]}
SERVICES = (
    app_service("login", "{name: http, port: 80}")
    + resource("ServiceEntry", "own", ENTRY % "own.test")
    + resource("ServiceEntry", "other", ENTRY % "other.test", namespace="other")
    + resource("Service", "nas", CONTAINER, namespace="lan")
)


def authentication(**rule):
    return resource("RequestAuthentication", "users", {"jwtRules": [rule]})


@pytest.mark.parametrize(
    ("url", "in_mesh"),
    [
        ("http://login.default/", True),
        ("http://own.test/", True),
        ("http://other.test/", False),
        ("http://nas.lan/", False),
        ("http://nas.lan.svc/", True),
        ("https://login:80/", False),
        ("http://login:81/", False),
    ],
)
def test_which_urls_name_a_service(url, in_mesh):
    snapshot = compiled(SERVICES + authentication(issuer="a", jwksUri=url), SIDECAR)
    assert ("keys_cluster='outbound|" in repr(snapshot.listeners)) == in_mesh


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule", [{"jwksUri": "http://login.default.svc.cluster.local/keys"}, {}], ids=["URL", "discovery"]
)
async def test_an_issuer_under_strict(mesh, rule):
    signer, issuer = Signer(), "http://login"
    mesh.put(peer_authentication("{mtls: {mode: STRICT}}") + authentication(issuer=issuer, **rule))
    discovery = respond(200, json.dumps({"issuer": issuer, "jwks_uri": f"{issuer}/keys"}))
    moved = respond(301, headers={"location": "/keys/"})
    mesh.service("login", [moved if rule else discovery, respond(200, signer.jwks)])
    mesh.service("web")
    headers = {"authorization": f"Bearer {signer.token(iss=issuer, exp=mesh.wall_clock() + 600)}"}
    assert (await mesh.call("login", "GET http://web/", headers=headers)).status == 200
