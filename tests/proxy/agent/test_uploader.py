"""An operator asks what became of a request; proxies answer through their control plane."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from meshd.app.proxy.reports import recall
from meshd.control.api.operator.recorder import SEARCH_TIMEOUT
from meshd.control.api.operator.roles import Role
from meshd.protocol.messages.proxy import MAX_MESSAGE
from meshd.protocol.snapshot.route import DirectResponse
from meshd.telemetry.recorder.json import entries
from tests.control.rig import Answer, Client
from tests.proxy.agent.rig import LOCAL_SECRET, AgentRig, ControlRig
from tests.proxy.rig import Rig
from tests.proxy.snapshots import gateway, route

Launch = Callable[..., AgentRig]


async def ask(control: ControlRig, request: str, credential: str = LOCAL_SECRET) -> Answer:
    return await Client(control).ask("POST", "/v1/recall", {"id": request}, authorization=f"Bearer {credential}")


@pytest.mark.slow
async def test_what_a_proxy_remembers_reaches_who_asks(
    control: ControlRig, launch: Launch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    agent = launch(token=control.token(), trust_bundle=control.authority.bundle.pem).agent
    proxy = await Rig.start(nursery, gateway(route(DirectResponse(200, "hi"))))
    await proxy.get("/reviews/0?token=hush", headers=[(b"cookie", b"hush")])
    (entry,) = entries(proxy.engine.world.recorder)
    agent.recall = partial(recall, None, proxy.engine)
    await trio.sleep(10)
    began = trio.current_time()
    answer = await ask(control, entry.request_id.decode()[:8])
    assert trio.current_time() - began < 0.1, "the poll that waits is answered at once"
    assert (answer.json["asked"], answer.json["silent"]) == (1, 0)
    (found,) = answer.json["proxies"]
    assert (found["name"], found["namespace"], found["kind"]) == ("reviews-1", "default", "sidecar")
    (record,) = found["requests"]
    assert (record["status"], record["path"]) == (200, "/reviews/0?token=***")
    assert b"hush" not in answer.body
    assert "request_recalled" in (control.state / "audit.log").read_text()
    await trio.sleep(2)
    assert (await ask(control, "another-one")).json["proxies"] == []


@pytest.mark.slow
async def test_a_proxy_that_does_not_answer_is_counted(
    control: ControlRig, launch: Launch, autojump_clock: MockClock
) -> None:
    launch(token=control.token(), trust_bundle=control.authority.bundle.pem)
    await trio.sleep(10)
    before = len(control.requests)
    began = trio.current_time()
    answer = await ask(control, "88875c58")
    assert (answer.json["asked"], answer.json["silent"]) == (1, 1)
    assert trio.current_time() - began < SEARCH_TIMEOUT + 0.1
    assert len(control.requests) - before <= 3, "it is told once"


@pytest.mark.slow
async def test_only_an_editor_may_ask_and_only_for_an_id(control: ControlRig) -> None:
    _, viewer = control.operators.add("alice", Role.VIEWER)
    assert (await ask(control, "88875c58", viewer)).code == "not_admin"
    for wrong in ("", "abc", "a b c d", "x" * 129, "abcd\r\nx: y"):
        assert (await ask(control, wrong)).code == "bad_request"


@pytest.mark.slow
async def test_an_answer_that_is_too_long_is_cut(
    control: ControlRig, launch: Launch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    agent = launch(token=control.token(), trust_bundle=control.authority.bundle.pem).agent
    proxy = await Rig.start(nursery, gateway(route(DirectResponse(200, "hi"))))
    await proxy.get("/" + "a" * 3000)
    (entry,) = entries(proxy.engine.world.recorder)

    async def many(query: Mapping[str, str]) -> list[dict[str, Any]]:
        return (await recall(None, proxy.engine, query)) * 40

    agent.recall = many
    await trio.sleep(10)
    answer = await ask(control, entry.request_id.decode())
    (found,) = answer.json["proxies"]
    assert 1 <= len(found["requests"]) < 40
    assert len(answer.body) < MAX_MESSAGE
