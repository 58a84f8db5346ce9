"""The kernel rules inside a labelled container. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import attrs

from meshd.capture.iptables import PREFIX, REDIRECT, CaptureConfig, Rule, Rules, plan
from meshd.features.docker.capture.containers import INTERCEPTION_MODE, ContainerWorkload
from meshd.features.docker.capture.messages import DNS_PORT, STATS_PORT
from meshd.features.docker.capture.packets import SIDECAR_USER

DOCKER_DNS: Final = "127.0.0.11"
"""The name server in all networks except the default bridge."""
VIRTUAL_RANGE: Final = "240.0.0.0/4"
"""It has the virtual addresses of all services."""
OUTPUT_FILTER: Final = "ISTIO_FILTER_OUTPUT"
LOST_CHAIN: Final = "ISTIO_FILTER_LOST"
"""Drops the UDP packets that ``meshd check`` reports."""
CAPTURED_MARK: Final = 1 << 24
"""The bit of a connection that began after the rules were installed."""
NEIGHBOUR_DISCOVERY: Final = (133, 134, 135, 136)
"""The types of ICMPv6 that replace ARP (RFC 4861)."""


def has_original_source(workload: ContainerWorkload) -> bool:
    """Whether the application sees the addresses of its callers. A typing error in the label does not end this."""
    return dict(workload.labels).get(INTERCEPTION_MODE) != "REDIRECT"


def container_rules(workload: ContainerWorkload, *, has_docker_dns: bool, ipv6: bool) -> Rules:
    """The rules inside a container, for one address family: those of a pod, DNS, and a filter for all but TCP."""
    config = CaptureConfig(
        uids=(str(SIDECAR_USER),),
        gids=(),
        original_source=has_original_source(workload),
        all_inbound=True,
        all_outbound=True,
        excluded_inbound_ports=(STATS_PORT, *workload.excluded_inbound),
        excluded_outbound_ports=workload.excluded_outbound,
        ipv6=ipv6,
    )
    if ipv6:
        return Rules((*plan(config).ipv6.rules, *_mark_rules(), *_filter_rules(workload, ipv6=True)))
    dns = _dns_rules(has_docker_dns=has_docker_dns)
    # No machine has a virtual address, so the container answers its own ping.
    ping = Rule("nat", REDIRECT, f"-d {VIRTUAL_RANGE} {echo_request(ipv6=False)} -j REDIRECT")
    return Rules((*plan(config).ipv4.rules, *dns, ping, *_mark_rules(), *_filter_rules(workload, ipv6=False)))


def echo_request(*, ipv6: bool) -> str:
    """The condition for the packets of ``ping``."""
    return "-p ipv6-icmp --icmpv6-type 128" if ipv6 else "-p icmp --icmp-type 8"


def _mark_rules() -> Iterator[Rule]:
    # Only the first packet of a connection passes this table. The jumps must precede all redirections.
    for hook in ("OUTPUT", "PREROUTING"):
        yield Rule("nat", hook, "-j ISTIO_MARK", 1)
    yield Rule("nat", "ISTIO_MARK", f"-j CONNMARK --or-mark {CAPTURED_MARK:#x}")


def _dns_rules(*, has_docker_dns: bool) -> Iterator[Rule]:
    # Docker's name server forwards queries from inside the container. They must not come back to the sidecar.
    query = f"-p udp --dport 53 -d {DOCKER_DNS}" if has_docker_dns else "-p udp --dport 53"
    # Docker redirects the same queries, so this rule must precede its rules.
    yield Rule("nat", "OUTPUT", "-j ISTIO_OUTPUT_DNS", 1)
    yield Rule(
        "nat", "ISTIO_OUTPUT_DNS", f"{query} -m owner ! --uid-owner {SIDECAR_USER} -j REDIRECT --to-port {DNS_PORT}"
    )
    # The sidecar may get the port of an earlier query of the application. The kernel must not confuse the two.
    yield Rule("raw", "OUTPUT", "-j ISTIO_OUTPUT_DNS")
    yield Rule("raw", "ISTIO_OUTPUT_DNS", f"{query} -m owner --uid-owner {SIDECAR_USER} -j CT --zone-orig 1")


def _filter_rules(workload: ContainerWorkload, *, ipv6: bool) -> Iterator[Rule]:
    common = ["-p tcp", "-m conntrack --ctstate ESTABLISHED,RELATED"]
    common += [f"-p ipv6-icmp --icmpv6-type {each}" for each in NEIGHBOUR_DISCOVERY] if ipv6 else []
    incoming = ["-i lo", echo_request(ipv6=ipv6), *(f"-p udp --dport {each}" for each in workload.excluded_inbound)]
    outgoing = ["-o lo", "-m addrtype --dst-type LOCAL", f"-m owner --uid-owner {SIDECAR_USER}"]
    outgoing += [f"-p udp --dport {each}" for each in (53, *workload.excluded_outbound)]
    incoming += [f"-p udp --dport {each[0]}:{each[-1]}" for each in workload.udp_inbound]
    outgoing += [f"-p udp --dport {each[0]}:{each[-1]}" for each in workload.udp_outbound]
    # Servers for VPNs, calls and torrents also begin flows from their own port.
    outgoing += [f"-p udp --sport {each[0]}:{each[-1]}" for each in workload.udp_inbound]
    for hook, chain, allowed in (("INPUT", "ISTIO_FILTER_INPUT", incoming), ("OUTPUT", OUTPUT_FILTER, outgoing)):
        yield Rule("filter", hook, f"-j {chain}", 1)
        yield from (Rule("filter", chain, f"{each} -j RETURN") for each in (*common, *allowed))
        # A separate chain counts the lost packets. Broadcasts of others and late DNS responses are no loss.
        counted = "-p udp ! --sport 53 -m addrtype --dst-type LOCAL" if hook == "INPUT" else "-p udp"
        yield Rule("filter", chain, f"{counted} -j {LOST_CHAIN}")
        yield Rule("filter", chain, "-j DROP")
    yield Rule("filter", LOST_CHAIN, "-p udp -j DROP")


@attrs.frozen
class CaptureStatus:
    """What the kernel reports about the rules in a container."""

    rules_hash: int = 0
    has_dropped_udp: bool = False

    @classmethod
    def of(cls, saved: str) -> CaptureStatus:
        """Read the output of ``iptables-save --counters``."""
        rules = re.findall(rf"^\[\d+:\d+\] (.*{PREFIX}.*)", saved, re.MULTILINE)
        dropped = re.search(r"^\[[1-9]\S* -A ISTIO_FILTER_\w+ -p udp .*-j DROP$", saved, re.MULTILINE)
        return cls(hash(tuple(rules)), dropped is not None)
