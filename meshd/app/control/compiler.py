"""Compiles without the rejected resources for the proxies that these make fail, and with them for all others.

A team can enlarge the configuration of its own proxies, for example with an EnvoyFilter. This must not remove another
team's resource from the whole mesh.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

import attrs

from meshd.config.compiler.incremental import IncrementalCompiler
from meshd.config.compiler.quarantine import Documents, Quarantine, is_failure
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.publisher import Halves
from meshd.net.owners import report_resource_bug
from meshd.protocol.snapshot.encoder import Joined, SnapshotHalf

logger = logging.getLogger(__name__)


class _Compiled(NamedTuple):
    halves: Halves
    joined: Joined


def _compile(compiler: IncrementalCompiler, mesh: Mesh, scope: ProxyAttributes) -> _Compiled:
    halves = compiler.compile(mesh, scope)
    return _Compiled(halves, compiler.write(*halves, scope))


class _PartialCompiler:
    """Compiles a mesh with only some of its documents."""

    def __init__(self) -> None:
        self._builder, self._compiler = MeshBuilder(), IncrementalCompiler()
        self._last: tuple[Mesh, Documents, Mesh] | None = None

    def compile(self, whole: Mesh, scope: ProxyAttributes, documents: Documents) -> _Compiled:
        if self._last is None or self._last[0] is not whole or self._last[1] is not documents:
            mesh = self._builder.build(documents, jwks=whole.jwks, home=whole.home)
            mesh = attrs.evolve(
                mesh, ordered_certificates=whole.ordered_certificates, gateway_only_ports=whole.gateway_only_ports
            )
            self._last = whole, documents, mesh
        return _compile(self._compiler, self._last[2], scope)


class ContainedCompiler:
    """The functions of a ``Publisher``. Only one thread may call them at a time."""

    def __init__(self) -> None:
        self.documents: Documents = ()
        """Those of the published mesh."""
        self._quarantine = Quarantine(report_resource_bug, self._reset)
        self._affected: frozenset[tuple[str, str]] = frozenset()
        """The namespaces and kinds of the proxies for which the whole mesh has failed. The event loop reads them."""
        self._last: _Compiled | None = None
        self._reset()

    def _reset(self) -> None:
        self._whole, self._partial = IncrementalCompiler(), _PartialCompiler()

    def follow(self, documents: Documents) -> None:
        """Note the documents of the mesh that is published next."""
        self.documents = documents

    def findings(self, scopes: Iterable[ProxyAttributes]) -> tuple[Finding, ...]:
        """The rejected resources, if one of these proxies runs without them."""
        is_affected = self._affected and any((each.namespace, each.kind) in self._affected for each in scopes)
        return self._quarantine.findings if is_affected else ()

    def compile(self, mesh: Mesh, scope: ProxyAttributes) -> Halves:
        """As ``IncrementalCompiler.compile``."""
        quarantine = self._quarantine
        quarantine.follow(self.documents)
        before = quarantine.findings
        if self._affected and not before:
            self._affected, self._partial = frozenset(), _PartialCompiler()
        attempt = partial(self._attempt, mesh, scope)
        self._last = quarantine.run(attempt, lambda some: _PartialCompiler().compile(mesh, scope, some), scope)
        for finding in quarantine.findings[len(before) :]:
            logger.error("%s", finding)
        return self._last.halves

    def _attempt(self, mesh: Mesh, scope: ProxyAttributes) -> _Compiled:
        group, quarantine = (scope.namespace, scope.kind), self._quarantine
        if group not in self._affected or not quarantine.findings:
            try:
                return _compile(self._whole, mesh, scope)
            except Exception as error:
                if is_failure(error):
                    self._affected |= {group}
                if not (is_failure(error) and quarantine.findings):
                    raise
        return self._partial.compile(mesh, scope, quarantine.documents)

    def write(self, proxy_half: SnapshotHalf, shared: SnapshotHalf | None, scope: ProxyAttributes) -> Joined:
        """Encode the result of the last ``compile``, which the caller may have changed."""
        if self._last is not None and self._last.halves[0] is proxy_half and self._last.halves[1] is shared:
            return self._last.joined
        return self._whole.write(proxy_half, shared, scope)
