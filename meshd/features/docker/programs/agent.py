"""``meshd agent --docker``: connects the node agent with the watcher of the engine."""

from __future__ import annotations

import logging
import os
import re
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd import __version__
from meshd.agent.node import NodeAgent
from meshd.app.agent.program import AgentProgram
from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.process.systemd import Service
from meshd.app.settings import AgentSettings
from meshd.app.state import state_home
from meshd.caches import put_newest
from meshd.certs.x509.keygen import ChildKeyMaker
from meshd.disk import files
from meshd.errors import ConnectionLost, MeshdError, StartError
from meshd.features.docker.capture.containers import DEFAULT_STOP_TIMEOUT, Container
from meshd.features.docker.capture.engine import REQUEST_TIMEOUT, DockerEngine, refusal_of
from meshd.features.docker.capture.kernel import Kernel
from meshd.features.docker.capture.logs import ProxyLogs
from meshd.features.docker.capture.messages import ProxyPlan
from meshd.features.docker.capture.names import NameHistory
from meshd.features.docker.capture.proxies import MachinePort, ProxyContext
from meshd.features.docker.capture.settings import DockerSettings
from meshd.features.docker.capture.watcher import EngineWatcher
from meshd.features.docker.programs.cleaner import CleanerContainer
from meshd.features.docker.programs.control import ComposeResolver, LocalControl
from meshd.net.abc import Connection
from meshd.net.network import SocketNetwork
from meshd.net.owners import run_job
from meshd.protocol.messages.builds import to_label_value
from meshd.protocol.messages.docker import (
    MAX_REPORTED_PROBLEMS,
    MAX_STATUSES,
    REPORT_INTERVAL,
    REPORT_PATH,
    ROUTES_PATH,
    TUNNEL_MACHINE,
    GatewayRoutes,
    ProxyTokenRequest,
    fit_report,
)
from meshd.protocol.messages.node import JoinToken
from meshd.protocol.messages.proxy import MAX_LABELS, read, write
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

MOUNTS: Final = Path("/proc/self/mountinfo")
MOVED_FILE: Final = "docker-ports.json"
ROUTES_FILE: Final = "docker-routes.json"
JOIN_TIMEOUT: Final = 30 * SECONDS
CONNECT_TIMEOUT: Final = 5 * SECONDS
STOP_TIMEOUT: Final = 8 * SECONDS
"""Docker kills a container after 10 s."""
POLL_INTERVAL: Final = 0.05 * SECONDS
REPORT_RETRY_DELAY: Final = REPORT_INTERVAL / 10
REPORT_PAUSE: Final = 0.002 * SECONDS
"""Between two reports, for each container of a large machine."""
ENGINE_TIMEOUT: Final = 1 * SECONDS
"""At boot, systemd accepts the connections to the engine, but starts it only after the agent."""
_CONTAINER_ID: Final = re.compile(r"containers/([0-9a-f]{64})/(?:userdata/)?hostname /etc/hostname ")
"""The path with ``userdata`` is that of Podman."""


@attrs.frozen
class _MovedSidecars:
    ports: tuple[tuple[str, MachinePort], ...] = ()


@attrs.define(eq=False)
class DockerAgent:
    """The node agent with ``--docker``, as a ``Program``."""

    settings: AgentSettings
    docker: DockerSettings
    kernel: Kernel
    _program: AgentProgram | None = attrs.field(default=None, init=False)
    _watcher: EngineWatcher | None = attrs.field(default=None, init=False)
    _cleaner: CleanerContainer | None = attrs.field(default=None, init=False)
    _stop_timeout: float = attrs.field(default=0.0, init=False)
    """That of the agent's container."""
    _moved: dict[str, MachinePort] = attrs.field(factory=dict, init=False)
    _watching: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)
    _stopped: trio.Event = attrs.field(factory=trio.Event, init=False)

    async def run(self, deps: ProcessDependencies) -> None:
        network = deps.network
        assert isinstance(network, SocketNetwork)
        with closing(DockerEngine(self.docker.socket, network, deps.timers)) as engine:
            container = await self._find_container(engine)
            project = None if container is None else container.project
            if container is not None:
                self._stop_timeout = container.stop_timeout
                if source := container.mounts.get(str(self.docker.socket)):
                    engine.second_path = self.kernel.machine_path(source)
            deps = attrs.evolve(deps, resolver=ComposeResolver(deps.resolver, engine, project))
            # The logs come first, and a directory with content is not made private later. The node agent reports errors.
            with suppress(MeshdError):
                files.ensure_directory(self._state)
            logs = ProxyLogs(engine, self._state / "logs", deps.wall_clock)
            context = ProxyContext(
                engine,
                self.kernel,
                network,
                self.docker.image or (f"meshd:{__version__}" if container is None else container.image),
                len(self.settings.control.addresses),
                lambda index: self._connect_control(index, deps),
                self._authorize,
                image_name="" if container is None or self.docker.image else container.image_name,
                mounts=self.docker.proxy_mounts({} if container is None else container.mounts),
                keep_log=logs.follow,
                keep_shared_log=logs.follow_shared,
                moved=self._load_moved(),
                note_moved=self._note_moved,
            )
            if container is not None and project:
                socket = str(self.docker.socket)
                self._cleaner = CleanerContainer(context, project, container.mounts.get(socket, socket))
            watcher = self._watcher = EngineWatcher(
                context,
                self.docker,
                project,
                deps.wall_clock,
                history=self._load_history(),
                save_history=self._save_history,
                routes=self._load_routes(),
            )
            # The watcher reports a refusal. The agent continues, so that `meshd check` shows it, too.
            if not await _is_refused(engine, ENGINE_TIMEOUT if container is None else REQUEST_TIMEOUT):
                await watcher.hold()
            # systemd starts the engine after this. The control plane may need the engine, so it must not be awaited.
            deps.on_ready()
            async with trio.open_nursery() as nursery:
                await nursery.start(logs.run)
                nursery.start_soon(self._watch, watcher)
                nursery.start_soon(run_job, self._send_reports, watcher, logs)
                nursery.start_soon(run_job, self._follow_routes, watcher)
                await self._run_node_agent(network, attrs.evolve(deps, on_ready=lambda: None))

    @property
    def _state(self) -> Path:
        return self.settings.state or state_home(os.environ) / "agent"

    @property
    def _history_file(self) -> Path:
        return self._state / "docker-names.json"

    def _load_history(self) -> NameHistory:
        try:
            return read(NameHistory, files.read(self._history_file) or b"{}", limit=files.MAX_FILE_SIZE, lenient=True)
        except (MeshdError, OSError) as error:
            logger.warning("the stored owners of names cannot be read, and are ignored", extra={"error": str(error)})
            return NameHistory()

    def _save_history(self, history: NameHistory) -> None:
        files.ensure_directory(self._history_file.parent)
        files.write(self._history_file, write(history))

    def _load_moved(self) -> dict[str, MachinePort]:
        # Without this file, a sidecar gets its address once more.
        with suppress(MeshdError, OSError):
            data = files.read(self._state / MOVED_FILE) or b"{}"
            self._moved = dict(read(_MovedSidecars, data, limit=files.MAX_FILE_SIZE, lenient=True).ports)
        return self._moved

    def _note_moved(self, sidecar: str, port: MachinePort) -> None:
        put_newest(self._moved, sidecar, port, MAX_STATUSES)
        with suppress(MeshdError, OSError):
            files.write(self._state / MOVED_FILE, write(_MovedSidecars(tuple(self._moved.items()))))

    def _load_routes(self) -> GatewayRoutes:
        """With them, the gateway keeps running while the control plane is down."""
        with suppress(MeshdError, OSError):
            data = files.read(self._state / ROUTES_FILE) or b"{}"
            return read(GatewayRoutes, data, limit=files.MAX_FILE_SIZE, lenient=True)
        return GatewayRoutes()

    async def _follow_routes(self, watcher: EngineWatcher) -> None:
        while True:
            try:
                agent = await self._joined_agent()
                if data := await agent.request(b"GET", f"{ROUTES_PATH}?version={watcher.routes.version}", b""):
                    watcher.set_routes(read(GatewayRoutes, data, limit=files.MAX_FILE_SIZE, lenient=True))
                    await trio.to_thread.run_sync(files.write, self._state / ROUTES_FILE, data)
                await trio.sleep(POLL_INTERVAL)
            except (MeshdError, OSError):
                # The node agent logs the problems of its link and of its state directory.
                await trio.sleep(REPORT_RETRY_DELAY)

    async def _watch(self, watcher: EngineWatcher) -> None:
        with self._watching:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_job, self._prepare_cleaner, watcher)
                await watcher.run()
        self._stopped.set()

    async def _prepare_cleaner(self, watcher: EngineWatcher) -> None:
        """A killed agent cannot start it, and its rules would then stay in the networks of others."""
        if self._cleaner is not None:
            await self._cleaner.remove()
            await watcher.holds_others.wait()
            await self._cleaner.start()

    async def _run_node_agent(self, network: SocketNetwork, deps: ProcessDependencies) -> None:
        settings, state = self.settings, self.docker.local_control
        # Sidecars create their own keys, so this agent rarely needs the memory of the library.
        deps = attrs.evolve(deps, key_maker=deps.key_maker or ChildKeyMaker())
        if state is None:
            self._program = AgentProgram(settings)
        else:
            local = LocalControl(state, network, deps.timers)
            logger.info("waiting for the control plane of this machine", extra={"state": str(state)})
            access = attrs.evolve(settings.control, trust_bundle=await local.wait_roots())
            node = settings.node or deps.hostname
            self._program = AgentProgram(attrs.evolve(settings, control=access), lambda _: local.create_token(node))
        await self._program.run(deps)

    async def drain(self) -> None:
        if self._watcher is not None:
            with trio.move_on_after(max(0.0, self._stop_timeout - DEFAULT_STOP_TIMEOUT)):
                await self._watcher.wait_applications()
        self._watching.cancel()
        with trio.move_on_after(STOP_TIMEOUT):
            if self._watcher is not None:
                await self._stopped.wait()
                is_removed = await self._watcher.stop()
                if self._cleaner is not None:
                    await (self._cleaner.remove if is_removed else self._cleaner.start)()
                if not is_removed:
                    # The agent stays registered, so that `meshd check` reports it as missing.
                    return
            if self._program is not None:
                await self._program.drain()

    def reload(self) -> None:
        """There is nothing to reload, because the agent receives all changes itself."""

    async def _find_container(self, engine: DockerEngine) -> Container | None:
        """The container of this process; None outside of one.

        Raises:
            StartError: the container lacks a setting.
        """
        match = _CONTAINER_ID.search(await trio.to_thread.run_sync(MOUNTS.read_text, "utf-8", "replace"))
        if match is None:
            return None
        try:
            container = await engine.inspect(match[1])
        except MeshdError as error:
            raise StartError(f"the engine does not respond at {self.docker.socket}: {error}") from error
        if container is not None and (container.network_mode != "host" or os.getpid() == 1):
            raise StartError("the agent needs `network_mode: host` and `pid: host`, as in deploy/compose.yaml")
        return container

    async def _joined_agent(self) -> NodeAgent:
        deadline = trio.current_time() + JOIN_TIMEOUT
        while (agent := None if self._program is None else self._program.agent) is None or not agent.node:
            if trio.current_time() > deadline:
                stopped = "the control plane is not running: start it, in Compose with `docker compose up -d mesh`"
                raise MeshdError(stopped if agent is None else agent.waiting_for())
            await trio.sleep(POLL_INTERVAL)
        return agent

    async def _authorize(self, plan: ProxyPlan) -> ProxyPlan:
        agent = await self._joined_agent()
        request = write(ProxyTokenRequest(plan.namespace, plan.service_account, plan.hostname, plan.sites))
        token = read(JoinToken, await agent.request(b"POST", "/v1/node/proxy-tokens", request), lenient=True).token
        if self.docker.tunnel_machine:
            labels = tuple((dict(plan.labels) | {TUNNEL_MACHINE: to_label_value(agent.node)}).items())[:MAX_LABELS]
            plan = attrs.evolve(plan, labels=labels, tunnel_host=self.settings.control.addresses[0].host)
        elif self.docker.local_control is None:
            # Otherwise sidecars reach the gateway like the control plane, which also works with a forwarded port.
            plan = attrs.evolve(plan, tunnel_host=plan.tunnel_address)
        return attrs.evolve(plan, token=token, trust_bundle=agent.roots, hostname=f"{plan.hostname}.{agent.node}")

    async def _send_reports(self, watcher: EngineWatcher, logs: ProxyLogs) -> None:
        while True:
            changed, pause = watcher.reported, REPORT_INTERVAL
            try:
                agent = await self._joined_agent()
                report = watcher.report
                if logs.problem:
                    warnings = (logs.problem, *report.warnings)[:MAX_REPORTED_PROBLEMS]
                    report = attrs.evolve(report, warnings=warnings)
                await agent.request(b"PUT", REPORT_PATH, write(fit_report(report)))
                watcher.joined.set()
            except MeshdError:
                # The node agent logs the problems of its link.
                pause = REPORT_RETRY_DELAY
            with trio.move_on_after(pause):
                # When many containers change together, each change would send the statuses of all.
                await trio.sleep(len(watcher.report.more_statuses) * REPORT_PAUSE)
                await changed.wait()

    async def _connect_control(self, index: int, deps: ProcessDependencies) -> Connection:
        address = self.settings.control.addresses[index]
        for host in await deps.resolver.resolve(address.host):
            with trio.move_on_after(CONNECT_TIMEOUT), suppress(ConnectionLost):
                return await deps.network.connect(attrs.evolve(address, host=host))
        raise ConnectionLost(f"the control plane at {address} does not respond")


async def _is_refused(engine: DockerEngine, wait: float) -> bool:
    """Whether the engine responds in time, and is one that meshd does not support."""
    with trio.move_on_after(wait), suppress(MeshdError):
        return bool(refusal_of(await engine.request("GET", "/version"), await engine.request("GET", "/info")))
    return False


def run(settings: AgentSettings, docker: DockerSettings) -> None:
    """Run the agent until a signal stops it."""
    kernel = Kernel()
    # iptables-legacy replaces whole tables. Without the lock of the machine, a change of Docker could get lost.
    os.environ.setdefault("XTABLES_LOCKFILE", str(kernel.machine_path("/run/xtables.lock")))
    runtime.run(Service(DockerAgent(settings, docker, kernel)), settings.logging)
