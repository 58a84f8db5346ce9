"""Marks the serial numbers of the certificates that a Docker machine has got for its containers. Pure.

A proxy renews its certificate without its machine, and chooses its own name. So only the certificate can tell that a ban
of the machine applies to it. The serial number is the one place that no name constraint of a CA and no peer checks.
"""

from __future__ import annotations

import hashlib
from typing import Final

from meshd.protocol.messages.intercepts import SERIAL_PREFIX_LENGTH, is_intercept_serial

_MARK: Final = "4d4348"
_PREFIX_LENGTH: Final = 20
"""In hexadecimal digits. The other 80 bits of a serial number stay random."""


def machine_prefix(machine: str) -> str:
    """The first hexadecimal digits of the serial numbers of a machine's containers; "" without a machine."""
    return (_MARK + hashlib.sha256(machine.encode()).hexdigest())[:_PREFIX_LENGTH] if machine else ""


def prefix_of(serial: str) -> str:
    """The ``machine_prefix`` in a hexadecimal serial number, or the prefix of an intercept; "" if it has none."""
    if is_intercept_serial(serial):
        return serial[:SERIAL_PREFIX_LENGTH]
    return serial[:_PREFIX_LENGTH] if serial.startswith(_MARK) else ""
