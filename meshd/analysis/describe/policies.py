"""The policies that apply to a workload, in the order in which a request meets them, and the effect of each. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from operator import itemgetter
from typing import Any

from meshd.analysis.describe.format import MtlsLine, PolicyLine
from meshd.analysis.describe.protections import with_places
from meshd.analysis.describe.workloads import PolicySubject
from meshd.analysis.explain.config import REFUSAL_NAME, Labels, MeshConfiguration
from meshd.config.compiler.patches import inserted_positions
from meshd.config.compiler.policies.authn import peer_authentications_for
from meshd.config.compiler.policies.selection import policies_for_workload
from meshd.config.kinds.security import Action, AuthorizationPolicy, MutualTLSMode, PeerAuthentication, Rule
from meshd.config.model.ambient import Binding
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.mesh import Mesh
from meshd.config.model.replacement import (
    selects_labels,
)
from meshd.config.model.resource import NamedResource, selector_labels
from meshd.config.model.unsupported.parts import Chains, Workloads
from meshd.config.yaml.document import parse_path
from meshd.grouping import grouped
from meshd.protocol.snapshot.filters import Authorization, ExternalAuthorization, TokenRules
from meshd.protocol.snapshot.matches import Direction
from meshd.text import first_names, format_count

MATCH_ALL_RULE = Rule()


def mtls_lines(config: MeshConfiguration, subject: PolicySubject, ports: Iterable[int]) -> tuple[MtlsLine, ...]:
    """The mTLS mode of each port of a workload."""
    lines = []
    for port in ports:
        effective = config.mtls_mode(subject.namespace, subject.labels, port)
        resource = str(effective.policy) if effective.policy is not None else ""
        file = config.places.of(resource, parse_path(effective.path)) if resource else ""
        local_only = "" if effective.local_only is None else effective.local_only.reason
        lines.append(MtlsLine(port, effective.mode.value, resource, file, local_only))
    return tuple(lines)


def is_strict(lines: Iterable[MtlsLine]) -> bool:
    """Whether some port refuses plaintext."""
    return any(line.mode == MutualTLSMode.STRICT for line in lines)


def authentication_lines(config: MeshConfiguration, workloads: Iterable[PolicySubject]) -> tuple[PolicyLine, ...]:
    """The PeerAuthentications that select some workloads, the mesh-wide one first."""

    def selecting(subject: PolicySubject) -> Iterator[NamedResource[Any]]:
        mesh, labels = config.mesh, dict(subject.labels)
        policies = peer_authentications_for(mesh.peer_authentications, subject.namespace, mesh.root_namespace)
        return (each for each in policies if selects(selector_labels(each.resource).items(), labels))

    return tuple(line for _, line in _policy_lines(config, workloads, selecting))


def policies_of(config: MeshConfiguration, workloads: Iterable[PolicySubject]) -> tuple[PolicyLine, ...]:
    """The other policies of some workloads."""
    subjects = tuple(workloads)
    lines = [
        (_order_key(policy), line)
        for policy, line in _policy_lines(config, subjects, partial(_ordered_policies, config.mesh))
    ]
    # All workloads have the same order: by kind, then by namespace and name. A patch comes before its neighbour.
    order = {kind: rank for rank, kind in enumerate(_ORDER)}
    ranked: list[tuple[float, PolicyLine]] = [(order.get(kind, len(order)), line) for kind, line in lines]
    for before, line in _patch_lines(config, subjects, {kind for kind, _ in lines}):
        ranked.append((order.get(before, len(order) + 1) - 0.5, line))
    ordered = [line for _, line in sorted(ranked, key=itemgetter(0))]
    return (*_refusal_lines(config, subjects), *with_places(config, subjects, ordered))


def _refusal_lines(config: MeshConfiguration, workloads: tuple[PolicySubject, ...]) -> Iterator[PolicyLine]:
    """The resources for these workloads that meshd cannot carry out."""
    affected: dict[str, dict[str, None]] = {}
    for refusal in config.mesh.refusals:
        selected, match = refusal.selection.workloads, REFUSAL_NAME.fullmatch(refusal.name)
        traffic = refusal.selection.traffic
        is_for_workloads = isinstance(traffic, Chains) and not traffic.origin and not selected.gateway
        if match is None or refusal.translated or not is_for_workloads:
            continue
        for subject in workloads:
            if _is_selected(subject, selected):
                affected.setdefault(f"{match[1]} {match[2]}", {})[subject.name] = None
    for name, selected_by in affected.items():
        only = () if len(selected_by) == len({each.name for each in workloads}) else tuple(selected_by)
        yield PolicyLine(
            name, "meshd cannot enforce it, and refuses the traffic that it selects", config.places.of(name), only
        )


def _patch_lines(
    config: MeshConfiguration, workloads: tuple[PolicySubject, ...], kinds: set[str]
) -> Iterator[tuple[str, PolicyLine]]:
    """The EnvoyFilters that meshd carries out, in the order of their first filters for incoming requests.

    Each has the kind of ``_ORDER`` before which this filter runs; "" if it follows all policies, or if there is none.
    """
    lines, patches = {}, []
    for each in config.mesh.envoy_filters:
        selected_by = dict.fromkeys(
            one.name for one in workloads if any(_is_selected(one, some) for some in each.workloads)
        )
        if each.translated and selected_by:
            only = () if len(selected_by) == len({one.name for one in workloads}) else tuple(selected_by)
            changes = ", ".join(dict.fromkeys(one.patch.summary for one in each.patches if one.effects))
            effect = changes or "meshd does not need it"
            lines[each.resource] = PolicyLine(each.resource, effect, config.places.of(each.resource), only)
            patches += [one for one in each.patches if one.patch.directions != {Direction.OUTBOUND}]
    for patch, position in inserted_positions((_FILTERS[each] for each in kinds & _FILTERS.keys()), patches):
        if patch.resource in lines:
            yield _POSITIONS.get(position, ""), lines.pop(patch.resource)
    yield from (("", line) for line in lines.values())


def _is_selected(subject: PolicySubject, workloads: Workloads) -> bool:
    labels = dict(subject.labels)
    in_scope = workloads.namespace in {"", subject.namespace} and workloads.gateway in {"", labels.get(GATEWAY_NAME)}
    return in_scope and selects_labels(workloads.labels, labels)


def _policy_lines(
    config: MeshConfiguration,
    workloads: Iterable[PolicySubject],
    policies_for: Callable[[PolicySubject], Iterable[NamedResource[Any]]],
) -> Iterator[tuple[NamedResource[Any], PolicyLine]]:
    subjects = tuple(workloads)
    affected: dict[str, list[PolicySubject]] = {}
    policies: dict[str, NamedResource[Any]] = {}
    # Most workloads of a service have the same labels.
    by_labels: dict[tuple[str, Labels], dict[str, NamedResource[Any]]] = {}
    for subject in subjects:
        key = (subject.namespace, subject.labels)
        if key not in by_labels:
            by_labels[key] = {str(policy): policy for policy in policies_for(subject)}
            policies |= by_labels[key]
        for name in by_labels[key]:
            affected.setdefault(name, []).append(subject)
    for name, policy in policies.items():
        selected = affected[name]
        only = () if len(selected) == len(subjects) else tuple(dict.fromkeys(each.name for each in selected))
        endpoint_names = tuple(dict.fromkeys(each.endpoint_name for each in selected if each.endpoint_name))
        yield policy, PolicyLine(name, _effect_text(policy), config.places.of(name), only, endpoint_names)


def egress_lines(config: MeshConfiguration, host: str) -> Iterator[PolicyLine]:
    """The EgressPolicies of a host, which its callers apply."""
    for policy in config.mesh.egress_policies:
        spec = policy.resource
        if spec.host != host:
            continue
        effect = f"allows {first_names(spec.serviceAccounts) or 'no caller'}"
        if spec.keys:
            effect += f", and adds {first_names(key.header for key in spec.keys)}"
        yield PolicyLine(str(policy), effect, config.places.of(str(policy)))


_ORDER = (
    "HeaderPolicy",
    "CUSTOM",
    "RequestAuthentication",
    "DENY",
    "ALLOW",
    "AUDIT",
    "AccessList",
    "RateLimit",
    "Password",
    "Quota",
    "Adapter",
)
"""As in ``policy/chain.py``. For AuthorizationPolicies, it is their action. Other kinds come last."""
_FILTERS = {
    "CUSTOM": ExternalAuthorization,
    "RequestAuthentication": TokenRules,
    **dict.fromkeys(("DENY", "ALLOW", "AUDIT"), Authorization),
}
_POSITIONS = {"external-authorization": "CUSTOM", "tokens": "RequestAuthentication", "authorization": "DENY"}
"""The kinds beside whose filters a patch can insert, by their positions in ``policy/chain.py``."""


def _ordered_policies(mesh: Mesh, subject: PolicySubject) -> Iterator[NamedResource[Any]]:
    policy_lists: tuple[Iterable[NamedResource[Any]], ...] = (
        mesh.request_authentications,
        mesh.authorization_policies,
        mesh.extensions,
    )
    bindings: list[Binding] = []
    if mesh.waypoints is not None:
        labels = dict(subject.labels)
        services = mesh.serving.candidates(subject.namespace, subject.labels, "")
        keys = ((each.host, each.namespace) for each in services if selects(each.selector, labels))
        bindings += filter(None, map(mesh.waypoints.services.get, keys))
        bindings.append(mesh.waypoints.binding(subject.namespace, labels, "workload"))
    for policies in policy_lists:
        yield from (each for binding in bindings for each in binding.policies(policies, mesh.root_namespace))
        yield from policies_for_workload(policies, subject.namespace, subject.labels, mesh.root_namespace)


def _order_key(policy: NamedResource[Any]) -> str:
    spec = policy.resource
    return spec.action.value if isinstance(spec, AuthorizationPolicy) else policy.kind


def _effect_text(policy: NamedResource[Any]) -> str:
    spec = policy.resource
    if isinstance(spec, PeerAuthentication):
        ports = (f"{each.mode.value} at port {port}" for port, each in spec.portLevelMtls.items())
        return ", ".join((*([spec.mtls.mode.value] if spec.mtls is not None else []), *ports))
    if not isinstance(spec, AuthorizationPolicy):
        return "dry run" if policy.dry_run else ""
    rules = format_count(len(spec.rules), "rule")
    effect = {
        Action.ALLOW: f"allows requests by {rules}" if spec.rules else "allows no requests",
        Action.DENY: f"denies requests by {rules}" if spec.rules else "denies no requests",
        Action.AUDIT: f"audits requests by {rules}",
        Action.CUSTOM: f"calls {spec.provider.name if spec.provider else 'no provider'}, by {rules}",
    }[spec.action]
    if spec.action is Action.DENY and MATCH_ALL_RULE in spec.rules:
        effect = "denies all requests"
    if spec.action is Action.ALLOW and MATCH_ALL_RULE in spec.rules:
        effect = "allows all requests"
    effect = f"{effect}; it is invalid, so it fails closed" if policy.stands_in else effect
    return f"{effect}; dry run" if policy.dry_run else effect


def deny_all_reason(config: MeshConfiguration, subject: PolicySubject) -> str:
    """The policy that denies every request, "" if there is none: a DENY for all, or ALLOW policies that allow none."""
    mesh = config.mesh
    applied = policies_for_workload(mesh.authorization_policies, subject.namespace, subject.labels, mesh.root_namespace)
    by_action = grouped((each.resource.action, each) for each in applied if not each.dry_run)
    for each in by_action.get(Action.DENY, ()):
        if MATCH_ALL_RULE in each.resource.rules:
            return f"{each} denies all requests"
    allow = by_action.get(Action.ALLOW)
    if allow and not any(each.resource.rules for each in allow):
        return f"{allow[0]} allows no requests{', and no other ALLOW policy does' if len(allow) > 1 else ''}"
    return ""
