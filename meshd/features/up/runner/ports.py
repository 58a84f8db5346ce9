"""Finds free ports for the processes of a launcher, and keeps other launchers away from them."""

from __future__ import annotations

import contextlib
import random
import socket

import attrs

from meshd.app.process.runtime import MAX_PORT_ATTEMPTS, bind_problem
from meshd.app.settings import ListenAddress
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.net.linux import IS_LINUX
from meshd.net.network import open_listener

HOST = "127.0.0.1"
PORT_RANGE = range(20_000, 32_000)
"""Below the ports that Linux gives to outgoing connections (ip_local_port_range)."""
_CLAIMED = "another `meshd demo` or `meshd up` uses it; use another port (0 selects a free one)"


@attrs.define(eq=False)
class PortReservations:
    """Reserves ports for this launcher.

    A reservation is a name in Linux's abstract socket namespace. It needs no file and disappears with its process. On
    other systems the ports are only checked.
    """

    _reservations: contextlib.ExitStack = attrs.field(factory=contextlib.ExitStack, init=False)

    def close(self) -> None:
        """End the reservations."""
        self._reservations.close()

    def take(self, count: int, rng: random.Random) -> list[int]:
        """Free ports, in any order.

        Raises:
            StartError: there are not enough.
        """
        ports: list[int] = []
        for port in rng.sample(PORT_RANGE, len(PORT_RANGE)):
            if not self._reserve(Address(HOST, port)):
                ports.append(port)
            if len(ports) == count:
                return ports
        raise StartError(f"cannot find {count} free ports on {HOST}", exit_code=1)

    def take_port(self, first: int) -> int:
        """The first free port from this one, for the variable ``PORT``. Raises as ``take_address``."""
        return self.take_address(ListenAddress.default(HOST, first), origin=f"the variable PORT={first}").port

    def take_address(self, listening: ListenAddress, *, origin: str = "") -> Address:
        """The requested address, or the first free one from a default. ``origin`` replaces ``--port`` in the error.

        Raises:
            StartError: the requested one is not available.
        """
        wanted = listening.address
        assert wanted is not None
        host = wanted.host or HOST
        # An outgoing connection could take a port that the kernel has chosen before the process listens on it.
        first = wanted.port or PORT_RANGE.start
        tries = 1 if listening.explicit and wanted.port else MAX_PORT_ATTEMPTS
        reason = ""
        for port in range(first, min(first + tries, 65536)):
            reason = self._reserve(Address(host, port))
            if not reason:
                return Address(host, port)
        origin = origin or f"--port {wanted}"
        raise StartError(f"{origin}: {reason}")

    def _reserve(self, address: Address) -> str:
        """Return why a port cannot be reserved; "" if it now is."""
        with contextlib.ExitStack() as reservation:
            if IS_LINUX:
                claim = reservation.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
                try:
                    claim.bind(f"\0meshd-demo-port-{address.port}")
                except OSError:
                    return _CLAIMED
            # The check binds the port for a moment, so it would disturb a process of the launcher that has the claim.
            problem = bind_problem_at(address)
            if not problem:
                self._reservations.push(reservation.pop_all())
            return problem


def bind_problem_at(address: Address) -> str:
    """Why the port cannot be bound now, "" when it can."""
    try:
        with open_listener(address, 1):
            return ""
    except OSError as error:
        return bind_problem(error, address.port)
