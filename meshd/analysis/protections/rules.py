"""Reports a rule of a protection that is in force, but cannot refuse the requests that its author means. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from ipaddress import ip_address, ip_network
from itertools import chain, islice, pairwise, product
from typing import Final

import attrs

from meshd.analysis.analyzers.meshd.protections import (
    COVERS_NO_TRAFFIC,
    OPEN_TO_EVERYONE,
    TOKEN_NOT_REQUIRED,
    UNPROTECTED_WAY,
)
from meshd.analysis.protections.coverage import Coverage, Evidence, KnownProxy, Policy, has_targets
from meshd.analysis.protections.effects import ANY_LABEL, Effect, Matching, sample_request
from meshd.analysis.protections.entrances import HTTP, UNDECLARED_PORT, Entrance
from meshd.analysis.protections.examples import match_examples
from meshd.config.compiler.policies.authz import NEVER_MATCHING_RULE
from meshd.config.compiler.view import targets_of
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem
from meshd.config.kinds.security import Action, AuthorizationPolicy, RequestAuthentication, Rule
from meshd.config.model.resource import selector_labels
from meshd.config.yaml.document import Path
from meshd.grouping import grouped
from meshd.policy.authz.index import find_candidates
from meshd.protocol.snapshot.matches import StringMatch
from meshd.request.exchange import Exchange
from meshd.text import first_names

MAX_SAMPLES: Final = 2000
"""A rule for which more requests would have to be tried counts as effective."""
PROXY_PORTS: Final = range(15000, 15091)
"""A policy for Istio's sidecars often allows their own ports, such as that for metrics."""
_ANY_METHOD: Final = "OTHER"
_INTERNAL_IPV4: Final = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "127.0.0.0/8", "240.0.0.0/4")
_INTERNAL_NETWORKS: Final = tuple(
    map(ip_network, (*_INTERNAL_IPV4, "169.254.0.0/16", "fc00::/7", "fe80::/10", "::1/128"))
)


@attrs.frozen(eq=False)
class RuleCheck:
    """The check of one policy at the proxies that it selects."""

    _coverage: Coverage
    _policy: Policy
    _proxies: Sequence[KnownProxy]
    _open_rules: OpenRuleGroups

    def problems(self) -> Iterator[Problem]:
        """At most one problem of each kind."""
        spec = self._policy.resource
        if isinstance(spec, RequestAuthentication):
            yield from self._optional_token()
            return
        kinds = [self._other_spellings(), self._visitor_addresses()]
        if isinstance(spec, AuthorizationPolicy):
            kinds.append(self._unmatchable_rules())
            kinds += [chain(self._overridden_rules(), self._split_rules())] if spec.action is Action.ALLOW else []
        for problems in kinds:
            yield from islice(problems, 1)

    def _effects(self, proxy: KnownProxy) -> Sequence[Effect]:
        return self._coverage.effects(self._policy, proxy)

    def _optional_token(self) -> Iterator[Problem]:
        compiled = map(self._coverage.compile, self._proxies)
        effects = (effect for each in compiled for listed in each.effects.values() for effect in listed)
        if self._policy.resource.jwtRules and not any(effect.reads_token for effect in effects):
            message = "requests without a token pass: to refuse them, add an AuthorizationPolicy with requestPrincipals"
            yield TOKEN_NOT_REQUIRED.problem(("spec",), message)

    def _unmatchable_rules(self) -> Iterator[Problem]:
        """A policy for a namespace may have rules for workloads that will follow."""
        if not (selector_labels(self._policy.resource) or has_targets(self._policy)):
            return
        proxies = [proxy for proxy in self._proxies if self._effects(proxy)]
        for index, rule in enumerate(self._policy.resource.rules if proxies else ()):
            effects = [effect for proxy in proxies for effect in self._effects(proxy) if effect.index == index]
            if cause := self._unmatchable_cause(rule, effects, proxies):
                message = f"no request can match this rule, because {cause}"
                yield COVERS_NO_TRAFFIC.problem(("spec", "rules", index), message, missing=ANY_RESOURCE)

    def _unmatchable_cause(self, rule: Rule, effects: Sequence[Effect], proxies: Sequence[KnownProxy]) -> str:
        never_matches = all(effect.rule == NEVER_MATCHING_RULE for effect in effects)
        if never_matches and _needs_token(rule) and not any(map(self._verifies_tokens, proxies)):
            return f"{proxies[0]} verifies no tokens; add a RequestAuthentication"
        if all(effect.needs_identity for effect in effects) and all(map(self._has_anonymous_clients, proxies)):
            return f"the clients of {proxies[0]} have no identity without mutual TLS; select them by their address"
        return self._missing_port(effects)

    def _missing_port(self, effects: Sequence[Effect]) -> str:
        """Why a rule names only ports that its running workloads do not have; "" if it does not, or if that is unknown."""
        named = {port for effect in effects for port in effect.ports}
        if not (effects and all(effect.ports for effect in effects)) or not named.isdisjoint(PROXY_PORTS):
            return ""
        if not all(map(self._has_known_ports, self._proxies)):
            return ""
        served = {entrance.port for proxy in self._proxies for entrance in self._coverage.compile(proxy).entrances}
        if not named.isdisjoint((*served, *self._ports_of_stopped_services())):
            return ""
        return (
            f"{self._proxies[0]} serves port {first_names(map(str, sorted(served)))}, "
            f"not {first_names(map(str, sorted(named)))}; use the port at which the application listens"
        )

    def _has_known_ports(self, proxy: KnownProxy) -> bool:
        """A pod may listen at more ports than its Services have. But a policy that closes all of those is a mistake."""
        if proxy.is_gateway or proxy.evidence is not Evidence.RUNNING:
            return False
        if proxy.scope.app_ports:
            return True
        entrances = self._coverage.compile(proxy).entrances
        is_closed = bool(entrances) and all(entrance.port and not _admits_callers(entrance) for entrance in entrances)
        return self._policy.resource.action is Action.ALLOW and is_closed

    def _ports_of_stopped_services(self) -> Iterator[int]:
        """The labels of their workloads are unknown, so the policy may select them when they run again."""
        coverage, selector = self._coverage, selector_labels(self._policy.resource)
        is_for_mesh = self._policy.namespace == coverage.mesh.root_namespace
        for namespace in coverage.namespaces if is_for_mesh else [self._policy.namespace]:
            for proxy in coverage.sidecars(namespace):
                may_match = all(selector.get(name, value) == value for name, value in proxy.scope.labels)
                if may_match and proxy.evidence is Evidence.ASSUMED:
                    yield from (target.number for target in targets_of(coverage.mesh, proxy.scope))

    def _verifies_tokens(self, proxy: KnownProxy) -> bool:
        return any(isinstance(policy.resource, RequestAuthentication) for policy in self._coverage.selecting(proxy))

    def _has_anonymous_clients(self, proxy: KnownProxy) -> bool:
        return proxy.is_gateway and not any(each.identifies_callers for each in self._coverage.compile(proxy).entrances)

    def _other_spellings(self) -> Iterator[Problem]:
        """A sidecar gets the host that its caller has written, and a Service has several."""
        if not any(effect.operation.hosts for effect in self._effects(self._proxies[-1])):
            return
        for proxy in (proxy for proxy in self._proxies if not proxy.is_gateway):
            compiled = self._coverage.compile(proxy)
            effects = [
                effect for effect in self._effects(proxy) if effect.operation.hosts and not effect.is_unconditional
            ]
            for service in (service for service in compiled.services if ".svc." in service):
                name, namespace, _ = service.split(".", 2)
                hosts = (name, f"{name}.{namespace}", service, f"{name}.{namespace}.svc")
                pairs = list(product(compiled.entrances, effects))
                missed = [
                    host for host in hosts if not any(entrance.is_covered(effect, host) for entrance, effect in pairs)
                ]
                if 0 < len(missed) < len(hosts):
                    yield UNPROTECTED_WAY.problem(
                        ("spec",),
                        f"requests can bypass this policy: callers also reach {proxy} as {missed[0]}; "
                        "remove the hosts from its scope",
                    )

    def _visitor_addresses(self) -> Iterator[Problem]:
        if any(proxy.is_gateway for proxy in self._proxies):
            return
        for effect in self._effects(self._proxies[0]):
            for blocks in filter(self._are_visitors, effect.peer_addresses):
                proxy = next(filter(self._is_behind_gateway, self._proxies), None)
                if proxy is not None:
                    yield COVERS_NO_TRAFFIC.problem(
                        _path_of(effect),
                        f"{blocks[0]} matches no visitor, because {proxy} gets their requests from the address of a "
                        "gateway; check the address at the gateway, with remoteIpBlocks",
                    )

    def _are_visitors(self, blocks: Sequence[str]) -> bool:
        """Whether these are public addresses that no proxy has."""
        try:
            networks = [ip_network(block, strict=False) for block in blocks]
            if any(network.overlaps(internal) for network, internal in product(networks, _INTERNAL_NETWORKS)):
                return False
            known = (proxy.scope.address for proxy in self._coverage.gateways)
            addresses = {*known, *(scope.address for scope in self._coverage.config.proxies)} - {""}
            return not any(ip_address(address) in network for address, network in product(addresses, networks))
        except ValueError:
            return False

    def _is_behind_gateway(self, proxy: KnownProxy) -> bool:
        return not self._coverage.published_hosts.isdisjoint(self._coverage.compile(proxy).services)

    def _overridden_rules(self) -> Iterator[Problem]:
        """The rules of an ALLOW policy that admit only requests that other rules admit for everyone."""
        undecided = set(range(len(self._policy.resource.rules))) or {-1}
        overriding: dict[int, Effect] = {}
        for proxy, entrance in self._distinct_entrances():
            groups = self._open_rules.at(entrance)
            foreign = [group for group in groups if group.resources != {str(self._policy)}]
            own = _OpenRules([each for each in entrance.effects.get(str(self._policy), ()) if each.admits_everyone])
            for effect in entrance.effects.get(str(self._policy), ()):
                if effect.index not in undecided or not effect.rule.includes_port(entrance.port or UNDECLARED_PORT):
                    continue
                others = [group for group in foreign if self._may_override(group.effects[0], effect)]
                others += [own] if own.effects and not effect.admits_everyone else []
                if other := self._overriding_effect(effect, others, proxy, entrance):
                    overriding.setdefault(effect.index, other)
                else:
                    undecided.discard(effect.index)
            if not undecided:
                return
        for index in sorted(undecided & overriding.keys()):
            yield self._overridden_problem(index, overriding[index])

    def _split_rules(self) -> Iterator[Problem]:
        """A stray dash looks like a public path, so it is certain only if all declared ports become public."""
        for index, (first, second) in enumerate(pairwise(self._policy.resource.rules), 1):
            if first.from_ and not (first.to or first.when) and second.to and not (second.from_ or second.when):
                message = (
                    "this rule admits every caller, because the `from` before it is a rule of its own; if both are "
                    "meant as one rule, remove the dash before `to`"
                )
                level = None if all(self._opens_all_ports(index, proxy) for proxy in self._proxies) else Level.INFO
                yield OPEN_TO_EVERYONE.problem(("spec", "rules", index), message, level=level)

    def _opens_all_ports(self, index: int, proxy: KnownProxy) -> bool:
        effects = [effect for effect in self._effects(proxy) if effect.index == index]
        entrances = self._coverage.compile(proxy).distinct_entrances
        requests = (sample_request(ANY_LABEL, each.port, f"/{ANY_LABEL}", method=_ANY_METHOD) for each in entrances)
        has_exceptions = any(
            effect.operation.not_paths or effect.operation.not_methods or effect.operation.not_hosts
            for effect in effects
        )
        is_open = all(any(effect.matches_operation(request) for effect in effects) for request in requests)
        return bool(entrances) and is_open and not has_exceptions

    def _distinct_entrances(self) -> Iterator[tuple[KnownProxy, Entrance]]:
        seen: set[Hashable] = set()
        for proxy in self._proxies:
            compiled = self._coverage.compile(proxy)
            for entrance in filter(None, (*compiled.distinct_entrances, compiled.other_ports)):
                if id(entrance) not in seen:
                    seen.add(id(entrance))
                    yield proxy, entrance

    def _overriding_effect(
        self, effect: Effect, others: Sequence[_OpenRules], proxy: KnownProxy, entrance: Entrance
    ) -> Effect | None:
        """One of the rules that together admit all requests of a rule, whoever sends them."""
        if not others:
            return None
        is_own = all(group.resources == {effect.resource} for group in others)
        entrances = self._coverage.compile(proxy).entrances
        served = (each.sample_host for each in entrances) if proxy.is_gateway and is_own else [ANY_LABEL]
        overriding = None
        for number, request in enumerate(_requests(effect, others, served, entrance)):
            if effect.index < 0 or effect.matches_operation(request):
                found = filter(None, (group.first_matching(request, effect) for group in others))
                overriding = min(found, key=self._open_rules.position, default=None)
                if overriding is None or number >= MAX_SAMPLES:
                    return None
        return overriding

    def _may_override(self, other: Effect, effect: Effect) -> bool:
        """A public path is no restriction, and a public workload is an exception from a wider policy."""
        if effect.admits_everyone and (effect.has_all_requests or not other.has_all_requests):
            return False
        exception, root = self._coverage.policy_named(other.resource), self._coverage.mesh.root_namespace
        if exception is None or self._policy.namespace == root != exception.namespace:
            return False
        if has_targets(exception):
            return has_targets(self._policy)
        own_labels, labels = (set(selector_labels(each.resource).items()) for each in (self._policy, exception))
        return not own_labels < labels

    def _overridden_problem(self, index: int, other: Effect) -> Problem:
        subject = "this rule" if index >= 0 else "this policy"
        path = ("spec", "rules", index) if index >= 0 else ("spec",)
        if other.resource == str(self._policy):
            cause = f"rule {other.index} admits the same requests for everyone"
            fix = "if both are meant as one rule, remove the dash between them"
        else:
            cause = f"rule {other.index} of {other.resource} admits the same requests for everyone"
            fix = "restrict or remove that rule, or use the action DENY here"
        return OPEN_TO_EVERYONE.problem(path, f"{subject} refuses nothing, because {cause}; {fix}")


class _OpenRules:
    """ALLOW rules for all callers, with an index of their operations, and examples of the values that they exclude."""

    def __init__(self, effects: Sequence[Effect]) -> None:
        self.effects = effects
        self.resources = {effect.resource for effect in effects}
        operations = [effect.operation for effect in effects]
        self.hosts = _texts((match for each in operations for match in each.not_hosts), ANY_LABEL)
        self.methods = _texts((match for each in operations for match in each.not_methods), _ANY_METHOD)
        self.paths = _texts((match for each in operations for match in each.not_paths), f"/{ANY_LABEL}")
        self._candidates = find_candidates([effect.operation_keys for effect in effects])

    def first_matching(self, request: Exchange, checked: Effect) -> Effect | None:
        """The first that admits a request. The public rules of one policy do not override each other."""
        ignored = checked.resource if checked.admits_everyone else None
        candidates = (self.effects[position] for position in self._candidates(request))
        return next((each for each in candidates if each.resource != ignored and each.matches_operation(request)), None)


class OpenRuleGroups:
    """The ALLOW rules for all callers, indexed once for all policies. Those of a group may override the same rules."""

    def __init__(self, coverage: Coverage) -> None:
        self._coverage = coverage
        self._groups: dict[Entrance, list[_OpenRules]] = {}
        self._positions: dict[Effect, int] = {}

    def at(self, entrance: Entrance) -> Sequence[_OpenRules]:
        """The groups of an entrance."""
        if entrance not in self._groups:
            self._positions.update((effect, position) for position, effect in enumerate(entrance.open_effects))
            groups = grouped((self._reach(effect), effect) for effect in entrance.open_effects)
            self._groups[entrance] = [*map(_OpenRules, groups.values())]
        return self._groups[entrance]

    def position(self, effect: Effect) -> int:
        """Its place among the rules of its entrance."""
        return self._positions[effect]

    def _reach(self, effect: Effect) -> Hashable:
        """All that ``RuleCheck._may_override`` reads of the other rule."""
        policy = self._coverage.policy_named(effect.resource)
        if policy is None:
            return None
        labels = frozenset(selector_labels(policy.resource).items())
        return effect.has_all_requests, policy.namespace, has_targets(policy), labels


def _admits_callers(entrance: Entrance) -> bool:
    """Whether an ALLOW rule can match at its port."""
    rules = (effect for listed in entrance.effects.values() for effect in listed if effect.index >= 0)
    return any(
        effect.matching is Matching.ALLOW and (not effect.ports or entrance.port in effect.ports) for effect in rules
    )


def _needs_token(rule: Rule) -> bool:
    in_sources = any(each.source and each.source.requestPrincipals for each in rule.from_)
    return in_sources or any(each.key.startswith("request.auth.") and each.values for each in rule.when)


def _requests(
    effect: Effect, others: Sequence[_OpenRules], served: Iterable[str], entrance: Entrance
) -> Iterator[Exchange]:
    """A request for each combination of the values that the rules distinguish. Unnamed values come first."""
    own, port = effect.operation, entrance.port or UNDECLARED_PORT
    if entrance.protocol != HTTP:
        yield sample_request("", port, "", method="", is_tls=entrance.is_tls)
        return
    hosts = [_texts(own.hosts, ANY_LABEL) or served, *(group.hosts for group in others)]
    methods = [_texts(own.methods, _ANY_METHOD) or [_ANY_METHOD], *(group.methods for group in others)]
    paths = [_texts(own.paths, f"/{ANY_LABEL}") or [f"/{ANY_LABEL}"], *(group.paths for group in others)]
    # ``product`` would copy the values of all policies, although the first request usually decides.
    for host in chain(*hosts):
        for method in chain(*methods):
            for path in chain(*paths):
                yield sample_request(host, port, path, method=method, is_tls=entrance.is_tls)


def _texts(matches: Iterable[StringMatch], any_text: str) -> list[str]:
    """The examples, and a longer text for each prefix."""
    texts = []
    for match in matches:
        examples = match_examples(match, any_text)
        texts += [*examples, *(example + any_text.lstrip("/") for example in examples)]
    return [*dict.fromkeys(texts)]


def _path_of(effect: Effect) -> Path:
    return ("spec", "rules", effect.index) if effect.matching is not Matching.SCOPE and effect.index >= 0 else ("spec",)
