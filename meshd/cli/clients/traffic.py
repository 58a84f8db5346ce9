"""Evaluates the calls that a control plane has recorded, and exports them."""

from __future__ import annotations

from functools import partial
from typing import Final

import attrs

from meshd.cli.clients.control import CONTROL_LIMITS, query_control_plane, resolve_control_plane
from meshd.errors import UNUSABLE, StartError
from meshd.protocol.messages.calls import RecordedCallsResponse
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse

FALLBACK_HINT: Final = "use files: --traffic FILE"
LIMITS: Final = attrs.evolve(CONTROL_LIMITS, answer=300.0, total=300.0, tries=1)
"""Seconds. A change of the whole mesh affects every recorded call."""


def evaluate_traffic(request: TrafficRequest, control: str) -> TrafficResponse:
    """What new resources would do to the recorded calls, or a proposal for these calls.

    Raises:
        StartError: The resources are not valid (exit code 65), or the control plane does not respond (69).
    """
    service = resolve_control_plane(control, fallback_hint=FALLBACK_HINT, limits=LIMITS)
    rejected = partial(StartError, exit_code=UNUSABLE)
    return query_control_plane(
        service, TrafficResponse, "traffic", request, fallback_hint=FALLBACK_HINT, make_error=rejected
    )


def exported_calls(seconds: float, control: str) -> RecordedCallsResponse:
    """The lines of a record file with the calls of the last seconds; 0 for all calls.

    Raises:
        StartError: The control plane does not respond (exit code 69).
    """
    service = resolve_control_plane(control, fallback_hint=FALLBACK_HINT)
    path = f"calls?seconds={int(seconds)}" if seconds else "calls"
    return query_control_plane(service, RecordedCallsResponse, path, fallback_hint=FALLBACK_HINT)
