"""The console's list of requests, and the path of one."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
import trio

from meshd.control.api.operator.request_views import request_path
from meshd.protocol.messages.proxy import read
from meshd.protocol.messages.recorder import TapResponse
from meshd.testing import Mesh, hang
from tests.control.console.fake import FakeControl
from tests.control.console.meshes import NOW, REQUESTS, seen
from tests.control.console.pages import choose, settle
from tests.support.mesh.console import Console
from tests.support.system.browser import PHONE, Open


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


@pytest.mark.slow
async def test_the_requests_of_a_hanging_service_have_failed(mesh: Mesh) -> None:
    mesh.service("pay", hang())
    await mesh.service("web")
    console = Console(mesh)
    with trio.move_on_after(2):
        await mesh.call("web", "GET http://pay/", headers={"x-request-id": "größe"})
    await mesh.sleep(5)
    _, listed = await console.ask("/debug/requests?view=list", since=600, status="5xx", proxies=["pay"])
    rows = sorted((row["proxy"], row["status"], row["level"]) for row in listed["rows"])
    assert rows == [("pay", "no response", "bad"), ("web", "no response", "bad")]
    assert [row["gap"]["has_dropped"] for row in listed["incomplete"]] == [False, False]
    row = listed["rows"][0]
    _, page = await console.ask(f"/debug/requests?view=hops&hop={row['key']}", id=row["id"], exact=True)
    assert re.match(r"Deepest failed hop: 2, pay, .* had not responded", page["summary"]["conclusions"][0]["headline"])
    await mesh.sleep(5)
    assert (await console.ask("/debug/requests?view=list", since=8))[1]["incomplete"] == []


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


def test_a_row_selects_one_of_the_requests_with_the_same_id() -> None:
    calls = [
        seen(workload, way, ago, number=number, path=f"/{number}", sent_path=f"/{number}")
        for number, ago in ((1, 9.0), (2, 2.0))
        for workload, way in (("reviews", "outbound"), ("ratings", "inbound"))
    ]
    page = path_of("88", *calls, hop_key="default/ratings.web-1.9080/0/2/inbound")
    assert ([hop["request"] for hop in page["hops"]], page["others"]) == (["GET ratings:9080/2"] * 2, 2)
    assert path_of("88", *calls, hop_key="default/ratings.web-1.9080/0/3/inbound")["hops"] == []
    assert len(path_of("88", *calls)["hops"]) == 4


def test_a_row_leads_to_the_hops_on_both_sides_of_a_missing_record() -> None:
    first = seen("gateway", "gateway", 1.0, duration_ms=2000.0, host="")
    page = path_of("88", first, seen("ratings", "inbound", 2.0), hop_key="default/ratings.web-1.9080/0/1/inbound")
    assert [hop["proxy"] for hop in page["hops"]] == ["gateway", "ratings"]


def test_proxies_of_several_namespaces_have_different_names() -> None:
    page = path_of("88", seen("shop", "outbound", 2.0), seen("shop", "inbound", 2.0) | {"namespace": "test"})
    assert [hop["proxy"] for hop in page["hops"]] == ["default/shop", "test/shop"]


@pytest.mark.slow
def test_a_hanging_service_behind_a_fallback_is_named(look: Open, control: FakeControl) -> None:
    request_id = f"größe/?# {'x' * 600}"
    hanging = {"id": request_id, "status": 0, "flags": ["DC"]}
    proxies = [
        seen("reviews", "inbound", 1.0, id=request_id, duration_ms=2100.0, authority="reviews", mtls=False),
        seen("reviews", "outbound", 1.01, duration_ms=2000.0, **hanging),
        seen("ratings", "inbound", 1.01, duration_ms=1990.0, **hanging),
        seen("reviews", "inbound", 30.0, id=request_id, number=7, authority="reviews", mtls=False),
    ]
    control.answers["/debug/requests"] = (200, REQUESTS | {"proxies": proxies})
    page = look("requests", PHONE)
    page.get_by_text("DC: the client disconnected").wait_for()
    page.get_by_role("row", name="no response DC").first.get_by_role("link").click()
    summary = page.locator(".finding.fair").inner_text()
    assert "but a later hop failed" in summary
    assert "Deepest failed hop: 3, ratings" in summary
    assert page.locator(".who").count() == 3
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE[0]
    body = [body for _, path, body in control.asked if path == "/debug/requests"][-1]
    assert (body["id"], body["exact"]) == (request_id, True)
    page.get_by_role("link", name="Show all hops with this ID").click()
    page.locator(".who").nth(3).wait_for()


@pytest.mark.slow
def test_an_empty_list_says_that_its_period_is_incomplete(look: Open, control: FakeControl) -> None:
    incomplete = [{"proxy": "shop", "gap": {"until": NOW - 60, "has_dropped": True}}]
    control.answers["/debug/requests"] = (200, REQUESTS | {"proxies": [], "silent": 0, "incomplete": incomplete})
    page = look("requests?period=1h")
    choose(page, {"Path": "api"})
    settle(page)
    assert "This period is incomplete: shop had no space" in page.locator(".partial").inner_text()
    page.get_by_text(
        "No recorded request in the last hour matches the filters. Its path must begin with /api."
    ).wait_for()
