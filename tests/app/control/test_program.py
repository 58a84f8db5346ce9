"""The control plane's wiring: what an event costs, and what it says of its sources."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from meshd.app.control import changes as control_changes
from meshd.app.control import program as control_program
from meshd.config.documents.source import SourceSet
from meshd.control.ca.issuer import Refusal
from meshd.errors import ConnectionLost
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import RequestHead
from meshd.testing import Mesh
from meshd.testing.processes import CONSOLE
from tests.journeys.documents import virtual_service

ROUTE = virtual_service("  - route: [{destination: {host: reviews}}]")


@pytest.fixture
def analyses(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Grows by one with every analysis."""
    made: list[int] = []
    real = control_changes.actionable_findings

    def counting(documents: Any, *more: Any) -> Any:
        made.append(len(documents))
        return real(documents, *more)

    monkeypatch.setattr(control_changes, "actionable_findings", counting)
    return made


async def ask_console(mesh: Mesh, path: str, status: int = 200) -> bytes:
    client = H1ClientConnection(await mesh.network.connect(CONSOLE))
    stream = client.open()
    await stream.send_head(RequestHead(b"GET", path.encode(), b"localhost:15014"), b"", end=True)
    head = await stream.receive_head()
    assert head.status == status
    answer = b""
    while piece := await stream.body.receive():
        answer += piece
    client.close()
    return answer


@pytest.mark.slow
async def test_an_event_that_changes_nothing_costs_nothing(mesh: Mesh, analyses: list[int]) -> None:
    await mesh.service("reviews")
    await mesh.apply(ROUTE)
    mesh.put(ROUTE, "route.yaml")
    await mesh.settled()
    # Proxies are told before anything is analysed.
    await mesh.sleep(1)
    publisher = mesh.control.office.publisher
    before = (publisher.mesh, publisher.statistics(), len(analyses), mesh.control.program.documents)
    for text in (ROUTE, ROUTE.replace("spec:", "spec:  # a comment")):
        mesh.put(text, "route.yaml")
        await mesh.settled()
        await mesh.sleep(60)
        assert (publisher.mesh, publisher.statistics(), len(analyses)) == before[:3]
        assert mesh.control.program.documents is before[3]


async def test_a_line_that_moves_changes_what_is_said_and_not_what_is_done(mesh: Mesh, analyses: list[int]) -> None:
    mesh.put(ROUTE, "route.yaml")
    await mesh.settled()
    await mesh.sleep(1)
    publisher = mesh.control.office.publisher
    before = publisher.generation
    (finding,) = [each for each in mesh.control.findings if each.code == "IST0101"]
    count = len(analyses)
    mesh.put("# a line more\n" + ROUTE, "route.yaml")
    await mesh.settled()
    await mesh.sleep(1)
    (moved,) = [each for each in mesh.control.findings if each.code == "IST0101"]
    assert moved.origin.line == finding.origin.line + 1
    assert (publisher.generation, len(analyses)) == (before, count + 1)


async def test_an_object_says_what_nobody_is_to_hear_of_it(mesh: Mesh) -> None:
    """As when its file is analysed: else `meshd check` would insist on it for ever."""
    mesh.put(ROUTE, "route.yaml")
    await mesh.settled()
    await mesh.sleep(1)
    codes = {each.code for each in mesh.control.findings}
    assert "IST0101" in codes
    quiet = "metadata:\n  annotations: {galley.istio.io/analyze-suppress: IST0101}\n"
    mesh.put(ROUTE.replace("metadata:\n", quiet), "route.yaml")
    await mesh.settled()
    await mesh.sleep(1)
    assert {each.code for each in mesh.control.findings} == codes - {"IST0101"}


@pytest.mark.slow
async def test_a_proxy_that_comes_is_one_change(mesh: Mesh) -> None:
    """Also when a document declares its service: nothing is published only to be taken back."""
    await mesh.apply(
        "apiVersion: v1\nkind: Service\nmetadata: {name: reviews}\n"
        "spec: {selector: {app: reviews}, ports: [{name: http, port: 9080}]}"
    )
    before = mesh.control.office.publisher.generation
    await mesh.service("reviews")
    await mesh.sleep(5)
    assert mesh.control.office.publisher.generation == before + 1
    assert [str(each) for each in mesh.control.program.documents if each.kind == "Service"] == [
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
    assert {"reviews", "ratings"} <= {each.name for each in mesh.control.program.documents}


def test_before_an_analysis_nobody_is_told_that_all_is_well(tmp_path: Path) -> None:
    program = control_program.ControlPlane(control_program.ControlSettings(store=tmp_path))
    with pytest.raises(Refusal, match="not been analyzed yet") as raised:
        program._tell_findings()
    assert (raised.value.status, raised.value.retry_after) == (503, 1)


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
    assert mesh.control.office.publisher.generation == 0
    # Operators hear why, too, and at once.
    began = trio.current_time()
    with pytest.raises(Refusal, match="nobody listens"):
        mesh.control.program._tell_findings()
    changes = mesh.control.office.api.questions.changes
    assert changes is not None
    with pytest.raises(Refusal, match="nobody listens"):
        await changes.changing.wait_ready()
    assert trio.current_time() == began
    await mesh.sleep(90)
    assert await ask_console(mesh, "/ready") == b"ready\n"


async def test_the_console_tells_of_the_authority(mesh: Mesh) -> None:
    await mesh.sleep(6)
    said = json.loads(await ask_console(mesh, "/debug/authority"))
    assert (said["source"], said["problem"], len(said["roots"])) == ("own", "", 1)
    metrics = (await ask_console(mesh, "/metrics")).decode()
    end = re.search(r"^citadel_server_root_cert_expiry_timestamp (\S+)$", metrics, re.MULTILINE)
    assert end
    assert float(end[1]) > mesh.wall_clock() + 3649 * 86400
