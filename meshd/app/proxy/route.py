"""Finds the address of this machine on the route to its control plane. Callers reach a sidecar there."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import attrs

from meshd.app.settings import ControlAccess
from meshd.errors import ConfigError, StartError
from meshd.net.address import Address
from meshd.net.forward_proxy import ForwardProxy
from meshd.net.namespace import open_socket


@attrs.frozen
class ControlRoute:
    """The route to a control plane. Its name is resolved only once, because that may block."""

    first_source: str
    """The address of this machine when the route was found."""
    source: Callable[[], str]
    """Returns the present address of this machine. Raises OSError if there is no route."""


def _source_address(family: socket.AddressFamily, target: tuple[Any, ...]) -> str:
    with open_socket(family, socket.SOCK_DGRAM) as probe:
        # To connect a datagram socket sends nothing; it only selects the route.
        probe.connect(target)
        return str(probe.getsockname()[0])


def _route_to(address: Address) -> ControlRoute:
    family, _, _, _, target = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_DGRAM)[0]
    source = partial(_source_address, family, target)
    return ControlRoute(source(), source)


def _route_to_either(control: Address, forward_proxy: ForwardProxy) -> ControlRoute:
    try:
        return _route_to(control)
    except OSError:
        with suppress(OSError, ConfigError):
            if (server := forward_proxy.server_for(control)) is not None:
                return _route_to(server.address)
        raise


def find_route(access: ControlAccess, forward_proxy: ForwardProxy) -> ControlRoute:
    """Return the route to the first control plane, or else to the forward proxy for it.

    Raises:
        StartError: there is no route.
    """
    control = access.addresses[0]
    try:
        return _route_to_either(control, forward_proxy)
    except socket.gaierror as error:
        raise StartError(
            f"--control {access.url}: the name {control.host!r} cannot be resolved: {error.strerror}; check it, or give the"
            " address of this machine with --advertise, so that the sidecar can start without DNS"
        ) from error
    except OSError as error:
        raise StartError(
            f"--control {access.url}: {error.strerror or error}; give the address of this machine with --advertise"
        ) from error
