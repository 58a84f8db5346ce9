"""Finds the unsupported parts of all resources, and the refusals that follow from them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.config.extensions.registry import ACCESS_KINDS
from meshd.config.kinds.fields import UntypedResource
from meshd.config.kinds.registry import APPS, EXTENSIONS, MESHD, MIXER, NETWORKING, SECURITY, is_attached_kind
from meshd.config.model.unsupported import envoy_filters, invalid, policies
from meshd.config.model.unsupported.parts import (
    Selection,
    TrafficRefusal,
    UnsupportedPart,
    accepts_unenforced,
    refusal_name,
    refusal_reason,
)
from meshd.config.model.unsupported.targets import Targets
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

_FINDERS_BY_KIND: Final[Mapping[tuple[str, str], Callable[[Document, Targets], Iterator[UnsupportedPart]]]] = {
    (EXTENSIONS, "WasmPlugin"): envoy_filters.unsupported_plugin,
    (EXTENSIONS, "TrafficExtension"): envoy_filters.unsupported_plugin,
    ("authentication.istio.io", "Policy"): policies.unsupported_authentication,
    ("authentication.istio.io", "MeshPolicy"): policies.unsupported_authentication,
    ("rbac.istio.io", "ClusterRbacConfig"): policies.unsupported_rbac,
    ("rbac.istio.io", "RbacConfig"): policies.unsupported_rbac,
    ("install.istio.io", "IstioOperator"): policies.unsupported_installation,
    # These two are plain data only without their features.
    (MIXER, "rule"): policies.unsupported_mixer_rule,
    (MESHD, "Rollout"): policies.unsupported_rollout,
    # Documents of these kinds are plain data only if they are substitutes.
    (NETWORKING, "Sidecar"): invalid.unsupported_sidecar,
    **dict.fromkeys(POLICIES, policies.unsupported_invalid_resource),
}


def unsupported_parts(document: Document, targets: Targets) -> Iterable[UnsupportedPart]:
    """The unsupported parts whose traffic the compiler refuses. Ingresses and routes refuse it themselves."""
    kind = (document.key.group, document.kind)
    if not isinstance(document.resource, UntypedResource):
        return policies.unsupported_targets(document, targets) if kind in POLICIES else ()
    if kind == ENVOY_FILTER:
        return _unsupported_patches(document, targets)
    if kind in _FINDERS_BY_KIND:
        return _FINDERS_BY_KIND[kind](document, targets)
    return policies.unsupported_attached_policy(document, targets) if is_attached_kind(*kind) else ()


def _unsupported_patches(document: Document, targets: Targets) -> Iterator[UnsupportedPart]:
    """The parts of an EnvoyFilter that prevent its translation, and the patches whose traffic is then refused."""
    # Most meshes have no EnvoyFilter and need not load the translators.
    from meshd.config.model.patches.translation import translate, with_targets

    failures = with_targets(document, translate(document), targets).unsupported
    if not failures:
        return
    protecting = tuple(envoy_filters.protecting_patches(document, targets))
    for part in protecting:
        cause = next((each for each in failures if each.path[: len(part.path)] == part.path), failures[0])
        is_cause = cause.what == part.what or document.stands_in
        yield part if is_cause else attrs.evolve(part, what=f"{part.what} (because of {cause.what})")
    reported = {each.what for each in protecting}
    for each in () if document.stands_in else failures:
        if each.what not in reported:
            yield attrs.evolve(each, what=f"{each.what}, and therefore no patch of this EnvoyFilter")


def find_refusals(
    documents: Iterable[Document], targets: Targets, translated: Collection[str] = ()
) -> tuple[TrafficRefusal, ...]:
    """All refusals, in the order of their documents. ``translated`` names the fully supported EnvoyFilters."""
    found: list[tuple[Document, UnsupportedPart]] = []
    unreported: list[TrafficRefusal] = []
    exemptions: dict[str, list[Selection]] = {}
    # A store may have thousands of Deployments, and they protect nothing.
    for document in (each for each in documents if each.key.group != APPS):
        is_filter = (document.key.group, document.kind) == ENVOY_FILTER
        if not accepts_unenforced(document):
            unsupported = (envoy_filters.protecting_patches if is_filter else unsupported_parts)(document, targets)
            found += ((document, part) for part in unsupported if part.protects)
            if not isinstance(document.resource, UntypedResource):
                unreported += policies.gateway_refusals(document, targets)
        if is_filter and not document.stands_in:
            for name, selection in envoy_filters.exemptions(document, targets):
                exemptions.setdefault(name, []).append(selection)
    refusals = (
        TrafficRefusal(
            refusal_name(document),
            refusal_reason(document, part.what),
            selection,
            tuple(exemptions.get(part.filter, ())) if part.filter else (),
            translated=str(document.key) in translated,
        )
        for document, part in found
        for selection in part.selections
    )
    return tuple(dict.fromkeys((*refusals, *unreported)))
