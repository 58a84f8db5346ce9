"""The objects that a filter gets when it is created: metrics, timers, network, randomness and background tasks. Pure."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import attrs

from meshd.errors import ProblemKind, RuntimeProblem
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.request.filter_state import FilterStateClaim, FilterStateStore, OneProcess, Processes
from meshd.telemetry.metrics.prometheus import Registry

if TYPE_CHECKING:
    from meshd.net.abc import Network, Resolver
    from meshd.net.address import Address
    from meshd.net.forward_proxy import ForwardProxy
    from meshd.net.http.headers import ResponseHead
    from meshd.net.timers import Timers
    from meshd.policy.limits.leases.ledger import LeaseStore
    from meshd.policy.outages import Outages
    from meshd.request.exchange import Exchange, Reply, Subrequest, SubrequestResult


REFUSED: Final = "a request was refused"
HEADER_REMOVED: Final = "a header was removed from a request"
"""The events of a ``DefaultLog``."""


class Randomness(Protocol):
    """The method of ``random.Random`` that sampling needs."""

    def random(self) -> float: ...


class BackgroundTasks(Protocol):
    """Starts background work that does not depend on requests."""

    def start(self, work: Callable[[], Awaitable[None]]) -> Callable[[], None]:
        """Run a function until the proxy stops or the returned function is called.

        The function must handle its own errors.
        """
        ...


class ServiceClientContext(Protocol):
    """The dependencies of filters that call services: see ``meshd.net.clients.http.ClientContext``."""

    @property
    def tasks(self) -> BackgroundTasks: ...
    @property
    def lists(self) -> str:
        """The directory with access lists on this machine; "" if there is none."""
        ...

    @property
    def copies(self) -> str:
        """The directory for saved copies of lists and keys; "" if there is none."""
        ...

    @property
    def network(self) -> Network: ...
    @property
    def resolver(self) -> Resolver: ...
    @property
    def timers(self) -> Timers: ...
    @property
    def forward_proxy(self) -> ForwardProxy: ...
    @property
    def rng(self) -> Randomness: ...
    @property
    def wall_clock(self) -> Callable[[], float]: ...
    @property
    def redis_logins(self) -> str: ...

    @property
    def outages(self) -> Outages: ...

    @property
    def report_problem(self) -> Callable[[RuntimeProblem], None]:
        """As ``on_problem``, for a problem with a kind of its own."""
        ...

    def send_subrequest(self, subrequest: Subrequest) -> Awaitable[SubrequestResult]:
        """As ``Exchange.send_subrequest``, for background work."""
        ...

    def on_problem(self, resource: str, part: str, problem: str, /) -> None:
        """Called when a part of a resource has a problem, or no longer has one.

        The arguments are the resource (``AccessList default/blocked``), the part, and the problem; "" if it is
        solved.
        """
        ...


def filter_step(name: str, reason: str, resource: str = "", *, is_uncertain: bool = False) -> Step:
    """The step of an explanation for a filter that applies to the request."""
    return Step("filter", -1, matched=True, because=reason, resource=resource, name=name, is_uncertain=is_uncertain)


class NotRunInExplanations:
    """The head filter that explanations use instead of the user's code. It only records that a proxy would run it."""

    def __init__(self, name: str, resource: str, reason: str) -> None:
        self._step = filter_step(name, reason, resource, is_uncertain=True)

    def request(self, _: Exchange) -> Reply | None:
        return None

    def response(self, _: Exchange, __: ResponseHead) -> None:
        pass

    def explain(self, _: Exchange, record: Recorder) -> Reply | None:
        record(self._step)
        return None


async def run_inline(function: Callable[[], bool]) -> bool:
    """The default for ``in_thread``: run the function in the event loop."""
    return function()


class DefaultLog(Protocol):
    """Tells the operator that a safe default has refused or changed a request.

    The access log has no reason, and a gateway sends none to its clients.
    """

    def __call__(self, event: str, reason: str, peer: Address, /) -> None:
        """``reason`` has the cause and the setting that turns it off, and nothing that a client can choose."""


def log_nothing(_event: str, _reason: str, _peer: Address, /) -> None:
    """The ``DefaultLog`` of explanations."""


@attrs.frozen
class FilterContext:
    """The context of all filters in one snapshot."""

    rng: Randomness
    kept: FilterStateClaim = attrs.field(factory=lambda: FilterStateStore().claim())
    """Objects that continue to exist when the snapshot changes: ``context.kept.find(key, make)``."""
    registry: Registry = attrs.field(factory=Registry)
    """The registry for the metrics of a filter."""
    processes: Processes = OneProcess()
    """The other processes of this proxy, with which limits are shared."""
    wall_clock: Callable[[], float] = lambda: 0.0
    """Seconds since the epoch, for times that other proxies and later processes use."""
    adapters: str = ""
    """The directory with adapters on this machine; "" if there is none."""
    surroundings: ServiceClientContext | None = None
    """For filters that call services; None if calls are not possible, as in explanations."""
    pool: LeaseStore | None = None
    """The pool for shared limits; None if there is none."""
    memory: Callable[[], int] = lambda: 0
    """The memory of the process in bytes; 0 if it is unknown."""
    secret: Callable[[str], str] = lambda _name: ""
    """The private text of a secret of the snapshot, such as password hashes; "" if it is missing."""
    in_thread: Callable[[Callable[[], bool]], Awaitable[bool]] = run_inline
    """Runs a slow function without blocking the event loop."""
    random_bytes: Callable[[int], bytes] = os.urandom
    """For values that clients must not predict."""
    memory_limit: int = 0
    """The bytes for the process and its children; 0 if there is no limit."""
    child_memory: set[Callable[[], int]] = attrs.field(factory=set)
    """A filter adds a function that returns the bytes of its child process, so that they count in that limit."""
    list_watchers: Sequence[Callable[[str], None]] = ()
    """Each is called with the file or URL of a list that has new content."""
    log_default: DefaultLog = log_nothing

    def report_problem(self, resource: str, part: str, problem: str) -> None:
        """Report a problem until a snapshot no longer has it."""
        if self.surroundings is not None:
            report = partial(self.surroundings.on_problem, resource, part)
            self.kept.find(("problem", resource, part), lambda: report(problem), lambda _: report(""), drains=False)

    def report_skipped(self, source: str, entries: str) -> None:
        """Report unusable entries, until a snapshot no longer has them."""
        if self.surroundings is not None:
            report = self.surroundings.report_problem
            problem = RuntimeProblem(ProblemKind.SKIPPED_ENTRIES, source, f"{source}: {entries}", entries)
            self.kept.find(problem, lambda: report(problem), lambda _: report(problem._replace(text="")), drains=False)
