"""The sidecars of a service carry out the policies of its waypoint."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from tests.support.builders.ambient import (
    FOR_WAYPOINT,
    SETTING,
    USES,
    USUAL,
    WAYPOINT,
    WAYPOINT_CASES,
    WEB,
    policy,
    principal,
    service,
    source,
    targets,
    to,
    waypoint,
)
from tests.support.builders.resources import ACCEPT_PLAINTEXT, kubernetes_gateway, resource

pytestmark = pytest.mark.slow


async def allowed_calls(mesh: Mesh) -> str:
    """``plain`` has no sidecar and uses the address of the pod."""
    found = []
    for caller in ("web", "other", "plain"):
        for method in ("GET", "POST"):
            if caller == "plain":
                answer = await mesh.outsider().call(method, "http://10.1.1.1/", to=mesh.workload("reviews").inbound)
            else:
                answer = await mesh.call(caller, method, "http://reviews.default/")
            assert answer.status in (200, 403)
            found += [f"{caller} {method}"] * (answer.status == 200)
    return ", ".join(found)


async def test_allowed_calls(mesh: Mesh) -> None:
    mesh.apply(SETTING, ACCEPT_PLAINTEXT)
    mesh.put(USUAL, "case")
    mesh.service("reviews")
    mesh.service("web")
    mesh.service("other", namespace="elsewhere")
    found = {}
    for name, (text, _) in WAYPOINT_CASES.items():
        assert not mesh.put(text, "case"), name
        await mesh.settled()
        found[name] = await allowed_calls(mesh)
    assert found == {name: expected for name, (_, expected) in WAYPOINT_CASES.items()}


async def test_without_the_setting_everything_is_refused(mesh: Mesh) -> None:
    mesh.put(USUAL + FOR_WAYPOINT)
    mesh.service("reviews")
    mesh.service("web")
    assert (await mesh.call("web", "GET http://reviews/")).status != 200
    mesh.apply(SETTING)
    (await mesh.call("web", "GET http://reviews/")).expect(status=200)


async def test_tokens_and_logs(mesh: Mesh) -> None:
    rules = [{"issuer": "login", "jwks": '{"keys": [{"kty": "RSA", "n": "AQAB", "e": "AQAB"}]}'}]
    tokens = resource("RequestAuthentication", "a", {**targets("Service/reviews"), "jwtRules": rules})
    needed = policy("Service/reviews", source(notRequestPrincipals=["*"]) | to(paths=["/private"]), action="DENY")
    mesh.apply(SETTING, USUAL, tokens, needed)
    mesh.service("reviews")
    mesh.service("web")
    (await mesh.call("web", "GET http://reviews/")).expect(status=200)
    (await mesh.call("web", "GET http://reviews/private")).expect(status=403)
    (await mesh.call("web", "GET http://reviews/", headers={"authorization": "Bearer a.b.c"})).expect(status=401)
    logs = {**targets("Gateway/waypoint"), "accessLogging": [{"providers": [{"name": "envoy"}], "disabled": True}]}
    await mesh.apply(resource("Telemetry", "quiet", logs))
    snapshots = {name: mesh.workload(name).proxy.engine.config.snapshot for name in ("reviews", "web")}
    assert snapshots["reviews"].telemetry.access_logs.server == ()
    assert snapshots["web"].telemetry.access_logs is None


async def test_a_listed_gateway_uses_no_waypoint(mesh: Mesh) -> None:
    gateway = kubernetes_gateway("public")
    only_web = policy("Service/reviews", source(principals=WEB))
    mesh.apply(SETTING, gateway, waypoint(), only_web)
    mesh.put(service("reviews", USES), "case")
    mesh.service("reviews")
    mesh.service("public", account="public-istio")
    listed = policy("reviews", source(principals=[*WAYPOINT, *principal("public-istio")]))
    for text, status in (
        (service("reviews", USES), 403),
        (service("reviews", USES) + listed, 200),
        (service("reviews", {**USES, "istio.io/ingress-use-waypoint": "true"}) + listed, 403),
    ):
        mesh.put(text, "case")
        await mesh.settled()
        (await mesh.call("public", "GET http://reviews/")).expect(status=status)
