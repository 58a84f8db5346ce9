"""The control plane's wiring: what an event costs, and what it says of its sources."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any

import pytest
import trio

from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.config.documents.source import SourceSet
from meshd.control.api.requests import Refusal
from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.testing import Mesh
from meshd.testing.processes import CONSOLE
from tests.support.builders.resources import app_service, virtual_service
from tests.support.fakes.backends import FakeClient

ROUTE = virtual_service("  - route: [{destination: {host: reviews}}]")


@pytest.fixture
def analyses(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Grows by one with every analysis."""
    made: list[int] = []
    real = IncrementalAnalysis.update

    def counting(self: Any, documents: Any, *more: Any) -> Any:
        made.append(len(documents))
        return real(self, documents, *more)

    monkeypatch.setattr(IncrementalAnalysis, "update", counting)
    return made


async def ask_console(mesh: Mesh, path: str, status: int = 200) -> bytes:
    answer = await FakeClient(mesh.network).get(CONSOLE, path, host="localhost:15014")
    assert answer.status == status
    return answer.body


@pytest.mark.slow
async def test_prometheus_finds_the_proxies_of_other_machines(mesh: Mesh) -> None:
    await mesh.service("reviews", v1=200)
    await mesh.gateway()
    found = {}
    for group in json.loads(await ask_console(mesh, "/debug/prometheus")):
        address, labels = Address.parse(group["targets"][0]), group["labels"]
        page = await FakeClient(mesh.network).get(address, labels["__metrics_path__"], host=str(address))
        found[labels["service"], labels.get("version")] = page.status
    assert found == {("meshd-control", None): 200, ("reviews", "v1"): 200, ("istio-ingressgateway", None): 200}


async def put_route(mesh: Mesh, text: str = ROUTE) -> None:
    mesh.put(text, "route.yaml")
    await mesh.settled()
    # The proxies get a change before it is analysed.
    await mesh.sleep(1)


@pytest.mark.slow
async def test_an_event_that_changes_nothing_costs_nothing(mesh: Mesh, analyses: list[int]) -> None:
    await mesh.service("reviews")
    await mesh.apply(ROUTE)
    await put_route(mesh)
    publisher = mesh.control.components.publisher
    before = (publisher.mesh, publisher.statistics(), len(analyses), mesh.control.program.pipeline.documents)
    for text in (ROUTE, ROUTE.replace("spec:", "spec:  # a comment")):
        mesh.put(text, "route.yaml")
        await mesh.settled()
        await mesh.sleep(60)
        assert (publisher.mesh, publisher.statistics(), len(analyses)) == before[:3]
        assert mesh.control.program.pipeline.documents is before[3]


async def test_a_line_that_moves_changes_what_is_said_and_not_what_is_done(mesh: Mesh, analyses: list[int]) -> None:
    await put_route(mesh)
    publisher = mesh.control.components.publisher
    before = publisher.generation
    (finding,) = [each for each in mesh.control.findings if each.code == "IST0101"]
    count = len(analyses)
    await put_route(mesh, "# a line more\n" + ROUTE)
    (moved,) = [each for each in mesh.control.findings if each.code == "IST0101"]
    assert moved.origin.line == finding.origin.line + 1
    assert (publisher.generation, len(analyses)) == (before, count + 1)


async def test_an_object_says_what_nobody_is_to_hear_of_it(mesh: Mesh) -> None:
    """As when its file is analysed: else `meshd check` would insist on it for ever."""
    await put_route(mesh)
    codes = {each.code for each in mesh.control.findings}
    assert "IST0101" in codes
    quiet = "metadata:\n  annotations: {galley.istio.io/analyze-suppress: IST0101}\n"
    await put_route(mesh, ROUTE.replace("metadata:\n", quiet))
    assert {each.code for each in mesh.control.findings} == codes - {"IST0101"}


@pytest.mark.slow
async def test_a_proxy_that_comes_is_one_change(mesh: Mesh) -> None:
    """Also when a document declares its service: nothing is published only to be taken back."""
    await mesh.apply(app_service("reviews", "{name: http, port: 9080}"))
    before = mesh.control.components.publisher.generation
    await mesh.service("reviews")
    await mesh.sleep(5)
    assert mesh.control.components.publisher.generation == before + 1
    assert [str(each) for each in mesh.control.program.pipeline.documents if each.kind == "Service"] == [
        "Service default/reviews"
    ]


@pytest.mark.slow
async def test_the_console_says_how_every_source_is(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    fails = trio.Event()
    real = mesh.store.run

    async def run(publish: Callable[[SourceSet], None]) -> None:
        if fails.is_set():
            raise ConnectionLost("the store is gone")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(real, publish)
            await fails.wait()
            raise ConnectionLost("the store is gone")

    monkeypatch.setattr(mesh.store, "run", run)
    await mesh.control.restart()
    mesh.put(ROUTE, "route.yaml")
    await mesh.service("reviews")
    files, registrations = json.loads(await ask_console(mesh, "/debug/sources"))
    assert (files["name"], files["state"], files["objects"], files["problem"]) == ("files", "working", 1, "")
    assert (registrations["name"], registrations["objects"]) == ("registrations", 2)
    assert b'meshd_control_source_working{source="files"} 1\n' in await ask_console(mesh, "/metrics")
    fails.set()
    await mesh.sleep(5)
    files, registrations = json.loads(await ask_console(mesh, "/debug/sources"))
    assert (files["state"], files["objects"], files["problem"]) == ("failing", 1, "the store is gone")
    assert registrations["state"] == "working"
    page = await ask_console(mesh, "/metrics")
    assert b'meshd_control_source_working{source="files"} 0\n' in page
    assert b'meshd_control_source_objects{source="files"} 1\n' in page
    # What it had stays, and the others go on.
    await mesh.service("ratings")
    assert {"reviews", "ratings"} <= {each.name for each in mesh.control.program.pipeline.documents}


async def test_before_an_analysis_nobody_is_told_that_all_is_well(mesh: Mesh) -> None:
    pipeline = mesh.control.program.pipeline
    pipeline._analysis.cross_findings = None
    with pytest.raises(Refusal, match="not been analyzed yet") as raised:
        pipeline.analyzed_findings()
    assert (raised.value.status, raised.value.retry_after) == (503, 1)


@pytest.mark.slow
async def test_a_store_that_cannot_be_read_from_the_start_is_waited_for(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without its policies everybody would be let in."""
    real, failures = mesh.store.run, 20

    async def run(publish: Callable[[SourceSet], None]) -> None:
        nonlocal failures
        failures -= 1
        if failures > 0:
            raise ConnectionLost("nobody listens at 127.0.0.1:2379")
        await real(publish)

    monkeypatch.setattr(mesh.store, "run", run)
    await mesh.control.kill()
    mesh.control.start()
    await mesh.sleep(60)
    assert await ask_console(mesh, "/ready", 503) == (
        b"the store has not been read yet: files: nobody listens at 127.0.0.1:2379\n"
    )
    assert mesh.control.components.publisher.generation == 0
    # Operators hear why, too, and at once.
    began = trio.current_time()
    with pytest.raises(Refusal, match="nobody listens"):
        mesh.control.program.pipeline.analyzed_findings()
    changes = mesh.control.components.api.operator_handlers.changes
    assert changes is not None
    with pytest.raises(Refusal, match="nobody listens"):
        await changes.changer.wait_ready()
    assert trio.current_time() == began
    await mesh.sleep(90)
    assert await ask_console(mesh, "/ready") == b"ready\n"


async def test_the_console_tells_of_the_authority(mesh: Mesh) -> None:
    await mesh.sleep(6)
    message = json.loads(await ask_console(mesh, "/debug/authority"))
    assert (message["source"], message["problem"], len(message["roots"])) == ("own", "", 1)
    metrics = (await ask_console(mesh, "/metrics")).decode()
    end = re.search(r"^citadel_server_root_cert_expiry_timestamp (\S+)$", metrics, re.MULTILINE)
    assert end
    assert float(end[1]) > mesh.wall_clock() + 3649 * 86400
