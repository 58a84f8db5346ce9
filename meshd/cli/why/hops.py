"""Collects the records of one request from the proxies of this machine, or of the whole mesh."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import NamedTuple

from meshd.app.process.runtime import open_dependencies
from meshd.cli.clients.control import query_control_plane, resolve_control_plane
from meshd.cli.clients.meshes import hot_restart_directory
from meshd.cli.clients.proxy import AdminEndpoint, client_of, fetch_from_proxies, find_proxies
from meshd.cli.tap.watch import Notify, report_hanging
from meshd.errors import UNREACHABLE, WRONG_USAGE, ConfigError, StartError
from meshd.grouping import grouped
from meshd.net.clients.http import ServiceClient
from meshd.protocol.messages.recorder import NotRecording, RecallRequest, RecallResponse
from meshd.telemetry.calls.hops import Hop, build_tree, group_by_request
from meshd.telemetry.recorder.json import MAX_RESPONSE_RECORDS
from meshd.text import first_names, format_count
from meshd.unknown import Unknown, UnknownResult

MAX_LISTED_NAMES = 5


class FoundHops(NamedTuple):
    """The records of one request, in the order of its path."""

    hops: list[Hop]
    unknown: tuple[Unknown, ...]
    """Why a part of the path is missing."""


async def find_local_hops(request: str, names: Sequence[str], notify: Notify) -> FoundHops:
    """The records of all proxies about one request.

    Args:
        request: Its ID or trace ID, or the beginning of one.
        names: The proxies, as for ``find_proxies`` in ``cli/clients/proxy.py``.
        notify: Gets the proxies that could not be asked, if the path is complete without them.

    Raises:
        StartError: no proxy remembers it, or several requests begin with this text (exit code 1), or no proxy could
            be asked (69).
        UnknownResult: only a proxy that could not be asked may remember it.
    """
    hanging: list[str] = []
    async with open_dependencies() as deps, AsyncExitStack() as clients:
        try:
            proxies = await find_proxies(
                names, hot_restart_directory(os.environ, announce=True), report_hanging(hanging.append)
            )
        except StartError:
            for problem in hanging:
                notify(problem)
            raise
        proxy_clients = {proxy: await clients.enter_async_context(client_of(deps, proxy)) for proxy in proxies}
        return await collect_request_hops(request, proxy_clients, notify, hanging)


def find_mesh_hops(request: str, control: str, notify: Notify) -> FoundHops:
    """As ``find_local_hops``, but for all proxies of a mesh through its control plane.

    Raises:
        StartError: as ``find_local_hops``; or there is no control plane (exit code 69), or the ID is not valid (2).
    """
    try:
        recall_request = RecallRequest(request)
    except ConfigError as error:
        raise StartError(f"{request[:80]!r}: {error.message}", exit_code=WRONG_USAGE) from error
    service = resolve_control_plane(control, fallback_hint="query the proxies directly: omit --mesh and --control")
    response = query_control_plane(
        service, RecallResponse, "recall", recall_request, make_error=partial(StartError, exit_code=WRONG_USAGE)
    )
    queried = format_count(response.queried, "proxy", "proxies")
    silent = [f"{response.silent} of {queried} did not respond"] if response.silent else []
    hops = [
        Hop(f"{each.kind} {each.namespace}/{each.name}", record)
        for each in response.proxies
        for record in each.requests
    ]
    responses = response.queried - response.silent - len(response.not_recording)
    return _found_hops(request, hops, responses, _missing_records(silent, response.not_recording), notify)


async def collect_request_hops(
    request: str, proxies: Mapping[AdminEndpoint, ServiceClient], notify: Notify, hanging: Sequence[str] = ()
) -> FoundHops:
    """Ask these proxies for their records of one request. ``hanging``: the problems of other proxies."""
    query = {"id": request, "limit": str(MAX_RESPONSE_RECORDS)}
    responses, silent = await fetch_from_proxies({proxy: (client, query) for proxy, client in proxies.items()})
    problems = [*hanging, *silent.values()]
    if not responses:
        raise StartError("; ".join(("no proxy responds", *problems)), exit_code=UNREACHABLE)
    not_recording = [NotRecording(str(proxy), page.problem) for proxy, page in responses.items() if page.problem]
    hops = [
        Hop(str(proxy), record, str(proxy.admin))
        for proxy, response in responses.items()
        for record in response.requests
    ]
    missing = _missing_records(problems, not_recording)
    return _found_hops(request, hops, len(responses) - len(not_recording), missing, notify)


def _missing_records(silent: Iterable[str], not_recording: Iterable[NotRecording]) -> tuple[Unknown, ...]:
    reasons = [Unknown(problem, "`meshd check` shows why") for problem in silent]
    for reason, proxies in grouped((each.reason, each.proxy) for each in not_recording).items():
        missing = f"{first_names(sorted(proxies))} cannot record requests, because of {reason}"
        reasons.append(Unknown(missing, "use the access log instead"))
    return tuple(reasons)


def _found_hops(
    request: str, unsorted: Sequence[Hop], responses: int, missing: tuple[Unknown, ...], notify: Notify
) -> FoundHops:
    if missing and not unsorted:
        raise UnknownResult(missing, f"no proxy that could be asked has the request {request!r}")
    nodes = build_tree(_single_request_hops(request, unsorted, responses))
    hops = [node.hop for node in nodes]
    if missing and any(node.has_gap for node in nodes):
        return FoundHops(hops, missing)
    for reason in missing:
        notify(str(reason))
    return FoundHops(hops, ())


def _single_request_hops(request: str, hops: Sequence[Hop], responses: int) -> Sequence[Hop]:
    """The hops, if they belong to one request."""
    if not hops and responses <= 0:
        raise StartError(f"no request {request!r}: no proxy that records requests has responded", exit_code=1)
    if not hops:
        proxies_text = format_count(responses, "proxy", "proxies")
        raise StartError(
            f"no request {request!r} in the records of {proxies_text}. A proxy keeps only recent requests, and only a"
            " sample at hundreds per second (--limit recorded=...). A gateway replaces the IDs of external requests:"
            " find the new ID with `meshd tap --since 1h`",
            exit_code=1,
        )
    by_id = group_by_request(hops, request)
    ids = list(by_id)
    if len(ids) > 1:
        more = ", ..." if len(ids) > MAX_LISTED_NAMES else ""
        raise StartError(
            f"{len(ids)} request IDs have this prefix: {', '.join(ids[:MAX_LISTED_NAMES])}{more}", exit_code=1
        )
    return by_id[ids[0]]
