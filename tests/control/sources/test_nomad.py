"""Nomad's registry as a source, on virtual time. tests/journeys/test_nomad.py uses the real Nomad."""

from __future__ import annotations

import json
import time
from random import Random
from urllib.parse import parse_qsl, urlsplit

import pytest
import trio
from trio.testing import MockClock

from meshd.certs.tls.clients import client_tls
from meshd.config.documents.source import SourceSet
from meshd.control.sources.nomad import NomadSource
from meshd.control.sources.supervisor import SourceStatus, State, Supervisor
from meshd.net.address import Address
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Service
from meshd.net.http.abc import ServerStream
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from tests.control.sources.test_nomad_services import registration
from tests.support.fakes.backends import FakeUpstream, Received, answer

ADDRESS = Address("10.0.0.1", 4646)


class Nomad:
    """An agent with the service ``web``, and the source that reads it. Without rights, it responds as Nomad 1.11."""

    supervisor: Supervisor

    def __init__(self) -> None:
        self.checks = {"a": "success", "b": "success"}
        """The status of each allocation's check; "unreachable" gives no response, and "old" gives 404."""
        self.index, self.allowed, self.broken = 10, True, False
        self.changed = trio.Event()
        self.upstream = FakeUpstream(behaviour=self._behave)
        self.sets: list[SourceSet] = []

    @property
    def status(self) -> SourceStatus:
        return self.supervisor.status["nomad://"]

    def called(self, at: int = -1) -> set[str]:
        documents = (each.document for each in self.sets[at].entries if each.document is not None)
        return {each.name.split("-")[1] for each in documents if each.kind == "WorkloadEntry" and not each.status}

    def register(self, **checks: str) -> None:
        self.checks = checks
        self.index += 1
        self.changed.set()
        self.changed = trio.Event()

    async def _behave(self, stream: ServerStream, received: Received) -> None:
        url = urlsplit(received.target.decode())
        query, path = dict(parse_qsl(url.query)), url.path.split("/")[2:]
        if int(query.get("index", 0)) >= self.index:
            with trio.move_on_after(float(query["wait"].removesuffix("s"))):
                await self.changed.wait()
        status, body = await self._response(path, query["namespace"])
        index = str(self.index if self.allowed else 0).encode()
        await answer(status, json.dumps(body).encode(), [(b"x-nomad-index", index)])(stream, received)

    async def _response(self, path: list[str], namespace: str) -> tuple[int, object]:
        if self.broken:
            return 500, "No cluster leader"
        if not self.allowed:
            return (200, []) if namespace == "*" else (403, "Permission denied")
        if path == ["services"]:
            return 200, [{"Namespace": "default", "Services": [{"ServiceName": "web"}]}] if self.checks else []
        if path[0] == "service":
            return 200, [registration(name, 9000 + ord(name)) for name in self.checks]
        check = self.checks.get(path[2], "old")
        if check == "unreachable":
            await trio.sleep(600)
        return (404, "") if check == "old" else (200, {"1": {"Check": "up", "Service": "web", "Status": check}})


@pytest.fixture
async def nomad(nursery: trio.Nursery) -> Nomad:
    network, timers, nomad = MemoryNetwork(), Timers(), Nomad()
    nursery.start_soon(timers.run)
    await nursery.start(nomad.upstream.run, network, ADDRESS)
    context = ClientContext(network, StaticResolver({}), timers, Random(1), time.time, client_tls)
    source = NomadSource("nomad://", lambda: Service("Nomad", f"http://{ADDRESS}"), context)
    nomad.supervisor = Supervisor([source], nomad.sets.append, wall_clock=time.time, rng=Random(2))
    nursery.start_soon(nomad.supervisor.run)
    await trio.sleep(1)
    return nomad


async def test_instances_come_and_go(nomad: Nomad, autojump_clock: MockClock) -> None:
    assert nomad.called(0) == {"a", "b"}
    nomad.register(b="success", c="pending")
    await trio.sleep(5)
    assert nomad.called() == {"b"}
    assert not any("c" in nomad.called(at) for at in range(len(nomad.sets)))
    nomad.checks |= {"b": "failure", "c": "success"}
    await trio.sleep(3)
    assert nomad.called() == {"c"}
    nomad.register()
    await trio.sleep(1)
    assert nomad.sets[-1].entries == ()


async def test_checks_without_a_response_keep_their_results(nomad: Nomad, autojump_clock: MockClock) -> None:
    nomad.checks["a"] = "failure"
    await trio.sleep(3)
    nomad.register(a="unreachable", b="unreachable", c="old")
    await trio.sleep(15)
    assert (nomad.called(), nomad.status.state) == ({"b", "c"}, State.WORKING)


@pytest.mark.parametrize(("fault", "problem"), [("broken", "status 500"), ("allowed", "read-job")])
async def test_a_failure_removes_nothing(nomad: Nomad, autojump_clock: MockClock, fault: str, problem: str) -> None:
    setattr(nomad, fault, not getattr(nomad, fault))
    await trio.sleep(40)
    assert (nomad.called(), nomad.status.state) == ({"a", "b"}, State.FAILING)
    assert problem in nomad.status.problem
    # The servers return with older data.
    nomad.allowed, nomad.broken, nomad.index = True, False, 2
    nomad.register(c="success")
    await trio.sleep(10)
    assert (nomad.called(), nomad.status.problem) == ({"c"}, "")
