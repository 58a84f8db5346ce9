"""Foreign source addresses, and the rules that restore them."""

from __future__ import annotations

import sys
from ipaddress import ip_address, ip_network

import pytest

from meshd.capture.iptables import SOURCE, plan
from meshd.cli.capture.command import pod_config
from meshd.net.sources import IPV4_SOURCES, IPV6_SOURCES, ForeignSource
from tests.support.system.namespaces import namespace

__all__ = ["namespace"]

CONNECTIONS = """
import os, socket, struct
listener = socket.create_server(("10.9.0.2", 80))
for user, port, first_byte in ((0, 5000, 10), (1337, 5001, 127), (1337, 5002, 198), (1337, 5003, 10), (1337, 5003, 198)):
    os.seteuid(user)
    with socket.socket() as sock:
        sock.settimeout(0.2)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, first_byte)
        sock.bind(("254.51.100.7", port))
        if sock.connect_ex(listener.getsockname()):
            print("dropped")
            continue
        accepted, (peer, _) = listener.accept()
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        accepted.close()
        print(peer)
"""


@pytest.mark.parametrize("caller", ["10.0.0.0", "223.255.255.255", "240.0.0.1", "2001:db8::7", "fd00::1", "64:ff9b::1"])
def test_an_address_can_be_restored(caller):
    encoded = ForeignSource.of(caller, caller).encoded()
    assert ip_address(encoded.packed) in ip_network((IPV6_SOURCES if ":" in caller else IPV4_SOURCES).cidr)
    assert ip_address(bytes([encoded.hop_limit]) + encoded.packed[1:]) == ip_address(caller)


@pytest.mark.parametrize("caller", ["::1", "::6", "::ffff:127.0.0.1", "10.0.0.1", "fe80::1%eth0"])
def test_no_caller_becomes_the_loopback_of_ipv6(caller):
    assert ForeignSource.of(caller, "fd00::1") == "100::8"


def test_the_rules_translate_only_for_the_proxy_and_drop_the_rest():
    rules = plan(pod_config(["-u", "7", "-m", "TPROXY"])).ipv4.rules
    assert ["id-owner 7" in each.match for each in rules if (each.table, each.target) == ("nat", SOURCE)] == [True] * 2
    assert [each.match for each in rules if (each.table, each.chain) == ("mangle", SOURCE)][-1] == "-j DROP"


@pytest.mark.slow
def test_a_connection_has_the_wanted_source_or_fails(namespace):
    namespace.run("ip", "link", "add", "out0", "up", "type", "veth", "peer", "name", "out1")
    namespace.run("ip", "addr", "add", "10.9.0.2/24", "dev", "out0")
    namespace.run("ip", "route", "add", "default", "dev", "out0")
    namespace.meshd("capture", "install", "--no-ipv6", "-m", "TPROXY")
    *seen, after_reset = namespace.run(sys.executable, "-c", CONNECTIONS).split()
    assert seen == ["dropped", "dropped", "198.51.100.7", "10.51.100.7"]
    assert after_reset in {"dropped", "198.51.100.7"}
