"""A real control plane for synchronous tests."""

from __future__ import annotations

import json
import queue
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import attrs
import trio
from trio.testing import MockClock

from meshd.app.control.program import ControlPlane
from meshd.app.control.settings import ControlSettings
from meshd.app.process.runtime import open_dependencies
from meshd.app.settings import ListenAddress
from meshd.control.api.operator.credentials import OWNER
from meshd.control.api.requests import Refusal
from meshd.control.sources.files import inline, wait_until
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.protocol.messages.proxy import write


class Control:
    """A control plane in a thread. It runs only during ``call``, so that each example can be repeated."""

    def __init__(self, store, state, *, is_virtual):
        api = ListenAddress(Address("127.0.0.1", 0))
        self.settings = ControlSettings(
            store=store, state=state, listen=api, console=ListenAddress(None), advertise_locally=False
        )
        self._calls, self._thread = queue.Queue(), ThreadPoolExecutor(1)
        clock = MockClock(autojump_threshold=0) if is_virtual else None
        self._ended = self._thread.submit(trio.run, self._serve, is_virtual, clock=clock)

    async def _serve(self, is_virtual):
        async with open_dependencies() as deps, trio.open_nursery() as self._nursery:
            self.deps = attrs.evolve(deps, network=MemoryNetwork(), work=inline) if is_virtual else deps
            for function, future in iter(self._calls.get, None):
                try:
                    with trio.fail_after(120):
                        future.set_result(await function())
                except BaseException as error:  # noqa: BLE001 - the test's thread raises it
                    future.set_exception(error)
            self._nursery.cancel_scope.cancel()

    def call(self, function, *arguments):
        self._calls.put((partial(function, *arguments), future := Future()))
        return future.result()

    def close(self):
        self._calls.put(None)
        self._thread.shutdown()
        self._ended.result()

    async def start(self):
        async def run():
            with self._scope:
                await self.program.run(self.deps)
            self._stopped.set()

        self.program, self._scope, self._stopped = ControlPlane(self.settings), trio.CancelScope(), trio.Event()
        self._nursery.start_soon(run)
        await wait_until(lambda: self.program.started)
        self.api = self.program.components.api.operator_handlers.changes
        await wait_until(lambda: self.api.changer.history.version)

    async def stop(self):
        self._scope.cancel()
        await self._stopped.wait()

    async def send(self, command, request):
        """The response; None after a failure."""
        with suppress(Refusal):
            response = await self.api.answer(self.api.by_name[command], write(request), OWNER)
            return json.loads(response.body) if response.status == 200 else None

    def in_force(self):
        entries = [each for each in self.program.pipeline.documents if each.kind == "ServiceEntry"]
        assert all(each.namespace == "shop" for each in entries)
        return {each.name: each.resource.hosts[0][0] for each in entries}
