"""The names, marks and messages of ``meshd intercept``. Pure.

The developer's sidecar registers like any other, and this registration is the lease. Its node name says who intercepts
which service, and has the hash of the mark. The serial number of its certificate has a hash of that name, so the
certificate is of no use under another one, at any control plane.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final, NamedTuple

import attrs

from meshd.protocol.messages.validators import at_most, between, matching
from meshd.protocol.snapshot.names import INTERCEPT_SERIAL_TAG
from meshd.units import MINUTES

ALLOW_LABEL: Final = "meshd.dev/intercept"
"""Of a Namespace or a workload: with ``true``, operators may intercept there."""
CERTIFICATE_TTL: Final = 10 * MINUTES
MAX_INTERCEPTS: Final = 100
"""For the whole mesh. Each one costs a request with a mark one hash at most."""
MAX_PATHS: Final = 8
MAX_PATH_LENGTH: Final = 200
"""The limits of ``--path``. Each proxy compares these paths with each request."""

_PATH: Final = re.compile(rf"/[!-~]{{0,{MAX_PATH_LENGTH - 1}}}")
_SERIAL_TAG: Final = INTERCEPT_SERIAL_TAG.hex()
SERIAL_PREFIX_LENGTH: Final = 28
"""In hexadecimal digits. The other 48 bits of a serial number tell the certificates of one intercept apart."""
_DIGEST_LENGTH: Final = 24
_NODE_NAME: Final = re.compile(rf"intercept_([^.]+)\.(.+)\.([0-9a-f]{{{_DIGEST_LENGTH}}})")


class InterceptName(NamedTuple):
    """The parts of an intercept's node name."""

    service: str
    operator: str
    digest: str
    """See ``mark_digest``."""

    @classmethod
    def parse(cls, node: str) -> InterceptName | None:
        """None for the name of another proxy."""
        match = _NODE_NAME.fullmatch(node)
        return None if match is None else cls(*match.groups())

    def __str__(self) -> str:
        return f"intercept_{self.service}.{self.operator}.{self.digest}"


def is_intercept(node: str) -> bool:
    """Whether a node name is that of a developer's sidecar."""
    return _NODE_NAME.fullmatch(node) is not None


def mark_digest(operator: str, mark: bytes) -> str:
    """What the control plane and the proxies know of a mark. Another operator who copies it gets no requests."""
    return hashlib.sha256(b"%b %b" % (operator.encode(), mark)).hexdigest()[:_DIGEST_LENGTH]


def is_below(path: str, parent: str) -> bool:
    """Whether a normalized path is another one, or continues it with more segments."""
    return f"{path}/".startswith(f"{parent.removesuffix('/')}/")


def serial_prefix(node: str) -> str:
    """The first hexadecimal digits of the serial numbers of an intercept's certificates."""
    return (_SERIAL_TAG + hashlib.sha256(node.encode()).hexdigest())[:SERIAL_PREFIX_LENGTH]


def is_intercept_serial(serial: str) -> bool:
    """Whether the certificate with this hexadecimal serial number was issued for an intercept."""
    return serial.startswith(_SERIAL_TAG)


@attrs.frozen
class InterceptRequest:
    """``POST /v1/intercept``: asks whether the sender may intercept a service. It changes nothing."""

    service: str = attrs.field(validator=at_most(253))
    namespace: str = attrs.field(validator=at_most(253))
    port: int = attrs.field(default=0, validator=between(0, 65535))
    """A port of the service; 0 for all with HTTP."""
    paths: tuple[str, ...] = attrs.field(
        default=(), validator=attrs.validators.deep_iterable(matching(_PATH, "a path"), at_most(MAX_PATHS))
    )
    """The normalized paths below which it wants all requests."""


@attrs.frozen
class InterceptPlan:
    """What the command needs to start."""

    operator: str
    service_account: str
    services: tuple[tuple[str, int], ...] = ()
    """The services of the namespace, each with its main port, which is one for HTTP if it has any."""
    sites: tuple[str, ...] = ()
    """The URLs at which gateways publish services of the namespace."""
    warnings: tuple[str, ...] = ()
    control_planes: tuple[str, ...] = ()
    """The addresses of the other control planes at which the sidecar must also register."""
    leaks: tuple[str, ...] = ()
    """A warning about each kind of proxy that does not keep the intercept inside the mesh, or out of its counts."""
    own_conflict: str = ""
    """The refusal if the same operator has one of the paths. A run with the mark of that intercept replaces it."""
