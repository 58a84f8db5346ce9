"""Nomad's registry as a source, on virtual time. tests/journeys/test_nomad.py uses the real Nomad."""

from __future__ import annotations

import time
from random import Random

import pytest
import trio
from trio.testing import MockClock

from meshd.control.sources.nomad import NomadSource
from meshd.control.sources.supervisor import State, Supervisor
from meshd.net.address import Address
from meshd.net.clients.service import Service
from tests.support.fakes.registries import Nomad
from tests.support.fakes.services import serve_at

ADDRESS = Address("10.0.0.1", 4646)


@pytest.fixture
async def nomad(nursery: trio.Nursery) -> Nomad:
    nomad = Nomad()
    context = await serve_at(nursery, nomad.upstream, ADDRESS)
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
