"""A Quota as traffic meets it: through several proxies, through midnight, and without the control plane."""

from __future__ import annotations

import re
from typing import Any

import pytest

from meshd.testing import Mesh, respond
from tests.journeys.bookinfo import add_reviews, statuses
from tests.support.builders.resources import DRY_RUN, app_policy, ingress_routes
from tests.support.system.pages import example
from tests.support.system.paths import DOCS

pytestmark = pytest.mark.slow


PAGE = "traffic/quotas.md"

ALICE, BOB = {"x-api-key": "alice"}, {"x-api-key": "bob"}


def quota(amount: int = 10, more: str = "", **metadata: object) -> str:
    fields = f'amount: {amount}, per: hour, by: ["request.headers[x-api-key]"], {more}'
    return app_policy("Quota", "reviews", fields, name="plans", **metadata)


def open_shop(mesh: Mesh, amount: int = 10, more: str = "") -> None:
    add_reviews(mesh, quota(amount, more), v1=b"1", v2=b"2", v3=b"3", v4=b"4")


async def test_four_proxies_give_a_consumer_exactly_its_amount(mesh: Mesh) -> None:
    open_shop(mesh)
    assert await statuses(mesh, 13, ALICE) == [200] * 10 + [429] * 3
    refused = await mesh.call("productpage", "GET http://reviews/", headers=ALICE)
    refused.expect(status=429, body="quota_exceeded", headers={"x-quota-limit": "10", "x-quota-remaining": "0"})
    assert refused.headers["retry-after"] == refused.headers["x-quota-reset"]
    assert 3590 < int(refused.headers["retry-after"]) <= 3600
    assert refused.reason.startswith("RL; Quota default/plans allows 10 per hour for '***', and the quota is used up")
    (record,) = [each.sidecar.log[-1] for each in mesh.services["reviews"] if each.name == refused.served_by]
    assert (record.flags, record.detail) == (("RL",), "quota_exceeded")
    assert await statuses(mesh, 2, BOB) == [200, 200]
    await mesh.sleep(1)
    # The hour is over, by the clocks on the walls.
    mesh.clocks.leap(3600)
    await mesh.sleep(60)
    assert await statuses(mesh, 11, ALICE) == [200] * 10 + [429]


async def test_what_was_used_outlives_every_process(mesh: Mesh) -> None:
    open_shop(mesh)
    assert await statuses(mesh, 6, ALICE) == [200] * 6
    await mesh.sleep(2)
    await mesh.control.kill()
    for each in mesh.services["reviews"]:
        await each.sidecar.kill()
    await mesh.control.restart()
    for each in mesh.services["reviews"]:
        await each.sidecar.restart()
    await mesh.settled()
    assert await statuses(mesh, 6, ALICE) == [200] * 4 + [429] * 2


async def test_without_the_control_plane_requests_pass_and_are_counted_later(mesh: Mesh) -> None:
    open_shop(mesh)
    assert await statuses(mesh, 10, BOB) == [200] * 10
    assert await statuses(mesh, 4, ALICE) == [200] * 4
    await mesh.control.kill()
    began = mesh.now()
    assert await statuses(mesh, 12, ALICE) == [200] * 12
    assert mesh.now() - began < 4 * 0.3
    await mesh.control.restart()
    await mesh.sleep(60)
    assert await statuses(mesh, 4, ALICE) == [429] * 4


async def test_without_the_control_plane_a_proxy_gives_no_more_than_was_left(mesh: Mesh) -> None:
    add_reviews(mesh, quota())
    assert await statuses(mesh, 4, ALICE) == [200] * 4
    await mesh.control.kill()
    assert await statuses(mesh, 8, ALICE) == [200] * 6 + [429] * 2


@pytest.mark.undisturbed(reason="its requests need the control plane")
async def test_who_wants_it_is_refused_without_the_control_plane(mesh: Mesh) -> None:
    open_shop(mesh, more="failureModeDeny: true")
    assert await statuses(mesh, 1, ALICE) == [200]
    await mesh.control.kill()
    await mesh.sleep(15)
    answer = await mesh.call("productpage", "GET http://reviews/", headers=ALICE)
    answer.expect(status=503, body="quota_unknown", headers={"retry-after": "5"})
    assert "Quota default/plans cannot be counted" in answer.reason


async def test_the_application_says_what_a_request_has_cost(mesh: Mesh) -> None:
    mesh.apply(quota(100, "costHeader: x-tokens, quotaHeaders: true"))
    mesh.service("reviews", [respond(200, b"", {"x-tokens": "60"}), respond(200, b"", {"x-tokens": "39"}), 200])
    mesh.service("productpage")
    left = []
    for _ in range(4):
        answer = await mesh.call("productpage", "GET http://reviews/", headers=ALICE)
        left.append((answer.status, answer.headers["x-quota-remaining"]))
    assert left == [(200, "40"), (200, "1"), (200, "0"), (429, "0")]


async def test_a_trial_refuses_nobody(mesh: Mesh) -> None:
    reviews = add_reviews(mesh, quota(1, annotations=DRY_RUN))
    assert await statuses(mesh, 3, ALICE) == [200] * 3
    _, page = await reviews.sidecar.admin("/stats/prometheus")
    assert b'meshd_quota_dry_run_refused_requests_total{policy="default/plans"} 2' in page


async def test_grpc_clients_are_told_in_their_way(mesh: Mesh) -> None:
    open_shop(mesh, amount=1)
    await mesh.call("productpage", "GET http://reviews/", headers=ALICE)
    answer = await mesh.call("productpage", "POST http://reviews/a.B/C", headers=ALICE, protocol="grpc")
    assert answer.grpc_status == 8


async def test_the_how_to(mesh: Mesh) -> None:
    """Its document is good, and its test passes."""
    text = (DOCS / PAGE).read_text(encoding="utf-8")
    (document,) = re.findall(r"```yaml\n(apiVersion.*?)```", text, re.DOTALL)
    assert mesh.put(document, "how-to.yaml") == ()
    mesh.delete("how-to.yaml")
    (code,) = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    scope: dict[str, Any] = {"QUOTA": quota()}
    exec(code, scope)
    await scope["test_an_api_key_has_ten_requests_an_hour"](mesh)


async def test_the_example_counts_only_requests_for_the_api(mesh: Mesh) -> None:
    scope = "  to: [{operation: {paths: [/api/*]}}]\n"
    plans = example(PAGE, "kind: Quota").replace("amount: 10000", "amount: 10") + scope
    mesh.apply(ingress_routes("api.example.com", "{route: [{destination: {host: api}}]}"), plans)
    mesh.service("api")
    mesh.gateway("istio-ingressgateway")

    async def seen(path: str, count: int) -> list[int]:
        url = f"GET http://api.example.com{path}"
        return [(await mesh.call("istio-ingressgateway", url, headers=ALICE)).status for _ in range(count)]

    assert await seen("/index.html", 20) == [200] * 20
    assert await seen("/api/orders", 12) == [200] * 10 + [429] * 2
    assert await seen("//API/orders", 1) + await seen("/index.html", 1) == [429, 200]


SHARED_LIMITS = {
    "Quota": "amount: 2, per: hour, failureModeDeny: true",
    "RateLimit": "shared: true, limits: [{requests: 2, per: hour}]",
}


@pytest.mark.undisturbed(reason="it measures the first wait")
@pytest.mark.parametrize("kind", SHARED_LIMITS)
@pytest.mark.parametrize(("count", "max_wait"), [(40, 0.3), pytest.param(1000, 2.1, marks=pytest.mark.long)])
async def test_a_request_waits_once_for_all_its_limits(mesh: Mesh, kind: str, count: int, max_wait: float) -> None:
    add_reviews(mesh, *(app_policy(kind, "reviews", SHARED_LIMITS[kind], name=f"a{each}") for each in range(count)))
    await mesh.settled()
    began = mesh.now()
    assert await statuses(mesh, 3) == [200, 200, 429]
    assert mesh.now() - began < max_wait
