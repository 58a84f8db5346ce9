"""The console's list of requests, and the path of one."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshd.control.api.operator.request_views import request_path
from meshd.protocol.messages.proxy import read
from meshd.protocol.messages.recorder import TapResponse
from meshd.testing import Mesh
from tests.control.console.meshes import REQUESTS, seen
from tests.support.mesh.console import Console


@pytest.mark.slow
async def test_a_service_has_the_calls_that_did_not_reach_it(mesh: Mesh) -> None:
    mesh.service("shop")
    mesh.service("other", 500)
    await mesh.service("web")
    console = Console(mesh)

    async def listed(**filters: Any) -> list[tuple[str, int]]:
        _, answer = await console.ask("/debug/requests?view=list", since=600, **filters)
        return sorted((row["proxy"], int(row["status"])) for row in answer["rows"])

    for url in ("shop/b%c3%bccher", "other/"):
        await mesh.call("web", f"GET http://{url}")
    await mesh.workload("shop").app.stop()
    await mesh.sleep(30)
    await mesh.call("web", "GET http://shop/")
    assert (
        {("shop", 200), ("web", 503)}
        <= set(await listed(proxies=["shop"]))
        <= {("shop", 200), ("shop", 503), ("web", 503)}
    )
    assert await listed(path="/bü") == [("shop", 200), ("web", 200)]
    await mesh.workload("shop").proxy.stop()
    assert await listed(proxies=["shop"]) == [("web", 503)]
    status, refusal = await console.ask("/debug/requests?view=list", proxies=["shoq"])
    assert (status, refusal["code"]) == (400, "no_proxy")


def path_of(prefix: str, *proxies: dict[str, Any], hop_key: str = "") -> dict[str, Any]:
    body = json.dumps(REQUESTS | {"proxies": proxies}).encode()
    return request_path(read(TapResponse, body, lenient=True), prefix, hop_key)


def test_a_hop_follows_its_caller_whatever_the_clocks_say() -> None:
    hops = path_of("88", seen("ratings", "inbound", 9.0), seen("reviews", "outbound", 2.0))["hops"]
    assert [(hop["proxy"], hop["missing_before"], hop["missing_after"]) for hop in hops] == [
        ("reviews", "", ""),
        ("ratings", "", ""),
    ]


def test_missing_hops_are_named() -> None:
    (sent,) = path_of("88", seen("reviews", "outbound", 2.0))["hops"]
    (received,) = path_of("88", seen("ratings", "inbound", 2.0, caller="reviews-v2"))["hops"]
    (unsent,) = path_of("88", seen("reviews", "outbound", 2.0, flags=["UF"]))["hops"]
    assert (sent["missing_after"], received["missing_before"]) == ("ratings at 10.0.0.4:9080", "reviews-v2")
    assert not unsent["missing_after"]


def test_a_short_id_merges_no_requests() -> None:
    both = (seen("reviews", "outbound", 2.0, id="ab-1"), seen("ratings", "inbound", 2.0, id="ab-12"))
    assert (path_of("ab", *both)["ids"], path_of("ab", *both)["hops"]) == (["ab-1", "ab-12"], [])
    assert len(path_of("ab-1", *both)["hops"]) == 1
