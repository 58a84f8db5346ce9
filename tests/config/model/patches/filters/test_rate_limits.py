"""Rate limits of EnvoyFilters at sidecars."""

from __future__ import annotations

import pytest
import trio

from meshd.analysis.explain.text import explanation_text
from meshd.testing import Mesh
from tests.support.builders.analysis import explained
from tests.support.builders.envoy import LOCAL, actions, by_header, global_limit, local_limit, patch, per_filter, typed
from tests.support.builders.envoy_filters import envoy_filter, inserted

pytestmark = pytest.mark.slow

BY_PATH = patch("VIRTUAL_HOST", "MERGE", actions([by_header(":path")]), context="SIDECAR_INBOUND")


async def status(mesh: Mesh) -> int:
    return (await mesh.call("client", "GET http://web:9080/")).status


async def test_a_bucket_of_a_route_fills_and_survives_a_change(mesh: Mesh) -> None:
    table = {"vhost": {"name": "inbound|http|9080", "route": {"action": "ANY"}}}
    limit = patch(
        "HTTP_ROUTE",
        "MERGE",
        per_filter("own", LOCAL, **local_limit(1)),
        context="SIDECAR_INBOUND",
        routeConfiguration=table,
    )
    patches = (inserted(typed(LOCAL, stat_prefix="a")), limit)
    mesh.put(envoy_filter(*patches, app="web"), "limit")
    mesh.service("web"), mesh.service("client")
    assert [await status(mesh), await status(mesh)] == [200, 429]
    mesh.put(envoy_filter(*patches, BY_PATH, app="web").replace("86400s", "60s"), "limit")
    assert await status(mesh) == 429
    await trio.sleep(60)
    assert [await status(mesh), await status(mesh)] == [200, 429]


@pytest.mark.parametrize(("deny", "expected"), [(False, 200), (True, 500)])
async def test_a_missing_service_is_a_failure(mesh: Mesh, deny: bool, expected: int) -> None:
    mesh.put(envoy_filter(inserted(global_limit(failure_mode_deny=deny)), BY_PATH, app="web"))
    mesh.service("web"), mesh.service("client")
    assert await status(mesh) == expected


def test_explain_names_the_bucket_and_the_service() -> None:
    patches = (inserted(typed(LOCAL, **local_limit(3))), inserted(global_limit(), "other"), BY_PATH)
    text = explanation_text(explained(envoy_filter(*patches), from_="default/web"))
    assert "at most 3 requests per 86400 s" in text
    assert "there is no cluster added" in text
