"""Watches the calls after each change of the configuration, and takes a guarded change back if they begin to fail.

A guard belongs to the control plane that has written its change. No other one decides about it, so control planes
that share a store need no agreement. The store refuses the undo if somebody has changed the same resources since.

Changes without a guard are only reported, by ``meshd check``.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter
from pathlib import Path
from secrets import token_hex
from typing import Final

import attrs
import trio

from meshd.certs.spiffe.svid import utc_text
from meshd.config.kinds.problems import Level
from meshd.config.yaml.document import Document
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.requests import Refusal
from meshd.control.audit import AuditWriteError
from meshd.control.autosave import save_json
from meshd.control.graph.builder import HOUR, MINUTE, CallReports
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.graph.routes import RouteReports
from meshd.control.guards.causes import CallGraph
from meshd.control.guards.rises import (
    ALL,
    Baseline,
    CallerView,
    Result,
    Rise,
    Scope,
    SuspectChange,
    accounts_by_caller,
    summarize,
)
from meshd.control.guards.routes import RouteBaseline, RouteView
from meshd.control.guards.verdict import Verdict
from meshd.control.health.lines import first_details, report
from meshd.control.state.files import UnreadableState, list_state, load_state
from meshd.control.store.apply import ChangeOptions, ChangeRefused, ChangeResult, ConfigurationChanger
from meshd.control.store.changes import ROLLBACK, Change
from meshd.control.store.plan import Action, ChangeNotPossible, digest_of
from meshd.disk import files
from meshd.errors import MeshdError
from meshd.grouping import grouped
from meshd.incremental.persistent import difference
from meshd.net.writes import run_write
from meshd.protocol.messages.calls import CallKind
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.health import CONTROL, OK, TRAFFIC, WARNING, Line
from meshd.protocol.messages.operator import ChangeRequest, GuardResponse, GuardState
from meshd.protocol.messages.proxy import read, write
from meshd.text import first_names
from meshd.units import MIB
from meshd.unknown import UNCERTAIN_CODE, Unknown

log = logging.getLogger(__name__)

WATCH_PERIOD: Final = 2 * MINUTE
"""How long the calls after a change without a guard are compared."""
ONSET_REPORTS: Final = 4
"""Failures that begin more than this number of report intervals after such a change have another cause."""
REPLAY_TIME: Final = 5.0
"""Seconds for the replay before a guarded change. The most frequent calls come first."""
BAD_REQUEST: Final = 400
MAX_WATCHES: Final = 10
PAUSE_PER_ACCOUNT: Final = 0.002
"""Seconds. In a large graph, baselines take long, so changes within this pause count as one."""
MAX_GUARDS: Final = 100
"""Running guards. As many ended ones are kept."""
MAX_GUARD_SIZE: Final = 16 * MIB
CHANGE_TIMEOUT: Final = 10 * MINUTE
"""The time for a guarded change, which continues if its operator disconnects."""
UNDO_PERIOD: Final = 2 * MINUTE
"""How long the undo is repeated while the store does not accept it."""
RESUME_PERIOD: Final = MINUTE
"""A guard watches at least this long after a restart, because proxies must connect and report first."""
MAX_INTERRUPTION: Final = 10 * MINUTE
"""A guard does not resume later than this after its end. Nobody expects an undo then."""
REPORT_PERIOD: Final = 10 * MINUTE
"""How long ``meshd check`` names a guard that has not ended with its change in force."""


@attrs.frozen
class Watch:
    """A change, and the calls before it."""

    version: str
    previous: str
    """The version before it."""
    started: float
    ends: float
    scope: Scope
    baselines: tuple[Baseline, ...]
    routes: tuple[RouteBaseline, ...] = ()


@attrs.frozen
class Guard:
    """A guarded change, as its file contains it."""

    id: str
    owner: str
    """The name of the control plane. Several of them can share a state directory."""
    by: str
    watch: Watch
    texts: Mapping[str, tuple[str, str]]
    """The digests before and after the change by name."""
    state: str = GuardState.WATCHING
    reason: str = ""
    ended: float = 0.0
    failing_since: float = 0.0
    """When the guard decided to take the change back."""
    is_resumed: bool = False
    is_read_back: bool = True
    """Whether the control plane has seen the change in its store. The watch of a cluster can be late."""
    prediction: str = ""
    """The recorded calls that fail with the change."""
    undecided: str = ""
    """What the replay of the recorded calls could not decide."""

    def after(self, state: str, reason: str, now: float) -> Guard:
        """Return the guard that has ended in this state."""
        watch = attrs.evolve(self.watch, baselines=(), routes=())
        return attrs.evolve(self, watch=watch, state=state, reason=reason, ended=now)

    @property
    def has_expired(self) -> bool:
        """Whether it has ended without a result, because its control plane did not run."""
        return self.ended > self.watch.ends + MAX_INTERRUPTION

    def differing(self, digests: Mapping[str, str]) -> list[str]:
        """Return the names of the texts that are not as the change has written them."""
        return [name for name, (_, after) in self.texts.items() if digests.get(name, "") != after]


@attrs.define(eq=False)
class _Suspect:
    """A change without a guard."""

    watch: Watch
    change: Change
    rises: list[Rise] = attrs.Factory(list)
    has_onset: bool = False

    def update(self, views: Iterable[CallerView], rises: Collection[Rise]) -> None:
        """Keep the rises that continue. If calls succeed again, their next failure has another cause."""
        by_caller = {each.caller: each for each in views}
        detailed = {each.baseline.caller for each in rises if each.baseline.service != ALL}
        self.rises, ended = [], set[str]()
        for rise in rises:
            baseline = rise.baseline
            continued = by_caller[baseline.caller].continued(rise, self.watch.started)
            if continued is None:
                ended.update((baseline.name, baseline.caller))
            elif baseline.service != ALL or baseline.caller not in detailed:
                self.rises.append(continued)
        ended -= {each.baseline.name for each in self.rises}
        remaining = tuple(each for each in self.watch.baselines if each.name not in ended)
        self.watch = attrs.evolve(self.watch, baselines=remaining)


@attrs.define(eq=False, repr=False)
class ChangeGuards:
    """The guards of one control plane, and the rises in failures that began with a change."""

    changer: ConfigurationChanger
    graph: CallReports
    directory: Path
    wall_clock: Callable[[], float]
    name: Callable[[], str]
    """Returns the name of this control plane."""
    interval: Callable[[], float]
    """Returns the seconds between two reports of a proxy."""
    scope_of: Callable[[Sequence[Document], Sequence[Document]], Scope]
    """Returns the calls that a change from some resources to others can affect."""
    routes: RouteReports
    record: RecordedCallsApi
    """The calls that are replayed before a guarded change."""
    on_change: Callable[[Sequence[Change], str, Scope], None]
    """Gets the history, its version before the last changes, and their scope."""
    _guards: dict[str, Guard] = attrs.field(factory=dict, init=False)
    _suspects: list[_Suspect] = attrs.field(factory=list, init=False)
    _failing: set[str] = attrs.field(factory=set, init=False)
    """The callers with recent failures."""
    _is_loaded: bool = attrs.field(default=False, init=False)
    _added: trio.Event = attrs.field(factory=trio.Event, init=False)
    _ended: trio.Event = attrs.field(factory=trio.Event, init=False)
    _lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    """For updates of the guards and suspects, which take several steps."""

    @property
    def _running(self) -> list[Guard]:
        return [each for each in self._guards.values() if each.state == GuardState.WATCHING]

    async def guard(
        self,
        change: Callable[[], Awaitable[ChangeResult]],
        seconds: float,
        operator: Operator,
        request: ChangeRequest = ChangeRequest(),
    ) -> tuple[ChangeResult, str]:
        """Make a change, and guard it. Return its result, and the ID of the guard; "" if nothing has changed.

        The recorded calls are replayed with the texts of ``request``.

        Raises:
            ChangeNotPossible: too many guards run. Otherwise as ``change``.
        """
        if len(self._running) >= MAX_GUARDS:
            raise ChangeNotPossible(
                "too_many", [f"nothing was changed, because {MAX_GUARDS} guards are already running: try again later"]
            )
        # A disconnect between the write and the start of the guard would leave the change without one.
        with trio.move_on_after(CHANGE_TIMEOUT, shield=True):
            replay = await self._replay(request)
            result = await change()
            return result, await self._start(result, seconds, operator, replay) if result.plan.texts else ""
        raise Refusal(503, UNCERTAIN_CODE, "the change took too long, and has no guard: check with `meshd history`")

    async def _replay(self, request: ChangeRequest) -> TrafficResponse:
        """Return what a change would do to the recent calls."""
        if not request.texts:
            return TrafficResponse()
        replay = TrafficRequest(int(HOUR), request.texts, request.namespace, time_limit=REPLAY_TIME)
        try:
            body = (await self.record.answer(write(replay))).body
        except MeshdError as error:
            # With invalid files, the change itself fails too.
            return TrafficResponse(unknown=(Unknown(f"their replay has failed: {error}", ""),))
        return read(TrafficResponse, body, limit=len(body))

    async def _start(self, result: ChangeResult, seconds: float, operator: Operator, replay: TrafficResponse) -> str:
        plan = result.plan
        steps = [step for step in plan.steps if step.action is not Action.UNCHANGED]
        old, new = (
            [each.entry.document for each in side if each is not None and each.entry.document is not None]
            for side in ([step.before for step in steps], [step.after for step in steps])
        )
        watch = await self._begin_watch(result.previous, self.scope_of(old, new), seconds)
        watch = attrs.evolve(watch, routes=await self._route_baselines(watch))
        texts = {name: (plan.expected.get(name, ""), digest_of(text)) for name, text in plan.texts.items()}
        lines = [line.strip() for line in replay.text.splitlines()]
        prediction = "; ".join(first_details(lines)) if replay.failing else ""
        undecided = "; ".join(first_details([reason.missing for reason in replay.unknown]))
        guard = Guard(
            token_hex(8), self.name(), operator.name, watch, texts, prediction=prediction, undecided=undecided
        )
        guard = attrs.evolve(guard, is_read_back=not guard.differing(self.changer.deps.content().digests))
        self._audit("guard_started", guard, seconds=seconds)
        await self._store(guard)
        self._added.set()
        return guard.id

    async def _begin_watch(self, previous: str, scope: Scope, seconds: float) -> Watch:
        now, version, baselines = self.wall_clock(), self.changer.history.version, list[Baseline]()
        scope = CallGraph.of(self.graph).with_dependents(scope)
        for view in self._views(scope):
            node = self.graph.nodes.get(view.caller)
            baselines += view.baselines(is_entrance=scope.connections and (node is None or node.kind == "gateway"))
            await trio.lowlevel.checkpoint()
        return Watch(version, previous, now, now + seconds, scope, tuple(baselines))

    async def _route_baselines(self, watch: Watch) -> tuple[RouteBaseline, ...]:
        baselines: list[RouteBaseline] = []
        targets = {name for each in watch.baselines for name in (each.caller, each.service)}
        for target in sorted(targets.intersection(self.routes.targets)):
            found = RouteView(target, self.routes, watch.started, self.interval()).baselines()
            baselines += (each for each in found if each.is_in(watch.scope))
            await trio.lowlevel.checkpoint()
        return tuple(baselines)

    def _by_target(self, watch: Watch) -> list[tuple[RouteView, Sequence[RouteBaseline]]]:
        now, interval = self.wall_clock(), self.interval()
        baselines = grouped((each.target, each) for each in watch.routes)
        return [(RouteView(target, self.routes, now, interval), own) for target, own in baselines.items()]

    def _views(self, scope: Scope, callers: Iterable[str] | None = None) -> Iterator[CallerView]:
        now, interval = self.wall_clock(), self.interval()
        accounts = accounts_by_caller(self.graph.accounts, self.graph.nodes)
        for caller in accounts if callers is None else callers:
            yield CallerView.of(caller, accounts.get(caller, {}), scope, now, interval)

    async def status(self, guard_id: str, seconds: float) -> GuardResponse:
        """Return the state of a guard when it ends, or after some seconds.

        Raises:
            Refusal: this control plane has no such guard.
        """
        self._load()
        with trio.move_on_after(seconds):
            while guard_id in self._guards and self._guards[guard_id].state == GuardState.WATCHING:
                await self._ended.wait()
        guard = self._guards.get(guard_id)
        if guard is None and not self._is_loaded:
            raise Refusal(503, "not_ready", "the file of a guard is unreadable: `meshd check` names it")
        if guard is None:
            raise Refusal(400, "no_guard", "the control plane does not know this guard")
        remaining = 0 if guard.ended else max(0, math.ceil(guard.watch.ends - self.wall_clock()))
        return GuardResponse(guard.state, guard.reason, remaining, guard.is_resumed)

    async def follow_history(self) -> None:
        """Begin to watch each change of the store, until cancelled."""
        history, documents = self.changer.history, self.changer.deps.documents
        version, before = history.version, documents()
        while True:
            event = history.changed
            if history.version != version:
                previous, version = version, history.version
                removed, added = difference(before, before := documents())
                # The pods of a cluster and the instances of a registry have no texts, and no rollback restores them.
                if previous and len(self.graph) and (change := history.recorded.changes[0]).texts:
                    self.on_change(history.recorded.changes, previous, scope := self.scope_of(removed, added))
                    await self._note_change(change, previous, scope)
                    await trio.sleep(PAUSE_PER_ACCOUNT * len(self.graph))
            await event.wait()

    async def _note_change(self, change: Change, previous: str, scope: Scope) -> None:
        watch = await self._begin_watch(previous, scope, WATCH_PERIOD)
        scope = watch.scope
        async with self._lock:
            for guard in self._running:
                updated = await self._with_later(guard.watch, scope)
                if guard.is_read_back and guard.watch.version != change.version:
                    updated = self._without_routes_of(updated, scope)
                if updated != guard.watch:
                    await self._store(attrs.evolve(guard, watch=updated))
            self._suspects = [each for each in self._suspects if each.watch.previous != change.version]
            for suspect in self._suspects:
                suspect.watch = await self._with_later(suspect.watch, scope)
            if watch.baselines:
                # Changes with a rise stay, however many others follow.
                quiet = [each for each in self._suspects if not each.rises]
                if len(self._suspects) >= MAX_WATCHES:
                    self._suspects.remove((quiet or self._suspects)[0])
                self._suspects.append(_Suspect(watch, change))
                self._added.set()

    def _by_caller(self, watch: Watch) -> list[tuple[CallerView, Sequence[Baseline]]]:
        baselines = grouped((each.caller, each) for each in watch.baselines)
        return [(view, baselines[view.caller]) for view in self._views(watch.scope, baselines)]

    async def _with_later(self, watch: Watch, scope: Scope) -> Watch:
        updated: list[Baseline] = []
        for view, baselines in self._by_caller(watch):
            updated += (
                view.with_later(each, watch.started) if scope.includes(each.caller, each.service) else each
                for each in baselines
            )
            await trio.lowlevel.checkpoint()
        return attrs.evolve(watch, baselines=tuple(updated))

    def _without_routes_of(self, watch: Watch, later: Scope) -> Watch:
        """Return a watch without the routes that a later change can break, unless they already fail."""
        routes: list[RouteBaseline] = []
        for view, baselines in self._by_target(watch):
            failing = view.have_failed(baselines, watch.started)
            routes += (each for each in baselines if each in failing or not each.is_in(later))
        return attrs.evolve(watch, routes=tuple(routes))

    async def run(self) -> None:
        """Compare the calls after each report, until cancelled."""
        while True:
            self._load()
            if self._is_loaded and not (self._running or self._suspects):
                self._added = trio.Event()
                await self._added.wait()
            await trio.sleep(self.interval() / 2)
            if self._running or any(self.wall_clock() < each.watch.ends for each in self._suspects):
                await self._find_failing_callers()
            async with self._lock:
                for guard in self._running:
                    await self._decide(guard)
                await self._update_suspects()

    async def _find_failing_callers(self) -> None:
        """Only new failures can make a rise, and most callers have none."""
        self._failing = set()
        for view in self._views(Scope(everything=True)):
            if view.calls(ALL, view.recent_begin).bad:
                self._failing.add(view.caller)
            await trio.lowlevel.checkpoint()

    async def _rises(self, watch: Watch) -> list[Rise]:
        rises: list[Rise] = []
        failing = tuple(each for each in watch.baselines if each.caller in self._failing)
        if not failing:
            return rises
        excused = self._excused(watch)
        scanned = frozenset(
            view.target
            for view, baselines in self._by_target(watch)
            if view.usual_calls_succeed(baselines, watch.started)
        )
        for view, baselines in self._by_caller(attrs.evolve(watch, baselines=failing)):
            rises += attrs.evolve(view, excused=excused, scanned=scanned).rises(baselines, watch.started)
            await trio.lowlevel.checkpoint()
        return rises

    def _excused(self, watch: Watch) -> frozenset[str]:
        watched = {each.service for each in watch.baselines} - {ALL}
        return CallGraph.of(self.graph).excused_services(
            watch.scope, watched, watch.started, self.wall_clock(), self.interval()
        )

    async def _decide(self, guard: Guard) -> None:
        deps, watch = self.changer.deps, guard.watch
        if not self.changer.history.version:
            return
        digests = deps.content().digests
        changed = guard.differing(digests)
        if not guard.is_read_back:
            if not changed and deps.settled() and self.changer.history.settled:
                watch = attrs.evolve(watch, version=self.changer.history.version)
                await self._store(guard := attrs.evolve(guard, watch=watch, is_read_back=True))
            changed = [name for name in changed if digests.get(name, "") != guard.texts[name][0]]
        await self._judge(guard, changed, digests)

    async def _judge(self, guard: Guard, changed: Sequence[str], digests: Mapping[str, str]) -> None:
        deps, watch, now = self.changer.deps, guard.watch, self.wall_clock()
        if guard.failing_since and all(digests.get(name, "") == old for name, (old, _) in guard.texts.items()):
            # The control plane has stopped during the undo, or the store's response was lost.
            await self._end(guard, GuardState.TAKEN_BACK, guard.reason)
        elif changed and deps.settled() and not deps.source_problem():
            await self._end(guard, GuardState.REPLACED, f"a later change has replaced {first_names(changed)}")
        elif now > watch.ends + MAX_INTERRUPTION:
            reason = "the control plane did not run until long after the end of the guard, so the change stays active"
            await self._end(guard, GuardState.FAILED if guard.failing_since else GuardState.UNCERTAIN, reason)
        elif guard.failing_since:
            await self._take_back(guard)
        elif reasons := await self._problems(guard):
            await self._fail(guard, "; ".join(first_details(reasons)))
        elif now >= watch.ends + self.interval():
            # The reports about the last seconds have arrived.
            results: list[Result] = []
            for view, baselines in self._by_caller(watch):
                results += [view.compare(each, watch.started) for each in baselines]
                await trio.lowlevel.checkpoint()
            summary = summarize(results, watch.scope, self._gaps(guard))
            is_good = summary.verdict is Verdict.GOOD
            if guard.prediction and not (is_good and self._have_all_succeeded(watch)):
                await self._fail(guard, f"calls of the last hour would fail with it: {guard.prediction}")
            else:
                await self._end(guard, GuardState.PASSED if is_good else GuardState.UNCERTAIN, summary.reason)

    async def _fail(self, guard: Guard, reason: str) -> None:
        guard = attrs.evolve(guard, reason=reason, failing_since=self.wall_clock())
        await self._store(guard)
        await self._take_back(guard)

    def _have_all_succeeded(self, watch: Watch) -> bool:
        """Whether each kind of calls that has succeeded before a change did so again. That refutes a prediction."""
        # The first report after the change also has earlier calls.
        repeated_after = watch.started + 2 * self.interval()
        calls = self.record.record.since(watch.started - HOUR)
        successful = [each for each in calls if each.kind.status < BAD_REQUEST and not each.kind.refused]
        repeated = grouped(
            (_without_values(each.kind), each.kind) for each in successful if each.last >= repeated_after
        )
        return all(
            any(_have_same_values(each.kind, later) for later in repeated.get(_without_values(each.kind), ()))
            for each in successful
            if each.last < repeated_after and (each.kind.gateway or watch.scope.includes("", each.kind.service))
        )

    def _gaps(self, guard: Guard) -> Iterator[str]:
        """Yield what a guard could not observe."""
        if self.graph.left_out(self.wall_clock()):
            yield "the service graph is full, so it omits some calls"
        started = guard.watch.started
        silent = [name for view, own in self._by_target(guard.watch) for name in view.silent(own, started)]
        if silent:
            yield f"no success was seen for {first_names(silent)}"
        if guard.undecided and not self._have_all_succeeded(guard.watch):
            yield f"not all calls of the last hour were repeated, and {guard.undecided}"

    async def _problems(self, guard: Guard) -> list[str]:
        """Return the reasons to take a change back."""
        watch = guard.watch
        if rises := await self._rises(watch):
            return [each.text for each in rises]
        # After a restart, the reports since the change are missing.
        watches_connections = watch.scope.connections and not guard.is_resumed
        problems = self._stopped_calls(guard) if watches_connections else []
        excused = self._excused(watch) if self._failing else frozenset()
        for view, baselines in self._by_target(watch):
            # The routes of a gateway do not say which service has responded.
            is_gateway = view.target in self.graph.nodes
            is_excused = bool(excused) if is_gateway else view.target in excused
            causal = attrs.evolve(view, only_refusals=watch.scope.only_denies and not watch.scope.connections)
            problems += causal.broken(baselines, watch.started, counts_errors=bool(self._failing) and not is_excused)
            problems += view.looping(baselines, watch.started, watch.scope.loops)
            if watches_connections:
                problems += view.stopped(baselines, watch.started)
            await trio.lowlevel.checkpoint()
        return problems

    def _stopped_calls(self, guard: Guard) -> list[str]:
        return [
            f"{each.name}: requests have stopped, down from {each.latest.success_rate:.3g} per second"
            for view, baselines in self._by_caller(guard.watch)
            for each in baselines
            if view.has_stopped(each, guard.watch.started)
        ]

    async def _take_back(self, guard: Guard) -> None:
        # The old resources may have errors, but they were in force together with all the present ones.
        history, version = self.changer.history, guard.watch.version
        since = version if history.version == version else ""
        how = f"{ROLLBACK} by the guard of {version}"
        options = ChangeOptions(Operator(guard.by, Role.EDITOR), how, force=bool(since), since=since)
        try:
            await self.changer.undo(guard.texts, options)
        except MeshdError as error:
            if since and history.version != since:
                # Another change came first. The next attempt validates the undo against it.
                return
            problem = str(error)
            if isinstance(error, ChangeRefused):
                errors = (each for each in error.findings if each.level is Level.ERROR)
                problem = f"that would cause errors: {first_names(each.message for each in errors)}"
            if isinstance(error, ChangeNotPossible) or self.wall_clock() >= guard.failing_since + UNDO_PERIOD:
                await self._end(guard, GuardState.FAILED, f"{guard.reason}; it cannot be rolled back: {problem}")
        else:
            await self._end(guard, GuardState.TAKEN_BACK, guard.reason)

    async def _end(self, guard: Guard, state: str, reason: str) -> None:
        guard = guard.after(state, reason, self.wall_clock())
        watch = guard.watch
        level = logging.WARNING if state in (GuardState.TAKEN_BACK, GuardState.FAILED) else logging.INFO
        log.log(level, "a guard has ended", extra={"change": watch.version, "result": str(state), "reason": reason})
        self._audit("guard_ended", guard, result=str(state), reason=reason)
        await self._store(guard)
        self._ended.set()
        self._ended = trio.Event()
        for old in sorted((each for each in self._guards.values() if each.ended), key=attrgetter("ended"))[
            :-MAX_GUARDS
        ]:
            del self._guards[old.id]
            with suppress(OSError, MeshdError):
                await run_write(partial(files.remove, self._path(old)))

    def _audit(self, event: str, guard: Guard, **fields: object) -> None:
        # The change and its undo have their own entries, without which they do not happen.
        with suppress(AuditWriteError):
            self.changer.deps.record(event, by=guard.by, version=guard.watch.version, **fields)

    def _path(self, guard: Guard) -> Path:
        return self.directory / f"{guard.id}.json"

    async def _store(self, guard: Guard) -> None:
        def write() -> None:
            files.ensure_directory(self.directory)
            save_json(self._path(guard), Guard, guard)

        try:
            await run_write(write)
        except (OSError, MeshdError) as error:
            log.warning("a guard cannot be saved, so a restart would end it", extra={"error": str(error)})
        self._guards[guard.id] = guard

    def _load(self) -> None:
        if self._is_loaded:
            return
        try:
            paths = list_state(self.directory, "*.json")
        except UnreadableState:
            return
        self._is_loaded = True
        for path in paths:
            try:
                self._load_guard(path)
            except UnreadableState:
                # `meshd check` reports the file, and ``run`` tries again.
                self._is_loaded = False

    def _load_guard(self, path: Path) -> None:
        guard = None if path.stem in self._guards else load_state(path, Guard, MAX_GUARD_SIZE)
        if guard is None:
            return
        now = self.wall_clock()
        if now > guard.watch.ends + 24 * HOUR:
            with suppress(OSError, MeshdError):
                files.remove(path)
        elif guard.owner == self.name():
            self._guards[guard.id] = guard if guard.ended else _resumed(guard, now)

    async def _update_suspects(self) -> None:
        now, named = self.wall_clock(), set[str]()
        for suspect in self._suspects:
            watch = suspect.watch
            found = (*(await self._rises(watch) if now < watch.ends else ()), *suspect.rises)
            # Of several changes, the oldest is named.
            rises = {each.baseline.name: each for each in found if each.baseline.name not in named}
            suspect.update([view for view, _ in self._by_caller(watch)] if rises else (), rises.values())
            named.update(name for each in suspect.rises for name in (each.baseline.name, each.baseline.caller))
            if not suspect.has_onset and now >= watch.started + ONSET_REPORTS * self.interval():
                suspect.watch, suspect.has_onset = await self._with_later(suspect.watch, watch.scope), True
        self._suspects = [
            each for each in self._suspects if now < (each.watch.started + HOUR if each.rises else each.watch.ends)
        ]

    def suspect_changes(self) -> Iterator[SuspectChange]:
        """Yield each change after which more calls fail."""
        for suspect in self._suspects:
            change, previous = suspect.change, suspect.watch.previous
            author = change.by or first_names(change.files) or change.how
            text = f"more calls have failed since the change to version {change.version} ({utc_text(change.time)}, {author})"
            is_last = self.changer.history.version == change.version
            hint = (
                f"`meshd history {change.version}` shows the change; if this is not intended, return to the version"
                f" before it with `meshd rollback {previous}`{'' if is_last else ', which also undoes later changes'}"
            )
            baselines, scope = [each.baseline for each in suspect.rises], suspect.watch.scope
            failing = frozenset(each.target for each in baselines)
            selected = frozenset(each.target for each in baselines if scope.selects(each.caller, each.service))
            for line in report(TRAFFIC, WARNING, text, (each.text for each in suspect.rises), hint):
                yield SuspectChange(line, failing, selected)

    def check(self) -> Iterator[Line]:
        """Yield the lines about guards. Other control planes show only the warnings of the part ``CONTROL``."""
        now = self.wall_clock()
        for guard in self._guards.values():
            subject = f"the change to version {guard.watch.version} by {guard.by}"
            if guard.state == GuardState.WATCHING:
                yield Line(TRAFFIC, OK, f"a guard is watching {subject} until {utc_text(guard.watch.ends)}")
            elif guard.state == GuardState.TAKEN_BACK and now < guard.ended + REPORT_PERIOD:
                # Its author may have disconnected, and rely on a policy that is no longer in force.
                hint = "correct the change; if it is meant to refuse these calls, run `meshd apply` without --guard"
                yield Line(CONTROL, WARNING, f"a guard has rolled back {subject}", (guard.reason,), hint)
            elif (guard.state == GuardState.FAILED or guard.has_expired) and now < guard.ended + REPORT_PERIOD:
                hint = f"if calls fail, correct the change, or use `meshd rollback {guard.watch.previous}`"
                yield Line(CONTROL, WARNING, f"the guard of {subject} has failed", (guard.reason,), hint)


def _resumed(guard: Guard, now: float) -> Guard:
    """Return a running guard after a restart of its control plane."""
    if now > guard.watch.ends + MAX_INTERRUPTION:
        return guard
    # The earlier reports are lost. Their successful calls must not count as missing.
    watch = attrs.evolve(guard.watch, started=now, ends=max(guard.watch.ends, now + RESUME_PERIOD))
    return attrs.evolve(guard, watch=watch, is_resumed=True)


def _without_values(kind: CallKind) -> CallKind:
    return attrs.evolve(kind, headers=(), claims=())


def _have_same_values(earlier: CallKind, later: CallKind) -> bool:
    """Proxies record only the headers and claims that the configuration reads, so a change can add more."""
    return set(earlier.headers) <= set(later.headers) and set(earlier.claims) <= set(later.claims)
