"""Proxies tell of calls by their certificate, and operators see them."""

from __future__ import annotations

import json
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from meshd.control.graph.api import MAX_EDGE_HISTORIES, GraphQuery
from meshd.errors import ConfigError
from meshd.protocol.messages.operator import GraphResponse
from meshd.protocol.messages.proxy import read
from tests.support.mesh.control import LOCAL_SECRET, RunningControl
from tests.support.mesh.control_client import REGISTRATION, Client, ask_operators, identity_of

SEEN = {"protocol": "http", "requests": 50, "secure": True, "times": [10.0], "counts": [50]}
LOCAL = {"authorization": f"Bearer {LOCAL_SECRET}"}


async def tell(control: RunningControl, *rows: dict[str, Any], account: str = "reviews", **content: Any) -> int:
    proxy = Client(control, identity_of(control, account))
    registration = {**REGISTRATION, "service": account, "labels": [["version", "v1"]], **content}
    answer = await proxy.ask("PUT", "/v1/registration", registration, meshd_node=f"{account}-1")
    assert answer.headers.get(b"meshd-signals") == b"5"
    report = {"seconds": 5.0, "seen": list(rows)}
    return (await proxy.ask("POST", "/v1/signals", report, meshd_node=f"{account}-1")).status


async def test_operators_see_what_proxies_tell(control: RunningControl, autojump_clock: MockClock) -> None:
    await trio.sleep(60)
    caller = {"way": "server", "workload": "productpage-v1", "namespace": "default", **SEEN}
    assert await tell(control, {**caller, "service": "reviews.default.svc.cluster.local"}) == 204
    assert await tell(control, account="ratings") == 204
    await trio.sleep(15)
    answer = await Client(control).ask("GET", "/v1/graph?history=1&seconds=10", **LOCAL)
    found = read(GraphResponse, answer.body)
    (edge,) = found.edges
    assert (edge.source, edge.target) == ("default/productpage-v1", "default/reviews-v1")
    assert sum(minute.requests for minute in edge.minutes) == 50
    nodes = {node.id: (node.kind, node.service, node.version) for node in found.nodes}
    assert nodes == {
        "default/productpage-v1": ("unknown", "", ""),
        "default/ratings-v1": ("sidecar", "ratings.default.svc.cluster.local", "v1"),
        "default/reviews-v1": ("sidecar", "reviews.default.svc.cluster.local", "v1"),
    }
    status, body = await ask_operators(control, "/debug/graph?seconds=60")
    assert status == 200
    plain = json.loads(body)
    assert [each["rate"] for each in plain["edges"]] == [50 / 60]
    assert "minutes" not in plain["edges"][0]
    assert "gaps" not in plain
    _, body = await ask_operators(control, "/debug/graph?seconds=600")
    (gap,) = json.loads(body)["gaps"]
    assert gap.startswith("the control plane has data for the last 6")
    _, body = await ask_operators(control, "/debug/graph?seconds=10&services=1&routes=ratings")
    assert json.loads(body)["hour"]["seconds"] == 75


@pytest.mark.slow
async def test_the_history_of_very_many_edges_is_left_out(control: RunningControl, autojump_clock: MockClock) -> None:
    await trio.sleep(60)
    rows = [{"way": "client", **SEEN, "service": f"host-{number}"} for number in range(MAX_EDGE_HISTORIES + 1)]
    assert await tell(control, *rows) == 204
    await trio.sleep(15)
    answer = await Client(control).ask("GET", "/v1/graph?history=1", **LOCAL)
    found = read(GraphResponse, answer.body, limit=len(answer.body)).edges
    assert len(found) == MAX_EDGE_HISTORIES + 1
    assert len([edge for edge in found if edge.minutes]) == MAX_EDGE_HISTORIES


async def test_who_tells_says_the_certificate_alone(control: RunningControl) -> None:
    assert (await Client(control).ask("POST", "/v1/signals", {"seconds": 1.0, "seen": []})).status == 401
    stranger = Client(control, identity_of(control))
    assert (await stranger.ask("POST", "/v1/signals", {}, meshd_node="reviews-1")).code == "unregistered"
    assert (await stranger.ask("GET", "/v1/graph")).status == 403


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    "row",
    [
        {"way": "sideways", **SEEN},
        {"way": "server", **SEEN, "requests": -1},
        {"way": "server", **SEEN, "workload": "a\x1b[2J"},
        {"way": "server", **SEEN, "service": "a" * 254},
        {"way": "server", **SEEN, "protocol": "carrier-pigeon"},
        {"way": "server", **SEEN, "times": [1.0] * 60, "counts": [1] * 60},
        {"way": "server", **SEEN, "counts": []},
        {"way": "server", **SEEN, "counts": [-1]},
        {"way": "server", **SEEN, "colour": "red"},
    ],
)
async def test_what_is_no_report_is_refused(control: RunningControl, row: dict[str, Any]) -> None:
    assert await tell(control, row) == 400


@pytest.mark.parametrize(
    "query", ["seconds=0", "seconds=3601", "seconds=x", "seconds=", "history=yes", "minutes=1", "services=2"]
)
def test_questions_are_read_strictly(query: str) -> None:
    with pytest.raises(ConfigError, match=query.partition("=")[0]):
        GraphQuery.read(query)
