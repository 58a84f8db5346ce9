"""The proxy's side of one call of a threaded adapter: what the child gets, and the services that it can use."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter

import attrs
import trio

from meshd.errors import MeshdError
from meshd.policy.adapter import Request, Response, release_fetched
from meshd.policy.adapters import messages
from meshd.policy.adapters.messages import HeaderEdit, Message
from meshd.policy.adapters.verdicts import Verdict
from meshd.request.exchange import Exchange
from meshd.request.exchange import Response as ProxyResponse

_read_attributes = attrgetter(*messages.REQUEST_ATTRIBUTES)


@attrs.define(eq=False)
class Call:
    """A call of ``request``, or with a response, of ``response``. It exists only while its request waits for it."""

    exchange: Exchange
    request: Request
    response: ProxyResponse | None
    timeout: float
    fail_open: bool
    _verdict: Verdict = attrs.field(default=None, init=False)
    _is_done: bool = attrs.field(default=False, init=False)
    _service_requests: list[Message] = attrs.field(factory=list, init=False)
    _wakeup: trio.Event = attrs.field(factory=trio.Event, init=False)
    _reserved: int = attrs.field(default=0, init=False)

    def as_message(self, number: int) -> Message:
        head = self.exchange.request
        request = (_read_attributes(self.request), head.query, head.headers.names, head.headers.lines)
        response = None
        if self.response is not None:
            headers = self.response.head.headers
            response = (int(self.response.head.status), headers.names, headers.lines)
        return messages.CALL, number, float(self.timeout), self.fail_open, request, response

    def apply_edit(self, edit: HeaderEdit) -> None:
        """Repeat a change that the adapter has made to its copy of the headers."""
        name, value = edit
        head = self.exchange.request if self.response is None else self.response.head
        if value is None:
            head.headers.remove(name)
        else:
            head.headers.add(name, value)

    def finish(self, verdict: Verdict) -> None:
        self._verdict, self._is_done = verdict, True
        self._wakeup.set()

    def request_service(self, number: int, name: str, arguments: Message) -> None:
        self._service_requests.append((number, name, arguments))
        self._wakeup.set()

    async def wait_verdict(self, send: Callable[[Message], None]) -> Verdict:
        """Run the services that the adapter requests until it returns. Each gets a result, also after a cancellation."""
        try:
            await self._wakeup.wait()
            # Most calls use no service, and a nursery is expensive.
            if not self._is_done:
                await self._run_services(send)
        finally:
            for number, _, _ in self._service_requests:
                send(refuse_service(number))
            release_fetched(self.request)
            if self._reserved:
                self.exchange.release_memory(self._reserved)
        return self._verdict

    async def _run_services(self, send: Callable[[Message], None]) -> None:
        # The tasks pass their errors to the adapter.
        async with trio.open_nursery() as service_nursery:
            while not self._is_done:
                self._wakeup = trio.Event()
                while self._service_requests:
                    service_nursery.start_soon(self._serve, send, *self._service_requests.pop(0))
                await self._wakeup.wait()
            service_nursery.cancel_scope.cancel()

    async def _serve(self, send: Callable[[Message], None], number: int, name: str, arguments: Message) -> None:
        try:
            send((messages.SERVICE_RESULT, number, await self._run_service(name, arguments), None))
        except trio.Cancelled:
            send(refuse_service(number))
            raise
        except Exception as error:  # noqa: BLE001 - the adapter gets it
            send((messages.SERVICE_RESULT, number, None, messages.pack_error(error)))

    async def _run_service(self, name: str, arguments: Message) -> object:
        if name == "request_body":
            return self._reserve_copy(await self.request.body(*arguments))
        if name == "fetch":
            method, url, headers, body = arguments
            self._reserve_copy(body)
            fetched = await self.request.fetch(method, url, headers=headers, body=body)
            return fetched.status, fetched.headers.pairs, self._reserve_copy(fetched.body)
        assert self.response is not None
        response = Response(self.response.head.status, self.response.head.headers, self.request, self.response)
        if name == "response_body":
            return self._reserve_copy(await response.body(*arguments))
        response.set_body(*arguments)
        return None

    def _reserve_copy(self, body: bytes | None) -> bytes | None:
        """Count the copy of a body in a message, until the call ends."""
        if body:
            self.exchange.reserve_memory(len(body))
            self._reserved += len(body)
        return body


def refuse_service(number: int) -> Message:
    """The result of a service whose call has ended."""
    return messages.SERVICE_RESULT, number, None, messages.pack_error(MeshdError(messages.CALL_ENDED))
