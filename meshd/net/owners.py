"""Limits a bug to the owner of its task or callback, and keeps the problems of a process for ``meshd check``.

A bug is an exception that no code expects. ``report_bug`` logs and counts it, and all other tools here call that:

- ``Contained`` ends a block, and ``run_owned`` a task. Their ``abort`` makes the owner fail closed.
- ``run_job`` starts a background job again.
- A timer names its owner in ``Timers.at``.

A task without one of these fails together with the code that opened its nursery.

As with a logger, code finds the ``Problems`` of its program without an argument, because a bug can be anywhere.
"""

from __future__ import annotations

import logging
import math
import os
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from enum import StrEnum
from types import TracebackType
from typing import Final, NamedTuple, NoReturn, Protocol, Self, TypeVar, TypeVarTuple

import trio

from meshd.errors import (
    ConnectionLost,
    MeshdError,
    ProblemKind,
    RuntimeProblem,
    StartError,
    first_error,
)
from meshd.net.backoff import Backoff

_log = logging.getLogger(__name__)

BUG_TTL: Final = 600.0
"""Seconds for which ``meshd check`` shows a bug. Monitors usually run a check every five minutes."""
LOST_LINES_TTL: Final = 60.0
MAX_TRACEBACKS: Final = 10
"""For one line of code, until it has not failed for ``BUG_TTL``. A client might cause a bug with every request."""
RESTART_BACKOFF: Final = Backoff(first=0.1, maximum=10.0)
MIN_UPTIME: Final = 30.0
"""Seconds after which a job counts as working again."""
MAX_JOB_FAILURES: Final = 3
"""With this number of consecutive failures, a job is an error of ``meshd check``."""
BUG_FILE_VARIABLE: Final = "PYTEST_MESHD_BUG_FILE"
"""For meshd's own tests: every process appends its tracebacks to this file."""
RESTART_FILE_VARIABLE: Final = "PYTEST_MESHD_RESTART_FILE"
"""The same for each worker, Envoy or filter process that has failed."""

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")


class Owner(StrEnum):
    """What a bug ends."""

    REQUEST = "request"
    CONNECTION = "connection"
    EXCHANGE = "request or connection"
    LISTENER = "listener"
    RESOURCE = "resource"
    JOB = "job"


class Abortable(Protocol):
    """A request or a connection, as the owner of a callback."""

    def abort(self, error: Exception, /) -> None:
        """End at once, so that no peer sees a clean end."""
        ...


class _Problem(NamedTuple):
    text: str
    expires_at: float


class Problems:
    """The current problems of one process, or of one program in it."""

    def __init__(self) -> None:
        self.on_bug: list[Callable[[BaseException], object]] = []
        self.on_lost_lines: list[Callable[[str, int], object]] = []
        self._problems: dict[tuple[ProblemKind, str], _Problem] = {}
        self._bug_counts: dict[str, int] = {}
        self._published: dict[tuple[ProblemKind, str], str] = {}
        self._changed = trio.Event()
        self._programs: list[Problems] = []

    @contextmanager
    def separate(self) -> Iterator[None]:
        """Give the current task, and all that it starts, its own problems. They include those of the process."""
        own = Problems()
        own._problems = dict(self._problems)
        self._programs.append(own)
        token = OWN_PROBLEMS.set(own)
        try:
            yield
        finally:
            OWN_PROBLEMS.reset(token)
            self._programs.remove(own)

    def set(self, kind: ProblemKind, resource: str, text: str, *, ttl: float = math.inf) -> None:
        """Report a problem for ``ttl`` seconds, or end it with "". Clients must not be able to choose ``resource``."""
        before = self._problems.pop((kind, resource), None)
        if text:
            self._problems[kind, resource] = _Problem(text, _now() + ttl)
        if text != (before.text if before else ""):
            self._changed.set()
        for each in self._programs:
            each.set(kind, resource, text, ttl=ttl)

    def current(self) -> dict[tuple[ProblemKind, str], str]:
        """The text of each problem, by kind and resource."""
        now = _now()
        self._problems = {key: each for key, each in self._problems.items() if each.expires_at > now}
        return {key: each.text for key, each in self._problems.items()}

    def rows(self) -> list[RuntimeProblem]:
        """The same as values for a report."""
        return [RuntimeProblem(kind, resource, text) for (kind, resource), text in self.current().items()]

    def add_bug(self, error: BaseException, subject: str) -> int:
        """Record a bug, and return how often its line of code has failed recently."""
        location = _locate(error)
        earlier = self.current().get((ProblemKind.BUG, location))
        count = self._bug_counts[location] = self._bug_counts[location] + 1 if earlier else 1
        # The message of the exception is left out, because it may contain a request or a secret.
        self.set(ProblemKind.BUG, location, earlier or f"{subject}: {location}", ttl=BUG_TTL)
        for callback in self._counting_program().on_bug:
            callback(error)
        return count

    def add_lost_lines(self, log: str, count: int) -> None:
        """See ``report_lost_lines``."""
        self.set(ProblemKind.LOST_OUTPUT, log, f"{log}: its reader or disk does not accept them", ttl=LOST_LINES_TTL)
        for callback in self._counting_program().on_lost_lines:
            callback(log, count)

    def _counting_program(self) -> Problems:
        """Only one program counts an event of the process, so that the sum of their metrics is right."""
        return next((each for each in (self, *self._programs) if each.on_bug or each.on_lost_lines), self)

    async def publish(self, report_problem: Callable[[RuntimeProblem], None]) -> NoReturn:
        """Pass each change to a function. Only one task may do this."""
        while True:
            self._changed, current = trio.Event(), self.current()
            for key in self._published | current:
                if current.get(key) != self._published.get(key):
                    report_problem(RuntimeProblem(*key, current.get(key, "")))
            self._published = current
            with trio.move_on_at(min((each.expires_at for each in self._problems.values()), default=math.inf)):
                await self._changed.wait()


OWN_PROBLEMS: Final = ContextVar[Problems | None]("problems of a program", default=None)
"""Separates the programs that share an event loop."""
_PROBLEMS: Final = trio.lowlevel.RunVar[Problems]("problems of the process")


def program_context() -> Context | None:
    """The context variables for a callback of a program that shares its event loop. Other callbacks need none."""
    return None if OWN_PROBLEMS.get() is None else copy_context()


def process_problems() -> Problems:
    """The problems of the running program. Outside of the event loop's thread, nobody reads the result."""
    if (problems := OWN_PROBLEMS.get()) is not None:
        return problems
    try:
        return _PROBLEMS.get()
    except LookupError:
        _PROBLEMS.set(Problems())
        return _PROBLEMS.get()
    except RuntimeError:
        return Problems()


def report_bug(error: BaseException, owner: Owner = Owner.REQUEST, name: str = "", **fields: object) -> None:
    """Log and count a bug, and show it in ``meshd check``. The caller ends the owner."""
    subject = f"{owner} ({name})" if name else str(owner)
    try:
        count = trio.from_thread.run_sync(lambda: process_problems().add_bug(error, subject))
    except RuntimeError:
        # This is no worker thread.
        count = process_problems().add_bug(error, subject)
    # Powers of two show that it goes on.
    if count <= MAX_TRACEBACKS or count.bit_count() == 1:
        _log.error("a bug in meshd ended a %s", subject, exc_info=error, extra={**fields, "count": count})
    if path := os.environ.get(BUG_FILE_VARIABLE):
        _append_for_tests(path, f"{subject}: {''.join(traceback.format_exception(error))}")


def record_restart(child: str, reason: str) -> None:
    """Tell meshd's own tests that a child process has failed. Its replacement would hide this from them."""
    if path := os.environ.get(RESTART_FILE_VARIABLE):
        _append_for_tests(path, f"{child}: {reason}\n")


def _append_for_tests(path: str, text: str) -> None:
    with suppress(OSError), os.fdopen(os.open(path, os.O_WRONLY | os.O_APPEND), "w", errors="replace") as file:
        file.write(f"process {os.getpid()}, {text}")


def report_resource_bug(error: Exception, name: str) -> None:
    """The same as the ``on_bug`` of a ``Loader``."""
    report_bug(error, Owner.RESOURCE, name)


def report_lost_lines(log: str, count: int) -> None:
    """Count the lines that a log has dropped, and show this in ``meshd check``."""
    process_problems().add_lost_lines(log, count)


class Contained:
    """A block whose exceptions are bugs. It reports one, calls ``abort``, and continues after the block.

    Cancellation passes, and so does ``StartError``, which ends a process on purpose.
    """

    __slots__ = ("_abort", "_name", "_owner", "error")

    def __init__(self, owner: Owner, name: str = "", abort: Callable[[Exception], object] | None = None) -> None:
        self._owner = owner
        self._name = name
        self._abort = abort
        self.error: Exception | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        bug, rest = error.split(_is_bug) if isinstance(error, BaseExceptionGroup) else (error, None)
        if not isinstance(bug, Exception) or isinstance(bug, StartError):
            return False
        self.error = bug
        report_bug(bug, self._owner, self._name)
        if self._abort is not None:
            with Contained(self._owner, self._name):
                self._abort(internal_error())
        if rest is not None:
            raise rest from None
        return True


def abort_owner(owner: Abortable | None, error: Exception, name: str) -> None:
    """Report a bug in the callback with this name, and end its request or connection."""
    report_bug(error, Owner.EXCHANGE, name)
    if owner is not None:
        with Contained(Owner.EXCHANGE, name):
            owner.abort(internal_error())


def call_soon(callback: Callable[[], object], owner: Abortable) -> None:
    """Call a function in the next round of the event loop. Trio itself would end the process after a bug in it."""
    context = copy_context()

    def call() -> None:
        context.run(_call_contained, callback, owner)

    trio.lowlevel.current_trio_token().run_sync_soon(call)


def _call_contained(callback: Callable[[], object], owner: Abortable) -> None:
    with Contained(Owner.CONNECTION, name_of(callback), owner.abort):
        callback()


def internal_error() -> ConnectionLost:
    """The error for the other tasks of an owner. They expect it, so they do not report the bug again."""
    return ConnectionLost("internal error of meshd")


async def run_owned(
    contained: Contained, function: Callable[[*Arguments], Awaitable[object]], *arguments: *Arguments
) -> None:
    """Run a task once, as in ``nursery.start_soon(run_owned, Contained(...), serve, connection)``."""
    with contained:
        await function(*arguments)


async def run_job(function: Callable[[*Arguments], Awaitable[object]], *arguments: *Arguments) -> None:
    """Run a background job until it returns, and start it again after each bug.

    So a job must begin with the work that is due, and must not close what it has not opened.
    """
    name, failures = name_of(function), 0
    while True:
        started = trio.current_time()
        with Contained(Owner.JOB, name):
            await function(*arguments)
            return
        failures = failures + 1 if trio.current_time() < started + MIN_UPTIME else 1
        await trio.sleep(plan_restart(name, failures))


async def run_job_in(
    scope: trio.CancelScope, function: Callable[[*Arguments], Awaitable[object]], *arguments: *Arguments
) -> None:
    """The same, until the scope is cancelled. The job itself could enter a scope only once."""
    with scope:
        await run_job(function, *arguments)


async def accept_next(accept: Callable[[], Awaitable[T]]) -> T:
    """Call the method of a listener, and again after each bug. Raises ``trio.ClosedResourceError`` as that does."""
    failures = 0
    while True:
        try:
            return await accept()
        except trio.ClosedResourceError:
            raise
        except Exception as error:  # noqa: BLE001
            report_bug(error, Owner.LISTENER)
        failures += 1
        await trio.sleep(plan_restart(name_of(accept), failures))


def plan_restart(name: str, failures: int) -> float:
    """Return the seconds until a failed job starts again. Report it if it keeps failing."""
    delay = RESTART_BACKOFF.bound(failures)
    if failures >= MAX_JOB_FAILURES:
        process_problems().set(ProblemKind.FAILING_JOB, name, name, ttl=delay + MIN_UPTIME)
    return delay


def is_expected(error: Exception) -> bool:
    """Whether a peer can cause this error of a connection, or all errors of this group."""
    if isinstance(error, ExceptionGroup):
        return all(map(is_expected, error.exceptions))
    return isinstance(error, MeshdError | OSError | trio.ClosedResourceError | trio.BrokenResourceError)


def name_of(function: object) -> str:
    """The name of a function, also inside ``partial``."""
    function = getattr(function, "func", function)
    return str(getattr(function, "__qualname__", type(function).__name__)).replace(".<locals>", "")


def _is_bug(error: BaseException) -> bool:
    return isinstance(error, Exception) and not isinstance(error, ExceptionGroup | StartError)


def _locate(error: BaseException) -> str:
    """The type of an exception, and its innermost line of code."""
    error, place = first_error(error), ""
    for frame, line in traceback.walk_tb(error.__traceback__):
        place = f" at {'/'.join(frame.f_code.co_filename.split('/')[-2:])}:{line}"
    return type(error).__name__ + place


def _now() -> float:
    try:
        return trio.current_time()
    except RuntimeError:
        return 0.0
