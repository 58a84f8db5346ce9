"""The keep-alive settings of a client apply to the connection of its sidecar, in a network namespace."""

from __future__ import annotations

import os
import sys

import pytest

from tests.support.system.namespaces import PATH, reason_against
from tests.support.system.programs import run_command

REASON = reason_against()
pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(REASON), reason=REASON)]

SCRIPT = """
import contextlib, socket, subprocess, attrs, trio
from meshd.net.network import open_socket_network
from meshd.protocol.snapshot.matches import Direction
from tests.support.mesh.engine import RunningProxy
from tests.support.builders.snapshots import tcp

subprocess.run("ip link set lo up", shell=True, check=True)
server = socket.create_server(("127.0.0.1", 5432))

def call(address, *, is_dead, idle=2):
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle)
    client.connect((address.host, address.port))
    accepted, (_, port) = server.accept()
    if is_dead:
        subprocess.run(f"iptables -A INPUT -p tcp --sport {port} --dport 5432 -j DROP", shell=True, check=True)
    return client, accepted

def outcome(client, seconds):
    client.settimeout(seconds)
    try:
        return client.recv(1)
    except OSError as error:
        return type(error).__name__

def calls(address):
    paused, patient = call(address, is_dead=False), call(address, is_dead=True, idle=600)
    # The proxy reads the timer of the client before the windows are full.
    outcome(paused[0], 1.5)
    with contextlib.suppress(TimeoutError):
        paused[0].settimeout(0.5)
        paused[0].sendall(bytes(2**25))
    idle, sending = call(address, is_dead=True), call(address, is_dead=True)
    sending[0].send(b"query")
    print(outcome(idle[0], 50), outcome(sending[0], 20), outcome(paused[0], 0.1), outcome(patient[0], 0.1))

async def main():
    snapshot = tcp(("c", 1), endpoints={"c": ["127.0.0.1:5432"]})
    snapshot = attrs.evolve(snapshot, listeners=(attrs.evolve(snapshot.listeners[0], direction=Direction.OUTBOUND),))
    async with open_socket_network() as network, trio.open_nursery() as nursery:
        proxy = await RunningProxy.start(nursery, snapshot, network=network)
        await trio.to_thread.run_sync(calls, proxy.address())
        nursery.cancel_scope.cancel()

trio.run(main)
"""


@pytest.mark.long
def test_a_dead_server_is_found_and_one_that_does_not_read_stays():
    command = ["unshare", "--net", sys.executable, "-c", SCRIPT]
    done = run_command(command, env=os.environ | {"PATH": PATH})
    assert done.stdout.split() == 2 * ["ConnectionResetError"] + 2 * ["TimeoutError"], done.stderr
