"""Evaluates the recorded calls for operators: the effect of new resources, and proposed policies.

The control plane loads this module with the first request for an evaluation.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.comparison import compare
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

TIME_LIMIT: Final = 60.0
"""Seconds. A change of the whole mesh affects every recorded call, and each one takes some milliseconds."""


def evaluate(
    calls: Sequence[RecordedCalls],
    silent: Sequence[ProxyAttributes],
    request: TrafficRequest,
    config: MeshConfiguration,
    *,
    clock: Callable[[], float],
    builder: MeshBuilder | None = None,
) -> bytes:
    """The response to a request. It takes seconds for a large mesh, so it must run in a thread.

    Args:
        calls: The recorded calls.
        silent: The proxies that do not report their calls.
        request: The request.
        config: The present configuration.
        clock: Seconds, for the time limit.
        builder: A copy of the builder of the present mesh. The changed mesh is similar.

    Raises:
        ConfigError: The resources are not valid, or there are no calls.
    """
    if not calls:
        raise ConfigError("there are no recorded calls yet: proxies report them within a minute")
    unknown = frozenset(
        service.host for service in config.mesh.services if any(is_sidecar_of(each, service) for each in silent)
    )
    end = clock() + min(request.time_limit or TIME_LIMIT, TIME_LIMIT)
    simulation = Simulation(lambda: clock() > end, builder=builder)
    if request.files:
        response = _compare_traffic(calls, request, config, simulation)
    else:
        gaps = Gaps(unknown, frozenset(each.namespace for each in silent if each.kind == "sidecar"))
        proposal = propose(request.proposal, config, calls, request.service, gaps, simulation=simulation)
        response = TrafficResponse(proposal.text, outside=proposal.outside, notes=proposal.notes)
    if others := sorted({each.name for each in silent if each.kind == "gateway"}):
        note = f"these gateways do not report their requests, so their routes are not tested: {first_names(others)}"
        response = attrs.evolve(response, notes=(*response.notes, note))
    return write(attrs.evolve(response, silent=tuple(sorted(unknown))))


def _compare_traffic(
    calls: Sequence[RecordedCalls], request: TrafficRequest, config: MeshConfiguration, simulation: Simulation
) -> TrafficResponse:
    new = [each for file in request.files for each in valid_documents(file.text, file.name, request.namespace)]
    comparison = compare(*config_pair(config, new, simulation.builder), calls, simulation.is_expired)
    if request.time_limit:
        text = "\n".join(failure_text(comparison))
        return TrafficResponse(text, failing=comparison.failing, left_out=comparison.left_out)
    text, data = "\n".join(comparison_text(comparison)), json.dumps(comparison_to_json(comparison))
    return TrafficResponse(text, data, comparison.failing, left_out=comparison.left_out)
