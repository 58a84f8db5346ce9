"""Runs any number of sidecars in one process. They come and go without disturbing each other.

Each has its own dependencies (``runtime.open_own_dependencies``), log and problems. The last two are context variables,
which its tasks inherit, and which the poller and the timers restore for its callbacks.

They share the budget of memory and open files (``proxy/downstream/monitor.py``), one CPU (``cpu.py``), and the
equal parts of their snapshots (``agent/neighbours.py``).
"""

from __future__ import annotations

import gc
from collections.abc import Awaitable, Callable
from contextvars import copy_context

import attrs

from meshd.agent.neighbours import Neighbours
from meshd.app.process import logs
from meshd.app.process.runtime import ProcessDependencies, open_own_dependencies
from meshd.app.proxy.cpu import CpuMonitor
from meshd.app.proxy.engine import PROCESS_MEMORY
from meshd.app.settings import Logging
from meshd.certs.x509.keygen import KeyMaker
from meshd.errors import MeshdError, StartError, first_error
from meshd.net import open_files
from meshd.net.local.listeners import LocalListeners, LocalPorts
from meshd.net.namespace import PROCESS_NAMESPACE, Namespace, using_namespace
from meshd.net.owners import Contained, Owner, process_problems
from meshd.proxy.downstream.monitor import OverloadMonitor
from meshd.telemetry.logs.writer import Sink
from meshd.units import SECONDS

COLLECTION_DELAY = 5 * SECONDS
"""A garbage collection pauses all requests, so one serves all sidecars that have left in this time."""


@attrs.frozen
class SidecarOutput:
    """Where the lines of one sidecar go."""

    settings: Logging
    write_log: Callable[[str], object]
    """Gets whole lines, and must not block. Threads call it too."""
    access_log: Sink | None = None
    """Takes the place of the standard streams."""


class SidecarGroup:
    """The sidecars of this process.

    Args:
        process: The dependencies of the process.
        relief: What a user can do when it is short of CPU time. ``meshd check`` shows it after the busiest sidecar.
    """

    def __init__(self, process: ProcessDependencies, relief: str = "") -> None:
        assert process.shared is not None, "a simulated mesh has its own machines"
        self._process = process
        self._shared = process.shared
        self._context = copy_context()
        self._overload = OverloadMonitor(process.timers, PROCESS_MEMORY, open_files.max_sockets(process.max_open_files))
        self._listeners = LocalListeners()
        self._neighbours = Neighbours()
        self._cpu = CpuMonitor(process.shared.poller, relief)
        self._started = 0
        self._is_collection_due = False
        # This also excludes all objects from garbage collection, so it must precede the first sidecar.
        process.on_loaded()

    async def run(
        self,
        name: str,
        sidecar: Callable[[ProcessDependencies], Awaitable[object]],
        output: SidecarOutput,
        *,
        namespace: Namespace = PROCESS_NAMESPACE,
    ) -> MeshdError | None:
        """Run a sidecar until it returns or fails. The others continue in any case.

        Args:
            name: Its service, for the reports about a bug and about the busiest sidecar.
            sidecar: The ``run`` of a ``Program``.
            output: Its logs.
            namespace: Where its sockets belong.

        Returns:
            Why it has failed. The caller reports this, and decides whether it starts again.
        """
        failure: MeshdError | None = None
        contained = Contained(Owner.RESOURCE, f"the sidecar {name}")
        with (
            logs.own_log(output.settings, output.write_log),
            process_problems().separate(),
            using_namespace(namespace),
            self._cpu.watch(name),
            contained,
        ):
            try:
                async with open_own_dependencies(self._shared) as own:
                    await sidecar(self._with_shared_parts(own, output, namespace))
            except* MeshdError as errors:
                failure = _main_error(errors)
            finally:
                self._collect_soon()
        return failure if contained.error is None else StartError("a bug in meshd has ended the sidecar")

    def _with_shared_parts(
        self, own: ProcessDependencies, output: SidecarOutput, namespace: Namespace
    ) -> ProcessDependencies:
        return attrs.evolve(
            own,
            key_maker=self._choose_key_maker(),
            neighbours=self._neighbours,
            overload_monitor=self._overload,
            output=output.access_log,
            local_ports=LocalPorts(self._listeners, self._shared.poller, namespace, own.resources),
        )

    def _collect_soon(self) -> None:
        """A sidecar has reference cycles, and the others leave too little garbage to start a collection."""
        if not self._is_collection_due:
            self._is_collection_due = True
            self._context.run(self._process.timers.after, COLLECTION_DELAY, self._collect)

    def _collect(self) -> None:
        self._is_collection_due = False
        gc.collect()

    def _choose_key_maker(self) -> KeyMaker | None:
        """A child process for each key saves the memory of a library, which is worth it only for a single sidecar."""
        self._started += 1
        if self._process.key_maker is not None or self._started == 1:
            return self._process.key_maker
        from meshd.certs.x509.crypto import LocalKeyMaker

        return LocalKeyMaker()


def _main_error(errors: BaseExceptionGroup[MeshdError]) -> MeshdError:
    error = first_error(errors.subgroup(StartError) or errors)
    assert isinstance(error, MeshdError)
    return error
