"""The proxy's handle of one process of a threaded adapter: starts it, sends it calls, checks it, and ends it.

A process loads, serves until ``retire``, finishes its requests, and runs its teardown. One that is stuck or uses too
much memory is killed at once.
"""

from __future__ import annotations

import logging
import math
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import attrs
import trio

from meshd.certs.x509.keygen import child_environment
from meshd.children import POLL_INTERVAL, describe_exit, kill_group_on_close, wait_exit
from meshd.errors import describe_os_error
from meshd.net.timers import next_tick
from meshd.net.virtual_time import real_time
from meshd.policy.adapter import ProxyServices
from meshd.policy.adapters import health, messages
from meshd.policy.adapters.calls import Call
from meshd.policy.adapters.channel import Channel
from meshd.policy.adapters.code import LOAD_TIMEOUT
from meshd.policy.adapters.loader import CHECK_INTERVAL
from meshd.policy.adapters.messages import LoadResult, Message, Program
from meshd.policy.adapters.states import ProcessState
from meshd.policy.adapters.verdicts import Verdict
from meshd.policy.context import FilterContext
from meshd.request.exchange import Exchange
from meshd.units import SECONDS

COMMAND = (sys.executable, "-B", "-m", "meshd.policy.adapters.child")
"""Without ``-B``, cached bytecode would hide a second edit of the same size within one second."""
SETUP_TIMEOUT = 60 * SECONDS
"""It is longer than for inline adapters, because other requests continue. Large libraries need it under a CPU limit."""
RESPONSE_WAIT = 60 * SECONDS
"""How long a replaced process waits for the responses to its requests. Later ones go to its successor."""
EXIT_TIMEOUT = 0.5 * SECONDS
"""The time for the teardown when the proxy exits."""
KILL_TIMEOUT = 5 * SECONDS
MEMORY_INTERVAL = 0.05 * SECONDS
"""How often the memory of a busy process is checked."""


@attrs.define(eq=False)
class _Memory:
    """The private bytes of a process."""

    size: int = 0
    size_after_setup: int = 0
    next_check: float = -math.inf


class AdapterProcess:
    """One child process, which starts at once. ``on_change`` is called when its state has changed."""

    def __init__(self, program: Program, context: FilterContext, on_change: Callable[[], None]) -> None:
        self.program = program
        self.state = ProcessState.LOADING
        self.loaded = LoadResult()
        self.problem = ""
        self.has_conflict = False
        self.exchanges: set[Exchange] = set()
        """The requests that still need this process. The caller adds and removes them."""
        self._context = context
        self._on_change = on_change
        self._channel = Channel(program.max_threads, self._dispatch)
        self._pid = 0
        self._memory = _Memory()
        self._load_started = math.inf
        self._load_scope = trio.CancelScope()
        self._load_ended = trio.Event()
        self._retired = trio.Event()
        self._response_wait = RESPONSE_WAIT
        assert context.surroundings is not None
        self._end_task = context.surroundings.tasks.start(self._run)

    @property
    def accepts_calls(self) -> bool:
        return self.state is ProcessState.SERVING

    @property
    def load_problem(self) -> str:
        """Why a process that has never served has stopped."""
        return self.loaded.problem or f"{self.program.origin}: {self.problem}"

    def is_loading_slowly(self, now: float) -> bool:
        return self.state is ProcessState.LOADING and now >= self._load_started + LOAD_TIMEOUT

    async def wait_setup(self) -> None:
        """Wait until the setup has succeeded or failed."""
        await self._load_ended.wait()

    def retire(self, response_wait: float = RESPONSE_WAIT) -> None:
        """End the process after its running requests, and do not wait for a slow setup. Idempotent."""
        self._response_wait = min(self._response_wait, response_wait)
        self._retired.set()
        self._load_scope.deadline = min(self._load_scope.deadline, self._load_started + LOAD_TIMEOUT)

    def call(self, call: Call, services: ProxyServices) -> Awaitable[Verdict]:
        """See ``Channel.call``."""
        waits = self.loaded.request_waits if call.response is None else self.loaded.response_waits
        return self._channel.call(call, services, waits=waits)

    def _enter(self, state: ProcessState) -> None:
        self.state = state
        self._load_ended.set()
        if state is not ProcessState.SERVING:
            self._channel.refusal = self.problem or "its process has ended"
        self._on_change()

    # Messages.

    async def _receive_loop(self, sock: socket.socket) -> None:
        while self._receive_nowait(sock):
            if trio.current_time() >= self._memory.next_check:
                self._check_memory()
            await trio.lowlevel.wait_readable(sock)

    def _receive_nowait(self, sock: socket.socket) -> bool:
        """Handle the messages that have arrived. Returns whether more may follow."""
        try:
            data = sock.recv(messages.RECEIVE_SIZE)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        try:
            self._channel.receive(data)
        except (ValueError, EOFError, TypeError, KeyError) as error:
            self._kill(f"sent an invalid message: {error}")
            return False
        return bool(data)

    def _dispatch(self, message: Message) -> None:
        match message:
            case messages.LOG, name, level, text, fields:
                # The child has already applied the level of its logger.
                logging.root.handle(logging.root.makeRecord(name, level, "", 0, text, (), None, extra=fields))
            case messages.OUTPUT, name, text if (stream := getattr(sys, name)) is not None:
                stream.write(text)
                stream.flush()
            case messages.STARTED, messages.VERSION:
                self._load_started = trio.current_time()
                self._load_scope.deadline = self._load_started + SETUP_TIMEOUT
                self._channel.send((messages.LOAD, *self.program))
            case messages.STARTED, _:
                self._kill("is from another release of meshd; restart the proxy")
            case (messages.CONFLICT,):
                self.has_conflict = True
            case messages.LOADED, *items if self.state is ProcessState.LOADING:
                self.loaded = LoadResult(*items)
                self._check_memory()
                self._memory.size_after_setup = self._memory.size
                has_failed = self.loaded.problem or self.problem
                self._enter(ProcessState.STOPPING if has_failed else ProcessState.SERVING)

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
                    self._report("has ended")
                    self._start_teardown(sock)
                    with real_time(), trio.move_on_after(EXIT_TIMEOUT, shield=True):
                        if process.poll() is None:
                            await wait_exit(process)
                    with real_time(), trio.move_on_after(KILL_TIMEOUT, shield=True):
                        await self._end(process, sock)
        finally:
            self._context.child_memory.discard(self._last_size)
            self._report("has ended")
            self._channel.fail_calls(self.problem)
            self._enter(ProcessState.ENDED)
            self._end_task()

    async def _supervise(self, process: subprocess.Popen[bytes], sock: socket.socket) -> None:
        async def watch_exit() -> None:
            self._kill(f"ended with {describe_exit(await wait_exit(process))}")
            nursery.cancel_scope.cancel()

        # A bug in this nursery ends the process, and the supervisor starts another one.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch_exit)
            nursery.start_soon(self._channel.send_loop, sock)
            nursery.start_soon(self._receive_loop, sock)
            nursery.start_soon(self._check_health)
            self._load_scope.deadline = trio.current_time() + SETUP_TIMEOUT
            with real_time(), self._load_scope:
                await self._load_ended.wait()
            if self.state is ProcessState.LOADING:
                self._report(f"did not load within {SETUP_TIMEOUT:g} s")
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
        retired_at = trio.current_time()
        while True:
            await trio.sleep(POLL_INTERVAL)
            now = trio.current_time()
            has_calls = any(now < deadline + health.MAX_LATENESS for deadline in self._channel.deadlines())
            if not has_calls and (not self.exchanges or now >= retired_at + self._response_wait):
                return

    def _start_teardown(self, sock: socket.socket) -> None:
        self._enter(ProcessState.STOPPING)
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
            deadlines, last_result = self._channel.deadlines(), self._channel.last_result
            now = trio.current_time()
            if problem := health.find_stuck_calls(deadlines, self.program.max_threads, last_result, now):
                self._kill(problem)

    def _last_size(self) -> int:
        return self._memory.size

    def _check_memory(self) -> None:
        memory = self._memory
        memory.next_check = trio.current_time() + MEMORY_INTERVAL
        memory.size = _private_bytes(self._pid)
        if problem := health.find_excess_memory(memory.size, memory.size_after_setup, self._context.memory_limit):
            self._kill(problem)

    def _kill(self, problem: str) -> None:
        self._report(problem)
        with suppress(OSError):
            os.killpg(self._pid, signal.SIGKILL)

    def _report(self, problem: str) -> None:
        if not self.problem:
            self.problem = f"its process {problem}"
            self._enter(ProcessState.STOPPING)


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
