"""The versions of the snapshot format, and a gate for each feature that the last release lacks. Pure values.

A proxy names the format that it reads, and gets only what this format has. So each addition to the snapshot needs one
line in ``GATES``, such as::

    Gate("quotas", 15, "Quota", protects=True),

* The first text is the name for people: "this proxy does not know consistent hashing". With an empty name, nothing is
  reported; this is for data that every proxy gets without a setting.
* The number is ``FORMAT`` of the release under development.
* The next arguments are the new parts: a field (``Cluster.hashing``), a new class of a union (``RateLimits``, of
  ``FilterSpec``), a member of an enumeration (``Balancing.MAGLEV``), or a whole collection of the snapshot by the
  name of its branch (``Snapshot.quotas``). Parts of something new need no line of their own.
* ``protects`` is True if more requests would pass without the feature, or if a request would be treated differently
  than configured: authorization, mutual TLS, limits, and every condition of a match. A proxy that does not know such
  a feature keeps its configuration, and the reason is shown. All other features are left out for such a proxy.
  So is a stricter default, which would otherwise stop all changes during an upgrade.
* A new class of a union that protects may have the property ``substitute``: a released value that refuses the requests.
  Proxies of the last release get this value, and so they still accept changes.

After each release, ``GATES`` is emptied, and ``FIRST_FORMAT`` and ``FIRST_RELEASE`` name that release.

Translate a new field in ``envoy/``, or reject it in ``envoy/unsupported.py``.

A new field needs a default value. No released field may be removed or change its type or default, because saved
snapshots have it. ``tests/protocol/snapshot/test_formats.py`` compares the snapshot with the released format and
reports missing lines. It cannot find a new value in a text field such as ``Condition.key``, so new values need their
own field or class.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

import attrs

FIRST_RELEASE: Final = "0.9.0"
"""The first release whose programs work with this one."""
FIRST_FORMAT: Final = 14
"""The format of ``FIRST_RELEASE``."""
FORMAT: Final = 15
"""The format that this release reads. The first addition in a release increases it."""

FORMAT_HEADER: Final = b"x-meshd-format"
"""The header with ``FORMAT`` in a control plane's responses to commands."""
TOO_OLD: Final = f"older than meshd {FIRST_RELEASE}"
UPGRADE_HINT: Final = f"upgrade it to {FIRST_RELEASE} or later"


@attrs.frozen(init=False)
class Gate:
    """Keeps a new feature from older readers. ``covers``: its parts, named as in the docstring of this module."""

    name: str
    since: int
    covers: tuple[str, ...]
    protects: bool

    def __init__(self, name: str, since: int, *covers: str, protects: bool) -> None:
        self.__attrs_init__(name, since, covers, protects)


EGRESS_GATE: Final = Gate("some parts of EgressPolicies", 15, "ProcessSettings.denied_hosts", protects=False)
"""Routes and clusters refuse these hosts too, but not at every port."""
GATES: Final[tuple[Gate, ...]] = (
    Gate("", 15, "TunnelGateway.node", protects=False),
    Gate("", 15, "Intercept.paths", "Intercept.service", "Intercept.port", "Registration.intercept_paths", protects=False),
    Gate("limits and log settings from a ProxyConfig", 15, "ProcessSettings.variables", protects=False),
    # The compiler makes an older proxy refuse the host instead.
    Gate("", 15, "Cluster.secret_headers", protects=True),
    EGRESS_GATE,
    Gate("`from`, `to` and `when` in a Quota", 15, "Quota.only", protects=True),
)  # fmt: skip


def gates_by_part(gates: Iterable[Gate]) -> Mapping[str, Gate]:
    """The gate of each new part."""
    return {part: gate for gate in gates for part in gate.covers}


def is_too_old(release: str) -> bool:
    """Whether a version such as ``0.7.0`` is before ``FIRST_RELEASE``. An unknown version is not."""
    numbers = re.match(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})", release)
    if numbers is None:
        return False
    return tuple(map(int, numbers.groups())) < tuple(map(int, FIRST_RELEASE.split(".")))


def unsupported_release(program: str) -> str:
    """The message about a program before ``FIRST_RELEASE``. ``program``: its name, such as "the proxy"."""
    return f"{program} is {TOO_OLD}, and is no longer supported: {UPGRADE_HINT}"
