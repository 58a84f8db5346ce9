"""The address at which other machines reach a sidecar: the one from which its machine connects to the control plane."""

from __future__ import annotations

import socket
from typing import Any

import attrs

from meshd.app.settings import ControlAccess
from meshd.errors import StartError


@attrs.frozen
class ControlRoute:
    """The route to a control plane. Its name is resolved only once, because that may block."""

    family: socket.AddressFamily
    target: tuple[Any, ...]

    def source(self) -> str:
        """Return the present address of this machine.

        Raises:
            OSError: there is no route.
        """
        with socket.socket(self.family, socket.SOCK_DGRAM) as probe:
            # To connect a datagram socket sends nothing; it only selects the route.
            probe.connect(self.target)
            return str(probe.getsockname()[0])


def find_route(access: ControlAccess) -> tuple[ControlRoute, str]:
    """Return the route to the first control plane, and the present address of this machine.

    Raises:
        StartError: there is no route.
    """
    control = access.addresses[0]
    try:
        family, _, _, _, target = socket.getaddrinfo(control.host, control.port, type=socket.SOCK_DGRAM)[0]
        route = ControlRoute(family, target)
        return route, route.source()
    except socket.gaierror as error:
        raise StartError(
            f"--control {access.url}: the name {control.host!r} cannot be resolved: {error.strerror}; check it, or give the"
            " address of this machine with --advertise, so that the sidecar can start without DNS"
        ) from error
    except OSError as error:
        raise StartError(
            f"--control {access.url}: {error.strerror or error}; give the address of this machine with --advertise"
        ) from error
