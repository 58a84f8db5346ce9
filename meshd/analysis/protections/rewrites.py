"""Finds rewrites that lead around a protection, or that end its exemption. Pure.

A proxy tests all paths that a request has inside this proxy. It does not know the rewrites of another proxy, or that
another request ends at the same page. So this module sends sample requests through the compiled filters and routes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import chain, islice, product
from typing import Any, Final, NamedTuple

import attrs

from meshd.analysis.analyzers.meshd.protections import REWRITE_BYPASSES, REWRITE_ENDS_EXEMPTION
from meshd.analysis.explain.routing import FILTER_CONTEXT, main_destination
from meshd.analysis.protections.coverage import Coverage, Evidence, KnownProxy
from meshd.analysis.protections.effects import ANY_LABEL, Effect, Matching, sample_request
from meshd.analysis.protections.entrances import HTTP, Entrance
from meshd.analysis.protections.examples import ANY_TEXT, match_examples, regex_examples
from meshd.config.extensions.header_policy import HeaderPolicy
from meshd.config.kinds.fields import grouped
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Problem
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.errors import MeshdError
from meshd.policy.authz.aliases import remember_url
from meshd.policy.chain import build_filters
from meshd.protocol.snapshot.filters import FilterSpec, HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.matches import RouteMatch, Step
from meshd.protocol.snapshot.matching import compile_any
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.route import Forward, Rewrite, Route
from meshd.protocol.snapshot.spellings import canonical_path
from meshd.proxy.http.router import CompiledVirtualHost, RouteEntry
from meshd.request.exchange import Exchange

MAX_SAMPLES: Final = 400
"""The requests that are tried for one protection at one host, so that a large configuration does not delay the analysis."""


class _Sample(NamedTuple):
    path: str
    match: RouteMatch = RouteMatch()
    """The request has the method and the headers of this match."""


@attrs.define
class _Trace:
    """What has happened to one request."""

    paths: list[str]
    host: str
    service: str = ""
    rewritten_by: str = ""
    arrivals: dict[str, str] = attrs.field(factory=dict)
    """The resources of the proxies that it has passed, each with the path that its proxy received."""
    covered_by: set[Effect] = attrs.field(factory=set)

    def is_covered_by(self, resource: str) -> bool:
        return any(effect.resource == resource for effect in self.covered_by)

    @property
    def page(self) -> tuple[str, bytes]:
        return self.service, canonical_path(self.paths[-1].encode())

    def note_url(self, exchange: Exchange, resource: str) -> None:
        self.host = exchange.request.authority.decode(errors="replace")
        path = exchange.request.path.decode(errors="replace")
        if path != self.paths[-1]:
            self.paths.append(path)
            self.rewritten_by = resource

    def __str__(self) -> str:
        return f"{self.rewritten_by} rewrites {self.paths[0]} to {self.paths[-1]}"


@attrs.frozen(eq=False)
class _Hop:
    """An entrance with the effects that may apply there."""

    entrance: Entrance
    effects: Sequence[Effect]
    _filters: dict[int, Any] = attrs.field(factory=dict)

    @cached_property
    def _router(self) -> CompiledVirtualHost | None:
        return None if self.entrance.virtual_host is None else CompiledVirtualHost(self.entrance.virtual_host)

    @cached_property
    def _header_rules(self) -> list[HeaderRule]:
        policies = (spec for spec in self.entrance.filters if isinstance(spec, HeaderPolicies))
        return [rule for spec in policies for rule in spec.rules if rule.prefix or rule.regex or rule.host]

    @cached_property
    def templates(self) -> list[_Sample]:
        """Requests that it may rewrite. ``ANY_TEXT`` stands for the rest of the path."""
        rules = [(match, rule.regex) for rule in self._header_rules for match in rule.matches or (RouteMatch(),)]
        for route in self.entrance.virtual_host.routes if self.entrance.virtual_host else ():
            if isinstance(route.action, Forward) and (route.action.rewrite != Rewrite() or _locations(route)):
                rules.append((route.match, route.action.rewrite.regex))
        samples = []
        for match, regex in rules:
            paths = [*(match_examples(match.path, ANY_TEXT) if match.path else ["/"])]
            paths += regex_examples(regex[0]) if regex else ()
            # Of several wildcards, a leading one stays empty.
            paths = [path.removeprefix(ANY_TEXT) if path.count(ANY_TEXT) > 1 else path for path in paths]
            conditions = RouteMatch(method=match.method, headers=match.headers)
            samples += [_Sample(path if ANY_TEXT in path else path + ANY_TEXT, conditions) for path in paths]
        return samples

    def forward(self, trace: _Trace, match: RouteMatch) -> str | None:
        """Pass a request on, in the proxy's order. Returns the cluster of its route; None if the proxy responds."""
        exchange = sample_request(trace.host, self.entrance.port, trace.paths[-1], is_tls=self.entrance.is_tls)
        _meet_conditions(exchange, match)
        for effect in self.effects:
            trace.arrivals.setdefault(effect.resource, trace.paths[-1])
        for spec in self.entrance.filters if self._header_rules else ():
            if isinstance(spec, HeaderPolicies) and not self._run_filter(spec, exchange, trace):
                return None
        exchange.reroute = False
        entry = self._router.select(exchange.request) if self._router else None
        exchange.route = entry.route if isinstance(entry, RouteEntry) else None
        trace.covered_by.update(effect for effect in self.effects if effect.matches_url(exchange))
        if entry is None:
            return ""
        if not isinstance(entry, RouteEntry) or entry.forward is None:
            return None
        for location in _locations(entry.route):
            remember_url(exchange)
            if not self._run_filter(location, exchange, trace):
                return None
            repeated = (effect for effect in self.effects if effect.matching is Matching.SCOPE)
            trace.covered_by.update(effect for effect in repeated if effect.matches_url(exchange))
        target, _ = main_destination(entry, entry.forward)
        target.edit_request(exchange, exchange.request)
        trace.note_url(exchange, entry.route.origin.resource)
        return target.cluster

    def _run_filter(self, spec: FilterSpec, exchange: Exchange, trace: _Trace) -> bool:
        def record(step: Step) -> None:
            trace.note_url(exchange, step.resource)

        if id(spec) not in self._filters:
            self._filters[id(spec)] = build_filters((spec,), FILTER_CONTEXT)[-1].item
        reply = self._filters[id(spec)].explain(exchange, record)
        trace.note_url(exchange, getattr(spec, "resource", ""))
        return reply is None


def _locations(route: Route) -> list[NginxLocation]:
    return [spec for spec in route.filters if isinstance(spec, NginxLocation) and spec.rewrite]


def _meet_conditions(exchange: Exchange, match: RouteMatch) -> None:
    for method in match_examples(match.method, "GET")[:1] if match.method else ():
        exchange.request.method = method.encode()
    for header in match.headers:
        for value in () if header.invert else match_examples(header.match, "x")[:1]:
            exchange.request.headers.set(header.name.encode(), value.encode())


@attrs.frozen(eq=False)
class _Site:
    """One host of a gateway with the sidecars behind it, or a sidecar that is called directly."""

    host: str
    first: _Hop
    sidecars: Mapping[str, _Hop]
    """By cluster."""

    @cached_property
    def templates(self) -> list[_Sample]:
        own = self.first.templates
        later = [template for hop in self.sidecars.values() for template in hop.templates]
        both = (
            _Sample(outer.path.replace(ANY_TEXT, inner.path, 1).replace("//", "/"), outer.match)
            for outer, inner in product(own, later)
        )
        return [*dict.fromkeys(islice(chain(own, later, both), MAX_SAMPLES))]

    def follow(self, sample: _Sample) -> _Trace | None:
        """None if no service gets the request."""
        trace = _Trace([sample.path], self.host)
        cluster = self.first.forward(trace, sample.match)
        if cluster is None or (
            cluster in self.sidecars and self.sidecars[cluster].forward(trace, sample.match) is None
        ):
            return None
        trace.service = cluster.rpartition("|")[2]
        return trace

    def traces(self, effects: Iterable[Effect]) -> list[_Trace]:
        """The requests for the paths that some effects name, and those that may end at the same pages."""
        matches = [match for effect in effects for match in (*effect.protected.paths, *effect.protected.not_paths)]
        named = [path for match in matches for path in match_examples(match, "")[:1] if path.startswith("/")]
        direct = [*filter(None, (self.follow(_Sample(path)) for path in named))]
        paths = dict.fromkeys([*named, *(path for trace in direct for path in trace.paths)])
        samples = dict.fromkeys(islice(chain(map(_Sample, paths), self._variants(paths)), MAX_SAMPLES))
        pages = {canonical_path(path.encode()) for path in paths}
        traces = filter(None, map(self.follow, samples))
        return [trace for trace in traces if any(canonical_path(path.encode()) in pages for path in trace.paths)]

    def _variants(self, paths: Iterable[str]) -> Iterator[_Sample]:
        for path, template in product(paths, self.templates):
            segments = path.split("/")[1:]
            for start, slash in product(range(len(segments) + 1), ("", "/")):
                candidate = template.path.replace(ANY_TEXT, slash + "/".join(segments[start:]), 1).replace(ANY_TEXT, "")
                if candidate.startswith("/") and "//" not in candidate:
                    yield _Sample(candidate, template.match)


def rewrite_problems(coverage: Coverage) -> Iterator[tuple[str, Problem]]:
    """The problems with their resources, at most one of each code for a resource."""
    reported = set()
    for site in _sites(coverage):
        hops = (site.first, *site.sidecars.values())
        by_resource = grouped((effect.resource, effect) for hop in hops for effect in hop.effects if _reads_url(effect))
        for resource, effects in by_resource.items() if by_resource and site.templates else ():
            # Validation reports invalid expressions and paths.
            with suppress(MeshdError):
                for problem in chain(_host_problems(site, effects), _path_problems(coverage, site, resource, effects)):
                    if (resource, problem.code) not in reported:
                        reported.add((resource, problem.code))
                        yield resource, problem


def _reads_url(effect: Effect) -> bool:
    return bool(effect.protected.paths or effect.protected.not_paths or effect.protected.not_hosts)


def _host_problems(site: _Site, effects: Sequence[Effect]) -> Iterator[Problem]:
    entrance = site.first.entrance
    for effect in effects:
        if effect.protected.not_hosts and effect in site.first.effects and not entrance.is_covered(effect, site.host):
            for trace in filter(None, (site.follow(_Sample("/")), *site.traces([effect]))):
                if trace.host != site.host and trace.is_covered_by(effect.resource):
                    message = f"{site.host} is rewritten to {trace.host}, which is not in notHosts, so it is not exempt"
                    yield REWRITE_ENDS_EXEMPTION.problem(("spec",), message)


def _path_problems(coverage: Coverage, site: _Site, resource: str, effects: Sequence[Effect]) -> Iterator[Problem]:
    port = site.first.entrance.port
    effects = [effect for effect in effects if _is_for_host(effect, site.host, port)]
    traces = [trace for trace in site.traces(effects) if resource in trace.arrivals]
    protected = _protected_pages(traces, effects)
    for trace in traces:
        other, received = protected.get(trace.page), trace.arrivals[resource]
        similar = (effect for effect in trace.covered_by if coverage.can_replace(effect.resource, resource))
        is_replaced = any(effect.includes_callers(meant) for effect, meant in product(similar, effects))
        is_open = not (trace.is_covered_by(resource) or is_replaced)
        if is_open and other is not None and (trace.rewritten_by or other.rewritten_by):
            url = site.host.replace(ANY_LABEL, "*") + trace.paths[0]
            rewrite = trace if trace.rewritten_by else other
            message = f"{rewrite}, so {url} reaches the protected page: also protect {received}"
            yield REWRITE_BYPASSES.problem(("spec",), message)
        is_exempt = _exempts(effects, received) and not _names(effects, received)
        if is_exempt and trace.rewritten_by and trace.is_covered_by(resource):
            message = f"{trace}, which is not in notPaths, so the request is not exempt"
            yield REWRITE_ENDS_EXEMPTION.problem(("spec",), message)


def _is_for_host(effect: Effect, host: str, port: int) -> bool:
    return any(effect.matches_destination(sample_request(host, number)) for number in effect.ports or [port])


def _names(effects: Iterable[Effect], path: str) -> bool:
    request = sample_request("", 0, path)
    return any(effect.matches_path(request) for effect in effects)


def _exempts(effects: Iterable[Effect], path: str) -> bool:
    matches = [match for effect in effects for match in effect.protected.not_paths]
    return bool(matches and compile_any(matches)(path.encode()))


def _protected_pages(traces: Iterable[_Trace], effects: Sequence[Effect]) -> dict[tuple[str, bytes], _Trace]:
    """The services and pages that the author has meant to protect, each with a request that shows this."""
    named = [trace for trace in traces if any(_names(effects, path) for path in trace.paths)]
    # With a rule that strips /v1, the value /v1/admin means the page /admin, and not that of /v1/v1/admin.
    sources = {canonical_path(trace.paths[0].encode()) for trace in named if len(trace.paths[-1]) < len(trace.paths[0])}
    pages = {}
    for trace in named:
        _, page = trace.page
        text = page.decode(errors="replace")
        if page not in sources and not any(_exempts(effects, path) for path in (trace.paths[-1], text, f"{text}/")):
            pages[trace.page] = trace
    return pages


def _sites(coverage: Coverage) -> Iterator[_Site]:
    policies = [
        policy
        for policy in coverage.mesh.extensions
        if isinstance(policy.resource, HeaderPolicy) and any(rule.rewrite for rule in policy.resource.rules)
    ]
    routes = (routes for routes in coverage.mesh.virtual_services if routes.resource.gateways)
    if policies or any(map(_may_rewrite, routes)):
        for gateway in coverage.gateways:
            yield from _gateway_sites(coverage, gateway)
    sidecars = (proxy for policy in policies for proxy in coverage.selected(policy) if not proxy.is_gateway)
    for compiled in dict.fromkeys(map(coverage.compile, sidecars)):
        for entrance in compiled.entrances:
            yield _Site(next(iter(compiled.services), ANY_LABEL), _sidecar_hop(entrance), {})


def _may_rewrite(routes: NamedResource[VirtualService]) -> bool:
    locations = filter(None, (additions.location for additions in routes.http_additions))
    return any(rule.rewrite for rule in routes.resource.http) or any(location.rewrite for location in locations)


def _gateway_sites(coverage: Coverage, gateway: KnownProxy) -> Iterator[_Site]:
    compiled = coverage.compile(gateway)
    effects = [effect for listed in compiled.effects.values() for effect in listed if _protects(effect)]
    general = [effect for effect in effects if not effect.hosts]
    specific = grouped(
        (place, effect) for effect in effects if effect.hosts for place in compiled.covered_at_gateway(effect)
    )
    places = [(entrance, entrance.sample_host) for entrance in compiled.entrances]
    for entrance, host in dict.fromkeys([*places, *specific]):
        if entrance.protocol != HTTP:
            continue
        own = [effect for effect in general if effect in entrance.effects.get(effect.resource, ())]
        first = _Hop(entrance, [*own, *specific.get((entrance, host), ())])
        sidecars = {cluster: hop for cluster in entrance.clusters for hop in _sidecar_of(coverage, cluster)[:1]}
        yield _Site(host, first, sidecars)


def _protects(effect: Effect) -> bool:
    return effect.matching is not Matching.ALLOW or bool(effect.operation.not_paths)


def _sidecar_hop(entrance: Entrance) -> _Hop:
    effects = (effect for listed in entrance.effects.values() for effect in listed if _protects(effect))
    return _Hop(entrance, [effect for effect in effects if effect.rule.includes_port(entrance.port)])


def _sidecar_of(coverage: Coverage, cluster: str) -> list[_Hop]:
    parts = parse_cluster_name(cluster)
    if parts is None or not parts.port.isdecimal():
        return []
    services = coverage.mesh.by_host.get(parts.host, ())
    proxies = [proxy for service in services for proxy in coverage.sidecars_of(service)]
    if not proxies and ".svc." in parts.host:
        # A sidecar that registers itself needs no Service, and has the service's name as its label ``app``.
        name, namespace = parts.host.split(".")[:2]
        proxies.append(KnownProxy(ProxyAttributes(namespace=namespace, labels=[("app", name)]), Evidence.ASSUMED))
    proxy = max(proxies, key=lambda proxy: len(coverage.selecting(proxy)), default=None)
    if proxy is None or not coverage.selecting(proxy):
        return []
    compiled = coverage.compile(proxy)
    ports = {0, compiled.target_ports.get(int(parts.port))}
    return [_sidecar_hop(entrance) for entrance in compiled.entrances if entrance.port in ports]
