"""Finds the losses of all resources, and the closures that follow from them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from meshd.config.kinds.fields import UntypedResource
from meshd.config.kinds.registry import CORE, EXTENSIONS, MESHD, NETWORKING, SECURITY, is_attached_kind
from meshd.config.model.losses import envoy_filters, policies
from meshd.config.model.losses.loss import Closure, Loss, Selection, accepts, closure_name, closure_reason
from meshd.config.model.losses.targets import Targets
from meshd.config.yaml.document import Document

POLICIES: Final = (
    (SECURITY, "AuthorizationPolicy"),
    (SECURITY, "RequestAuthentication"),
    (MESHD, "AccessList"),
    (MESHD, "Adapter"),
)
"""The supported kinds that decide about access and can have ``targetRefs``."""

_UNTYPED: Final[Mapping[tuple[str, str], Callable[[Document, Targets], Iterator[Loss]]]] = {
    (NETWORKING, "EnvoyFilter"): envoy_filters.filter_losses,
    (EXTENSIONS, "WasmPlugin"): envoy_filters.plugin_losses,
    (EXTENSIONS, "TrafficExtension"): envoy_filters.plugin_losses,
    ("authentication.istio.io", "Policy"): policies.authentication_losses,
    ("authentication.istio.io", "MeshPolicy"): policies.authentication_losses,
    ("rbac.istio.io", "ClusterRbacConfig"): policies.rbac_losses,
    ("rbac.istio.io", "RbacConfig"): policies.rbac_losses,
    ("install.istio.io", "IstioOperator"): policies.installation_losses,
    # Documents of these kinds are plain data only if they are substitutes.
    **dict.fromkeys((*POLICIES, (NETWORKING, "Sidecar"), (CORE, "ConfigMap")), policies.invalid_losses),
}


def losses_of(document: Document, targets: Targets) -> Iterable[Loss]:
    """The losses of a resource whose traffic the compiler refuses. Ingresses and routes refuse it themselves."""
    kind = (document.key.group, document.kind)
    if not isinstance(document.resource, UntypedResource):
        return policies.waypoint_losses(document, targets) if kind in POLICIES else ()
    if kind in _UNTYPED:
        return _UNTYPED[kind](document, targets)
    return policies.attached_losses(document, targets) if is_attached_kind(*kind) else ()


def find_closures(documents: Iterable[Document], targets: Targets) -> tuple[Closure, ...]:
    """All closures, in the order of their documents."""
    found: list[tuple[Document, Loss]] = []
    unreported: list[Closure] = []
    exemptions: dict[str, list[Selection]] = {}
    for document in documents:
        if not accepts(document):
            found += ((document, loss) for loss in losses_of(document, targets) if loss.protects)
            if not isinstance(document.resource, UntypedResource):
                unreported += policies.gateway_closures(document, targets)
        if (document.key.group, document.kind) == (NETWORKING, "EnvoyFilter") and not document.stands_in:
            for name, selection in envoy_filters.exemptions(document, targets):
                exemptions.setdefault(name, []).append(selection)
    closures = (
        Closure(
            closure_name(document),
            closure_reason(document, loss.what),
            selection,
            tuple(exemptions.get(loss.filter, ())) if loss.filter else (),
        )
        for document, loss in found
        for selection in loss.selections
    )
    return tuple(dict.fromkeys((*closures, *unreported)))
