"""Decides which process serves a threaded adapter.

One job starts a process for each new version of the files or the Adapter. Another replaces a process that has failed,
with the same version, because the files may be invalid by then. The old process is retired when the new one is ready.
"""

from __future__ import annotations

import json
import logging
import math
from functools import partial

import trio

from meshd.children import MAX_RESTART_DELAY, RestartBackoff, restart_delay
from meshd.errors import ConfigError
from meshd.net.owners import BUG_TTL, process_problems, record_restart
from meshd.net.virtual_time import is_virtual
from meshd.policy.adapters.code import LOAD_TIMEOUT
from meshd.policy.adapters.imports import ImportedFiles
from meshd.policy.adapters.loader import CHECK_INTERVAL, AdapterFile
from meshd.policy.adapters.messages import Program
from meshd.policy.adapters.process import AdapterProcess
from meshd.policy.context import FilterContext
from meshd.protocol.messages.problems import REPLACED_ADAPTER
from meshd.protocol.snapshot.filters import Adapter
from meshd.units import SECONDS

log = logging.getLogger(__name__)

MAX_OUTAGE_DELAY = 2 * SECONDS
"""The longest backoff while requests fail, so that an adapter serves within 5 s after its database does."""
MAX_RELOAD_DELAY = 10 * SECONDS
"""The same while the previous version serves."""


class AdapterSupervisor:
    """The processes for one function of one file. It continues to exist when other fields of the Adapter change."""

    def __init__(self, file: AdapterFile, resource: str, context: FilterContext) -> None:
        assert context.surroundings is not None
        self._file = file
        self._resource = resource
        self._context = context
        self._specifications: list[Adapter] = []
        self._tried_specification: Adapter | None = None
        self._slow_specification: Adapter | None = None
        self._is_outdated = False
        """Whether the version that is loading has changed again."""
        self._source: bytes | None = None
        self._imports = ImportedFiles()
        self._process: AdapterProcess | None = None
        self._load_failures = 0
        self._next_load = math.inf
        self._adopted_at = self._failed_at = -math.inf
        self._restart_problem = ""
        self._is_closed = False
        self._reconfigured = trio.Event()
        self._process_failed = trio.Event()
        self._progress = trio.Event()
        self._restart_lock = trio.Lock()
        self._problems = process_problems()
        part = f"{file.name} of {file.origin}"
        file.report_to(partial(context.surroundings.on_problem, resource, part))
        self._report_outage = partial(context.surroundings.on_problem, resource, f"the process for {part}")
        tasks = context.surroundings.tasks
        self._end_jobs = (tasks.start(self._follow_changes), tasks.start(self._replace_failed))

    def add_specification(self, specification: Adapter) -> None:
        """A configuration has this version of the Adapter. The newest version applies."""
        self._specifications.append(specification)
        self._reconfigured.set()

    def remove_specification(self, specification: Adapter) -> None:
        """Its configuration was replaced or rejected."""
        # Running requests may still need the last one.
        if len(self._specifications) > 1:
            self._specifications.remove(specification)
            self._reconfigured.set()

    def close(self) -> None:
        """No configuration uses the adapter any more."""
        self._is_closed = True
        for end_job in self._end_jobs:
            end_job()
        if self._process is not None:
            self._process.retire()
        self._file.report_to(None)
        self._report_outage("")
        self._problems.set(REPLACED_ADAPTER, self._resource, "")
        self._notify()

    async def wait_setup(self) -> str:
        """Wait for the first attempt to load the code. Returns its problem, or ""."""
        while self._awaits_first_load():
            await self._progress.wait()
        # An Adapter for the whole mesh also selects proxies that are not meant to run filters.
        if self._process is not None or self._is_closed or not self._file.origin:
            return ""
        return f"cannot load the Python filter of {self._resource}: {self._file.problem}"

    # Requests.

    async def find_process(self, seconds: float) -> AdapterProcess | str:
        """The process for a call, or why there is none. The call may wait ``seconds`` for a successor."""
        while self._awaits_first_load() and self._slow_specification is not self._specifications[-1]:
            await self._progress.wait()
        if self._awaits_successor():
            with trio.move_on_after(seconds):
                while self._awaits_successor():
                    await self._progress.wait()
        if self._is_closed:
            await self._reopen()
        if self._process is None:
            return self._file.problem
        if self._process.accepts_calls:
            return self._process
        return self._restart_problem or self._process.problem

    def _is_serving(self) -> bool:
        return self._process is not None and self._process.accepts_calls

    def _awaits_first_load(self) -> bool:
        if self._is_closed or self._tried_specification is self._specifications[-1]:
            return False
        # A test expects a changed Adapter to apply to its next call.
        return self._process is None or is_virtual()

    def _awaits_successor(self) -> bool:
        if self._process is None or self._process.accepts_calls:
            return False
        return not (self._is_closed or self._restart_problem)

    def _notify(self) -> None:
        self._progress.set()
        self._progress = trio.Event()

    async def _reopen(self) -> None:
        """Start a process for the requests that began with an earlier configuration. It ends after them."""
        async with self._restart_lock:
            if self._is_serving() or self._restart_problem:
                return
            if self._process is not None:
                await self._restart(self._process)
            elif not self._file.problem:
                self._read_source()
                await self._load(self._specifications[-1])

    # New versions.

    async def _follow_changes(self) -> None:
        while True:
            self._reconfigured = trio.Event()
            specification = self._specifications[-1]
            now = trio.current_time()
            try:
                if self._find_change(self._tried_specification, now):
                    self._load_failures, self._next_load = 0, now
                if now >= self._next_load and not self._imports.delay:
                    await self._load(specification)
            finally:
                self._tried_specification = specification
                self._notify()
            if self._imports.delay:
                next_check = now + min(self._imports.delay, CHECK_INTERVAL)
            else:
                next_check = min(self._next_load, now + CHECK_INTERVAL)
            with trio.move_on_at(next_check):
                await self._reconfigured.wait()

    def _find_change(self, known: Adapter | None, now: float) -> bool:
        has_new_imports = self._imports.have_changed(now)
        if self._file.needs_load(now, may_retry=self._source is None):
            self._read_source()
            return True
        return has_new_imports or known != self._specifications[-1]

    def _read_source(self) -> None:
        try:
            self._source = self._file.read_source()
        except ConfigError as error:
            self._source = None
            self._file.note_failure(str(error))

    async def _load(self, specification: Adapter) -> None:
        if self._source is None:
            self._next_load = math.inf
            return
        settings = json.loads(specification.settings)
        self._imports.begin_load()
        process = self._start(
            Program(self._file.origin, self._source, self._file.name, settings, specification.threads)
        )
        self._is_outdated = False
        problem = await process.wait_setup(partial(self._check_slow_load, process, specification))
        self._imports.end_load(process.loaded.imports, has_failed=bool(problem))
        if self._is_outdated:
            self._load_failures, self._next_load = 0, trio.current_time()
        elif problem:
            self._file.note_failure(problem)
            self._load_failures += 1
            delay = min(restart_delay(self._load_failures + 1), self._max_delay(process))
            self._next_load = trio.current_time() + delay
        else:
            self._next_load = math.inf
            self._adopt(process)
            self._file.note_success()

    def _check_slow_load(self, process: AdapterProcess, specification: Adapter) -> None:
        """A setup that may hang must delay neither requests nor its own correction."""
        self._file.note_failure(f"{self._file.origin}: is still loading after {LOAD_TIMEOUT:g} s")
        self._slow_specification = specification
        self._notify()
        if self._find_change(specification, trio.current_time()):
            self._is_outdated = True
            process.retire()

    def _max_delay(self, failed: AdapterProcess) -> float:
        if failed.loaded.is_invalid:
            return MAX_RESTART_DELAY
        return MAX_RELOAD_DELAY if self._is_serving() else MAX_OUTAGE_DELAY

    def _start(self, program: Program) -> AdapterProcess:
        return AdapterProcess(program, self._context, self._note_failure)

    def _adopt(self, process: AdapterProcess) -> None:
        if self._process is not None:
            self._process.retire()
        self._process = process
        self._adopted_at = trio.current_time()
        self._set_restart_problem("")
        if self._is_closed:
            process.retire()

    # Failed processes.

    def _note_failure(self) -> None:
        self._process_failed.set()

    async def _replace_failed(self) -> None:
        backoff = RestartBackoff()
        while True:
            self._process_failed = trio.Event()
            failed = self._process
            if failed is None or not failed.problem:
                await self._process_failed.wait()
                continue
            self._report_failure(failed.problem)
            age = trio.current_time() - self._adopted_at
            await trio.sleep(min(backoff.record_exit(age), MAX_OUTAGE_DELAY))
            while self._process is failed:
                await self._restart(failed)
                if self._process is failed:
                    await trio.sleep(min(backoff.record_exit(0), MAX_OUTAGE_DELAY))

    def _report_failure(self, problem: str) -> None:
        log.error("the process of an adapter is replaced", extra={"file": self._file.origin, "error": problem})
        record_restart(f"the filter process of {self._resource}", problem)
        now = trio.current_time()
        if now < self._failed_at + BUG_TTL:
            self._problems.set(REPLACED_ADAPTER, self._resource, f"{self._resource} ({problem})", ttl=BUG_TTL)
        self._failed_at = now

    async def _restart(self, failed: AdapterProcess) -> None:
        process = self._start(failed.program._replace(modules=failed.loaded.modules))
        problem = await process.wait_setup()
        if self._process is not failed:
            # A new version was faster.
            process.retire()
        elif problem:
            self._set_restart_problem(f"{failed.problem}, and a new one cannot start: {problem}")
        else:
            self._adopt(process)

    def _set_restart_problem(self, problem: str) -> None:
        if problem not in {"", self._restart_problem}:
            log.error("cannot load an adapter", extra={"error": problem})
        self._restart_problem = problem
        if not self._is_closed:
            self._report_outage(problem and f"the Python filter fails: {problem}")
        self._notify()
