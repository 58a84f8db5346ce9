"""Finds the losses of all resources, and the closures that follow from them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.config.extensions.registry import ACCESS_KINDS
from meshd.config.kinds.fields import UntypedResource
from meshd.config.kinds.registry import CORE, EXTENSIONS, NETWORKING, SECURITY, is_attached_kind
from meshd.config.model.losses import envoy_filters, policies
from meshd.config.model.losses.loss import Closure, Loss, Selection, accepts, closure_name, closure_reason
from meshd.config.model.losses.targets import Targets
from meshd.config.yaml.document import Document

POLICIES: Final = (
    (SECURITY, "AuthorizationPolicy"),
    (SECURITY, "RequestAuthentication"),
    *ACCESS_KINDS,
)
"""The supported kinds that decide about access and can have ``targetRefs``."""

ENVOY_FILTER: Final = (NETWORKING, "EnvoyFilter")
ENVOY_KINDS: Final = (ENVOY_FILTER, (EXTENSIONS, "WasmPlugin"), (EXTENSIONS, "TrafficExtension"))
"""The kinds that a proxy with Envoy can run."""

_UNTYPED: Final[Mapping[tuple[str, str], Callable[[Document, Targets], Iterator[Loss]]]] = {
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
    if kind == ENVOY_FILTER:
        return _patch_losses(document, targets)
    if kind in _UNTYPED:
        return _UNTYPED[kind](document, targets)
    return policies.attached_losses(document, targets) if is_attached_kind(*kind) else ()


def _patch_losses(document: Document, targets: Targets) -> Iterator[Loss]:
    """The parts of an EnvoyFilter that prevent its translation, and the patches that then close their traffic."""
    # Most meshes have no EnvoyFilter and need not load the translators.
    from meshd.config.model.patches.translation import translate, with_targets

    failures = with_targets(document, translate(document), targets).losses
    if not failures:
        return
    protecting = tuple(envoy_filters.filter_losses(document, targets))
    for loss in protecting:
        cause = next((each for each in failures if each.path[: len(loss.path)] == loss.path), failures[0])
        same = cause.what == loss.what or document.stands_in
        yield loss if same else attrs.evolve(loss, what=f"{loss.what} (because of {cause.what})")
    reported = {each.what for each in protecting}
    for each in () if document.stands_in else failures:
        if each.what not in reported:
            yield attrs.evolve(each, what=f"{each.what}, and therefore no patch of this EnvoyFilter")


def find_closures(
    documents: Iterable[Document], targets: Targets, translated: Collection[str] = ()
) -> tuple[Closure, ...]:
    """All closures, in the order of their documents. ``translated`` names the EnvoyFilters without losses."""
    found: list[tuple[Document, Loss]] = []
    unreported: list[Closure] = []
    exemptions: dict[str, list[Selection]] = {}
    for document in documents:
        is_filter = (document.key.group, document.kind) == ENVOY_FILTER
        if not accepts(document):
            losses = (envoy_filters.filter_losses if is_filter else losses_of)(document, targets)
            found += ((document, loss) for loss in losses if loss.protects)
            if not isinstance(document.resource, UntypedResource):
                unreported += policies.gateway_closures(document, targets)
        if is_filter and not document.stands_in:
            for name, selection in envoy_filters.exemptions(document, targets):
                exemptions.setdefault(name, []).append(selection)
    closures = (
        Closure(
            closure_name(document),
            closure_reason(document, loss.what),
            selection,
            tuple(exemptions.get(loss.filter, ())) if loss.filter else (),
            translated=str(document.key) in translated,
        )
        for document, loss in found
        for selection in loss.selections
    )
    return tuple(dict.fromkeys((*closures, *unreported)))
