"""The process of a threaded adapter: loads one version of its file, runs its calls, and at last its teardown.

It never interrupts the user's code, because libraries do not survive that. The proxy replaces the whole process instead.
It imports neither Trio nor the compiled modules, which would double its size.
"""

from __future__ import annotations

import errno
import faulthandler
import gc
import io
import logging
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import cached_property, partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import outcome

from meshd.errors import ConfigError
from meshd.policy.adapters import messages
from meshd.policy.adapters.code import (
    LIBRARIES,
    Code,
    describe_adapter_error,
    describe_load_error,
    execute,
    find_code,
    is_async,
    new_module,
    text_of,
)
from meshd.policy.adapters.messages import HeaderEdit, LoadResult, Message, Program
from meshd.policy.adapters.modules import SavedFinder, find_imports, save_modules
from meshd.policy.adapters.output import forward_output
from meshd.policy.adapters.remote import ProxyConnection, RemoteRequest, RemoteResponse
from meshd.policy.adapters.threads import EventLoop, Pool, start_thread
from meshd.policy.adapters.verdicts import judge_request, judge_response
from meshd.text import NotText
from meshd.units import SECONDS

log = logging.getLogger("meshd.policy.adapters.child")

EXIT_TIMEOUT = 0.5 * SECONDS
"""The time for ``atexit`` functions and the threads of libraries, after the teardown."""
PROXY_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
"""systemd sends signals to all processes of a service, but the proxy needs its filters while it drains."""


class Child:
    """Starts the user's functions in the pool or the event loop. The thread that runs ``serve`` calls none of them."""

    def __init__(self, connection: ProxyConnection, pool: Pool) -> None:
        self._connection = connection
        self._pool = pool
        self._code: Code | None = None
        self._is_ready = False

    def serve(self) -> None:
        """Handle the proxy's messages, and then end the process with all its children."""
        try:
            self._connection.send(messages.STARTED, messages.VERSION)
            for kind, *items in self._connection.receive():
                if kind == messages.CALL:
                    self._start_call(*items)
                else:
                    self._program = Program(*items)
                    start_thread(self._report_load)
            self._tear_down()
            _flush_files()
            self._pool.close()
            time.sleep(EXIT_TIMEOUT)  # noqa: TID251 - this process has no Trio
        except Exception:
            log.exception("the process of an adapter failed")
        finally:
            os.killpg(os.getpid(), signal.SIGKILL)

    @cached_property
    def _loop(self) -> EventLoop:
        return EventLoop(self._program.max_threads)

    def _runner(self, *, waits: bool) -> Pool | EventLoop:
        return self._loop if waits else self._pool

    def _run(self, function: Callable[[], Any], timeout: float | None = None) -> Any:
        result: Future[outcome.Outcome[Any]] = Future()
        self._runner(waits=is_async(function)).submit(function, result.set_result)
        return result.result(timeout).unwrap()

    def _report_load(self) -> None:
        origin = self._program.origin
        loaded = outcome.capture(self._load)
        if isinstance(loaded, outcome.Error):
            error = loaded.error
            is_invalid = isinstance(error, ConfigError | NotText | SyntaxError | ImportError | NameError)
            result = LoadResult(describe_load_error(error, origin), is_invalid, find_imports(Path(origin), error))
            if _is_conflict(error):
                self._connection.send(messages.CONFLICT)
        else:
            code = loaded.unwrap()
            self._is_ready = True
            result = LoadResult(
                imports=find_imports(Path(origin)),
                modules=self._program.modules or save_modules(Path(origin)),
                request_waits=code.request_waits,
                has_response=code.response is not None,
                response_waits=code.response_waits,
                edits_answers=code.edits_answers,
            )
        self._connection.send(messages.LOADED, *result)

    def _load(self) -> Code:
        program = self._program
        path = Path(program.origin)
        # The user's versions of libraries have priority over those that meshd needs.
        sys.path.insert(0, str(path.with_name(LIBRARIES)))
        sys.meta_path.insert(0, SavedFinder(program.modules))
        module = new_module(_module_name(path), program.origin)
        self._run(partial(execute, module, program.source))
        find = partial(find_code, module, program.name, program.settings)

        async def find_in_loop() -> Code:
            return find()

        # The constructors of some asyncio clients need a running loop, and some blocking libraries refuse one.
        adapter = vars(module).get(program.name)
        has_async = any(is_async(getattr(adapter, each, None)) for each in ("request", "response"))
        code: Code = self._run(find_in_loop if has_async else find)
        # A setup that fails may have opened some of its pools, so it also gets a teardown.
        self._code = code
        if code.setup is not None:
            self._run(code.setup)
        # The first call has no time to import asyncio.
        self._runner(waits=code.request_waits)
        return code

    def _start_call(
        self, number: int, timeout: float, fail_open: object, request_head: Message, response_head: Message | None
    ) -> None:
        code, connection = self._code, self._connection
        assert code is not None
        edits: list[HeaderEdit] = []
        on_edit: Callable[[HeaderEdit], None] = edits.append
        if fail_open:
            on_edit = partial(connection.send, messages.EDIT, number)
        call_service = partial(connection.call_service, number)
        if response_head is None:
            function = partial(code.request, RemoteRequest(request_head, call_service, on_edit))
            judge, waits = judge_request, code.request_waits
        else:
            assert code.response is not None
            # The request has been sent, so changes to it have no effect.
            request = RemoteRequest(request_head, call_service, on_edit=lambda _: None)
            function = partial(code.response, RemoteResponse(response_head, request, on_edit))
            judge, waits = judge_response, code.response_waits

        def send_result(result: outcome.Outcome[Any]) -> None:
            value = result.value if isinstance(result, outcome.Value) else result
            try:
                connection.send(messages.RESULT, number, judge(value, self._program.origin, timeout), edits)
            except Exception as error:  # noqa: BLE001 - an answer can contain objects of the user
                connection.send(messages.RESULT, number, f"its result is invalid: {text_of(error):.250}", [])

        self._runner(waits=waits).submit(function, send_result)

    def _tear_down(self) -> None:
        if self._code is None or self._code.teardown is None:
            return
        result = outcome.capture(self._run, self._code.teardown, messages.TEARDOWN_TIMEOUT)
        if isinstance(result, outcome.Error) and self._is_ready:
            problem = describe_adapter_error(result.error, self._program.origin)
            log.error("the teardown of an adapter failed", extra={"file": self._program.origin, "error": problem})


def _is_conflict(error: BaseException | None) -> bool:
    """Whether another process holds a port or a file lock. Libraries often wrap the system's error."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, OSError) and error.errno in {errno.EADDRINUSE, errno.EWOULDBLOCK}:
            return True
        seen.add(id(error))
        error = error.__cause__ or error.__context__
    return False


def _module_name(path: Path) -> str:
    """The file's own name, by which ``multiprocessing`` imports it again, unless a library has this name."""
    if path.stem.isidentifier() and path.stem not in sys.modules:
        spec = find_spec(path.stem)
        is_free = spec is None or spec.origin == str(path)
        if is_free and not path.with_suffix("").is_dir():
            return path.stem
    return "meshd_adapter"


def _flush_files() -> None:
    """At its exit, Python does not close the files that a daemon thread can still reach."""
    for each in gc.get_objects():
        if type(each) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
            with suppress(OSError, ValueError):
                each.flush()


def _leave_proxy(sock: socket.socket) -> None:
    """A process that a library has forked must not write to the proxy, and must obey the library's signals."""
    sock.close()
    for number in PROXY_SIGNALS:
        signal.signal(number, signal.SIG_DFL)


def main() -> None:
    """The argument is the descriptor of the socket."""
    sock = socket.socket(fileno=int(sys.argv.pop()))
    sock.set_inheritable(False)
    connection = ProxyConnection(sock)
    for number in PROXY_SIGNALS:
        # Other programs would inherit SIG_IGN.
        signal.signal(number, lambda *_: None)
    os.register_at_fork(after_in_child=partial(_leave_proxy, sock))
    forward_output(connection)
    faulthandler.enable(all_threads=False)
    # If memory runs out between two checks, the kernel should kill this process instead of the proxy.
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_bytes(b"1000")
    pool = Pool()
    start_thread(Child(connection, pool).serve)
    pool.work()


if __name__ == "__main__":
    main()
