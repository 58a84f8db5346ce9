"""The flags of the control plane that change the mesh's settings. Pure.

The Helm chart uses these flags, because the ConfigMap ``istio`` belongs to the operator or to Istio.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import IngressNginx, IngressNginxController, MeshConfig
from meshd.config.kinds.mesh.reader import NAME, NAMESPACE
from meshd.config.yaml.document import Document
from meshd.config.yaml.parser import read_value
from meshd.config.yaml.writer import to_yaml
from meshd.incremental.persistent import ChunkCache, concatenate

INTERNAL_GATEWAY: Final = "ingressgateway-internal"
"""The value of the label ``istio`` of the chart's internal gateway."""

_EMPTY = Document.of(ConfigMap(), NAME, namespace=NAMESPACE)


def _selection(*, is_config_map: bool) -> ChunkCache[Document, Document]:
    return ChunkCache(lambda some: [each for each in some if (each.key == _EMPTY.key) == is_config_map])


@attrs.define(eq=False)
class FlagSettings:
    """Writes the flags into the ConfigMap, so that the compiler, analyses and explanations all read them."""

    ambient_on_sidecars: bool = False
    ingress_nginx_class: str = ""
    namespace: str = NAMESPACE
    """The namespace of the control plane, in which the chart also installs the gateway."""
    ingress_nginx_internal_class: str = ""
    # The model recognizes unchanged resources by their identity, so the last ones are kept.
    _last: tuple[Document, Document] | None = attrs.field(default=None, init=False)
    _maps: ChunkCache[Document, Document] = attrs.field(factory=lambda: _selection(is_config_map=True), init=False)
    _others: ChunkCache[Document, Document] = attrs.field(factory=lambda: _selection(is_config_map=False), init=False)

    def __call__(self, documents: Sequence[Document]) -> Sequence[Document]:
        """The same resources with the settings."""
        if not (self.ambient_on_sidecars or self.ingress_nginx_class or self.ingress_nginx_internal_class):
            return documents
        old = next(iter(self._maps(documents)), _EMPTY)
        if self._last is None or self._last[0] is not old:
            self._last = (old, self._with_settings(old))
        return concatenate((self._last[1],), self._others(documents))

    def _with_classes(self, nginx: IngressNginx) -> IngressNginx:
        others, internal = {each.className: each for each in nginx.otherControllers}, self.ingress_nginx_internal_class
        if internal:
            others[internal] = attrs.evolve(
                others.get(internal, IngressNginxController(internal)), gatewaySelector=INTERNAL_GATEWAY
            )
        return attrs.evolve(
            nginx,
            className=self.ingress_nginx_class or nginx.className,
            gatewayNamespaces=tuple(dict.fromkeys((*nginx.gatewayNamespaces, self.namespace))),
            otherControllers=tuple(others.values()),
        )

    def _with_settings(self, document: Document) -> Document:
        old: ConfigMap = document.resource
        mesh = old.mesh or MeshConfig()
        written: dict[str, Any] = {}
        if self.ambient_on_sidecars:
            mesh, written["ambientOnSidecars"] = attrs.evolve(mesh, ambientOnSidecars=True), True
        if self.ingress_nginx_class or self.ingress_nginx_internal_class:
            nginx = self._with_classes(mesh.ingressNginx or IngressNginx(className=""))
            mesh, written["ingressNginx"] = attrs.evolve(mesh, ingressNginx=nginx), attrs.asdict(nginx)
        fields = read_value(old.data.get("mesh", "")) or {}
        text = to_yaml({**fields, **written}, ordered=True)
        return attrs.evolve(document, resource=attrs.evolve(old, mesh=mesh, data=Map({**old.data, "mesh": text})))
