"""Resolves the host names of other networks' gateways to addresses, and refreshes them.

Source: Istio's ``pilot/pkg/model/network.go`` (``networkGatewayNameCache``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import trio

from meshd.config.documents.source import SourceSet
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.networks import ADDRESSES_CONFIG_MAP, names_of_gateways
from meshd.config.model.findings import CANNOT_BE_READ, Finding
from meshd.config.model.hosts import SYSTEM_NAMESPACES
from meshd.config.yaml.document import Document, Origin
from meshd.errors import ConnectionLost
from meshd.net.abc import Resolver

NAME: Final = "gateway names"
REFRESH_INTERVAL: Final = 30.0
"""Seconds between two lookups (Istio's minimum)."""


class GatewayNames:
    """A ``Source``. ``set_resources`` gives it the names to look up."""

    def __init__(self, resolver: Resolver) -> None:
        self.name = NAME
        self._resolver = resolver
        self._wanted: dict[str, frozenset[str]] = {}
        self._known: dict[str, str] = {}
        self._changed = trio.Event()

    def set_resources(self, source: str, documents: Iterable[Document]) -> bool:
        """Set the present resources of a source. Return whether there are names to look up."""
        before = self._names
        self._wanted[source] = names_of_gateways(documents)
        if self._names != before:
            self._changed.set()
        return bool(self._names)

    @property
    def is_outdated(self) -> bool:
        """Whether the names have changed since the last lookups began."""
        return self._changed.is_set()

    @property
    def _names(self) -> frozenset[str]:
        return frozenset().union(*self._wanted.values())

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        """The known addresses stay in force while the DNS server does not respond."""
        while True:
            self._changed = trio.Event()
            names = sorted(self._names)
            findings = [finding for name in names if (finding := await self._look_up(name)) is not None]
            if self.is_outdated:
                # A start waits for a set with all names.
                continue
            addresses = Map({name: self._known[name] for name in names if name in self._known})
            document = Document.of(
                ConfigMap(addresses), ADDRESSES_CONFIG_MAP, namespace=SYSTEM_NAMESPACES[-1], origin=Origin(NAME)
            )
            publish(SourceSet(NAME, SourceSet.of(NAME, [document]).entries, tuple(findings)))
            with trio.move_on_after(REFRESH_INTERVAL):
                await self._changed.wait()

    async def _look_up(self, name: str) -> Finding | None:
        try:
            self._known[name] = " ".join(sorted(await self._resolver.resolve(name)))
        except ConnectionLost as error:
            effect = "its last addresses stay in use" if name in self._known else "proxies cannot use it until then"
            return Finding(
                CANNOT_BE_READ,
                Level.WARNING,
                f"the address of the gateway {name} cannot be resolved: {error}; {effect}",
            )
        return None
