"""Which API server asks, and what its pods are told of where they are."""

from __future__ import annotations

import base64
import json

import pytest
import trio

from meshd.control.api.listener import ApiListener
from meshd.control.kubernetes.admission.ownership import Controllers
from meshd.control.kubernetes.admission.server import Webhooks
from meshd.control.kubernetes.injection.users import USER_RANGE
from meshd.control.sources.files import inline
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.net.timers import Timers
from tests.control.kubernetes.pods import POD, REVIEW_SIDECAR, answer
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.fakes.backends import FakeClient

ADDRESS = Address("10.0.0.1", 443)
NAMESPACE = resource("Namespace", POD["request"]["namespace"], {}, annotations={USER_RANGE: "5000/10"})


@pytest.mark.parametrize(
    ("path", "status", "labels"),
    [
        ("/inject", 200, set()),
        ("/inject/cluster/west", 200, {"topology.istio.io/cluster=west"}),
        (
            "/inject/cluster/west/net/west-net",
            200,
            {"topology.istio.io/cluster=west", "topology.istio.io/network=west-net"},
        ),
        ("/inject/cluster", 404, None),
        ("/inject/planet/mars", 404, None),
        ("/validate/cluster/west", 404, None),
        ("/elsewhere", 404, None),
    ],
)
async def test_clusters_say_who_they_are(
    nursery: trio.Nursery, timers: Timers, path: str, status: int, labels: set[str] | None
) -> None:
    network = MemoryNetwork()
    webhooks = Webhooks(lambda: REVIEW_SIDECAR, inline, lambda: Controllers.of(tuple(documents(NAMESPACE)), "default"))
    nursery.start_soon(ApiListener(webhooks.handle, timers).serve, network.listen(ADDRESS))
    got = await FakeClient(network).post(ADDRESS, path, json.dumps(POD).encode())
    assert got.status == status
    if labels is not None:
        _, spec = json.loads(base64.b64decode(answer(got.body)["patch"]))
        args = spec["value"]["initContainers"][1]["args"]
        assert {each for each in args if each.startswith("topology.")} == labels
        assert spec["value"]["initContainers"][1]["securityContext"]["runAsUser"] == 5009
