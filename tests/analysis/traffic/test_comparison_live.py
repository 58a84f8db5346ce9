"""What a comparison predicts is what happens when the change is applied and the same requests are sent."""

from __future__ import annotations

import json
from random import Random

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.comparison import AffectedCalls, compare
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.telemetry.calls.paths import fold_path
from meshd.testing import Answer, Mesh
from tests.support.builders.random_mesh import RANDOM_RULES_BASE, RandomRules

PATHS = ("/", "/a", "/a/b", "/a/c", "/b", "/orders/7", "/new")
HOST = "reviews.default.svc.cluster.local"


@attrs.frozen
class Request:
    """One request of the same caller."""

    method: str
    path: str
    user: str

    async def send(self, mesh: Mesh) -> Answer:
        headers = {"end-user": self.user} if self.user else {}
        return await mesh.call("productpage", self.method, f"http://reviews{self.path}", headers=headers)

    def recorded(self, answer: Answer) -> RecordedCalls:
        """As the control plane records it."""
        headers = (("end-user", self.user), ("x-set", ""))
        path, caller = fold_path(self.path), "cluster.local/ns/default/sa/productpage"
        kind = CallKind(HOST, 80, caller, self.method, path, headers=headers, status=answer.status)
        return RecordedCalls(kind, 1, 1.0, 1.0)


async def apply(mesh: Mesh, dice: RandomRules) -> tuple[MeshConfiguration, str]:
    """Random configuration in force."""
    text = "\n---\n".join(json.dumps(each) for each in dice.documents())
    mesh.put(text, "random.yaml")
    await mesh.settled()
    await mesh.sleep(60)
    return MeshConfiguration.of(mesh.control.program.pipeline.documents, complete=True), text


def check(found: list[AffectedCalls], before: Answer, after: Answer) -> None:
    """The prediction for one request."""
    certain = [each for each in found if not each.assumed]
    if not found:
        assert after.status == before.status
    for each in certain:
        status = each.effect.text.removeprefix("would get ")
        if status.isdigit() and each.effect.percent == 100:
            assert after.status == int(status)
        if "would be served" in each.effect.text:
            assert after.status < 400 <= before.status
        if each.fails and each.effect.percent == 100:
            assert after.status >= 400 > before.status


@pytest.mark.slow
async def test_a_prediction_is_what_happens(mesh: Mesh) -> None:
    mesh.apply(RANDOM_RULES_BASE)
    mesh.service("reviews", v1=b"one", v2=b"two")
    mesh.service("productpage")
    dice = RandomRules(Random(28))
    present, old = await apply(mesh, dice)
    different = 0
    for _ in range(12):
        requests = {Request(dice.any("GET", "POST"), dice.any(*PATHS), dice.any("", "alice", "bob")) for _ in range(6)}
        before = {each: await each.send(mesh) for each in requests}
        following, new = await apply(mesh, dice)
        comparison = compare(present, following, [each.recorded(answer) for each, answer in before.items()])
        assert not comparison.unknown
        for request, answer in before.items():
            kind = request.recorded(answer).kind
            found = [each for each in comparison.affected if each.calls.kind == kind]
            different += bool(found)
            happened = await request.send(mesh)
            try:
                check(found, answer, happened)
            except AssertionError as error:
                raise AssertionError("\n".join(map(str, (request, found, answer, happened, old, new)))) from error
        present, old = following, new
    assert different > 5
