"""Merges several declarations of the same host in one namespace, such as two ServiceEntries. Pure.

Clients that see them use one service with the ports of all declarations. Each port has only the addresses of the
declarations that contain it. Clients that see fewer of them, because of ``exportTo``, use another service.

Source: Istio's ``SidecarScope.appendSidecarServices``, which merges ports, and ``buildSidecarOutboundListeners``,
which creates listeners for each declaration.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import attrs

from meshd.config.model.discovery.services import ANYWHERE, Service
from meshd.config.model.hosts import visible


def precedence(service: Service) -> tuple[bool, tuple[str, str, str], str]:
    """A sort key: the service that represents a host first. That is the Kubernetes Service, else the oldest."""
    return (not service.registry, service.seniority, service.host)


def merge_services_by_visibility(services: Iterable[Service]) -> tuple[Service, ...]:
    """One service for each group of namespaces that sees the same declarations of a host."""
    services = tuple(sorted(services, key=precedence))
    if len({each.export_to for each in services}) < 2:
        return (merge(services),)
    return tuple(_by_audience(services))


def _by_audience(services: tuple[Service, ...]) -> Iterator[Service]:
    owner = services[0].namespace
    said = (owner if entry == "." else entry for each in services for entry in each.export_to)
    for viewer in (*dict.fromkeys(entry for entry in said if entry not in {"*", "~"}), "*"):
        # No namespace has the name "*": it stands for namespaces that only see declarations for all.
        seen = tuple(each for each in services if visible(each.export_to, owner, viewer))
        if seen:
            yield attrs.evolve(merge(seen), export_to=(viewer,))


def merge(services: tuple[Service, ...]) -> Service:
    """One service from several: the settings of the first one, the ports and addresses of all."""
    first, *others = sorted(services, key=precedence)
    if not others:
        return first
    ports = {port.number: port for service in reversed([first, *others]) for port in service.ports}
    places: dict[int, dict[str, None]] = {}
    for service in (first, *others):
        for port in service.ports:
            places.setdefault(port.number, {}).update(dict.fromkeys(service.addresses or (ANYWHERE,)))
    addresses = tuple(dict.fromkeys(address for each in (first, *others) for address in each.addresses))
    alike = all(set(each) == set(addresses or (ANYWHERE,)) for each in places.values())
    return attrs.evolve(
        first,
        ports=tuple(ports[number] for number in places),
        addresses=addresses,
        places=() if alike else tuple((number, tuple(each)) for number, each in places.items()),
    )
