"""``meshd check``: checks the control plane and the proxies of a mesh, and then the programs of this machine.

An operator gets the state of the whole mesh. On a machine that has only joined, the command uses the identities of
that machine (``machine.py``). The control plane computes the verdict about the mesh (``control/health/``).
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

import attrs
import trio

from meshd.app.project import find_project
from meshd.cli.check.machine import (
    POD_REJOIN_HINT,
    REJOIN_HINT,
    LocalProxy,
    Machine,
    check_clock,
    check_identities,
    check_links,
    check_local_proxies,
    hint_for,
    recorded_requests,
    reported_outages,
    reported_requests,
    with_standalone_gateways,
)
from meshd.cli.check.state import LIMITS, inspect_machine, problem_kind_of
from meshd.cli.clients.control import ConsoleRefused, query_control_plane, resolve_control_plane
from meshd.cli.clients.meshes import ControlPlaneNotFound, default_state, has_default_control_plane
from meshd.cli.clients.releases import ReleaseTooOldError
from meshd.cli.clock import wall_clock
from meshd.control.api.served_certs import merge_statuses
from meshd.control.ca.signing.expiry import expired_line
from meshd.control.health.certificates import check_served_certificates
from meshd.control.health.lines import as_unknown, sort_lines
from meshd.control.health.proxies import check_nodes, is_changing
from meshd.control.health.requests import check_requests
from meshd.control.health.rows import status_rows
from meshd.control.health.verdict import LOG_HINT
from meshd.errors import StartError
from meshd.features import load_parts
from meshd.net.address import Address, is_loopback
from meshd.protocol.messages.health import (
    CONTROL,
    ERROR,
    HERE,
    INCIDENTS,
    OK,
    TRAFFIC,
    WARNING,
    HealthResponse,
    Line,
)
from meshd.protocol.messages.proxy import NodesResponse
from meshd.protocol.snapshot.formats import UPGRADE_HINT

T = TypeVar("T")


FALLBACK_HINT = "look at the requests of this machine's proxies with `meshd tap`"
MAX_RETRIES = 6
RETRY_DELAY = 0.5
"""A start or a change usually ends within these retries. Nagios waits 10 seconds for a plugin."""


@attrs.define
class _ReportedState:
    """What the control plane has reported so far."""

    proxies: set[str] = attrs.field(factory=set)
    """The names of the connected proxies."""
    restarted: bool = False
    unserved_ports: tuple[int, ...] = ()


def check_mesh(control: str, now: float) -> Iterator[Line]:
    """The result of each check. Those of one part follow each other.

    Args:
        control: As for ``resolve_control_plane``.
        now: Seconds since the epoch.
    """
    reported = _ReportedState()
    is_operator = bool(control) or has_default_control_plane()
    lines = list(_check_as_operator(control, now, reported)) if is_operator else []
    # The proxies of this machine do not belong to a mesh on another machine.
    if not control:
        fetch = partial(trio.run, partial(inspect_machine, now, links=not is_operator))
        machine = _fetch_until_stable(fetch, lambda machine: machine.is_changing(reported.proxies))
        if not is_operator:
            lines += _check_as_member(machine, now)
        lines = list(with_standalone_gateways(lines, reported.unserved_ports, machine))
        lines += _check_machine(machine, lines, reported, now)
        if find_project(os.environ) is not None:
            lines += (line for check in load_parts("process_checks") for line in check())
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        lines = [attrs.evolve(line, hint=line.hint.replace(REJOIN_HINT, POD_REJOIN_HINT)) for line in lines]
    return iter(sort_lines(lines))


def _fetch_until_stable(fetch: Callable[[], T], is_changing: Callable[[T], bool]) -> T:
    """Fetch again while something is starting or getting a change, but only for a moment."""
    result = fetch()
    for _ in range(MAX_RETRIES):
        if not is_changing(result):
            break
        time.sleep(RETRY_DELAY)  # noqa: TID251 - a one-shot command has no event loop here
        result = fetch()
    return result


def _check_as_operator(control: str, now: float, reported: _ReportedState) -> Iterator[Line]:
    """The lines about the whole mesh. ``reported`` gets what the checks of this machine need."""
    try:
        service = resolve_control_plane(control, fallback_hint=FALLBACK_HINT)
        nodes = _fetch_until_stable(
            partial(query_control_plane, attrs.evolve(service, limits=LIMITS), NodesResponse, "nodes"), is_changing
        )
    except StartError as error:
        yield from _outage_lines(error, now, is_local=not control)
        return
    reported.proxies |= {row["name"] for row in status_rows(nodes) if not row["absent"]}
    reported.unserved_ports = nodes.unserved_ports
    yield Line(CONTROL, OK, f"{service.name} responds")
    try:
        verdict = query_control_plane(service, HealthResponse, "verdict")
    except StartError as error:
        yield from check_nodes(nodes, now)
        yield as_unknown(Line(CONTROL, WARNING, str(error), hint=LOG_HINT))
        return
    reported.restarted = verdict.restarted
    yield from verdict.lines
    yield from check_clock(wall_clock() - verdict.at)


def _outage_lines(error: StartError, now: float, *, is_local: bool) -> Iterator[Line]:
    """Say that the control plane cannot be used. Its last report shows whether an expired CA is the reason."""
    if isinstance(error, ControlPlaneNotFound):
        problem, _, hint = str(error).partition(": ")
    elif isinstance(error, ReleaseTooOldError):
        problem, hint = error.problem, UPGRADE_HINT
    elif isinstance(error, ConsoleRefused):
        problem, _, hint = str(error).partition("; ")
    else:
        problem, hint = str(error), hint_for(problem_kind_of(error))
    yield Line(CONTROL, ERROR, problem, hint=hint)
    state = _local_state() if is_local else None
    if state is None:
        return
    # This module is large, and only needed now.
    from meshd.control.ca.signing.rotation import Reports

    for each in Reports(state, lambda: now).read().reports[:1]:
        if 0 < each.not_after <= now:
            yield expired_line("a CA certificate of the mesh", each.source)


def _local_state() -> Path | None:
    """The state directory of this user's control plane on this machine, also if it does not run."""
    try:
        state = default_state()
    except ControlPlaneNotFound:
        return None
    return state if os.path.isdir(state) else None  # noqa: PTH112 - it raises no error without a permission


def _check_as_member(machine: Machine, now: float) -> Iterator[Line]:
    """The lines about the control plane, for a user who is not its operator."""
    local_failures = [link.problem and is_loopback(Address.parse(link.address).host) for link in machine.links]
    if not machine.needs_no_control_plane or (local_failures and all(local_failures) and _local_state() is not None):
        yield from _check_as_operator("", now, _ReportedState())
        return
    yield from check_links(machine, now)
    yield from check_identities(machine, now)
    yield from reported_outages(machine)
    yield from reported_requests(machine)


def _check_machine(machine: Machine, earlier: Sequence[Line], reported: _ReportedState, now: float) -> list[Line]:
    """The lines about this machine's programs, without the problems that the control plane has reported."""
    reachable = not earlier or any(line.part == CONTROL and line.state == OK for line in earlier)
    restarted = reported.restarted or any(each.health.restarted for each in machine.members if each.health)
    lines = list(check_local_proxies(machine, reported.proxies, reachable=reachable and not restarted))
    unreported = [proxy for proxy in machine.proxies if proxy.node not in reported.proxies]
    served = merge_statuses(each for proxy in unreported for each in proxy.served)
    more = sum(proxy.status.certificates.more for proxy in unreported)
    lines += (attrs.evolve(line, part=HERE) for line in check_served_certificates(served, now, more))
    has_outage = any(line.part == INCIDENTS and line.state == ERROR for line in earlier)
    # The requests of the other proxies would repeat the incident.
    lines += _check_local_requests(unreported if has_outage else machine.proxies, earlier)
    return lines


def _check_local_requests(proxies: Sequence[LocalProxy], earlier: Sequence[Line]) -> Iterator[Line]:
    """The proxies know the exact reasons, and know them seconds before the control plane does."""
    has_traffic_lines = any(line.part == TRAFFIC for line in earlier)
    for line in check_requests(recorded_requests(proxies), "meshd tap"):
        if line.state != OK or not has_traffic_lines:
            yield attrs.evolve(line, part=HERE)
