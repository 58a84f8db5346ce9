"""The proxies of containers."""

from __future__ import annotations

import pytest

from meshd.app.docker import program
from meshd.capture.docker.messages import ContainerState, ProxyPlan
from meshd.protocol.messages.problems import NEVER_LISTENED

PLAN = ProxyPlan(hostname="db", namespace="shop", service="db", service_account="db", control="https://127.0.0.1:1")


def test_the_control_plane_relays_the_metrics_of_all_proxies():
    assert program._sidecar(PLAN, ContainerState(registered_host="10.0.0.2")).relays_metrics
    assert program._gateway(PLAN).relays_metrics


@pytest.mark.parametrize(("problem", "is_working"), [("", True), (NEVER_LISTENED, True), ("it is paused", False)])
def test_a_worker_without_a_port_causes_no_alert(problem, is_working):
    assert program.is_working(ContainerState(trouble=problem)) == is_working
