"""The rules of a stopped agent end with its project, and not earlier."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from meshd.features.docker.capture.containers import COMPOSE_PROJECT, OWNER, ROLE
from meshd.features.docker.capture.firewall import Firewall
from meshd.features.docker.capture.plan import make_plan
from meshd.features.docker.capture.proxies import ProxyContext
from meshd.features.docker.capture.rules import Hold, chain_of
from meshd.features.docker.programs.cleaner import CleanerContainer, clean_up, find_wait_path
from tests.features.docker.fakes import FakeMachine
from tests.support.builders.containers import container, state_of

AGENT, CONTROL = (container(each, {ROLE: each, COMPOSE_PROJECT: "shop"}, pid=0) for each in ("agent", "control"))
OTHER_AGENT = container("other", {ROLE: "agent", COMPOSE_PROJECT: "blog"})


@pytest.mark.parametrize(
    ("containers", "awaited"),
    [
        ([AGENT, CONTROL, container("db", pid=0)], ["agent", "control"]),
        ([container("db"), container("plain", {})], ["db"]),
        ([OTHER_AGENT, container("db")], []),
    ],
)
async def test_the_rules_stay_while_a_container_needs_them(tmp_path, containers, awaited):
    machine, ended = FakeMachine(tmp_path), []
    stopped = Firewall(chain_of("shop"), float, machine)
    stopped.start()
    stopped.leave(Hold(bridges=frozenset({"br-b0"})))
    engine = AsyncMock(inspect=AsyncMock(return_value=container("gateway", {OWNER: ""})))
    engine.list_containers.side_effect = lambda: (
        state_of(*(each for each in containers if each.id not in ended)).summaries
    )
    while path := await clean_up(engine, Firewall(chain_of("shop"), float, machine), "shop"):
        assert machine.nftables
        ended.append(path.split("/")[2])
        assert ("condition=removed" in path) == (ended[-1] != "db")
    assert (ended, machine.nftables, "MESHD" in machine.saved()) == (awaited, {}, False)
    engine.remove.assert_awaited_once_with("gateway")


@pytest.mark.parametrize(("network", "expected"), [("default", False), ("back", True)])
def test_a_network_without_the_label_of_the_project_outlasts_it(network, expected):
    assert make_plan(state_of(container("db", network=network))).holds_others("shop") == expected


@pytest.mark.parametrize("role", ["cleaner", "other"])
async def test_the_agent_keeps_and_removes_only_a_cleaner(role):
    present = AsyncMock(return_value=container("taken", {ROLE: role}))
    engine = AsyncMock(inspect=present, inspect_running=present, request=AsyncMock(return_value={"Id": "new"}))
    cleaner = CleanerContainer(ProxyContext(engine, None, None, "image", 1, None, None), "shop", "/run/docker.sock")
    await cleaner.start()
    await cleaner.remove()
    assert (engine.request.called, engine.remove.called) == (role != "cleaner", role == "cleaner")


@pytest.mark.parametrize("state", ["created", "running", "paused", "restarting", "removing", "exited", "dead"])
def test_a_container_needs_the_rules_until_it_has_stopped(state):
    (summary,) = state_of(container("db")).summaries
    expected = "" if state in {"created", "removing", "exited", "dead"} else "/containers/db/wait"
    assert find_wait_path([{**summary, "State": state}], "shop") == expected
