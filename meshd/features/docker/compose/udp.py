"""Finds the UDP traffic that the settings of a project show. Pure.

A service gets an exception only if it names the receiver. So a new service does not change the labels of all others.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from meshd.features.docker.compose.project import PortRange, Project, Service, join_ranges

DNS: Final = PortRange(53, 53, "udp")
USUAL_PORTS: Final = {
    "DNS": 53,
    "NTP": 123,
    "SNMP": 161,
    "SYSLOG": 514,
    "RADIUS": 1812,
    "STUN": 3478,
    "JAEGER": 6831,
    "STATSD": 8125,
    "DOGSTATSD": 8125,
    "GELF": 12201,
    "UDP": 0,
}
"""The words in the name of a variable that stand for UDP, each with its usual port."""
ADDRESS_WORDS: Final = frozenset({"HOST", "HOSTNAME", "ADDR", "ADDRESS", "SERVER", "UPSTREAM", "URL", "ENDPOINT"})
"""The last words of variables that contain addresses."""
_ADDRESS: Final = re.compile(
    r"(?<![\w./-])(?:(?P<scheme>[a-z0-9+]{1,20})://(?:[^\s/@]*@)?)?"
    r"(?P<host>[\w.-]+|(?<=//))(?:[:# ](?P<port>[0-9]{1,5})(?![\w.@]))?"
)


class Flow(NamedTuple):
    """UDP from one service."""

    sender: Service
    receiver: Service | None
    """None for a host outside the project. It is the sender if the setting is its own listening address."""
    ports: PortRange
    setting: str
    """The setting of the sender that shows it, as in ``the variable STATSD_HOST``."""


class Mention(NamedTuple):
    """A word of a setting that may be a host."""

    setting: str
    host: str
    port: int
    is_udp: bool = False
    is_address: bool = False
    scheme: str = ""
    """That of a URL for TCP."""


def udp_ports(ports: Sequence[PortRange]) -> list[PortRange]:
    """The joined ranges for UDP."""
    return join_ranges(each for each in ports if each.protocol == "udp")


def services_by_host(project: Project) -> dict[str, list[Service]]:
    """The services with each name and fixed address."""
    by_host: defaultdict[str, list[Service]] = defaultdict(list)
    for service in project.services.values():
        for host in service.hosts:
            by_host[host].append(service)
    return by_host


def find_flows(project: Project) -> Iterator[Flow]:
    """The flows of all services, possibly several times."""
    by_host = services_by_host(project)
    declared = {name: udp_ports((*each.exposed, *each.published)) for name, each in project.services.items()}
    exposed = {name: udp_ports(each.exposed) for name, each in project.services.items()}
    for sender in project.services.values():
        for mention in dict.fromkeys(each for each in find_mentions(sender) if not each.scheme):
            receivers = by_host.get(mention.host, [])
            if mention.is_udp:
                yield from _stated_flows(sender, mention, receivers)
            else:
                # A published port is for visitors, so a name alone does not show that the sender uses it.
                yield from _implied_flows(
                    sender, mention, receivers, declared if mention.port or mention.is_address else exposed
                )


def _stated_flows(sender: Service, mention: Mention, receivers: Sequence[Service]) -> Iterator[Flow]:
    ports = PortRange(mention.port, mention.port, "udp")
    if mention.host in {"", "0.0.0.0"}:  # noqa: S104
        yield Flow(sender, sender, ports, mention.setting)
    elif receivers:
        yield from (Flow(sender, each, ports, mention.setting) for each in receivers if each is not sender)
    elif "." in mention.host and not mention.host.startswith("127."):
        yield Flow(sender, None, ports, mention.setting)


def _implied_flows(
    sender: Service, mention: Mention, receivers: Sequence[Service], udp: Mapping[str, Sequence[PortRange]]
) -> Iterator[Flow]:
    for receiver in (each for each in receivers if each is not sender):
        for ports in udp[receiver.name]:
            if not mention.port:
                yield Flow(sender, receiver, ports, mention.setting)
            elif ports.first <= mention.port <= ports.last:
                yield Flow(sender, receiver, PortRange(mention.port, mention.port, "udp"), mention.setting)


def find_mentions(service: Service) -> Iterator[Mention]:
    """The words in the settings of a service that may be hosts."""
    yield from (Mention("the field dns", each.lower(), DNS.first, is_udp=True) for each in service.name_servers)
    yield from (Mention("a dependency", each.lower(), 0) for each in sorted(service.dependencies))
    yield from _read_addresses("the command", service.command)
    for name, text in sorted(service.environment.items()):
        words = re.findall(r"[A-Z]+", name.upper()) or [""]
        is_address = words[-1].removesuffix("S") in ADDRESS_WORDS or words[-1] in USUAL_PORTS
        usual = next((USUAL_PORTS[each] for each in words if each in USUAL_PORTS), None) if is_address else None
        port = service.environment.get(re.sub(r"(?i)[a-z]+$", "PORT", name[-200:]), "") if is_address else ""
        for mention in _read_addresses(f"the variable {name}", text):
            number = mention.port or _port_number(port) or usual or 0
            is_udp = (mention.is_udp or usual is not None) and bool(number)
            yield mention if mention.scheme else mention._replace(port=number, is_udp=is_udp, is_address=is_address)


def _read_addresses(setting: str, text: str) -> Iterator[Mention]:
    # Bash has files for UDP sockets.
    for found in _ADDRESS.finditer(re.sub(r"/dev/udp/([\w.-]+)/", r" udp://\1:", text.lower())):
        scheme, port = found["scheme"] or "", _port_number(found["port"] or "")
        if not scheme or "udp" in scheme or scheme.upper() in USUAL_PORTS:
            yield Mention(setting, found["host"], port, is_udp=bool(scheme and port))
        else:
            yield Mention(setting, found["host"], port, scheme=scheme)


def _port_number(text: str) -> int:
    return int(text) if re.fullmatch(r"[0-9]{1,5}", text) and int(text) < 65536 else 0
