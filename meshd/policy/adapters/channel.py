"""The proxy's end of the socket to the process of a threaded adapter, and the calls that run there."""

from __future__ import annotations

import math
import socket
from collections.abc import Callable
from itertools import count
from typing import NamedTuple

import trio

from meshd.policy.adapter import ProxyServices
from meshd.policy.adapters import messages
from meshd.policy.adapters.calls import Call, refuse_service
from meshd.policy.adapters.messages import HeaderEdit, Message
from meshd.policy.adapters.verdicts import Verdict, describe_timeout

MAX_ASYNC_CALLS = 1024
"""The concurrent ``async`` calls of one adapter. This is Envoy's default for the requests to a cluster."""
MAX_PENDING_CALLS = 1024
"""The calls of one adapter that wait for their turn. This is Envoy's default for pending requests."""


class _Slot(NamedTuple):
    """What a call holds until it returns, also after its timeout."""

    semaphore: trio.Semaphore
    deadline: float


class Channel:
    """Created by ``AdapterProcess``, which gets all messages that do not belong to a call."""

    def __init__(self, max_threads: int, on_message: Callable[[Message], None]) -> None:
        self.refusal = ""
        """Why no further call may start."""
        self.last_result = -math.inf
        self._on_message = on_message
        self._services: ProxyServices | None = None
        self._free_threads = trio.Semaphore(max_threads)
        self._free_tasks = trio.Semaphore(MAX_ASYNC_CALLS)
        self._numbers = count()
        self._slots: dict[int, _Slot] = {}
        self._calls: dict[int, Call] = {}
        self._unsent = bytearray()
        self._received = bytearray()
        self._has_unsent = trio.Event()

    def deadlines(self) -> list[float]:
        """Those of the running calls, also of late ones."""
        return [slot.deadline for slot in self._slots.values()]

    def fail_calls(self, problem: str) -> None:
        for number in list(self._slots):
            self._finish_call(number, problem, [])

    # Calls.

    async def call(self, call: Call, services: ProxyServices, *, waits: bool) -> Verdict:
        """Run a function of the adapter. After a timeout or a cancellation, it continues without any effect."""
        semaphore = self._free_tasks if waits else self._free_threads
        # With one deadline for both waits, each call of an overloaded adapter would start too late to succeed.
        if not await _acquire(semaphore, call.timeout):
            return f"{MAX_ASYNC_CALLS} calls are running" if waits else "all of its threads are busy (maxThreads)"
        if self.refusal:
            semaphore.release()
            return self.refusal
        number = next(self._numbers)
        deadline = trio.current_time() + call.timeout
        self._services = services
        self._slots[number] = _Slot(semaphore, deadline)
        self._calls[number] = call
        try:
            self.send(call.as_message(number))
            with trio.CancelScope(deadline=deadline):
                return await call.wait_verdict(self.send)
            return describe_timeout(call.timeout)
        finally:
            del self._calls[number]

    def _finish_call(self, number: int, verdict: Verdict, edits: list[HeaderEdit]) -> None:
        call = self._calls.get(number)
        if call is not None:
            for edit in edits:
                call.apply_edit(edit)
            call.finish(verdict)
        self._slots.pop(number).semaphore.release()

    def _start_service(self, number: int, call_number: int, name: str, arguments: Message) -> None:
        if name in {"now", "count", "take"}:
            # These need no request, so they also work after the end of the call.
            try:
                self.send((messages.SERVICE_RESULT, number, getattr(self._services, name)(*arguments), None))
            except (ArithmeticError, ValueError) as error:
                self.send((messages.SERVICE_RESULT, number, None, messages.pack_error(error)))
        elif call_number in self._calls:
            self._calls[call_number].request_service(number, name, arguments)
        else:
            self.send(refuse_service(number))

    # Messages.

    def send(self, message: Message) -> None:
        self._unsent += messages.encode(message)
        self._has_unsent.set()

    async def send_loop(self, sock: socket.socket) -> None:
        """Send the calls of one round of the event loop together."""
        while True:
            await self._has_unsent.wait()
            self._has_unsent = trio.Event()
            while self._unsent:
                try:
                    del self._unsent[: sock.send(self._unsent)]
                except BlockingIOError:
                    await trio.lowlevel.wait_writable(sock)
                except OSError:
                    # The exit code has the reason.
                    self._unsent.clear()

    def receive(self, data: bytes) -> None:
        """Handle the complete messages.

        Raises:
            ValueError, EOFError, TypeError, KeyError: one is invalid.
        """
        self._received += data
        for message in messages.take_messages(self._received):
            self._dispatch(message)

    def _dispatch(self, message: Message) -> None:
        match message:
            case messages.RESULT, number, verdict, edits:
                self.last_result = trio.current_time()
                self._finish_call(number, verdict, edits)
            case messages.EDIT, number, edit if number in self._calls:
                self._calls[number].apply_edit(edit)
            case messages.SERVICE, number, call_number, name, arguments:
                self._start_service(number, call_number, name, arguments)
            case _:
                self._on_message(message)


async def _acquire(semaphore: trio.Semaphore, seconds: float) -> bool:
    if semaphore.value:
        semaphore.acquire_nowait()
        return True
    if semaphore.statistics().tasks_waiting < MAX_PENDING_CALLS:
        with trio.move_on_after(seconds):
            await semaphore.acquire()
            return True
    return False
