"""Finds the certificates of gateways in the Secret resources of a mesh that is compiled in this process."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import attrs

from meshd.certs.spiffe.svid import Secret
from meshd.certs.storage import SecretMaterial
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import find_secret, names_for


@attrs.define(eq=False)
class MeshSecrets(Mapping[str, Secret]):
    """The secrets of a mesh that is compiled in this process. ``mesh`` is replaced when it changes."""

    scope: ProxyAttributes
    mesh: Mesh | None = None

    def __getitem__(self, name: str) -> Secret:
        mesh = self.mesh
        found = None if mesh is None else find_secret(mesh.secrets, self.scope, name, mesh.gateway_secrets)
        if found is None:
            raise KeyError(name)
        return SecretMaterial(found.name, found.version, found.certificate, found.key, found.ca, found.crl)

    def __iter__(self) -> Iterator[str]:
        if self.mesh is not None:
            yield from names_for(self.scope, self.mesh.secrets, self.mesh.gateway_secrets)

    def __len__(self) -> int:
        return sum(1 for _ in self)
