"""The addresses at which Prometheus finds proxies and control planes."""

from __future__ import annotations

import json

import pytest

from meshd.control.peers.table import Peer
from meshd.control.registry.targets import Relay, Target, control_targets, encode_targets, locate_metrics
from meshd.protocol.messages.proxy import Registration


@pytest.mark.parametrize(
    ("bound", "registered", "caller", "located"),
    [
        ("", "10.0.0.5", "10.0.0.5", ""),
        ("a/b:80", "10.0.0.5", "10.0.0.5", ""),
        ("0.0.0.0:15091", "10.0.0.5", "192.0.2.1", "10.0.0.5:15091"),
        ("[::]:15090", "", "fd00::5", "[fd00::5]:15090"),
        ("0.0.0.0:15090", "127.0.0.1", "10.0.0.5", "10.0.0.5:15090"),
        ("0.0.0.0:15090", "127.0.0.1", "", ":15090"),
        ("10.1.0.5:9000", "10.0.0.5", "10.0.0.5", "10.1.0.5:9000"),
        ("127.0.0.1:9000", "10.0.0.1", "", "127.0.0.1:9000"),
        ("127.0.0.1:9000", "10.0.0.5", "10.0.0.5", ""),
        pytest.param(":" + "1" * 5000, "10.0.0.5", "10.0.0.5", "", id="long port"),
    ],
)
def test_the_address_of_a_proxy(bound, registered, caller, located):
    assert locate_metrics(Registration(address=registered), bound, caller).metrics == located


@pytest.mark.parametrize(
    "host", ["LOCALHOST", "db.example", "127.1", "0", "::ffff:127.0.0.1", "0:0::1", "0::0", "169.254.0.1", "fe80::1"]
)
def test_a_remote_proxy_cannot_name_an_address_that_is_local_to_prometheus(host):
    assert locate_metrics(Registration(), f"[{host}]:9000", "10.0.0.5").metrics == ""
    assert locate_metrics(Registration(address=host), ":9000", "10.0.0.5").metrics == "10.0.0.5:9000"


@pytest.mark.parametrize(
    ("caller", "is_private", "located"),
    [
        ("203.0.113.9", True, ":0"),
        ("203.0.113.9", False, "203.0.113.9:9000"),
        ("10.0.0.5", True, "10.0.0.5:9000"),
        ("", True, ":9000"),
    ],
)
def test_private_metrics_at_a_public_address_are_relayed(caller, is_private, located):
    assert locate_metrics(Registration(), ":9000", caller, is_private=is_private).metrics == located


def test_the_addresses_of_control_planes():
    local = Peer("a:15012", "10.0.0.1:15012", console="0.0.0.0:15014")
    others = [
        Peer("a:16012", "10.0.0.1:16012", console="127.0.0.1:16014"),
        Peer("b:15012", "10.0.0.2:15012", console="[::]:15014"),
        Peer("c:15012", "10.0.0.3:15012", console="127.0.0.1:15014"),
        Peer("d:15012", "10.0.0.4:15012"),
    ]
    assert [each.address for each in control_targets(local, others)] == [":15014", "127.0.0.1:16014", "10.0.0.2:15014"]


def test_each_prometheus_gets_each_address_once_and_as_it_reaches_it():
    addresses = {"new": ":15090", "crashed": ":15090", "private": "127.0.0.1:9000", "remote": "10.0.0.5:15090"}
    addresses["container"] = locate_metrics(Registration(), "relay", "10.0.0.6").metrics
    targets = [Target(address, name, "sidecar", name, "default") for name, address in addresses.items()]

    def listed(reached, is_local):
        groups = json.loads(encode_targets(targets, reached, Relay("mesh:15014", str), is_local=is_local))
        return {each["labels"]["service"]: each["targets"][0] for each in groups}

    assert listed("127.0.0.1", True) == {
        "new": "127.0.0.1:15090",
        "container": "mesh:15014",
        "private": "127.0.0.1:9000",
        "remote": "10.0.0.5:15090",
    }
    assert listed("10.0.0.1", False) == {"container": "mesh:15014", "new": "10.0.0.1:15090", "remote": "10.0.0.5:15090"}
