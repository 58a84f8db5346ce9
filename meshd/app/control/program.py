"""``meshd control``: the control plane. It reads the configuration, and sends snapshots and certificates to proxies."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable

import attrs

from meshd.app.control.components import Components
from meshd.app.control.gc import GarbageCollection
from meshd.app.control.pipeline import ConfigPipeline
from meshd.app.control.settings import ControlSettings
from meshd.app.control.start import open_control_plane
from meshd.app.control.startup import Task
from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.process.systemd import Service
from meshd.config.documents.source import Source

SWITCH_INTERVAL = 0.0005
"""Seconds after which a computing thread lets others run.

Python's default is ten times longer, for each response in the meantime.
"""


def run(settings: ControlSettings, extra_sources: tuple[Source, ...] = ()) -> None:
    """Run a control plane until a signal stops it."""
    sys.setswitchinterval(SWITCH_INTERVAL)
    # The garbage collector would scan all resources again and again, and delay all responses.
    program = ControlPlane(
        settings, on_loaded=gc.freeze, extra_tasks=(GarbageCollection().run,), extra_sources=extra_sources
    )
    runtime.run(Service(program), settings.logging)


@attrs.define(eq=False)
class ControlPlane:
    """The control plane of one store, as a ``Program``.

    Without a ``source`` it watches the directory of its settings.
    """

    settings: ControlSettings
    source: Source | None = None
    on_loaded: Callable[[], None] = lambda: None
    """Called after the first resources are published and analyzed. Most current objects then stay in memory."""
    extra_tasks: tuple[Task, ...] = ()
    """They run while the control plane serves."""
    extra_sources: tuple[Source, ...] = ()
    """Sources beside the store and the registries."""
    _components: Components | None = attrs.field(default=None, init=False)
    """The parts can be built only inside the event loop. A signal can come earlier."""

    @property
    def started(self) -> bool:
        """Whether ``components`` exists."""
        return self._components is not None

    @property
    def components(self) -> Components:
        """The parts. Raises RuntimeError if ``run`` has not built them yet."""
        if self._components is None:
            raise RuntimeError("the control plane is still starting")
        return self._components

    @property
    def pipeline(self) -> ConfigPipeline:
        return self.components.pipeline

    async def run(self, deps: ProcessDependencies) -> None:
        async with open_control_plane(self.settings, deps, self.source, self.extra_sources, self.on_loaded) as parts:
            self._components = parts
            await parts.run(self.extra_tasks)

    async def drain(self) -> None:
        if self.started:
            await self.components.drain()

    def reload(self) -> None:
        if self.started:
            self.components.reload()
