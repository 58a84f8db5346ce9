"""An Envoy calls the instances of another network one by one, through the gateway that works."""

from __future__ import annotations

import signal
from contextlib import ExitStack

import pytest

from tests.support.builders.configurations import mesh_networks
from tests.support.builders.resources import resource
from tests.support.mesh.networks import EAST_WEST, NETWORK
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import app, call_hello
from tests.support.system.programs import (
    FREE_PORTS,
    QUIET,
    needs_linux,
    outbound_address,
    replace_file,
    running,
    running_control,
    until,
)

__all__ = ["app"]

pytestmark = [pytest.mark.slow, needs_linux]

ROUND_ROBIN = resource(
    "DestinationRule", "hello", "{host: hello, trafficPolicy: {loadBalancer: {simple: ROUND_ROBIN}}}"
)
# The status shows which instance has got a request.
DENY_V2 = resource("AuthorizationPolicy", "v2", "{selector: {matchLabels: {version: v2}}}")


def test_each_remote_instance_is_an_endpoint(tmp_path, app):
    with running_control(tmp_path, config=f"{ROUND_ROBIN}{DENY_V2}\n---{EAST_WEST}"), ExitStack() as programs:

        def start(network, command, *flags):
            label = f"{NETWORK}={network}"
            return programs.enter_context(running(tmp_path, command, *QUIET, *flags, "--label", label))

        for version in ("v1", "v2"):
            flags = ("--upstream", f":{app}", "--service", "hello", "--version", version)
            start("west", "sidecar", *FREE_PORTS, *flags).wait_for("INFO ready")
        # Without a service to expose, the gateway would become ready before it has a port.
        gateway_flags = ("--label", "istio=eastwestgateway", "--port", "15443=127.0.0.1:0", "--access-log", "-")
        gateway = start("west", "gateway", *gateway_flags)
        port = int(gateway.wait_for(r"0\.0\.0\.0_15443=127\.0\.0\.1:(\d+)")[1])
        gateways = [{"address": address, "port": port} for address in ("127.0.0.1", "127.0.0.2")]
        replace_file(tmp_path / "store/networks.yaml", mesh_networks(west={"gateways": gateways}))
        client = start("east", "sidecar", *FREE_PORTS, "--service", "client", "--envoy", envoy_path(), "--workers", "1")
        proxy = outbound_address(client)
        until(lambda: sorted(call_hello(proxy)[0] for _ in range(6)) == [200] * 3 + [403] * 3)
        # The gateway logs a connection when it ends. Envoy must renew its connections when the gateways change.
        ended = gateway.text.count("outbound_.")
        start("west", "gateway", "--name", "second", *gateway_flags)
        until(lambda: gateway.text.count("outbound_.") > ended)
        gateway.signal(signal.SIGKILL)
        until(lambda: call_hello(proxy)[0] == 503)
