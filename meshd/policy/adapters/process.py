"""The proxy's handle of one process of a threaded adapter: starts it, sends it calls, checks it, and ends it.

A process loads, serves until ``retire``, finishes its requests, and runs its teardown. One that is stuck also serves
until ``retire``, because it may recover before its successor can start. One that uses too much memory is killed at once.
"""

from __future__ import annotations

import logging
import math
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from typing import NamedTuple

import trio

from meshd.certs.x509.keygen import child_environment
from meshd.children import POLL_INTERVAL, describe_exit, kill_group_on_close, wait_exit
from meshd.errors import describe_os_error
from meshd.net.timers import next_tick
from meshd.net.virtual_time import real_time
from meshd.policy.adapter import ProxyServices
from meshd.policy.adapters import health, messages
from meshd.policy.adapters.calls import Call, refuse_service
from meshd.policy.adapters.code import LOAD_TIMEOUT
from meshd.policy.adapters.loader import CHECK_INTERVAL
from meshd.policy.adapters.messages import HeaderEdit, LoadResult, Message, Program
from meshd.policy.adapters.verdicts import Verdict, describe_timeout
from meshd.policy.context import FilterContext
from meshd.request.exchange import Exchange
from meshd.units import SECONDS

COMMAND = (sys.executable, "-B", "-m", "meshd.policy.adapters.child")
"""Without ``-B``, cached bytecode would hide a second edit of the same size within one second."""
MAX_ASYNC_CALLS = 1024
"""The concurrent ``async`` calls of one adapter. This is Envoy's default for the requests to a cluster."""
MAX_PENDING_CALLS = 1024
"""The calls of one adapter that wait for their turn. This is Envoy's default for pending requests."""
SETUP_TIMEOUT = 60 * SECONDS
"""It is longer than for inline adapters, because the proxy does not wait. Large libraries need it under a CPU limit."""
RESPONSE_WAIT = 60 * SECONDS
"""How long a replaced process waits for the responses to its requests. Later ones go to its successor."""
EXIT_TIMEOUT = 0.5 * SECONDS
"""The time for the teardown when the proxy exits, or the process is stuck."""
KILL_TIMEOUT = 5 * SECONDS
MEMORY_INTERVAL = 0.05 * SECONDS
"""How often the memory of a busy process is checked."""


class _Slot(NamedTuple):
    """What a call holds until it returns, also after its timeout."""

    semaphore: trio.Semaphore
    deadline: float


class AdapterProcess:
    """One child process, which starts at once. ``on_problem`` is called when it needs a successor."""

    def __init__(self, program: Program, context: FilterContext, on_problem: Callable[[], None]) -> None:
        self.program = program
        self.loaded = LoadResult()
        self.problem = ""
        self.accepts_calls = False
        self.exchanges: set[Exchange] = set()
        """The requests that still need this process. The caller adds and removes them."""
        self._context = context
        self._on_problem = on_problem
        self._services: ProxyServices | None = None
        self._pid = 0
        self._size = self._size_after_setup = 0
        self._next_memory_check = self._last_result = -math.inf
        self._free_threads = trio.Semaphore(program.max_threads)
        self._free_tasks = trio.Semaphore(MAX_ASYNC_CALLS)
        self._numbers = count()
        self._slots: dict[int, _Slot] = {}
        self._calls: dict[int, Call] = {}
        self._unsent = bytearray()
        self._received = bytearray()
        self._has_unsent = trio.Event()
        self._load_ended = trio.Event()
        self._retired = trio.Event()
        self._load_started = math.inf
        self._load_scope = trio.CancelScope()
        assert context.surroundings is not None
        self._end_task = context.surroundings.tasks.start(self._run)

    async def wait_setup(self, on_slow: Callable[[], None] = lambda: None) -> str:
        """Wait for the end of the setup. Returns the problem, or "".

        After ``LOAD_TIMEOUT``, it calls ``on_slow`` once a second. Cancellation: the process ends.
        """
        try:
            with real_time():
                while not self._load_ended.is_set():
                    if trio.current_time() >= self._load_started + LOAD_TIMEOUT and not self._retired.is_set():
                        on_slow()
                    with trio.move_on_after(CHECK_INTERVAL):
                        await self._load_ended.wait()
        except BaseException:
            self.retire()
            raise
        if self.accepts_calls:
            return ""
        return self.loaded.problem or f"{self.program.origin}: {self.problem}"

    def retire(self) -> None:
        """End the process after its running requests, and do not wait for a slow setup. Idempotent."""
        self._retired.set()
        self._load_scope.deadline = min(self._load_scope.deadline, self._load_started + LOAD_TIMEOUT)

    # Calls.

    async def call(self, call: Call, services: ProxyServices) -> Verdict:
        """Run a function of the adapter. After a timeout or a cancellation, it continues without any effect."""
        waits = self.loaded.request_waits if call.response is None else self.loaded.response_waits
        semaphore = self._free_tasks if waits else self._free_threads
        # With one deadline for both waits, each call of an overloaded adapter would start too late to succeed.
        if not await _acquire(semaphore, call.timeout):
            return f"{MAX_ASYNC_CALLS} calls are running" if waits else "all of its threads are busy (maxThreads)"
        if not self.accepts_calls:
            semaphore.release()
            return self.problem or "its process has ended"
        number = next(self._numbers)
        deadline = trio.current_time() + call.timeout
        self._services = services
        self._slots[number] = _Slot(semaphore, deadline)
        self._calls[number] = call
        try:
            self._send(call.as_message(number))
            with trio.CancelScope(deadline=deadline):
                return await call.wait_verdict(self._send)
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
                self._send((messages.SERVICE_RESULT, number, getattr(self._services, name)(*arguments), None))
            except (ArithmeticError, ValueError) as error:
                self._send((messages.SERVICE_RESULT, number, None, messages.pack_error(error)))
        elif call_number in self._calls:
            self._calls[call_number].request_service(number, name, arguments)
        else:
            self._send(refuse_service(number))

    # Messages.

    def _send(self, message: Message) -> None:
        self._unsent += messages.encode(message)
        self._has_unsent.set()

    async def _send_loop(self, sock: socket.socket) -> None:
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

    async def _receive_loop(self, sock: socket.socket) -> None:
        while self._receive_nowait(sock):
            if trio.current_time() >= self._next_memory_check:
                self._check_memory()
            await trio.lowlevel.wait_readable(sock)

    def _receive_nowait(self, sock: socket.socket) -> bool:
        """Handle the messages that have arrived. Returns whether more may follow."""
        try:
            data = sock.recv(messages.RECEIVE_SIZE)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        self._received += data
        try:
            for message in messages.take_messages(self._received):
                self._dispatch(message)
        except (ValueError, EOFError, TypeError, KeyError) as error:
            self._kill(f"sent an invalid message: {error}")
            return False
        return bool(data)

    def _dispatch(self, message: Message) -> None:
        match message:
            case messages.RESULT, number, verdict, edits:
                self._last_result = trio.current_time()
                self._finish_call(number, verdict, edits)
            case messages.EDIT, number, edit if number in self._calls:
                self._calls[number].apply_edit(edit)
            case messages.SERVICE, number, call_number, name, arguments:
                self._start_service(number, call_number, name, arguments)
            case messages.LOG, name, level, text, fields:
                # The child has already applied the level of its logger.
                logging.root.handle(logging.root.makeRecord(name, level, "", 0, text, (), None, extra=fields))
            case messages.OUTPUT, name, text if (stream := getattr(sys, name)) is not None:
                stream.write(text)
                stream.flush()
            case messages.STARTED, messages.VERSION:
                self._load_started = trio.current_time()
                self._load_scope.deadline = self._load_started + SETUP_TIMEOUT
                self._send((messages.LOAD, *self.program))
            case messages.STARTED, _:
                self._kill("is from another release of meshd; restart the proxy")
            case messages.LOADED, *items if not self._load_ended.is_set():
                self.loaded = LoadResult(*items)
                self._check_memory()
                self._size_after_setup = self._size
                self.accepts_calls = not (self.loaded.problem or self.problem)
                self._load_ended.set()

    # From the start to the end.

    async def _run(self) -> None:
        try:
            with ExitStack() as resources:
                try:
                    process, sock = _spawn(resources)
                except OSError as error:
                    self._report(f"cannot start: {describe_os_error(error)}")
                    return
                self._pid = process.pid
                self._context.child_memory.add(self._last_size)
                try:
                    await self._supervise(process, sock)
                finally:
                    self._start_teardown(sock)
                    with real_time(), trio.move_on_after(EXIT_TIMEOUT, shield=True):
                        if process.poll() is None:
                            await wait_exit(process)
                    with real_time(), trio.move_on_after(KILL_TIMEOUT, shield=True):
                        await self._end(process, sock)
        finally:
            self._context.child_memory.discard(self._last_size)
            self._report("has ended")
            for number in list(self._slots):
                self._finish_call(number, self.problem, [])
            self._load_ended.set()
            self._end_task()

    async def _supervise(self, process: subprocess.Popen[bytes], sock: socket.socket) -> None:
        async def watch_exit() -> None:
            self._kill(f"ended with {describe_exit(await wait_exit(process))}")
            nursery.cancel_scope.cancel()

        # A bug in this nursery ends the process, and the supervisor starts another one.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch_exit)
            nursery.start_soon(self._send_loop, sock)
            nursery.start_soon(self._receive_loop, sock)
            nursery.start_soon(self._check_health)
            self._load_scope.deadline = trio.current_time() + SETUP_TIMEOUT
            with real_time(), self._load_scope:
                await self._load_ended.wait()
            if not self._load_ended.is_set():
                self._report(f"did not load within {SETUP_TIMEOUT:g} s")
                self._load_ended.set()
            if self.accepts_calls:
                await self._retired.wait()
                await self._wait_idle()
            if not self.problem:
                self._start_teardown(sock)
                with real_time():
                    await trio.sleep(messages.TEARDOWN_TIMEOUT)
            nursery.cancel_scope.cancel()

    async def _wait_idle(self) -> None:
        """Wait for the requests that need this process, and for late calls until they count as stuck."""
        response_deadline = trio.current_time() + RESPONSE_WAIT
        while True:
            await trio.sleep(POLL_INTERVAL)
            now = trio.current_time()
            has_calls = any(now < slot.deadline + health.MAX_LATENESS for slot in self._slots.values())
            if not has_calls and (not self.exchanges or now >= response_deadline):
                return

    def _start_teardown(self, sock: socket.socket) -> None:
        self.accepts_calls = False
        with suppress(OSError):
            sock.shutdown(socket.SHUT_WR)

    async def _end(self, process: subprocess.Popen[bytes], sock: socket.socket) -> None:
        self._kill("has ended")
        if process.poll() is None:
            await wait_exit(process)
        await _reap_group(process.pid)
        # The last log lines often have the reason.
        self._receive_nowait(sock)

    # Failures.

    async def _check_health(self) -> None:
        while True:
            await trio.sleep_until(next_tick(CHECK_INTERVAL))
            self._check_memory()
            deadlines = [slot.deadline for slot in self._slots.values()]
            now = trio.current_time()
            if problem := health.find_stuck_calls(deadlines, self.program.max_threads, self._last_result, now):
                self._report(problem)

    def _last_size(self) -> int:
        return self._size

    def _check_memory(self) -> None:
        self._next_memory_check = trio.current_time() + MEMORY_INTERVAL
        self._size = _private_bytes(self._pid)
        if problem := health.find_excess_memory(self._size, self._size_after_setup, self._context.memory_limit):
            self._kill(problem)

    def _kill(self, problem: str) -> None:
        self.accepts_calls = False
        self._report(problem)
        with suppress(OSError):
            os.killpg(self._pid, signal.SIGKILL)

    def _report(self, problem: str) -> None:
        if not self.problem:
            self.problem = f"its process {problem}"
            self._on_problem()


def _spawn(resources: ExitStack) -> tuple[subprocess.Popen[bytes], socket.socket]:
    """Start a child in a process group of its own, which ends when ``resources`` close, or the proxy is killed."""
    with ExitStack() as child_ends:
        proxy_end, child_end = socket.socketpair()
        resources.enter_context(proxy_end).settimeout(0)
        child_ends.enter_context(child_end).settimeout(None)
        reader, writer = os.pipe()
        resources.callback(os.close, writer)
        child_ends.callback(os.close, reader)
        process = subprocess.Popen(  # noqa: S603 - a module of meshd
            [*COMMAND, str(child_end.fileno())],
            stdin=subprocess.DEVNULL,
            pass_fds=(child_end.fileno(), reader),
            env=child_environment(),
            start_new_session=True,
        )
        kill_group_on_close(reader, process.pid)
    return process, proxy_end


async def _reap_group(group: int) -> None:
    """As the first process of a container, the proxy becomes the parent of the processes that its child has left."""
    with suppress(ChildProcessError):
        while True:
            if not os.waitpid(-group, os.WNOHANG)[0]:  # noqa: ASYNC222 - it does not block
                await trio.sleep(POLL_INTERVAL)


def _private_bytes(pid: int) -> int:
    """The resident bytes without files, such as the interpreter that the proxy shares; 0 if they are unknown."""
    try:
        _, resident, shared, *_ = Path(f"/proc/{pid}/statm").read_bytes().split()
    except (OSError, ValueError):
        return 0
    return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")


async def _acquire(semaphore: trio.Semaphore, seconds: float) -> bool:
    if semaphore.value:
        semaphore.acquire_nowait()
        return True
    if semaphore.statistics().tasks_waiting < MAX_PENDING_CALLS:
        with trio.move_on_after(seconds):
            await semaphore.acquire()
            return True
    return False
