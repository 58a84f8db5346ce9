"""Sends sample requests through a gateway and a sidecar with the dry run (``explain/walk.py``). Pure.

Only the filters that rewrite are run. The probe of each protection takes its place, and lets every request pass.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain, islice, product
from typing import Any, Final, NamedTuple

import attrs

from meshd.analysis.explain.walk import Samples, build_dry_filters
from meshd.analysis.protections.effects import Effect, Judged, sample_request
from meshd.analysis.protections.entrances import Entrance
from meshd.analysis.protections.examples import ANY_TEXT, match_examples, regex_examples
from meshd.net.http.headers import RequestHead
from meshd.policy.authz.index import Candidates, find_candidates
from meshd.protocol.snapshot.filters import HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import Recorder, RouteMatch
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.route import Forward, Rewrite, Route
from meshd.protocol.snapshot.spellings import canonical_path
from meshd.request.exchange import Exchange, NamedFilter, Reply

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
    cluster: str = ""
    """The destination that a route has selected."""
    is_answered: bool = False
    """Whether a filter has responded."""
    rewritten_by: str = ""
    arrivals: list[tuple[Collection[str], str]] = attrs.field(factory=list)
    """For each proxy that it has passed, its resources and the path that it received."""
    covered_by: set[Effect] = attrs.field(factory=set)

    def path_at(self, resource: str) -> str | None:
        """The path that the first proxy with a resource received; None if it has passed no such proxy."""
        return next((path for resources, path in self.arrivals if resource in resources), None)

    def is_covered_by(self, resource: str) -> bool:
        """Whether a protection has judged the request."""
        return any(effect.resource == resource for effect in self.covered_by)

    @property
    def page(self) -> Page:
        """Where the request has ended."""
        return Page(self.cluster.rpartition("|")[2], canonical_path(self.paths[-1].encode()))

    def note_url(self, head: RequestHead, resource: str) -> None:
        """Record the host and the path after a resource has had the request."""
        self.host = head.authority.decode(errors="replace")
        path = head.path.decode(errors="replace")
        if path != self.paths[-1]:
            self.paths.append(path)
            self.rewritten_by = resource

    def copy(self) -> Trace:
        """An independent copy, for one of several destinations."""
        return attrs.evolve(self, paths=[*self.paths], arrivals=[*self.arrivals], covered_by={*self.covered_by})

    def __str__(self) -> str:
        return f"{self.rewritten_by} rewrites {self.paths[0]} to {self.paths[-1]}"


@attrs.frozen(eq=False)
class Hop:
    """An entrance with the effects that may apply there."""

    entrance: Entrance
    effects: Sequence[Effect]
    _samples: dict[tuple[Effect, ...], Samples] = attrs.field(factory=dict, init=False)

    def effects_for(self, host: str) -> Sequence[Effect]:
        """Those that may apply to a request that arrives with a host. Many sites can share a sidecar."""
        may_change_host = self.entrance.virtual_host is not None or self._header_rules
        if may_change_host:
            return self.effects
        return [self.effects[position] for position in self._candidates(sample_request(host, self.entrance.port))]

    @cached_property
    def _candidates(self) -> Candidates:
        return find_candidates([effect.host_keys for effect in self.effects])

    @cached_property
    def _resources(self) -> set[str]:
        return {effect.resource for effect in self.effects}

    def _samples_for(self, host: str) -> Samples:
        effects = tuple(self.effects_for(host))
        if effects not in self._samples:
            self._samples[effects] = self._build_samples(effects)
        return self._samples[effects]

    def _build_samples(self, effects: Sequence[Effect]) -> Samples:
        policies = self.entrance.header_policies if self._header_rules else ()
        host = self.entrance.virtual_host
        filters: Any = (*policies, *effects)
        has_locations = host is not None and any(map(_locations, host.routes))
        return Samples(HttpManager(filters=filters, records_headers=has_locations), host, _build_probes)

    @cached_property
    def _header_rules(self) -> list[HeaderRule]:
        return [
            rule
            for spec in self.entrance.header_policies
            for rule in spec.rules
            if rule.prefix or rule.regex or rule.host
        ]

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

    def forward(self, trace: Trace, match: RouteMatch) -> Iterator[Trace]:
        """The request at each destination of its route, whatever the weight is. A sidecar has one destination."""
        exchange = sample_request(trace.host, self.entrance.port, trace.paths[-1], is_tls=self.entrance.is_tls)
        _meet_conditions(exchange, match)
        trace.arrivals.append((self._resources, trace.paths[-1]))
        judged = Judged()
        exchange.set_state(judged)
        exchange.set_state(trace)
        walk, reply = self._samples_for(trace.host).walk(exchange)
        trace.covered_by |= judged
        trace.is_answered = trace.is_answered or reply is not None
        if self.entrance.virtual_host is None:
            yield trace
        elif not isinstance(walk.entry, Reply):
            for target in walk.entry.targets:
                head, branch = exchange.request, trace
                if walk.entry.only is None:
                    head, branch = head.copy(), trace.copy()
                target.edit_request(exchange, head)
                branch.note_url(head, walk.entry.route.origin.resource)
                branch.cluster = target.cluster
                yield branch


@attrs.frozen
class _Rewriter:
    """Records the URL after each rule of a filter."""

    item: Any
    resource: str

    def explain(self, exchange: Exchange, _record: Recorder) -> Reply | None:
        trace = exchange.get_state(Trace)
        assert trace is not None
        reply: Reply | None = self.item.explain(exchange, lambda step: trace.note_url(exchange.request, step.resource))
        trace.note_url(exchange.request, self.resource)
        return reply


def _build_probes(parts: Collection[Any]) -> tuple[NamedFilter, ...]:
    filters = []
    for part in parts:
        if isinstance(part, Effect):
            filters.append(part.probe)
        elif isinstance(part, HeaderPolicies) or (isinstance(part, NginxLocation) and part.rewrite):
            rewriter: Any = _Rewriter(build_dry_filters((part,))[-1].item, getattr(part, "resource", ""))
            filters.append(NamedFilter("", rewriter))
    return tuple(filters)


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
    _followed: dict[Sample, list[Trace]] = attrs.field(factory=dict, init=False)

    @property
    def effects(self) -> list[Effect]:
        """Those of all its proxies that may apply to its host."""
        later = (effect for hop in self.sidecars.values() for effect in hop.effects_for(self.host))
        return [*self.first.effects, *later]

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

    def follow(self, sample: Sample) -> list[Trace]:
        """The request at each service that gets it."""
        if sample in self._followed:
            return self._followed[sample]
        traces: list[Trace] = []
        for trace in self.first.forward(Trace([sample.path], self.host), sample.match):
            sidecar = None if trace.is_answered else self.sidecars.get(trace.cluster)
            traces += [trace] if sidecar is None else sidecar.forward(trace, sample.match)
        return self._followed.setdefault(sample, [trace for trace in traces if not trace.is_answered])

    def traces(self, effects: Iterable[Effect]) -> list[Trace]:
        """The requests for the paths that some effects name, and those that may end at the same pages."""
        matches = [match for effect in effects for match in (*effect.protected.paths, *effect.protected.not_paths)]
        named = [path for match in matches for path in match_examples(match, "")[:1] if path.startswith("/")]
        direct = [trace for path in named for trace in self.follow(Sample(path))]
        paths = dict.fromkeys([*named, *(path for trace in direct for path in trace.paths)])
        samples = dict.fromkeys(islice(chain(map(Sample, paths), self._variants(paths)), MAX_SAMPLES))
        pages = {canonical_path(path.encode()) for path in paths}
        traces = chain.from_iterable(map(self.follow, samples))
        return [trace for trace in traces if any(canonical_path(path.encode()) in pages for path in trace.paths)]

    def _variants(self, paths: Iterable[str]) -> Iterator[Sample]:
        """Each ending of each path behind each template, because a rewrite may replace any number of segments."""
        for path, template in product(paths, self.templates):
            segments = path.split("/")[1:]
            for start, slash in product(range(len(segments) + 1), ("", "/")):
                candidate = template.path.replace(ANY_TEXT, slash + "/".join(segments[start:]), 1).replace(ANY_TEXT, "")
                if candidate.startswith("/") and "//" not in candidate:
                    yield Sample(candidate, template.match)
