"""The rules of a Docker machine in a real kernel, with network namespaces as containers."""

from __future__ import annotations

import os
import select
import shutil
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import attrs
import pytest

from meshd.errors import StartError
from meshd.features.docker.capture import plan, rules
from meshd.features.docker.capture.containers import Bridge
from meshd.features.docker.capture.firewall import Firewall
from meshd.features.docker.capture.kernel import Kernel
from tests.support.system.namespaces import PATH, alone_with

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("nft", path=PATH), reason="needs nftables")]

KERNEL = Kernel()
CHAIN = rules.chain_of("shop")
SUBNETS = {"br-mesh": "10.8.0", "br-other": "10.9.0"}
PLAN = plan.Plan(
    bridges={each: Bridge(interface=each, labels={}, subnets=(), outsiders=()) for each in SUBNETS},
    opened=frozenset({"br-mesh"}),
)
NO_BRIDGE_FILTER = "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables"
DOCKER_DROP = """iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER
    iptables -A FORWARD -i br-mesh -o br-mesh -j DROP"""


def shell(script):
    return subprocess.run(
        ["sh", "-ec", script], env={"PATH": PATH}, stdout=subprocess.PIPE, text=True, check=True
    ).stdout


@attrs.define
class Machine:
    resources: ExitStack
    count: int = 1

    def bind(self, address):
        sock = self.resources.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        sock.bind((address, 7000))
        return sock

    def start(self, bridge):
        """The socket of a new container."""
        self.count += 1
        name, address = f"veth{self.count:07}", f"{SUBNETS[bridge]}.{self.count}"
        with Path("/proc/thread-self/ns/net").open("rb") as outer, alone_with():
            shell(f"""ip link add eth0 type veth peer name {name} netns /proc/{os.getpid()}/fd/{outer.fileno()}
                ip addr add {address}/24 dev eth0; ip link set eth0 up""")
            sock = self.bind(address)
        shell(f"ip link set {name} master {bridge} up; until bridge link show dev {name} | grep forwarding; do :; done")
        return sock


@pytest.fixture
def machine():
    with alone_with(), ExitStack() as resources:
        if not KERNEL.bridge_settings.exists():
            pytest.skip("needs br_netfilter")
        for number, (bridge, subnet) in enumerate(SUBNETS.items()):
            shell(
                f"ip link add {bridge} address 02:42:0:0:0:{number} up type bridge; ip addr add {subnet}.1/24 dev {bridge}"
            )
        yield Machine(resources)


def arrives(sender, receiver, wait):
    sender.sendto(b"x", receiver.getsockname())
    return bool(select.select([receiver], [], [], wait)[0] and receiver.recv(1))


def are_connected(one, other):
    return arrives(one, other, 10) and arrives(other, one, 10)


def are_apart(one, other):
    return not arrives(one, other, 0.05) and not arrives(other, one, 0.05)


def release_all(firewall):
    hold = plan.wanted_hold(PLAN, KERNEL.list_interfaces(), (), rules.Hold())
    firewall.apply(hold)
    return hold


def start_agent(kernel=KERNEL):
    firewall = Firewall(CHAIN, time.time, kernel)
    firewall.start()
    release_all(firewall)
    return firewall


def test_no_reload_opens_a_new_container_while_the_agent_runs(machine):
    old = {each: machine.start(each) for each in SUBNETS}
    firewall = start_agent()
    shell(f"nft flush ruleset; {NO_BRIDGE_FILTER}")
    new = {each: machine.start(each) for each in SUBNETS}
    assert all(are_apart(old[each], new[each]) for each in SUBNETS)
    release_all(firewall)
    assert all(are_connected(old[each], new[each]) for each in SUBNETS)


@pytest.mark.parametrize(
    "reload",
    [
        f"iptables -F; iptables -t mangle -F; {NO_BRIDGE_FILTER}",
        "nft flush ruleset bridge; iptables -F",
        "nft flush ruleset bridge; iptables -t mangle -F",
    ],
)
def test_without_an_agent_only_new_containers_of_the_mesh_wait(machine, reload):
    old, second = machine.start("br-mesh"), machine.start("br-mesh")
    start_agent().leave(None)
    shell(reload)
    assert are_apart(old, machine.start("br-mesh"))
    assert are_apart(machine.start("br-mesh"), machine.start("br-mesh"))
    assert are_connected(old, second)
    assert are_connected(machine.start("br-other"), machine.start("br-other"))


def test_the_machine_does_not_reach_a_new_container(machine):
    start_agent().leave(None)
    shell(NO_BRIDGE_FILTER)
    assert are_apart(machine.bind("10.8.0.1"), machine.start("br-mesh"))


def test_an_agent_that_hangs_holds_only_the_mesh(machine, monkeypatch):
    monkeypatch.setattr(rules, "LEASE_TTL", 1)
    old = machine.start("br-mesh")
    start_agent()
    shell("nft flush ruleset")
    others = machine.start("br-other"), machine.start("br-other")
    assert any(arrives(*others, 0.1) for _ in range(100))
    assert are_apart(old, machine.start("br-mesh"))


def test_iptables_holds_all_bridges_on_a_machine_without_nftables(machine):
    class OldKernel(Kernel):
        def open_nftables(self):
            raise StartError("missing")

    firewall = start_agent(OldKernel())
    pair = machine.start("br-other"), machine.start("br-other")
    assert are_apart(*pair)
    release_all(firewall)
    assert are_connected(*pair)


def test_a_closed_network_stays_open_when_the_chain_of_the_user_is_emptied(machine):
    pair = machine.start("br-mesh"), machine.start("br-mesh")
    shell(DOCKER_DROP)
    assert are_apart(*pair)
    firewall = start_agent()
    shell("iptables -F DOCKER-USER")
    assert are_connected(*pair)
    hold = release_all(firewall)
    for ipv6 in (False, True):
        assert not rules.render_chains(
            CHAIN, rules.wanted_chains(CHAIN, hold, ipv6=ipv6), firewall.iptables.read(ipv6=ipv6)
        )


def test_a_closed_network_opens_with_the_backend_nftables(machine):
    pair = machine.start("br-mesh"), machine.start("br-mesh")
    shell("""nft add table ip docker-bridges
        nft 'add chain ip docker-bridges filter-FORWARD { type filter hook forward priority 0; iifname br-mesh drop; }'""")
    firewall = start_agent()
    release_all(firewall)
    assert are_connected(*pair)
    assert shell("nft list table ip docker-bridges").count(CHAIN) == 1
    firewall.leave(None)
    firewall.remove_others(())
    assert are_apart(*pair)
    assert "meshd" not in shell("nft list ruleset").lower()


@pytest.mark.parametrize("variant", ["nft", "legacy"])
def test_only_a_change_of_the_rules_starts_a_program(machine, variant):
    class CountingKernel(Kernel):
        def run(self, command, stdin=""):
            commands.append(command)
            return super().run(command, stdin)

    commands, pair = [], (machine.start("br-mesh"), machine.start("br-mesh"))
    shell(f"iptables -N DOCKER; ip6tables -N DOCKER; {DOCKER_DROP}".replace("tables", f"tables-{variant}"))
    firewall = start_agent(CountingKernel())
    hold = release_all(firewall)
    for change in (f"iptables-{variant} -R {CHAIN} 2 -i br-typo -o br-mesh -j ACCEPT", f"ip6tables-{variant} -F"):
        commands.clear()
        for _ in range(3):
            assert are_connected(*pair)
            firewall.apply(hold)
        assert not commands
        shell(change)
        firewall.apply(hold)
        assert any("restore" in " ".join(each) for each in commands)
        firewall.apply(hold)


def test_each_call_renews_the_lease(machine, monkeypatch):
    firewall = start_agent()
    hold = release_all(firewall)
    monkeypatch.setattr(rules, "LEASE_TTL", 7200)
    firewall.apply(hold)
    assert "timeout 2h" in shell("nft list ruleset bridge")


def test_a_new_agent_continues_the_hold_of_its_predecessor(machine):
    old = machine.start("br-mesh")
    start_agent().leave(None)
    new = machine.start("br-mesh")
    assert Firewall(CHAIN, time.time, KERNEL).start().released == {"veth0000002"}
    assert are_apart(old, new)
