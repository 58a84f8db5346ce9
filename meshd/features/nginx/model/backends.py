"""Finds the port to which ingress-nginx connects for a backend. Pure.

Source: ``serviceEndpoints`` in ``controller.go``, and ``endpointslices.go`` of ingress-nginx.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable

import attrs

from meshd.config.kinds.fields import PortSelector
from meshd.config.kinds.networking.virtual_service import Destination
from meshd.config.model.discovery.services import Service


@attrs.frozen
class Services:
    """The Services as one controller sees them."""

    get: Callable[[str], Service | None]
    """Finds one by its host."""
    allows_external_names: bool = True

    def destination(self, host: str, wanted: object) -> Destination | None:
        """The destination for the number, the name or the targetPort of a port; None if it cannot have endpoints."""
        service = self.get(host)
        ports = () if service is None else service.ports
        if service is None or not service.alias:
            number = next((each.number for each in ports if wanted in (each.number, each.name, each.target)), wanted)
        elif self.allows_external_names and not _is_local(service.alias):
            matching = (each for each in ports if wanted in (each.number, each.name))
            number = next((each.target if isinstance(each.target, int) else each.number for each in matching), wanted)
        else:
            return None
        return Destination(host, port=PortSelector(number)) if isinstance(number, int) else None

    def first_port(self, host: str) -> Destination | None:
        """The destination for a default backend."""
        service = self.get(host)
        return self.destination(host, service.ports[0].number) if service and service.ports else None


def _is_local(name: str) -> bool:
    """With such an ExternalName, the owner of any namespace could publish the admin port of the gateway."""
    try:
        address = ipaddress.ip_address(name.removesuffix("."))
    except ValueError:
        return name.removesuffix(".").lower() == "localhost"
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified
