"""Compares each snapshot that a control plane publishes in a test with one that is compiled from nothing.

The second compilation has only the documents and the other fields of the mesh. So a difference means a stale result, or
an input that the dataflow does not track. The control plane then ends with an ``AssertionError``.
"""

from __future__ import annotations

import functools
from contextvars import ContextVar

import attrs

from meshd.app.control.pipeline import ConfigPipeline
from meshd.config.compiler.incremental import IncrementalCompiler
from meshd.config.model.mesh import Mesh

is_recompiling = ContextVar("is_recompiling", default=False)


class Recompilation:
    """Replaces the last step of a publisher, and checks its result."""

    def __init__(self, state):
        publisher = state.publisher
        self._state, self._write = state, publisher._write
        self._compile, self._publish, self._published = publisher._compile, publisher.publish, None
        self._documents = {}
        publisher.publish, publisher._compile, publisher._write = self.publish, self.compile, self

    def publish(self, mesh):
        # The compiler runs in a thread, so the pipeline may already have newer documents.
        self._documents = {mesh: self._state.compiler.documents}
        self._publish(mesh)

    def compile(self, mesh, scope):
        self._compiled = mesh
        return self._compile(mesh, scope)

    def __call__(self, proxy_half, shared, scope):
        joined = self._write(proxy_half, shared, scope)
        published, documents = self._compiled, self._documents.get(self._compiled)
        if documents is None or self._state.compiler.findings([scope]):
            return joined
        token = is_recompiling.set(True)
        try:
            fresh = self._recompile(published, documents, scope)
        finally:
            is_recompiling.reset(token)
        if fresh.version != joined.version:
            only_published, only_fresh = _other_parts(joined, fresh), _other_parts(fresh, joined)
            raise AssertionError(f"{scope} gets {only_published}, but a new compiler gives {only_fresh}")
        return joined

    def _recompile(self, published, documents, scope):
        if self._published is not published:
            # The proxies of one generation share a compiler, which has never seen another mesh.
            self._published, self._compiler = published, IncrementalCompiler()
            mesh = Mesh.of(documents, jwks=published.jwks, home=published.home)
            self._mesh = attrs.evolve(
                mesh,
                ordered_certificates=published.ordered_certificates,
                gateway_only_ports=published.gateway_only_ports,
            )
        halves = self._compiler.compile(self._mesh, scope)
        if (access := self._state.secret_access) is not None:
            halves = [half and access._restrict(half, self._mesh, scope) for half in halves]
        return self._compiler.write(*halves, scope)


def _other_parts(one, other):
    return [part for digest, part in one.parts.items() if digest not in other.parts]


@functools.cache
def install():
    """Check all control planes that this process starts from now on."""
    create = ConfigPipeline.__init__

    def create_with_check(pipeline, startup, state, *others):
        create(pipeline, startup, state, *others)
        Recompilation(state)

    ConfigPipeline.__init__ = create_with_check
