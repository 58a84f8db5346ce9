"""Gateways behind a Service, ingress listeners of a Sidecar, and policies, as traffic meets them."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from meshd.testing.processes import OUTBOUND
from tests.support.builders.resources import app_policy, gateway, resource, route_to
from tests.support.builders.tokens import Signer

pytestmark = pytest.mark.slow


PORTS = "{port: 80, targetPort: 8080, name: http}, {port: 81, targetPort: 8080, name: more}"
TRANSLATED = (
    resource("Service", "door", f"{{selector: {{istio: ingressgateway}}, ports: [{PORTS}]}}", namespace="istio-system")
    + gateway(
        "{port: {number: 80, name: http, protocol: HTTP}, hosts: [shop.example.com]},"
        " {port: {number: 81, name: more, protocol: HTTP}, hosts: [more.example.com], tls: {httpsRedirect: true}}"
    )
    + route_to("door", "shop.example.com", "reviews", gateway="gw", port=9080)
)


async def test_a_gateway_listens_where_its_service_sends(mesh: Mesh) -> None:
    mesh.service("reviews", b"[1]")
    mesh.gateway()
    mesh.apply(TRANSLATED)
    door = "istio-ingressgateway"
    (await mesh.call(door, "GET http://shop.example.com:8080/")).expect(status=200, hosts=["reviews"])
    # Both servers are there, each with its own hosts.
    redirected = await mesh.call(door, "GET http://more.example.com:8080/a")
    assert (redirected.status, redirected.headers["location"]) == (301, "https://more.example.com:8080/a")
    assert (await mesh.call(door, "GET http://nobody.example.com:8080/")).status == 404


INGRESS = """
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: reviews}
spec:
  workloadSelector: {labels: {app: reviews}}
  ingress: [{port: {number: 7000, protocol: HTTP, name: http}, defaultEndpoint: "127.0.0.1:9080"}]
"""
FREE = '{from: [{source: {serviceAccounts: [page]}}], to: [{operation: {ports: ["7000"], paths: ["/free/{**}"]}}]}'
INGRESS += app_policy("PeerAuthentication", "reviews", "mtls: {mode: STRICT}")
INGRESS += app_policy("AuthorizationPolicy", "reviews", f"rules: [{FREE}]")


async def test_a_sidecar_takes_what_is_listed_for_the_applications_endpoint(mesh: Mesh) -> None:
    mesh.service("reviews", b"[1]")
    mesh.service("page")
    mesh.service("other")
    mesh.apply(INGRESS)
    # The listener's port is what policies speak of; the application is at its own.
    (await mesh.call("page", "GET http://reviews:9080/free/a/b")).expect(status=200, hosts=["reviews"], mtls=True)
    (await mesh.call("page", "GET http://reviews:9080/else")).expect(status=403)
    (await mesh.call("other", "GET http://reviews:9080/free/a")).expect(status=403)


READERS = """rules: [{
  from: [{source: {requestPrincipals: ["me/*"], namespaces: [default]}}],
  when: [{key: "request.auth.claims[scope]", values: [read]}]}]"""
CUSTOM = "action: CUSTOM, provider: {name: nobody}, rules: [{to: [{operation: {paths: [/asked]}}]}]"
TOKENS = app_policy("AuthorizationPolicy", "reviews", READERS)
TOKENS += app_policy("AuthorizationPolicy", "reviews", CUSTOM, name="asked")


async def test_who_is_let_in_by_a_token(mesh: Mesh) -> None:
    mesh.service("reviews", b"[1]")
    mesh.service("page")
    signer = Signer()

    async def status(path: str = "/", **claims: object) -> int:
        headers = {"authorization": f"Bearer {signer.token(**claims)}"} if claims else {}
        return (await mesh.call("page", f"GET http://reviews:9080{path}", headers=headers)).status

    await mesh.apply(TOKENS)
    assert await status(scope="read") == 403, "nobody verifies it"
    await mesh.apply(
        app_policy("RequestAuthentication", "reviews", f"jwtRules: [{{issuer: me, jwks: '{signer.jwks}'}}]")
    )
    assert await status(scope="write read") == 200
    assert await status(scope="write") == 403
    assert await status() == 403
    assert await status(iss="you", scope="read") == 401
    assert await status("/asked", scope="read") == 403, "nobody can be asked"


@pytest.mark.parametrize("name", ["reviews", "reviews.default.svc.cluster.local"])
async def test_a_program_that_uses_a_proxy_reaches_the_mesh(mesh: Mesh, name: str) -> None:
    """CONNECT to the sidecar beside it: what follows is routed as if the program had called the service itself."""
    reviews = mesh.service("reviews", b"[1]")
    page = mesh.service("page")
    await mesh.settled()
    connection = await mesh.network.machine(page.workload.ip).connect(OUTBOUND)
    await connection.send(b"CONNECT %b:9080 HTTP/1.1\r\nhost: x\r\n\r\n" % name.encode())
    assert (await connection.receive()).startswith(b"HTTP/1.1 200 OK\r\n")
    await connection.send(b"GET / HTTP/1.1\r\nhost: %b:9080\r\n\r\n" % name.encode())
    answer = b""
    while not answer.endswith(b"[1]"):
        answer += await connection.receive()
    assert answer.startswith(b"HTTP/1.1 200 OK\r\n")
    assert reviews.requests[0].headers["x-forwarded-client-cert"].endswith("/sa/page")
    connection.close()


async def test_the_name_decides_between_databases_with_the_same_port(mesh: Mesh) -> None:
    for name in ("orders-db", "users-db"):
        mesh.service(name, name.encode(), protocol="tcp", port=3306)
    page = mesh.service("page")
    await mesh.settled()
    for name in (b"orders-db", b"users-db"):
        connection = await mesh.network.machine(page.workload.ip).connect(OUTBOUND)
        await connection.send(b"CONNECT %b:3306 HTTP/1.1\r\nhost: x\r\n\r\n" % name)
        assert (await connection.receive()).startswith(b"HTTP/1.1 200 OK\r\n")
        await connection.send(b"hello")
        assert await connection.receive() == name
        connection.close()
