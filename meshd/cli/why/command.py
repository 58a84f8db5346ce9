"""``meshd why``: explains what the proxies did with a past request."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated

import attrs
import typer

from meshd.cli.options import parsers, shared
from meshd.cli.output import OutputOption, emit_data, print_message
from meshd.unknown import UnknownResult

if TYPE_CHECKING:
    from meshd.protocol.messages.recorder import RecordedRequest
    from meshd.telemetry.calls.hops import Hop

HEXADECIMAL = re.compile(r"[0-9A-Fa-f-]+")
TRACEPARENT = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}")

RequestArgument = Annotated[
    str,
    typer.Argument(
        metavar="REQUEST-ID",
        help="The request's x-request-id or trace ID, or a prefix of it. `meshd tap` shows them.",
    ),
]
WhyMeshOption = Annotated[
    bool,
    typer.Option("--mesh", help="Query all proxies of the mesh, through the control plane. You must be an editor."),
]


def id_of(text: str) -> str:
    """Extract the ID from copied text: a whole header, a traceparent, quotes, or hexadecimal digits in upper case."""
    identifier = text.rpartition(":")[2].strip(" \t\r\n\"'")
    if (parent := TRACEPARENT.fullmatch(identifier)) is not None:
        return parent[1]
    return identifier.lower() if HEXADECIMAL.fullmatch(identifier) else identifier


def why(
    request: RequestArgument,
    proxies: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PROXY|ADMIN-ADDRESS]...", help="The proxies to query, as for `meshd tap`."),
    ] = None,
    mesh: WhyMeshOption = False,
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Explain what the proxies did with a past request: route, endpoints, retries and policies.

    It queries all your proxies on this machine. With --mesh it also queries those on other machines. Each proxy keeps
    its last few hundred requests. If an application forwards the header x-request-id, its own requests appear, too.
    The output ends with the deepest failed hop, or else the slowest one. Exit code 1: no proxy has a record of it; 4:
    a proxy that may have one could not be asked.
    """
    if not request.strip():
        raise typer.BadParameter("give the ID of a request; `meshd tap` shows them", param_hint="REQUEST-ID")
    if proxies and (mesh or control):
        raise typer.BadParameter("give names of proxies, or --mesh for all, not both", param_hint="--mesh")
    parsers.reject_console_url(control)
    from meshd.cli.clients.runner import run_async
    from meshd.cli.why.hops import find_local_hops, find_mesh_hops

    request_id = id_of(request)
    hops, unknown = (
        find_mesh_hops(request_id, control, print_message)
        if mesh or control
        else run_async(find_local_hops, request_id, tuple(proxies or ()), print_message)
    )
    if output != "table":
        emit_data(output, [{"proxy": hop.proxy, **attrs.asdict(hop.record)} for hop in hops])
    else:
        _print_hops(hops, control)
    if unknown:
        raise UnknownResult(unknown, "a part of the request's path is missing")


def _print_hops(hops: list[Hop], control: str) -> None:
    from meshd.cli.tap.positions import ResourcePositions
    from meshd.cli.tap.text import request_details
    from meshd.telemetry.calls.summary import summarize_request

    positions = ResourcePositions(control)
    hops = [attrs.evolve(hop, record=_with_positions(hop.record, positions.add_to)) for hop in hops]
    for line in request_details(summarize_request(hops), shutil.get_terminal_size().columns, None):
        print(line)


def _with_positions(record: RecordedRequest, add_to: Callable[[str], str]) -> RecordedRequest:
    """The record with the file and the line after each resource in its texts."""
    # A filter of an EnvoyFilter has a name such as ``lua[EnvoyFilter/default/login]``.
    answered_by = re.sub(r"\[EnvoyFilter/(.*)\]$", r" of EnvoyFilter \1", record.answered_by)
    return attrs.evolve(record, reason=add_to(record.reason), answered_by=add_to(answered_by))
