"""Finds the smallest set of AuthorizationPolicies that allows recorded calls and nothing else. Pure.

There is one policy for all services with the same workloads, because a policy applies to workloads. Callers with the
same calls share a rule. Calls that a policy of the mesh refused are not allowed.

Without paths, a rule says only who may call a service. Each request then counts as a connection.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import product
from typing import Final

import attrs

from meshd.analysis.explain.config import Labels, MeshConfiguration
from meshd.analysis.traffic.names import calls_text, short_service
from meshd.analysis.traffic.narrowing import Narrowing, Selection
from meshd.analysis.traffic.proposals.paths import SEGMENT, has_pattern, path_patterns, variable_segment_paths
from meshd.analysis.traffic.proposals.portability import Portability
from meshd.analysis.traffic.proposals.services import hosts_sharing_workloads, target_ports
from meshd.analysis.traffic.simulation import CallConfiguration, Callers
from meshd.analysis.traffic.variants import PATH, PossibleRequest, plain_request
from meshd.config.kinds.security import Action, AuthorizationPolicy
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import NameIndex, resolve
from meshd.config.model.proxy import TEST_ACCOUNT
from meshd.config.model.resource import NamedResource, selector_labels, target_refs
from meshd.config.yaml.namespaces import LOCAL_ANNOTATION
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.request.exchange import namespace_of
from meshd.telemetry.calls.paths import PLACEHOLDER
from meshd.text import first_names

RARE_SHARE: Final = 0.001
"""Calls below this share of all calls of a service are rare."""
MAX_RARE_COUNT: Final = 10
"""More calls are never rare."""
ALLOW_NOTHING: Final = "allow-nothing"
"""The name of the policy that refuses all calls that no other policy allows. Source: Istio's documentation."""

_SEGMENT_MARKER: Final = "40717"
"""Stands for the variable segments of a path, so that they are found again after a rewrite."""

# The reasons why calls get no rule.
_OUTSIDE: Final = "they leave the mesh"
_AT_GATEWAY: Final = "they came to a gateway from outside the mesh"
_REFUSED: Final = "they were refused"
_NO_SERVICE: Final = "the configuration does not have their service"
_HIDDEN: Final = "their caller does not see the service of the mesh with this host"
_OTHER_SERVICE: Final = "their service gets no policy"
_NO_PATTERN: Final = "their paths are too many, too long or not valid; add rules for them, or they may be refused"
_REWRITTEN: Final = "a route changes some paths in an unknown way, so their service gets no policy"
_NO_REQUEST: Final = "they are connections without a request on an HTTP port, and a rule would allow every request"

Ports = tuple[int, ...]


@attrs.frozen
class AllowedOperation:
    """Requests of a rule. Without methods: all requests and TCP connections."""

    methods: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()
    """Patterns; () for any path."""
    ports: tuple[int, ...] = ()
    """Only set for TCP, and if the workloads have several ports."""


@attrs.frozen
class AllowedCalls:
    """One rule: callers, and what they may do."""

    callers: tuple[str, ...]
    """Identities; "" stands for callers that do not prove one."""
    operations: tuple[AllowedOperation, ...]


@attrs.frozen
class ProposedPolicy:
    """One policy. Without rules, it allows nothing."""

    name: str
    namespace: str
    selector: Labels = ()
    rules: tuple[AllowedCalls, ...] = ()
    calls: int = 0
    since: float = 0.0
    """The time of the first call."""
    rare: tuple[RecordedCalls, ...] = ()
    """Calls that happened so seldom that an operator should decide about them. The rules allow them."""
    everything: bool = False
    """Whether it allows everything: for gateways, which receive requests from outside the mesh."""
    any_name: tuple[str, ...] = ()
    """The patterns that replace many paths with different names."""
    is_local: bool = False
    """Whether it is for the tests and tools of ``meshd up``, and must not apply on a server."""


@attrs.frozen
class PolicyProposal:
    """All policies, and the calls for which there is none."""

    policies: tuple[ProposedPolicy, ...]
    outside: int = 0
    """The number of calls to services without workloads in the mesh. They need no policy."""
    notes: tuple[str, ...] = ()
    """The other calls without a rule, and what the policies allow beyond the calls."""
    portability: Portability = Portability()


@attrs.frozen
class _Arrival:
    """Calls as they arrive at the workloads of a service."""

    service: Service
    method: str
    path: str
    """The folded path after the rewrites of the caller's proxy. Both are "" if the rule does not name them."""
    calls: RecordedCalls


def propose_policies(
    config: MeshConfiguration,
    calls: Iterable[RecordedCalls],
    is_wanted: Callable[[Service], bool] = lambda _service: True,
    *,
    is_complete: Callable[[str], bool] = lambda _namespace: True,
    with_paths: bool = True,
) -> PolicyProposal:
    """The policies for recorded calls.

    Args:
        config: The configuration. It must have the called services.
        calls: The calls.
        is_wanted: Selects the services for which to propose a policy.
        is_complete: Selects the namespaces in which all calls to other workloads are refused.
        with_paths: Whether the rules have methods and paths.
    """
    arrivals: list[_Arrival] = []
    left_out: dict[str, list[RecordedCalls]] = {}
    rewrites = _Rewrites(config) if with_paths else None
    for each in calls:
        outcome = _arrival(config, each, is_wanted, rewrites)
        if isinstance(outcome, _Arrival):
            arrivals.append(outcome)
        else:
            left_out.setdefault(outcome, []).append(each)
    unknown = hosts_sharing_workloads(config, frozenset(each.kind.service for each in left_out.get(_REWRITTEN, ())))
    requests = {(each.service.host, each.calls.kind.port) for each in arrivals if each.calls.kind.method}
    groups: dict[tuple[str, Labels], list[_Arrival]] = {}
    for arrival in arrivals:
        service, kind = arrival.service, arrival.calls.kind
        if service.host in unknown:
            left_out[_REWRITTEN].append(arrival.calls)
        elif not kind.method and ((service.host, kind.port) in requests or _is_http(service, kind.port)):
            left_out.setdefault(_NO_REQUEST, []).append(arrival.calls)
        else:
            groups.setdefault((service.namespace, service.selector), []).append(arrival)
    multi_port = _multi_port_workloads(config.mesh.services)
    portability = Portability.of(config)
    policies = [
        policy
        for key in sorted(groups)
        for policy in _workload_policies(config, key[1], groups[key], portability, multi_port=key in multi_port)
    ]
    # A policy without a selector in the root namespace would apply to the whole mesh.
    stay_open = {config.mesh.root_namespace, *(each.namespace for each in config.mesh.services if each.host in unknown)}
    for namespace in filter(is_complete, sorted({namespace for namespace, _ in groups} - stay_open)):
        policies += _default_deny_policies(config, namespace)
    named = _with_unique_names(config, policies)
    outside = sum(each.count for each in left_out.pop(_OUTSIDE, ()))
    # Policies for services do not affect these requests. The calls that the gateway makes for them have their own kinds.
    left_out.pop(_AT_GATEWAY, None)
    # The user has named another service, or ``propose`` reports why this one is left out.
    left_out.pop(_OTHER_SERVICE, None)
    notes = [f"there is no rule for {calls_text(each)}: {reason}" for reason, each in left_out.items()]
    notes += (*_broad_rule_notes(named), *_local_notes(named), *_effect_notes(config, named))
    return PolicyProposal(named, outside, tuple(notes), portability)


def has_rule(kind: CallKind) -> bool:
    """Whether a rule can name these calls and no others. A ``*`` in a method or an identity would be a wildcard."""
    if "*" in kind.method or "*" in kind.caller:
        return False
    return has_pattern(kind.path) or (not kind.path and kind.method in {"", "CONNECT"})


def _arrival(
    config: MeshConfiguration, calls: RecordedCalls, is_wanted: Callable[[Service], bool], rewrites: _Rewrites | None
) -> _Arrival | str:
    """The calls at the workloads of their service, or the reason why they get no rule. Only paths need ``rewrites``."""
    kind = calls.kind
    service = next(iter(config.mesh.by_host.get(kind.service, ())), None)
    if kind.gateway or kind.refused:
        return _AT_GATEWAY if kind.gateway else _REFUSED
    # A record has only the host, and the caller may have reported a call to another server of that name.
    if service is not None and not service.registry and kind.caller:
        seen = config.mesh.service(kind.service, namespace_of(kind.caller))
        if service.selector and not (seen and seen.selector):
            return _HIDDEN
        service = seen
    if service is None or not service.selector:
        return _NO_SERVICE if service is None and ".svc." in kind.service else _OUTSIDE
    if not is_wanted(service):
        return _OTHER_SERVICE
    if not has_rule(kind if rewrites else attrs.evolve(kind, method="", path="")):
        return _NO_PATTERN
    return _with_path(service, calls, rewrites) if rewrites else _Arrival(service, "", "", calls)


def _with_path(service: Service, calls: RecordedCalls, rewrites: _Rewrites) -> _Arrival | str:
    kind = calls.kind
    try:
        path = rewrites.arrived_path(kind)
    except ConfigError:
        return _REWRITTEN
    return _Arrival(service, kind.method, path, calls) if path == kind.path or has_pattern(path) else _REWRITTEN


def _is_http(service: Service, number: int) -> bool:
    port = service.port(number)
    return port is not None and port.protocol.http


@attrs.define(eq=False)
class _Rewrites:
    """Finds the paths with which calls arrive. A record has the path that the caller sent."""

    config: MeshConfiguration
    _narrowing: Narrowing = attrs.field(init=False)
    _rewritten: NameIndex[bool] = attrs.field(init=False)
    """The hosts of the VirtualServices with rewrites. Most meshes have only few."""
    _configs: dict[tuple[Selection, str, str], CallConfiguration] = attrs.field(factory=dict, init=False)

    def __attrs_post_init__(self) -> None:
        # A policy that refuses the call now would hide its route.
        config = self.config.with_mesh(attrs.evolve(self.config.mesh, authorization_policies=()))
        config.complete = False
        self._narrowing = Narrowing(config, Callers(self.config))
        self._rewritten = NameIndex(
            (resolve(host, rule.namespace), True)
            for rule in self.config.mesh.virtual_services
            if any(route.rewrite is not None for route in rule.resource.http)
            for host in rule.resource.hosts
        )

    def arrived_path(self, kind: CallKind) -> str:
        """The path of a call after all rewrites.

        Raises:
            ConfigError: It is not known.
        """
        hosts = frozenset(filter(None, (kind.service, resolve(kind.host, namespace_of(kind.caller)))))
        callers = self._narrowing.callers
        rewritten = (
            kind.service in callers.rewritten
            if callers.is_gateway(kind.caller)
            else any(any(self._rewritten.overlapping(host)) for host in hosts)
        )
        if not (rewritten and kind.caller and kind.path):
            return kind.path
        key = (self._narrowing.select(kind), namespace_of(kind.caller), kind.gateway)
        if key not in self._configs:
            self._configs[key] = self._narrowing.to([kind])
        marked = kind.path.replace(PLACEHOLDER, _SEGMENT_MARKER)
        path = self._configs[key].arrived_path(kind, PossibleRequest({**plain_request(kind).values, PATH: marked}))
        return "/".join(PLACEHOLDER if _SEGMENT_MARKER in each else each for each in path.split("/"))


def _workload_policies(
    config: MeshConfiguration, selector: Labels, arrivals: list[_Arrival], portability: Portability, *, multi_port: bool
) -> Iterator[ProposedPolicy]:
    """The policy for the workloads of one selector, and a separate one for callers that exist only in a project."""
    policies = {
        is_local: _propose_policy(config, selector, group, portability, multi_port=multi_port)
        for is_local, group in grouped(
            (portability.is_local(each.calls.kind.caller), each) for each in arrivals
        ).items()
    }
    local = policies.get(True)
    # Without any policy, the workloads would be open on a server.
    yield policies.get(False) or ProposedPolicy(policies[True].name, policies[True].namespace, selector)
    if local is not None:
        yield attrs.evolve(local, name=f"{local.name}-{TEST_ACCOUNT}", is_local=True)


def _propose_policy(
    config: MeshConfiguration, selector: Labels, arrivals: list[_Arrival], portability: Portability, *, multi_port: bool
) -> ProposedPolicy:
    """The policy for the workloads of one selector."""
    services = {each.service.host: each.service for each in arrivals}
    first = min(services.values(), key=lambda service: (len(service.name), service.name))
    used = {(each.service.host, each.calls.kind.port) for each in arrivals}
    targets = {(host, port): portability.ports(target_ports(config, services[host], port)) for host, port in used}
    operations: dict[str, dict[tuple[str, Ports], list[_Arrival]]] = {}
    for each in arrivals:
        kind = each.calls.kind
        # Without a port, a rule for connections would allow everything.
        ports = targets[each.service.host, kind.port] if multi_port or not kind.method else ()
        operations.setdefault(kind.caller, {}).setdefault((each.method, ports), []).append(each)
    rules: dict[tuple[AllowedOperation, ...], list[str]] = {}
    for caller in sorted(operations):
        found = tuple(_operations(operations[caller]))
        # A rule with methods or paths never applies to TCP connections, not even with another operation (Istio).
        for part in (tuple(each for each in found if each.methods), tuple(each for each in found if not each.methods)):
            if part:
                rules.setdefault(part, []).append(caller)
    total = sum(each.calls.count for each in arrivals)
    any_name = {
        path.replace(PLACEHOLDER, SEGMENT)
        for allowed in operations.values()
        for group in allowed.values()
        for path in variable_segment_paths({each.path for each in group if each.calls.kind.status < 400})
    }
    return ProposedPolicy(
        first.name.strip("*."),
        first.namespace,
        selector,
        tuple(AllowedCalls(tuple(callers), allowed) for allowed, callers in rules.items()),
        total,
        min(each.calls.first for each in arrivals),
        _rare_calls(arrivals),
        any_name=tuple(sorted(any_name)),
    )


def _rare_calls(arrivals: Sequence[_Arrival]) -> tuple[RecordedCalls, ...]:
    """A rule without paths is rare only if all calls of its caller are."""
    by_caller: Counter[str] = Counter()
    for each in arrivals:
        by_caller[each.calls.kind.caller] += each.calls.count
    limit = min(MAX_RARE_COUNT, by_caller.total() * RARE_SHARE)
    return tuple(
        each.calls
        for each in arrivals
        if (each.calls.count if each.method else by_caller[each.calls.kind.caller]) < limit
    )


def _operations(allowed: Mapping[tuple[str, Ports], list[_Arrival]]) -> Iterator[AllowedOperation]:
    """The operations of one caller. Methods with the same paths share one."""
    methods: dict[tuple[tuple[str, ...], Ports, bool], list[str]] = {}
    for method, ports in sorted(allowed):
        arrivals = [each for each in allowed[method, ports] if each.path]
        patterns = path_patterns(
            (each.path for each in arrivals if each.calls.kind.status < 400),
            (each.path for each in arrivals if each.calls.kind.status >= 400),
        )
        methods.setdefault((patterns, ports, bool(method)), []).append(method)
    for (patterns, ports, _), names in methods.items():
        yield AllowedOperation(tuple(filter(None, names)), patterns, ports)


def _multi_port_workloads(services: Iterable[Service]) -> frozenset[tuple[str, Labels]]:
    """The workloads whose services have different ports: namespaces and selectors."""
    targets: dict[tuple[str, Labels], set[object]] = {}
    for service in services:
        targets.setdefault((service.namespace, service.selector), set()).update(port.target for port in service.ports)
    return frozenset(workloads for workloads, found in targets.items() if len(found) > 1)


def _default_deny_policies(config: MeshConfiguration, namespace: str) -> Iterator[ProposedPolicy]:
    """The policies for workloads without recorded calls: they refuse all. Gateways accept requests from outside."""
    yield ProposedPolicy(ALLOW_NOTHING, namespace)
    running = [dict(each.labels) for each in config.proxies if each.kind == "gateway" and each.namespace == namespace]
    pod_labels = [each.labels for each in config.pods.select({}, namespace)]
    selectors = {tuple(each.resource.selector.items()) for each in config.mesh.gateways if each.resource.selector}
    for selector in sorted(selectors):
        gateways = [labels for labels in (*running, *pod_labels) if selects(selector, labels)]
        # A policy that allows everything would cancel the gateway's own policies, such as a list of addresses.
        if gateways and not any(_existing_allow_policies(config, namespace, gateways)):
            yield ProposedPolicy(selector[0][1].lower().replace("_", "-"), namespace, selector, everything=True)


def _existing_allow_policies(
    config: MeshConfiguration, namespace: str, workloads: Sequence[Mapping[str, str]]
) -> Iterator[NamedResource[AuthorizationPolicy]]:
    """The ALLOW policies in force that may apply to one of these workloads."""
    by_label, namespaces = config.cached(_allow_policies), {namespace, config.mesh.root_namespace}
    pairs = {None, *(pair for labels in workloads for pair in labels.items())}
    positions = (position for key in product(namespaces, pairs) for position in by_label.get(key, ()))
    for policy in map(config.mesh.authorization_policies.__getitem__, sorted(positions)):
        if any(selects(selector_labels(policy.resource).items(), labels) for labels in workloads):
            yield policy


def _allow_policies(config: MeshConfiguration) -> Mapping[tuple[str, tuple[str, str] | None], list[int]]:
    """The positions of the ALLOW policies in force, by their namespace and the first label of their selector."""
    return grouped(
        ((policy.namespace, min(selector_labels(policy.resource).items(), default=None)), position)
        for position, policy in enumerate(config.mesh.authorization_policies)
        if policy.resource.action is Action.ALLOW and not policy.dry_run
    )


def _with_unique_names(config: MeshConfiguration, policies: Iterable[ProposedPolicy]) -> tuple[ProposedPolicy, ...]:
    """The policies with different names. Each may replace only an ALLOW policy for the same workloads."""
    present = {(each.namespace, each.name): each.resource for each in config.mesh.authorization_policies}
    taken: set[tuple[str, str]] = set()
    renamed = []
    for policy in policies:
        name, number = policy.name, 1
        while (policy.namespace, name) in taken or not _may_replace(policy, present.get((policy.namespace, name))):
            number += 1
            name = f"{policy.name}-{number}"
        taken.add((policy.namespace, name))
        renamed.append(attrs.evolve(policy, name=name))
    return tuple(renamed)


def _may_replace(policy: ProposedPolicy, old: AuthorizationPolicy | None) -> bool:
    if old is None:
        return True
    return old.action is Action.ALLOW and dict(selector_labels(old)) == dict(policy.selector) and not target_refs(old)


def _broad_rule_notes(policies: Sequence[ProposedPolicy]) -> Iterator[str]:
    """Notes about rules that allow much more than the calls."""
    anonymous, wide = [], []
    for policy in policies:
        name = f"{policy.namespace}/{policy.name}"
        if any("" in rule.callers for rule in policy.rules):
            anonymous.append(name)
        paths = {path for rule in policy.rules for operation in rule.operations for path in operation.paths}
        wide += [f"{path} in {name}" for path in sorted(paths) if set(path.split("/")) == {"", SEGMENT}]
    if anonymous:
        yield f"some callers proved no identity, so these policies allow all such callers: {first_names(anonymous)}"
    if names := [f"{path} in {each.namespace}/{each.name}" for each in policies for path in each.any_name]:
        yield f"many paths differ only in a name, so these patterns allow every name: {first_names(names)}"
    if wide:
        yield f"these patterns allow every path with as many segments, such as /admin: {first_names(wide)}"


def _local_notes(policies: Sequence[ProposedPolicy]) -> Iterator[str]:
    """A caller of ``meshd run`` may be a job that the server has, too."""
    rules = (rule for policy in policies if policy.is_local for rule in policy.rules)
    accounts = {caller.rpartition("/")[2] for rule in rules for caller in rule.callers} - {TEST_ACCOUNT}
    if accounts:
        problem = f"the Procfile has no line for {first_names(sorted(accounts))}, so a server refuses these callers"
        yield f"{problem}: if it runs one, add that to the policies without {LOCAL_ANNOTATION}"


def _effect_notes(config: MeshConfiguration, policies: Sequence[ProposedPolicy]) -> Iterator[str]:
    """Notes about present policies, and about services that the proposal closes."""
    names = {(each.namespace, each.name) for each in policies}
    replaced: dict[str, bool] = {}
    wider: dict[str, bool] = {}
    for policy in policies:
        pods = config.pods.select(dict(policy.selector), policy.namespace)
        for old in _existing_allow_policies(
            config, policy.namespace, [dict(policy.selector), *(each.labels for each in pods)]
        ):
            if old.resource.rules:
                (replaced if (old.namespace, old.name) in names else wider)[f"{old.namespace}/{old.name}"] = True
    if replaced:
        yield f"the proposal replaces {first_names(replaced)}: copy the conditions that you still need, such as a token"
    if wider:
        yield f"these policies also apply, and their calls stay allowed: {first_names(wider)}"
    selectors = {(each.namespace, each.selector) for each in policies}
    closed = [
        short_service(each.host)
        for each in config.mesh.services
        if each.selector and (each.namespace, ()) in selectors and (each.namespace, each.selector) not in selectors
    ]
    if closed:
        yield f"{ALLOW_NOTHING} also applies to services without allowed calls: {first_names(closed)}"
