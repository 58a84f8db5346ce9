"""Meshes with several networks, and the plugin that runs the journeys for traffic management across them again."""

from __future__ import annotations

import functools
import itertools

import pytest

NETWORK = "topology.istio.io/network"
EAST_WEST = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: between-networks, namespace: istio-system}
spec:
  selector: {istio: eastwestgateway}
  servers: [{port: {number: 15443, name: tls, protocol: TLS}, hosts: ["*"], tls: {mode: AUTO_PASSTHROUGH}}]
"""
SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: %s, namespace: istio-system, labels: {topology.istio.io/network: %s}}
spec: {externalIPs: [%s], ports: [{name: tls, port: 15443}]}
"""
JOURNEYS = {
    "tests.features.rollouts.releases.test_rollouts",
    "tests.journeys.test_bookinfo",
    "tests.journeys.test_edges",
    "tests.journeys.test_header_policy",
    "tests.journeys.test_headless",
    "tests.journeys.test_health",
    "tests.journeys.test_localities",
    "tests.journeys.test_outliers",
    "tests.journeys.test_rate_limit",
    "tests.journeys.test_request",
    "tests.journeys.test_silent_sidecars",
    "tests.journeys.test_telemetry",
}
SAMPLE = {
    "test_a_client_of_bytes_has_a_port_for_the_one_it_means",
    "test_a_workload_that_fails_is_left_alone_and_taken_back",
    "test_grpc_of_a_service_that_has_said_nothing",
    "test_headers_choose_the_version",
}
"""These are slow, and the others are long."""
THROUGH_TUNNELS = SAMPLE


def add_east_west_gateway(mesh, network, labels=()):
    gateway = mesh.gateway("eastwest", labels={"istio": "eastwestgateway", NETWORK: network, **dict(labels)})
    name = f"eastwest-{len(mesh.gateways)}"
    assert not mesh.put(EAST_WEST, "east-west.yaml")
    assert not mesh.put(SERVICE % (name, network, gateway.ip), f"{name}.yaml")
    return gateway


def pytest_generate_tests(metafunc):
    name = metafunc.function.__name__
    if metafunc.module.__name__ not in JOURNEYS or "mesh" not in metafunc.fixturenames:
        return
    marks = [
        pytest.mark.slow if name in SAMPLE else pytest.mark.long,
        pytest.mark.undisturbed(reason="each network has only one gateway, whose restart would fail calls"),
    ]
    cases = [pytest.param(False, id=pytest.HIDDEN_PARAM), pytest.param(True, id="across_networks", marks=marks)]
    if name in THROUGH_TUNNELS:
        cases.append(pytest.param("tunnels", id="through_tunnels", marks=[pytest.mark.long, marks[1]]))
    metafunc.parametrize("across_networks", cases, indirect=True)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    # pytest does not set up a fixture that has a value, which saves time in all other tests.
    if item.module.__name__ not in JOURNEYS:
        item.funcargs["across_networks"] = None


@pytest.fixture(autouse=True)
def across_networks(request):
    """Gives each service its own network and gateway, or a tunnel."""
    if not getattr(request, "param", False):
        return
    from meshd.testing import Mesh

    add_service, numbers = Mesh.service, itertools.count(1)

    @functools.wraps(add_service)
    def add_remote_service(mesh, *arguments, labels=None, **options):
        network = f"network-{next(numbers)}"
        service = add_service(mesh, *arguments, labels={**(labels or {}), NETWORK: network}, **options)
        add_east_west_gateway(mesh, network)
        return service

    @functools.wraps(add_service)
    def add_service_with_tunnel(mesh, *arguments, **options):
        if not any(each.name == "tunnels" for each in mesh.gateways):
            mesh.gateway("tunnels", labels={"istio": "tunnels"}, tunnels=True)
        return add_service(mesh, *arguments, tunnel=True, **options)

    replacement = add_service_with_tunnel if request.param == "tunnels" else add_remote_service
    request.getfixturevalue("monkeypatch").setattr(Mesh, "service", replacement)
