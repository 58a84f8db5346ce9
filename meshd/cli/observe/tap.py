"""``meshd tap`` and ``meshd why``: requests from the request recorders of local proxies or of the whole mesh."""

from __future__ import annotations

import math
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TypeVar

import attrs
import trio

from meshd.app.process.runtime import expected_error, open_dependencies
from meshd.cli.clients import control as clients_control
from meshd.cli.clients.control import hot_restart_directory
from meshd.cli.clients.proxy import NO_PROXY, Proxy, ask_all, client_of, find
from meshd.cli.observe.text import Hop, Record, in_order
from meshd.errors import ConfigError, MeshdError, StartError
from meshd.net.address import Address
from meshd.net.clients import ClientContext as OutsideWorld
from meshd.net.clients import Limits, Service, ServiceClient, ServiceError
from meshd.net.clients.service import response_error_message
from meshd.protocol.messages.proxy import write
from meshd.protocol.messages.recorder import (
    MOST_SECONDS,
    MOST_SHOWN,
    ProxySightings,
    RecallRequest,
    RecallResponse,
    TapRequest,
    TapResponse,
)
from meshd.telemetry.recorder.json import MOST

# ``meshd tap`` and ``meshd why``: the requests that proxies remember, live and afterwards.

LOOK = 0.25
"""Seconds between two requests for new records."""
AGAIN = 2.0
"""Seconds until a silent proxy is asked again, and between two searches for new proxies."""
OVERLAP = 0.25
"""Seconds of the last interval that are requested again.

The workers of one proxy do not respond at the same moment.
"""
JITTER = 0.001
"""Seconds by which the end of one record may differ between two responses, because it is computed from two clocks."""
MOST_NAMED = 5
TOO_MANY = "there are too many requests to show all of them: select some with --status or --path"

Show = Callable[[Proxy, Record], None]
Tell = Callable[[str], None]
T = TypeVar("T")


@attrs.frozen
class TapOptions:
    """The settings of ``meshd tap``."""

    names: tuple[str, ...]
    """See ``local_proxy_admin_client.find``."""
    filters: Mapping[str, str] = attrs.field(factory=dict)
    """``id``, ``status``, ``path``."""
    since: float = 0.0
    """Seconds of the past to show."""
    follow: bool = True
    """Continue with new requests."""


def tap(looking: TapOptions, show: Show, tell: Tell) -> None:
    """Show requests, the oldest first. With ``follow``, continue until interrupted.

    Raises:
        StartError: there is no proxy, or none responds (exit code 69).
    """
    run(partial(_tap, looking, show, tell))


def why(request: str, names: Sequence[str], tell: Tell) -> list[Hop]:
    """The records of all proxies about one request, in the order of its path.

    Args:
        request: Its ID or trace ID, or the beginning of one.
        names: See ``local_proxy_admin_client.find``.
        tell: Gets the proxies that do not respond.

    Raises:
        StartError: no proxy remembers it, or several requests begin with this text (exit code 1), or no proxy could
            be asked (69).
    """
    return run(partial(_why, request, names, tell))


def run(work: Callable[[], Awaitable[T]]) -> T:
    """Run an asynchronous function, and raise only errors for the user."""
    try:
        return trio.run(work)
    except BaseExceptionGroup as group:
        error = expected_error(group)
        if not isinstance(error, MeshdError):
            raise
        raise error from None


async def _tap(looking: TapOptions, show: Show, tell: Tell) -> None:
    place = hot_restart_directory(os.environ, tell=True)
    async with open_dependencies() as world, AsyncExitStack() as clients:
        known: set[Address] = set()

        async def join() -> list[TappedProxy]:
            # After this time, a proxy that hangs must not delay the requests of others.
            found = await find(looking.names, place, *((_hanging(tell),) if not known else (_nobody, LOOK)))
            fresh = {proxy.admin: proxy for proxy in found if proxy.admin not in known}
            known.update(fresh)
            return [
                TappedProxy(each, await clients.enter_async_context(client_of(world, each))) for each in fresh.values()
            ]

        views = await join()
        if looking.follow:
            tell(f"watching {len(views)} {'proxy' if len(views) == 1 else 'proxies'}; Ctrl-C stops")
        await watch(views, looking, show, tell, join)


def _hanging(tell: Tell) -> Callable[[int], None]:
    return lambda pid: tell(f"your proxy with process ID {pid} does not respond: it hangs, or was stopped")


def _nobody(_pid: int) -> None:
    """The proxy was already reported."""


async def watch(
    views: Sequence[TappedProxy],
    looking: TapOptions,
    show: Show,
    tell: Tell,
    join: Callable[[], Awaitable[Sequence[TappedProxy]]] | None = None,
) -> None:
    """See ``tap``. ``join`` finds new proxies; it raises StartError when there is none at all."""
    began = joined = trio.current_time()
    hidden = False
    while True:
        now = trio.current_time()
        if join is not None and now >= joined + AGAIN:
            joined = now
            with suppress(StartError):
                views = [*views, *await join()]
        fresh = await _look(views, looking, now - began + looking.since, tell)
        for proxy, record in fresh:
            show(proxy, record)
        if now == began and all(view.problem for view in views):
            raise StartError("no proxy responds", exit_code=NO_PROXY)
        if not looking.follow:
            if not fresh:
                tell("the proxies remember no such request")
            return
        if not hidden and not looking.filters and any(view.shown.missed for view in views):
            hidden = True
            tell(TOO_MANY)
        await trio.sleep(LOOK)


async def _look(
    views: Sequence[TappedProxy], looking: TapOptions, back: float, tell: Tell
) -> list[tuple[Proxy, Record]]:
    """New records, the oldest first. A silent proxy is reported once, and asked again later."""
    now = trio.current_time()
    asked = {view: (view.client, view.query(looking, back)) for view in views if now >= view.due}
    answers, silent = await ask_all(asked)
    for view, problem in silent.items():
        if not view.problem:
            tell(problem)
        view.problem, view.due = problem, now + AGAIN
    for view in answers:
        view.problem = ""
    fresh = [(view.proxy, record) for view, answer in answers.items() for record in view.shown.take(answer.requests)]
    return sorted(fresh, key=lambda each: each[1]["ended"])


@attrs.define(eq=False)
class RecordCursor:
    """The position in the records of a proxy."""

    missed: int = 0
    """Number of requests that the proxy forgot before they were read. Only known without filters."""
    # The rest of the mutable state: number and end of the last record of each worker.
    _last: dict[int, tuple[int, float]] = attrs.field(factory=dict)

    @property
    def until(self) -> float | None:
        """The end of the last record."""
        return max((ended for _, ended in self._last.values()), default=None)

    def take(self, newest_first: Sequence[Record]) -> Iterable[Record]:
        """The new records, the oldest first."""
        for record in reversed(newest_first):
            worker, number, ended = record.get("worker", 0), record["number"], record["ended"]
            last, until = self._last.get(worker, (number - 1, 0.0))
            # A new worker starts its numbers again.
            if number > last or ended > until + JITTER:
                self.missed += max(0, number - last - 1)
                self._last[worker] = (number, ended)
                yield record


@attrs.define(eq=False)
class TappedProxy:
    """A proxy, and the position in its records."""

    proxy: Proxy
    client: ServiceClient
    shown: RecordCursor = attrs.field(factory=RecordCursor)
    problem: str = ""
    """The error of the last request, or ""."""
    due: float = 0.0
    """The next time to ask (trio's clock)."""

    def query(self, looking: TapOptions, back: float) -> dict[str, str]:
        """The next query. ``back``: seconds to the first moment to show, while there are no records yet."""
        last = self.shown.until
        since = f"-{max(back, JITTER):.3f}" if last is None else f"{last - OVERLAP:.6f}"
        return {**looking.filters, "since": since, "limit": str(MOST)}


def why_in_mesh(request: str, control: str, tell: Tell) -> list[Hop]:
    """As ``why``, but for all proxies of a mesh through its control plane.

    Raises:
        StartError: as ``why``; or there is no control plane (exit code 69), or the ID is not valid (2).
    """
    try:
        asked = RecallRequest(request)
    except ConfigError as error:
        raise StartError(f"{request[:80]!r}: {error.message}", exit_code=2) from error
    service = clients_control.resolve_control_plane(
        control, otherwise="ask the proxies directly: omit --mesh and --control"
    )
    try:
        (answer,) = clients_control.ask(service, RecallResponse, "recall", [write(asked)])
    except ServiceError as error:
        raise StartError(response_error_message(error.body), exit_code=2) from error
    if answer.silent:
        tell(f"{answer.silent} of {answer.asked} proxies did not respond (ended, or of an older release)")
    return _one_request(
        request,
        [
            Hop(f"{each.kind} {each.namespace}/{each.name}", attrs.asdict(record))
            for each in answer.proxies
            for record in each.requests
        ],
        answer.asked - answer.silent,
    )


async def _why(request: str, names: Sequence[str], tell: Tell) -> list[Hop]:
    async with open_dependencies() as world, AsyncExitStack() as clients:
        proxies = await find(names, hot_restart_directory(os.environ, tell=True), _hanging(tell))
        asked = {proxy: await clients.enter_async_context(client_of(world, proxy)) for proxy in proxies}
        return await collect_request_hops(request, asked, tell)


async def collect_request_hops(request: str, proxies: Mapping[Proxy, ServiceClient], tell: Tell) -> list[Hop]:
    """See ``why``."""
    query = {"id": request, "limit": str(MOST)}
    answers, silent = await ask_all({proxy: (client, query) for proxy, client in proxies.items()})
    for problem in silent.values():
        tell(problem)
    if not answers:
        raise StartError("no proxy responds", exit_code=NO_PROXY)
    found = [Hop(str(proxy), record) for proxy, answer in answers.items() for record in answer.requests]
    return _one_request(request, found, len(answers))


def _one_request(request: str, found: Sequence[Hop], answers: int) -> list[Hop]:
    """The hops in order, if they belong to one request."""
    hops = in_order(found)
    if not hops:
        asked = f"{answers} {'proxy remembers' if answers == 1 else 'proxies remember'}"
        raise StartError(
            f"none of the requests that {asked} is {request!r}. A proxy keeps only its last requests, and at hundreds"
            " per second not all of them (--limit recorded=...). A gateway replaces the IDs of external requests:"
            " find the new ID with `meshd tap --since 1h`",
            exit_code=1,
        )
    ids = list(dict.fromkeys(hop.record["id"] for hop in hops if hop.record["id"].startswith(request)))
    if len(ids) > 1:
        more = ", ..." if len(ids) > MOST_NAMED else ""
        raise StartError(f"{len(ids)} requests begin with this text: {', '.join(ids[:MOST_NAMED])}{more}", exit_code=1)
    return hops


# ``meshd tap --mesh``: the requests of all proxies on all machines, through the control plane.

LIMITS = Limits(answer=10.0, total=10.0, body=64 * 1024 * 1024)
NO_PROXIES = "no proxy is connected to the control plane; `meshd proxy-status` lists the proxies"
OTHERWISE = "omit --mesh and --control, to see only the proxies of this machine"
NOWHERE = Address("", 0)


def tap_mesh(looking: TapOptions, control: str, show: Show, tell: Tell) -> None:
    """As ``tap``, but for a whole mesh through its control plane.

    Args:
        looking: The filters. The names are those of proxies on any machine.
        control: As for ``control_plane_client.resolve_control_plane``.
        show: Gets each request.
        tell: Gets additional messages.

    Raises:
        StartError: the control plane does not respond, this user may not ask it (exit code 69), or the filters are
            not valid (2).
    """
    try:
        asked = TapRequest(looking.names, **looking.filters, since=_seconds(looking.since), limit=MOST_SHOWN)
    except ConfigError as error:
        raise StartError(str(error), exit_code=2) from error
    service = attrs.evolve(clients_control.resolve_control_plane(control, otherwise=OTHERWISE), limits=LIMITS)
    run(partial(_tap_mesh, service, looking, asked, show, tell))


async def _tap_mesh(service: Service, looking: TapOptions, asked: TapRequest, show: Show, tell: Tell) -> None:
    async with open_dependencies() as world:
        outside = OutsideWorld(world.network, world.resolver, world.timers, world.rng, world.wall_clock)
        client = ServiceClient(service, outside)
        try:
            await watch_mesh(service, client, looking, asked, MeshTapOutput(show, tell))
        finally:
            client.close()


async def watch_mesh(
    service: Service, client: ServiceClient, looking: TapOptions, asked: TapRequest, telling: MeshTapOutput
) -> None:
    """See ``tap_mesh``."""
    answered = -math.inf
    while True:
        began = trio.current_time()
        if answered > -math.inf:
            asked = attrs.evolve(asked, since=_seconds(began - answered))
        try:
            answer = await client.ask(TapResponse, "requests", body=write(asked), repeatable=True)
        except ServiceError as error:
            if error.status == 400:
                raise StartError(response_error_message(error.body), exit_code=2) from error
            if answered == -math.inf or not error.passing:
                raise clients_control.request_error(service, OTHERWISE, error) from error
            telling.trouble(str(error))
            await trio.sleep(AGAIN)
            continue
        telling.answer(answer, first=answered == -math.inf, live=looking.follow, filtered=bool(looking.filters))
        if not looking.follow:
            return
        answered = began
        await trio.sleep(LOOK)


@attrs.define(eq=False)
class MeshTapOutput:
    """The requests and messages that were already printed."""

    show: Show
    tell: Tell
    # The rest of the mutable state: the last printed request of each proxy, and the last message.
    _shown: dict[tuple[str, str], RecordCursor] = attrs.field(factory=dict)
    _hidden: bool = False
    _trouble: str = ""

    def answer(self, answer: TapResponse, *, first: bool, live: bool, filtered: bool) -> None:
        """Print new requests, the oldest first."""
        self._trouble = ""
        if first:
            for line in _about(answer, live=live):
                self.tell(line)
        fresh = [(_proxy(each), record) for each in answer.proxies for record in self._fresh(each)]
        for proxy, record in sorted(fresh, key=lambda each: each[1]["ended"]):
            self.show(proxy, record)
        missed = answer.more if first else not filtered and any(shown.missed for shown in self._shown.values())
        if missed and not self._hidden:
            self._hidden = True
            self.tell(TOO_MANY)
        if not live and not fresh:
            self.tell("the proxies remember no such request" if answer.asked + answer.older else NO_PROXIES)

    def trouble(self, problem: str) -> None:
        """Report a missing response, once until there is a response again."""
        if not self._trouble:
            self.tell(f"{problem}; asking again")
        self._trouble = problem

    def _fresh(self, proxy: ProxySightings) -> Iterable[Record]:
        shown = self._shown.setdefault((proxy.namespace, proxy.name), RecordCursor())
        node: Mapping[str, str] = {"node": proxy.name}
        return shown.take([{**node, **attrs.asdict(seen)} for seen in proxy.requests])


def _about(answer: TapResponse, *, live: bool) -> Iterable[str]:
    if live and not answer.asked + answer.older:
        yield f"{NO_PROXIES}. Requests appear as soon as a proxy connects; Ctrl-C stops"
    elif live:
        yield f"watching {answer.asked} {'proxy' if answer.asked == 1 else 'proxies'}; Ctrl-C stops"
    if answer.silent:
        yield f"{answer.silent} of {answer.asked} proxies did not respond"
    if answer.older:
        older = f"{answer.older} {'proxy' if answer.older == 1 else 'proxies'} of an older release"
        yield f"{older} cannot be asked: update them, or run `meshd tap` on their machines"


def _proxy(each: ProxySightings) -> Proxy:
    return Proxy(each.workload, each.namespace, each.kind, NOWHERE)


def _seconds(seconds: float) -> int:
    return min(math.ceil(seconds), MOST_SECONDS)
