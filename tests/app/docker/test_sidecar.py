"""The state of a captured container, and the creation of its sidecar."""

from __future__ import annotations

import pytest
import trio

from meshd.app.docker.containers import workload_of
from meshd.app.docker.engine import EngineError
from meshd.app.docker.messages import ProxyPlan
from meshd.app.docker.proxies import ProxyContext, create_proxy
from meshd.app.docker.sidecar import CapturedContainer
from tests.app.docker.states import container


class EngineWithOneImage:
    async def request(self, _method, _path, body):
        if body["Image"] != "meshd:own":
            raise EngineError(404, "No such image")
        return {"Id": "created"}


async def authorize(plan):
    return plan


CONTEXT = ProxyContext(EngineWithOneImage(), None, "sha256:gone", 1, None, authorize, image_name="meshd:own")


async def test_a_proxy_uses_the_tag_when_the_image_of_the_agent_is_gone():
    plan = ProxyPlan(hostname="db", namespace="shop", service="db", service_account="db")
    assert await create_proxy(CONTEXT, "db-sidecar", plan, {"Labels": {}, "HostConfig": {}}) == "created"


@pytest.mark.parametrize(
    ("stop_signal", "sent", "expected"),
    [("SIGTERM", "15", True), ("SIGTERM", "3", False), ("quit", "3", True), ("28", "28", True), ("SIGINT", "9", True)],
)
async def test_a_container_counts_as_stopping_only_for_a_while_after_its_stop_signal(
    stop_signal, sent, expected, autojump_clock
):
    db = container("db", stop_signal=stop_signal, stop_timeout=20)
    captured = CapturedContainer(db, workload_of(db), CONTEXT, "", lambda: None)
    captured.note_signal(sent)
    await trio.sleep(19)
    assert captured.as_peer(db).is_stopping == expected
    await trio.sleep(5)
    assert not captured.as_peer(db).is_stopping
