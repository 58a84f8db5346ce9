"""Reports the patches of EnvoyFilters that the compiler applies at none of their proxies, or that enable no limit. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from meshd.analysis.analyzers.meshd.idle_limits import NEVER_ENABLED, idle_reason
from meshd.analysis.analyzers.meshd.protections import PATCH_WITHOUT_EFFECT
from meshd.analysis.analyzers.typos import Names
from meshd.analysis.protections.coverage import Coverage, Evidence, KnownProxy, is_default_gateway
from meshd.analysis.protections.selectors import has_copy, move_hint, other_namespace
from meshd.config.compiler.patches import PatchUsage, envoy_filters_for, patches_for
from meshd.config.compiler.snapshot import patch_usage
from meshd.config.kinds.problems import ANY_RESOURCE, ANY_ROUTE, MissingTarget, Problem
from meshd.config.model.patches.effects import AddedCluster, AddedLog, Insertion, RouteSetting, RouteValue
from meshd.config.model.patches.translation import EnvoyFilter, TranslatedPatch
from meshd.config.model.replacement import selects_labels
from meshd.config.model.unsupported.parts import Chains, Routes
from meshd.errors import ConfigError
from meshd.protocol.snapshot.filters import LocalRateLimit
from meshd.protocol.snapshot.matches import Direction
from meshd.text import first_names

MAX_COMPILED: Final = 30
"""A patch that has more different proxies is not reported, because compiling them would delay the analysis."""

_Side = tuple[KnownProxy, Direction]


class _PartNames(NamedTuple):
    hosts: Names
    routes: Names


def patch_problems(coverage: Coverage) -> Iterator[tuple[str, Problem]]:
    """The problems with their resources."""
    translated = [each for each in coverage.mesh.envoy_filters if each.translated]
    if not translated:
        return
    check = _PatchCheck(coverage)
    for envoy_filter in translated:
        # The proxies report a configuration that they cannot compile.
        with suppress(ConfigError):
            yield from ((envoy_filter.resource, problem) for problem in check.problems(envoy_filter))


def _changes_parts(patch: TranslatedPatch) -> bool:
    return any(not isinstance(effect, AddedCluster | AddedLog) for effect in patch.effects)


class _PatchCheck:
    """Compiles each side of a proxy at most once."""

    def __init__(self, coverage: Coverage) -> None:
        self._coverage = coverage
        self._usages: dict[_Side, PatchUsage] = {}
        self._part_names: dict[tuple[_Side, ...], _PartNames] = {}
        self._selected: dict[str, list[KnownProxy]] = {}
        sidecars = (proxy for namespace in coverage.namespaces for proxy in coverage.sidecars(namespace))
        self._proxies = (*coverage.gateways, *sidecars)
        for proxy in self._proxies:
            for envoy_filter in envoy_filters_for(coverage.view(proxy)):
                self._selected.setdefault(envoy_filter.resource, []).append(proxy)

    def problems(self, envoy_filter: EnvoyFilter) -> Iterator[Problem]:
        proxies = self._selected.get(envoy_filter.resource)
        if not proxies:
            yield from self._wrong_namespace(envoy_filter)
            return
        has_selector = all(each.labels or each.gateway for each in envoy_filter.workloads)
        for patch in filter(_changes_parts, envoy_filter.patches):
            sides = [(proxy, side) for proxy in proxies for side in _sides_of(proxy) if side in patch.patch.directions]
            if sides:
                yield from self._problems_at(patch, sides, has_selector=has_selector)
            elif has_selector:
                yield _wrong_context(patch, proxies[0])

    def _wrong_namespace(self, envoy_filter: EnvoyFilter) -> Iterator[Problem]:
        """Other analyzers report labels that no workload has."""
        for workloads in (each for each in envoy_filter.workloads[:1] if each.labels):
            known = (
                each for each in self._proxies if each.evidence is not Evidence.ASSUMED or is_default_gateway(each)
            )
            known = (
                each for each in known if not has_copy(self._coverage, envoy_filter.resource, each.scope.namespace)
            )
            for proxy in islice(
                (each for each in known if selects_labels(workloads.labels, dict(each.scope.labels))), 1
            ):
                namespace = proxy.scope.namespace
                location, missing = other_namespace(proxy)
                yield PATCH_WITHOUT_EFFECT.problem(
                    ("spec", "workloadSelector"),
                    f"its patches change nothing: they apply only in namespace {workloads.namespace}, but {proxy} "
                    f"{location}; {move_hint(self._coverage, envoy_filter.resource, namespace)}",
                    missing=missing,
                )

    def _problems_at(self, patch: TranslatedPatch, sides: Sequence[_Side], *, has_selector: bool) -> Iterator[Problem]:
        requirement = _requirement_of(patch)
        if _has_no_condition(patch) and not requirement:
            return
        distinct = list(islice(self._distinct(sides), MAX_COMPILED + 1))
        if len(distinct) > MAX_COMPILED or (
            not requirement and any(patch in self._usage(each).applied for each in distinct)
        ):
            return
        usages, proxy = [self._usage(side) for side in distinct], distinct[0][0]
        if any(patch in usage.applied for usage in usages):
            if not self._has_faulty_settings(distinct):
                yield from _idle_limit(patch, requirement, proxy, usages)
        # A gateway without listeners leaves nothing open.
        elif any(usage.has_listeners for usage in usages):
            is_described = has_selector and patch.patch.directions == {Direction.INBOUND}
            yield _unmatched(patch, proxy, usages, self._names(tuple(distinct)), None if is_described else ANY_ROUTE)

    def _has_faulty_settings(self, sides: Sequence[_Side]) -> bool:
        """Whether another finding explains why a limit is not enabled."""
        applied = {patch for side in sides for patch in self._usage(side).applied}
        for proxy, direction in sides:
            for patch in patches_for(self._coverage.view(proxy), direction):
                is_for_routes = any(isinstance(effect, RouteSetting | RouteValue) for effect in patch.effects)
                if idle_reason(patch) or (is_for_routes and patch not in applied):
                    return True
        return False

    def _names(self, sides: tuple[_Side, ...]) -> _PartNames:
        if sides not in self._part_names:
            usages = [self._usage(side) for side in sides]
            hosts = Names(name for usage in usages for name in usage.virtual_hosts)
            self._part_names[sides] = _PartNames(hosts, Names(name for usage in usages for name in usage.routes))
        return self._part_names[sides]

    def _distinct(self, sides: Sequence[_Side]) -> Iterator[_Side]:
        """Many sidecars have the same outbound side."""
        seen: set[Hashable] = set()
        for proxy, direction in sides:
            view = self._coverage.view(proxy)
            key = (view.shared_view, envoy_filters_for(view)) if direction is Direction.OUTBOUND else proxy
            if key not in seen:
                seen.add(key)
                yield proxy, direction

    def _usage(self, side: _Side) -> PatchUsage:
        if side not in self._usages:
            proxy, direction = side
            self._usages[side] = patch_usage(self._coverage.view(proxy), direction)
        return self._usages[side]


def _sides_of(proxy: KnownProxy) -> tuple[Direction, ...]:
    return (Direction.GATEWAY,) if proxy.is_gateway else (Direction.INBOUND, Direction.OUTBOUND)


def _has_no_condition(patch: TranslatedPatch) -> bool:
    traffic = patch.patch.traffic
    return isinstance(traffic, Chains) and traffic == Chains(http=traffic.http, tcp=traffic.tcp)


def _wrong_context(patch: TranslatedPatch, proxy: KnownProxy) -> Problem:
    fix = "GATEWAY" if proxy.is_gateway else "SIDECAR_INBOUND or SIDECAR_OUTBOUND"
    return _without_effect(patch, f"its context is not that of {proxy}; use the context {fix}")


def _requirement_of(patch: TranslatedPatch) -> str:
    """It is "" unless the patch inserts a limit."""
    translators = (effect.translator for effect in patch.effects if isinstance(effect, Insertion))
    return next((translator.requirement for translator in translators if translator), "")


def _idle_limit(
    patch: TranslatedPatch, requirement: str, proxy: KnownProxy, usages: Sequence[PatchUsage]
) -> Iterator[Problem]:
    variants = [usage.filters[patch.patch] for usage in usages if patch.patch in usage.filters]
    specs = [spec for listed in variants for spec in listed]
    message = ""
    if variants and not specs:
        message = f"this limit refuses no request: neither it nor a route of {proxy} has {requirement}"
    elif keys := _keys_without_action([spec for spec in specs if isinstance(spec, LocalRateLimit)]):
        message = (
            f"a descriptor of this limit matches no request: no action in rate_limits has the key {first_names(keys)}"
        )
    if message:
        yield NEVER_ENABLED.problem((*patch.patch.path, "patch", "value"), message, missing=ANY_RESOURCE)


def _keys_without_action(limits: Sequence[LocalRateLimit]) -> list[str]:
    produced = {action.key for limit in limits for actions in limit.actions for action in actions}
    expected = {key for limit in limits for bucket in limit.buckets for key, _ in bucket.entries}
    return sorted(expected - produced)


def _unmatched(
    patch: TranslatedPatch,
    proxy: KnownProxy,
    usages: Sequence[PatchUsage],
    names: _PartNames,
    missing: MissingTarget | None,
) -> Problem:
    if any(patch in usage.matched for usage in usages):
        cause = f"{proxy} does not have the filter that it configures; insert it with a patch for HTTP_FILTER"
        return _without_effect(patch, cause, ANY_RESOURCE)
    traffic = patch.patch.traffic
    if isinstance(traffic, Routes) and traffic.virtual_host and traffic.virtual_host not in names.hosts:
        fix = _host_correction(traffic.virtual_host, names.hosts, proxy)
        cause = f"{proxy} has no virtual host named {traffic.virtual_host}; {fix or _listed(names.hosts)}"
        return _without_effect(patch, cause, None if fix else missing)
    if isinstance(traffic, Routes) and traffic.name and traffic.name not in names.routes:
        meant = names.routes.misspelt_as(traffic.name)
        fix = f"did you mean {meant}?" if meant else _listed(names.routes)
        return _without_effect(patch, f"{proxy} has no route named {traffic.name}; {fix}", None if meant else missing)
    part = patch.patch.apply_to.lower().replace("_", " ").replace("http", "HTTP")
    cause = f"its match selects no {part} of {proxy}; `meshd describe` shows the hosts and ports"
    return _without_effect(patch, cause, missing)


def _host_correction(name: str, known: Names, proxy: KnownProxy) -> str:
    """It is "" if a further route could have a virtual host with this name."""
    if name.startswith("*:"):
        return "a name is no pattern, so remove it to select all hosts"
    if proxy.is_gateway and ":" not in name:
        return f"add its port, as in {name}:443"
    meant = known.misspelt_as(name)
    return meant and f"did you mean {meant}?"


def _listed(names: Names) -> str:
    return f"it has {first_names(names) or 'no names'}"


def _without_effect(patch: TranslatedPatch, cause: str, missing: MissingTarget | None = None) -> Problem:
    return PATCH_WITHOUT_EFFECT.problem(patch.patch.path, f"this patch changes nothing: {cause}", missing=missing)
