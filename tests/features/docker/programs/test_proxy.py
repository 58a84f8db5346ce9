"""The proxies of containers."""

from __future__ import annotations

import attrs
import pytest

from meshd.features.docker.capture.messages import ContainerState, ProxyPlan
from meshd.features.docker.programs import proxy as program
from meshd.protocol.messages.admin import RELAY
from meshd.protocol.messages.problems import NEVER_LISTENED
from tests.support.fakes.process import memory_dependencies

PLAN = ProxyPlan(hostname="db", namespace="shop", service="db", service_account="db", control="https://127.0.0.1:1")


async def test_the_control_plane_relays_the_metrics_of_a_proxy(tmp_path):
    plan = attrs.evolve(PLAN, is_gateway=True, token="token")
    with program._open_proxy(plan, ContainerState(), tmp_path / "proxy", memory_dependencies()) as proxy:
        assert proxy.parts.status.diagnostics.metrics_address == RELAY


@pytest.mark.parametrize(
    ("problem", "kind", "is_working"),
    [("", "", True), (NEVER_LISTENED, "never_listened", True), ("it is paused", "stopped", False)],
)
def test_a_worker_without_a_port_causes_no_alert(problem, kind, is_working):
    assert program.is_working(ContainerState(trouble=problem, problem_kind=kind)) == is_working
