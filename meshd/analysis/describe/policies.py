"""The policies that apply to a workload, in the order in which a request meets them, and the effect of each. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any

from meshd.analysis.describe.format import MutualLine, PolicyLine
from meshd.analysis.describe.workloads import PolicySubject
from meshd.analysis.explain.config import CLOSURE, Labels, MeshConfiguration
from meshd.config.compiler.policies.authn import effective_mtls_mode, peer_authentications_for
from meshd.config.compiler.policies.selection import policies_for_workload
from meshd.config.kinds.security import Action, AuthorizationPolicy, MutualTLSMode, PeerAuthentication, Rule
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.losses.loss import Chains
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import parse_path

EVERYTHING = Rule()


def mutual_tls(world: MeshConfiguration, whose: PolicySubject, ports: Iterable[int]) -> tuple[MutualLine, ...]:
    """The mTLS mode of each port of a workload."""
    policies = peer_authentications_for(world.mesh.peer_authentications, whose.namespace, world.mesh.root_namespace)
    found = []
    for port in ports:
        decided = effective_mtls_mode(policies, whose.namespace, whose.labels, port)
        resource = str(decided.policy) if decided.policy is not None else ""
        file = world.places.of(resource, parse_path(decided.path)) if resource else ""
        found.append(MutualLine(port, decided.mode.value, resource, file))
    return tuple(found)


def is_strict(lines: Iterable[MutualLine]) -> bool:
    """Whether some port refuses plaintext."""
    return any(line.mode == MutualTLSMode.STRICT for line in lines)


def authentications(world: MeshConfiguration, workloads: Iterable[PolicySubject]) -> tuple[PolicyLine, ...]:
    """The PeerAuthentications that select some workloads, the mesh-wide one first."""

    def about(whose: PolicySubject) -> Iterator[NamedResource[Any]]:
        known = dict(whose.labels)
        for policy in peer_authentications_for(
            world.mesh.peer_authentications, whose.namespace, world.mesh.root_namespace
        ):
            selector = policy.resource.selector
            if selector is None or selects(selector.matchLabels.items(), known):
                yield policy

    return tuple(_lines(world, workloads, about))


def policies_of(world: MeshConfiguration, workloads: Iterable[PolicySubject]) -> tuple[PolicyLine, ...]:
    """The other policies of some workloads."""
    # All workloads have the same order: by kind, then by namespace and name.
    order = {kind: place for place, kind in enumerate(_ORDER)}
    everybody = tuple(workloads)
    lines = _lines(world, everybody, partial(_in_order, world.mesh), lambda policy: order[_rank(policy)])
    return (*_closure_lines(world, everybody), *lines)


def _closure_lines(world: MeshConfiguration, workloads: tuple[PolicySubject, ...]) -> Iterator[PolicyLine]:
    """The resources for these workloads that meshd cannot carry out."""
    whom: dict[str, dict[str, None]] = {}
    for closure in world.mesh.closures:
        selected, named = closure.selection.workloads, CLOSURE.fullmatch(closure.name)
        if named is None or selected.gateway or not isinstance(closure.selection.traffic, Chains):
            continue
        for whose in workloads:
            if selected.namespace in {"", whose.namespace} and selects(selected.labels, dict(whose.labels)):
                whom.setdefault(f"{named[1]} {named[2]}", {})[whose.name] = None
    for name, some in whom.items():
        only = () if len(some) == len({each.name for each in workloads}) else tuple(some)
        yield PolicyLine(
            name, "meshd cannot carry it out, and refuses the traffic that it selects", world.places.of(name), only
        )


def _lines(
    world: MeshConfiguration,
    workloads: Iterable[PolicySubject],
    held_by: Callable[[PolicySubject], Iterable[NamedResource[Any]]],
    rank: Callable[[NamedResource[Any]], int] = lambda _: 0,
) -> Iterator[PolicyLine]:
    everybody = tuple(workloads)
    whom: dict[str, list[PolicySubject]] = {}
    found: dict[str, NamedResource[Any]] = {}
    # Most workloads of a service have the same labels.
    known: dict[tuple[str, Labels], dict[str, NamedResource[Any]]] = {}
    for whose in everybody:
        alike = (whose.namespace, whose.labels)
        if alike not in known:
            known[alike] = {str(policy): policy for policy in held_by(whose)}
            found |= known[alike]
        for name in known[alike]:
            whom.setdefault(name, []).append(whose)
    for name, policy in sorted(found.items(), key=lambda each: rank(each[1])):
        some = whom[name]
        only = () if len(some) == len(everybody) else tuple(dict.fromkeys(each.name for each in some))
        called = tuple(dict.fromkeys(each.called for each in some if each.called))
        yield PolicyLine(name, _does(policy), world.places.of(name), only, called)


_ORDER = (
    "HeaderPolicy",
    "CUSTOM",
    "RequestAuthentication",
    "DENY",
    "ALLOW",
    "AUDIT",
    "AccessList",
    "RateLimit",
    "Quota",
    "Adapter",
)
"""As in ``policy/chain.py``. For AuthorizationPolicies, it is their action."""


def _in_order(mesh: Mesh, whose: PolicySubject) -> Iterator[NamedResource[Any]]:
    everything: tuple[Iterable[NamedResource[Any]], ...] = (
        mesh.header_policies,
        mesh.request_authentications,
        mesh.authorization_policies,
        mesh.access_lists,
        mesh.rate_limits,
        mesh.quotas,
        mesh.adapters,
    )
    for policies in everything:
        yield from policies_for_workload(policies, whose.namespace, whose.labels, mesh.root_namespace)


def _rank(policy: NamedResource[Any]) -> str:
    spec = policy.resource
    return spec.action.value if isinstance(spec, AuthorizationPolicy) else policy.kind


def _does(policy: NamedResource[Any]) -> str:
    spec = policy.resource
    if isinstance(spec, PeerAuthentication):
        ports = (f"{each.mode.value} at port {port}" for port, each in spec.portLevelMtls.items())
        return ", ".join((*([spec.mtls.mode.value] if spec.mtls is not None else []), *ports))
    if not isinstance(spec, AuthorizationPolicy):
        return "dry run" if policy.dry_run else ""
    rules = f"{len(spec.rules)} rule{'' if len(spec.rules) == 1 else 's'}"
    said = {
        Action.ALLOW: f"allows requests by {rules}" if spec.rules else "allows no requests",
        Action.DENY: f"denies requests by {rules}" if spec.rules else "denies no requests",
        Action.AUDIT: f"audits requests by {rules}",
        Action.CUSTOM: f"calls {spec.provider.name if spec.provider else 'no provider'}, by {rules}",
    }[spec.action]
    if spec.action is Action.DENY and EVERYTHING in spec.rules:
        said = "denies all requests"
    if spec.action is Action.ALLOW and EVERYTHING in spec.rules:
        said = "allows all requests"
    said = f"{said}; it is invalid, so it denies requests in case of doubt" if policy.stands_in else said
    return f"{said}; dry run" if policy.dry_run else said


def deny_all_reason(world: MeshConfiguration, whose: PolicySubject) -> str:
    """The policy that denies every request, "" if there is none: a DENY for all, or ALLOW policies that allow none."""
    own = tuple(
        policies_for_workload(
            world.mesh.authorization_policies, whose.namespace, whose.labels, world.mesh.root_namespace
        )
    )
    counting: Mapping[Action, list[NamedResource[AuthorizationPolicy]]] = {
        action: [each for each in own if each.resource.action is action and not each.dry_run] for action in Action
    }
    for each in counting[Action.DENY]:
        if EVERYTHING in each.resource.rules:
            return f"{each} denies all requests"
    allow = counting[Action.ALLOW]
    if allow and not any(each.resource.rules for each in allow):
        return f"{allow[0]} allows no requests{', and no other ALLOW policy does' if len(allow) > 1 else ''}"
    return ""
