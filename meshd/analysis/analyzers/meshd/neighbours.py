"""Patches of EnvoyFilters that have no effect, because the filter beside which they insert is missing. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of
from meshd.config.kinds.problems import ANY_RESOURCE, Level
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.patches.effects import Insertion
from meshd.config.model.patches.neighbours import may_overlap, neighbour_of
from meshd.config.model.patches.patch import ISTIO_NAMES
from meshd.config.model.resource import NamedResource
from meshd.config.model.unsupported.parts import POLICY_DIRECTIONS, Workloads
from meshd.grouping import grouped
from meshd.text import printable

if TYPE_CHECKING:
    from meshd.config.model.patches.patch import Patch

NO_NEIGHBOUR: Final = Code(
    "MD0167",
    "NeighbourFilterNotFound",
    Level.WARNING,
    "An EnvoyFilter inserts an HTTP filter next to a filter that none of its workloads has. As in Istio, the patch has "
    "no effect, so its filter checks no request.",
    "Insert the filter before envoy.filters.http.router, or create the resource that adds the missing filter.",
)

_JWT: Final = "envoy.filters.http.jwt_authn"
_RBAC: Final = "envoy.filters.http.rbac"
_EXT_AUTHZ: Final = "envoy.filters.http.ext_authz"
_CREATORS: Final = {
    _JWT: "a RequestAuthentication",
    _RBAC: "an AuthorizationPolicy",
    _EXT_AUTHZ: "a CUSTOM AuthorizationPolicy",
}


@analyzer("meshd.FilterNeighbours", "patches insert filters next to filters that exist", NO_NEIGHBOUR)
def missing_neighbours(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds patches whose neighbour exists for none of their workloads."""
    if not context.mesh.envoy_filters or context.has_unreadable("AuthorizationPolicy", "RequestAuthentication"):
        return
    documents = {str(each.key): each for each in context.kind("EnvoyFilter", NETWORKING)}
    by_filter = grouped(_policy_filters(context.mesh))
    added: dict[str, list[tuple[Patch, Sequence[Workloads]]]] = {}
    for resource in context.mesh.envoy_filters:
        for patch, effect in ((each.patch, one) for each in resource.patches for one in each.effects):
            if not isinstance(effect, Insertion):
                continue
            name = neighbour_of(patch)
            owners = [
                one for other, names in added.get(name, ()) if other.directions & patch.directions for one in names
            ]
            owners += by_filter.get(name, ()) if patch.directions & POLICY_DIRECTIONS else ()
            optional = name in _CREATORS or (name and name not in ISTIO_NAMES)
            if not optional or _share_workload(resource.workloads, owners, context):
                added.setdefault(effect.name, []).append((patch, resource.workloads))
            elif resource.translated:
                yield finding_of(
                    documents[resource.resource],
                    NO_NEIGHBOUR.problem(
                        (*patch.path, "match"), _missing_neighbour_message(patch), missing=ANY_RESOURCE
                    ),
                )


def _missing_neighbour_message(patch: Patch) -> str:
    name = patch.http_filter
    creator = _CREATORS[name] if name in _CREATORS and patch.directions & POLICY_DIRECTIONS else "an earlier patch"
    return (
        f"this patch has no effect, because none of its workloads has the filter {printable(name)}: insert its filter "
        f"before envoy.filters.http.router, or add the missing one with {creator}"
    )


def _policy_filters(mesh: Mesh) -> Iterator[tuple[str, Workloads]]:
    """The filters that policies create. A policy with ``targetRefs`` counts for its whole namespace."""
    filters: list[tuple[str, NamedResource[Any]]] = [
        (_JWT, each) for each in mesh.request_authentications if each.resource.jwtRules
    ]
    names = {"ALLOW": (_RBAC,), "DENY": (_RBAC,), "CUSTOM": (_RBAC, _EXT_AUTHZ)}
    enforced = (each for each in mesh.authorization_policies if not each.dry_run)
    filters += ((name, each) for each in enforced for name in names.get(each.resource.action.name, ()))
    for name, policy in filters:
        selector = policy.resource.selector
        labels = tuple(selector.matchLabels.items()) if selector else ()
        yield name, Workloads("" if policy.namespace == mesh.root_namespace else policy.namespace, labels)


def _share_workload(selected: Sequence[Workloads], owners: Sequence[Workloads], context: AnalyzerContext) -> bool:
    """The known pods decide. Without them, the selectors must not exclude each other."""
    for each in selected:
        found = () if each.gateway else context.pods.select(dict(each.labels), each.namespace or None)
        pods = [pod for pod in found if pod.document is not None]
        # Files often have only some of the workloads of a namespace.
        if not (pods and each.labels):
            if may_overlap((each,), owners):
                return True
        elif any(
            one.namespace in ("", pod.namespace) and all(pod.labels.get(name) == value for name, value in one.labels)
            for one in owners
            for pod in pods
        ):
            return True
    return False
