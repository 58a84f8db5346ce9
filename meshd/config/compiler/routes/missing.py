"""Explains why a destination of a route does not exist: a missing port or subset, or an invalid reference. Pure.

A gateway's snapshot has only the clusters that its routes use. So the proxy cannot find out the ports of a service by
itself, and the snapshot contains the reason. Most routes have no such reason, and their snapshots stay the same.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import Final

import attrs

from meshd.config.kinds.networking.virtual_service import Destination
from meshd.config.model.discovery.services import HTTP_PORT
from meshd.config.model.gateway_api.backends import NOT_A_BACKEND, NOT_PERMITTED, NOT_SUPPORTED

MAX_LISTED_ITEMS: Final = 10
"""The maximum number of ports or subsets in one text."""

INVALID_REFERENCES: Final = {
    NOT_PERMITTED: "the route refers to a backend in another namespace, and no ReferenceGrant there allows this: add one",
    NOT_A_BACKEND: "the route refers to something that cannot be a backend: refer to a Service, with a port",
    NOT_SUPPORTED: "the backend reference has a filter that proxies do not support: remove the filter",
}
"""The reasons for the hosts with which ``gateway_api/backends.py`` replaces invalid references."""


@attrs.frozen
class KnownService:
    """The ports and subsets of a service to which a VirtualService sends requests."""

    host: str
    """As in the names of its clusters."""
    ports: tuple[int, ...]
    subsets: tuple[str, ...]

    @cached_property
    def subset_names(self) -> frozenset[str]:
        """``subsets`` for lookups."""
        return frozenset(self.subsets)


def known_service(
    host: str, ports: Iterable[int], subsets: Callable[[], Iterable[str]], routed: Iterable[Destination]
) -> KnownService | None:
    """The ports and subsets of a service; None if all destinations certainly exist.

    Args:
        host: The host of the service.
        ports: Its ports.
        subsets: Finds its subsets. Most destinations do not need them.
        routed: The destinations with this host.
    """
    numbers = tuple(ports)
    routed = tuple(routed)
    ports_exist = all(
        _port_number(each) in numbers or (not _port_number(each) and len(numbers) == 1) for each in routed
    )
    if ports_exist and not any(each.subset for each in routed):
        return None
    service = KnownService(host, numbers, tuple(subsets()))
    if ports_exist and all(not each.subset or each.subset in service.subset_names for each in routed):
        return None
    return service


def missing_reason(service: KnownService, destination: Destination, port: int) -> str:
    """Why a destination does not exist, and how to correct it; "" if it exists.

    Args:
        service: Its service.
        destination: The destination in the VirtualService.
        port: The port that applies. If the destination names none, it is that of the listener.
    """
    if port not in service.ports:
        only = "the service has " + (f"only {_format_choices('port', service.ports)}" if service.ports else "no ports")
        if _port_number(destination):
            return f"{service.host} exists, but the route names port {port}, and {only}: correct the port of the destination"
        suggested = HTTP_PORT if HTTP_PORT in service.ports else next(iter(service.ports), 0)
        example = f"add `port: {{number: {suggested}}}` to the destination" if suggested else "add a port to it"
        return (
            f"{service.host} exists, but the route names no port, so port {port} of the listener applies, and {only}:"
            f" {example}"
        )
    subset = destination.subset
    if not subset or subset in service.subset_names:
        return ""
    only = f", only {_format_choices('subset', service.subsets)}" if service.subsets else ""
    return (
        f"{service.host} exists, but no DestinationRule defines its subset {subset}{only}:"
        " define the subset, or correct the destination"
    )


def _port_number(destination: Destination) -> int:
    return destination.port.number or 0 if destination.port else 0


def _format_choices(noun: str, items: Sequence[object]) -> str:
    texts = [str(each) for each in items[:MAX_LISTED_ITEMS]]
    if len(items) > MAX_LISTED_ITEMS:
        return f"the {noun}s {', '.join(texts)}, ..."
    if len(texts) == 1:
        return f"the {noun} {texts[0]}"
    return f"the {noun}s {', '.join(texts[:-1])} and {texts[-1]}"
