"""The inputs of every step of a start, and the tasks that the steps leave."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from secrets import token_hex

import attrs

from meshd.app.control.settings import ControlSettings
from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.errors import ConfigError, StartError
from meshd.net.abc import Listener
from meshd.net.address import Address
from meshd.telemetry.metrics.prometheus import Registry

Task = Callable[[], Awaitable[None]]


@attrs.frozen(eq=False)
class Startup:
    """Only the functions that create parts get it."""

    settings: ControlSettings
    deps: ProcessDependencies
    cleanup: ExitStack
    metrics: Registry = attrs.field(factory=Registry, init=False)
    cluster_details: ClusterDetails = attrs.field(factory=ClusterDetails, init=False)
    """The source of each cluster fills it."""
    epoch: str = attrs.field(factory=lambda: token_hex(8), init=False)
    """Differs after each start."""
    jobs: list[Task] = attrs.field(factory=list, init=False)
    """They start again after a bug."""
    servers: list[Task] = attrs.field(factory=list, init=False)
    """They own a port, so a bug outside their connections ends the process."""

    def add_jobs(self, *jobs: Task) -> None:
        self.jobs.extend(jobs)


@attrs.frozen
class Ports:
    """The listeners of a control plane. None: the port is off."""

    api: Listener
    console: Listener | None
    webhooks: Listener | None

    @classmethod
    def bind(cls, startup: Startup) -> Ports:
        settings, deps = startup.settings, startup.deps
        api = listen(deps, settings.listen, "listen")
        assert api is not None
        return cls(api, listen(deps, settings.console, "console"), listen(deps, settings.webhooks, "webhooks"))

    @property
    def console_address(self) -> Address | None:
        return None if self.console is None else self.console.address


@contextmanager
def as_start_error() -> Iterator[None]:
    """Convert the errors of the state directory and the CA."""
    try:
        yield
    except ConfigError as error:
        raise StartError(str(error)) from error
