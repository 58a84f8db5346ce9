"""Decides whether a resource belongs to this control plane or to another controller. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.registry import CORE, GATEWAY_API, MESHD, NETWORKING
from meshd.config.model.discovery.kubernetes import is_istiod
from meshd.config.model.gateway_api.listeners import CONTROLLER, UNSERVED_CLASSES
from meshd.config.model.gateway_api.status.conditions import OWN_CONTROLLER
from meshd.config.yaml.document import Document, Key
from meshd.control.kubernetes.gateways.plan import REVISION
from meshd.text import look_up_json

DEFAULT_CLASSES: Final = {"meshd": OWN_CONTROLLER, "istio": CONTROLLER}
"""The controllers of the classes that may not exist yet."""
USED_KINDS: Final = frozenset({"GatewayClass", "Gateway", "ListenerSet", "Namespace"})


class Owner(Enum):
    """Who uses a resource."""

    MESHD = auto()
    SHARED = auto()
    """meshd may use it, and another controller too."""
    OTHER = auto()


@attrs.frozen(eq=False)
class Controllers:
    """The facts about a cluster that show who uses a resource."""

    revision: str = "default"
    documents: Mapping[Key, Document] = Map()
    has_istio: bool = False

    @classmethod
    def of(cls, documents: tuple[Document, ...], revision: str) -> Controllers:
        """Collect the facts from all resources."""
        used = {each.key: each for each in documents if each.kind in USED_KINDS}
        return cls(revision, used, any(map(is_istiod, documents)))

    def owner(self, key: Key, value: Mapping[str, Any]) -> Owner:
        """The owner of an object, which may be invalid in any way."""
        if self._is_other_revision(look_up_json(value, "metadata", "labels")):
            # The control plane reads the resources of all revisions.
            return Owner.SHARED
        if key.group != GATEWAY_API:
            return Owner.MESHD if key.group == MESHD else self._of_istio
        spec = value.get("spec")
        if key.kind == "GatewayClass":
            return self._of_controller(look_up_json(spec, "controllerName"))
        if key.kind == "Gateway":
            return self._of_class(str(look_up_json(spec, "gatewayClassName")))
        parents = [look_up_json(spec, "parentRef")] if key.kind == "ListenerSet" else look_up_json(spec, "parentRefs")
        # Kinds without parents, such as ReferenceGrant, are for all controllers.
        return _common_owner(
            self._of_parent(each, key.namespace) for each in (parents if isinstance(parents, list) else ())
        )

    @property
    def _of_istio(self) -> Owner:
        return Owner.SHARED if self.has_istio else Owner.MESHD

    def _is_other_revision(self, labels: Any) -> bool:
        return (look_up_json(labels, REVISION) or self.revision) != self.revision

    def _of_controller(self, name: Any) -> Owner:
        if name == CONTROLLER:
            return self._of_istio
        return Owner.MESHD if name == OWN_CONTROLLER else Owner.OTHER

    def _of_class(self, name: str) -> Owner:
        if name in UNSERVED_CLASSES:
            return Owner.OTHER
        document = self.documents.get(Key(GATEWAY_API, "GatewayClass", "", name))
        controller = DEFAULT_CLASSES.get(name) if document is None else document.resource.controllerName
        return Owner.SHARED if controller is None else self._of_controller(controller)

    def _of_parent(self, parent: Any, namespace: str) -> Owner:
        group = look_up_json(parent, "group")
        key = Key(
            GATEWAY_API if group is None else str(group),
            str(look_up_json(parent, "kind") or "Gateway"),
            str(look_up_json(parent, "namespace") or namespace),
            str(look_up_json(parent, "name")),
        )
        if (key.group, key.kind) in {(CORE, "Service"), ("core", "Service"), (NETWORKING, "ServiceEntry")}:
            return self._of_namespace(namespace)
        return self._of_gateway(key) if key.group == GATEWAY_API else Owner.OTHER

    def _of_gateway(self, key: Key) -> Owner:
        """The owner of a Gateway or a ListenerSet. It may have been applied only a moment ago."""
        previous = self.documents.get(key)
        if previous is None or self._is_other_revision(previous.labels):
            return Owner.SHARED
        if key.kind == "Gateway":
            return self._of_class(previous.resource.gatewayClassName)
        parent = previous.resource.parentRef
        return self._of_gateway(Key(parent.group, "Gateway", parent.namespace or key.namespace, parent.name))

    def _of_namespace(self, name: str) -> Owner:
        """The owner of a route within a mesh. Other meshes also attach routes to Services."""
        document = self.documents.get(Key(CORE, "Namespace", "", name))
        labels: Mapping[str, str] = Map() if document is None else document.labels
        is_injected = labels.get("istio-injection") == "enabled" or labels.get(REVISION) == self.revision
        return self._of_istio if is_injected else Owner.SHARED


def _common_owner(owners: Iterable[Owner]) -> Owner:
    found = set(owners)
    return found.pop() if len(found) == 1 else Owner.SHARED
