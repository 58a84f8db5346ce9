"""The compiler of a control plane, which keeps its results from one mesh to the next. Pure.

A published snapshot stays in use until the next mesh. So the compiler takes no arguments and calls nothing outside
itself: a new input must be a field of ``Mesh``, which the dataflow tracks.
"""

from __future__ import annotations

from typing import final

import attrs

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_halves
from meshd.config.compiler.usage import weigh
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.encoder import Joined, SnapshotHalf, join
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.packer import Packer
from meshd.protocol.snapshot.sizes import TooLarge


@final
@attrs.frozen(eq=False)
class IncrementalCompiler:
    """All proxies share one dataflow: common parts are compiled, encoded and stored only once."""

    _flow: MeshDataflow = attrs.field(factory=MeshDataflow, init=False)
    _packer: Packer = attrs.field(
        default=attrs.Factory(lambda self: Packer(self._flow.encoded), takes_self=True), init=False
    )

    def compile(self, mesh: Mesh, scope: ProxyAttributes) -> tuple[SnapshotHalf, SnapshotHalf | None]:
        """The same as ``compile_halves``, with packs for a proxy that asks for them."""
        proxy_half, shared = compile_halves(mesh, scope, self._flow)
        # Packs are written only in the present format.
        if shared is not None and scope.packs and scope.reads == FORMAT:
            try:
                shared = self._packer.pack(shared)
            except TooLarge as error:
                raise weigh(error, (shared.snapshot,)) from None
        return proxy_half, shared

    def write(self, proxy_half: SnapshotHalf, shared: SnapshotHalf | None, scope: ProxyAttributes) -> Joined:
        """Encode both halves in the format of the proxy."""
        try:
            return join(proxy_half, shared, self._flow.encoded, scope.reads)
        except TooLarge as error:
            raise weigh(error, (each.snapshot for each in (proxy_half, shared) if each is not None)) from None
