"""Finds the TCP calls that the settings of a service show. Pure.

They matter for a service outside the mesh, because STRICT refuses it at each port without an exception.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from meshd.features.docker.capture.containers import PORTS, labelled_ports
from meshd.features.docker.compose.project import PortRange, Service, join_ranges
from meshd.features.docker.compose.udp import Mention, find_mentions

SCHEME_PORTS: Final = {
    "http": 80, "ws": 80, "https": 443, "wss": 443, "ldap": 389, "mqtt": 1883, "mysql": 3306, "mariadb": 3306,
    "nats": 4222, "postgres": 5432, "postgresql": 5432, "amqp": 5672, "redis": 6379, "mongodb": 27017,
}  # fmt: skip
ALL_PORTS: Final = PortRange(1, 65535)


class Call(NamedTuple):
    """TCP to one service."""

    receiver: Service
    ports: PortRange
    """``ALL_PORTS`` if only the receiver's image knows the port."""


def find_calls(sender: Service, owner: Service, by_host: Mapping[str, Sequence[Service]]) -> Iterator[Call]:
    """The calls of a service that uses the network of ``owner``."""
    receivers: dict[str, Service] = {}
    numbers: defaultdict[str, set[int]] = defaultdict(set)
    by_udp = set()
    for mention in find_mentions(sender):
        for receiver in (each for each in by_host.get(mention.host, ()) if _reaches(owner, each, mention)):
            if mention.is_udp:
                by_udp.add(receiver.name)
            # A word that only equals the name of a service, as a user's name often does, must open no port.
            elif mention.port or mention.scheme or mention.is_address or receiver.name in sender.dependencies:
                receivers[receiver.name] = receiver
                numbers[receiver.name].add(mention.port or SCHEME_PORTS.get(mention.scheme.partition("+")[0], 0))
    for name, receiver in receivers.items():
        stated = [PortRange(each, each) for each in sorted(numbers[name]) if each]
        if stated or name not in by_udp:
            yield from (Call(receiver, each) for each in stated or _declared_ports(receiver) or (ALL_PORTS,))


def _reaches(owner: Service, receiver: Service, mention: Mention) -> bool:
    if owner.network_mode == "host":
        # The machine reaches each fixed address, but cannot resolve the names of services.
        return mention.host.replace(".", "").isdigit()
    return not owner.networks.isdisjoint(receiver.networks)


def _declared_ports(service: Service) -> list[PortRange]:
    labelled = (PortRange(each.number, each.number) for each in labelled_ports(service.labels.get(PORTS, "")))
    tcp = (each._replace(protocol="") for each in (*service.exposed, *service.published) if each.protocol == "tcp")
    return join_ranges((*labelled, *tcp))
