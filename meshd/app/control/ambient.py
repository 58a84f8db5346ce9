"""The flag ``--ambient-on-sidecars``, which changes the mesh's settings. Pure.

The Helm chart uses the flag, because the ConfigMap ``istio`` belongs to the operator or to Istio.
"""

from __future__ import annotations

import attrs
import yaml

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.reader import NAME, NAMESPACE
from meshd.config.yaml.document import Document

_EMPTY = Document.of(ConfigMap(), NAME, namespace=NAMESPACE)


@attrs.define(eq=False)
class AmbientSetting:
    """Sets ``ambientOnSidecars`` in the ConfigMap, so that the compiler, analyses and explanations all read it."""

    # The whole mutable state: the last ConfigMap and its result. The model recognizes unchanged ones by their identity.
    _last: tuple[Document, Document] | None = None

    def __call__(self, documents: tuple[Document, ...]) -> tuple[Document, ...]:
        """The same resources with the setting."""
        old = next((each for each in documents if each.key == _EMPTY.key), _EMPTY)
        if old.stands_in:
            # The ConfigMap is invalid. Without the setting, proxies refuse the traffic of waypoints.
            return documents
        if self._last is None or self._last[0] is not old:
            self._last = (old, _with_setting(old))
        return (self._last[1], *(each for each in documents if each is not old))


def _with_setting(document: Document) -> Document:
    old: ConfigMap = document.resource
    mesh = attrs.evolve(old.mesh or MeshConfig(), ambientOnSidecars=True)
    try:
        text = yaml.safe_dump({**(yaml.safe_load(old.data.get("mesh", "")) or {}), "ambientOnSidecars": True})
    except yaml.YAMLError:
        # meshd's own parser accepts more than this library. Only commands read the text, and the mesh does not.
        return attrs.evolve(document, resource=attrs.evolve(old, mesh=mesh))
    return attrs.evolve(document, resource=attrs.evolve(old, mesh=mesh, data=Map({**old.data, "mesh": text})))
