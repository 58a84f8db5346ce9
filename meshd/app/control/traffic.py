"""Evaluates the recorded calls for operators: the effect of new resources, and proposed policies.

The control plane loads this module with the first request for an evaluation.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.comparison import GUARD_HINT, compare
from meshd.analysis.traffic.gaps import NO_CALLS_HINT, GapSearch
from meshd.analysis.traffic.proposals.checks import Simulation, config_pair, valid_documents
from meshd.analysis.traffic.proposals.registry import Gaps, propose
from meshd.analysis.traffic.report import comparison_text, comparison_to_json, failure_text
from meshd.config.model.mesh import MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.graph.calls import is_sidecar_of
from meshd.errors import ConfigError
from meshd.protocol.messages.calls import RecordedCalls
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.proxy import write
from meshd.text import first_names
from meshd.unknown import Unknown

TIME_LIMIT: Final = 60.0
"""Seconds. A change of the whole mesh affects every recorded call, and each one takes some milliseconds."""
MIN_COVERAGE: Final = 0.9
"""A record that is as old as this part of the requested time shows that a service without calls is idle."""


@attrs.frozen
class _Missing:
    """Who does not report calls."""

    hosts: frozenset[str]
    gateways: tuple[ProxyAttributes, ...]
    control_planes: Sequence[str]


def evaluate(
    calls: Sequence[RecordedCalls],
    silent: Sequence[ProxyAttributes],
    request: TrafficRequest,
    config: MeshConfiguration,
    *,
    clock: Callable[[], float],
    builder: MeshBuilder | None = None,
    lost: Sequence[str] = (),
) -> bytes:
    """The response to a request. It takes seconds for a large mesh, so it must run in a thread.

    Args:
        calls: The recorded calls.
        silent: The proxies that do not report their calls.
        request: The request.
        config: The present configuration.
        clock: Seconds since the epoch.
        builder: A copy of the builder of the present mesh. The changed mesh is similar.
        lost: The other control planes that no longer send the calls of their proxies.

    Raises:
        ConfigError: The resources are not valid, or there are no calls for a proposal.
    """
    hosts = frozenset(
        service.host for service in config.mesh.services if any(is_sidecar_of(each, service) for each in silent)
    )
    missing = _Missing(hosts, tuple(each for each in silent if each.kind == "gateway"), lost)
    now = clock()
    end = now + min(request.time_limit or TIME_LIMIT, TIME_LIMIT)
    simulation = Simulation(lambda: clock() > end, builder=builder)
    if request.files:
        new = [each for file in request.files for each in valid_documents(file.text, file.name, request.namespace)]
        search = GapSearch(*config_pair(config, new, builder), simulation.is_expired)
        response = _compare_traffic(calls, request, search, missing, now)
    elif not calls:
        raise ConfigError("there are no recorded calls yet: proxies report them within a minute")
    else:
        gaps = Gaps(hosts, frozenset(each.namespace for each in silent if each.kind == "sidecar"))
        proposal = propose(request.proposal, config, calls, request.service, gaps, simulation=simulation)
        unknown = (*proposal.unknown, *([_lost_calls(lost)] if lost else ()))
        response = TrafficResponse(proposal.text, outside=proposal.outside, notes=proposal.notes, unknown=unknown)
    if others := sorted({each.name for each in missing.gateways}):
        note = f"these gateways do not report their requests, so their routes are not tested: {first_names(others)}"
        response = attrs.evolve(response, notes=(*response.notes, note))
    return write(attrs.evolve(response, silent=tuple(sorted(hosts))))


def _compare_traffic(
    calls: Sequence[RecordedCalls], request: TrafficRequest, search: GapSearch, missing: _Missing, now: float
) -> TrafficResponse:
    comparison = compare(search.before, search.after, calls, search.is_expired)
    unknown = list(comparison.unknown)
    if search.changed.names and not (comparison.failing or comparison.left_out):
        unknown += (*_unreported(search, missing), *search.without_own_responses())
        is_short = not request.seconds or now - comparison.since < MIN_COVERAGE * request.seconds
        if not calls:
            unknown.append(Unknown("there are no recorded calls in this time", NO_CALLS_HINT))
        elif is_short and not (unknown or request.time_limit):
            unknown += search.without_calls(calls)
    comparison = attrs.evolve(comparison, unknown=tuple(unknown))
    response = TrafficResponse(failing=comparison.failing, left_out=comparison.left_out, unknown=comparison.unknown)
    if request.time_limit:
        return attrs.evolve(response, text="\n".join(failure_text(comparison)))
    text, data = "\n".join(comparison_text(comparison)), json.dumps(comparison_to_json(comparison))
    return attrs.evolve(response, text=text, data=data)


def _unreported(search: GapSearch, missing: _Missing) -> Iterator[Unknown]:
    if name := search.endangered(sorted(missing.hosts), missing.gateways):
        reason = f"the change may refuse calls to {name}, whose proxies do not report them"
        yield Unknown(reason, f"start them without --envoy, or {GUARD_HINT}")
    if missing.control_planes:
        gateways = (each for each in search.before.proxies if each.kind == "gateway")
        if search.endangered(search.before.mesh.by_host, gateways):
            yield _lost_calls(missing.control_planes)


def _lost_calls(control_planes: Sequence[str]) -> Unknown:
    reason = f"the calls that proxies report to {first_names(control_planes)} are missing"
    return Unknown(reason, "`meshd check` shows how to restore or remove a lost control plane")
