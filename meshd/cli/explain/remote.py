"""``meshd explain --control``: sends the requests to a running control plane."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import attrs

from meshd.analysis.explain.request import ExplainRequest, InvalidRequestSpec
from meshd.cli.clients.control import query_control_plane, resolve_control_plane
from meshd.net.batches import split_by_size

MAX_BODY_SIZE = 48 * 1024
"""Maximum bytes of the calls in one request. The API accepts 64 KiB."""
MAX_BATCH_CALLS = 1_000
"""Maximum number of calls in one request."""


@attrs.frozen
class RemoteExplanation:
    """The control plane's explanation of one call."""

    served: bool
    explanation: dict[str, Any]
    text: str | None = None


def fetch_explanations(
    control: str, requests: Sequence[ExplainRequest], text_options: dict[str, bool] | None
) -> list[dict[str, Any]]:
    """Ask a running control plane.

    Args:
        control: As for ``resolve_control_plane``.
        requests: The calls to explain.
        text_options: The format of the text, None for data only.

    Raises:
        StartError: the control plane does not respond (exit code 69).
        InvalidRequestSpec: it rejects the calls as not valid.
    """
    service = resolve_control_plane(control, fallback_hint="explain files with --file PATH")
    calls = batches([request.to_data() for request in requests])
    bodies = (
        json.dumps({"calls": batch, "text": text_options, "steps": text_options is None}).encode() for batch in calls
    )
    return [
        attrs.asdict(each, recurse=False)
        for body in bodies
        for each in query_control_plane(
            service, tuple[RemoteExplanation, ...], "explain", body, make_error=InvalidRequestSpec
        )
    ]


def batches(calls: list[dict[str, Any]]) -> list[list[dict[str, Any]]]:
    """Split the calls into parts that fit into one request."""
    return list(split_by_size(calls, lambda call: len(json.dumps(call)) + 2, MAX_BODY_SIZE, MAX_BATCH_CALLS)) or [[]]
