"""Finds the mesh of a Compose project, and reaches its control plane without a login."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

import attrs

from meshd.cli.clients import changes
from meshd.errors import UNREACHABLE, ConfigError, StartError
from meshd.features.docker.capture.containers import ROLE
from meshd.features.rollouts.deploy.docker import MAX_LINE_SIZE, Docker, DockerError, Helper, start_helper
from meshd.features.rollouts.deploy.messages import MeshState
from meshd.features.rollouts.deploy.project import Replica
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.rollouts import RolloutRequest
from meshd.unknown import UnknownResult

SHARED_PROJECT: Final = "meshd"
RELAY: Final = ("-P", "-m", "meshd.cli.deploy.relay")


def find_control(project: str, mesh: Sequence[Replica]) -> Replica | None:
    """Return the project's own control plane, else the shared one, else the oldest."""
    controls = [each for each in mesh if each.container.labels[ROLE] == "control"]
    for preferred in (project, SHARED_PROJECT):
        for control in controls:
            if control.container.project == preferred:
                return control
    return next(iter(controls), None)


@attrs.define(eq=False)
class ControlPlane:
    """The creator closes it."""

    _starters: list[Callable[[], Awaitable[Helper]]]
    """The ways to start a relay. The first that works is kept."""
    _relay: Helper | None = attrs.field(default=None, init=False)
    _login: str = attrs.field(default="", init=False)
    """As in the last ``MeshState``."""

    @classmethod
    def of(cls, docker: Docker, container: Replica | None, url: str, namespace: str) -> ControlPlane:
        """Prefer the container. On a machine that has joined another mesh, it is idle, and a login is needed."""
        local = partial(start_helper, [sys.executable, *RELAY, url, namespace])
        if url or container is None:
            return cls([local])
        command = ("exec", "--interactive", container.name, "python3", *RELAY, "", namespace)
        return cls([partial(docker.start_helper, *command), local])

    async def send(self, request: RolloutRequest | None = None) -> MeshState:
        """Send a request, or only read the state.

        Raises:
            ConfigError: the request does not fit the state of the Rollout.
            UnknownResult: the request may or may not have had its effect.
            StartError: the control plane cannot be reached.
        """
        if request is not None and len(self._starters) > 1:
            # A change must go to only one of them.
            await self.send()
        if request is not None:
            changes.announce(self._login)
        problems = []
        for start in self._starters:
            response = await self._exchange(start, request)
            if response.is_rejected:
                raise ConfigError(response.problem)
            if response.unknown:
                raise UnknownResult(response.unknown, changes.MAY_BE_MADE)
            if not response.problem:
                self._login = response.login
                self._starters = [start]
                return response
            problems.append(response.problem)
            await self.aclose()
        raise StartError(problems[0], exit_code=UNREACHABLE)

    async def _exchange(self, start: Callable[[], Awaitable[Helper]], request: RolloutRequest | None) -> MeshState:
        if self._relay is None:
            self._relay = await start()
        try:
            line = await self._relay.exchange(b"" if request is None else write(request))
            return read(MeshState, line, limit=MAX_LINE_SIZE, lenient=True)
        except (DockerError, ConfigError) as error:
            hint = "start the mesh, or upgrade it if it is older than this command"
            return MeshState(problem=f"the control plane cannot be reached ({error}): {hint}")

    async def aclose(self) -> None:
        helper, self._relay = self._relay, None
        if helper is not None:
            await helper.aclose()
