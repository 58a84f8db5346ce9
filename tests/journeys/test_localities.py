"""Where load goes, from documents and the labels of sidecars to the traffic."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from tests.support.builders.resources import resource

pytestmark = pytest.mark.slow


DETECTION = "outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 60s, maxEjectionPercent: 100}"
SHOP = resource("Service", "shop", "{selector: {sells: things}, ports: [{name: http, port: 80, targetPort: 9080}]}")
SHOP += resource("DestinationRule", "shop", f"{{host: shop, trafficPolicy: {{{DETECTION}}}}}")


def at(zone: str, **more: str) -> dict[str, str]:
    return {"topology.kubernetes.io/region": "earth", "topology.kubernetes.io/zone": zone, **more}


@pytest.mark.undisturbed("each_proxy", "everything", reason="callers eject a restarting instance for a minute")
async def test_callers_stay_in_their_zone_while_somebody_there_answers(mesh: Mesh) -> None:
    mesh.apply(SHOP)
    near = mesh.service("near", labels=at("a", sells="things"))
    mesh.service("far", labels=at("b", sells="things"))
    mesh.service("web", labels=at("a"))

    async def served() -> set[str]:
        return {(await mesh.call("web", "GET http://shop/")).served_by for _ in range(5)}

    assert await served() == {"near"}
    near.behave(500)
    assert (await mesh.call("web", "GET http://shop/")).status == 500
    assert await served() == {"far"}
    near.behave(200)
    await mesh.sleep(70)
    assert await served() == {"near"}
