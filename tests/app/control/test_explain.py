"""``meshd explain`` against a living control plane: both sides of it."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from meshd.analysis.explain.config import MAX_CACHED_SNAPSHOTS, MeshConfiguration
from meshd.analysis.explain.request import ExplainRequest, InvalidRequestSpec
from meshd.app.control.explain import MAX_CALLS, Explainer
from meshd.cli.explain import remote
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.api.requests import Refusal
from meshd.errors import ConfigError, StartError
from meshd.protocol.messages.proxy import NodesResponse
from tests.support.builders.control_parts import make_explainer
from tests.support.builders.documents import documents
from tests.support.builders.resources import http_gateway
from tests.support.system.http import fetch
from tests.support.system.programs import environment, finished, running_control, until

T = TypeVar("T")

NO_NODES = AsyncMock(return_value=NodesResponse(()))
MESH = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: reviews}
spec:
  hosts: [reviews.example]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints: [{address: 10.0.0.3}]
"""
CALL = {"url": "http://reviews.example/", "from": "default/web", "labels": ["app=web"]}


def explainer(present: list[tuple[Document, ...]]) -> Explainer:
    return make_explainer(lambda: present[-1])


async def ask(explainer: Explainer, said: object) -> Any:
    return json.loads(await explainer.answer(json.dumps(said).encode(), NO_NODES))


async def test_it_answers_from_the_documents_in_force() -> None:
    present = [documents(MESH)]
    asked = explainer(present)
    (answer,) = await ask(asked, {"calls": [CALL]})
    assert answer["served"] is True
    assert answer["text"] is None
    assert answer["explanation"]["endpoints"] == ["10.0.0.3:80"]
    present.append(documents(MESH.replace("10.0.0.3", "10.0.0.4")))
    (answer,) = await ask(asked, {"calls": [CALL], "text": {"verbose": True, "colour": False}})
    assert answer["explanation"]["endpoints"] == ["10.0.0.4:80"]
    assert answer["text"].startswith("GET http://reviews.example/\n\nallow")
    assert "rows" not in answer


async def test_the_story_for_a_page() -> None:
    (answer,) = await ask(explainer([documents(MESH)]), {"calls": [CALL], "rows": {}})
    assert answer["text"] is None
    assert answer["rows"]["outcome"] == "it goes to reviews.example port 80"
    (first, *_) = answer["rows"]["hops"]
    assert first["proxy"] == "sidecar of default/web, outbound"
    (rule,) = [line for line in first["lines"] if line["mark"] == ">"]
    assert rule == {"label": "default rule", "text": "matches every request", "file": "", "mark": ">"}


async def test_it_describes_services_and_says_whom_it_knows() -> None:
    asked = explainer([documents(MESH)])
    found = await ask(asked, {"describe": {"name": "reviews.example"}})
    assert (found["kind"], found["workloads"][0]["address"]) == ("ServiceEntry", "10.0.0.3:80")
    with pytest.raises(ConfigError, match=r"name 'x' in the namespace default; known names: reviews\.example"):
        await ask(asked, {"describe": {"name": "x", "namespace": "default"}})
    for wrong in ("reviews", {}, {"name": ""}, {"name": 1}, {"name": "x" * 513}, {"name": "x", "namespace": None}):
        with pytest.raises(ConfigError, match="expected"):
            await ask(asked, {"describe": wrong})


EDGE = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: a}
spec:
  hosts: [reviews.example, a.example]
  gateways: [mesh, edge]
  http:
  - {match: [{sourceLabels: {team: x}}], directResponse: {status: 201}}
  - {directResponse: {status: 202}}
"""


async def test_it_knows_the_clients_and_gateways_that_run() -> None:
    client = ProxyAttributes(namespace="default", service_account="web", name="web", labels=(("team", "x"),))
    labels = (("istio", "ingressgateway"),)
    edge = ProxyAttributes("gateway", "edges", "edge", "edge-1", labels)
    running = [Mock(scope=scope, ejected=lambda _now: ()) for scope in (client, edge)]
    for node in running:
        node.key.name = node.workload.registration.service = node.scope.name
    asked = make_explainer(lambda: present, nodes=SimpleNamespace(local_and_remote=running, former={}))
    present = documents(MESH + http_gateway("edge", "a.example") + EDGE)
    calls = [
        {"url": "http://reviews.example/", "from": "default/web"},
        {"url": "http://a.example/", "through": "ingressgateway"},
    ]
    text = {"verbose": False, "colour": False}
    inside, outside = await ask(asked, {"calls": calls, "text": text})
    assert inside["explanation"]["status"] == 201
    assert "is known" not in inside["text"] + outside["text"]
    running.clear()
    with pytest.raises(InvalidRequestSpec, match="the mesh has no caller 'default/web'"):
        await ask(asked, {"calls": calls})
    inside, outside = await ask(asked, {"calls": [CALL, calls[1]]})
    assert inside["explanation"]["status"] == 202
    assert (outside["served"], outside["explanation"]["verdict"]) == (False, "unknown")


@pytest.mark.parametrize(
    ("said", "message"),
    [
        ([], "expected"),
        ({"calls": []}, f"1 to {MAX_CALLS} calls"),
        ({"calls": [CALL] * (MAX_CALLS + 1)}, f"1 to {MAX_CALLS} calls"),
        ({"calls": [5]}, "a call needs a url"),
        ({"calls": [{"url": "x", "zzz": 1}]}, "is not an option of a call"),
        ({"calls": [CALL], "text": 5}, "expected an object"),
        ({"calls": [{"url": "ftp://x"}]}, "expected http, https or tcp"),
    ],
)
async def test_what_is_no_question(said: object, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        await ask(explainer([()]), said)


@pytest.mark.parametrize("body", [b"", b"{", b"\xff", b"[" * 100_000])
async def test_what_is_no_json(body: bytes) -> None:
    with pytest.raises(ConfigError, match="is not JSON"):
        await explainer([()]).answer(body, NO_NODES)


async def test_too_much_at_once(autojump_clock: trio.testing.MockClock) -> None:
    async def slowly(function: Callable[[], T], /) -> T:
        await trio.sleep(1)
        return function()

    asked = make_explainer(lambda: documents(MESH), work=slowly, budget=2.5)
    assert len(await ask(asked, {"calls": [CALL] * 3})) == 3
    with pytest.raises(Refusal, match=r"3 of 9 calls were explained within 2.5 s") as raised:
        await ask(asked, {"calls": [CALL] * 9})
    assert (raised.value.status, raised.value.hint) == (503, "send fewer calls at a time")


@pytest.mark.usefixtures("expected_bugs")
async def test_a_bug_in_an_explanation_ends_nothing(caplog: pytest.LogCaptureFixture) -> None:
    present: list[tuple[Document, ...]] = [(None,)]  # type: ignore[list-item]
    asked = explainer(present)
    with pytest.raises(Refusal, match="a bug in meshd") as raised:
        await ask(asked, {"calls": [CALL]})
    assert raised.value.status == 500
    assert "a bug in meshd" in caplog.text
    present.append(documents(MESH))
    assert len(await ask(asked, {"calls": [CALL]})) == 1


@pytest.mark.slow
def test_a_world_keeps_few_proxies_of_many_that_are_asked_for() -> None:
    config = MeshConfiguration.of(documents(MESH))
    for number in range(MAX_CACHED_SNAPSHOTS + 5):
        assert config.snapshot(ProxyAttributes(namespace=f"n{number}")).listeners
    assert len(config._compiled.snapshots) <= MAX_CACHED_SNAPSHOTS
    assert config.snapshot(ProxyAttributes(namespace="n0")) == MeshConfiguration.of(documents(MESH)).snapshot(
        ProxyAttributes(namespace="n0")
    )


def test_many_calls_go_in_portions() -> None:
    calls = [{"url": f"http://x/{'a' * 5_000}"}] * 25
    found = remote.batches(calls)
    assert [each for batch in found for each in batch] == calls
    assert all(len(json.dumps(batch)) <= remote.MAX_BODY_SIZE + 5_100 for batch in found)
    assert [len(each) for each in remote.batches([{"url": "x"}] * 2_500)] == [1_000, 1_000, 500]


@pytest.mark.slow
def test_a_living_control_plane_is_asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHD_RUNTIME_DIR", environment(tmp_path)["MESHD_RUNTIME_DIR"])
    question = ExplainRequest.of(CALL)
    texts = {"verbose": False, "colour": False}
    with running_control(tmp_path, config=MESH) as control:
        console = control.wait_for(r"console=http://(\S+)")[1]
        api = control.wait_for(r"api=(https://\S+)")[1]
        until(lambda: fetch(f"http://{console}/ready").status == 200)
        for place in ("", api, f"http://{console}"):
            (answer,) = remote.fetch_explanations(place, (question,), texts)
            assert answer["explanation"]["endpoints"] == ["10.0.0.3:80"]
            assert "mesh.yaml" not in answer["text"]
            assert "allow" in answer["text"]
        with pytest.raises(InvalidRequestSpec, match="no caller"):
            remote.fetch_explanations("", (ExplainRequest(url="http://x/", sender="a/b/c"),), None)
        with pytest.raises(StartError, match="not your own control plane on this machine") as raised:
            remote.fetch_explanations(f"https://{console}", (question,), None)
        assert raised.value.exit_code == 69
        code, text = finished(tmp_path, "explain", "GET", "http://reviews.example/")
        assert code == 0, text
        assert "endpoints     10.0.0.3:80" in text
    with pytest.raises(StartError, match="did not respond") as raised:
        remote.fetch_explanations(f"http://{console}", (question,), None)
    assert raised.value.exit_code == 69
