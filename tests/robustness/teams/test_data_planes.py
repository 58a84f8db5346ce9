"""A gateway with files applies team b's change although team a's port is taken, and Envoy rejects its other parts."""

import signal
import socket

import pytest

from tests.support.builders.resources import gateway, ingress_policy, resource, static_service
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import fetch, get, until_connected
from tests.support.system.programs import answering, needs_linux, running_gateway, until

ZONED = [{"address": "::1%missing"}]
PORT = {"number": 80, "name": "http", "protocol": "HTTP"}
RULES = [
    {
        "match": [{"uri": {"exact": "/"}}],
        "headers": {"request": {"set": {"x-a": "a" * 20_000}}},
        "route": [{"destination": {"host": "ring.test"}}],
    },
    {"route": [{"destination": {"host": "a.test"}}]},
]
RING = {"consistentHash": {"useSourceIp": True, "ringHash": {"minimumRingSize": 2**32}}}
TEMPLATE = "/{*}" * 20_000
TEAM_A = (
    resource("VirtualService", "a", {"hosts": ["a.test"], "gateways": ["door"], "http": RULES})
    + resource("ServiceEntry", "a", {"hosts": ["a.test"], "ports": [PORT], "resolution": "STATIC", "endpoints": ZONED})
    + static_service("ring.test")
    + resource("DestinationRule", "a", {"host": "ring.test", "trafficPolicy": {"loadBalancer": RING}})
)


@pytest.mark.slow
@needs_linux
@pytest.mark.parametrize("data_plane", ["workers", "envoy"])
def test_only_the_parts_of_team_a_fail(tmp_path, data_plane):
    flags = ("--envoy", envoy_path()) if data_plane == "envoy" else ("--workers", "2")
    with running_gateway(tmp_path, *flags) as (program, address, admin):
        team_b = static_service("b.test", target=int(address.rpartition(":")[2])) + resource(
            "VirtualService",
            "b",
            "{hosts: [b.test], gateways: [door], http: [{rewrite: {authority: new}, route: [{destination: {host: b.test}}]}]}",
        )
        with socket.create_server(("127.0.0.1", 0)) as other:
            port = other.getsockname()[1]
            own = gateway(
                f"{{bind: 127.0.0.1, port: {{number: {port}, name: a, protocol: HTTP}}, hosts: [a.test]}}", "a"
            )
            (tmp_path / "ingress.yaml").write_text(f"{answering(8080, 'new')}{team_b}{TEAM_A}{own}")
            program.signal(signal.SIGHUP)
            until_connected(lambda: fetch(f"http://{address}/", host="b.test").text == "new")
            assert "Gateway default/a" in get(f"http://{admin}/findings")
        until_connected(lambda: fetch(f"http://127.0.0.1:{port}/").status == 404)
        until_connected(lambda: "cannot listen" not in get(f"http://{admin}/findings"))
        if data_plane == "envoy":
            assert "rule 0: Envoy rejects it" in get(f"http://{admin}/findings")
            program.wait_for("Envoy rejects endpoints")


@pytest.mark.slow
@needs_linux
@pytest.mark.parametrize("kind", ["routes", "extension_configs"])
def test_a_listener_is_closed_if_the_search_finds_no_part(tmp_path, tmp_path_factory, kind):
    envoy = tmp_path_factory.mktemp("bin") / "envoy"
    envoy.write_text(f'#!/bin/sh\n[ "$2" = validate ] || exec {envoy_path()} "$@"\n')
    envoy.chmod(0o755)
    rejected = {
        "routes": resource("VirtualService", "a", {"hosts": ["a.test"], "gateways": ["door"], "http": RULES}),
        # Envoy limits the size of regular expressions.
        "extension_configs": ingress_policy(
            "AuthorizationPolicy", "a", f"rules: [{{to: [{{operation: {{paths: ['{TEMPLATE}']}}}}]}}]"
        ),
    }
    with running_gateway(tmp_path, "--envoy", str(envoy)) as (program, address, admin):

        def is_closed():
            try:
                return not fetch(f"http://{address}/")
            except OSError:
                return True

        (tmp_path / "ingress.yaml").write_text(answering(8080, "new") + rejected[kind])
        program.signal(signal.SIGHUP)
        program.wait_for(f"Envoy rejects the new {kind}")
        until_connected(is_closed)
        assert "Gateway default/door" in get(f"http://{admin}/findings")
        (tmp_path / "ingress.yaml").write_text(answering(8080, "newer"))
        program.signal(signal.SIGHUP)
        until(lambda: fetch(f"http://{address}/").text == "newer", ignoring=OSError)
