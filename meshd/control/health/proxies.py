"""Judges the proxies of a mesh by the data of a control plane. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

import attrs

from meshd.control.health.certificates import check_served_certificates
from meshd.control.health.lines import RETRY_HINT, Predicate, as_unknown, first_details, label, predicate, report
from meshd.control.health.rows import status_rows
from meshd.protocol.messages.health import ERROR, OK, PROXIES, WARNING, Check, Line
from meshd.protocol.messages.proxy import NodesResponse
from meshd.text import format_count

Row = Mapping[str, Any]
"""A row of ``meshd proxy-status``."""

MAX_NAMED_SERVICES: Final = 5

_DISCONNECTED: Final = (
    (
        "SILENT",
        predicate("is", "silent"),
        "start the proxy again, or remove it with `meshd forget NAME`; if it is running, run `meshd check` on its machine",
    ),
    ("UNKNOWN", predicate("is", "not connected"), "check again in 30 seconds: running proxies reconnect by then"),
)
"""The states of proxies that are not connected, with the text and the fix."""
_STARTUP_WAITS: Final = {
    "NEVER": "it is waiting for its first configuration",
    "STALE": "it is waiting for the latest configuration",
}


def check_nodes(nodes: NodesResponse, now: float, *, complete: bool = True, changed: bool = False) -> Iterator[Line]:
    """Yield all lines about the proxies of a control plane.

    Args:
        nodes: The proxies.
        now: Seconds since the epoch.
        complete: False if other control planes may have more proxies.
        changed: Whether the configuration has just changed.
    """
    expected = [each for each in nodes.absent if each.expected]
    has_all = complete and not (expected or nodes.incomplete)
    if expected:
        awaited = format_count(len(expected), "proxy", "proxies")
        text = f"the control plane has just started or resumed, and is waiting for {awaited}"
        yield as_unknown(Line(PROXIES, OK, text, hint=RETRY_HINT, check=Check.PROXIES.value))
    if (rows := _known_rows(nodes)) or has_all:
        stuck = {f"{each.name}.{each.namespace}" for each in nodes.stuck}
        updating = {row["name"] for row in rows} - stuck if changed else set()
        yield from label(Check.PROXIES, check_proxies(rows, now, updating=updating))
    if has_all and not changed:
        hint = "start `meshd gateway` with these labels and without --config, or correct the selector"
        yield from label(Check.PROXIES, report(PROXIES, WARNING, UNSERVED_GATEWAYS, nodes.unserved, hint))
    for line in label(
        Check.SERVED_CERTIFICATES, check_served_certificates(nodes.certificates, now, nodes.more_certificates)
    ):
        hint = f"{line.hint}; `meshd proxy-status` shows the affected proxies" if line.state == ERROR else line.hint
        yield attrs.evolve(line, hint=hint)


def _known_rows(nodes: NodesResponse) -> Sequence[Row]:
    """Leave out the proxies whose control plane has just started, or does not respond: its error is their reason."""
    unknown = (each for each in nodes.absent if each.expected or each.reason in nodes.incomplete)
    keys = {(each.name, each.namespace, each.service_account) for each in unknown}
    others = tuple(each for each in nodes.nodes if (each.name, each.namespace, each.service_account) not in keys)
    return status_rows(attrs.evolve(nodes, nodes=others))


UNSERVED_GATEWAYS: Final = "some Gateways select no running gateway of this mesh, so their routes are not in use"


def is_changing(nodes: NodesResponse) -> bool:
    """Whether a problem may end within seconds: a change, a start, or a new connection."""
    return any(
        row["status"] in ("STALE", "UNKNOWN")
        or (row["starting"] and row["health"] == "UNHEALTHY")
        or (row["kind"], row["status"]) == ("agent", "NEVER")
        for row in status_rows(nodes)
    )


@attrs.frozen
class _ProxyCheck:
    """A check for each proxy."""

    find_problem: Callable[[Row], str]
    """The problem of a proxy, "" if there is none."""
    success_texts: tuple[str, str] | None
    """The texts when no proxy has the problem, and when no connected one has it. None prints nothing."""
    failure_text: Predicate
    """The text after the number of proxies with the problem."""
    hint: str
    state: str = ERROR
    follows_changes: bool = False
    """Whether the problem is normal for some seconds after a change."""
    contradicts_success: Callable[[Row], str] = lambda _row: ""
    """A problem of another check, with which the success text would be wrong."""


def check_proxies(rows: Sequence[Row], now: float, *, updating: Collection[str] = ()) -> Iterator[Line]:
    """Check whether the proxies are connected, run their configuration, and have a valid certificate.

    ``updating``: the names of the proxies that may still be applying a recent change.
    """
    yield from _connection_lines(rows)
    yield from _expiry_lines(rows, now)
    # The last known values of the other proxies may be wrong now.
    connected = [row for row in rows if not row["absent"]]
    starting = {row["name"]: _STARTUP_WAITS[row["status"]] for row in connected if _waits_for_configuration(row)}
    details = (f"{name}: {reason}" for name, reason in starting.items())
    yield from report(PROXIES, OK, predicate("is", "starting").about(len(starting), len(rows)), details, "")
    running = [row for row in connected if row["name"] not in starting]
    for check in (*_PROXY_CHECKS, _certificate_check(now)) if running else ():
        if line := _failure_line(check, running, len(connected), updating):
            yield line
        elif check.success_texts and not any(map(check.contradicts_success, running)):
            yield Line(PROXIES, OK, check.success_texts[0 if len(running) == len(rows) else 1])


def _connection_lines(rows: Sequence[Row]) -> Iterator[Line]:
    if not rows:
        hint = "start one with `meshd sidecar --upstream :8080 --service NAME`"
        yield Line(PROXIES, WARNING, "no proxy is connected", hint=hint)
    for status, description, hint in _DISCONNECTED:
        if absent := [row for row in rows if row["status"] == status]:
            details = first_details([f"{row['name']}: {row['absent']}" for row in absent])
            text = description.about(len(absent), len(rows))
            yield Line(PROXIES, ERROR, text, details, hint, services=_services_of(absent))
    if rows and not any(row["absent"] for row in rows):
        yield Line(PROXIES, OK, f"{format_count(len(rows), 'proxy', 'proxies')}, all connected")


def _expiry_lines(rows: Sequence[Row], now: float) -> Iterator[Line]:
    if expired := [f"{row['name']}: {when}" for row in rows if row["absent"] and (when := _expiry(row, now))]:
        text = predicate("is", "not connected, with an expired mesh certificate").about(len(expired), len(rows))
        hint = "a proxy that has joined with a token must join again; `meshd check` on its machine shows how"
        yield Line(PROXIES, ERROR, text, first_details(expired), hint)


def _failure_line(check: _ProxyCheck, rows: Sequence[Row], total: int, updating: Collection[str]) -> Line | None:
    """None if all proxies pass. A failure is no problem while its proxy applies a change."""
    failed = [(row["name"], reason) for row in rows if (reason := check.find_problem(row))]
    if not failed:
        return None
    lasting = [(name, reason) for name, reason in failed if not (check.follows_changes and name in updating)]
    problems = [f"{name}: {reason}" for name, reason in lasting or failed]
    text = check.failure_text.about(len(problems), total)
    names = {name for name, _ in lasting or failed}
    services = _services_of(row for row in rows if row["name"] in names)
    return Line(PROXIES, check.state if lasting else OK, text, first_details(problems), check.hint, services=services)


def _services_of(rows: Iterable[Row]) -> tuple[str, ...]:
    names = dict.fromkeys(f"{row['service']}.{row['namespace']}" for row in rows if row["service"])
    return tuple(names)[:MAX_NAMED_SERVICES]


def _waits_for_configuration(row: Row) -> bool:
    """Whether a proxy is new, and has no real problem."""
    return bool(row["starting"]) and row["status"] in _STARTUP_WAITS and not (row["reason"] or row["held_back"])


def _refusal_reason(row: Row) -> str:
    """Why a proxy will not get or apply its configuration without help; "" if it will."""
    if row["held_back"]:
        return str(row["held_back"])
    # A node agent has a reason only if the control plane refuses it.
    if row["download_fails"] or (row["kind"] == "agent" and row["reason"]):
        return str(row["reason"])
    if row["status"] == "NEVER":
        return row["reason"] or "it has not applied any configuration yet"
    return row["reason"] or "it reported no reason" if row["status"] == "REFUSED" else ""


def _outdated_version(row: Row) -> str:
    is_outdated = row["status"] == "STALE" and row["published"] and not _refusal_reason(row)
    return f"runs {row['version']}, not {row['published']}" if is_outdated else ""


def _expiry(row: Row, now: float) -> str:
    """When the last known certificate of a proxy has expired; "" if it is valid."""
    until = row["certificate"]
    return f"at {until}" if until and datetime.fromisoformat(until).timestamp() <= now else ""


def _certificate_check(now: float) -> _ProxyCheck:
    hint = "run `meshd check` on the proxy's machine for the cause and the fix"
    success_text = ("all have a valid mesh certificate", "the others have a valid mesh certificate")
    return _ProxyCheck(
        lambda row: _expiry(row, now), success_text, predicate("has", "an expired mesh certificate"), hint
    )


_PROXY_CHECKS: Final = (
    _ProxyCheck(
        _refusal_reason,
        ("all run their configuration", "the others run their configuration"),
        Predicate("could not apply its configuration", "could not apply their configuration"),
        "fix the reported error (the proxy's log has details); until then a proxy keeps its last configuration, if it has one",
        contradicts_success=_outdated_version,
    ),
    _ProxyCheck(
        _outdated_version,
        None,
        predicate("does", "not have the latest configuration yet"),
        "`meshd wait` returns when all proxies have it",
        WARNING,
        follows_changes=True,
    ),
    _ProxyCheck(
        lambda row: format_count(row["ejected"], "endpoint") if row["ejected"] else "",
        None,
        predicate("has", "ejected failing endpoints of other services"),
        "`meshd explain` for a request to the service lists them; fix these workloads, or the network path to them",
        WARNING,
    ),
    _ProxyCheck(
        lambda row: ", ".join(row["left_out"]),
        None,
        predicate("is", "on an old release that does not support the whole configuration"),
        "upgrade meshd there",
        WARNING,
    ),
)
