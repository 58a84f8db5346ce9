"""Polls the request recorders of the proxies of this machine, or of the whole mesh."""

from __future__ import annotations

import math
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress

import attrs
import trio

from meshd.app.process.runtime import open_dependencies
from meshd.cli.clients.control import check_release, request_error, resolve_control_plane
from meshd.cli.clients.meshes import hot_restart_directory
from meshd.cli.clients.proxy import AdminEndpoint, client_of, fetch_from_proxies, find_proxies
from meshd.cli.clients.runner import open_client
from meshd.errors import UNREACHABLE, WRONG_USAGE, ConfigError, StartError
from meshd.net.address import Address
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Limits, Service, ServiceError, response_error_message
from meshd.protocol.messages.proxy import write
from meshd.protocol.messages.recorder import (
    MAX_TAP_PERIOD,
    MAX_TAP_REQUESTS,
    IncompleteRecords,
    NotRecording,
    ProxyTapResult,
    RecordedRequest,
    RecordGap,
    TapRequest,
    TapResponse,
)
from meshd.telemetry.recorder.json import MAX_RESPONSE_RECORDS
from meshd.text import first_names, format_count
from meshd.unknown import Unknown, UnknownResult

POLL_INTERVAL = 0.25
"""Seconds between two requests for new records."""
RETRY_INTERVAL = 2.0
"""Seconds until a silent proxy is asked again, and between two searches for new proxies."""
OVERLAP = 0.25
"""Seconds of the last interval that are requested again.

The workers of one proxy do not respond at the same moment.
"""
JITTER = 0.001
"""Seconds by which the end of one record may differ between two responses, because it is computed from two clocks."""
OVERFLOW_MESSAGE = "there are too many requests to show all of them: select some with --status or --path"

ShowRecord = Callable[[AdminEndpoint, RecordedRequest], None]
Notify = Callable[[str], None]


@attrs.frozen
class TapOptions:
    """The settings of ``meshd tap``."""

    names: tuple[str, ...]
    """The proxies, as for ``find_proxies`` in ``cli/clients/proxy.py``."""
    filters: Mapping[str, str] = attrs.field(factory=dict)
    """``id``, ``status``, ``path``."""
    since: float = 0.0
    """Seconds of the past to show."""
    follow: bool = True
    """Continue with new requests."""


async def tap(options: TapOptions, show: ShowRecord, notify: Notify) -> None:
    """Show requests, the oldest first. With ``follow``, continue until interrupted.

    Raises:
        StartError: there is no proxy, or none responds (exit code 69).
        UnknownResult: without ``follow``, only a proxy that could not be asked may have a record.
    """
    hanging: list[str] = []

    def note_hanging(problem: str) -> None:
        hanging.append(problem)
        notify(problem)

    path = hot_restart_directory(os.environ, announce=True)
    async with open_dependencies() as deps, AsyncExitStack() as clients:
        tapped: set[Address] = set()

        async def find_new() -> list[TappedProxy]:
            if tapped:
                # A proxy that hangs is reported only at the start, and must not delay the requests of others.
                running = await find_proxies(options.names, path, lambda _pid: None, POLL_INTERVAL)
            else:
                running = await find_proxies(options.names, path, report_hanging(note_hanging))
            new_proxies = {proxy.admin: proxy for proxy in running if proxy.admin not in tapped}
            tapped.update(new_proxies)
            return [
                TappedProxy(each, await clients.enter_async_context(client_of(deps, each)))
                for each in new_proxies.values()
            ]

        proxies = await find_new()
        if options.follow:
            notify(f"watching {format_count(len(proxies), 'proxy', 'proxies')}; Ctrl-C stops")
        await watch(proxies, options, show, notify, find_new, hanging=len(hanging))


def report_hanging(notify: Notify) -> Callable[[int], None]:
    """A callback that reports a proxy that does not respond."""
    return lambda pid: notify(f"your proxy with process ID {pid} does not respond: it is hung or suspended")


def report_not_recording(proxies: Iterable[NotRecording], notify: Notify) -> None:
    """Name the proxies whose requests are missing, with one line for each reason."""
    by_reason: dict[str, list[str]] = {}
    for row in proxies:
        by_reason.setdefault(row.reason, []).append(row.proxy)
    for reason, names in by_reason.items():
        notify(f"{first_names(sorted(names))} cannot record requests, because of {reason}: use the access log instead")


async def watch(
    proxies: Sequence[TappedProxy],
    options: TapOptions,
    show: ShowRecord,
    notify: Notify,
    find_new: Callable[[], Awaitable[Sequence[TappedProxy]]] | None = None,
    *,
    hanging: int = 0,
) -> None:
    """Poll the proxies, and show their new records.

    ``find_new`` finds new proxies; it raises StartError when there is none at all. ``hanging``: the number of processes
    whose proxies could not be found.
    """
    started = searched_at = trio.current_time()
    is_first, overflow_reported = True, False
    while True:
        now = trio.current_time()
        if find_new is not None and now >= searched_at + RETRY_INTERVAL:
            searched_at = now
            with suppress(StartError):
                proxies = [*proxies, *await find_new()]
        records = await _poll(proxies, options, now - started + options.since, notify)
        for proxy, record in records:
            show(proxy, record)
        if is_first and options.since:
            gaps = [IncompleteRecords(str(tapped.proxy), tapped.gap) for tapped in proxies if tapped.gap is not None]
            _report_dropped(gaps, notify)
        if is_first and all(tapped.problem for tapped in proxies):
            raise StartError("no proxy responds", exit_code=UNREACHABLE)
        is_first = False
        if not options.follow:
            if not records:
                unasked = sum(bool(tapped.problem or tapped.recording_problem) for tapped in proxies)
                _report_no_record(unasked + hanging, notify)
            return
        if not overflow_reported and not options.filters and any(tapped.shown.missed for tapped in proxies):
            overflow_reported = True
            notify(OVERFLOW_MESSAGE)
        await trio.sleep(POLL_INTERVAL)


def _report_dropped(incomplete: Iterable[IncompleteRecords], notify: Notify) -> None:
    names = sorted({row.proxy for row in incomplete if row.gap.has_dropped})
    if names:
        notify(f"this period is incomplete: {first_names(names)} had no space for some records; use the access log")


def _report_no_record(unasked: int, notify: Notify) -> None:
    """``unasked``: the number of proxies that have not responded, or do not record. Earlier messages have the reasons."""
    if unasked:
        missing = f"the records of {format_count(unasked, 'proxy', 'proxies')} are missing"
        raise UnknownResult([Unknown(missing, "use the access log instead")], "no record was found")
    notify("the proxies have no record of such a request")


async def _poll(
    proxies: Sequence[TappedProxy], options: TapOptions, lookback: float, notify: Notify
) -> list[tuple[AdminEndpoint, RecordedRequest]]:
    """New records, the oldest first. A silent proxy is reported once, and asked again later."""
    now = trio.current_time()
    queries = {tapped: (tapped.client, tapped.query(options, lookback)) for tapped in proxies if now >= tapped.due}
    responses, problems = await fetch_from_proxies(queries)
    for tapped, problem in problems.items():
        if not tapped.problem:
            notify(problem)
        tapped.problem, tapped.due = problem, now + RETRY_INTERVAL
    not_recording = []
    for tapped, response in responses.items():
        if response.problem and response.problem != tapped.recording_problem:
            not_recording.append(NotRecording(str(tapped.proxy), response.problem))
        tapped.problem, tapped.recording_problem, tapped.gap = "", response.problem, response.gap
    report_not_recording(not_recording, notify)
    records = [
        (tapped.proxy, record)
        for tapped, response in responses.items()
        for record in tapped.shown.take(response.requests)
    ]
    return sorted(records, key=lambda each: each[1].ended)


@attrs.define(eq=False)
class RecordCursor:
    """The position in the records of a proxy."""

    missed: int = 0
    """Number of requests that the proxy forgot before they were read. Only known without filters."""
    _last: dict[int, tuple[int, float]] = attrs.field(factory=dict)

    @property
    def until(self) -> float | None:
        """The end of the last record."""
        return max((ended for _, ended in self._last.values()), default=None)

    def take(self, newest_first: Sequence[RecordedRequest]) -> Iterable[RecordedRequest]:
        """The new records, the oldest first."""
        for record in reversed(newest_first):
            worker, number, ended = record.worker, record.number, record.ended
            last, until = self._last.get(worker, (number - 1, 0.0))
            # A new worker starts its numbers again.
            if number > last or ended > until + JITTER:
                self.missed += max(0, number - last - 1)
                self._last[worker] = (number, ended)
                yield record


@attrs.define(eq=False)
class TappedProxy:
    """A proxy, and the position in its records."""

    proxy: AdminEndpoint
    client: ServiceClient
    shown: RecordCursor = attrs.field(factory=RecordCursor)
    problem: str = ""
    """The error of the last request, or ""."""
    due: float = 0.0
    """The next time to ask (trio's clock)."""
    recording_problem: str = ""
    gap: RecordGap | None = None
    """As ``recording_problem``, that of its last response."""

    def query(self, options: TapOptions, lookback: float) -> dict[str, str]:
        """The next query. ``lookback``: seconds to the first moment to show, while there are no records yet."""
        last = self.shown.until
        since = f"-{max(lookback, JITTER):.3f}" if last is None else f"{last - OVERLAP:.6f}"
        return {**options.filters, "since": since, "limit": str(MAX_RESPONSE_RECORDS)}


LIMITS = Limits(answer=10.0, total=10.0, body=64 * 1024 * 1024)
NO_PROXIES = "no proxy is connected to the control plane; `meshd proxy-status` lists the proxies"
FALLBACK_HINT = "omit --mesh and --control, to see only the proxies of this machine"
NO_ADDRESS = Address("", 0)


async def tap_mesh(options: TapOptions, control: str, show: ShowRecord, notify: Notify) -> None:
    """As ``tap``, but for a whole mesh through its control plane.

    Args:
        options: The filters. The names are those of proxies on any machine.
        control: As for ``resolve_control_plane``.
        show: Gets each request.
        notify: Gets additional messages.

    Raises:
        StartError: the control plane does not respond, this user may not ask it (exit code 69), or the filters are
            not valid (2).
    """
    try:
        tap_request = TapRequest(
            options.names,
            id=options.filters.get("id", ""),
            status=options.filters.get("status", ""),
            path=options.filters.get("path", ""),
            since=_clamp_seconds(options.since),
            limit=MAX_TAP_REQUESTS,
        )
    except ConfigError as error:
        raise StartError(str(error), exit_code=WRONG_USAGE) from error
    service = resolve_control_plane(control, fallback_hint=FALLBACK_HINT, limits=LIMITS)
    await trio.to_thread.run_sync(check_release, service, abandon_on_cancel=True)
    async with open_client(service) as client:
        await watch_mesh(service, client, options, tap_request, MeshTapOutput(show, notify))


async def watch_mesh(
    service: Service, client: ServiceClient, options: TapOptions, tap_request: TapRequest, output: MeshTapOutput
) -> None:
    """Poll the control plane, and show the new records."""
    responded_at = -math.inf
    while True:
        started = trio.current_time()
        if responded_at > -math.inf:
            tap_request = attrs.evolve(tap_request, since=_clamp_seconds(started - responded_at))
        try:
            response = await client.fetch_json(TapResponse, "requests", body=write(tap_request), repeatable=True)
        except ServiceError as error:
            if error.status == 400:
                raise StartError(response_error_message(error.body), exit_code=WRONG_USAGE) from error
            if responded_at == -math.inf or not error.temporary:
                raise request_error(service, FALLBACK_HINT, error) from error
            output.report_error(str(error))
            await trio.sleep(RETRY_INTERVAL)
            continue
        output.show_response(
            response, first=responded_at == -math.inf, live=options.follow, filtered=bool(options.filters)
        )
        if not options.follow:
            return
        responded_at = started
        await trio.sleep(POLL_INTERVAL)


@attrs.define(eq=False)
class MeshTapOutput:
    """The requests and messages that were already printed."""

    show: ShowRecord
    notify: Notify
    _cursors: dict[tuple[str, str], RecordCursor] = attrs.field(factory=dict)
    _overflow_reported: bool = False
    _error: str = ""
    _not_recording: frozenset[NotRecording] = frozenset()

    def show_response(self, response: TapResponse, *, first: bool, live: bool, filtered: bool) -> None:
        """Print new requests, the oldest first.

        Raises:
            StartError: there are none, no more will come, and not every proxy could be asked.
        """
        self._error = ""
        if first:
            for line in _response_notices(response, live=live):
                self.notify(line)
            _report_dropped(response.incomplete, self.notify)
        not_recording = frozenset(response.not_recording)
        report_not_recording(not_recording - self._not_recording, self.notify)
        self._not_recording = not_recording
        records = [
            (AdminEndpoint(each.workload, each.namespace, each.kind, NO_ADDRESS, node=each.name), record)
            for each in response.proxies
            for record in self._new_records(each)
        ]
        for proxy, record in sorted(records, key=lambda each: each[1].ended):
            self.show(proxy, record)
        missed = response.more if first else not filtered and any(cursor.missed for cursor in self._cursors.values())
        if missed and not self._overflow_reported:
            self._overflow_reported = True
            self.notify(OVERFLOW_MESSAGE)
        if not live and not records:
            if not response.queried + response.older:
                raise StartError(NO_PROXIES, exit_code=UNREACHABLE)
            _report_no_record(response.silent + response.older + len(not_recording), self.notify)

    def report_error(self, problem: str) -> None:
        """Report a missing response, once until there is a response again."""
        if not self._error:
            self.notify(f"{problem}; retrying")
        self._error = problem

    def _new_records(self, proxy: ProxyTapResult) -> Iterable[RecordedRequest]:
        cursor = self._cursors.setdefault((proxy.namespace, proxy.name), RecordCursor())
        return cursor.take(proxy.requests)


def _response_notices(response: TapResponse, *, live: bool) -> Iterable[str]:
    if live and not response.queried + response.older:
        yield f"{NO_PROXIES}. Requests appear as soon as a proxy connects; Ctrl-C stops"
    elif live:
        yield f"watching {format_count(response.queried, 'proxy', 'proxies')}; Ctrl-C stops"
    if response.silent:
        yield f"{response.silent} of {format_count(response.queried, 'proxy', 'proxies')} did not respond"
    if response.older:
        older = f"{format_count(response.older, 'proxy', 'proxies')} of an older release"
        yield f"{older} cannot be queried: upgrade meshd there"


def _clamp_seconds(seconds: float) -> int:
    return min(math.ceil(seconds), MAX_TAP_PERIOD)
