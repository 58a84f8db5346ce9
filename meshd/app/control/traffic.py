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
from meshd.analysis.traffic.names import some
from meshd.analysis.traffic.proposals.checks import Simulation, before_and_after, valid_documents
from meshd.analysis.traffic.proposals.registry import Gaps, propose
from meshd.analysis.traffic.report import comparison_text, comparison_to_json
from meshd.config.model.cache import IncrementalCache
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.graph.calls import serves
from meshd.errors import ConfigError
from meshd.protocol.messages.calls import RecordedCalls
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.proxy import write

TIME_LIMIT: Final = 60.0
"""Seconds. A change of the whole mesh affects every recorded call, and each one takes some milliseconds."""


def evaluate(
    calls: Sequence[RecordedCalls],
    silent: Sequence[ProxyAttributes],
    asked: TrafficRequest,
    world: MeshConfiguration,
    *,
    clock: Callable[[], float],
    kept: IncrementalCache | None = None,
) -> bytes:
    """The response to a request. It takes seconds for a large mesh, so it must run in a thread.

    Args:
        calls: The recorded calls.
        silent: The proxies that do not report their calls.
        asked: The request.
        world: The present configuration.
        clock: Seconds, for the time limit.
        kept: A copy of the cache with which the present mesh was created. The changed mesh is similar.

    Raises:
        ConfigError: The resources are not valid, or there are no calls.
    """
    if not calls:
        raise ConfigError("there are no recorded calls yet: proxies report them within a minute")
    unknown = frozenset(
        service.host for service in world.mesh.services if any(serves(each, service) for each in silent)
    )
    end = clock() + TIME_LIMIT
    simulation = Simulation(lambda: clock() > end, kept=kept)
    if asked.files:
        response = _compared(calls, asked, world, simulation)
    else:
        gaps = Gaps(unknown, frozenset(each.namespace for each in silent if each.kind == "sidecar"))
        found = propose(asked.proposal, world, calls, asked.service, gaps, simulation=simulation)
        response = TrafficResponse(found.text, outside=found.outside, notes=found.notes)
    if others := sorted({each.name for each in silent if each.kind == "gateway"}):
        note = f"these gateways do not report their requests, so their routes are not tested: {some(others)}"
        response = attrs.evolve(response, notes=(*response.notes, note))
    return write(attrs.evolve(response, silent=tuple(sorted(unknown))))


def _compared(
    calls: Sequence[RecordedCalls], asked: TrafficRequest, world: MeshConfiguration, simulation: Simulation
) -> TrafficResponse:
    new = [each for file in asked.files for each in valid_documents(file.text, file.name, asked.namespace)]
    found = compare(*before_and_after(world, new, simulation.kept), calls, simulation.expired)
    text, data = "\n".join(comparison_text(found)), json.dumps(comparison_to_json(found))
    return TrafficResponse(text, data, found.failing, left_out=found.left_out)
