"""Which packets the rules for Docker let pass. ``test_kernel.py`` gives them to a real kernel."""

from __future__ import annotations

import os
import re
from fnmatch import fnmatch
from pathlib import Path

import pytest

from meshd.capture.iptables import parse
from meshd.features.docker.capture.containers import (
    EXCLUDED_INBOUND,
    EXCLUDED_OUTBOUND,
    Container,
    ContainerWorkload,
    workload_of,
)
from meshd.features.docker.capture.redirect import CaptureStatus, container_rules
from meshd.features.docker.capture.rules import (
    Hold,
    NftFeatures,
    find_released,
    render_chains,
    render_table,
    wanted_chains,
)

RULE = re.compile(r"^-[AI] (\S+)(?: 1)?(.*) -j (\S+)", re.MULTILINE)
CONDITION = re.compile(r"(?:! )?-\S+(?: [^-!]\S*)*")


def verdict(text: str, table: str, chain: str, packet: str) -> str:
    """The final target for a packet, which is written as the conditions that it fulfils; "" if it passes."""
    rules = RULE.findall(text.partition(f" {table}\n")[2].partition("COMMIT")[0])
    for name, conditions, target in rules:
        wanted = {each for each in CONDITION.findall(conditions) if not each.startswith("-m ")}
        if name == chain and wanted <= set(CONDITION.findall(packet)):
            if target in {"RETURN", "ACCEPT", "DROP", "REDIRECT"}:
                return target.removeprefix("RETURN")
            if found := verdict(text, table, target, packet):
                return found
    return ""


@pytest.mark.parametrize(
    ("table", "chain", "packet", "expected"),
    [
        ("nat", "PREROUTING", "-p tcp --dport 80", "REDIRECT"),
        ("nat", "PREROUTING", "-p tcp --dport 7001", ""),
        ("nat", "OUTPUT", "-p tcp --dport 7001", "REDIRECT"),
        ("nat", "OUTPUT", "-p tcp --dport 7002", ""),
        ("filter", "INPUT", "-p udp --dport 53", "DROP"),
        ("filter", "INPUT", "-p udp --dport 7001", ""),
        ("filter", "INPUT", "-p udp --dport 7002", "DROP"),
        ("filter", "OUTPUT", "-p udp --dport 53", ""),
        ("filter", "OUTPUT", "-p udp --dport 7001", "DROP"),
        ("filter", "OUTPUT", "-p sctp", "DROP"),
        ("nat", "PREROUTING", "-p tcp --dport 7003", "REDIRECT"),
        ("filter", "INPUT", "-p udp --dport 7003:7003", ""),
        ("filter", "INPUT", "-p udp --dport 7004:7009", "DROP"),
        ("filter", "OUTPUT", "-p udp --sport 7003:7003", ""),
        ("filter", "OUTPUT", "-p udp --dport 7003:7003", "DROP"),
        ("filter", "OUTPUT", "-p udp --dport 7004:7009", ""),
    ],
)
def test_only_excluded_ports_bypass_the_sidecar(table: str, chain: str, packet: str, expected: str) -> None:
    labels = {EXCLUDED_INBOUND: "7001,7003/udp", EXCLUDED_OUTBOUND: "7002,7004-7009/udp"}
    workload = workload_of(Container(id="1", name="b", labels=labels))
    for ipv6 in (False, True):
        assert (
            verdict(container_rules(workload, has_docker_dns=True, ipv6=ipv6).restore(), table, chain, packet)
            == expected
        )


def test_counters_show_dropped_udp_and_are_no_change_of_the_rules():
    saved = "[{}:0] -A ISTIO_FILTER_OUTPUT -p udp -j DROP\n[7:0] -A ISTIO_FILTER_OUTPUT -j DROP\n"
    before, after = CaptureStatus.of(saved.format(0)), CaptureStatus.of(saved.format(10))
    assert (before.has_dropped_udp, after.has_dropped_udp) == (False, True)
    assert before.rules_hash == after.rules_hash != CaptureStatus.of("").rules_hash


FROM, TO = "--physdev-in veth+ --physdev-in", "--physdev-is-bridged --physdev-out veth+ --physdev-out"


@pytest.mark.parametrize(
    ("chain", "packet", "expected"),
    [
        ("FORWARD", f"-i br-mesh {FROM} veth-new", "DROP"),
        ("INPUT", f"-i br-mesh {FROM} veth-new", "DROP"),
        ("FORWARD", f"-i br-mesh {FROM} veth-old", ""),
        ("FORWARD", f"-i br-mesh {FROM} veth-old {TO} veth-new", "DROP"),
        ("FORWARD", f"-i br-mesh {TO} veth-old", ""),
        ("FORWARD", f"-i docker0 {FROM} veth-new --datestop 1970-01-01T00:01:00", "DROP"),
        ("FORWARD", f"-i docker0 {FROM} veth-new", ""),
    ],
)
def test_a_new_container_is_held(chain: str, packet: str, expected: str) -> None:
    hold = Hold(released=frozenset({"veth-old"}), bridges=frozenset({"br-mesh"}))
    wanted = wanted_chains("MESHD_HOST", hold, ipv6=False, lease_end=60.0)
    assert verdict(render_chains("MESHD_HOST", wanted, parse("")), "mangle", chain, packet) == expected


@pytest.mark.parametrize(("receiver", "expected"), [("veth-old", "ACCEPT"), ("veth-new", "DROP")])
def test_a_closed_network_opens_only_for_released_containers(receiver, expected):
    bridges = frozenset({"br-mesh"})
    hold = Hold(released=frozenset({"veth-old"}), bridges=bridges, opened=bridges)
    text = render_chains("MESHD_HOST", wanted_chains("MESHD_HOST", hold, ipv6=False), parse(""))
    assert verdict(text, "filter", "FORWARD", f"-i br-mesh -o br-mesh {FROM} veth-old {TO} {receiver}") == expected


def table_drops(text, chain, packet):
    """Whether a table of nftables drops a packet, which has a value for each key that it matches."""
    sets = dict(re.findall(r"^add element bridge \S+ (\S+) (.*)", text, re.MULTILINE))

    def matches(key, negation, wanted):
        value = packet.get(key.split()[-1], "missing")
        found = value in sets.get(wanted[1:], "") if wanted[0] == "@" else fnmatch(value, wanted.strip('"'))
        return found != bool(negation)

    for conditions, action in re.findall(
        rf"^add rule bridge \S+ {chain} (.*) (drop|return|jump \w+)$", text, re.MULTILINE
    ):
        if all(matches(*each) for each in re.findall(r"(.ifname|\w+ \w+) (!= )?(\S+)", conditions)):
            if action in {"drop", "return"}:
                return action == "drop"
            if table_drops(text, action.removeprefix("jump "), packet):
                return True
    return False


@pytest.mark.parametrize(
    ("chain", "packet", "live", "lasting"),
    [
        ("prerouting", {"iifname": "veth-new"}, True, False),
        ("output", {"oifname": "veth-new"}, True, False),
        ("prerouting", {"iifname": "veth-exempt"}, False, False),
        ("prerouting", {"iifname": "tap0"}, False, False),
        ("prerouting", {"iifname": "veth-old", "daddr": "02:01"}, False, False),
        ("prerouting", {"iifname": "veth-exempt", "daddr": "02:01"}, True, True),
        ("output", {"oifname": "veth-exempt", "saddr": "02:01"}, True, True),
        ("forward", {"iifname": "veth-old", "oifname": "veth-closed"}, True, True),
        ("forward", {"iifname": "veth-closed", "oifname": "veth-old"}, True, True),
        ("forward", {"oifname": "veth-exempt", "obrname": "br-mesh"}, True, True),
    ],
)
def test_only_the_live_table_holds_other_bridges(chain, packet, live, lasting):
    hold = Hold(
        released={"veth-old"},
        exempt={"veth-exempt"},
        bridges={"br-mesh"},
        ports={"veth-old", "veth-closed"},
        hardware_addresses={"02:01"},
    )
    for is_live, expected in ((True, live), (False, lasting)):
        text = render_table("MESHD_HOST", hold, NftFeatures(has_owners=True, has_bridge_names=True), is_live=is_live)
        assert table_drops(text, chain, {"pkttype": "host", **packet}) == expected
        assert ("flags owner" in text) == (" lease " in text) == ("@lease" in text) == is_live
    assert "add element" not in render_table("MESHD_HOST", Hold(), NftFeatures(), is_live=False)


def test_the_chains_of_an_earlier_release_are_read_and_replaced():
    saved = parse(
        "*mangle\n:MESHD_HOST -\n:MESHD_HOST_FROM -\n:MESHD_HOST_DROP -\n:MESHD_12345678 -\n-A FORWARD -j MESHD_HOST\n"
        "-A MESHD_HOST_FROM -m physdev --physdev-in veth-old -j RETURN\n-A MESHD_HOST_FROM -j MESHD_HOST_DROP\n"
    )
    assert find_released("MESHD_HOST", saved, "") == {"veth-old"}
    text = render_chains("MESHD_HOST", wanted_chains("MESHD_HOST", Hold(), ipv6=False), saved)
    assert re.findall(r"^-[XID] .*", text, re.MULTILINE) == ["-I INPUT 1 -j MESHD_HOST", "-X MESHD_HOST_DROP"]
    misplaced = parse("*filter\n-A FORWARD -j DOCKER-FORWARD\n-A FORWARD -j M\n-A FORWARD -j DOCKER-USER")
    assert "-D FORWARD -j M\n-I FORWARD 3 -j M" in render_chains("M", {"filter": {"M": []}}, misplaced)


def test_the_rules_are_those_that_a_real_kernel_has_tested():
    """After a change, run the slow tests of this folder, and then this test with ``MESHD_RECORD=1``."""
    names = {"released": "veth-old", "exempt": "veth-exempt", "ports": "veth-port", "hardware_addresses": "02:01"}
    hold = Hold(bridges={"br-mesh"}, opened={"br-mesh"}, **{key: {name} for key, name in names.items()})
    workload = ContainerWorkload(
        namespace="a", service="b", service_account="b", excluded_inbound=(1,), excluded_outbound=(2,)
    )
    ipv4, ipv6 = (container_rules(workload, has_docker_dns=True, ipv6=each).restore() for each in (False, True))
    parts = (
        render_table("M", hold, NftFeatures(has_owners=True, has_bridge_names=True), is_live=True),
        render_chains("M", wanted_chains("M", hold, ipv6=True, lease_end=60.0), parse("")),
        ipv4,
        ipv6,
    )
    # There is one such rule for each first byte of an address.
    text, path = (
        re.sub(r"(?m)^(.*(-eq |-set ).*\n)(?:.*\2.*\n)*", r"\1", "\n".join(parts)),
        Path(__file__).with_name("rules.txt"),
    )
    if os.environ.get("MESHD_RECORD"):
        path.write_text(text)
    assert text == path.read_text()
    assert container_rules(workload, has_docker_dns=False, ipv6=False).restore() == ipv4.replace(" -d 127.0.0.11", "")


def test_an_older_kernel_gets_a_table_without_an_owner():
    assert "owner" not in render_table("a", Hold(), NftFeatures(), is_live=True)
