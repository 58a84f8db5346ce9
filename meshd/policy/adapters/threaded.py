"""The filter for adapters with ``threaded: true``, whose code runs in a child process."""

from __future__ import annotations

from functools import partial
from time import perf_counter

import attrs

from meshd.net.virtual_time import real_time
from meshd.policy.adapter import ProxyServices, Request
from meshd.policy.adapters.calls import Call
from meshd.policy.adapters.loader import AdapterFile
from meshd.policy.adapters.process import AdapterProcess
from meshd.policy.adapters.results import Results
from meshd.policy.adapters.supervisor import AdapterSupervisor
from meshd.policy.adapters.verdicts import Verdict
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.filters import Adapter
from meshd.request.exchange import Exchange, Next, ReadsResponse, Reply, Response


def find_supervisor(file: AdapterFile, specification: Adapter, context: FilterContext) -> AdapterSupervisor:
    """The supervisor of an Adapter. Another file or function is another filter, which the old code must not replace."""
    key = (AdapterSupervisor, specification.resource, specification.file, specification.name)
    processes = context.kept.find((AdapterProcess, specification.resource), set[AdapterProcess], drains=False)
    make = partial(AdapterSupervisor, file, specification.resource, context, processes)
    supervisor = context.kept.find(key, make, AdapterSupervisor.close, drains=False)
    context.kept.find(
        (AdapterSupervisor, specification),
        lambda: supervisor.add_specification(specification),
        lambda _: supervisor.remove_specification(specification),
        drains=False,
    )
    return supervisor


@attrs.frozen(eq=False)
class ThreadedFilter:
    """Sends both calls of a request to the same process if possible, because an adapter may keep state between them."""

    supervisor: AdapterSupervisor
    results: Results
    services: ProxyServices

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        process = await self.supervisor.find_process(self.results.timeout)
        if isinstance(process, str):
            return self.results.fail(process) or await next(exchange)
        process.exchanges.add(exchange)
        try:
            reply = self.results.of_request(await self._call(process, exchange, None))
            if reply is None and process.loaded.has_response:
                exchange.set_state(ReadsResponse())
                response = await next(exchange)
                return await self._edit(process, exchange, response) or response
        finally:
            process.exchanges.discard(exchange)
        if reply is None:
            return await next(exchange)
        if process.loaded.edits_answers and self.results.is_answer(reply):
            reply.edit = partial(self._edit, process, exchange)
        return reply

    async def _edit(self, process: AdapterProcess, exchange: Exchange, response: Response) -> Reply | None:
        if not process.accepts_calls:
            successor = await self.supervisor.find_process(self.results.timeout)
            if isinstance(successor, str):
                return self.results.fail(successor)
            if not successor.loaded.has_response:
                return None
            process = successor
        process.exchanges.add(exchange)
        try:
            return self.results.of_response(await self._call(process, exchange, response))
        finally:
            process.exchanges.discard(exchange)

    async def _call(self, process: AdapterProcess, exchange: Exchange, response: Response | None) -> Verdict:
        call = Call(exchange, Request(exchange, self.services), response, self.results.timeout, self.results.fail_open)
        started = perf_counter()
        try:
            with real_time():
                return await process.call(call, self.services)
        finally:
            self.results.seconds.inc(perf_counter() - started)
