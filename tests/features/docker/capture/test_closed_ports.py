"""``connect`` fails where nothing listens, and no traffic depends on the agent."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.features.docker.capture import syn_queue
from meshd.features.docker.capture.closed_ports import Neighbours
from meshd.features.docker.capture.messages import InboundPorts
from meshd.features.docker.capture.syn_queue import Verdict
from meshd.features.docker.programs.proxy import inbound_ports
from meshd.net.address import Address
from meshd.proxy.upstream.inbound import CALLED_HOST, with_original_destinations
from tests.support.builders.documents import documents
from tests.support.system.namespaces import PATH, reason_against

REASON = reason_against()


def test_an_address_without_a_container_waits_for_a_new_one():
    def verdicts(host):
        return [neighbours.decide(Address(host, 80), now) for now in (0, 3, 100)]

    neighbours, own = Neighbours(), {"own": lambda _port: Verdict.REFUSE}
    assert verdicts("ended") == 3 * [Verdict.ACCEPT]
    neighbours.update(own | dict.fromkeys(("ended", "reused"), own["own"]), ())
    neighbours.update(own, ("reused",))
    assert verdicts("own") == 3 * [Verdict.REFUSE]
    assert verdicts("ended") == [Verdict.WAIT, Verdict.REFUSE, Verdict.WAIT]
    assert verdicts("reused") == 3 * [Verdict.ACCEPT]
    assert verdicts("unknown") == [Verdict.WAIT, Verdict.ACCEPT, Verdict.ACCEPT]
    for peers, verdict in ((own, Verdict.ACCEPT), (own | {"unknown": own["own"]}, Verdict.WAIT)):
        neighbours.update(peers, ())
        neighbours.update(own, ())
        assert neighbours.decide(Address("unknown", 80), 101) is verdict


@pytest.mark.parametrize(("endpoint", "expected"), [("", False), ("127.0.0.1:80", True), (":8080", True)])
def test_a_sidecar_resource_can_lead_a_closed_port_to_the_application(endpoint, expected):
    ingress = f"[{{port: {{number: 80, name: a, protocol: TCP}}, defaultEndpoint: '{endpoint}'}}]"
    text = f"{{apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: {{name: a}}, spec: {{ingress: {ingress}}}}}"
    snapshot = compile_snapshot(Mesh.of(documents(text)), ProxyAttributes(app_host=CALLED_HOST))
    assert inbound_ports(with_original_destinations(snapshot)).are_forwarded is expected


@pytest.mark.parametrize("mode", ["STRICT", "PERMISSIVE", "DISABLE"])
@pytest.mark.parametrize("port_mode", ["STRICT", "DISABLE"])
def test_only_the_mode_disable_makes_other_ports_plaintext(mode, port_mode):
    ports = ", ".join(f"{port}: {{mode: {port_mode}}}" for port in range(81, 210 if mode == "DISABLE" else 82))
    text = f"""
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {{name: a}}
spec: {{selector: {{matchLabels: {{a: b}}}}, mtls: {{mode: {mode}}}, portLevelMtls: {{{ports}}}}}
"""
    snapshot = compile_snapshot(Mesh.of(documents(text)), ProxyAttributes(labels=(("a", "b"),), app_host=CALLED_HOST))
    ports = InboundPorts.decode(inbound_ports(snapshot).encode())
    assert (ports.accepts_mtls(40000), ports.accepts_mtls(81)) == (mode != "DISABLE", port_mode != "DISABLE")
    assert mode != "DISABLE" or ports.accepts_mtls(209) == ports.accepts_mtls(81)


SCRIPT = """
import contextlib, os, socket, subprocess, sys, trio
from meshd.features.docker.capture.kernel import Iptables, Kernel
from meshd.features.docker.capture.closed_ports import ClosedPorts
from meshd.features.docker.capture.containers import Container, ContainerWorkload
from meshd.features.docker.capture.syn_queue import Verdict
from meshd.net.address import Address

subprocess.run('''ip link set lo up; ip link add eth0 type veth peer name other; ip addr add 10.9.0.2/24 dev eth0
    ip addr add fd00::2/64 dev eth0 nodad; ip link set eth0 up; ip link set other up''', shell=True, check=True)
sidecar = socket.create_server(("::", 15001), family=socket.AF_INET6, dualstack_ipv6=True, backlog=1000)
servers = [socket.create_server(("", 80)), socket.create_server(("127.0.0.1", 81))]
kernel = type("OwnKernel", (Kernel,), {"inside": contextlib.nullcontext})()
container, ports = Container(id="id", pid=os.getpid(), name="name", networks={"a": ("10.9.0.2",)}), ClosedPorts(kernel)
iptables, questions = Iptables(kernel, sys.argv[1] == "legacy"), []
for _ in range(2):
    kernel.capture(container, ContainerWorkload(namespace="a", service="b", service_account="b"), iptables)
    ports.install(iptables, 65523)
    assert not ports.problem, ports.problem

def check(port):
    questions.append(port)
    if port == 83:
        return Verdict.WAIT if questions.count(83) == 1 else Verdict.ACCEPT
    return Verdict.REFUSE if ports.is_closed(port) else Verdict.ACCEPT

def connects(host, port):
    with contextlib.suppress(ConnectionRefusedError), socket.create_connection((host, port), 20):
        return True
    return False

def calls():
    for host in ("10.9.0.3", "fd00::3"):
        assert [connects(host, port) for port in (80, 81, 82)] == [True, False, False]
    assert not any(connects("10.9.0.3", 82) for _ in range(100))
    with socket.create_server(("", 82)):
        assert connects("10.9.0.3", 82)
    assert connects("10.9.0.3", 83) and questions.count(83) == 2

async def main():
    ports.neighbours.update(dict.fromkeys(("10.9.0.3", "fd00::3"), check), ())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ports.run, container)
        while await trio.to_thread.run_sync(connects, "fd00::3", 1):
            assert not ports.problem, ports.problem
            await trio.sleep(0.1)
        assert ports.listening_ports() == kernel.listening_ports(container) == {80, 15001}
        assert ports.listening_ports(loopback=True) == kernel.listening_ports(container, loopback=True) != set()
        await trio.to_thread.run_sync(calls)
        for host in ("10.9.0.3", "fd00::3"):
            for port in (82, 0):
                ports.set_open(frozenset({Address(host, port)}))
                assert connects(host, 82), "the agent is frozen during this call"
            ports.set_open(frozenset())
            assert not await trio.to_thread.run_sync(connects, host, 82)
        nursery.cancel_scope.cancel()
    assert connects("10.9.0.3", 82), "no agent runs"

trio.run(main)
"""


@pytest.mark.slow
@pytest.mark.skipif(bool(REASON), reason=REASON)
@pytest.mark.parametrize("variant", ["nft", "legacy"])
def test_the_kernel_applies_the_verdicts(variant):
    command = ["unshare", "--net", sys.executable, "-c", SCRIPT, variant]
    environment = os.environ | {"PATH": PATH}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=180)
    assert done.returncode == 0, done.stderr


IPV4_SYN = b"\x46" + 15 * b"\6" + bytes([10, 0, 0, 1]) + (80).to_bytes(8) + bytes(16)
IPV6_SYN = b"\x60" + 23 * b"\6" + (1).to_bytes(16) + (80).to_bytes(4)


@pytest.mark.parametrize(
    ("packet", "passes", "is_marked"),
    [
        (IPV4_SYN, False, False),
        (IPV6_SYN, True, True),
        *((other, True, False) for other in (IPV4_SYN[:23], IPV6_SYN[:43], IPV6_SYN.replace(b"\6", b"\0"))),
    ],
    ids=["waits", "refused", "short", "short IPv6", "extension header"],
)
def test_the_verdict_for_a_packet(packet, passes, is_marked):
    verdicts = {Address("10.0.0.1", 80): Verdict.WAIT, Address("::1", 80): Verdict.REFUSE}
    response = syn_queue._answer(syn_queue._message(0x300, {1: b"1234567", 10: packet}), verdicts.__getitem__)
    mark = {3: syn_queue.REFUSED_MARK.to_bytes(4)} if is_marked else {}
    assert response == syn_queue._message(0x301, {2: passes.to_bytes(4) + b"1234", **mark})


def test_a_replaced_container_accepts_calls_for_a_while_after_its_end():
    neighbours, own = Neighbours(), {"own": lambda _port: Verdict.REFUSE}
    neighbours.update(own | {"old": own["own"]}, ())
    neighbours.set_replaced({"old"}, 0)
    assert neighbours.decide(Address("old", 80), 50) is Verdict.ACCEPT
    neighbours.update(own, ())
    neighbours.set_replaced((), 100)
    verdicts = [neighbours.decide(Address("old", 80), now) for now in (114, 116, 120)]
    assert verdicts == [Verdict.ACCEPT, Verdict.WAIT, Verdict.REFUSE]
