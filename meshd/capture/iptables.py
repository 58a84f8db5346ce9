"""The iptables rules that redirect connections of applications to the proxy, and their replacement. Pure.

Names and defaults are those of Istio's ``istio-iptables``. The default captures no inbound and no outbound
connections.

Two chains redirect to the proxy: ``ISTIO_REDIRECT`` to its outbound port and
``ISTIO_IN_REDIRECT`` to its inbound port. ``ISTIO_INBOUND`` selects inbound connections of this machine,
``ISTIO_OUTPUT`` selects connections of its programs; both return for connections that are not captured. The rules
that exclude the proxy's own connections (by user, then by group) come before all rules that capture.

The order of the rules matters. ``_rules`` calls the functions below in this order.

Source: Istio's ``tools/istio-iptables``. The chains have the same names, so that Istio's tools and users recognise
them.

The kernel replaces a table as a whole, so the capture has no gap. All rules in chains of meshd, and all jumps to
these chains, belong to meshd. Its other rules in the chains of the kernel are recorded in ``AddedRules``.
"""

from __future__ import annotations

import ipaddress
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum

import attrs

from meshd.errors import ConfigError
from meshd.net.address import is_ip_literal
from meshd.net.sources import IPV4_SOURCES, IPV6_SOURCES, SourceRange

MAX_GROUPS = 64
"""Maximum number of ``groups``, because each is a match in one rule (Istio's limit)."""
MAX_POD_VALUES = 10_000
"""Maximum number of ports, address ranges, interfaces and users of a pod. Their rules use the memory of its node."""
MAX_OWNER_ID = 2**32 - 2
"""The highest user ID and group ID of Linux."""
_INTERFACE = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.+-]{0,14}")


class Mode(StrEnum):
    """How the kernel redirects inbound connections to the proxy."""

    REDIRECT = "REDIRECT"
    """The kernel changes the destination address and remembers the original one."""
    TPROXY = "TPROXY"
    """Connections keep both addresses, and the proxy uses a transparent socket. meshd only prints these rules."""


@attrs.frozen
class CaptureConfig:
    """The settings of one installation of the rules.

    Ports are ``1`` to ``65535``; address ranges are CIDRs of either family; users and groups are numbers or names.
    """

    outbound_port: int = 15001
    """The port of the proxy for outbound connections."""
    inbound_port: int = 15006
    """The port of the proxy for inbound connections."""
    tunnel_port: int = 15008
    """Never captured, because tunnels of other meshes end at this port."""
    dns_port: int = 15053
    """The port of the proxy for DNS queries."""
    uids: tuple[str, ...] = ("1337",)
    """The users of the proxy. Their connections must not be captured again."""
    gids: tuple[str, ...] = ("1337",)
    mode: Mode = Mode.REDIRECT
    original_source: bool = False
    """Lets the proxy connect to applications from the addresses of their callers. With REDIRECT, this has the effect
    of Istio's TPROXY, and the proxy needs no privileges."""
    mark: int = 1337
    """TPROXY: the mark of packets that belong to the proxy."""
    route_table: int = 133
    """TPROXY: the routing table for marked packets."""
    all_inbound: bool = False
    """Captures all ports except ``excluded_inbound_ports``. Otherwise only ``inbound_ports``."""
    inbound_ports: tuple[int, ...] = ()
    excluded_inbound_ports: tuple[int, ...] = ()
    all_outbound: bool = False
    """Captures all addresses. Otherwise only ``outbound_ranges``."""
    outbound_ranges: tuple[str, ...] = ()
    excluded_outbound_ranges: tuple[str, ...] = ()
    outbound_ports: tuple[int, ...] = ()
    """Ports that are captured for every destination address."""
    excluded_outbound_ports: tuple[int, ...] = ()
    groups: tuple[str, ...] | None = None
    """Capture only connections of programs in these groups. None: of all groups except ``excluded_groups``."""
    excluded_groups: tuple[str, ...] = ()
    excluded_interfaces: tuple[str, ...] = ()
    rerouted_interfaces: tuple[str, ...] = ()
    """Interfaces of virtual machines. Connections from them are treated as outbound."""
    dns: bool = False
    """Capture DNS queries to ``dns_servers``."""
    all_dns: bool = False
    """Capture DNS queries to all servers."""
    dns_servers: tuple[str, ...] = ()
    drop_invalid: bool = False
    """Drop packets that belong to no connection. Otherwise the kernel answers them with a reset."""
    ipv6: bool = False
    loopback: str = "127.0.0.1/32"
    """IPv4 addresses that only this machine uses and that are not captured."""

    def check(self) -> None:
        """Check the settings.

        Raises:
            ConfigError: the message names the setting and the reason.
        """
        if self.groups is not None and self.excluded_groups:
            raise ConfigError("set either the groups to capture or the groups to exclude, not both")
        if len(self.groups or ()) > MAX_GROUPS:
            raise ConfigError(
                f"{len(self.groups or ())} groups to capture are too many: the kernel's rules accept {MAX_GROUPS}"
            )
        for text in (*self.outbound_ranges, *self.excluded_outbound_ranges, self.loopback):
            cidr(text)
        if not cidr(self.loopback).ip.is_loopback:
            raise ConfigError(f"{self.loopback!r} is not a loopback address: expected one in 127.0.0.0/8")
        for server in self.dns_servers:
            if not is_ip_literal(server):
                raise ConfigError(f"{server!r} is not the IP address of a DNS server")
        if not (self.uids or self.gids):
            raise ConfigError(
                "neither the proxy's user nor its group is set: the proxy would capture its own connections in an endless loop"
            )

    def check_untrusted(self) -> None:
        """Check the settings that a pod has sent to its node: their size, and that iptables resolves no names for them.

        Raises:
            ConfigError: the message names the setting and the reason.
        """
        owners, interfaces = (*self.uids, *self.gids), (*self.excluded_interfaces, *self.rerouted_interfaces)
        ports = (*self.inbound_ports, *self.excluded_inbound_ports, *self.outbound_ports, *self.excluded_outbound_ports)
        # A captured range has a rule for each rerouted interface.
        ranges = len(self.outbound_ranges) * (1 + len(self.rerouted_interfaces)) + len(self.excluded_outbound_ranges)
        if (count := len(owners) + len(interfaces) + len(ports) + ranges) > MAX_POD_VALUES:
            raise ConfigError(
                f"{count} ports, address ranges and interfaces are too many: use at most {MAX_POD_VALUES}"
            )
        for owner in owners:
            if not re.fullmatch(r"0|[1-9][0-9]{0,9}", owner) or int(owner) > MAX_OWNER_ID:
                raise ConfigError(f"{owner!r:.40} is not a numeric user or group ID")
        for interface in interfaces:
            if not _INTERFACE.fullmatch(interface):
                raise ConfigError(f"{interface!r:.40} is not the name of a network interface")
        self.check()


def cidr(text: str) -> ipaddress.IPv4Interface | ipaddress.IPv6Interface:
    """The address range in a text such as ``10.0.0.0/8``.

    Raises:
        ConfigError: the text is not an address range.
    """
    # Kernel rules do not accept addresses with a zone.
    if "/" not in text or "%" in text:
        raise ConfigError(f"{text!r:.60} is not an address range: expected a CIDR, such as 10.0.0.0/8 or 10.1.2.3/32")
    try:
        return ipaddress.ip_interface(text)
    except ValueError as error:
        raise ConfigError(f"{text!r:.60} is not an address range: expected a CIDR, such as 10.0.0.0/8") from error


# The rules of the capture: converts the settings to the input of ``iptables-restore``.

BUILT_IN = frozenset({"INPUT", "OUTPUT", "FORWARD", "PREROUTING", "POSTROUTING"})
"""Chains of the kernel."""
PREFIX = "ISTIO_"
"""The prefix of all chains of meshd."""

INBOUND = "ISTIO_INBOUND"
OUTPUT = "ISTIO_OUTPUT"
OUTPUT_DNS = "ISTIO_OUTPUT_DNS"
REDIRECT = "ISTIO_REDIRECT"
IN_REDIRECT = "ISTIO_IN_REDIRECT"
TPROXY = "ISTIO_TPROXY"
DIVERT = "ISTIO_DIVERT"
DROP = "ISTIO_DROP"
SOURCE = "ISTIO_SOURCE"

TARGETS = frozenset(
    {"RETURN", "ACCEPT", "DROP", "REDIRECT", "TPROXY", "MARK", "CONNMARK", "CT"},
)
"""Targets of a jump that are not chains."""

OUTBOUND_MARK = "1338"
"""TPROXY: the mark of packets from the outbound side of the proxy to an address of this machine. These packets are
inbound."""
QUERY_ZONE = "1"
ANSWER_ZONE = "2"
"""Zones of connection tracking: one for the queries of the proxy, one for the queries of programs to the proxy. In a
single zone the kernel could confuse them."""


@attrs.frozen
class Rule:
    """One rule. With ``position`` 0 it is appended, otherwise inserted at this position."""

    table: str
    chain: str
    match: str
    position: int = 0

    def __str__(self) -> str:
        operation = f"-I {self.chain} {self.position}" if self.position else f"-A {self.chain}"
        return f"{operation} {self.match}"

    @property
    def target(self) -> str:
        """The chain to which the rule jumps without options, or ""."""
        words = self.match.split()
        return words[-1] if len(words) > 1 and words[-2] == "-j" and words[-1] not in TARGETS else ""


@attrs.frozen
class Rules:
    """The rules of one address family, in order."""

    rules: tuple[Rule, ...]

    def restore(self) -> str:
        """The input for ``iptables-restore --noflush``, or "" when there are no rules."""
        return render(self.tables())

    def tables(self) -> dict[str, list[str]]:
        """The lines of each table: its chains, then its rules."""
        lines: dict[str, list[str]] = {}
        # Chains with rules come before chains that are only targets of a jump.
        chains = [(rule.table, rule.chain) for rule in self.rules] + [(rule.table, rule.target) for rule in self.rules]
        for table, chain in dict.fromkeys(chains):
            if chain and chain not in BUILT_IN:
                lines.setdefault(table, []).append(f"-N {chain}")
        for rule in self.rules:
            lines.setdefault(rule.table, []).append(str(rule))
        return lines


def render(tables: dict[str, list[str]]) -> str:
    """The lines of all tables in the format of ``iptables-restore``. It changes a table completely or not at all."""
    return "".join(
        f"* {table}\n" + "".join(f"{line}\n" for line in tables[table]) + "COMMIT\n" for table in sorted(tables)
    )


@attrs.frozen
class Plan:
    """The input for ``iptables-restore`` and ``ip6tables-restore``."""

    ipv4: Rules
    ipv6: Rules

    @property
    def texts(self) -> tuple[str, str]:
        """The input for both programs; the second one is "" without IPv6."""
        return self.ipv4.restore(), self.ipv6.restore()


def plan(config: CaptureConfig) -> Plan:
    """The rules for these settings.

    Raises:
        ConfigError: the settings are invalid.
    """
    config.check()
    return Plan(
        Rules(tuple(_rules(config, _Family.of(config, 4)))),
        Rules(tuple(_rules(config, _Family.of(config, 6))) if config.ipv6 else ()),
    )


@attrs.frozen
class _Family:
    """The differences between IPv4 and IPv6."""

    loopback: str
    passthrough: str
    """The source address that the proxy uses when it forwards a captured connection to the application."""
    host_bits: str
    sources: SourceRange
    ranges: tuple[str, ...]
    excluded_ranges: tuple[str, ...]
    dns_servers: tuple[str, ...]

    @classmethod
    def of(cls, config: CaptureConfig, version: int) -> _Family:
        ranges = _ranges_for_version(config.outbound_ranges, version)
        excluded = _ranges_for_version(config.excluded_outbound_ranges, version)
        servers = tuple(each for each in config.dns_servers if (":" in each) == (version == 6))
        if version == 6:
            return cls("::1/128", "::6/128", "/128", IPV6_SOURCES, ranges, excluded, servers)
        return cls(config.loopback, "127.0.0.6/32", "/32", IPV4_SOURCES, ranges, excluded, servers)


def _ranges_for_version(ranges: Iterable[str], version: int) -> tuple[str, ...]:
    return tuple(each.with_prefixlen for each in map(cidr, ranges) if each.version == version)


def _rules(config: CaptureConfig, family: _Family) -> Iterator[Rule]:
    dns = config.dns and (config.all_dns or bool(config.dns_servers))
    yield from _interface_rules(config)
    if config.drop_invalid:
        yield Rule("mangle", "PREROUTING", f"-m conntrack --ctstate INVALID -j {DROP}")
        yield Rule("mangle", DROP, "-j DROP")
    yield Rule("nat", INBOUND, f"-p tcp --dport {config.tunnel_port} -j RETURN")
    yield Rule("nat", REDIRECT, f"-p tcp -j REDIRECT --to-ports {config.outbound_port}")
    yield Rule("nat", IN_REDIRECT, f"-p tcp -j REDIRECT --to-ports {config.inbound_port}")
    if config.all_inbound or config.inbound_ports:
        yield from _inbound_tproxy(config, family) if config.mode is Mode.TPROXY else _inbound_redirect(config)
    yield Rule("nat", "OUTPUT", f"-j {OUTPUT}")
    for port in config.excluded_outbound_ports:
        yield Rule("nat", OUTPUT, f"-p tcp --dport {port} -j RETURN")
        yield Rule("nat", OUTPUT, f"-p udp --dport {port} -j RETURN")
    yield Rule("nat", OUTPUT, f"-o lo -s {family.passthrough} -j RETURN")
    if config.original_source:
        yield from _source_rules(config, family.sources)
    yield from _proxy_exclusion_rules(config, family, dns=dns)
    yield from _group_rules(config)
    if dns:
        yield from _dns_rules(config, family)
    yield Rule("nat", OUTPUT, f"-d {family.loopback} -j RETURN")
    for each in family.excluded_ranges:
        yield Rule("nat", OUTPUT, f"-d {each} -j RETURN")
    for port in config.outbound_ports:
        yield Rule("nat", OUTPUT, f"-p tcp --dport {port} -j {REDIRECT}")
    yield from _outbound_rules(config, family)
    if config.mode is Mode.TPROXY:
        yield from _mark_rules(config, family)


def _interface_rules(config: CaptureConfig) -> Iterator[Rule]:
    """The first rules: they exclude interfaces that do not belong to the mesh."""
    for table in ("nat", "mangle") if config.mode is Mode.TPROXY else ("nat",):
        for interface in config.excluded_interfaces:
            yield Rule(table, "PREROUTING", f"-i {interface} -j RETURN")
            yield Rule(table, "OUTPUT", f"-o {interface} -j RETURN")
    for interface in config.rerouted_interfaces:
        yield Rule("nat", "PREROUTING", f"-i {interface} -j RETURN", 1)


def _inbound_redirect(config: CaptureConfig) -> Iterator[Rule]:
    yield Rule("nat", "PREROUTING", f"-p tcp -j {INBOUND}")
    if not config.all_inbound:
        for port in config.inbound_ports:
            yield Rule("nat", INBOUND, f"-p tcp --dport {port} -j {IN_REDIRECT}")
        return
    for port in config.excluded_inbound_ports:
        yield Rule("nat", INBOUND, f"-p tcp --dport {port} -j RETURN")
    yield Rule("nat", INBOUND, f"-p tcp -j {IN_REDIRECT}")


def _inbound_tproxy(config: CaptureConfig, family: _Family) -> Iterator[Rule]:
    """Mark the packets. A routing rule for ``route_table`` sends marked packets to this machine."""
    mark = config.mark
    yield Rule("mangle", DIVERT, f"-j MARK --set-mark {mark}")
    yield Rule("mangle", DIVERT, "-j ACCEPT")
    to_proxy = f"-j TPROXY --tproxy-mark {mark}/0xffffffff --on-port {config.inbound_port}"
    yield Rule("mangle", TPROXY, f"! -d {family.loopback} -p tcp {to_proxy}")
    yield Rule("mangle", "PREROUTING", f"-p tcp -j {INBOUND}")
    ports = [""] if config.all_inbound else [f"--dport {port} " for port in config.inbound_ports]
    if config.all_inbound:
        for port in config.excluded_inbound_ports:
            yield Rule("mangle", INBOUND, f"-p tcp --dport {port} -j RETURN")
    for port_match in ports:
        # A new connection can have the addresses of a closed one that conntrack still knows (ISTIO-SECURITY-2026-009).
        yield Rule("mangle", INBOUND, f"-p tcp {port_match}--syn -j {TPROXY}")
        # Packets of existing connections belong to the socket of the connection. All others start a new connection.
        yield Rule("mangle", INBOUND, f"-p tcp {port_match}-m conntrack --ctstate RELATED,ESTABLISHED -j {DIVERT}")
        yield Rule("mangle", INBOUND, f"-p tcp {port_match}-j {TPROXY}")


def _source_rules(config: CaptureConfig, sources: SourceRange) -> Iterator[Rule]:
    """Translate the source addresses of ``net/sources.py``. Only the first packet of a connection passes these rules."""
    hop_limit = "-m hl --hl-eq" if sources.is_ipv6 else "-m ttl --ttl-eq"
    yield Rule("nat", OUTPUT, f"-o lo -s {sources.cidr} -j RETURN")
    for owner in _owner_options(config):
        yield Rule("nat", "POSTROUTING", f"-o lo -s {sources.cidr} -m owner {owner} -j {SOURCE}", 1)
    # For some seconds after a reset, the kernel applies the translation of a connection to a new one with the same
    # addresses and ports. That one may belong to another caller, so the result is checked.
    yield Rule("mangle", "INPUT", f"-i lo -p tcp --syn -m conntrack --ctorigsrc {sources.cidr} -j {SOURCE}", 1)
    for byte in sources.caller_bytes:
        yield Rule("nat", SOURCE, f"{hop_limit} {byte} -j NETMAP --to {sources.cidr_of(byte)}")
        yield Rule("mangle", SOURCE, f"-s {sources.cidr_of(byte)} {hop_limit} {byte} -j RETURN")
    yield Rule("mangle", SOURCE, "-j DROP")
    # The kernel does not translate an invalid packet of the application, so it would reach the caller without TLS.
    yield Rule("mangle", "OUTPUT", f"! -o lo -p tcp --tcp-flags RST NONE -m conntrack --ctstate INVALID -j {DROP}")
    if not config.drop_invalid:
        yield Rule("mangle", DROP, "-j DROP")


def _owner_options(config: CaptureConfig) -> list[str]:
    return [f"--uid-owner {uid}" for uid in config.uids] + [f"--gid-owner {gid}" for gid in config.gids]


def _proxy_exclusion_rules(config: CaptureConfig, family: _Family, *, dns: bool) -> Iterator[Rule]:
    """Exclude the proxy's own connections. Those to an address of this machine are inbound; all others leave unchanged.

    With DNS capture, the queries of the proxy must reach a DNS server on this machine, but queries of programs to the
    loopback interface must still reach the proxy. Therefore the later rules decide about port 53.
    """
    ranges = (cidr(text) for text in config.outbound_ranges)
    loopback_wanted = any(each.ip.is_loopback for each in ranges)
    over_loopback = "-o lo -p tcp ! --dport 53" if dns else "-o lo"
    for owner in _owner_options(config):
        tunnel = f"! --dport {config.tunnel_port}"
        if dns and owner.startswith("--uid-owner"):
            tunnel = f"-m multiport ! --dports 53,{config.tunnel_port}"
        to_itself = f"-o lo ! -d {family.loopback} -p tcp {tunnel}"
        yield Rule("nat", OUTPUT, f"{to_itself} -m owner {owner} -j {IN_REDIRECT}")
        if not loopback_wanted:
            yield Rule("nat", OUTPUT, f"{over_loopback} -m owner ! {owner} -j RETURN")
        yield Rule("nat", OUTPUT, f"-m owner {owner} -j RETURN")


def _group_rules(config: CaptureConfig) -> Iterator[Rule]:
    if config.groups is None:
        for group in config.excluded_groups:
            yield Rule("nat", OUTPUT, f"-m owner --gid-owner {group} -j RETURN")
        return
    none_of = "".join(f"-m owner ! --gid-owner {group} " for group in config.groups)
    yield Rule("nat", OUTPUT, f"{none_of}-j RETURN")


def _dns_rules(config: CaptureConfig, family: _Family) -> Iterator[Rule]:
    """Capture DNS queries. By default, only those to the servers in ``resolv.conf``.

    A DNS server on this machine may forward queries to another server. If these were captured too, the proxy and that
    server would send each other the same query.
    """
    yield Rule("raw", "OUTPUT", f"-j {OUTPUT_DNS}")
    servers = [""] if config.all_dns else [f"-d {server}{family.host_bits} " for server in family.dns_servers]
    if servers:
        yield Rule("nat", OUTPUT, f"-j {OUTPUT_DNS}")
    for protocol, option in (("tcp", "--to-ports"), ("udp", "--to-port")):
        for server in servers:
            to_proxy = f"-j REDIRECT {option} {config.dns_port}"
            yield Rule("nat", OUTPUT_DNS, f"-p {protocol} --dport 53 {server}{to_proxy}")
    for owner in _owner_options(config):
        yield Rule("raw", OUTPUT_DNS, f"-p udp --dport 53 -m owner {owner} -j CT --zone {QUERY_ZONE}")
        yield Rule("raw", OUTPUT_DNS, f"-p udp --sport {config.dns_port} -m owner {owner} -j CT --zone {ANSWER_ZONE}")
    if servers:
        yield Rule("raw", "PREROUTING", f"-j {INBOUND}")
    for server in servers:
        yield Rule("raw", OUTPUT_DNS, f"-p udp --dport 53 {server}-j CT --zone {ANSWER_ZONE}")
        source = server.replace("-d ", "-s ")
        yield Rule("raw", INBOUND, f"-p udp --sport 53 {source}-j CT --zone {QUERY_ZONE}")


def _outbound_rules(config: CaptureConfig, family: _Family) -> Iterator[Rule]:
    """The last rules: capture everything that no earlier rule excluded."""
    if config.all_outbound:
        yield Rule("nat", OUTPUT, f"-j {REDIRECT}")
        for interface in config.rerouted_interfaces:
            yield Rule("nat", "PREROUTING", f"-i {interface} -j {REDIRECT}", 1)
        return
    for each in family.ranges:
        for interface in config.rerouted_interfaces:
            yield Rule("nat", "PREROUTING", f"-i {interface} -d {each} -j {REDIRECT}", 1)
        yield Rule("nat", OUTPUT, f"-d {each} -j {REDIRECT}")


def _mark_rules(config: CaptureConfig, family: _Family) -> Iterator[Rule]:
    """TPROXY: packets of a connection keep the mark in both directions, and marked packets are not captured again."""
    mark = config.mark
    yield Rule("mangle", "PREROUTING", f"-p tcp -m mark --mark {mark} -j CONNMARK --save-mark")
    yield Rule("mangle", "OUTPUT", f"-p tcp -o lo -m mark --mark {mark} -j RETURN")
    for owner in _owner_options(config):
        to_itself = f"! -d {family.loopback} -p tcp -o lo"
        yield Rule("mangle", "OUTPUT", f"{to_itself} -m owner {owner} -j MARK --set-mark {OUTBOUND_MARK}")
    yield Rule("mangle", "OUTPUT", f"-p tcp -m connmark --mark {mark} -j CONNMARK --restore-mark")
    yield Rule("mangle", INBOUND, f"-p tcp -m mark --mark {mark} -j RETURN", 1)
    yield Rule("mangle", INBOUND, f"-p tcp -s {family.passthrough} -i lo -j RETURN", 2)
    yield Rule("mangle", INBOUND, f"-p tcp -i lo -m mark ! --mark {OUTBOUND_MARK} -j RETURN", 3)


# Replaces the rules of a machine by the wanted ones in one step.

AddedRules = Mapping[str, tuple[str, ...]]
"""Rules in the chains of the kernel by table, in the format of ``iptables-save``."""


@attrs.frozen
class SavedRules:
    """The output of ``iptables-save`` for one address family."""

    chains: Mapping[str, tuple[str, ...]]
    """By table."""
    rules: Mapping[str, tuple[str, ...]]
    """By table: ``-A CHAIN ...``."""

    @property
    def captures(self) -> bool:
        """Whether the machine has chains of meshd."""
        return any(chain.startswith(PREFIX) for chains in self.chains.values() for chain in chains)


def parse(text: str) -> SavedRules:
    """Parse the output of ``iptables-save``."""
    chains: dict[str, list[str]] = {}
    rules: dict[str, list[str]] = {}
    table = ""
    for line in text.splitlines():
        if line.startswith("*"):
            table = line[1:].strip()
        elif line.startswith(":"):
            chains.setdefault(table, []).append(line[1:].split()[0])
        elif line.startswith("-A "):
            rules.setdefault(table, []).append(line)
    return SavedRules(
        {each: tuple(found) for each, found in chains.items()},
        {each: tuple(found) for each, found in rules.items()},
    )


def render_rule_replacement(saved: SavedRules, recorded: AddedRules, wanted: Rules) -> str:
    """The input for ``iptables-restore --noflush`` that removes all rules of meshd and adds the wanted ones."""
    lines = _removal_lines(saved, recorded)
    for table, added in wanted.tables().items():
        lines[table] = lines.get(table, []) + added
    return render({table: each for table, each in lines.items() if each})


def find_added_rules(before: SavedRules, recorded: AddedRules, after: SavedRules) -> AddedRules:
    """The rules that were added to the chains of the kernel between two outputs of ``iptables-save``.

    Args:
        before: The output before the change.
        recorded: The rules of meshd before the change, which the change removed.
        after: The output after the change.
    """
    added: dict[str, tuple[str, ...]] = {}
    for table, rules in after.rules.items():
        others = Counter(_foreign_rules(before, recorded, table))
        meshd_rules = [rule for rule in rules if rule.split()[1] in BUILT_IN and not _take_one(rule, others)]
        if meshd_rules:
            added[table] = tuple(meshd_rules)
    return added


def _take_one(rule: str, remaining: Counter[str]) -> bool:
    if not remaining[rule]:
        return False
    remaining[rule] -= 1
    return True


def _foreign_rules(saved: SavedRules, recorded: AddedRules, table: str) -> list[str]:
    remaining = Counter(recorded.get(table, ()))
    return [rule for rule in saved.rules.get(table, ()) if not (_jumps_to_meshd(rule) or _take_one(rule, remaining))]


def _jumps_to_meshd(rule: str) -> bool:
    words = rule.split()
    return any(word in {"-j", "-g"} and words[index + 1].startswith(PREFIX) for index, word in enumerate(words[:-1]))


def _removal_lines(saved: SavedRules, recorded: AddedRules) -> dict[str, list[str]]:
    lines: dict[str, list[str]] = {}
    for table, chains in saved.chains.items():
        remaining = Counter(recorded.get(table, ()))
        found = lines.setdefault(table, [])
        for rule in saved.rules.get(table, ()):
            chain = rule.split()[1]
            if not chain.startswith(PREFIX) and (_jumps_to_meshd(rule) or _take_one(rule, remaining)):
                found.append(f"-D{rule[2:]}")
        meshd_chains = [chain for chain in chains if chain.startswith(PREFIX)]
        # The chains refer to each other, so all must be empty before the first one can be deleted.
        found += [f"-F {chain}" for chain in meshd_chains]
        found += [f"-X {chain}" for chain in meshd_chains]
    return lines
