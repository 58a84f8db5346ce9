"""Authorizers of EnvoyFilters at sidecars, and the cases in which they must not let a request pass."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.analysis.explain.text import explanation_text
from meshd.testing import Mesh
from tests.support.builders.analysis import explained
from tests.support.builders.envoy import typed
from tests.support.builders.envoy_filters import authorizer, envoy_filter, guard, inserted

FLAG = """function envoy_on_request(handle)
  handle:streamInfo():dynamicMetadata():set("flags", "login", handle:headers():get(":path") ~= "/public")
end"""
FLAGGED = authorizer(
    filter_enabled_metadata={"filter": "flags", "path": [{"key": "login"}], "value": {"bool_match": True}}
)


async def statuses(mesh: Mesh, text: str, *paths: str, login: Any = 401) -> list[int]:
    mesh.put(text)
    mesh.service("login", login), mesh.service("web"), mesh.service("client")
    return [(await mesh.call("client", f"GET http://web:9080{path}")).status for path in paths]


@pytest.mark.slow
@pytest.mark.parametrize(("context", "app"), [("SIDECAR_INBOUND", "web"), ("SIDECAR_OUTBOUND", "client")])
async def test_a_sidecar_calls_an_authorizer_of_the_mesh(mesh: Mesh, context: str, app: str) -> None:
    text = envoy_filter(inserted(authorizer(), context=context), app=app)
    assert await statuses(mesh, text, "/", "/", "/", login=[200, 401, 500]) == [200, 401, 403]


async def test_a_script_selects_the_requests(mesh: Mesh) -> None:
    text = envoy_filter(inserted(typed("lua.v3.Lua", inline_code=FLAG), "flags"), inserted(FLAGGED), app="web")
    assert await statuses(mesh, text, "/", "/public") == [401, 200]


def test_explain_names_the_authorizer() -> None:
    service = guard("v1", "Service", {"ports": [{"name": "http", "port": 9080}]}, name="login")
    text = explanation_text(explained(service + envoy_filter(inserted(authorizer())), from_="default/web"))
    assert "called over HTTP at outbound|9080||login.default.svc.cluster.local" in text
