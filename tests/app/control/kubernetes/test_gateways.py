"""The input for the proxies of Gateways."""

from __future__ import annotations

from unittest.mock import AsyncMock

from meshd.app.control.kubernetes.gateways import DeploymentPlanInput
from meshd.control.sources.files import inline
from tests.support.builders.documents import documents
from tests.support.builders.gateway_api import CLASS, PROXY_TEMPLATE, deployed_gateway

SERVICE = "apiVersion: v1\nkind: Service\nmetadata: {name: hello}\nspec: {ports: [{port: 80}]}\n---\n"


async def test_other_resources_do_not_cause_a_new_plan() -> None:
    work = AsyncMock(side_effect=inline)
    now = [CLASS + deployed_gateway()]
    planned = DeploymentPlanInput(lambda: documents(now[0]), lambda: PROXY_TEMPLATE, work)
    first = await planned.plan()
    now[0] += SERVICE
    assert await planned.plan() is first
    assert work.call_count == 1
    now[0] = now[0].replace("port: 80, protocol", "port: 81, protocol")
    assert await planned.plan() != first
