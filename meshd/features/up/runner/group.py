"""The program of a launcher's child that has several proxies. Its signals and ``meshd reload`` apply to all of them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context, copy_context
from functools import partial

import attrs
import trio

from meshd.app.process.runtime import ProcessDependencies, Program
from meshd.app.proxy.group import SidecarGroup, SidecarOutput
from meshd.app.proxy.role import Job
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.errors import MeshdError
from meshd.net.owners import run_job


@attrs.frozen(eq=False)
class _RunningProxy:
    program: Program
    deps: ProcessDependencies
    stops_last: bool
    context: Context = attrs.field(factory=copy_context)
    """It has the proxy's own log."""
    stop: trio.Event = attrs.field(factory=trio.Event)
    is_drained: trio.Event = attrs.field(factory=trio.Event)


@attrs.define(eq=False)
class GroupProgram:
    """A ``Program``."""

    main: Callable[[GroupProgram], Awaitable[None]]
    """Calls ``run_proxy`` for each proxy."""
    relief: str = ""
    """See ``SidecarGroup``."""
    _group: SidecarGroup | None = attrs.field(default=None, init=False)
    _proxies: list[_RunningProxy] = attrs.field(factory=list, init=False)
    _is_stopping: bool = attrs.field(default=False, init=False)

    async def run(self, deps: ProcessDependencies) -> None:
        self._group = SidecarGroup(attrs.evolve(deps, key_maker=LocalKeyMaker()), self.relief)
        deps.reload_checks.append(self._check_reload)
        await self.main(self)

    async def run_proxy(
        self, name: str, program: Program, output: SidecarOutput, *, jobs: Sequence[Job] = (), stops_last: bool = False
    ) -> MeshdError | None:
        """Run a proxy, with jobs beside it, until it ends by itself. Returns why it has failed."""
        assert self._group is not None
        return await self._group.run(name, partial(self._run_program, program, jobs, stops_last=stops_last), output)

    async def _run_program(
        self, program: Program, jobs: Sequence[Job], deps: ProcessDependencies, *, stops_last: bool
    ) -> None:
        if self._is_stopping:
            await trio.sleep_forever()
        proxy = _RunningProxy(program, deps, stops_last)
        self._proxies.append(proxy)
        try:
            # A failure ends only this proxy.
            async with trio.open_nursery() as proxy_nursery:
                proxy_nursery.start_soon(_drain_at_stop, proxy)
                for job in jobs:
                    proxy_nursery.start_soon(run_job, job)
                await program.run(deps)
                proxy_nursery.cancel_scope.cancel()
        finally:
            self._proxies.remove(proxy)
            proxy.is_drained.set()

    async def drain(self) -> None:
        self._is_stopping = True
        for stops_last in (False, True):
            proxies = [proxy for proxy in self._proxies if proxy.stops_last == stops_last]
            for proxy in proxies:
                proxy.stop.set()
            for proxy in proxies:
                await proxy.is_drained.wait()

    def reload(self) -> None:
        for proxy in self._proxies:
            proxy.context.run(proxy.program.reload)

    async def _check_reload(self) -> Sequence[str]:
        checks = [check for proxy in self._proxies for check in proxy.deps.reload_checks]
        return [error for check in checks for error in await check()]


async def _drain_at_stop(proxy: _RunningProxy) -> None:
    await proxy.stop.wait()
    await proxy.program.drain()
    proxy.is_drained.set()
