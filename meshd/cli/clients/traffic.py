"""Evaluates the calls that a control plane has recorded, and exports them."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.cli.clients import control as clients_control
from meshd.errors import UNUSABLE, StartError
from meshd.net.clients import ServiceError
from meshd.net.clients.service import response_error_message
from meshd.protocol.messages.calls import RecordedCallsResponse
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.operator import SentText
from meshd.protocol.messages.proxy import write

OTHERWISE: Final = "use files: --traffic FILE"
LIMITS: Final = attrs.evolve(clients_control.LIMITS, answer=300.0, total=300.0, tries=1)
"""Seconds. A change of the whole mesh affects every recorded call."""


def compare_with_mesh(texts: tuple[SentText, ...], seconds: float, namespace: str, control: str) -> TrafficResponse:
    """What new resources would do to the calls of the last seconds.

    Raises:
        StartError: The resources are not valid (exit code 65), or the control plane does not respond (69).
    """
    return evaluate(TrafficRequest(int(seconds), texts, namespace), control)


def propose_from_mesh(kind: str, service: str, seconds: float, control: str) -> TrafficResponse:
    """A proposal for the calls of the last seconds; 0 for all calls. Raises StartError as ``compare_with_mesh``."""
    return evaluate(TrafficRequest(int(seconds), service=service, proposal=kind), control)


def evaluate(asked: TrafficRequest, control: str) -> TrafficResponse:
    """Send a request. Raises StartError as ``compare_with_mesh``."""
    service = attrs.evolve(clients_control.resolve_control_plane(control, otherwise=OTHERWISE), limits=LIMITS)
    try:
        (found,) = clients_control.ask(service, TrafficResponse, "traffic", [write(asked)], otherwise=OTHERWISE)
    except ServiceError as error:
        raise StartError(response_error_message(error.body), exit_code=UNUSABLE) from error
    return found


def exported_calls(seconds: float, control: str) -> RecordedCallsResponse:
    """The lines of a record file with the calls of the last seconds; 0 for all calls.

    Raises:
        StartError: The control plane does not respond (exit code 69).
    """
    service = clients_control.resolve_control_plane(control, otherwise=OTHERWISE)
    question = f"calls?seconds={int(seconds)}" if seconds else "calls"
    (found,) = clients_control.ask(service, RecordedCallsResponse, question, otherwise=OTHERWISE)
    return found
