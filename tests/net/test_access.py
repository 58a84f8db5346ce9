"""What the kernel tells about a client, and which rules a process has."""

from __future__ import annotations

import os
import socket
from contextlib import ExitStack, closing
from unittest.mock import Mock

import pytest

from meshd.app.process import runtime
from meshd.app.process.runtime import open_dependencies
from meshd.envoy.bootstrap import bootstrap
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.net import linux
from meshd.net.access import Client, PortAccess, find_groups
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.net.network import to_address
from meshd.net.socket_owners import find_owner
from meshd.protocol.snapshot.cluster import Peer
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

CLUSTER = {"KUBERNETES_SERVICE_HOST": "10.96.0.1"}
IMAGE = {"MESHD_CONTAINER": "true"}


@pytest.fixture
def sockets():
    with ExitStack() as stack:
        yield stack


def listen(sockets, host="127.0.0.1"):
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return sockets.enter_context(socket.create_server((host, 0), family=family, dualstack_ipv6=host == "::"))
    except (OSError, ValueError):
        pytest.skip("this machine has no IPv6")


def accept(sockets, listener):
    """The addresses of the next client and its server."""
    accepted = sockets.enter_context(listener.accept()[0])
    return to_address(accepted.getpeername()), to_address(accepted.getsockname())


@pytest.mark.parametrize(
    ("bound", "called"),
    [("127.0.0.1", "127.0.0.1"), ("127.0.0.1", "::ffff:127.0.0.1"), ("::1", "::1"), ("::", "127.0.0.1")],
)
def test_a_connection_has_an_owner(sockets, bound, called):
    if ":" in called:
        listen(sockets, "::1")
    listener = listen(sockets, bound)
    with socket.create_connection((called, listener.getsockname()[1])) as client:
        addresses = accept(sockets, listener)
        assert find_owner(*addresses).user == os.geteuid()
        client.shutdown(socket.SHUT_WR)
        assert find_owner(*addresses).user == os.geteuid()
    # The kernel may forget the user of a closed socket, and then reports 0.
    closed = find_owner(*addresses)
    assert closed is None or closed.user in (None, os.geteuid())


def test_a_remote_client_is_not_the_owner_of_a_listener_at_its_port(sockets):
    port = listen(sockets).getsockname()[1]
    assert find_owner(Address("127.0.0.1", port), Address("127.0.0.1", 15000)) is None


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
@pytest.mark.parametrize("forwards", [False, True])
async def test_a_connection_of_a_proxy_is_marked(sockets, host, forwards):
    listener = listen(sockets, host)
    async with open_dependencies(forwards=forwards) as deps:
        with closing(await deps.network.connect(to_address(listener.getsockname()))):
            assert find_owner(*accept(sockets, listener)).is_forwarded == forwards


async def test_a_server_marks_its_connections_and_checks_users(sockets, monkeypatch):
    for name in (*CLUSTER, *IMAGE):
        monkeypatch.delenv(name, raising=False)
    listener, seen = listen(sockets), []

    async def run(deps):
        with closing(await deps.network.connect(to_address(listener.getsockname()))):
            seen.extend(
                (deps.port_access.find_owner(*accept(sockets, listener)).is_forwarded, deps.port_access.users.user)
            )

    await runtime._main(Mock(run=run))
    assert seen == [True, os.geteuid()]


def test_envoy_sets_the_same_mark():
    config = bootstrap("a", Peer(), EnvoySockets("/run"), EnvoyLimits(), marks_sockets=True)
    [option] = config["cluster_manager"]["upstream_bind_config"]["socket_options"]
    assert (option["level"], option["name"], option["int_value"]) == (socket.SOL_IP, linux.BIND_ADDRESS_NO_PORT, 1)


def test_the_groups_of_a_user():
    assert 0 in find_groups(0)
    assert find_groups(2**31 - 7) == []


def test_the_attached_networks():
    assert "127.0.0.1/8" in linux.attached_networks()


@pytest.mark.parametrize(
    ("environ", "checks_users", "serves_all_networks"),
    [
        ({}, True, False),
        ({"container": "docker", "MESHD_CONTAINER": "false"}, True, False),
        (CLUSTER, True, False),
        (IMAGE, False, False),
        (IMAGE | CLUSTER, False, True),
        (CLUSTER | {"POD_IP": "198.51.100.7"}, False, True),
    ],
)
async def test_only_meshd_itself_declares_a_container_or_pod(environ, checks_users, serves_all_networks):
    access = PortAccess.of_process(environ, None)
    assert (access.users is not None) == checks_users
    if checks_users:
        assert (access.users.user, access.users.group) == (os.geteuid(), os.getegid())
    network = MemoryNetwork()
    listener = network.listen(Address("", 15090))
    await network.connect(Address("198.51.100.7", 15090), source="203.0.113.9")
    assert Client(access, await listener.accept()).is_private({}) == serves_all_networks
