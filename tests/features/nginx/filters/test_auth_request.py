"""The annotation ``auth-url``, with requests through a gateway."""

from __future__ import annotations

import pytest

from meshd.testing import Action, Received, respond
from tests.support.mesh.nginx import ingress, seen, serve

pytestmark = pytest.mark.slow
URL = "http://login.default.svc.cluster.local:9080/check?app=$ingress_name"


def login(request: Received) -> Action:
    """The cookie is the status."""
    headers = {"x-user": "ann", "set-cookie": "fresh=1", "www-authenticate": "Bearer"}
    return respond(int(request.headers.get("cookie", "401")), "private", headers)


async def test_the_service_decides(mesh) -> None:
    asked: list[Received] = []
    annotations = {"auth-url": URL, "auth-response-headers": "X-User, X-Groups"}
    gateway = await serve(mesh, ingress(annotations), login=lambda request: asked.append(request) or login(request))
    answer = await gateway.call(
        "POST http://a.test/x?y", body="b", headers={"cookie": "202", "x-user": "b", "x-groups": "c"}
    )
    assert (seen(answer)["x-user"], seen(answer).get("x-groups"), answer.headers["set-cookie"]) == (
        "ann",
        None,
        "fresh=1",
    )
    [request] = asked
    assert (request.method, request.path, request.body) == ("GET", "/check?app=web", b"")
    assert (request.headers["x-original-url"], request.headers["x-original-method"]) == ("http://a.test/x?y", "POST")
    assert request.headers["x-auth-request-redirect"] == "/x?y"
    for own, status, challenge in (("401", 401, "Bearer"), ("403", 403, None), ("302", 500, None), ("503", 500, None)):
        answer = await gateway.call("GET http://a.test/", headers={"cookie": own})
        assert (answer.status, answer.headers.get("www-authenticate")) == (status, challenge)
        assert b"private" not in answer.body
        assert "set-cookie" not in answer.headers


@pytest.mark.parametrize("host", ["$host", "a.test"])
async def test_a_service_behind_the_same_gateway(mesh, host) -> None:
    annotations = {"auth-url": f"https://{host}/oauth2/auth", "auth-signin": "https://$host/oauth2/start"}
    gateway = await serve(mesh, ingress(annotations), ingress({}, "/oauth2", name="login", to="login"), login=login)
    answer = await gateway.call("GET http://a.test/x?y=1&z")
    location = "https://a.test/oauth2/start?rd=http://a.test%2Fx%3Fy%3D1%26z"
    assert (answer.status, answer.headers["location"], answer.headers["set-cookie"]) == (302, location, "fresh=1")
    assert (await gateway.call("GET http://a.test/", headers={"cookie": "200"})).status == 200


async def test_a_missing_service_refuses(mesh) -> None:
    gateway = await serve(mesh, ingress({"auth-url": URL}), ingress({"auth-url": "http://x.invalid/"}, "/x", name="x"))
    for path in ("/", "/x"):
        assert (await gateway.call(f"GET http://a.test{path}")).status == 500


async def test_satisfy_any(mesh) -> None:
    friend = mesh.outsider()
    annotations = {"auth-url": URL, "auth-response-headers": "x-user", "whitelist-source-range": friend.ip}
    gateway = await serve(
        mesh, ingress({**annotations, "satisfy": "any"}), ingress(annotations, "/all", name="all"), login=login
    )
    assert "x-user" not in seen(await friend.call("GET http://a.test/", to=gateway, headers={"x-user": "forged"}))
    assert (await friend.call("GET http://a.test/all", to=gateway)).status == 401
    assert (await gateway.call("GET http://a.test/")).status == 401
    assert (await gateway.call("GET http://a.test/", headers={"cookie": "200"})).status == 200
    assert (await gateway.call("GET http://a.test/all", headers={"cookie": "200"})).status == 403


async def test_the_details(mesh) -> None:
    asked: list[Received] = []
    annotations = {
        "auth-url": URL,
        "auth-method": "POST",
        "auth-request-redirect": "https://$host/back",
        "auth-signin": "https://login.test/?a=b",
        "auth-signin-redirect-param": "next",
        "auth-always-set-cookie": "true",
    }
    gateway = await serve(mesh, ingress(annotations), login=lambda request: asked.append(request) or login(request))
    answer = await gateway.call("GET http://a.test/x")
    assert answer.headers["location"] == "https://login.test/?a=b&next=http://a.test%2Fx"
    assert (asked[0].method, asked[0].headers["x-auth-request-redirect"]) == ("POST", "https://a.test/back")
    assert (await gateway.call("GET http://a.test/", headers={"cookie": "403"})).headers["set-cookie"] == "fresh=1"
