"""``meshd check``: checks the control plane and the proxies of a mesh, and then the programs of this machine.

An operator gets the state of the whole mesh. On a machine that has only joined, the command uses the identities of
that machine (``machine.py``). The control plane checks its own parts (``control/api/operator/health.py``).
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import attrs
import trio

from meshd.app.proxy.health import NOT_PROBED
from meshd.app.state import state_home
from meshd.certs.x509.crypto import describe
from meshd.cli.check.machine import (
    Machine,
    check_clock,
    check_findings,
    check_identities,
    check_links,
    check_local_proxies,
    recorded_requests,
    reported_requests,
)
from meshd.cli.check.state import LIMITS, inspect_machine
from meshd.cli.clients.control import ask_control_plane, find_own, has_default_control_plane, resolve_control_plane
from meshd.cli.clock import wall_clock
from meshd.cli.proxy_status.rows import rows_of
from meshd.control.ca.signing.expiry import EXPIRY_HINTS, ROOT_SOON, expired
from meshd.errors import StartError
from meshd.net.address import Address, is_loopback
from meshd.net.clients.service import Service
from meshd.protocol.messages.health import (
    CONTROL,
    DAY,
    ERROR,
    HERE,
    OK,
    PROXIES,
    TRAFFIC,
    WARNING,
    HealthResponse,
    Line,
    check_requests,
    counted,
    first,
)
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.proxy import BundleResponse, CertificateStatus, NodesResponse

Row = Mapping[str, Any]
"""A row of ``meshd proxy-status``."""
T = TypeVar("T")


def check_root_certificates(ends: Sequence[float], now: float) -> Line:
    """Check the roots of an older control plane, which does not check its CA. ``ends``: when each one expires."""
    left = max(ends, default=0.0) - now
    hint = f"{EXPIRY_HINTS['own']}; with your own CA, replace its files"
    if left <= 0:
        return Line(CONTROL, ERROR, "all root certificates of the mesh have expired", hint=hint)
    if left < ROOT_SOON:
        text = f"the last root certificate of the mesh expires in {counted(int(left / DAY), 'day')}"
        return Line(CONTROL, WARNING, text, hint=hint)
    return Line(CONTROL, OK, f"the root certificate of the mesh is valid for {counted(int(left / DAY), 'day')}")


@attrs.frozen
class _ProxyCheck:
    """A check for each proxy."""

    why: Callable[[Row], str]
    """The problem of a proxy, "" if there is none."""
    good: tuple[str, str] | None
    """The texts when no proxy has the problem, and when no connected one has it. None prints nothing."""
    bad: str
    """The text after the number of proxies with the problem."""
    hint: str
    state: str = ERROR


def check_proxies(rows: Sequence[Row], gone: Sequence[str], now: float) -> Iterator[Line]:
    """Check whether the proxies are connected, run their configuration, and have a healthy service."""
    if not rows:
        hint = "start one with `meshd sidecar --upstream :8080 --service NAME`"
        yield Line(PROXIES, WARNING, "no proxy is connected", hint=hint)
    for status, what, hint in _DISCONNECTED:
        away = [f"{row['name']}: {row['absent']}" for row in rows if row["status"] == status]
        if away:
            yield Line(PROXIES, ERROR, f"{len(away)} of {len(rows)} {what}", first(away), hint)
    # The last known values of the other proxies may be wrong now.
    connected = [row for row in rows if not row["absent"]]
    all_connected = len(connected) == len(rows)
    if rows and all_connected:
        yield Line(PROXIES, OK, f"{counted(len(rows), 'proxy', 'proxies')}, all connected")
    starting = _starting(connected)
    if starting:
        details = [f"{name}: {why}" for name, why in starting.items()]
        yield Line(PROXIES, OK, f"{len(starting)} of {len(rows)} are starting", first(details))
    running = [row for row in connected if row["name"] not in starting]
    for each in (*_PROXY_CHECKS, _certificates(now)) if running else ():
        wrong = [f"{row['name']}: {why}" for row in running if (why := each.why(row))]
        if wrong:
            yield Line(PROXIES, each.state, f"{len(wrong)} of {len(connected)} {each.bad}", first(wrong), each.hint)
        elif each.good:
            yield Line(PROXIES, OK, each.good[0 if len(running) == len(rows) else 1])
    if gone:
        text = f"{counted(len(gone), 'service')} without any proxy: callers get status 503"
        yield Line(PROXIES, WARNING, text, first(gone), "start a proxy, or remove them with `meshd forget NAME`")


def check_served_certificates(certificates: Sequence[CertificateStatus]) -> Iterator[Line]:
    """Check the certificates that gateways and sidecars serve to clients outside the mesh."""
    for state, what in ((ERROR, "refuse"), (WARNING, "refuse, now or soon,")):
        found = [each for each in certificates if each.state == state]
        if found:
            whom = "clients" if state == ERROR else "some clients"
            text = f"{whom} outside the mesh {what} {len(found)} of {counted(len(certificates), 'certificate')}"
            details = (f"{each.name}: {': '.join(filter(None, (each.problem, each.fix)))}" for each in found)
            yield Line(PROXIES, state, text, first(tuple(details)), "`meshd proxy-status` shows the proxies")
    if certificates and all(each.state == OK for each in certificates):
        good = "is valid" if len(certificates) == 1 else "are all valid"
        yield Line(PROXIES, OK, f"{counted(len(certificates), 'certificate')} for clients outside the mesh {good}")


_DISCONNECTED: Final = (
    (
        "SILENT",
        "are silent",
        "start them again, or remove them with `meshd forget NAME`; if they run, `meshd check` on their machines shows why",
    ),
    ("UNKNOWN", "are not connected", "run this check again after 30 seconds: running proxies connect again by then"),
)
"""The states of proxies that are not connected, with the text and the fix."""


def _starting(rows: Sequence[Row]) -> dict[str, str]:
    """What each new proxy still waits for, by name. Proxies with a real problem are left out."""
    served = {(row["namespace"], row["service"]) for row in rows if row["healthy"]}
    found = {}
    for row in rows:
        if not row["starting"] or row["reason"] or row["held_back"] or row["status"] == "REFUSED":
            continue
        if row["status"] == "NEVER":
            found[row["name"]] = "it waits for its first configuration"
        elif why := _health_problem(row):
            # Without another instance, the callers of the service get errors now.
            if why == NOT_PROBED or (row["namespace"], row["service"]) in served:
                found[row["name"]] = why
        elif row["status"] == "STALE":
            found[row["name"]] = "it waits for the newest configuration"
    return found


def _refusal_reason(row: Row) -> str:
    if row["status"] == "NEVER":
        return row["reason"] or "it has not applied any configuration yet"
    return row["reason"] or "it gives no reason" if row["status"] == "REFUSED" else ""


def _health_problem(row: Row) -> str:
    return row["trouble"] or "the service does not respond" if row["health"] == "UNHEALTHY" else ""


def _certificates(now: float) -> _ProxyCheck:
    def ended(row: Row) -> str:
        until = row["certificate"]
        return f"at {until}" if until and datetime.fromisoformat(until).timestamp() <= now else ""

    hint = "`meshd check` on their machines shows the reason and the solution"
    good = ("all have a valid mesh certificate", "the others have a valid mesh certificate")
    return _ProxyCheck(ended, good, "have an expired mesh certificate", hint)


_PROXY_CHECKS: Final = (
    _ProxyCheck(
        _refusal_reason,
        ("all run their configuration", "the others run their configuration"),
        "could not apply their configuration",
        "correct the errors in their reasons; until then they keep the old configuration",
    ),
    _ProxyCheck(
        lambda row: (
            f"runs {row['version']}, not {row['published']}" if row["status"] == "STALE" and row["published"] else ""
        ),
        None,
        "do not run the newest configuration yet",
        "`meshd wait` waits for them",
        WARNING,
    ),
    _ProxyCheck(
        _health_problem,
        ("all services respond to their sidecars", "the services of the others respond to their sidecars"),
        "have an unhealthy service",
        "check the service; until then callers use other workloads",
    ),
    _ProxyCheck(
        lambda row: counted(row["ejected"], "instance") if row["ejected"] else "",
        None,
        "avoid instances of other services that have failed",
        "`meshd explain` names the instances: repair them, or the network to them",
        WARNING,
    ),
    _ProxyCheck(
        lambda row: str(row["held_back"] or ", ".join(row["left_out"])),
        None,
        "have an old release that does not support all of their configuration",
        "update them",
        WARNING,
    ),
)


OTHERWISE = "look at the requests of this machine's proxies with `meshd tap`"
ATTEMPTS = 6
PAUSE = 0.5
"""A start or a change usually ends within these attempts and seconds. Nagios waits 10 seconds for a plugin."""


def check_mesh(control: str, now: float) -> Iterator[Line]:
    """The result of each check. Those of one part follow each other.

    Args:
        control: As for ``resolve_control_plane``.
        now: Seconds since the epoch.
    """
    known: set[str] = set()
    operator = bool(control) or has_default_control_plane()
    lines = list(_as_operator(control, now, known)) if operator else []
    # The proxies of this machine do not belong to a mesh on another machine.
    if not control:
        fetch = partial(trio.run, partial(inspect_machine, now, links=not operator))
        machine = _settled(fetch, lambda machine: machine.is_changing)
        if not operator:
            lines += _as_member(machine, now)
        lines += _of_machine(machine, lines, known)
    parts = (CONTROL, PROXIES, TRAFFIC, HERE)
    return iter(sorted(lines, key=lambda line: parts.index(line.part) if line.part in parts else len(parts)))


def _settled(fetch: Callable[[], T], changing: Callable[[T], bool]) -> T:
    """Look again while something is starting or getting a change, but only for a moment."""
    found = fetch()
    for _ in range(ATTEMPTS):
        if not changing(found):
            break
        time.sleep(PAUSE)  # noqa: TID251 - a one-shot command has no event loop here
        found = fetch()
    return found


def _as_operator(control: str, now: float, known: set[str]) -> Iterator[Line]:
    """The lines about the whole mesh. The names of its connected proxies are added to ``known``."""
    try:
        service = resolve_control_plane(control, otherwise=OTHERWISE)
        nodes = _settled(partial(_ask, attrs.evolve(service, limits=LIMITS), NodesResponse, "nodes"), _is_changing)
    except StartError as error:
        yield from _without_control_plane(str(error), now, own=not control)
        return
    rows = rows_of(nodes)
    known |= {row["name"] for row in rows if not row["absent"]}
    yield Line(CONTROL, OK, f"{service.name} answers")
    yield from check_proxies(rows, nodes.gone, now)
    yield from check_served_certificates(nodes.certificates)
    try:
        yield from _of_control_plane(service, now)
    except StartError as error:
        yield Line(CONTROL, ERROR, str(error))


def _ask(service: Service, kind: type[T], question: str) -> T:
    return ask_control_plane(service, kind, question)[0]


def _is_changing(nodes: NodesResponse) -> bool:
    return any(row["status"] == "STALE" or (row["starting"] and _health_problem(row)) for row in rows_of(nodes))


def _of_control_plane(service: Service, now: float) -> Iterator[Line]:
    try:
        health = _ask(service, HealthResponse, "health")
    except StartError as error:
        if "is older than this command" not in str(error):
            raise
        health = HealthResponse(now)
        # The console does not return the root certificates.
        if service.url.startswith("https:"):
            roots = describe(_ask(service, BundleResponse, "bundle").bundle)
            yield check_root_certificates([each.not_after for each in roots], now)
    else:
        yield from health.lines
        yield from check_clock(wall_clock() - health.at)
    try:
        findings = _ask(service, tuple[FindingRow, ...], "findings")
    except StartError as error:
        if not health.covered or "status 503" not in str(error):
            raise
        # The control plane waits for a source that has its own line.
        yield Line(CONTROL, ERROR, "the control plane has no configuration yet, so new proxies cannot start")
        return
    yield check_findings([each for each in findings if each.message not in health.covered])


def _without_control_plane(problem: str, now: float, *, own: bool) -> Iterator[Line]:
    """Say that the control plane cannot be used. Its last report shows whether an expired CA is the reason."""
    yield Line(CONTROL, ERROR, problem)
    state = _own_state() if own else None
    if state is None:
        return
    # This module is large, and only needed now.
    from meshd.control.ca.signing.rotation import Reports

    for each in Reports(state, lambda: now).read()[0][:1]:
        if 0 < each.not_after <= now:
            yield expired("a CA certificate of the mesh", each.source)


def _own_state() -> Path | None:
    """The state directory of this user's control plane on this machine, also if it does not run."""
    running = find_own()
    state = Path(running.state) if running is not None and running.state else state_home(os.environ) / "control"
    return state if os.path.isdir(state) else None  # noqa: PTH112 - it raises no error without a permission


def _as_member(machine: Machine, now: float) -> Iterator[Line]:
    """The lines about the control plane, for a user who is not its operator."""
    failed_here = [link.problem and is_loopback(Address.parse(link.address).host) for link in machine.links]
    if not machine.needs_no_control_plane or (failed_here and all(failed_here) and _own_state() is not None):
        yield from _as_operator("", now, set())
        return
    yield from check_links(machine, now)
    yield from check_identities(machine, now)
    yield from reported_requests(machine)


def _of_machine(machine: Machine, before: Sequence[Line], known: set[str]) -> list[Line]:
    """The lines about this machine's programs, without the problems that the control plane has reported."""
    reachable = not before or any(line.part == CONTROL and line.state == OK for line in before)
    lines = list(check_local_proxies(machine, known, reachable=reachable))
    served = [each for proxy in machine.proxies if proxy.node not in known for each in proxy.served]
    hint = "renew or correct them; running proxies read changed files"
    lines += (attrs.evolve(line, part=HERE, hint=line.hint and hint) for line in check_served_certificates(served))
    # The proxies know the exact reasons, and know them seconds before the control plane does.
    reported_states = {line.state for line in before if line.part == TRAFFIC}
    for line in check_requests(recorded_requests(machine.proxies), "meshd tap"):
        if line.state != OK or not reported_states:
            lines.append(attrs.evolve(line, part=HERE))
    return lines
