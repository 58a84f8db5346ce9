"""The policies of the called service decide, before its routes change a request or send it to another service."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from tests.support.builders.ambient import SETTING, USES, policy, principal, route, service, source, to, waypoint
from tests.support.builders.resources import ACCEPT_PLAINTEXT

pytestmark = pytest.mark.slow

ONLY_WAYPOINT = source(principals=principal("waypoint"))
ADMIN = to(paths=["/admin"])


async def statuses(mesh: Mesh, *urls: str, **more) -> list[int]:
    await mesh.settled()
    return [(await mesh.call("web", f"GET http://{each}", **more)).status for each in urls]


async def test_a_canary_sees_the_waypoint_only_for_routed_requests(mesh: Mesh) -> None:
    mesh.apply(SETTING, waypoint(), service("reviews", USES), service("canary", {}), route("reviews", "canary"))
    mesh.apply(policy("Service/reviews", ADMIN, action="DENY"), ACCEPT_PLAINTEXT)
    for name in ("reviews", "canary", "web"):
        mesh.service(name)
    others = source(notPrincipals=principal("waypoint"))
    for own in (policy("canary", ONLY_WAYPOINT), policy("canary", others, action="DENY")):
        mesh.put(own, "own")
        assert await statuses(mesh, "reviews/", "reviews/admin", "canary/") == [200, 403, 403]
        plain = await mesh.outsider().call("GET", "http://reviews/", to=mesh.workload("canary").inbound)
        assert plain.status == 403


async def test_services_with_the_same_pods_have_their_own_policies(mesh: Mesh) -> None:
    mesh.apply(SETTING, waypoint(), service("reviews", USES), service("v1", USES, app="reviews"))
    mesh.apply(policy("Gateway/waypoint"), policy("reviews", ONLY_WAYPOINT), policy("Service/reviews", {}))
    mesh.service("reviews")
    mesh.service("web")
    assert await statuses(mesh, "reviews/", "v1/") == [200, 403]
    mesh.apply(route("reviews", "v1"))
    assert await statuses(mesh, "reviews/", "v1/") == [200, 403]
    mesh.apply(policy("Service/v1", {}), policy("Service/v1", ADMIN, action="DENY"))
    assert await statuses(mesh, "reviews/admin", "v1/admin", "v1/") == [200, 403, 200]


async def test_policies_come_before_header_changes_and_redirects(mesh: Mesh) -> None:
    guests = {"when": [{"key": "request.headers[x-role]", "values": ["guest"]}]}
    mesh.apply(SETTING, waypoint(), service("reviews", USES), policy("Service/reviews", guests, action="DENY"))
    mesh.service("reviews")
    mesh.service("web")
    for backend, name, settings, status in (
        ("reviews", "RequestHeaderModifier", {"remove": ["X-Role"]}, 200),
        ("reviews", "RequestHeaderModifier", {"set": [{"name": "x-role", "value": "staff"}]}, 200),
        ("", "RequestRedirect", {"hostname": "elsewhere"}, 302),
    ):
        mesh.put(route("reviews", backend, {"type": name, name[0].lower() + name[1:]: settings}), "route")
        assert await statuses(mesh, "reviews/", headers={"x-role": "guest"}) == [403]
        assert await statuses(mesh, "reviews/", headers={"x-role": "other"}) == [status]


async def test_the_called_sidecar_does_not_trust_that_a_route_has_removed_the_key(mesh: Mesh) -> None:
    owner = {"when": [{"key": "request.headers[x-key]", "values": ["a"]}]}
    mesh.apply(SETTING, waypoint(), service("reviews", USES), policy("Service/reviews", owner))
    mesh.service("reviews")
    mesh.service("web")
    for removed, status in (("x-other", 200), ("x-key", 403)):
        removal = {"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": [removed]}}
        mesh.put(route("reviews", "reviews", removal), "route")
        assert await statuses(mesh, "reviews/", headers={"x-key": "a"}) == [status]
