"""The proxies of containers."""

from __future__ import annotations

import pytest

from meshd.app.docker import program
from meshd.capture.docker.messages import ContainerState, ProxyPlan

PLAN = ProxyPlan(hostname="db", namespace="shop", service="db", service_account="db", control="https://127.0.0.1:1")


@pytest.mark.parametrize(("registered", "is_listed"), [("172.18.0.2", True), ("10.0.0.2", False)])
def test_prometheus_gets_no_unpublished_port_of_a_sidecar(registered, is_listed):
    state = ContainerState(address="172.18.0.2", registered_host=registered)
    assert program._sidecar(PLAN, state).is_scrapable == is_listed


def test_prometheus_gets_no_unpublished_port_of_the_gateway():
    assert not program._gateway(PLAN).is_scrapable
