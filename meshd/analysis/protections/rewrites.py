"""Finds rewrites that lead around a protection, or that end its exemption. Pure.

A proxy tests all paths that a request has inside this proxy. It does not know the rewrites of another proxy, or that
another request ends at the same page. So this module compares what happens to sample requests (``traces.py``).

For example, a gateway strips ``/v1``, and a Password covers ``/v1/admin``. The request for ``/v1/admin`` shows that the
page ``/admin`` of the service is meant. If a request for ``/admin`` arrives there without the Password, it is a bypass.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, product
from typing import Final

import attrs

from meshd.analysis.analyzers.meshd.protections import REWRITE_BYPASSES, REWRITE_ENDS_EXEMPTION
from meshd.analysis.protections.coverage import Coverage
from meshd.analysis.protections.effects import ANY_LABEL, Effect, sample_request
from meshd.analysis.protections.sites import rewriting_sites
from meshd.analysis.protections.traces import Page, Sample, Site, Trace
from meshd.config.kinds.problems import Problem
from meshd.errors import MeshdError
from meshd.grouping import grouped
from meshd.protocol.snapshot.matching import compile_any
from meshd.protocol.snapshot.spellings import canonical_path

_SPEC: Final = ("spec",)


def rewrite_problems(coverage: Coverage) -> Iterator[tuple[str, Problem]]:
    """The problems with their resources, at most one of each code for a resource."""
    reported = set()
    for site in rewriting_sites(coverage):
        for resource, problem in _site_problems(coverage, site):
            if (resource, problem.code) not in reported:
                reported.add((resource, problem.code))
                yield resource, problem


def _site_problems(coverage: Coverage, site: Site) -> Iterator[tuple[str, Problem]]:
    by_resource = grouped((effect.resource, effect) for effect in site.effects if _reads_url(effect))
    if not by_resource or not site.templates:
        return
    for resource, effects in by_resource.items():
        # Validation reports invalid expressions and paths.
        with suppress(MeshdError):
            for problem in chain(_host_problems(site, effects), _path_problems(coverage, site, resource, effects)):
                yield resource, problem


def _reads_url(effect: Effect) -> bool:
    return bool(effect.protected.paths or effect.protected.not_paths or effect.protected.not_hosts)


def _host_problems(site: Site, effects: Sequence[Effect]) -> Iterator[Problem]:
    """The host of a site is exempt, but it is rewritten to one that is not."""
    for effect in effects:
        if not effect.protected.not_hosts or effect not in site.first.effects:
            continue
        if site.first.entrance.is_covered(effect, site.host):
            continue
        for trace in (*site.follow(Sample("/")), *site.traces([effect])):
            if trace.host != site.host and trace.is_covered_by(effect.resource):
                message = f"{site.host} is rewritten to {trace.host}, which is not in notHosts, so it is not exempt"
                yield REWRITE_ENDS_EXEMPTION.problem(_SPEC, message)


def _path_problems(coverage: Coverage, site: Site, resource: str, effects: Sequence[Effect]) -> Iterator[Problem]:
    effects = [effect for effect in effects if _is_for_host(effect, site.host, site.first.entrance.port)]
    traces = [trace for trace in site.traces(effects) if trace.path_at(resource) is not None]
    protected = _protected_pages(traces, effects)
    for trace in traces:
        received = trace.path_at(resource) or ""
        if trace.is_covered_by(resource):
            is_exempt = _exempts(effects, received) and not _names(effects, received)
            if is_exempt and trace.rewritten_by:
                message = f"{trace}, which is not in notPaths, so the request is not exempt"
                yield REWRITE_ENDS_EXEMPTION.problem(_SPEC, message)
        elif trace.page in protected and not _has_replacement(coverage, trace, resource, effects):
            # Either this request or the protected one gets to the page by a rewrite.
            rewritten = trace if trace.rewritten_by else protected[trace.page]
            if rewritten.rewritten_by:
                url = site.host.replace(ANY_LABEL, "*") + trace.paths[0]
                message = f"{rewritten}, so {url} reaches the protected page: also protect {received}"
                yield attrs.evolve(REWRITE_BYPASSES.problem(_SPEC, message), opened_by=(rewritten.rewritten_by,))


def _has_replacement(coverage: Coverage, trace: Trace, resource: str, effects: Sequence[Effect]) -> bool:
    """Whether another resource with the same purpose judges the same callers of a request."""
    similar = (effect for effect in trace.covered_by if coverage.can_replace(effect.resource, resource))
    return any(effect.includes_callers(meant) for effect, meant in product(similar, effects))


def _is_for_host(effect: Effect, host: str, port: int) -> bool:
    return any(effect.matches_destination(sample_request(host, number)) for number in effect.ports or [port])


def _names(effects: Iterable[Effect], path: str) -> bool:
    request = sample_request("", 0, path)
    return any(effect.matches_path(request) for effect in effects)


def _exempts(effects: Iterable[Effect], path: str) -> bool:
    matches = [match for effect in effects for match in effect.protected.not_paths]
    return bool(matches and compile_any(matches)(path.encode()))


def _protected_pages(traces: Iterable[Trace], effects: Sequence[Effect]) -> dict[Page, Trace]:
    """The pages that the author has meant to protect, each with a request that shows this."""
    named = [trace for trace in traces if any(_names(effects, path) for path in trace.paths)]
    # With a rule that strips /v1, the value /v1/admin means the page /admin, and not that of /v1/v1/admin.
    shortened = (trace for trace in named if len(trace.paths[-1]) < len(trace.paths[0]))
    public_paths = {canonical_path(trace.paths[0].encode()) for trace in shortened}
    pages = {}
    for trace in named:
        text = trace.page.path.decode(errors="replace")
        is_exempt = any(_exempts(effects, path) for path in (trace.paths[-1], text, f"{text}/"))
        if trace.page.path not in public_paths and not is_exempt:
            pages[trace.page] = trace
    return pages
