"""The data plane carries a proxy's traffic. This module has its interface, and the implementation for one process.

The other implementations are ``WorkerSupervisor`` (``app/workers/``) and ``EnvoyDataPlane`` (``app/envoy/``). With
them, the proxy's own engine serves nothing. It still compiles each snapshot and binds its addresses first.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

import attrs
import trio

from meshd.app.proxy.calls import OnDemandCallCounter
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.server import Action, Page, Query
from meshd.proxy.engine import Engine
from meshd.proxy.limits import Readiness

if TYPE_CHECKING:
    from meshd.protocol.messages.calls import ComparedNames, RecordedCalls


class DataPlane(Protocol):
    """Carries the traffic of a proxy."""

    @property
    def count(self) -> int:
        """The number of processes or threads for traffic; 0 while it is not known."""
        ...

    @property
    def ready(self) -> Readiness:
        """Whether it serves, or why it does not."""
        ...

    def loading_filter(self) -> str:
        """See ``Engine.loading_filter``."""
        ...

    async def wait_filters(self) -> str:
        """See ``Engine.wait_filters``."""
        ...

    def pending_change(self) -> str:
        """Why it does not run the last committed snapshot yet; "" if it does."""
        ...

    def prepare(self, snapshot: Snapshot) -> Any:
        """Convert a snapshot to the form that ``commit`` needs. The engine may still reject it.

        Raises:
            ConfigError: it cannot be converted; nothing has changed.
        """
        ...

    def commit(self, snapshot: Snapshot, prepared: Any) -> None:
        """Run a snapshot that the engine has committed."""
        ...

    async def wait_applied(self) -> None:
        """Wait until the last committed snapshot runs, but not longer than a limit."""
        ...

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Handle traffic until cancelled.

        Raises:
            StartError: it cannot start.
        """
        ...

    def expect_end(self) -> None:
        """The proxy is about to stop."""
        ...

    def stop_inbound(self) -> None:
        """See ``Engine.stop_inbound``."""
        ...

    async def drain(self) -> None:
        """Accept nothing new, and let active requests finish."""
        ...

    async def hand_over(self) -> None:
        """Drain while another process accepts in our place."""
        ...

    def close_revoked(self) -> None:
        """Close the connections of peers that the mesh no longer trusts."""
        ...

    def set_level(self, level: str) -> None:
        """Set the log level."""
        ...

    def adopt_settings(self, log_format: str) -> None:
        """The engine's limits or the format of the log have changed."""
        ...

    def reopen_logs(self) -> None:
        """The log files were renamed: open them again."""
        ...

    def pages(self) -> dict[str, Action]:
        """Admin pages that the data plane serves, not the engine."""
        ...

    async def certificate_problems(self, chains: Mapping[str, str]) -> Mapping[str, str]:
        """Why its processes do not serve some of these certificates, which the proxy itself can use. Both are by name."""
        ...

    def count_calls(self, names: ComparedNames | None) -> None:
        """Begin to count the kinds of calls. ``names``: what to record of them; None to end."""
        ...

    async def kinds_of_calls(self) -> Sequence[RecordedCalls]:
        """The kinds of the calls since the last time."""
        ...

    @property
    def recording_problem(self) -> str:
        """The flag because of which `meshd tap` and `meshd why` find nothing here; "" if it records its requests."""
        ...

    async def requests(self, query: Query) -> Page:
        """The recorded requests; see ``Admin.requests``."""
        ...


@attrs.frozen(eq=False)
class LocalDataPlane:
    """The ``DataPlane`` in which the proxy's own engine serves."""

    _engine: Engine
    _call_counter: OnDemandCallCounter

    @property
    def count(self) -> int:
        return 1

    @property
    def ready(self) -> Readiness:
        return self._engine.ready

    def loading_filter(self) -> str:
        return self._engine.loading_filter()

    async def wait_filters(self) -> str:
        return await self._engine.wait_filters()

    def pending_change(self) -> str:
        return self._engine.loading_data()

    def prepare(self, snapshot: Snapshot) -> None:
        """The engine needs no other form."""

    def commit(self, snapshot: Snapshot, prepared: None) -> None:
        """The engine already runs it."""

    async def wait_applied(self) -> None:
        """The engine switches immediately."""

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        await self._engine.run(task_status)

    def expect_end(self) -> None:
        """There is no process to restart."""

    def stop_inbound(self) -> None:
        self._engine.stop_inbound()

    async def drain(self) -> None:
        await self._engine.drain()

    async def hand_over(self) -> None:
        await self._engine.hand_over()

    def close_revoked(self) -> None:
        self._engine.deps.tls.close_revoked()

    def set_level(self, level: str) -> None:
        """The engine uses the log of this process."""

    def adopt_settings(self, log_format: str) -> None:
        """The engine already has them."""

    def reopen_logs(self) -> None:
        """The proxy opens the access log."""

    def pages(self) -> dict[str, Action]:
        return {}

    async def certificate_problems(self, chains: Mapping[str, str]) -> Mapping[str, str]:  # noqa: ARG002 - the interface has it
        await trio.lowlevel.checkpoint()
        return {}

    def count_calls(self, names: ComparedNames | None) -> None:
        self._call_counter.want(names)
        if names is not None:
            self._engine.deps.recorder.secret_names |= frozenset(names.secrets)

    async def kinds_of_calls(self) -> Sequence[RecordedCalls]:
        await trio.lowlevel.checkpoint()
        return self._call_counter.take()

    @property
    def recording_problem(self) -> str:
        return recording_problem_of(self._engine)

    async def requests(self, query: Query) -> Page:
        # Few proxies are ever asked.
        from meshd.telemetry.recorder.json import RecordFilter, render_records

        deps, config = self._engine.deps, self._engine.config
        wall, snapshot = deps.wall_clock(), None if config is None else config.snapshot
        selection = RecordFilter.read(query, wall)
        return Page(render_records(deps.recorder, selection, now=trio.current_time(), wall=wall, snapshot=snapshot))


def recording_problem_of(engine: Engine) -> str:
    """``DataPlane.recording_problem`` for engines with the limits of this one."""
    return "" if engine.deps.limits.recorded else "--limit recorded=0"


def with_drain_pages(data_plane: DataPlane, pages: Mapping[str, Action]) -> dict[str, Action]:
    """The pages of a data plane with its own processes, and those that drain them together with the engine."""

    async def drain(_query: Query) -> Page:
        await data_plane.drain()
        return Page(b"OK\n")

    async def drain_listeners(query: Query) -> Page:
        if query.keys().isdisjoint({"graceful", "inboundonly"}):
            return await drain(query)
        if "graceful" not in query:
            data_plane.stop_inbound()
        return await pages["/drain_listeners"].page(query)

    return {**pages, "/drain": Action(drain, changes=True), "/drain_listeners": Action(drain_listeners, changes=True)}
