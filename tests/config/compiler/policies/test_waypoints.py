"""The sidecars of a service carry out the policies of its waypoint."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from tests.config.compiler.policies.ambient import (
    GATEWAY_API,
    SETTING,
    USES,
    namespace,
    policy,
    principal,
    resource,
    service,
    source,
    targets,
    to,
    waypoint,
)

pytestmark = pytest.mark.slow

USUAL = waypoint() + service("reviews", USES)
GET = to(methods=["GET"])
FOR_WAYPOINT = policy("Gateway/waypoint", GET)
WEB, WAYPOINT = principal("web"), principal("waypoint")
ALL = "web GET, web POST, other GET, other POST, plain GET, plain POST"
IN_MESH = "web GET, web POST, other GET, other POST"
GETS = "web GET, other GET, plain GET"
ELSEWHERE = {**USES, "istio.io/use-waypoint-namespace": "shared"}

CASES = {
    "gateway": (USUAL + FOR_WAYPOINT, GETS),
    "service": (USUAL + policy("Service/reviews", source(principals=WEB) | GET), "web GET"),
    "service without a waypoint": (service("reviews", {}) + policy("Service/reviews", GET), GETS),
    "class": (USUAL + policy("GatewayClass/istio-waypoint", GET, namespace="istio-system"), GETS),
    "class outside the root namespace": (USUAL + policy("GatewayClass/istio-waypoint", GET), ALL),
    "one of two policies allows": (USUAL + policy("Gateway/waypoint") + policy("Service/reviews", GET), GETS),
    "label of the namespace": (waypoint() + service("reviews", {}) + namespace(USES) + FOR_WAYPOINT, GETS),
    "none": (waypoint() + service("reviews", {"istio.io/use-waypoint": "none"}) + namespace(USES) + FOR_WAYPOINT, ALL),
    "another namespace": (
        waypoint(namespace="shared")
        + service("reviews", ELSEWHERE)
        + policy("Gateway/waypoint", GET, namespace="shared")
        + policy("Gateway/waypoint"),
        GETS,
    ),
    "waypoint for nothing": (waypoint("none") + service("reviews", USES) + FOR_WAYPOINT, ALL),
    "waypoint for workloads": (waypoint("workload") + service("reviews", {}) + namespace(USES) + FOR_WAYPOINT, GETS),
    "waypoint for all": (
        waypoint("all")
        + service("reviews", {})
        + namespace(USES)
        + policy("Gateway/waypoint")
        + policy("Service/reviews", GET),
        GETS,
    ),
    "missing waypoint": (service("reviews", USES) + FOR_WAYPOINT, GETS),
    "second service of the pods": (USUAL + service("twin", {}, app="reviews") + policy("Service/twin", GET), GETS),
    "port of the service": (USUAL + policy("Service/reviews", to(ports=["80"], methods=["GET"])), GETS),
    "port of the pod": (USUAL + policy("Service/reviews", to(ports=["8080"])), ""),
    "denied port": (
        USUAL + policy("Service/reviews", {"when": [{"key": "destination.port", "values": ["80"]}]}, action="DENY"),
        "",
    ),
    "both must allow": (USUAL + FOR_WAYPOINT + policy("reviews", source(principals=WEB)), "web GET"),
    "only the waypoint": (USUAL + FOR_WAYPOINT + policy("reviews", source(principals=WAYPOINT)), "web GET, other GET"),
    "only its namespace": (
        USUAL + policy("reviews", {"when": [{"key": "source.namespace", "values": ["default"]}]}),
        IN_MESH,
    ),
    "all but the waypoint": (USUAL + policy("reviews", source(notPrincipals=WAYPOINT), action="DENY"), IN_MESH),
    "denied caller": (
        USUAL + policy("reviews", source(principals=WEB), action="DENY"),
        "other GET, other POST, plain GET, plain POST",
    ),
    "an unused waypoint": (waypoint() + service("reviews", {}) + policy("reviews", source(principals=WAYPOINT)), ""),
    "HTTP in a selector policy": (USUAL + policy("reviews", GET), GETS),
}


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
    mesh.apply(SETTING)
    mesh.put(USUAL, "case")
    mesh.service("reviews")
    mesh.service("web")
    mesh.service("other", namespace="elsewhere")
    found = {}
    for name, (text, _) in CASES.items():
        assert not mesh.put(text, "case"), name
        await mesh.settled()
        found[name] = await allowed_calls(mesh)
    assert found == {name: expected for name, (_, expected) in CASES.items()}


async def test_without_the_setting_everything_is_refused(mesh: Mesh) -> None:
    mesh.put(USUAL + FOR_WAYPOINT)
    mesh.service("reviews")
    mesh.service("web")
    assert (await mesh.call("web", "GET http://reviews/")).status != 200
    mesh.apply(SETTING)
    (await mesh.call("web", "GET http://reviews/")).expect(status=200)


async def test_tokens_and_logs(mesh: Mesh) -> None:
    rules = [{"issuer": "login", "jwks": '{"keys": [{"kty": "RSA", "n": "AQAB", "e": "AQAB"}]}'}]
    tokens = resource(
        "security.istio.io/v1", "RequestAuthentication", "a", {**targets("Service/reviews"), "jwtRules": rules}
    )
    needed = policy("Service/reviews", source(notRequestPrincipals=["*"]) | to(paths=["/private"]), action="DENY")
    mesh.apply(SETTING, USUAL, tokens, needed)
    mesh.service("reviews")
    mesh.service("web")
    (await mesh.call("web", "GET http://reviews/")).expect(status=200)
    (await mesh.call("web", "GET http://reviews/private")).expect(status=403)
    (await mesh.call("web", "GET http://reviews/", headers={"authorization": "Bearer a.b.c"})).expect(status=401)
    logs = {**targets("Gateway/waypoint"), "accessLogging": [{"providers": [{"name": "envoy"}], "disabled": True}]}
    await mesh.apply(resource("telemetry.istio.io/v1", "Telemetry", "quiet", logs))
    snapshots = {name: mesh.workload(name).proxy.engine.config.snapshot for name in ("reviews", "web")}
    assert snapshots["reviews"].telemetry.access_logs.server == ()
    assert snapshots["web"].telemetry.access_logs is None


async def test_a_listed_gateway_uses_no_waypoint(mesh: Mesh) -> None:
    listeners = [{"name": "http", "port": 80, "protocol": "HTTP"}]
    gateway = resource(f"{GATEWAY_API}/v1", "Gateway", "public", {"gatewayClassName": "istio", "listeners": listeners})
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
