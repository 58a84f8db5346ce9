"""Runs any number of sidecars in one process. They come and go without disturbing each other.

Each has its own dependencies (``runtime.open_own_dependencies``), log and problems. The last two are context variables,
which its tasks inherit, and which the poller and the timers restore for its callbacks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import attrs

from meshd.app.process import logs
from meshd.app.process.runtime import ProcessDependencies, open_own_dependencies
from meshd.app.settings import Logging
from meshd.certs.x509.keygen import KeyMaker
from meshd.errors import MeshdError, StartError, first_error
from meshd.net.local.listeners import LocalListeners, LocalPorts
from meshd.net.namespace import PROCESS_NAMESPACE, Namespace, using_namespace
from meshd.net.owners import Contained, Owner, process_problems
from meshd.telemetry.logs.writer import Sink


@attrs.frozen
class SidecarOutput:
    """Where the lines of one sidecar go."""

    settings: Logging
    write_log: Callable[[str], object]
    """Gets whole lines, and must not block."""
    access_log: Sink | None = None
    """Takes the place of the standard streams."""


@attrs.define(eq=False)
class SidecarGroup:
    """The sidecars of this process."""

    _process: ProcessDependencies
    _relief: str = ""
    """What a user can do when the process is short of CPU time. ``meshd check`` shows it after the busiest service."""
    _started: int = attrs.field(default=0, init=False)
    _listeners: LocalListeners = attrs.field(factory=LocalListeners, init=False)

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
            name: For the message about a bug.
            sidecar: The ``run`` of a ``Program``.
            output: Its logs.
            namespace: Where its sockets belong.

        Returns:
            Why it has failed. The caller reports this, and decides whether it starts again.
        """
        shared = self._process.shared
        assert shared is not None, "a simulated mesh has its own machines"
        failure: MeshdError | None = None
        contained = Contained(Owner.RESOURCE, f"the sidecar {name}")
        with (
            logs.own_log(output.settings, output.write_log),
            process_problems().separate(),
            using_namespace(namespace),
            contained,
        ):
            try:
                async with open_own_dependencies(shared) as own:
                    ports = LocalPorts(self._listeners, shared.poller, namespace, own.resources)
                    key_maker = self._choose_key_maker()
                    await sidecar(attrs.evolve(own, key_maker=key_maker, output=output.access_log, local_ports=ports))
            except* MeshdError as errors:
                failure = _main_error(errors)
        return failure if contained.error is None else StartError("a bug in meshd has ended the sidecar")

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
