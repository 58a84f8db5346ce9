"""The iptables rules, compared with those of Istio, and their replacement."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs
import pytest

from meshd.capture.iptables import (
    PREFIX,
    CaptureConfig,
    Mode,
    Rules,
    SavedRules,
    _jumps_to_meshd,
    find_added_rules,
    parse,
    plan,
    render_rule_replacement,
)
from meshd.errors import ConfigError
from tests.support.builders.corpus import corpus_cases, corpus_path, expectations

SAVES = {"iptables-save", "ip6tables-save"}


def names(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def numbers(text: str) -> tuple[int, ...]:
    return tuple(int(part) for part in names(text))


def of_istio(row: dict[str, Any]) -> CaptureConfig:
    """Istio's settings, by its own names, as ours."""
    inbound, outbound = row.pop("InboundPortsInclude", ""), row.pop("OutboundIPRangesInclude", "")
    groups = row.pop("OwnerGroupsInclude", "*")
    row.pop("DryRun", None)
    config = CaptureConfig(
        all_inbound=inbound == "*",
        inbound_ports=() if inbound == "*" else numbers(inbound),
        all_outbound=outbound == "*",
        outbound_ranges=() if outbound == "*" else names(outbound),
        groups=None if groups == "*" else names(groups),
        dns_servers=(*(row.pop("DNSServersV4", None) or ()), *(row.pop("DNSServersV6", None) or ())),
    )
    fields: dict[str, tuple[str, Callable[[Any], Any]]] = {
        "ProxyPort": ("outbound_port", int),
        "InboundCapturePort": ("inbound_port", int),
        "InboundTunnelPort": ("tunnel_port", int),
        "ProxyUID": ("uids", names),
        "ProxyGID": ("gids", names),
        "InboundInterceptionMode": ("mode", lambda text: Mode(text or "REDIRECT")),
        "InboundTProxyMark": ("mark", int),
        "InboundTProxyRouteTable": ("route_table", int),
        "InboundPortsExclude": ("excluded_inbound_ports", numbers),
        "OwnerGroupsExclude": ("excluded_groups", names),
        "OutboundPortsInclude": ("outbound_ports", numbers),
        "OutboundPortsExclude": ("excluded_outbound_ports", numbers),
        "OutboundIPRangesExclude": ("excluded_outbound_ranges", names),
        "RerouteVirtualInterfaces": ("rerouted_interfaces", names),
        "ExcludeInterfaces": ("excluded_interfaces", names),
        "RedirectDNS": ("dns", bool),
        "CaptureAllDNS": ("all_dns", bool),
        "DropInvalid": ("drop_invalid", bool),
        "EnableIPv6": ("ipv6", bool),
        "HostIPv4LoopbackCidr": ("loopback", str),
    }
    for name, value in row.items():
        ours, read = fields[name]
        config = attrs.evolve(config, **{ours: read(value)})
    return config


@corpus_cases("row", lambda: expectations("iptables")["cases"], ids=lambda row: row["name"])
def test_the_rules_are_istios(row: dict[str, Any]) -> None:
    golden = corpus_path(row["golden"])
    expected = [line for line in golden.read_text().splitlines() if line.strip() not in SAVES]

    lines = "".join(plan(of_istio(dict(row["config"]))).texts).splitlines()

    # The data of commits before Istio 1.32 lacks the rule for SYN.
    assert [line for line in lines if "--syn -j ISTIO_TPROXY" not in line or line in expected] == expected


@pytest.mark.parametrize("ports", [(), (80,)])
def test_tproxy_captures_a_syn_although_conntrack_knows_its_addresses(ports: tuple[int, ...]) -> None:
    rules, _ = plan(CaptureConfig(mode=Mode.TPROXY, all_inbound=not ports, inbound_ports=ports)).texts

    assert rules.index("--syn -j ISTIO_TPROXY") < rules.index("ESTABLISHED -j ISTIO_DIVERT")


def test_without_ipv6_there_are_no_such_rules() -> None:
    ipv4, ipv6 = plan(CaptureConfig(all_inbound=True, all_outbound=True)).texts

    assert ipv4
    assert not ipv6


def test_exclusions_stand_before_what_captures() -> None:
    config = CaptureConfig(
        all_inbound=True,
        excluded_inbound_ports=(15090, 15021),
        all_outbound=True,
        excluded_outbound_ranges=("10.1.0.0/16", "fd00::/8"),
        excluded_outbound_ports=(22,),
        ipv6=True,
    )
    ipv4, ipv6 = (text.splitlines() for text in plan(config).texts)

    for port in (15090, 15021):
        excluded = f"-A ISTIO_INBOUND -p tcp --dport {port} -j RETURN"
        assert ipv4.index(excluded) < ipv4.index("-A ISTIO_INBOUND -p tcp -j ISTIO_IN_REDIRECT")
    for lines, network in ((ipv4, "10.1.0.0/16"), (ipv6, "fd00::/8")):
        last = lines.index("-A ISTIO_OUTPUT -j ISTIO_REDIRECT")
        assert lines.index(f"-A ISTIO_OUTPUT -d {network} -j RETURN") < last
        assert lines.index("-A ISTIO_OUTPUT -p tcp --dport 22 -j RETURN") < last
    assert not any("10.1.0.0" in line for line in ipv6)


def test_the_proxys_own_connections_leave_before_anything_is_captured() -> None:
    config = CaptureConfig(
        uids=("7", "8"), gids=("9",), all_outbound=True, dns=True, all_dns=True, outbound_ports=(80,)
    )
    lines = plan(config).texts[0].splitlines()
    nat = lines[lines.index("* nat") : lines.index("* raw")]
    captures = [at for at, line in enumerate(nat) if line.endswith(("-j ISTIO_REDIRECT", "-j ISTIO_OUTPUT_DNS"))]

    for owner in ("--uid-owner 7", "--uid-owner 8", "--gid-owner 9"):
        assert nat.index(f"-A ISTIO_OUTPUT -m owner {owner} -j RETURN") < min(captures)


def test_all_questions_for_names_are_captured_in_both_families() -> None:
    for text in plan(CaptureConfig(dns=True, all_dns=True, ipv6=True)).texts:
        assert "-A ISTIO_OUTPUT_DNS -p udp --dport 53 -j REDIRECT --to-port 15053\n" in text
        assert "-A ISTIO_OUTPUT_DNS -p tcp --dport 53 -j REDIRECT --to-ports 15053\n" in text
        assert "-A ISTIO_INBOUND -p udp --sport 53 -j CT --zone 1\n" in text


def test_another_port_for_names_is_used_throughout() -> None:
    text = plan(CaptureConfig(dns=True, all_dns=True, dns_port=5353)).texts[0]

    assert "15053" not in text
    assert "--sport 5353" in text


def test_every_chain_that_is_jumped_to_exists() -> None:
    config = CaptureConfig(
        mode=Mode.TPROXY, all_inbound=True, all_outbound=True, dns=True, all_dns=True, drop_invalid=True, ipv6=True
    )
    for rules in (plan(config).ipv4, plan(config).ipv6):
        for table, lines in rules.tables().items():
            made = {line.split()[1] for line in lines if line.startswith("-N ")}
            jumped = {line.split()[-1] for line in lines if f"-j {PREFIX}" in line}
            assert jumped <= made, table
            assert {"DROP", "RETURN", "ACCEPT"}.isdisjoint(made)


@pytest.mark.parametrize(
    ("config", "says"),
    [
        (CaptureConfig(outbound_ranges=("10.0.0.1",)), "expected a CIDR"),
        (CaptureConfig(excluded_outbound_ranges=("ten/8",)), "not an address range"),
        (CaptureConfig(outbound_ranges=("fe80::1%a -j ACCEPT/64",)), "not an address range"),
        (CaptureConfig(groups=("a",), excluded_groups=("b",)), "not both"),
        (CaptureConfig(groups=tuple(map(str, range(65)))), "65 groups"),
        (CaptureConfig(dns_servers=("ns.example.com",)), "not the IP address"),
        (CaptureConfig(loopback="10.0.0.1/32"), "not a loopback address"),
        (CaptureConfig(uids=(), gids=()), "endless loop"),
    ],
)
def test_what_cannot_be_meant_is_refused(config: CaptureConfig, says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        plan(config)
    with pytest.raises(ConfigError, match=says):
        config.check_untrusted()


BEFORE = """\
# Generated by iptables-save
*nat
:PREROUTING ACCEPT [0:0]
:OUTPUT ACCEPT [0:0]
:DOCKER - [0:0]
-A PREROUTING -i docker0 -j RETURN
-A PREROUTING -j DOCKER
COMMIT
"""
AFTER = """\
*nat
:PREROUTING ACCEPT [0:0]
:OUTPUT ACCEPT [3:180]
:DOCKER - [0:0]
:ISTIO_OUTPUT - [0:0]
:ISTIO_REDIRECT - [0:0]
-A PREROUTING -i docker0 -j RETURN
-A PREROUTING -j DOCKER
-A PREROUTING -i docker0 -j RETURN
-A PREROUTING -i br0 -m comment --comment "two words" -j RETURN
-A OUTPUT -j ISTIO_OUTPUT
-A ISTIO_OUTPUT -j ISTIO_REDIRECT
-A ISTIO_REDIRECT -p tcp -j REDIRECT --to-ports 15001
COMMIT
"""


def test_what_is_there_is_read() -> None:
    saved = parse(AFTER)

    assert saved.captures
    assert saved.chains["nat"][-2:] == ("ISTIO_OUTPUT", "ISTIO_REDIRECT")
    assert saved.rules["nat"][0] == "-A PREROUTING -i docker0 -j RETURN"
    assert not parse(BEFORE).captures
    assert not parse("").captures


def test_what_is_ours_is_what_was_added() -> None:
    note = find_added_rules(parse(BEFORE), {}, parse(AFTER))

    assert note["nat"] == (
        "-A PREROUTING -i docker0 -j RETURN",
        '-A PREROUTING -i br0 -m comment --comment "two words" -j RETURN',
        "-A OUTPUT -j ISTIO_OUTPUT",
    )


def test_what_was_ours_before_is_not_someone_elses() -> None:
    note = find_added_rules(parse(BEFORE), {}, parse(AFTER))

    assert find_added_rules(parse(AFTER), note, parse(AFTER)) == note


def test_removal_leaves_others_alone() -> None:
    note = find_added_rules(parse(BEFORE), {}, parse(AFTER))

    assert render_rule_replacement(parse(AFTER), note, Rules(())).splitlines() == [
        "* nat",
        "-D PREROUTING -i docker0 -j RETURN",
        '-D PREROUTING -i br0 -m comment --comment "two words" -j RETURN',
        "-D OUTPUT -j ISTIO_OUTPUT",
        "-F ISTIO_OUTPUT",
        "-F ISTIO_REDIRECT",
        "-X ISTIO_OUTPUT",
        "-X ISTIO_REDIRECT",
        "COMMIT",
    ]


def test_without_a_note_what_leads_to_us_goes() -> None:
    text = render_rule_replacement(parse(AFTER), {}, Rules(()))

    assert "-D OUTPUT -j ISTIO_OUTPUT\n" in text
    assert "docker0" not in text


def test_nothing_is_left_to_do_where_nothing_is() -> None:
    assert render_rule_replacement(parse(BEFORE), {}, Rules(())) == ""
    assert render_rule_replacement(SavedRules({}, {}), {}, Rules(())) == ""


def test_a_table_is_replaced_in_one_go() -> None:
    wanted = plan(CaptureConfig(all_outbound=True)).ipv4
    lines = render_rule_replacement(parse(AFTER), {}, wanted).splitlines()

    assert lines.count("* nat") == lines.count("COMMIT") == 1
    assert lines.index("-X ISTIO_REDIRECT") < lines.index("-N ISTIO_REDIRECT")
    assert lines[-2] == "-A ISTIO_OUTPUT -j ISTIO_REDIRECT"


@pytest.mark.parametrize(
    "fields",
    [
        *({name: (value,)} for name in ("uids", "gids") for value in ("1-9", "01", "9999999999")),
        *({name: ("a -j ACCEPT",)} for name in ("excluded_interfaces", "rerouted_interfaces")),
        {"excluded_inbound_ports": range(1, 60_000)},
    ],
)
def test_a_pod_cannot_write_its_own_rules(fields) -> None:
    CaptureConfig(uids=(), gids=("1",), excluded_groups=("a",)).check_untrusted()
    with pytest.raises(ConfigError):
        CaptureConfig(**fields).check_untrusted()


@pytest.mark.parametrize("is_on", [False, True])
def test_each_switch_has_its_rules(is_on) -> None:
    switches = dict.fromkeys(("all_inbound", "dns", "drop_invalid"), is_on)
    config = CaptureConfig(
        mode=Mode.TPROXY, inbound_ports=(80,), excluded_inbound_ports=(81,), all_dns=True, **switches
    )
    text = plan(config).ipv4.restore()
    assert {each in text for each in ("-p tcp -j ISTIO_TPROXY", "--dport 81 -j RETURN", "--dport 53", "INVALID")} == {
        is_on
    }


def test_only_a_jump_makes_an_unnoted_rule_one_of_meshd() -> None:
    saved = parse("*nat\n-A OUTPUT -j ISTIO_OUTPUT\n-A OUTPUT -m comment --comment ISTIO_OUTPUT -j DROP")
    assert find_added_rules(saved, {}, saved) == {"nat": ("-A OUTPUT -j ISTIO_OUTPUT",)}


@pytest.mark.parametrize(("flag", "jumps"), [("-j", True), ("-g", True), ("--comment", False)])
def test_a_goto_counts_as_a_jump(flag, jumps):
    assert _jumps_to_meshd(f"-A OUTPUT {flag} {PREFIX}OUTPUT") == jumps


@pytest.mark.parametrize("server", ["10.0.0.53", "fd00::53"])
def test_dns_is_captured_only_in_the_family_of_its_server(server: str) -> None:
    lines = plan(CaptureConfig(dns=True, dns_servers=(server,))).texts[0].splitlines()
    for jump in ("-A ISTIO_OUTPUT -j ISTIO_OUTPUT_DNS", "-A PREROUTING -j ISTIO_INBOUND"):
        assert (jump in lines) == ("." in server)


ALL_DNS = {"dns": True, "all_dns": True}


@pytest.mark.parametrize(
    ("settings", "text", "count"),
    [
        ({"dns": True}, "53", 0),
        ({}, "-A PREROUTING -p tcp -j ISTIO_INBOUND", 0),
        ({"mode": Mode.TPROXY}, "--save-mark", 1),
        ({"excluded_interfaces": ("eth1",)}, "-i eth1 -j RETURN", 1),
        ({"excluded_interfaces": ("eth1",), "mode": Mode.TPROXY}, "-i eth1 -j RETURN", 2),
        ({"outbound_ranges": ("10.0.0.0/8", "127.1.0.0/16")}, "-o lo -m owner !", 0),
        ({"outbound_ranges": ("10.0.0.0/8",)}, "-A ISTIO_OUTPUT -d 10.0.0.0/8 -j ISTIO_REDIRECT", 1),
        (ALL_DNS, "-o lo -p tcp ! --dport 53 -m owner !", 2),
        (ALL_DNS, "! --dports 53,15008", 1),
        ({"groups": ("7",)}, "-m owner ! --gid-owner 7 -j RETURN", 1),
    ],
)
def test_the_rules_of_a_setting(settings, text, count) -> None:
    assert plan(CaptureConfig(**settings)).texts[0].count(text) == count
