"""``meshd explain --control`` and ``meshd describe``: gets explanations and descriptions from a control plane.

The commands use the control API with the credential of this user, or the console.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import attrs

from meshd.analysis.describe.format import Description
from meshd.analysis.explain.request import ExplainRequest, InvalidRequestSpec
from meshd.cli.clients import control as clients_control
from meshd.errors import ConfigError, MeshdError
from meshd.net.clients import ServiceError
from meshd.net.clients.service import response_error_message

# ``meshd explain --control``: sends the requests to a running control plane.

BODY = 48 * 1024
"""Maximum bytes of the calls in one request. The API accepts 64 KiB."""
MOST_CALLS = 1_000
"""Maximum number of calls in one request."""
MOST_SAID = 4096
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
    service = clients_control.resolve_control_plane(control, otherwise="explain files with --file PATH")
    calls = batches([question.to_data() for question in questions])
    bodies = [json.dumps({"calls": batch, "text": texts}).encode() for batch in calls]
    try:
        answers = clients_control.ask(service, tuple[Answer, ...], "explain", bodies)
    except ServiceError as error:
        raise InvalidRequestSpec(response_error_message(error.body, MOST_SAID)) from error
    return [attrs.asdict(answer, recurse=False) for part in answers for answer in part]


def batches(calls: list[dict[str, Any]]) -> list[list[dict[str, Any]]]:
    """Split the calls into parts that fit into one request."""
    found: list[list[dict[str, Any]]] = [[]]
    size = 0
    for call in calls:
        length = len(json.dumps(call)) + 2
        if found[-1] and (size + length > BODY or len(found[-1]) >= MOST_CALLS):
            found.append([])
            size = 0
        found[-1].append(call)
        size += length
    return found


# ``meshd describe``: a service or workload, from a control plane or from files.


def describe_from_control_plane(name: str, namespace: str, control: str) -> Description:
    """The description from a running control plane.

    Args:
        name: As for ``describe``.
        namespace: As for ``describe``.
        control: As for ``control_plane_client.resolve_control_plane``.

    Raises:
        MeshdError: nothing has this name.
        StartError: the control plane does not respond (exit code 69).
    """
    otherwise = "describe files: `meshd describe NAME PATH`"
    service = clients_control.resolve_control_plane(control, otherwise=otherwise)
    body = json.dumps({"describe": {"name": name, "namespace": namespace}}).encode()
    try:
        (answer,) = clients_control.ask(service, Description, "describe", [body], otherwise=otherwise)
    except ServiceError as error:
        raise MeshdError(response_error_message(error.body, MOST_SAID)) from error
    return answer


def describe_from_files(name: str, namespace: str, paths: Sequence[Path]) -> Description:
    """The description from files.

    Raises:
        MeshdError: nothing has this name.
        StartError: the files have no usable configuration (exit code 65).
    """
    # A request to a control plane does not need these modules. Without them it takes a third of the time.
    from meshd.analysis.describe.subject import describe
    from meshd.analysis.explain.config import MeshConfiguration
    from meshd.cli.analyze.runner import Request, analyse, fetch_registered_services
    from meshd.cli.explain.local import load_mesh_configuration
    from meshd.control.sources.sidecars.workloads import drop_redeclared_services, join_groups

    beside = fetch_registered_services(paths)
    world, _ = load_mesh_configuration(paths, None, None)
    if beside:
        world = MeshConfiguration.of(join_groups(drop_redeclared_services((*world.documents, *beside))))
    report = analyse(Request(paths=tuple(paths)), datetime.now(UTC), beside)
    try:
        return describe(world, name, namespace, report.findings)
    except ConfigError as error:
        raise MeshdError(error.message) from error
