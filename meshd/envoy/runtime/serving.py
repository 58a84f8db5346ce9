"""Compares what an Envoy serves with the configuration of its supervisor: open listeners, and loaded certificates.

Envoy accepts a listener before it listens there, and loads certificates later. So its acceptance proves neither.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

import attrs
import trio

from meshd.certs.spiffe.svid import utc_text
from meshd.certs.x509.parser import certificates_of, leaf_first
from meshd.envoy.runtime.admin import EnvoyAdmin
from meshd.errors import MeshdError
from meshd.net.address import Address, is_wildcard_host
from meshd.net.linux import find_listener
from meshd.text import json_object
from meshd.units import SECONDS

GRACE_PERIOD: Final = 8 * SECONDS
"""The time that Envoy has for a change or a restart. A report then still arrives within 30 seconds."""
NOT_LOADED: Final = "Envoy has not loaded it, and serves no certificate or an earlier one in its place"

_Identifier = tuple[int, str]
"""The serial number and the end of a certificate."""


@attrs.define(eq=False)
class _Grace:
    """Remembers since when each of several things has been missing."""

    _since: dict[str, float] = attrs.field(factory=dict, init=False)

    def lasting(self, missing: Iterable[str]) -> list[str]:
        now = trio.current_time()
        self._since = {each: self._since.get(each, now) for each in missing}
        return [each for each, since in self._since.items() if now - since >= GRACE_PERIOD]


@attrs.define(eq=False)
class EnvoyServing:
    """Created by ``EnvoyDataPlane``, which calls it regularly."""

    _admin: EnvoyAdmin
    _listeners: _Grace = attrs.field(factory=_Grace, init=False)
    _certificates: _Grace = attrs.field(factory=_Grace, init=False)
    _pid: int = attrs.field(default=0, init=False)
    _loaded: frozenset[str] = attrs.field(default=frozenset(), init=False)
    """The chains that this process is known to have. Its page is large, and only read for other chains."""

    def closed_listeners(self, addresses: Iterable[Address]) -> list[str]:
        """The addresses at which Envoy does not listen."""
        return self._listeners.lasting(str(each) for each in addresses if _is_closed(each))

    async def certificate_problems(self, chains: Mapping[str, str], pid: int) -> dict[str, str]:
        """See ``DataPlane.certificate_problems``. ``pid``: the present Envoy."""
        wanted = frozenset(chains.values())
        known = self._loaded & wanted if pid == self._pid else frozenset()
        if known != wanted:
            try:
                page = json_object((await self._admin.get("/certs")).body) or {}
            except MeshdError:
                # An Envoy that does not respond has its own report.
                return {}
            loaded = set(_identifiers(page.get("certificates", ())))
            known |= {each for each in wanted - known if _identifier_of(each) in loaded}
        self._pid, self._loaded = pid, known
        missing = (name for name, chain in chains.items() if chain not in known)
        return dict.fromkeys(self._certificates.lasting(missing), NOT_LOADED)


def _is_closed(address: Address) -> bool:
    host = "0.0.0.0" if is_wildcard_host(address.host) else address.host  # noqa: S104 - no socket is bound
    with suppress(OSError, ValueError):
        return not find_listener(Address(host, address.port))
    # The kernel does not list its sockets, or the address has a host name.
    return False


def _identifiers(contexts: Iterable[Mapping[str, list[dict[str, str]]]]) -> Iterator[_Identifier]:
    for each in (each for context in contexts for each in context.get("cert_chain", ())):
        yield abs(int(each["serial_number"], 16)), each["expiration_time"]


def _identifier_of(chain: str) -> _Identifier:
    _, leaf = certificates_of(leaf_first(chain))[0]
    return abs(int.from_bytes(leaf.serial, signed=True)), utc_text(leaf.not_after)
