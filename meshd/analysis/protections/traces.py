"""Sends sample requests through the compiled filters and routes of a gateway and a sidecar. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain, islice, product
from typing import Any, Final, NamedTuple

import attrs

from meshd.analysis.explain.routing import main_destination
from meshd.analysis.explain.walk import new_context
from meshd.analysis.protections.effects import Effect, Matching, sample_request
from meshd.analysis.protections.entrances import Entrance
from meshd.analysis.protections.examples import ANY_TEXT, match_examples, regex_examples
from meshd.policy.authz.aliases import remember_url
from meshd.policy.chain import build_filters
from meshd.protocol.snapshot.filters import FilterSpec, HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.matches import RouteMatch, Step
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.route import Forward, Rewrite, Route
from meshd.protocol.snapshot.spellings import canonical_path
from meshd.proxy.http.router import CompiledVirtualHost, RouteEntry
from meshd.request.exchange import Exchange

MAX_SAMPLES: Final = 400
"""The requests that are tried for one protection at one host, so that a large configuration does not delay the analysis."""


class Page(NamedTuple):
    """What a request gets in the end."""

    service: str
    path: bytes
    """In its canonical spelling."""


class Sample(NamedTuple):
    """A request that a client could send."""

    path: str
    match: RouteMatch = RouteMatch()
    """The request has the method and the headers of this match."""


@attrs.define
class Trace:
    """What has happened to one request."""

    paths: list[str]
    """The client's path, and the result of each rewrite."""
    host: str
    service: str = ""
    rewritten_by: str = ""
    arrivals: dict[str, str] = attrs.field(factory=dict)
    """The resources of the proxies that it has passed, each with the path that its proxy received."""
    covered_by: set[Effect] = attrs.field(factory=set)

    def is_covered_by(self, resource: str) -> bool:
        """Whether a protection has judged the request."""
        return any(effect.resource == resource for effect in self.covered_by)

    @property
    def page(self) -> Page:
        """Where the request has ended."""
        return Page(self.service, canonical_path(self.paths[-1].encode()))

    def note_url(self, exchange: Exchange, resource: str) -> None:
        """Record the host and the path after a resource has had the request."""
        self.host = exchange.request.authority.decode(errors="replace")
        path = exchange.request.path.decode(errors="replace")
        if path != self.paths[-1]:
            self.paths.append(path)
            self.rewritten_by = resource

    def __str__(self) -> str:
        return f"{self.rewritten_by} rewrites {self.paths[0]} to {self.paths[-1]}"


@attrs.frozen(eq=False)
class Hop:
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
    def templates(self) -> list[Sample]:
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
            samples += [Sample(path if ANY_TEXT in path else path + ANY_TEXT, conditions) for path in paths]
        return samples

    def forward(self, trace: Trace, match: RouteMatch) -> str | None:
        """Pass a request on, in the proxy's order. Returns the cluster of its route; None if the proxy responds."""
        exchange = sample_request(trace.host, self.entrance.port, trace.paths[-1], is_tls=self.entrance.is_tls)
        _meet_conditions(exchange, match)
        for effect in self.effects:
            trace.arrivals.setdefault(effect.resource, trace.paths[-1])
        if not self._apply_header_policies(exchange, trace):
            return None
        exchange.reroute = False
        entry = self._router.select(exchange.request) if self._router else None
        exchange.route = entry.route if isinstance(entry, RouteEntry) else None
        trace.covered_by.update(effect for effect in self.effects if effect.matches_url(exchange))
        if entry is None:
            return ""
        if not isinstance(entry, RouteEntry) or entry.forward is None:
            return None
        if not self._apply_locations(entry.route, exchange, trace):
            return None
        target, _ = main_destination(entry, entry.forward)
        target.edit_request(exchange, exchange.request)
        trace.note_url(exchange, entry.route.origin.resource)
        return target.cluster

    def _apply_header_policies(self, exchange: Exchange, trace: Trace) -> bool:
        if not self._header_rules:
            return True
        policies = (spec for spec in self.entrance.filters if isinstance(spec, HeaderPolicies))
        return all(self._run_filter(spec, exchange, trace) for spec in policies)

    def _apply_locations(self, route: Route, exchange: Exchange, trace: Trace) -> bool:
        """After each rewrite of ingress-nginx, the proxy tests the scopes again."""
        for location in _locations(route):
            remember_url(exchange)
            if not self._run_filter(location, exchange, trace):
                return False
            repeated = (effect for effect in self.effects if effect.matching is Matching.SCOPE)
            trace.covered_by.update(effect for effect in repeated if effect.matches_url(exchange))
        return True

    def _run_filter(self, spec: FilterSpec, exchange: Exchange, trace: Trace) -> bool:
        """Return whether the request continues."""

        def record(step: Step) -> None:
            trace.note_url(exchange, step.resource)

        if id(spec) not in self._filters:
            self._filters[id(spec)] = build_filters((spec,), new_context())[-1].item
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
            if header.name == ":method":
                exchange.request.method = value.encode()
            # The sample already has its host, path and scheme.
            elif not header.name.startswith(":"):
                exchange.request.headers.set(header.name.encode(), value.encode())


@attrs.frozen(eq=False)
class Site:
    """One host of a gateway with the sidecars behind it, or a sidecar that is called directly."""

    host: str
    first: Hop
    sidecars: Mapping[str, Hop]
    """By cluster."""

    @property
    def effects(self) -> list[Effect]:
        """Those of all its proxies."""
        return [effect for hop in (self.first, *self.sidecars.values()) for effect in hop.effects]

    @cached_property
    def templates(self) -> list[Sample]:
        """Requests that the gateway, a sidecar or both may rewrite."""
        own = self.first.templates
        later = [template for hop in self.sidecars.values() for template in hop.templates]
        both = (
            Sample(outer.path.replace(ANY_TEXT, inner.path, 1).replace("//", "/"), outer.match)
            for outer, inner in product(own, later)
        )
        return [*dict.fromkeys(islice(chain(own, later, both), MAX_SAMPLES))]

    def follow(self, sample: Sample) -> Trace | None:
        """None if no service gets the request."""
        trace = Trace([sample.path], self.host)
        cluster = self.first.forward(trace, sample.match)
        if cluster is None:
            return None
        sidecar = self.sidecars.get(cluster)
        if sidecar is not None and sidecar.forward(trace, sample.match) is None:
            return None
        trace.service = cluster.rpartition("|")[2]
        return trace

    def traces(self, effects: Iterable[Effect]) -> list[Trace]:
        """The requests for the paths that some effects name, and those that may end at the same pages."""
        matches = [match for effect in effects for match in (*effect.protected.paths, *effect.protected.not_paths)]
        named = [path for match in matches for path in match_examples(match, "")[:1] if path.startswith("/")]
        direct = [*filter(None, (self.follow(Sample(path)) for path in named))]
        paths = dict.fromkeys([*named, *(path for trace in direct for path in trace.paths)])
        samples = dict.fromkeys(islice(chain(map(Sample, paths), self._variants(paths)), MAX_SAMPLES))
        pages = {canonical_path(path.encode()) for path in paths}
        traces = filter(None, map(self.follow, samples))
        return [trace for trace in traces if any(canonical_path(path.encode()) in pages for path in trace.paths)]

    def _variants(self, paths: Iterable[str]) -> Iterator[Sample]:
        """Each ending of each path behind each template, because a rewrite may replace any number of segments."""
        for path, template in product(paths, self.templates):
            segments = path.split("/")[1:]
            for start, slash in product(range(len(segments) + 1), ("", "/")):
                candidate = template.path.replace(ANY_TEXT, slash + "/".join(segments[start:]), 1).replace(ANY_TEXT, "")
                if candidate.startswith("/") and "//" not in candidate:
                    yield Sample(candidate, template.match)
