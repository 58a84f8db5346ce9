"""Outlier detection from the document to the traffic between two sidecars."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any

import pytest

from meshd.testing import Mesh
from tests.support.builders.resources import resource, virtual_service
from tests.support.disturbances.plan import LastPart

pytestmark = pytest.mark.slow


DETECTION = "outlierDetection: {consecutiveGatewayErrors: 2, maxEjectionPercent: 40, baseEjectionTime: 20s}"
RULES = resource("DestinationRule", "reviews", f"{{host: reviews, trafficPolicy: {{{DETECTION}}}}}")
RULES += virtual_service("  - {retries: {attempts: 0}, route: [{destination: {host: reviews}}]}")


async def test_a_workload_that_fails_is_left_alone_and_taken_back(mesh: Mesh) -> None:
    reviews = mesh.service("reviews", versions={"v1": 200, "v2": 200, "v3": 503})
    caller = mesh.service("productpage")
    mesh.apply(RULES)

    async def ask() -> Counter[str]:
        return Counter([(await mesh.call("productpage", "GET http://reviews/")).served_by for _ in range(20)])

    assert (await ask())["reviews-v3"] == 2
    _, page = await caller.sidecar.admin("/clusters")
    assert page.count(b"/failed_outlier_check") == 1
    # A second one stays: 2 of 3 would be more than 40 %.
    reviews["v2"].app.behave(503)
    assert (await ask())["reviews-v2"] > 2
    reviews.behave(200)
    await mesh.sleep(30)
    assert len(await ask()) == 3


async def test_the_control_plane_knows_who_is_left_alone_by_whom(mesh: Mesh, last_part: LastPart) -> None:
    # The failing endpoint is back in the end, so the result of a request depends on the balancer.
    last_part.repeats_requests = False
    reviews = mesh.service("reviews", versions={"v1": 503, "v2": 200, "v3": 200})
    mesh.service("productpage")
    mesh.service("curious")
    mesh.apply(RULES)
    components = mesh.control.components

    async def explained(sender: str) -> tuple[list[dict[str, Any]], str]:
        call = {"url": "http://reviews/", "from": f"default/{sender}"}
        body = json.dumps({"calls": [call], "text": {}}).encode()
        (answer,) = json.loads(await components.api_context.explainer().answer(body, components.api.list_nodes))
        return answer["explanation"]["ejected"], answer["text"]

    def told() -> dict[str, int]:
        return {each.name: each.hosts for each in components.api.operator_handlers.nodes_response().ejecting}

    # Every poll waits by now.
    await mesh.sleep(5)
    assert (await explained("productpage"))[0] == []
    for _ in range(10):
        await mesh.call("productpage", "GET http://reviews/")
    await mesh.sleep(0.1)
    (found,), text = await explained("productpage")
    assert found["endpoint"] == f"{reviews['v1'].address.host}:15006"
    assert (found["because"], found["others"]) == ("2 gateway errors in a row", 0)
    assert 20 <= found["seconds"] <= 30
    name = "productpage.productpage.15006"
    assert f"{found['endpoint']} by {name}.default, after 2 gateway errors in a row, for {found['seconds']} s" in text
    arrives = text.partition("\n2. ")[2]
    assert "reviews-v2" in arrives
    assert "reviews-v1" not in arrives
    assert told() == {name: 1}
    (seen,), text = await explained("curious")
    assert (seen["by"], seen["others"]) == ([], 1)
    assert "not here, but by 1 other proxy" in text
    await mesh.sleep(found["seconds"] - 10)
    assert (await explained("productpage"))[0][0]["seconds"] in {9, 10}, "nobody has told it since"
    await mesh.sleep(11)
    assert (await explained("productpage"))[0] == []
    assert told() == {}
