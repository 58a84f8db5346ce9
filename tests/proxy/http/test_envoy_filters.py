"""An outbound filter of an EnvoyFilter can change the route of a request."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.testing import Mesh, respond
from tests.support.builders.envoy import route_patch, typed
from tests.support.builders.envoy_filters import authorizer, envoy_filter, guard, inserted

ROUTES = guard("networking.istio.io/v1", "VirtualService", {"hosts": ["web"], "http": [
    {"name": "gold", "match": [{"headers": {"x-plan": {"exact": "gold"}}}], "route": [{"destination": {"host": "gold"}}]},
    {"name": "rest", "route": [{"destination": {"host": "web"}}]},
]})  # fmt: skip


def with_login(mesh: Mesh, *more: dict[str, Any], reroute: bool) -> Any:
    config = authorizer(clear_route_cache=reroute)
    config["http_service"]["authorization_response"] = {"allowed_upstream_headers": {"patterns": [{"exact": "x-plan"}]}}
    mesh.put(ROUTES + envoy_filter(inserted(config, context="SIDECAR_OUTBOUND"), *more, app="client"))
    mesh.service("client")
    mesh.service("web", respond(200, "web"))
    mesh.service("gold", respond(200, "gold"))
    return mesh.service("login", respond(200, headers={"x-plan": "gold"}))


@pytest.mark.slow
@pytest.mark.parametrize(("reroute", "service"), [(True, b"gold"), (False, b"web")])
async def test_an_authorizer_changes_the_route_and_is_asked_once(mesh: Mesh, *, reroute: bool, service: bytes) -> None:
    login = with_login(mesh, reroute=reroute)
    assert (await mesh.call("client", "GET http://web/")).body == service
    assert len(login.requests) == 1


async def test_the_filters_of_the_new_route_run(mesh: Mesh) -> None:
    buffer = inserted(typed("buffer.v3.Buffer", max_request_bytes=100), "buffer", "SIDECAR_OUTBOUND")
    small = typed("buffer.v3.BufferPerRoute", buffer={"max_request_bytes": 1})
    with_login(mesh, buffer, route_patch("gold", {"typed_per_filter_config": {"buffer": small}}), reroute=True)
    assert (await mesh.call("client", "POST http://web/", body=b"data")).status == 413


SIZES = """
function envoy_on_request(handle)
  handle:respond({[":status"] = handle:body():length() > 1200000 and "403" or "204"}, "")
end
"""


@pytest.mark.slow
async def test_a_script_gets_the_limit_of_a_buffer_filter_before_it(mesh: Mesh) -> None:
    buffer = inserted(typed("buffer.v3.Buffer", max_request_bytes=1_500_000), "buffer")
    mesh.put(envoy_filter(buffer, inserted(typed("lua.v3.Lua", inlineCode=SIZES)), app="web"))
    mesh.service("client")
    mesh.service("web")
    for size, status in ((1_100_000, 204), (1_300_000, 403), (1_600_000, 413)):
        assert (await mesh.call("client", "POST http://web/", body=bytes(size))).status == status
