"""``meshd explain --control``: sends the requests to a running control plane."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import attrs

from meshd.analysis.explain.request import ExplainRequest, InvalidRequestSpec
from meshd.cli.clients.control import ask_control_plane, resolve_control_plane
from meshd.net.clients.service import ServiceError, response_error_message

MOST_BODY = 48 * 1024
"""Maximum bytes of the calls in one request. The API accepts 64 KiB."""
MOST_CALLS = 1_000
"""Maximum number of calls in one request."""
MOST_ERROR_LENGTH = 4096
"""Maximum characters of an error text. It has two texts of the protocol."""


@attrs.frozen
class Answer:
    """The control plane's explanation of one call."""

    served: bool
    explanation: dict[str, Any]
    text: str | None = None


def ask(control: str, questions: Sequence[ExplainRequest], texts: dict[str, bool] | None) -> list[dict[str, Any]]:
    """Ask a running control plane.

    Args:
        control: ``https://HOST:15012`` (its API), ``http://HOST:15014`` (its console), or "" for the control plane of
            this user on this machine.
        questions: The calls to explain.
        texts: The format of the text, None for data only.

    Raises:
        StartError: the control plane does not respond (exit code 69).
        InvalidRequestSpec: it rejects the calls as not valid.
    """
    service = resolve_control_plane(control, otherwise="explain files with --file PATH")
    calls = batches([question.to_data() for question in questions])
    bodies = [json.dumps({"calls": batch, "text": texts}).encode() for batch in calls]
    try:
        answers = ask_control_plane(service, tuple[Answer, ...], "explain", bodies)
    except ServiceError as error:
        raise InvalidRequestSpec(response_error_message(error.body, MOST_ERROR_LENGTH)) from error
    return [attrs.asdict(answer, recurse=False) for part in answers for answer in part]


def batches(calls: list[dict[str, Any]]) -> list[list[dict[str, Any]]]:
    """Split the calls into parts that fit into one request."""
    found: list[list[dict[str, Any]]] = [[]]
    size = 0
    for call in calls:
        length = len(json.dumps(call)) + 2
        if found[-1] and (size + length > MOST_BODY or len(found[-1]) >= MOST_CALLS):
            found.append([])
            size = 0
        found[-1].append(call)
        size += length
    return found
