"""Removes the rules and the gateway of a Compose project that is removed while its agent does not run.

``docker compose down`` runs no code of a stopped container, and the rules must stay while the project is only stopped.
So the agent leaves a container outside of the project. It waits in one request to the engine, and
``waiter.py`` replaces this process for that time.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.app.process import runtime
from meshd.app.process.output import flush_log
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.settings import Logging
from meshd.errors import MeshdError
from meshd.features.docker.capture import rules
from meshd.features.docker.capture.containers import COMPOSE_PROJECT, ROLE, Summary, is_labelled
from meshd.features.docker.capture.engine import DockerEngine
from meshd.features.docker.capture.firewall import Firewall
from meshd.features.docker.capture.gateway import gateway_name, remove_gateway
from meshd.features.docker.capture.kernel import Kernel
from meshd.features.docker.capture.plan import EngineState
from meshd.features.docker.capture.proxies import CLEANER_PROGRAM, LAUNCHER, ProxyContext, create_container
from meshd.features.docker.programs import waiter
from meshd.net.network import SocketNetwork
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

RETRY_INTERVAL: Final = 5 * SECONDS
PRIVILEGES: Final = {
    "NetworkMode": "host",
    "PidMode": "host",
    "CapAdd": ["NET_ADMIN", "NET_RAW", "SYS_PTRACE", "DAC_OVERRIDE"],
    "SecurityOpt": ["apparmor:unconfined", "label:disable"],
}
"""A part of those of the agent. The cleaner finds the socket of the engine through process 1 of the machine."""


@attrs.frozen
class CleanerContainer:
    """The agent's side. Its methods log their errors, because the mesh works without a cleaner."""

    context: ProxyContext
    project: str
    socket: str
    """The path of the engine's socket on the machine."""

    @property
    def _name(self) -> str:
        return f"{self.project}-mesh-cleaner"

    async def start(self) -> None:
        """Start it, unless it runs."""
        engine = self.context.engine
        settings = {
            "Entrypoint": [*LAUNCHER, CLEANER_PROGRAM, self.project, self.socket],
            "User": "0:0",
            "Labels": {ROLE: "cleaner"},
            "HostConfig": {**PRIVILEGES, "Tmpfs": {"/var/lib/meshd": ""}},
        }
        try:
            if (present := await engine.inspect_running(self._name)) is None or present.labels.get(ROLE) != "cleaner":
                await engine.request(
                    "POST", f"/containers/{await create_container(self.context, self._name, settings)}/start"
                )
        except MeshdError as error:
            logger.warning("`docker compose down` may leave firewall rules on the host", extra={"error": str(error)})

    async def remove(self) -> None:
        """Remove it, if it exists."""
        engine = self.context.engine
        try:
            if (present := await engine.inspect(self._name)) is not None and present.labels.get(ROLE) == "cleaner":
                await engine.remove(present.id)
        except MeshdError as error:
            logger.warning("the cleaner cannot be removed", extra={"error": str(error)})


def find_wait_path(summaries: Sequence[Summary], project: str) -> str:
    """The request that waits for a container which needs the rules of a project's agent; "" if there is none."""
    agents = EngineState(project=project, summaries=summaries).agents
    for each in summaries:
        labels = each["Labels"]
        if labels.get(ROLE) in {"agent", "control"} and labels.get(COMPOSE_PROJECT) == project:
            return f"/containers/{each['Id']}/wait?condition=removed"
        if not agents and is_labelled(labels) and each["State"] in {"running", "paused", "restarting"}:
            return f"/containers/{each['Id']}/wait"
    return ""


async def clean_up(engine: DockerEngine, firewall: Firewall, project: str) -> str:
    """Remove what the agent of a project has left, or else return the request that waits for its mesh.

    Raises:
        MeshdError, OSError: the engine or the kernel refuses.
    """
    summaries = await engine.list_containers()
    if path := find_wait_path(summaries, project):
        return path
    agents = EngineState(project=project, summaries=summaries).agents
    await trio.to_thread.run_sync(firewall.open)
    # This leaves the rules of an agent that has started in the meantime.
    await trio.to_thread.run_sync(firewall.remove_others, {rules.chain_of(each) for each in (None, *agents)})
    await remove_gateway(engine, gateway_name(project))
    return ""


@attrs.define(eq=False)
class Cleaner:
    """The process in the container, as a ``Program``."""

    project: str
    socket: Path
    kernel: Kernel
    wait_path: str = attrs.field(default="", init=False)
    """The result of ``clean_up``."""

    async def run(self, deps: ProcessDependencies) -> None:
        assert isinstance(deps.network, SocketNetwork)
        deps.on_ready()
        with closing(DockerEngine(self.socket, deps.network, deps.timers)) as engine:
            while True:
                try:
                    firewall = Firewall(rules.chain_of(self.project), deps.wall_clock, self.kernel)
                    self.wait_path = await clean_up(engine, firewall, self.project)
                except (MeshdError, OSError) as error:
                    logger.warning("the cleaner tries again", extra={"error": str(error)})
                else:
                    return
                await trio.sleep(RETRY_INTERVAL)

    async def drain(self) -> None:
        """The mesh may still exist, so its rules stay."""

    def reload(self) -> None:
        """It has no configuration."""


def main() -> None:
    """The arguments are the project and the socket. ``app/process/launcher.py`` calls this."""
    kernel, (project, socket) = Kernel(), sys.argv[1:]
    os.environ["XTABLES_LOCKFILE"] = str(kernel.machine_path("/run/xtables.lock"))
    cleaner = Cleaner(project, kernel.machine_path(socket), kernel)
    runtime.run(cleaner, Logging())
    if cleaner.wait_path:
        flush_log()
        waiting = (sys.executable, "-I", "-S", waiter.__file__, str(cleaner.socket), cleaner.wait_path)
        os.execv(sys.executable, (*waiting, sys.executable, *sys.orig_argv[1:]))  # noqa: S606 - this Python again
