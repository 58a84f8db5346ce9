"""A service that is not there, or not well: its callers get another instance, and it comes back."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh, Received

pytestmark = pytest.mark.slow


GROUP = """
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: {name: vms}
spec:
  metadata: {labels: {tier: back}}
  template: {serviceAccount: reviews}
  probe: {periodSeconds: 5, failureThreshold: 2, httpGet: {port: 9080, path: /health}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: reading}
spec:
  selector: {matchLabels: {tier: back}}
  rules: [{to: [{operation: {methods: [GET]}}]}]
"""


async def served(mesh: Mesh, times: int = 8) -> set[str]:
    answers = [await mesh.call("page", "GET", "http://reviews/") for _ in range(times)]
    return {answer.served_by or f"{answer.status} {answer.reason}" for answer in answers}


async def test_callers_get_another_instance_while_one_is_not_there(mesh: Mesh) -> None:
    reviews = await mesh.service("reviews", v1="v1", v2="v2")
    await mesh.service("page")
    assert await served(mesh) == {"reviews-v1", "reviews-v2"}
    await reviews["v2"].app.stop()
    await mesh.sleep(2)
    assert await served(mesh) == {"reviews-v1"}
    assert [(node.name, node.healthy) for node in mesh.control.nodes if "v2" in node.name] == [
        (reviews["v2"].proxy.status.node, False)
    ]
    reviews["v2"].app.start()
    await mesh.sleep(2)
    assert await served(mesh) == {"reviews-v1", "reviews-v2"}


async def test_the_only_instance_says_itself_what_is_wrong_and_is_back_at_once(mesh: Mesh) -> None:
    reviews = await mesh.service("reviews")
    await mesh.service("page")
    await reviews.app.stop()
    await mesh.sleep(30)
    answer = await mesh.call("page", "GET", "http://reviews/")
    assert answer.status == 503
    assert "the application is not listening at 127.0.0.1:9080" in answer.reason
    reviews.app.start()
    assert await served(mesh, 1) == {"reviews"}


async def test_a_probe_and_the_labels_of_a_group(mesh: Mesh) -> None:
    ill = []

    def behave(request: Received) -> int:
        return 500 if request.path == "/health" and ill else 200

    mesh.apply(GROUP)
    await mesh.service("reviews", behave, group="vms")
    await mesh.service("page")
    await mesh.sleep(1)
    assert (await mesh.call("page", "GET", "http://reviews/")).status == 200
    assert (await mesh.call("page", "POST", "http://reviews/")).status == 403, "a policy found it by its group's label"
    ill.append("yes")
    await mesh.sleep(12)
    answer = await mesh.call("page", "GET", "http://reviews/")
    assert (answer.status, answer.flags) == (503, ("UH",))
    assert answer.reason.endswith("has no healthy endpoint: http://127.0.0.1:9080/health: status 500")
    ill.clear()
    await mesh.sleep(6)
    assert (await mesh.call("page", "GET", "http://reviews/")).status == 200
