"""``meshd check`` names the callers that a sidecar refuses for lack of mutual TLS."""

from __future__ import annotations

import pytest

from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.timers import Timers
from meshd.proxy.downstream.strict import MAX_REFUSED_CALLERS, MIN_REFUSALS, REFUSAL_TTL, RefusedCallers
from tests.support.builders.resources import document, peer_authentication


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["STRICT", "UNSET"])
async def test_check_names_a_caller_while_it_keeps_trying(mesh, mode):
    async def refused_callers():
        await mesh.sleep(20)
        lines = (await mesh.control.components.api_context.health.answer("")).lines
        return [detail for line in lines if "without a certificate" in line.text for detail in line.details]

    outsider = mesh.outsider()
    mesh.put(peer_authentication(f"{{mtls: {{mode: {mode}}}}}"))
    mesh.put(document("Pod", {"containers": [{"name": "a"}]}, name="legacy", status={"podIP": outsider.ip}))
    await mesh.service("web", port=8080)
    for _ in range(MIN_REFUSALS):
        assert not await refused_callers()
        with pytest.raises(MeshdError):
            await outsider.call("GET http://web/", to=Address(mesh.workload("web").ip, 15006))
    (detail,) = await refused_callers()
    assert detail.startswith(f"the pod default/legacy at {outsider.ip} calls port 8080 (at ")
    await mesh.sleep(REFUSAL_TTL)
    assert not await refused_callers()


async def test_the_number_of_callers_is_limited_and_the_most_frequent_one_stays():
    problems = {}
    callers = RefusedCallers(Timers(), lambda problem: problems.update({problem.resource: problem.text}))
    for number in (0, *range(2 * MAX_REFUSED_CALLERS)):
        for _ in range(MIN_REFUSALS):
            callers.add(f"10.0.0.{number}", 80)
    assert len(list(filter(None, problems.values()))) == MAX_REFUSED_CALLERS
    assert problems["10.0.0.0"] == "10.0.0.0 calls port 80"
